//! The metrics of backups and restores. A member without a `backup` section has none.

use super::page::Page;
use pgherd_assessment::operation_progress::active_restore;
use pgherd_conditions::member_key::BACKUP_KINDS;
use pgherd_types::{NodeStatus, WallTime};

pub fn put(page: &mut Page, status: &NodeStatus) {
    let Some((cluster, _)) = &status.cluster else {
        return;
    };
    let Some(report) = cluster
        .doc_of(&status.name)
        .and_then(|it| it.backup.as_ref())
    else {
        return;
    };
    let seconds = |at: WallTime| (vec![], (at.0 / 1000) as f64);
    page.gauges(
        "pgherd_backup_latest_seconds",
        "On the primary, when the latest backup finished, in seconds since the epoch.",
        report.latest.as_ref().map(|it| seconds(it.finished_at)),
    );
    page.gauges(
        "pgherd_backup_recoverable_from_seconds",
        "On the primary, the earliest time from which every point can be restored, in seconds since the epoch.",
        report.recoverable_from.map(seconds),
    );
    let passed = cluster.passed_verification();
    page.gauges(
        "pgherd_backup_verified_seconds",
        "When a restore test last passed on any member, in seconds since the epoch.",
        passed.map(|it| seconds(it.finished_at)),
    );
    page.gauges(
        "pgherd_backup_verified_recovery_seconds",
        "How long the restore and the recovery took in that test.",
        passed.map(|it| (vec![], it.recovery_ms as f64 / 1000.0)),
    );
    page.flag(
        "pgherd_backup_running",
        "Value is 1 while this node takes a backup.",
        report.running.is_some(),
    );
    let has = |id| f64::from(u8::from(status.conditions.iter().any(|it| it.id == id)));
    page.gauges(
        "pgherd_backup_problem",
        "Value is 1 while this node reports the problem in the label.",
        BACKUP_KINDS.map(|it| (vec![("problem", it.id)], has(it.id))),
    );
    page.gauges(
        "pgherd_restore_phase",
        "Value is 1 while a restore is in progress; the label is its phase.",
        active_restore(cluster).map(|it| (vec![("phase", it.phase.as_str())], 1.0)),
    );
}
