//! `/reach` and `/pledge`: queries from other members about an unresponsive leader
//! (`crates/kernel/src/early.rs`).

use super::body::{self, Body};
use crate::requests::{SharedRequests, ask};
use crate::response::Response;
use actix_web::http::StatusCode;
use pgherd_api::early::{ReachRequest, ReachResponse, VoteRequest, VoteResponse};
use pgherd_messages::coordinator::{RequestFencingVote, RequestReach, VoteRefusal};
use pgherd_types::{MemberName, NodeStatus};
use serde_json::Value;
use std::time::Duration;

/// The requesting member times out by then.
const VOTE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn reach(
    body: &Body,
    status: &NodeStatus,
    requests: &SharedRequests,
) -> Result<Response, Response> {
    let fields = ReachRequest::from(&Value::Object(body.needed()?));
    let leader = leader(fields.leader)?;
    let reach = ask(
        requests,
        |r| &r.reach,
        RequestReach { leader },
        VOTE_RESPONSE_TIMEOUT,
    )
    .await?;
    let document = ReachResponse::new(status.name.clone(), reach);
    Ok(Response::json(StatusCode::OK, &document))
}

pub async fn fencing_vote(
    body: &Body,
    status: &NodeStatus,
    requests: &SharedRequests,
) -> Result<Response, Response> {
    let fields = VoteRequest::from(&Value::Object(body.needed()?));
    let request = RequestFencingVote {
        revision: fields
            .revision
            .ok_or_else(|| body::bad("revision: must be a number"))?,
        leader: leader(fields.leader)?,
    };
    match ask(
        requests,
        |r| &r.fencing_vote,
        request,
        VOTE_RESPONSE_TIMEOUT,
    )
    .await?
    {
        Ok(vote) => {
            let document = VoteResponse::new(status.name.clone(), &vote);
            Ok(Response::json(StatusCode::OK, &document))
        }
        Err(VoteRefusal::Refused) => Err(Response::error(
            StatusCode::PRECONDITION_FAILED,
            "fencing vote refused: this node can reach the leader, is not one of its \
                 synchronous standbys, or is busy",
        )),
        Err(VoteRefusal::NotYet) => Err(Response::error(
            StatusCode::SERVICE_UNAVAILABLE,
            "this node has not yet suspended replication, or its fencing vote is not yet durable",
        )),
    }
}

fn leader(name: MemberName) -> Result<MemberName, Response> {
    Some(name)
        .filter(|name| !name.as_str().is_empty())
        .ok_or_else(|| body::bad("leader: must be the name of a member"))
}
