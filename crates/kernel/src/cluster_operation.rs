//! Operations with several steps on the whole cluster (docs/inside/cluster-operations.md).
//!
//! The state is the `operation` key, which is only ever replaced by compare-and-swap. The leader
//! advances it, and each member acknowledges its step in its member key. Every rule derives the next
//! step from those keys and from the member's own files, so any agent can be restarted at any time.
//!
//! - `request` validates an operator's request, and returns the new value of the key.
//! - `member_steps` are the steps on one member that the operations share.
//! - `restore_request`, `restore_phases` and `restore_member` do the same for a restore as the
//!   files of an upgrade. `restore_without_primary` selects the member that restores a damaged
//!   cluster.
//! - `rolling_restart` contains both sides of a rolling restart.
//! - `upgrade_phases` advances a major upgrade, `upgrade_checks` finds its obstacles, and
//!   `upgrade_keep` selects the standby that stays on the old version.
//! - `upgrade_member` decides what this member does to its data directory, and `upgrade_tasks` what
//!   it does beside a running server.

mod member_steps;
pub mod request;
pub(crate) mod restore_member;
mod restore_phases;
mod restore_request;
mod restore_without_primary;
pub(crate) mod rolling_restart;
mod upgrade_checks;
mod upgrade_keep;
pub(crate) mod upgrade_member;
mod upgrade_phases;
mod upgrade_state;
mod upgrade_tasks;

#[cfg(test)]
mod restore_tests;
#[cfg(test)]
mod tests;

use crate::steps::reacquire;
use crate::verdict::Verdict;
use crate::{LeaderLock, View};
use core::time::Duration;
use pgherd_types::{
    DcsWrite, Instant, MemberProgress, Plan, RestorePhase, RestoreQuery, UpgradePhase, UpgradeTask,
};

/// How often timeouts are checked while an operation is in progress.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The routine work for the operation.
#[derive(Default)]
pub(crate) struct Due {
    pub write: Option<DcsWrite>,
    pub task: Option<UpgradeTask>,
    pub restore_check: Option<(u64, RestoreQuery)>,
    /// Other members are waiting for the next observation of PostgreSQL.
    pub observe: bool,
    pub next: Option<Instant>,
}

pub(crate) fn due(view: &View, now: Instant) -> Due {
    let Some(cluster) = view.reachable_cluster() else {
        return Due::default();
    };
    let operation = cluster.operation.as_ref().filter(|it| it.is_active());
    let (write, observe) = operation.map_or((None, false), |operation| match &operation.plan {
        Plan::Restart(restart) => (
            rolling_restart::advance(view, cluster, operation, restart, now),
            rolling_restart::own_step(view).is_some(),
        ),
        Plan::Upgrade(upgrade) => (
            upgrade_phases::advance(view, cluster, operation, upgrade, now),
            match upgrade.phase {
                UpgradePhase::Checking if !view.leads(now) => {
                    upgrade.position.is_some() && !upgrade_state::is_ready(view, upgrade)
                }
                phase => phase == UpgradePhase::Switching && view.leads(now),
            },
        ),
        Plan::Restore(restore) => (
            restore_phases::advance(view, cluster, operation, restore, now),
            false,
        ),
    });
    let is_waiting_for_operator = operation.is_some_and(|it| match &it.plan {
        Plan::Restart(_) => false,
        Plan::Upgrade(upgrade) => upgrade.phase == UpgradePhase::Unconfirmed,
        Plan::Restore(restore) => restore.phase == RestorePhase::Unconfirmed,
    });
    Due {
        write: write.filter(|_| has_read_own_write(view)),
        task: upgrade_tasks::due(view, cluster, now),
        restore_check: operation
            .and_then(|it| Some((it.id, restore_phases::due_check(view, it.restore()?, now)?))),
        observe,
        next: (operation.is_some() && !is_waiting_for_operator).then_some(now + CHECK_INTERVAL),
    }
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

/// Until then, a write would compare the previous revision.
fn has_read_own_write(view: &View) -> bool {
    match view
        .requests
        .writes
        .get("operation")
        .and_then(|it| it.response)
    {
        Some((written_at, true)) => view.cluster.when() >= Some(written_at),
        Some((_, false)) | None => true,
    }
}

/// This member's acknowledgement.
pub(crate) fn progress(view: &View, now: Instant) -> Option<MemberProgress> {
    let operation = view.cluster.get()?.operation.as_ref()?;
    match &operation.plan {
        Plan::Restart(_) => rolling_restart::progress(view, now),
        Plan::Upgrade(upgrade) => upgrade_state::progress(view, operation.id, upgrade, now),
        Plan::Restore(restore) => restore_member::progress(view, operation.id, restore, now),
    }
}
