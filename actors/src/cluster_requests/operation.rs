//! Begins or ends a cluster operation. The members then act on the `operation` key.

use super::failover::probe;
use super::{Access, Now};
use pgherd_api::cluster_operation::ClusterOperationAccepted;
use pgherd_messages::cluster_requests::Reply;
use pgherd_types::{
    Cluster, ClusterOperation, DcsError, DcsWrite, Ending, MemberName, OperationRequest,
    PeerResponse, Plan, RestorePhase, Result, Silence, UpgradePhase, err,
};
use serde_json::json;

/// The leader may advance the operation between the read and the write.
const ATTEMPTS_MAX: usize = 5;

/// On success, the reply is a JSON object with the ID of the operation.
pub(super) async fn perform(
    access: &Access,
    mut request: OperationRequest,
) -> Result<Reply, Reply> {
    for _ in 0..ATTEMPTS_MAX {
        let Now {
            cluster, settings, ..
        } = access.cluster().await?;
        match &mut request {
            OperationRequest::Member { machines, .. } => {
                machines.unreachable = unreachable_members(access, &cluster, |_| true).await;
            }
            // A rotation needs only the agents.
            OperationRequest::Rotate { machines, .. } => {
                let is_down = |it: &Silence| matches!(it, Silence::Unreachable(_));
                machines.unreachable = unreachable_members(access, &cluster, is_down).await;
            }
            _ => {}
        }
        let planned =
            pgherd_kernel::plan_operation(&cluster, &settings, &request, pgherd_clock::wall());
        let operation = planned.map_err(|cause| Reply::new(409, cause))?;
        if matches!(request, OperationRequest::End(_, Ending::Revert)) {
            require_kept_agent(access, &cluster, &operation).await?;
        }
        let accepted = ClusterOperationAccepted {
            id: Some(operation.id),
        };
        match access.write(DcsWrite::Operation(Box::new(operation))).await {
            Ok(()) => return Ok(Reply::new(202, json!(accepted).to_string())),
            Err(DcsError::Conflict) => {}
            Err(cause) => {
                let text = err!(
                    "could not write the request to {}",
                    access.store(),
                    source = cause,
                    hint = "check whether it has taken effect"
                );
                return Err(Reply::new(503, text));
            }
        }
    }
    Err(Reply::new(
        409,
        err!("the operation keeps changing", hint = "try again"),
    ))
}

/// The key of a crashed member remains for `ttl`.
async fn unreachable_members(
    access: &Access,
    cluster: &Cluster,
    is_down: fn(&Silence) -> bool,
) -> Vec<MemberName> {
    let members = Vec::from_iter(cluster.members.values());
    let reports = probe(access, &members, "cluster operation")
        .await
        .into_iter();
    reports
        .filter(|it| matches!(&it.response, PeerResponse::Silent(cause) if is_down(cause)))
        .map(|it| it.name)
        .collect()
}

/// A revert stops the primary at once, and the key of a crashed member remains for `ttl`.
async fn require_kept_agent(
    access: &Access,
    cluster: &Cluster,
    planned: &ClusterOperation,
) -> Result<(), Reply> {
    let (kept, hint) = match &planned.plan {
        Plan::Restore(it) if it.phase == RestorePhase::Reverting => {
            (&it.kept, "start it, or add --from-repository")
        }
        Plan::Upgrade(it) if it.phase == UpgradePhase::Reverting => (&it.kept, "start it"),
        _ => return Ok(()),
    };
    let kept = kept.as_ref().and_then(|it| cluster.members.get(it));
    for report in probe(access, kept.as_slice(), "revert").await {
        if let PeerResponse::Silent(Silence::Unreachable(cause)) | PeerResponse::Unreadable(cause) =
            report.response
        {
            let text = err!(
                "the agent of {} does not respond",
                report.name,
                source = cause,
                hint = "{hint}"
            );
            return Err(Reply::new(409, text));
        }
    }
    Ok(())
}
