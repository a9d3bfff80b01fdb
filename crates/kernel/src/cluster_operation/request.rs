//! Passes an operator's request to the operation, and returns the new value of the key.

use super::{member_change, restore, rolling_restart, rotation, steps_of, upgrade};
use pgherd_types::{
    Cluster, ClusterOperation, Ending, OperationKind, OperationRequest, Plan, Result, Settings,
    WallTime, bail,
};

/// The value to write to the `operation` key, or why the request is refused.
pub fn plan(
    cluster: &Cluster,
    settings: &Settings,
    request: &OperationRequest,
    now: WallTime,
) -> Result<ClusterOperation> {
    let plan = match request {
        OperationRequest::End(kind, ending) => return end(cluster, settings, *kind, *ending),
        OperationRequest::RollingRestart { pending_only } => Plan::Restart(
            rolling_restart::request::begin(cluster, settings, *pending_only)?,
        ),
        OperationRequest::Upgrade {
            to,
            keep,
            check_only,
            accepted,
        } => Plan::Upgrade(upgrade::request::begin(
            cluster,
            settings,
            (*to, keep, *check_only, *accepted),
        )?),
        OperationRequest::Restore {
            target,
            keep,
            check_only,
        } => Plan::Restore(restore::request::begin(
            cluster,
            settings,
            (target, keep, *check_only),
        )?),
        OperationRequest::Member {
            member,
            action,
            allow_degraded,
            machines,
        } => Plan::Member(member_change::request::begin(
            cluster,
            settings,
            (member, action, *allow_degraded),
            machines,
        )?),
        OperationRequest::Rotate { confirm, machines } => {
            Plan::Rotation(rotation::request::begin(cluster, *confirm, machines)?)
        }
    };
    // A repeated request joins the operation that it has begun.
    if let Some(same) = cluster.active_operation().filter(|key| key.plan == plan) {
        return Ok(same.clone());
    }
    let previous = cluster.operation.as_ref().map_or(0, |it| it.id);
    // The time keeps the ID unique after the key was removed.
    let id = u64::try_from(now.0)
        .unwrap_or(0)
        .max(previous.saturating_add(1));
    Ok(ClusterOperation {
        id,
        plan,
        lineage: upgrade::lineage(cluster),
        restored: cluster
            .operation
            .as_ref()
            .and_then(|it| it.restored.clone()),
        revision: cluster.operation_revision,
    })
}

fn end(
    cluster: &Cluster,
    settings: &Settings,
    kind: OperationKind,
    ending: Ending,
) -> Result<ClusterOperation> {
    let Some(operation) = cluster.active_operation().filter(|key| key.kind() == kind) else {
        bail!("no {} is in progress", kind.description());
    };
    let ended = operation.continued(steps_of(operation).end(cluster, ending)?);
    // A revert would stop the primary, and promote no other one until maintenance mode ends.
    if ended.planned().revert().is_some() && settings.pause {
        bail!("maintenance mode is on", hint = "run pgherd resume first");
    }
    Ok(ended)
}
