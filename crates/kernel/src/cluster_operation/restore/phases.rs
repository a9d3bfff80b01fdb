//! Advances a restore from phase to phase.
//!
//! Until `restoring`, no data has changed, and every surprise aborts the restore. From then on only
//! the member in `leader` may hold the lock. Its work leaves a cleanly stopped primary on a new,
//! highest timeline, which the commit records. A revert is the same work with the previous data as
//! its result, and ends with the same commit. A correction passes through the same phases as the
//! first restore, but a revert still returns to the data from before that one.

use super::without_primary::{self, is_in_first_phase};
use crate::View;
use crate::cluster_operation::member_steps::stopped_at;
use crate::state::cluster_operation::RestoreCheck;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Bound, Cluster, ClusterOperation, DcsWrite, Error, Instant, MemberName, Operation,
    OperationEnd, Plan, RecoveryEnd, Restore, RestorePhase, RestorePoint, RestoreQuery,
    RestoreStep, RestoredTimeline, Server, ShutdownCheckpoint, Stage, SyncNames, SyncWrite,
    SystemChange, Timeline, err,
};

/// How long pausing the clients and stopping the primary may make no progress, in addition to `ttl`.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(120);
/// How long stopping the kept standby and saving the unarchived WAL may make no progress.
const KEEPING_TIMEOUT: Duration = Duration::from_secs(60);
/// One failure may be transient. After this many, the restore is reverted.
const RECOVERY_FAILURES_MAX: u32 = 2;

/// The target that this member must look up in the repository now.
pub(super) fn due_check(view: &View, restore: &Restore, now: Instant) -> Option<RestoreQuery> {
    let is_due = match is_in_first_phase(restore) {
        true => without_primary::may_check(view, restore),
        false => {
            restore.phase == RestorePhase::Checking
                && restore.leader == view.me.name
                && view.leads(now)
        }
    };
    (is_due && view.cluster_operation.restore_check == RestoreCheck::NotBegun).then(|| {
        RestoreQuery {
            target: restore.target.clone(),
            without_primary: restore.without_primary,
            keeps_all: restore.keeps_all,
        }
    })
}

/// This member's next write. Only the leader advances the restore, but any member can abort it.
pub(super) fn advance(
    view: &View,
    cluster: &Cluster,
    operation: &ClusterOperation,
    restore: &Restore,
    now: Instant,
) -> Option<DcsWrite> {
    if let Some(cause) = abort_cause(view, cluster, restore, now) {
        return Some(abort(operation, restore, cause));
    }
    if is_in_first_phase(restore) {
        return Some(write(
            operation,
            without_primary::advance(view, cluster, restore)?,
        ));
    }
    if restore.leader != view.me.name || !view.leads(now) || view.operation.is_some() {
        return None;
    }
    let next = |phase| Restore {
        phase,
        ..restore.clone()
    };
    let next = match restore.phase {
        RestorePhase::Checking => after_check(view, restore)?,
        RestorePhase::Stopping => Restore {
            shutdown: Some(stopped_at(view)?),
            ..next(RestorePhase::Keeping)
        },
        RestorePhase::Keeping if is_kept(cluster, restore) && has_archived(view) => Restore {
            timeline: Some(unused_timeline(view, cluster, restore)),
            ..restoring(restore)?
        },
        RestorePhase::Restoring | RestorePhase::Reverting if restore.timeline.is_none() => {
            Restore {
                timeline: Some(unused_timeline(view, cluster, restore)),
                ..restore.clone()
            }
        }
        RestorePhase::Restoring | RestorePhase::Reverting => match result(view, restore) {
            Some(result) => return Some(commit(view, cluster, operation, restore, result)),
            None => after_failure(view, cluster, restore)?,
        },
        _ => return None,
    };
    Some(write(operation, next))
}

fn write(operation: &ClusterOperation, restore: Restore) -> DcsWrite {
    DcsWrite::Operation(Box::new(
        operation.continued(Plan::Restore(settled(restore))),
    ))
}

/// A correction that ends early yields to the corrected restore, and one that proceeds replaces it.
pub(super) fn settled(mut restore: Restore) -> Restore {
    let phase = restore.phase;
    match restore.corrected.take_if(|_| !phase.can_abort()) {
        Some(corrected) if phase.has_ended() => Restore {
            ended_correction: Some(Box::new(restore)),
            ..*corrected
        },
        _ => Restore {
            ended_correction: None,
            ..restore
        },
    }
}

/// The state with which `restoring` begins after the primary's shutdown.
fn restoring(restore: &Restore) -> Option<Restore> {
    let (mut findings, shutdown, target) = (
        restore.findings.clone()?,
        restore.shutdown?,
        &restore.target,
    );
    // Clients have continued to commit since the check.
    if target.end == RecoveryEnd::Latest && target.timeline.is_none_or(|it| it == shutdown.timeline)
    {
        findings.point = up_to(shutdown, findings.point.backup);
    }
    let original = restore.corrected.as_deref().unwrap_or(restore);
    findings
        .current_backup
        .clone_from(&original.findings.as_ref()?.current_backup);
    Some(Restore {
        phase: RestorePhase::Restoring,
        findings: Some(findings),
        shutdown: original.shutdown,
        ..restore.clone()
    })
}

/// The recovery of all WAL of a primary that was shut down.
pub(super) fn up_to(shutdown: ShutdownCheckpoint, backup: String) -> RestorePoint {
    RestorePoint {
        backup,
        timeline: shutdown.timeline,
        lsn: shutdown.lsn,
        bound: Bound::ArchiveEnd,
        substitute: None,
    }
}

pub(super) fn abort(operation: &ClusterOperation, restore: &Restore, cause: Error) -> DcsWrite {
    let aborted = Restore {
        phase: RestorePhase::Aborted,
        errors: vec![cause],
        ..restore.clone()
    };
    write(operation, aborted)
}

/// The abort and the write of the next phase compare the same revision, so only one succeeds.
pub(super) fn abort_cause(
    view: &View,
    cluster: &Cluster,
    restore: &Restore,
    now: Instant,
) -> Option<Error> {
    let leader = &restore.leader;
    if !restore.phase.can_abort() {
        return None;
    }
    if restore.without_primary {
        return unsuitable(view)
            .or_else(|| without_primary::abort_cause(view, cluster, restore, now));
    }
    if !cluster.is_led_by(leader) {
        return Some(err!("{leader} has lost the leader lock"));
    }
    if *leader != view.me.name {
        return None;
    }
    let postgres = view.postgres.get()?;
    let memory = &view.cluster_operation;
    let has_changed = match restore.phase {
        RestorePhase::Stopping if postgres.server == Server::Stopped => stopped_at(view).is_none(),
        RestorePhase::Stopping => memory.is_stalled(view.settings.ttl + STOPPING_TIMEOUT, now),
        RestorePhase::Keeping => stopped_at(view) != restore.shutdown,
        _ => false,
    };
    let is_standby = postgres.control().is_none_or(|it| it.standby_signal);
    if let Some(cause) = unsuitable(view) {
        Some(cause)
    } else if view.shutdown.is_some() {
        Some(err!("the agent of {leader} was stopped"))
    } else if is_standby || (has_changed && view.operation.is_none()) {
        Some(err!(
            "PostgreSQL on {leader} is not the primary, or was not shut down cleanly"
        ))
    } else if restore.phase == RestorePhase::Keeping {
        keeping_failure(view, cluster, restore, now)
    } else {
        None
    }
}

fn unsuitable(view: &View) -> Option<Error> {
    if !view.me.transactions {
        Some(err!(
            "a restore in place needs transactions, which {} lacks",
            view.me.store,
            hint = "use --into, or create a new cluster with bootstrap.from_backup (fromBackup in the Helm chart)"
        ))
    } else if view.settings.pause {
        Some(err!("maintenance mode was turned on"))
    } else {
        None
    }
}

fn keeping_failure(
    view: &View,
    cluster: &Cluster,
    restore: &Restore,
    now: Instant,
) -> Option<Error> {
    if let Some(cause) = ended(view).and_then(|(_, end, _)| end.failure()) {
        return Some(err!("could not save the unarchived WAL", source = cause));
    }
    let is_overdue = view.cluster_operation.is_stalled(KEEPING_TIMEOUT, now);
    if is_overdue && !has_archived(view) {
        return Some(err!(
            "saving the unarchived WAL has made no progress for {} s",
            KEEPING_TIMEOUT.as_secs()
        ));
    }
    let kept = restore.kept.as_ref()?;
    match cluster.progress_of(kept).and_then(|it| it.errors.first()) {
        Some(error) => Some(err!("{kept}", source = error)),
        None => (is_overdue || !cluster.members.contains_key(kept))
            .then(|| err!("{kept} has not stopped with the current data in time")),
    }
}

/// The last operation with its consecutive failures, if it was a step of the current phase.
pub(super) fn ended(view: &View) -> Option<(&RestoreStep, &OperationEnd, u32)> {
    let last = view.ended.as_ref()?;
    match &last.operation {
        Operation::PointInTime(step) if last.since >= view.cluster_operation.since() => {
            Some((step, &last.end, last.failures))
        }
        _ => None,
    }
}

pub(super) fn has_archived(view: &View) -> bool {
    matches!(
        ended(view),
        Some((RestoreStep::ArchiveTail, OperationEnd::Done, _))
    )
}

fn is_kept(cluster: &Cluster, restore: &Restore) -> bool {
    let has_stopped = |name| {
        cluster
            .progress_of(name)
            .is_some_and(|it| it.stage == Stage::Stopped)
    };
    restore.kept.iter().all(has_stopped)
}

fn after_check(view: &View, restore: &Restore) -> Option<Restore> {
    let RestoreCheck::Ended(result) = &view.cluster_operation.restore_check else {
        return None;
    };
    let result = result.clone().and_then(|findings| {
        match restore.kept.is_none()
            && restore.corrected.is_none()
            && findings.current_backup.is_none()
        {
            true => Err(err!(
                "the current data would be lost, because the repository has a gap in its WAL",
                hint = "run pgherd backup first"
            )),
            false => Ok(*findings),
        }
    });
    let phase = match result {
        _ if restore.check_only => RestorePhase::Checked,
        Ok(_) => RestorePhase::Stopping,
        Err(_) => RestorePhase::Aborted,
    };
    Some(Restore {
        phase,
        findings: result.clone().ok(),
        errors: result.err().into_iter().collect(),
        ..restore.clone()
    })
}

/// Promotions reserve their timeline under the lock, which this member holds now.
fn unused_timeline(view: &View, cluster: &Cluster, restore: &Restore) -> Timeline {
    let known = [
        cluster.latest_timeline(),
        view.history.highest_timeline(),
        restore.shutdown.map(|it| it.timeline),
        restore.findings.as_ref().map(|it| it.highest_timeline),
        restore.abandoned_timeline,
    ];
    let published = cluster.members.values().map(|it| it.doc.timeline);
    let highest = known.into_iter().chain(published).flatten().max();
    highest.unwrap_or(Timeline(1)).next()
}

/// The state of this member's data directory, if the work has completed.
pub(super) fn result(view: &View, restore: &Restore) -> Option<ShutdownCheckpoint> {
    let (wanted, previous) = (restore.timeline?, restore.shutdown?);
    stopped_at(view).filter(|it| it.system_id == previous.system_id && it.timeline >= wanted)
}

fn after_failure(view: &View, cluster: &Cluster, restore: &Restore) -> Option<Restore> {
    let (_, end, failures) = ended(view)?;
    let gives_up = restore.phase == RestorePhase::Restoring && failures >= RECOVERY_FAILURES_MAX;
    let cause = end.failure().filter(|_| gives_up)?;
    let restore = with_intact_standby(cluster, restore);
    let next = match restore.is_revertible() {
        true => reverting(&restore, restore.kept.as_ref().unwrap_or(&restore.leader)),
        false => Restore {
            phase: RestorePhase::Aborted,
            ..restore
        },
    };
    Some(Restore {
        errors: vec![err!("{}", view.me.name, source = cause)],
        ..next
    })
}

/// If no standby was to be kept, one that still has the previous data takes that role. Only the
/// commit makes the standbys discard them.
pub(super) fn with_intact_standby(cluster: &Cluster, restore: &Restore) -> Restore {
    let is_intact = |name| {
        cluster
            .progress_of(name)
            .is_some_and(|it| it.stage == Stage::Stopped)
    };
    let intact = (cluster.members.values())
        .filter(|it| restore.phase == RestorePhase::Restoring && is_intact(&it.name))
        .max_by_key(|it| it.doc.tags.allows_promotion());
    Restore {
        kept: (restore.kept.clone()).or_else(|| Some(intact?.name.clone())),
        ..restore.clone()
    }
}

/// The beginning of a revert on this member.
pub(super) fn reverting(restore: &Restore, worker: &MemberName) -> Restore {
    Restore {
        phase: RestorePhase::Reverting,
        leader: worker.clone(),
        timeline: None,
        abandoned_timeline: restore.timeline.max(restore.abandoned_timeline),
        ..restore.clone()
    }
}

/// No standby has the new history, so none stays in the `sync` key.
fn commit(
    view: &View,
    cluster: &Cluster,
    operation: &ClusterOperation,
    restore: &Restore,
    result: ShutdownCheckpoint,
) -> DcsWrite {
    let phase = match restore.phase {
        RestorePhase::Reverting => RestorePhase::Reverted,
        _ => RestorePhase::Unconfirmed,
    };
    let next = settled(Restore {
        phase,
        ..restore.clone()
    });
    let keeps_every_commit = restore.keeps_all && restore.target.end == RecoveryEnd::Latest;
    let restored = Some(RestoredTimeline {
        system_id: result.system_id,
        timeline: result.timeline,
        compared: match keeps_every_commit {
            true => restore.compared.clone(),
            false => Vec::new(),
        },
    });
    let sync = cluster.sync.revision().map(|revision| SyncWrite {
        leader: view.me.name.clone(),
        quorum: 0,
        standbys: SyncNames::default(),
        seen: Some(revision),
    });
    DcsWrite::ChangeSystem(Box::new(SystemChange {
        operation: ClusterOperation {
            restored,
            ..operation.continued(Plan::Restore(next))
        },
        system_id: result.system_id,
        sync,
    }))
}
