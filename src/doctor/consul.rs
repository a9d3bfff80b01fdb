//! Checks that the Consul token may create sessions, and that this member's service is registered.

use super::dcs::Remedies;
use super::dcs_api::DcsApi;
use super::{Problem, Report};
use crate::settings::NodeSettings;
use crate::settings::consul::Consul;
use awc::http::{Method, StatusCode};
use pgherd_types::Cluster;
use serde_json::json;

pub fn remedies(settings: &NodeSettings) -> Remedies {
    let prefix = format!("{}/{}", settings.namespace, settings.scope);
    let rule = format!(
        "the ACL rule `key_prefix \"{}\" {{ policy = \"write\" }}`",
        prefix.trim_start_matches('/')
    );
    Remedies {
        unusable_files: "correct the TLS files in the consul section".to_owned(),
        unreachable: "start the Consul agent and check with `consul operator raft list-peers` \
                      that Consul has a leader, or correct the address in the consul section"
            .to_owned(),
        denied: format!("set consul.token to a valid token with {rule}"),
        read_only: format!("add {rule} to the policy of consul.token"),
        unhealthy: "see `consul members` and `consul operator raft list-peers`",
    }
}

pub async fn check(
    settings: &NodeSettings,
    consul: &Consul,
    cluster: &Cluster,
    report: &mut Report,
) {
    let checks = async {
        let api = DcsApi::of(&settings.dcs)?;
        report.add("consul", missing_session_permission(&api, consul).await?);
        let member = cluster.members.get(&settings.name);
        let is_running = member.is_some_and(|it| it.doc.state == "running");
        if consul.service.is_some() && is_running {
            report.add("consul", missing_service(&api, settings).await?);
        }
        Ok::<_, String>(())
    };
    if let Err(cause) = checks.await {
        report.skip(
            "consul",
            format!("could not check sessions and services: {cause}"),
        );
    }
}

/// Requests a session that can never be created. Consul checks the permission before the TTL.
async fn missing_session_permission(
    api: &DcsApi,
    consul: &Consul,
) -> Result<Option<Problem>, String> {
    let path = match &consul.datacenter {
        Some(datacenter) => format!("/v1/session/create?dc={datacenter}"),
        None => "/v1/session/create".to_owned(),
    };
    let session = json!({"TTL": "1000h", "Checks": []});
    let response = api.call(Method::PUT, &path, Some(session)).await?;
    Ok((response.status == StatusCode::FORBIDDEN).then(|| {
        Problem::new(
            "this node has no permission to create sessions in Consul, so it cannot join the cluster",
            "add the ACL rule `session_prefix \"\" { policy = \"write\" }` to the policy of consul.token",
        )
    }))
}

async fn missing_service(api: &DcsApi, settings: &NodeSettings) -> Result<Option<Problem>, String> {
    let id = format!("{}/{}", settings.scope, settings.name);
    let services = api.get("/v1/agent/services").await?.json()?;
    Ok(services.get(&id).is_none().then(|| {
        Problem::new(
            format!("consul.register_service is set, but the Consul agent lists no service {id}"),
            "give consul.token write permission on the service, which is named after the cluster, \
             then run `pgherd reload`; the agent's log has the cause",
        )
    }))
}
