//! Requests to an external DCS that only `doctor` needs, with the credentials of the agent.

use awc::http::{Method, StatusCode};
use pgherd_dcs::Endpoint;
use pgherd_node_config::Dcs;
use pgherd_node_config::secret::Secret;
use pgherd_types::{Error, Result, ResultExt, bail, err};
use serde_json::Value;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: usize = 4 << 20;

pub struct DcsApi {
    /// The first of the configured endpoints.
    pub endpoint: Endpoint,
    client: awc::Client,
    credentials: Option<(&'static str, Secret)>,
}

pub struct Response {
    pub status: StatusCode,
    pub date: Option<String>,
    /// Null unless the body is JSON.
    pub body: Value,
}

impl DcsApi {
    pub fn of(dcs: &Dcs) -> Result<Self> {
        let Some(([endpoint, ..], tls)) = dcs.connection() else {
            bail!("no endpoint is configured");
        };
        let connector = awc::Connector::new().timeout(REQUEST_TIMEOUT);
        let read_tls = || tls.read().and_then(|material| material.config());
        let tls = endpoint.is_tls().then(read_tls).transpose()?;
        let credentials = match dcs {
            Dcs::Consul(consul) => consul.token.clone().map(|it| ("X-Consul-Token", it)),
            Dcs::Kubernetes(kubernetes) => {
                let header = kubernetes.access.as_ref()?.login.header()?;
                header.map(|it| ("Authorization", it))
            }
            Dcs::Etcd(_) | Dcs::Managed(_) | Dcs::ZooKeeper(_) => None,
        };
        Ok(Self {
            endpoint: endpoint.clone(),
            client: pgherd_http_client::builder(connector, tls).finish(),
            credentials,
        })
    }

    pub async fn get(&self, path: &str) -> Result<Response> {
        self.call(Method::GET, path, None).await
    }

    pub async fn call(&self, method: Method, path: &str, body: Option<Value>) -> Result<Response> {
        let mut request = self
            .client
            .request(method, format!("{}{path}", self.endpoint));
        if let Some((name, value)) = &self.credentials {
            request = request.insert_header((*name, value.expose()));
        }
        let exchange = async {
            let sent = match &body {
                Some(body) => request.send_json(body),
                None => request.send(),
            };
            let mut response = sent.await.map_err(Error::new)?;
            let bytes = response.body().limit(BODY_BYTES_MAX).await;
            let date = response.headers().get("date");
            Ok(Response {
                status: response.status(),
                date: date.and_then(|it| it.to_str().ok()).map(str::to_owned),
                body: serde_json::from_slice(&bytes.map_err(Error::new)?).unwrap_or_default(),
            })
        };
        let result = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        result
            .unwrap_or_else(|_| Err(err!("the request timed out")))
            .with_context(|| format!("{}", self.endpoint))
    }
}

impl Response {
    /// The body of a successful response.
    pub fn json(self) -> Result<Value> {
        match self.status.is_success() {
            true => Ok(self.body),
            false => bail!("the server responded with {}", self.status),
        }
    }
}
