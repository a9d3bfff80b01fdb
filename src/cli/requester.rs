//! Reports a change that a command has written to the DCS, so that the members record its requester.

use super::session::Session;
use awc::http::Method;
use futures_util::future::join_all;
use pgherd_api_client::Request;
use pgherd_messages::cluster_requests::DirectWrite;
use pgherd_types::{Cluster, err};
use serde_json::json;
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Has the members record a change that has bypassed the REST API.
pub async fn report(session: &Session<'_>, cluster: &Cluster, write: DirectWrite) {
    let request = Request {
        body: Some(json!({"operation": write.as_str()})),
        ..Request::new(Method::POST, "/events", REPORT_TIMEOUT)
    };
    let members = cluster.members.values();
    let members = members.filter(|it| it.doc.pgherd.is_some());
    let responses = join_all(members.map(|it| session.rest.call(it, request.clone()))).await;
    let is_recorded = responses.iter().flatten().any(|it| it.status == 200);
    if !is_recorded && !responses.is_empty() && session.is_pgherd() {
        session.console.warn(err!(
            "the change was written to the DCS, but no member could record who requested it"
        ));
    }
}
