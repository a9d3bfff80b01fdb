//! What cluster operations and backups mean for monitoring. Events, metrics, the summary and
//! the commands all use these functions, so that they agree on what is planned and what is a failure.

use pgherd_types::{
    Cluster, Error, MemberName, MemberProgress, Plan, RestartPhase, Restore, RestorePhase,
    ServerPhase, Stage, Upgrade, UpgradePhase, WallTime,
};

/// The upgrade, unless it has ended.
pub fn active_upgrade(cluster: &Cluster) -> Option<&Upgrade> {
    cluster.upgrade().filter(|it| !it.phase.has_ended())
}

/// The upgrade, in the phases in which the cluster accepts no writes.
pub fn pausing_upgrade(cluster: &Cluster) -> Option<&Upgrade> {
    use UpgradePhase::{Converting, Linking, Reverting, Stopping, Switching};
    cluster.upgrade().filter(|it| {
        matches!(
            it.phase,
            Stopping | Converting | Linking | Switching | Reverting
        )
    })
}

/// The restore, unless it has ended.
pub fn active_restore(cluster: &Cluster) -> Option<&Restore> {
    cluster.restore().filter(|it| !it.phase.has_ended())
}

/// Whether an upgrade or a restore has stopped the primary on purpose.
pub fn pauses_writes(cluster: &Cluster) -> bool {
    pausing_upgrade(cluster).is_some()
        || cluster.restore().is_some_and(|it| it.phase.pauses_writes())
}

/// RFC 3339, in UTC.
pub fn timestamp(at: WallTime) -> String {
    jiff::Timestamp::from_millisecond(at.0)
        .unwrap_or_default()
        .to_string()
}

/// A member's acknowledgement for the current operation.
pub fn report<'c>(cluster: &'c Cluster, member: &MemberName) -> Option<&'c MemberProgress> {
    let id = cluster.operation.as_ref()?.id;
    let progress = cluster.members.get(member)?.doc.operation.as_ref();
    progress.filter(|it| it.id == id)
}

/// The member's errors since the commit. Earlier ones abort the upgrade, and are its result.
pub fn upgrade_errors<'c>(cluster: &'c Cluster, member: &MemberName) -> &'c [Error] {
    let is_committed = cluster.upgrade().is_some_and(|it| {
        !it.phase.precedes_commit()
            && !matches!(it.phase, UpgradePhase::Checked | UpgradePhase::Aborted)
    });
    let report = report(cluster, member).filter(|_| is_committed);
    report.map_or(&[], |it| &it.errors)
}

/// Whether an upgrade or a restore explains that this member's PostgreSQL is stopped or not streaming.
pub fn is_planned_stop(cluster: &Cluster, member: &MemberName) -> bool {
    use ServerPhase::{Crashed, StartFailed, StopFailed};
    if let Some(restore) = active_restore(cluster) {
        return restore.phase.pauses_writes()
            || (restore.keeps_all && !restore.check_only && restore.leader != *member)
            || kept_standby(cluster) == Some(member);
    }
    let Some(upgrade) = active_upgrade(cluster).filter(|it| it.phase != UpgradePhase::Checking)
    else {
        return false;
    };
    let has_failed = cluster.members.get(member).is_some_and(|it| {
        let mut failures = [Crashed, StartFailed, StopFailed].into_iter();
        failures.any(|phase| phase.as_str() == it.doc.state)
    });
    let doc = cluster.members.get(member).map(|it| &it.doc);
    let is_late = upgrade.phase == UpgradePhase::Finishing
        && upgrade.standbys.contains(member)
        && report(cluster, member).is_some()
        && doc.is_some_and(|it| it.replication_state.is_none());
    let is_affected =
        pausing_upgrade(cluster).is_some() || upgrade.kept.as_ref() == Some(member) || is_late;
    is_affected && !has_failed && upgrade_errors(cluster, member).is_empty()
}

/// The standby that is stopped with the previous data, or is about to be.
pub fn kept_standby(cluster: &Cluster) -> Option<&MemberName> {
    if let Some(restore) = active_restore(cluster)
        .filter(|it| it.phase != RestorePhase::Checking || it.corrected.is_some())
    {
        return restore.kept.as_ref();
    }
    let upgrade = active_upgrade(cluster).filter(|it| it.phase != UpgradePhase::Checking)?;
    upgrade.kept.as_ref()
}

/// One line about the operation in progress, without a capital or a full stop.
pub fn describe(cluster: &Cluster) -> Option<String> {
    match &cluster.operation.as_ref()?.plan {
        Plan::Restart(restart) if restart.phase == RestartPhase::Restarting => Some(format!(
            "rolling restart: step {} of {}, restarting {}",
            restart.step.saturating_add(1),
            restart.steps.len(),
            restart.current()?.member
        )),
        Plan::Upgrade(upgrade) if !upgrade.phase.has_ended() => {
            let detail = match &upgrade.kept {
                _ if pausing_upgrade(cluster).is_some() => "; writes are paused".to_owned(),
                Some(kept) if upgrade.phase == UpgradePhase::Unconfirmed => format!(
                    "; {kept} stays stopped on {} until pgherd upgrade --confirm or --revert",
                    upgrade.from
                ),
                _ if upgrade.check_only => " only".to_owned(),
                _ => String::new(),
            };
            let (to, phase) = (upgrade.to, upgrade.phase.as_str());
            Some(format!("major upgrade to PostgreSQL {to}: {phase}{detail}"))
        }
        Plan::Restore(restore) if !restore.phase.has_ended() => {
            let detail = match (restore.phase, &restore.kept) {
                (RestorePhase::Checking, _) => String::new(),
                (RestorePhase::Unconfirmed, Some(kept))
                    if report(cluster, kept).is_none_or(|it| it.stage != Stage::Stopped) =>
                {
                    format!(
                        "; {kept} is down or has lost the previous data, so a revert needs --from-repository"
                    )
                }
                (RestorePhase::Unconfirmed, Some(kept)) => format!(
                    "; {kept} keeps the previous data until pgherd restore --finish or --revert"
                ),
                (RestorePhase::Unconfirmed, None) if !restore.is_revertible() => {
                    "; run pgherd restore --finish, or restore to another target".to_owned()
                }
                (RestorePhase::Unconfirmed, None) => {
                    "; run pgherd restore --finish or --revert".to_owned()
                }
                _ => format!(" on {}; writes are paused", restore.leader),
            };
            Some(format!("restore: {}{detail}", restore.phase.as_str()))
        }
        Plan::Restart(_) | Plan::Upgrade(_) | Plan::Restore(_) => None,
    }
}
