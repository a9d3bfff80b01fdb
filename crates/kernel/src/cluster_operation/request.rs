//! Validates an operator's request against the cluster, and plans the operation.

use super::upgrade_state::lineage;
use super::{
    member_change, member_request, restart_order, restore_request, rotation, steps, upgrade_keep,
};
use alloc::vec::Vec;
use pgherd_types::{
    Cluster, ClusterOperation, Keep, Member, MemberAction, MemberChange, OperationRequest, Plan,
    RestartPhase, RestartStep, Result, RollingRestart, ServerPhase, Settings, Upgrade,
    UpgradePhase, WallTime, bail, err,
};

/// A standby cannot run with a lower value than its primary.
const AT_LEAST_AS_ON_PRIMARY: [&str; 5] = [
    "max_connections",
    "max_prepared_transactions",
    "max_locks_per_transaction",
    "max_wal_senders",
    "max_worker_processes",
];

/// The value to write to the `operation` key, or why the request is refused.
pub fn plan(
    cluster: &Cluster,
    settings: &Settings,
    request: &OperationRequest,
    now: WallTime,
) -> Result<ClusterOperation> {
    let active = cluster.active_operation();
    let plan = match request {
        OperationRequest::RollingRestart { pending_only } => Plan::Restart(rolling_restart(
            cluster,
            leader_for_new(cluster)?,
            settings,
            *pending_only,
        )?),
        OperationRequest::Upgrade {
            to,
            keep,
            check_only,
            drop_slots,
        } => {
            let leader = leader_for_new(cluster)?;
            let upgrade = Upgrade {
                to: *to,
                leader: leader.name.clone(),
                standbys: cluster
                    .other_members(&leader.name)
                    .map(|it| it.name.clone())
                    .collect(),
                keeps_by_default: *keep == Keep::Default,
                check_only: *check_only,
                drop_slots: *drop_slots,
                ..Upgrade::default()
            };
            Plan::Upgrade(upgrade_keep::plan(cluster, settings, upgrade, keep)?)
        }
        OperationRequest::Restore {
            target,
            keep,
            check_only,
        } => {
            // Only a leader can end a member change.
            let is_stuck =
                |it: &ClusterOperation| it.member_change().is_some() && cluster.leader.is_none();
            if active.is_none_or(|it| it.restore().is_none() && !is_stuck(it)) {
                require_idle(cluster)?;
            }
            Plan::Restore(restore_request::begin(
                cluster,
                settings,
                (target, keep, *check_only),
            )?)
        }
        OperationRequest::Member {
            member,
            action,
            allow_degraded,
            machines,
        } => {
            let change = MemberChange {
                member: member.clone(),
                action: action.clone(),
                has_ended: false,
                error: None,
            };
            if let Some(same) = active.filter(|it| it.member_change() == Some(&change)) {
                return Ok(same.clone());
            }
            // An undrain cancels a change of the same member, and any that has lost its leader.
            let needs_no_leader = member_change::needs_no_leader(cluster, &change);
            let cancels = |it: &MemberChange| {
                needs_no_leader
                    || (it.member == *member
                        && it.action.drains()
                        && *action == MemberAction::Undrain)
            };
            if !active
                .and_then(|it| it.member_change())
                .is_some_and(cancels)
            {
                require_idle(cluster)?;
            }
            if cluster.leader_member().is_none() && !needs_no_leader {
                bail!("the cluster has no leader");
            }
            member_request::check(cluster, settings, &change, machines, *allow_degraded)?;
            Plan::Member(change)
        }
        OperationRequest::Rotate { confirm, machines } => {
            leader_for_new(cluster)?;
            Plan::Rotation(rotation::begin(cluster, *confirm, machines)?)
        }
        OperationRequest::AdvanceRotation(revision, result) => {
            let key = active.filter(|it| it.revision == *revision);
            let (key, current) = key
                .and_then(|it| Some((it, it.rotation()?)))
                .ok_or("the rotation has changed")?;
            return Ok(key.continued(Plan::Rotation(rotation::advance(current, result.clone()))));
        }
        OperationRequest::End(kind, ending) => {
            let Some(operation) = active.filter(|it| it.kind() == *kind) else {
                bail!("no {} is in progress", kind.description());
            };
            let (plan, is_revert) = steps::of(operation).end(cluster, *ending)?;
            // A revert would stop the primary, and promote no other one until maintenance mode ends.
            if is_revert && settings.pause {
                bail!("maintenance mode is on", hint = "run pgherd resume first");
            }
            return Ok(operation.continued(plan));
        }
    };
    let previous = cluster.operation.as_ref().map_or(0, |it| it.id);
    // The time keeps the ID unique after the key was removed.
    let id = u64::try_from(now.0)
        .unwrap_or(0)
        .max(previous.saturating_add(1));
    Ok(ClusterOperation {
        id,
        plan,
        lineage: lineage(cluster),
        restored: cluster.operation.as_ref().and_then(|it| it.restored),
        revision: cluster.operation_revision,
    })
}

/// The leader, if a new operation can begin.
fn leader_for_new(cluster: &Cluster) -> Result<&Member> {
    require_idle(cluster)?;
    cluster
        .leader_member()
        .ok_or_else(|| err!("the cluster has no leader"))
}

fn require_idle(cluster: &Cluster) -> Result<()> {
    if let Some(active) = cluster.active_operation() {
        let hint = match active.upgrade().map(|it| it.phase) {
            Some(UpgradePhase::Unconfirmed) => "confirm or revert it",
            None if active.restore().is_some() => "run pgherd restore --finish or --revert",
            None if active.member_change().is_some() => "wait for it",
            Some(_) | None => "wait for it, or abort it",
        };
        bail!(
            "a {} is in progress",
            active.kind().description(),
            hint = "{hint}"
        );
    }
    if let Some(member) = cluster.members.values().find(|it| !it.doc.runs_operations) {
        bail!(
            "{} runs Patroni or an older pgherd",
            member.name,
            hint = "upgrade its agent first"
        );
    }
    Ok(())
}

/// Standbys come first, and the leader switches over to one of them. A lowered limit reverses the
/// order and rules out the switchover, because a standby keeps the old value as long as its primary
/// has it.
fn rolling_restart(
    cluster: &Cluster,
    leader: &Member,
    settings: &Settings,
    pending_only: bool,
) -> Result<RollingRestart> {
    if settings.pause {
        bail!("maintenance mode is on", hint = "run pgherd resume first");
    }
    // A member that was refused for lack of WAL senders or slots is waiting for this restart.
    let takes_part = |member: &&Member| !(member.doc.waits_to_join() && member.doc.tags.nostream);
    if let Some(member) = cluster
        .members
        .values()
        .filter(takes_part)
        .find(|it| it.doc.state != ServerPhase::Running.as_str())
    {
        bail!(
            "{} is in state {}",
            member.name,
            member.doc.state,
            hint = "wait until every member is running"
        );
    }
    let changes = leader
        .doc
        .pending_restart_reason
        .iter()
        .filter_map(|(name, old, new)| {
            let (old, new): (u64, u64) = (old.parse().ok()?, new.parse().ok()?);
            AT_LEAST_AS_ON_PRIMARY
                .contains(&name.as_str())
                .then_some((old, new))
        });
    let (lowers, raises) = changes.fold((false, false), |(lowers, raises), (old, new)| {
        (lowers || new < old, raises || new > old)
    });
    let step = |member: &Member, switches_over| RestartStep {
        member: member.name.clone(),
        switches_over,
    };
    let mut standbys = restart_order::standbys(cluster, leader);
    standbys.retain(takes_part);
    let standby_steps = || standbys.iter().map(|it| step(it, true));
    let has_successor = standbys.iter().any(|it| it.doc.tags.allows_promotion());
    let mut steps: Vec<_> = standby_steps().filter(|_| raises || !lowers).collect();
    steps.push(step(leader, has_successor && !lowers));
    steps.extend(standby_steps().filter(|_| lowers));
    Ok(RollingRestart {
        phase: RestartPhase::Restarting,
        steps,
        step: 0,
        pending_only,
        position: leader.doc.xlog_location.unwrap_or_default(),
        error: None,
    })
}
