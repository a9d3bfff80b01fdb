//! What a restore requires of this member's server and data directory. While it requires anything,
//! no other rule starts PostgreSQL or runs for leader.

use super::phases::{abort, abort_cause, ended, has_archived, result, up_to};
use super::without_primary::{self, is_in_first_phase, stops_all};
use crate::checkpoint;
use crate::cluster_operation::member_steps::{
    abandon_data, acquire_when_free, has_missed, step_down, stop, stop_at, stopped_at,
};
use crate::lineage::precedes_restore;
use crate::poolers::pause::{Pausing, pause_first};
use crate::state::update::ViewUpdate;
use crate::steps::{start_unless_failing, write_once};
use crate::verdict::Verdict;
use crate::{Reason, View};
use alloc::borrow::ToOwned;
use alloc::vec::Vec;
use pgherd_types::{
    Cluster, ClusterOperation, DataDirectory, Instant, MemberProgress, Operation, Restore,
    RestorePhase, RestoreStep, ShutdownCheckpoint, Stage, err,
};

const fn reason(step: &'static str) -> Reason {
    Reason::PointInTimeRecovery { step }
}

fn wait(step: &'static str) -> Verdict {
    Verdict::hold(reason(step))
}

/// The next step; `None` if the ordinary rules apply.
pub(crate) fn verdict(view: &View, now: Instant) -> Option<Verdict> {
    let cluster = view.cluster.get()?;
    phase_step(view, cluster, now).or_else(|| retire_outdated_data(view, cluster, now))
}

fn phase_step(view: &View, cluster: &Cluster, now: Instant) -> Option<Verdict> {
    let (operation, restore) = (cluster.operation.as_ref()?, cluster.restore()?);
    let is_worker = restore.leader == view.me.name;
    match restore.phase {
        _ if stops_all(restore) => Some(
            step_down(view, reason, now)
                .unwrap_or_else(|| wait("looking for the member with the most WAL")),
        ),
        RestorePhase::Stopping if is_worker => stop_primary(view, cluster, operation, restore, now),
        RestorePhase::Keeping if is_worker => Some(archive_tail(view, cluster, restore, now)),
        RestorePhase::Keeping => {
            Some(keep(view, restore, now).unwrap_or_else(|| wait("waiting for the primary")))
        }
        RestorePhase::Restoring | RestorePhase::Reverting if is_worker => {
            Some(work(view, cluster, restore, now))
        }
        RestorePhase::Restoring | RestorePhase::Reverting => {
            let step = keep(view, restore, now).filter(|_| restore.kept.is_none());
            let step = step.or_else(|| step_down(view, reason, now));
            Some(step.unwrap_or_else(|| wait("waiting for the commit")))
        }
        _ if keeps_previous_data(view, restore) => {
            Some(step_down(view, reason, now).unwrap_or(Verdict::hold(Reason::KeepsPreviousData)))
        }
        _ => None,
    }
}

fn retire_outdated_data(view: &View, cluster: &Cluster, now: Instant) -> Option<Verdict> {
    let committed = cluster
        .operation
        .as_ref()
        .filter(|it| it.restored.is_some());
    // A data directory that becomes unusable later is not the restore's to replace.
    let was_damaged = committed.zip(cluster.restore()).is_some_and(|(key, it)| {
        matches!(it.phase, RestorePhase::Unconfirmed | RestorePhase::Done)
            && view.cluster_operation.has_witnessed(key.id)
            && is_damaged(view, it)
    });
    // A clone from an older backup is still replaying towards the restored timeline.
    let is_outdated = (precedes_restore(view) || was_damaged) && !view.lineage.has_cloned();
    is_outdated.then(|| match committed.and_then(|it| it.restored.as_ref()) {
        Some(restored) if !restored.has_overlooked(&view.me.name) => {
            abandon_data(view, ViewUpdate::ReinitializationFromLeader, reason, now)
        }
        // This may be the only copy of later commits or, if the key was lost, the data for a revert.
        _ => step_down(view, reason, now).unwrap_or(Verdict::hold(Reason::DataPrecedesRestore)),
    })
}

fn is_kept(view: &View, restore: &Restore) -> bool {
    restore.kept.as_ref() == Some(&view.me.name)
}

fn is_damaged(view: &View, restore: &Restore) -> bool {
    let data = view.postgres.get().map(|it| &it.data);
    matches!(data, Some(DataDirectory::Unusable(_))) && restore.leader != view.me.name
}

/// Whether this member stays stopped beside the restored primary.
fn keeps_previous_data(view: &View, restore: &Restore) -> bool {
    let has_previous = match restore.keeps_all {
        true => (precedes_restore(view) || is_damaged(view, restore)) && !view.lineage.has_cloned(),
        false => is_kept(view, restore) && precedes_restore(view),
    };
    has_previous && (restore.phase == RestorePhase::Unconfirmed || restore.corrected.is_some())
}

/// The checkpoint at which this member must be stopped for a revert.
fn kept_at(view: &View, restore: &Restore) -> Option<ShutdownCheckpoint> {
    let original = restore.corrected.as_deref().unwrap_or(restore);
    original.shutdown.filter(|_| has_to_keep(view, restore))
}

/// Without a kept standby, every standby has the previous data until the commit, so that a failed
/// recovery does not depend on the repository.
fn has_to_keep(view: &View, restore: &Restore) -> bool {
    let is_uncommitted = matches!(
        restore.phase,
        RestorePhase::Keeping | RestorePhase::Restoring
    ) && restore.abandoned_timeline.is_none()
        && !restore.without_primary;
    is_kept(view, restore)
        || (restore.kept.is_none() && is_uncommitted && restore.leader != view.me.name)
}

/// Whether a revert may need this member's data directory.
pub(crate) fn is_needed_for_revert(view: &View) -> bool {
    let restore = view.cluster.get().and_then(|it| it.restore());
    restore.is_some_and(|it| !it.phase.has_ended() && has_to_keep(view, it))
}

fn run(view: &View, step: RestoreStep, description: &'static str, now: Instant) -> Verdict {
    start_unless_failing(view, now, Operation::PointInTime(step), reason(description))
}

fn stop_primary(
    view: &View,
    cluster: &Cluster,
    operation: &ClusterOperation,
    restore: &Restore,
    now: Instant,
) -> Option<Verdict> {
    if !view.leads(now) || abort_cause(view, cluster, restore, now).is_some() {
        return None;
    }
    if stopped_at(view).is_some() {
        return Some(wait("recording the shutdown checkpoint"));
    }
    if view.dcs_lost_since.is_some() {
        return None;
    }
    if let Some(verdict) = checkpoint::first(view, view.cluster_operation.since(), now) {
        return Some(verdict);
    }
    match pause_first(view, now) {
        Pausing::Step(step) => Some(*step),
        Pausing::Done => stop(view, reason, now),
        Pausing::Cancelled(cause) => {
            let write = abort(operation, restore, cause.clone());
            let verdict = write_once(view, now, write, reason("aborting"));
            Some(verdict.with_update(ViewUpdate::RestartCalledOff(cause)))
        }
    }
}

/// The primary starts again only after it has read the abort, because its write of the next phase
/// may be in flight.
fn archive_tail(view: &View, cluster: &Cluster, restore: &Restore, now: Instant) -> Verdict {
    if abort_cause(view, cluster, restore, now).is_some() {
        wait("aborting")
    } else if has_archived(view) {
        wait("waiting for the kept standby")
    } else {
        run(
            view,
            RestoreStep::ArchiveTail,
            "saving the unarchived WAL",
            now,
        )
    }
}

fn keep(view: &View, restore: &Restore, now: Instant) -> Option<Verdict> {
    let shutdown = kept_at(view, restore);
    let shutdown = shutdown.filter(|it| view.system_id() == Some(it.system_id));
    stop_at(view, shutdown?, reason, now)
}

/// The lock is needed only for the commit, but keeping it shows that the work is in progress.
fn work(view: &View, cluster: &Cluster, restore: &Restore, now: Instant) -> Verdict {
    if let Some(verdict) = stop(view, reason, now) {
        return verdict;
    }
    if !view.leads(now) {
        return acquire_when_free(view, cluster, reason, now);
    }
    match step(view, restore).filter(|_| result(view, restore).is_none()) {
        Some(step @ RestoreStep::Resume { .. }) => run(view, step, "resuming the kept data", now),
        Some(step) => run(view, step, "restoring the backup and replaying WAL", now),
        None => wait("recording the new timeline"),
    }
}

/// The work that the key requires of this member, in the phases `restoring` and `reverting`.
fn step(view: &View, restore: &Restore) -> Option<RestoreStep> {
    let (timeline, findings) = (restore.timeline?, restore.findings.as_ref()?);
    let point = match restore.phase {
        _ if restore.leader != view.me.name => return None,
        RestorePhase::Restoring if restore.without_primary => {
            return Some(RestoreStep::Replace {
                point: findings.point.clone(),
                timeline,
                keeps_data: restore.keeps_all,
            });
        }
        RestorePhase::Restoring => findings.point.clone(),
        RestorePhase::Reverting if is_kept(view, restore) => {
            return Some(RestoreStep::Resume { timeline });
        }
        RestorePhase::Reverting => up_to(restore.shutdown?, findings.current_backup.clone()?),
        _ => return None,
    };
    Some(RestoreStep::Recover { point, timeline })
}

/// Whether the running operation has become pointless. A damaged server may never finish starting.
pub(crate) fn is_obsolete(view: &View, running: &Operation) -> bool {
    let restore = view.cluster.get().and_then(|it| it.restore());
    match running {
        Operation::PointInTime(RestoreStep::ArchiveTail) => {
            restore.is_none_or(|it| it.phase != RestorePhase::Keeping)
        }
        Operation::PointInTime(running) => {
            restore.is_none_or(|it| step(view, it).as_ref() != Some(running))
        }
        Operation::StartPrimary | Operation::StartReplica { .. } => restore.is_some_and(stops_all),
        _ => false,
    }
}

/// A standby reports `Stopped` for as long as it has exactly the previous data.
pub(super) fn progress(
    view: &View,
    id: u64,
    restore: &Restore,
    now: Instant,
) -> Option<MemberProgress> {
    if restore.phase.has_ended() {
        return None;
    }
    if is_in_first_phase(restore) {
        return Some(without_primary::progress(view, id));
    }
    let failure = ended(view).and_then(|(_, end, _)| end.failure());
    let mut errors: Vec<_> = failure.map(ToOwned::to_owned).into_iter().collect();
    let mut stage = Stage::Waiting;
    if let Some(shutdown) = kept_at(view, restore) {
        let is_idle = view.operation.is_none() && view.operator.pending().is_none();
        // The member key outlives the agent, which a revert needs.
        if is_idle && view.shutdown.is_none() && stopped_at(view) == Some(shutdown) {
            stage = Stage::Stopped;
        } else if restore.phase == RestorePhase::Keeping && has_missed(view, shutdown, now) {
            errors.push(err!(
                "PostgreSQL has not replayed the primary's shutdown checkpoint"
            ));
        }
    }
    Some(MemberProgress {
        id,
        stage,
        errors,
        ..MemberProgress::default()
    })
}
