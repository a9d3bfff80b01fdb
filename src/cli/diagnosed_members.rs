//! Finds the members that `explain` and `events` query. These commands are needed most while the
//! DCS is down, so they fall back to the agent that the configuration file belongs to.

use super::console::Stop;
use super::remote::{Remote, member_at};
use super::selection::named_or_leader_first;
use super::session::Session;
use awc::http::Method;
use pgherd_api::cluster::ClusterStatus;
use pgherd_api::status::Status;
use pgherd_api_client::{RESPONSE_TIMEOUT, Request, Response};
use pgherd_node_config::LocalAgent;
use pgherd_types::{Member, bail, err};

/// The named member or, without a name, the members to try in turn, with Patroni's last.
pub async fn find(
    session: &Session<'_>,
    scope: &str,
    named: Option<&String>,
) -> Result<Vec<Member>, Stop> {
    let is_wanted = |local: &Member| named.is_none_or(|name| name == local.name.as_str());
    // Only the member at the URL is known to be reachable.
    if let Some(member) = session.remote.as_ref().map(Remote::member) {
        return Ok(vec![match named {
            Some(name) if !is_wanted(&member) => known_to(session, &member, name).await?,
            _ => member,
        }]);
    }
    let local = session.local_agent(scope).map(local_member);
    let cause = match session.cluster(scope).await {
        Ok(cluster) => {
            // The key of an agent that cannot reach the DCS expires.
            let is_missing = |local: &Member| match named {
                Some(_) => !cluster.members.contains_key(&local.name),
                None => cluster.members.is_empty(),
            };
            if let Some(local) = local.filter(|local| is_wanted(local) && is_missing(local)) {
                return Ok(vec![local]);
            }
            let mut members = named_or_leader_first(scope, &cluster, named)?;
            members.sort_by_key(|it| it.doc.pgherd.is_none());
            return Ok(members.into_iter().cloned().collect());
        }
        Err(Stop::Error(cause)) => cause,
        Err(stop) => return Err(stop),
    };
    let Some(local) = local else {
        return Err(cause
            .with_hint(
                "with the configuration file of a member (-c), this command works without the DCS",
            )
            .into());
    };
    let warning = format!("Warning: {cause}; using the local agent {}", local.name);
    session.console.print_error(warning);
    match named {
        Some(name) if !is_wanted(&local) => Ok(vec![known_to(session, &local, name).await?]),
        _ => Ok(vec![local]),
    }
}

/// Fails if the response is from Patroni. `lack` continues the sentence "Patroni …".
pub fn refuse_patroni(member: &Member, response: &Response, lack: &str) -> Result<(), Stop> {
    let document: Status = serde_json::from_str(&response.body).unwrap_or_default();
    if document.is_from_patroni() {
        bail!(
            "{} runs Patroni, which {lack}",
            member.name,
            hint = "pgherd status and pgherd doctor assess a cluster that Patroni runs"
        );
    }
    Ok(())
}

pub fn local_member(agent: &LocalAgent) -> Member {
    // If the file is unreadable, the certificate is verified against the CA instead.
    let fingerprint = |file| pgherd_tls::fingerprint_of(file).ok();
    let mut local = member_at(agent.name.clone(), &agent.api_url);
    let certificate = agent.certificate.as_deref();
    local.doc.certificates = certificate.and_then(fingerprint).into_iter().collect();
    local
}

/// The local agent, followed by the other agents of a managed store, whose addresses are known
/// without the DCS. Witnesses are among them.
pub fn configured(session: &Session<'_>, scope: &str) -> Vec<Member> {
    let mut members = Vec::from_iter(session.local_agent(scope).map(local_member));
    if let Some(store) = session.own_store(scope) {
        for agent in &store.access.members {
            if members.iter().all(|it| it.name.as_str() != agent.name) {
                let url = format!("{}/patroni", store.access.rest_url(agent));
                members.push(member_at(agent.name.as_str().into(), &url));
            }
        }
    }
    members
}

/// Looks up another member in the cluster state that this agent read last.
async fn known_to(session: &Session<'_>, local: &Member, name: &str) -> Result<Member, Stop> {
    let request = Request::new(Method::GET, "/cluster", RESPONSE_TIMEOUT);
    let failure = format!("could not look up the address of {name}");
    let (_, response) = session
        .call_first_available(&[local], &request, &failure)
        .await?;
    let document: ClusterStatus = serde_json::from_str(&response.body).unwrap_or_default();
    let mut members = document.members.iter();
    let found = members.find(|member| member.name.as_deref() == Some(name));
    match found.and_then(|member| member.api_url.as_deref()) {
        Some(api_url) => Ok(member_at(name.into(), api_url)),
        None => Err(err!(
            "{failure}: {} knows no such member",
            local.name,
            hint = "run the command on the host of {name}"
        )
        .into()),
    }
}
