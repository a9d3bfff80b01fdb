//! Sends one request to one endpoint. Adds the token if etcd needs one, and finds the path of the
//! API for etcd's version.

use super::version::api_for;
use super::wire::{TokenReply, parse_header};
use crate::etcd::EtcdLogin;
use crate::etcd::client::Client;
use crate::etcd::error::EtcdError;
use crate::etcd::failure::{Failure, from_etcd_error, from_send_error, with_advice};
use crate::etcd::session::Token;
use crate::http::endpoint::Endpoint;
use crate::http::failure::excerpt;
use crate::http::transport::{BODY_LIMIT_BYTES, Reply};
use crate::port::WatchEnded;
use pgherd_clock::left_until;
use pgherd_types::{Instant, err};
use std::rc::Rc;

impl Client {
    /// Sends a request to the JSON gateway of any endpoint. With a single endpoint, the hedged
    /// request uses a second connection.
    pub async fn call(&self, path: &str, body: &str, deadline: Instant) -> Result<Reply, Failure> {
        self.send_to_any(
            path,
            async |at| self.attempt(at, path, body).await,
            deadline,
        )
        .await
    }

    /// Sends the request only to this endpoint.
    pub async fn call_at(
        &self,
        at: &Rc<Endpoint>,
        path: &str,
        body: &str,
        deadline: Instant,
    ) -> Result<Vec<u8>, Failure> {
        let response =
            tokio::time::timeout(left_until(deadline), self.attempt(at, path, body)).await;
        response.unwrap_or_else(|_| {
            Err(Failure::outcome_unknown(format!(
                "no response to {path} from {at}"
            )))
        })
    }

    async fn attempt(&self, at: &Rc<Endpoint>, path: &str, body: &str) -> Result<Vec<u8>, Failure> {
        let settings = self.in_force.borrow().clone();
        let Some(login) = &settings.login else {
            return self.request(at, path, body, &None).await;
        };
        let (token, number) = match self.session.token() {
            Some(token) => token,
            None => self.authenticate(at, login, self.session.number()).await?,
        };
        let result = match self.request(at, path, body, &token).await {
            Err(Failure::Refused(e)) if e.is_auth_error() => {
                let (token, _) = self.authenticate(at, login, number).await?;
                let again = self.request(at, path, body, &token).await;
                again.map_err(|failure| match failure {
                    Failure::Refused(e) if e.is_auth_error() => Failure::outcome_unknown(format!(
                        "{at} rejected a token that it had just issued: {}",
                        e.message
                    )),
                    other => other,
                })
            }
            result => result,
        };
        if result.is_ok() {
            self.session.request_succeeded();
        }
        result
    }

    /// Gets a new token, unless another request has already replaced the one with this number.
    async fn authenticate(
        &self,
        at: &Rc<Endpoint>,
        login: &EtcdLogin,
        old_number: u64,
    ) -> Result<(Token, u64), Failure> {
        let login_in_flight = self.session.begin_login(old_number).await?;
        if login_in_flight.is_some() {
            log::debug!("authenticating to etcd at {at} as {}", login.username);
            let body =
                serde_json::json!({"name": login.username, "password": login.password}).to_string();
            let token = match self.request(at, "/auth/authenticate", &body, &None).await {
                Ok(result) => Some(parse_token(&result, at)?),
                Err(Failure::Refused(e)) if e.auth_is_off() => {
                    log::info!("etcd authentication is not enabled; etcd3.username is not needed");
                    None
                }
                Err(Failure::Refused(e)) => {
                    let cause = err!(
                        "etcd authentication failed for user {}: {}",
                        login.username,
                        e.message
                    );
                    self.session.login_refused(cause.clone());

                    return Err(Failure::Refused(EtcdError {
                        message: cause.cause(),
                        hint: Some("check etcd3.username and etcd3.password"),
                        ..e
                    }));
                }
                Err(failure) => return Err(failure),
            };
            self.session.logged_in(token);
        }
        self.session.token().ok_or_else(|| {
            Failure::outcome_unknown("the etcd credentials changed during the request")
        })
    }

    async fn request(
        &self,
        at: &Rc<Endpoint>,
        path: &str,
        body: &str,
        token: &Token,
    ) -> Result<Vec<u8>, Failure> {
        if let Some(result) = self.post(at, path, body, token).await? {
            return Ok(result);
        }
        self.find_api(at).await?;
        let result = self.post(at, path, body, token).await?;
        result.ok_or_else(|| {
            Failure::outcome_unknown(format!("{at}: no etcd API was found at this address"))
        })
    }

    /// `None` if the endpoint does not know the path.
    async fn post(
        &self,
        at: &Rc<Endpoint>,
        path: &str,
        body: &str,
        token: &Token,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let url = format!("{at}{}{path}", self.api.get());
        let pools = self.transport.pools.borrow().clone();
        let request = pools.http.post(&url);
        let request = match token {
            Some(token) => request.insert_header(("Authorization", &**token)),
            None => request,
        };
        let mut response = request
            .send_body(body.to_owned())
            .await
            .map_err(|e| from_send_error("etcd3", &url, &e))?;
        let status = response.status();
        let body = response.body().limit(BODY_LIMIT_BYTES).await;
        let body = body.map_err(|e| {
            Failure::outcome_unknown(format!("{url}: could not read the response: {e}"))
        })?;
        if status.is_success()
            && let Some(header) = parse_header(&body)
        {
            self.record_header(at, &header)?;
            return Ok(Some(body.to_vec()));
        }
        match EtcdError::parse(&body) {
            Some(e) if e.is_inconclusive() => Err(from_etcd_error(&url, &e)),
            Some(e) => Err(Failure::Refused(e)),
            None if status == 404 => Ok(None),
            None if status.is_success() => Err(Failure::outcome_unknown(err!(
                "{url}: the response is not from etcd",
                hint = "check whether another service uses this address"
            ))),
            None => Err(Failure::outcome_unknown(with_advice(format!(
                "{url}: {status}, {}",
                excerpt(&body)
            )))),
        }
    }

    /// etcd before 3.4 serves the API under another path, which versions after 3.5 do not support
    /// any more.
    async fn find_api(&self, at: &Rc<Endpoint>) -> Result<(), Failure> {
        let url = format!("{at}/version");
        let pools = self.transport.pools.borrow().clone();
        let mut response = pools
            .http
            .get(&url)
            .send()
            .await
            .map_err(|e| from_send_error("etcd3", &url, &e))?;
        let body = response
            .body()
            .limit(BODY_LIMIT_BYTES)
            .await
            .unwrap_or_default();
        let document: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let cluster = document["etcdcluster"].as_str().unwrap_or("unknown");
        let api =
            api_for(cluster).map_err(|cause| Failure::not_sent(err!("{url}", source = cause)))?;
        if self.api.replace(api) == api {
            return Err(Failure::outcome_unknown(err!(
                "{url}: the JSON gateway of etcd {cluster} is not available at {api}",
                hint = "set enable-grpc-gateway: true in etcd's configuration file (etcd 3.4 \
                        disables the gateway by default when it uses one)"
            )));
        }
        Ok(())
    }

    /// Prepares a request with a streaming response. It gets its own connection.
    pub async fn stream_request(
        &self,
        at: &Rc<Endpoint>,
        path: &str,
    ) -> Result<awc::ClientRequest, Failure> {
        let settings = self.in_force.borrow().clone();
        let token = match (&settings.login, self.session.token()) {
            (None, _) => None,
            (Some(_), Some((token, _))) => token,
            (Some(login), None) => self.authenticate(at, login, self.session.number()).await?.0,
        };
        let url = format!("{at}{}{path}", self.api.get());
        let request = self
            .transport
            .pools
            .borrow()
            .streams
            .post(url)
            .force_close();
        Ok(match token {
            Some(token) => request.insert_header(("Authorization", &*token)),
            None => request,
        })
    }

    /// If etcd canceled the watch because of its token, the next watch needs a new token. etcd 3.5
    /// reports an expired token as a permission error.
    pub fn watch_ended(&self, ended: &WatchEnded) {
        if let WatchEnded::Canceled(cause) = ended
            && (EtcdError::new(2, cause.cause()).is_auth_error()
                || cause.cause().contains("permission denied"))
        {
            self.session.discard_token();
        }
    }
}

fn parse_token(result: &[u8], at: &Endpoint) -> Result<Rc<str>, Failure> {
    let reply: TokenReply = serde_json::from_slice(result).unwrap_or_default();
    if reply.token.is_empty() || reply.token.contains(|c: char| c.is_control()) {
        return Err(Failure::outcome_unknown(format!(
            "{at} returned an authentication response without a token"
        )));
    }
    Ok(reply.token.into())
}
