//! Checks that the other members are healthy, respond to this node and accept its credentials.

use super::{Diagnosis, other_members};
use awc::http::Method;
use futures_util::future::join_all;
use pgherd_api_client::{Request, Response, Rest};
use pgherd_assessment::operation_progress::is_planned_stop;
use pgherd_node_config::NodeSettings;
use pgherd_types::{Cluster, Member, Result, err};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client for the members' REST APIs, with the agent's credentials and certificates.
pub struct Api(Rest);

impl Api {
    pub fn new(settings: &NodeSettings) -> Self {
        let rest = settings.ctl.client();
        rest.set_cluster(&settings.scope);
        Self(rest)
    }

    pub const fn rest(&self) -> &Rest {
        &self.0
    }

    pub async fn get<T: DeserializeOwned>(&self, member: &Member, path: &str) -> Result<T> {
        let response = self.call(member, Method::GET, path, None).await?;
        let document = serde_json::from_str(&response.body).ok();
        let invalid = || err!("GET {path} returned status {}", response.status);
        document
            .filter(|_| response.status == 200)
            .ok_or_else(invalid)
    }

    /// Returns the status code of a request that changes nothing. pgherd checks the credentials of
    /// `POST /reach` before it rejects the empty body. Patroni has no such request.
    async fn probe(&self, member: &Member) -> Result<u16> {
        let response = match member.doc.pgherd {
            Some(_) => self.call(member, Method::POST, "/reach", Some(json!({}))),
            None => self.call(member, Method::GET, "/liveness", None),
        };
        Ok(response.await?.status)
    }

    async fn call(
        &self,
        member: &Member,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Response> {
        let request = Request {
            method,
            path,
            body,
            timeout: RESPONSE_TIMEOUT,
        };
        let response = self.0.call(member, request).await;
        response.map_err(|error| error.text().to_owned())
    }
}

/// Also returns the members that responded.
pub async fn check<'c>(
    settings: &NodeSettings,
    api: &Api,
    cluster: &'c Cluster,
) -> (Vec<Diagnosis>, Vec<&'c Member>) {
    let others = other_members(settings, Some(cluster));
    let probes = others.map(|member| async move { (member, api.probe(member).await) });
    let (mut problems, mut responsive) = (Vec::new(), Vec::new());
    for (member, response) in join_all(probes).await {
        match response {
            Ok(status) => {
                problems.extend(rejection(member, status));
                problems.extend(published_problem(member, is_planned_stop(cluster, &member.name)));
                responsive.push(member);
            }
            Err(cause) => problems.push(Diagnosis::new(
                err!("member {} does not respond", member.name, source = cause),
                "check that its host and agent are running, and that the firewall allows connections to its REST API",
            )),
        }
    }
    (problems, responsive)
}

fn rejection(member: &Member, status: u16) -> Option<Diagnosis> {
    let (what, remedy) = match status {
        401 => (
            "REST API credentials",
            "set the same restapi.authentication on all members and reload them",
        ),
        403 => (
            "address or client certificate",
            "add this host to that member's restapi.allowlist, or correct ctl.certfile",
        ),
        _ => return None,
    };
    let message = format!(
        "member {} rejects this node's {what}, so failsafe mode, early failover and commands such as `pgherd restart` fail between them",
        member.name
    );
    Some(Diagnosis::new(message, remedy))
}

fn published_problem(
    Member { name, doc, .. }: &Member,
    is_planned_stop: bool,
) -> Option<Diagnosis> {
    let text = match &doc.trouble {
        Some(trouble) => err!("member {name}", source = trouble),
        None if doc.state != "running" && !is_planned_stop => err!(
            "PostgreSQL is not running normally on member {name} (state: {})",
            doc.state
        ),
        None => return None,
    };
    Some(Diagnosis::from_hinted(
        &text,
        "run `pgherd doctor` on that member",
    ))
}
