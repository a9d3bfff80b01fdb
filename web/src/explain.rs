//! `GET /explain`: the reason for the node's current decision, and the failover candidates. The
//! coordinator recomputes its decision for each request, so concurrency is limited to protect it.

use crate::query::Parameters;
use crate::requests::{SharedRequests, ask};
use crate::response::Response;
use actix_web::http::StatusCode;
use pgherd_api::Field;
use pgherd_api::explain::Explanation;
use pgherd_assessment::prediction::losses;
use pgherd_assessment::site_loss::{Placement, leader_site};
use pgherd_assessment::store::{election_obstacle, write_obstacle};
use pgherd_messages::explain::RequestExplanation;
use pgherd_types::{Member, NodeStatus, Result, bail, err, site};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The coordinator never blocks, so it responds immediately unless it is hung.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(2);
static PERMITS: Semaphore = Semaphore::const_new(2);

/// The parameter `if`.
#[derive(PartialEq, Debug)]
enum Assumption {
    LeaderLost,
    SiteLost(String),
}

pub async fn response(query: &str, status: &NodeStatus, requests: &SharedRequests) -> Response {
    let explained = match read(query) {
        Err(cause) => Err(Response::error(StatusCode::BAD_REQUEST, &cause)),
        Ok(None) => of_leader(current(status, requests).await, status, requests).await,
        Ok(Some(Assumption::LeaderLost)) => {
            let request = without_leader(None, status, requests).await;
            of_leader(request, status, requests).await
        }
        Ok(Some(Assumption::SiteLost(site))) => of_site(&site, status, requests).await,
    };
    explained.map_or_else(|error| error, |it| Response::json(StatusCode::OK, &it))
}

/// Without a leader, the hints for a manual failover need to know which members respond.
async fn current(status: &NodeStatus, requests: &SharedRequests) -> RequestExplanation {
    let failed = match status.cluster().is_some_and(|it| it.leader.is_none()) {
        true => without_leader(None, status, requests).await.losses,
        false => None,
    };
    RequestExplanation {
        losses: None,
        failed,
    }
}

/// Like the summary, this allows for members that have failed but still have a key.
async fn without_leader(
    site: Option<&str>,
    status: &NodeStatus,
    requests: &SharedRequests,
) -> RequestExplanation {
    let survey = crate::survey::survey(status, requests).await;
    RequestExplanation::without_leader(losses(status, &survey.unwrap_or_default(), site))
}

async fn of_leader(
    request: RequestExplanation,
    status: &NodeStatus,
    requests: &SharedRequests,
) -> Result<Explanation, Response> {
    let leader = status.cluster().and_then(|it| it.leader.as_ref());
    let store = crate::store::status(requests);
    let obstacle = store.and_then(|store| election_obstacle(&store, leader?.name.as_str()));
    Ok(with_obstacle(
        explanation(request, requests).await?,
        obstacle.or_else(|| write_obstacle(status)),
    ))
}

/// An election takes place only if the leader is in the lost site.
async fn of_site(
    site: &str,
    status: &NodeStatus,
    requests: &SharedRequests,
) -> Result<Explanation, Response> {
    let Some(cluster) = status.cluster().filter(|_| status.dcs_lost_since.is_none()) else {
        let text = err!(
            "{} is unreachable",
            status.store,
            hint = "query another member"
        );
        return Err(Response::error(StatusCode::SERVICE_UNAVAILABLE, &text));
    };
    let request = match leader_site(cluster) == Some(site) {
        true => without_leader(Some(site), status, requests).await,
        false => RequestExplanation::CURRENT,
    };
    let mut explained = explanation(request, requests).await?;
    let leader = cluster.leader.as_ref().map(|key| &key.name);
    let is_standby = |it: &&Member| {
        Some(&it.name) != leader && it.doc.is_operational() && !cluster.is_deposed(it)
    };
    let store = crate::store::status(requests);
    let placement = Placement {
        cluster,
        settings: &status.settings,
        store: store.as_ref(),
        standbys: cluster.members.values().filter(is_standby).collect(),
        election: Some(&explained),
    };
    if !placement.sites().contains_key(site) {
        let text = err!(
            "if=site-lost={site}: no member is in that site",
            hint = "see pgherd list"
        );
        return Err(Response::error(StatusCode::BAD_REQUEST, &text));
    }
    let outcome = Some(placement.outcome(site).text);
    if explained.condition.is_none() {
        explained.members.retain(|member| member.leads);
    }
    Ok(Explanation {
        condition: Some(format!("site-lost={site}")),
        decision: None,
        outcome: outcome.map(|it| it.to_string()),
        ..explained
    })
}

/// The kernel assumes that the DCS survives the leader. Without the store, no takeover is possible.
fn with_obstacle(mut explanation: Explanation, obstacle: Option<String>) -> Explanation {
    if let (Some(lease), Some(cause)) = (&mut explanation.lease, &obstacle) {
        lease.must_expire = Some(true);
        lease.cause = Some(cause.into());
        lease.remedy = None;
    }
    Explanation {
        obstacle: Field::or_absent(obstacle),
        ..explanation
    }
}

/// Requests an explanation from the coordinator. An error is the response for the client.
pub async fn explanation(
    request: RequestExplanation,
    requests: &SharedRequests,
) -> Result<Explanation, Response> {
    let Ok(Ok(_permit)) = tokio::time::timeout(EXPLAIN_TIMEOUT, PERMITS.acquire()).await else {
        return Err(Response::error(
            StatusCode::SERVICE_UNAVAILABLE,
            err!("too many concurrent explain requests", hint = "try again"),
        ));
    };
    ask(requests, |r| &r.explain, request, EXPLAIN_TIMEOUT).await
}

fn read(query: &str) -> Result<Option<Assumption>> {
    let parameters = Parameters::parse(query)?;
    let Some(text) = parameters.get("if") else {
        return Ok(None);
    };
    match text.strip_prefix("site-lost=") {
        Some(name) if site::validate(name).is_ok() => Ok(Some(Assumption::SiteLost(name.into()))),
        None if text == "leader-lost" => Ok(Some(Assumption::LeaderLost)),
        _ => bail!("if={text}: must be leader-lost or site-lost=NAME"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn unknown_conditions_are_rejected_and_a_missing_coordinator_yields_503() {
        assert_eq!(read(""), Ok(None));
        assert_eq!(read("if=leader-lost&x=1"), Ok(Some(Assumption::LeaderLost)));
        let site = Assumption::SiteLost("dc 1".into());
        assert_eq!(read("if=site-lost=dc%201"), Ok(Some(site)));
        let (status, requests) = (NodeStatus::default(), SharedRequests::default());
        for (query, code) in [("if=rain", 400), ("if=site-lost=", 400), ("", 503)] {
            assert_eq!(response(query, &status, &requests).await.code, code);
        }
    }
}
