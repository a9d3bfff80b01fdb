//! `/reach` and `/pledge`: queries from other members about an unresponsive leader
//! (docs/inside/early-failover.md).

use super::body::{self, Body};
use crate::requests::{SharedRequests, ask};
use crate::response::Response;
use actix_web::http::StatusCode;
use pgherd_messages::coordinator::{RequestFencingVote, RequestReach, VoteRefusal};
use pgherd_types::{FencingVote, MemberName, NodeStatus, Reach, Revision};
use serde_json::{Map, Value, json};
use std::time::Duration;

/// The requesting member times out by then.
const VOTE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn reach(
    body: &Body,
    status: &NodeStatus,
    requests: &SharedRequests,
) -> Result<Response, Response> {
    let leader = leader(&body.needed()?)?;
    let reach = ask(
        requests,
        |r| &r.reach,
        RequestReach { leader },
        VOTE_RESPONSE_TIMEOUT,
    )
    .await?;
    let reaches_leader = match reach {
        Reach::Yes => Some(true),
        Reach::No => Some(false),
        Reach::Unknown | Reach::NotLeader => None,
    };
    let document = json!({
        "member": status.name,
        "reaches_leader": reaches_leader,
        "not_leader": reach == Reach::NotLeader,
    });
    Ok(Response::json(StatusCode::OK, &document))
}

pub async fn fencing_vote(
    body: &Body,
    status: &NodeStatus,
    requests: &SharedRequests,
) -> Result<Response, Response> {
    let fields = body.needed()?;
    let revision = fields
        .get("revision")
        .and_then(Value::as_i64)
        .map(Revision::new);
    let request = RequestFencingVote {
        revision: revision.ok_or_else(|| body::bad("revision: must be a number"))?,
        leader: leader(&fields)?,
    };
    match ask(
        requests,
        |r| &r.fencing_vote,
        request,
        VOTE_RESPONSE_TIMEOUT,
    )
    .await?
    {
        Ok(FencingVote {
            revision,
            timeline,
            position,
            ..
        }) => {
            let document = json!({
                "member": status.name,
                "revision": revision,
                "timeline": timeline,
                "position": position.0,
            });
            Ok(Response::json(StatusCode::OK, &document))
        }
        Err(VoteRefusal::Refused) => Err(Response::error(
            StatusCode::PRECONDITION_FAILED,
            "fencing vote refused: this node can reach the leader, is not one of its synchronous \
             standbys, or is busy",
        )),
        Err(VoteRefusal::NotYet) => Err(Response::error(
            StatusCode::SERVICE_UNAVAILABLE,
            "this node has not yet suspended replication, or its fencing vote is not yet durable",
        )),
    }
}

fn leader(fields: &Map<String, Value>) -> Result<MemberName, Response> {
    let leader = fields.get("leader").and_then(Value::as_str);
    let leader = leader.filter(|name| !name.is_empty());
    leader
        .map(MemberName::from)
        .ok_or_else(|| body::bad("leader: must be the name of a member"))
}
