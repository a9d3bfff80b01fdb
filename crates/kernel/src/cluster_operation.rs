//! Operations with several steps on the whole cluster. Their work on files is in `crates/upgrade`
//! and `crates/backup`.
//!
//! The state is the `operation` key, which is only ever replaced by compare-and-swap. The leader
//! advances it, and each member acknowledges its step in its member key. Every rule derives the next
//! step from those keys and from the member's own files, so any agent can be restarted at any time.
//!
//! Each operation has a module that implements `Steps`, with a submodule `request` that validates
//! its first plan: `rolling_restart`, `upgrade`, `restore`, `member_change` (add, drain, undrain,
//! remove) and `rotation` (of the secrets). Only this file and `request` dispatch to them.
//!
//! The other modules are shared:
//!
//! - `request` turns an operator's request into the new value of the key.
//! - `preconditions` are the checks before an operation begins.
//! - `steps` is the interface between an operation and the shared code.
//! - `member_steps` are the steps on one member, such as a stop or a switchover.
//!
//! # Timeouts
//!
//! A phase of a rotation has a fixed limit of 15 minutes. Any other step times out when no member
//! has made progress for its limit. Progress is replay up to the position that the step waits for,
//! the work of a start, a promotion, a shutdown or the checkpoint before it, and the bytes that a
//! member has downloaded, linked or saved. The check before an upgrade or a restore counts as
//! progress while it runs, because each of its commands has its own limit. Replay beyond that
//! position and the work of client sessions do not count, so a step that waits for something else
//! still times out. Each member publishes when it last advanced, at most every 5 s, as `advanced_s`
//! in `pgherd_operation` of its member key.
//!
//! | Step | Limit without progress |
//! | --- | --- |
//! | Rolling restart of one member | `primary_start_timeout` plus 5 minutes |
//! | Member change | 10 minutes |
//! | Upgrade: the standbys run their checks | 10 minutes |
//! | Preparing the primary's shutdown for an upgrade or a restore | `ttl` plus 2 minutes |
//! | A standby replays the shutdown checkpoint | 30 s |
//! | Upgrade: the standbys that the commit needs link | 60 s |
//! | Upgrade: the other standbys link | 10 minutes |
//! | Restore: the kept standby stops, and unarchived WAL is saved | 60 s |
//! | Restore without a primary: the members check the target | 30 minutes |

mod member_change;
mod member_steps;
mod preconditions;
pub mod request;
pub(crate) mod restore;
pub(crate) mod rolling_restart;
mod rotation;
pub(crate) mod steps;
pub(crate) mod upgrade;

#[cfg(test)]
mod progress_tests;
#[cfg(test)]
mod testing;

use crate::state::cluster_operation::RestoreCheck;
use crate::state::step_progress::OwnWork;
use crate::steps::reacquire;
use crate::verdict::Verdict;
use crate::{LeaderLock, Reason, View};
use pgherd_types::{
    ClusterOperation, Instant, MemberProgress, Operation, OperationTask, Plan, Server, UpgradeTask,
};
use steps::{Due, Steps};

fn steps_of(operation: &ClusterOperation) -> &dyn Steps {
    match &operation.plan {
        Plan::Restart(restart) => restart,
        Plan::Upgrade(upgrade) => upgrade,
        Plan::Restore(restore) => restore,
        Plan::Member(change) => change,
        Plan::Rotation(rotation) => rotation,
    }
}

pub(crate) fn due(view: &View, now: Instant) -> Due {
    let Some(cluster) = view.reachable_cluster() else {
        return Due::default();
    };
    let active = cluster.active_operation();
    let mut due = active.map_or_else(Due::default, |key| {
        steps_of(key).due(view, cluster, key, now)
    });
    due.write.take_if(|it| {
        !["operation", it.key()]
            .iter()
            .all(|key| has_read_own_write(view, key))
    });
    // An upgrade leaves work behind when it has ended.
    let of_upgrade = upgrade::due_task(view, cluster, now).map(OperationTask::Upgrade);
    due.tasks.splice(..0, of_upgrade);
    due
}

/// What the operation requires of this member; `None` if the ordinary rules apply.
pub(crate) fn verdict(view: &View, now: Instant) -> Option<Verdict> {
    let verdict = restore::verdict(view, now).or_else(|| upgrade::verdict(view, now))?;
    Some(match view.lock(now) {
        LeaderLock::KeyMissing { .. } => reacquire(view, now),
        LeaderLock::Held { .. } | LeaderLock::NotHeld => verdict,
    })
}

/// A removed member keeps its data, but runs no server.
pub(crate) fn removed(view: &View, now: Instant) -> Verdict {
    member_steps::step_down(view, |_| Reason::MemberRemoved, now)
        .unwrap_or_else(|| Verdict::hold(Reason::MemberRemoved))
}

/// Until then, a write would compare the previous revision.
fn has_read_own_write(view: &View, key: &str) -> bool {
    match view.requests.writes.get(key).and_then(|it| it.response) {
        Some((written_at, true)) => view.cluster.when() >= Some(written_at),
        Some((_, false)) | None => true,
    }
}

/// This member's acknowledgement.
pub(crate) fn progress(view: &View, now: Instant) -> Option<MemberProgress> {
    let operation = view.cluster.get()?.operation.as_ref()?;
    let progress = steps_of(operation).progress(view, operation.id, now)?;
    Some(MemberProgress {
        advanced_s: view.cluster_operation.published_progress(),
        ..progress
    })
}

/// The measure of this member's work; `None` unless an operation is active.
pub(crate) fn own_work(view: &View) -> Option<OwnWork> {
    let operation = view.cluster.get()?.active_operation()?;
    let postgres = view.postgres.get()?;
    let standby = postgres.serving().filter(|server| server.in_recovery);
    let awaited = steps_of(operation).awaited_position();
    let runs_step = matches!(
        view.operation.as_ref().map(|running| &running.operation),
        Some(Operation::Upgrade(_) | Operation::PointInTime(_))
    );
    let memory = &view.cluster_operation;
    let runs_check = memory.restore_check == RestoreCheck::Running
        || matches!(memory.task, Some(UpgradeTask::Check { .. }));
    let active_at = match postgres.server {
        // Each command of a check has its own limit.
        _ if runs_check => Some(postgres.observed_at),
        // The work of client sessions does not advance the step.
        Server::Unresponsive(_) => None,
        _ => postgres.active_at,
    };
    Some(OwnWork {
        replayed: standby
            .zip(awaited)
            .map(|(standby, awaited)| standby.replayed.min(awaited)),
        active_at,
        done_bytes: postgres
            .progress
            .filter(|_| runs_step)
            .map(|it| it.done_bytes),
    })
}
