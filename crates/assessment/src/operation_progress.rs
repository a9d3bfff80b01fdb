//! What cluster operations and backups mean for monitoring. Events, metrics, the summary and
//! the commands all use these functions, so that they agree on what is planned and what is a failure.

use pgherd_types::{
    Cluster, Error, MemberName, Restore, RestorePhase, ServerPhase, Upgrade, UpgradePhase, WallTime,
};

/// The upgrade, unless it has ended.
pub fn active_upgrade(cluster: &Cluster) -> Option<&Upgrade> {
    cluster.upgrade().filter(|it| !it.phase.has_ended())
}

/// The upgrade, in the phases in which the cluster accepts no writes.
pub fn pausing_upgrade(cluster: &Cluster) -> Option<&Upgrade> {
    cluster.upgrade().filter(|it| it.phase.pauses_writes())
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

/// The member's errors since the commit. Earlier ones abort the upgrade, and are its result.
pub fn upgrade_errors<'c>(cluster: &'c Cluster, member: &MemberName) -> &'c [Error] {
    let is_committed = cluster.upgrade().is_some_and(|it| {
        !it.phase.precedes_commit()
            && !matches!(it.phase, UpgradePhase::Checked | UpgradePhase::Aborted)
    });
    let report = cluster.progress_of(member).filter(|_| is_committed);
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
    let doc = cluster.doc_of(member);
    let is_late = upgrade.phase == UpgradePhase::Finishing
        && upgrade.standbys.contains(member)
        && cluster.progress_of(member).is_some()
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
    cluster.active_operation()?.planned().describe(cluster)
}

/// RFC 3339, always with milliseconds.
pub fn timestamp_ms(at: WallTime) -> String {
    jiff::Timestamp::from_millisecond(at.0)
        .unwrap_or_default()
        .strftime("%Y-%m-%dT%H:%M:%S.%3fZ")
        .to_string()
}
