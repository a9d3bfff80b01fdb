//! `GET /explain`: the reason for the node's current decision, and the failover candidates. The
//! coordinator recomputes its decision for each request, so concurrency is limited to protect it.

use crate::query::Parameters;
use crate::requests::{SharedRequests, ask};
use crate::response::Response;
use crate::summary::election_obstacle;
use actix_web::http::StatusCode;
use pgherd_api::Field;
use pgherd_api::explain::Explanation;
use pgherd_messages::explain::RequestExplanation;
use pgherd_types::MemberName;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The coordinator never blocks, so it responds immediately unless it is hung.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(2);
static PERMITS: Semaphore = Semaphore::const_new(2);

pub async fn response(
    query: &str,
    leader: Option<&MemberName>,
    requests: &SharedRequests,
) -> Response {
    let request = match read(query) {
        Ok(request) => request,
        Err(cause) => return Response::error(StatusCode::BAD_REQUEST, &cause),
    };
    let store = crate::store::status(requests);
    let obstacle = store.and_then(|store| election_obstacle(&store, leader?.as_str()));
    match explanation(request, requests).await {
        Ok(explanation) => Response::json(StatusCode::OK, &with_obstacle(explanation, obstacle)),
        Err(response) => response,
    }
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
            "too many concurrent explain requests; hint: try again",
        ));
    };
    ask(requests, |r| &r.explain, request, EXPLAIN_TIMEOUT).await
}

fn read(query: &str) -> Result<RequestExplanation, String> {
    match Parameters::parse(query)?.get("if") {
        None => Ok(RequestExplanation { leader_lost: false }),
        Some("leader-lost") => Ok(RequestExplanation { leader_lost: true }),
        Some(other) => Err(format!("if={other}: must be leader-lost")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn unknown_conditions_are_rejected_and_a_missing_coordinator_yields_503() {
        assert_eq!(read(""), Ok(RequestExplanation { leader_lost: false }));
        assert_eq!(
            read("if=leader-lost&x=1"),
            Ok(RequestExplanation { leader_lost: true })
        );
        let requests = SharedRequests::default();
        assert_eq!(response("if=rain", None, &requests).await.code, 400);
        assert_eq!(response("", None, &requests).await.code, 503);
    }
}
