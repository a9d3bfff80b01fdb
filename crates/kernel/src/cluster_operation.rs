//! Operations with several steps on the whole cluster (docs/inside/cluster-operations.md).
//!
//! The state is the `operation` key, which is only ever replaced by compare-and-swap. The leader
//! advances it, and each member acknowledges its step in its member key. Every rule derives the next
//! step from those keys and from the member's own files, so any agent can be restarted at any time.
//!
//! - `request` validates an operator's request, and returns the new value of the key.
//! - `steps` connects each operation to the shared code.
//! - `member_steps` are the steps on one member that the operations share.
//! - `member_request` and `member_change` check and perform the change of a member's record.
//! - `restore_request`, `restore_phases` and `restore_member` do the same for a restore as the
//!   files of an upgrade. `restore_without_primary` selects the member that restores a damaged
//!   cluster.
//! - `rolling_restart` contains both sides of a rolling restart.
//! - `rotation` orders the phases in which the secrets are replaced.
//! - `upgrade_phases` advances a major upgrade, `upgrade_checks` finds its obstacles, and
//!   `upgrade_keep` selects the standby that stays on the old version.
//! - `upgrade_member` decides what this member does to its data directory, and `upgrade_tasks` what
//!   it does beside a running server.

mod member_change;
mod member_request;
mod member_steps;
pub mod request;
mod restart_order;
pub(crate) mod restore_member;
mod restore_phases;
mod restore_request;
mod restore_without_primary;
pub(crate) mod rolling_restart;
mod rotation;
pub(crate) mod steps;
mod upgrade_checks;
mod upgrade_keep;
pub(crate) mod upgrade_member;
mod upgrade_phases;
mod upgrade_request;
mod upgrade_state;
mod upgrade_tasks;

#[cfg(test)]
mod member_tests;
#[cfg(test)]
mod progress_tests;
#[cfg(test)]
mod restart_order_tests;
#[cfg(test)]
mod restore_tests;
#[cfg(test)]
mod tests;

use crate::state::cluster_operation::RestoreCheck;
use crate::state::step_progress::OwnWork;
use crate::steps::reacquire;
use crate::verdict::Verdict;
use crate::{LeaderLock, Reason, View};
use pgherd_types::{Instant, MemberProgress, Operation, OperationTask, Server, UpgradeTask};
use steps::Due;

pub(crate) fn due(view: &View, now: Instant) -> Due {
    let Some(cluster) = view.reachable_cluster() else {
        return Due::default();
    };
    let active = cluster.active_operation();
    let mut due = active.map_or_else(Due::default, |it| steps::of(it).due(view, cluster, it, now));
    due.write.take_if(|it| {
        !["operation", it.key()]
            .iter()
            .all(|key| has_read_own_write(view, key))
    });
    // An upgrade leaves work behind when it has ended.
    let of_upgrade = upgrade_tasks::due(view, cluster, now).map(OperationTask::Upgrade);
    due.tasks.splice(..0, of_upgrade);
    due
}

/// What the operation requires of this member; `None` if the ordinary rules apply.
pub(crate) fn verdict(view: &View, now: Instant) -> Option<Verdict> {
    let verdict =
        restore_member::verdict(view, now).or_else(|| upgrade_member::verdict(view, now))?;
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
    let progress = steps::of(operation).progress(view, operation.id, now)?;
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
    let awaited = steps::of(operation).awaited_position();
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
