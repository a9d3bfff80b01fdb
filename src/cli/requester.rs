//! Identifies the user of a command to the members, which record who has changed the cluster.

use super::session::Session;
use awc::http::Method;
use futures_util::future::join_all;
use pgherd_api_client::Request;
use pgherd_messages::cluster_requests::{DirectWrite, printable_author};
use pgherd_types::{Cluster, err};
use serde_json::json;
use std::collections::HashMap;
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// `user@host`. With sudo, the user is the one who has invoked sudo.
pub fn name(variables: &HashMap<String, String>) -> String {
    let user = variables.get("SUDO_USER").cloned();
    let user = user.unwrap_or_else(pgherd_postgres::os_user);
    printable_author(&format!("{user}@{}", super::init::host_name()))
}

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
