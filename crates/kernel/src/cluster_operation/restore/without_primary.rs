//! The first phase of a restore in a cluster without a running primary.
//!
//! The commits that are not archived may be on any member. Every member therefore stops, looks up
//! the target with its own WAL, and reports where that ends. The member with the most WAL then
//! enters `restoring` as the restore's leader. A check does the same without stopping anything.

use crate::View;
use crate::state::cluster_operation::RestoreCheck;
use alloc::collections::BTreeSet;
use core::time::Duration;
use pgherd_types::{
    Cluster, Error, Initialize, Instant, MemberProgress, Restore, RestorePhase, Stage, err,
};

/// How long the phase may make no progress. No election takes place meanwhile.
const STALL_TIMEOUT: Duration = Duration::from_secs(1800);

pub(super) fn is_in_first_phase(restore: &Restore) -> bool {
    restore.without_primary && restore.phase.can_abort()
}

pub(super) fn stops_all(restore: &Restore) -> bool {
    is_in_first_phase(restore) && (!restore.check_only || restore.corrected.is_some())
}

/// The WAL of a stopped server is final.
pub(super) fn may_check(view: &View, restore: &Restore) -> bool {
    let is_stopped = view.is_stopped();
    restore.check_only || (is_stopped && view.operation.is_none())
}

/// A member that can reach the target reports `Checked`, which decides between equal positions.
pub(super) fn progress(view: &View, id: u64) -> MemberProgress {
    let (stage, wal_end) = match &view.cluster_operation.restore_check {
        RestoreCheck::Ended(Ok(found)) if found.obstacle.is_some() => {
            (Stage::Waiting, found.wal_end)
        }
        RestoreCheck::Ended(Ok(found)) => (Stage::Checked, found.wal_end),
        _ => (Stage::Waiting, None),
    };
    MemberProgress {
        id,
        stage,
        wal_end: wal_end.map(|it| (it.timeline, it.lsn)),
        ..MemberProgress::default()
    }
}

pub(super) fn abort_cause(
    view: &View,
    cluster: &Cluster,
    restore: &Restore,
    now: Instant,
) -> Option<Error> {
    let (name, replaced) = (
        &view.me.name,
        restore
            .corrected
            .as_ref()
            .filter(|it| it.phase == RestorePhase::Restoring)
            .map(|it| &it.leader),
    );
    if let RestoreCheck::Ended(Err(cause)) = &view.cluster_operation.restore_check {
        Some(err!("{name}", source = cause))
    } else if let Some(worker) = replaced.filter(|it| cluster.members.contains_key(*it)) {
        Some(err!(
            "{worker} has returned, and continues the previous restore"
        ))
    } else if !view.failsafe.is_released() && view.active_failsafe_ack(now).is_some() {
        Some(err!(
            "a primary may be running in failsafe mode",
            hint = "restore its access to the DCS, or stop it"
        ))
    } else {
        view.cluster_operation
            .is_stalled(STALL_TIMEOUT, now)
            .then(|| err!("not all members have checked the target in time"))
    }
}

/// The next state, if all members have reported and this one has the most WAL.
pub(super) fn advance(view: &View, cluster: &Cluster, restore: &Restore) -> Option<Restore> {
    let RestoreCheck::Ended(Ok(findings)) = &view.cluster_operation.restore_check else {
        return None;
    };
    let mut best = None;
    for member in cluster.members.values() {
        let report = cluster.progress_of(&member.name)?;
        best = best.max(Some((
            (report.wal_end?, report.stage),
            member.doc.tags.allows_promotion(),
            &member.name,
        )));
    }
    if *best?.2 != view.me.name || (cluster.leader.is_some() && !restore.check_only) {
        return None;
    }
    let is_foreign = cluster.initialize != Some(Initialize::Done(findings.wal_end?.system_id));
    let foreign = is_foreign.then(|| {
        err!(
            "the backups do not belong to the system in the DCS",
            hint = "use pgherd init --from-backup"
        )
    });
    let obstacle = foreign.or(findings.obstacle.clone());
    let mut findings = findings.as_ref().clone();
    let synchronous = cluster
        .sync
        .active()
        .map(|it| it.members())
        .unwrap_or_default();
    let absent = synchronous
        .iter()
        .filter(|it| !cluster.members.contains_key(it.member()));
    findings.warnings.extend(absent.map(|name| {
        err!(
            "{name} is down, and may have acknowledged commits that this restore lacks",
            hint = "start its agent first"
        )
    }));
    Some(Restore {
        phase: match obstacle {
            _ if restore.check_only => RestorePhase::Checked,
            Some(_) => RestorePhase::Aborted,
            None => RestorePhase::Restoring,
        },
        leader: view.me.name.clone(),
        findings: obstacle.is_none().then(|| findings.clone()),
        shutdown: findings.wal_end,
        compared: {
            let earlier = restore.corrected.iter().flat_map(|it| &it.compared);
            let all = BTreeSet::from_iter(cluster.members.keys().chain(earlier));
            all.into_iter().cloned().collect()
        },
        errors: obstacle.into_iter().collect(),
        ..restore.clone()
    })
}
