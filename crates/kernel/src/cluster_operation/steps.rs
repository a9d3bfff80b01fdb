//! The interface between the rules of one operation and the code that all operations share.

use super::{
    member_change, restore_member, restore_phases, restore_request, rolling_restart, rotation,
    upgrade_phases, upgrade_request, upgrade_state,
};
use crate::View;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Cluster, ClusterOperation, DcsWrite, Ending, Instant, Lsn, MemberChange, MemberProgress,
    OperationTask, Plan, RestartPhase, Restore, RestorePhase, Result, RollingRestart, Rotation,
    Upgrade, UpgradePhase, bail, err,
};

/// How often timeouts are checked while an operation is in progress.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The routine work for the operation.
#[derive(Default)]
pub(crate) struct Due {
    pub write: Option<DcsWrite>,
    pub tasks: Vec<OperationTask>,
    /// Other members are waiting for the next observation of PostgreSQL.
    pub observe: bool,
    pub next: Option<Instant>,
}

pub(super) trait Steps {
    /// Called while the operation is active.
    fn due(&self, view: &View, cluster: &Cluster, key: &ClusterOperation, now: Instant) -> Due;

    /// This member's acknowledgement.
    fn progress(&self, _view: &View, _id: u64, _now: Instant) -> Option<MemberProgress> {
        None
    }

    /// The position up to which the step waits for a standby's replay.
    fn awaited_position(&self) -> Option<Lsn> {
        None
    }

    /// The plan after an operator's request to end the operation, and whether it is a revert.
    fn end(&self, cluster: &Cluster, ending: Ending) -> Result<(Plan, bool)>;
}

pub(super) fn of(operation: &ClusterOperation) -> &dyn Steps {
    match &operation.plan {
        Plan::Restart(restart) => restart,
        Plan::Upgrade(upgrade) => upgrade,
        Plan::Restore(restore) => restore,
        Plan::Member(change) => change,
        Plan::Rotation(rotation) => rotation,
    }
}

impl Steps for RollingRestart {
    fn due(&self, view: &View, cluster: &Cluster, key: &ClusterOperation, now: Instant) -> Due {
        Due {
            write: rolling_restart::advance(view, cluster, key, self, now),
            tasks: Vec::new(),
            observe: rolling_restart::own_step(view).is_some(),
            next: Some(now + CHECK_INTERVAL),
        }
    }

    fn progress(&self, view: &View, _: u64, now: Instant) -> Option<MemberProgress> {
        rolling_restart::progress(view, now)
    }

    fn awaited_position(&self) -> Option<Lsn> {
        Some(self.position)
    }

    fn end(&self, _: &Cluster, _: Ending) -> Result<(Plan, bool)> {
        let mut aborted = self.clone();
        aborted.phase = RestartPhase::Aborted;
        Ok((Plan::Restart(aborted), false))
    }
}

impl Steps for Upgrade {
    fn due(&self, view: &View, cluster: &Cluster, key: &ClusterOperation, now: Instant) -> Due {
        Due {
            write: upgrade_phases::advance(view, cluster, key, self, now),
            tasks: Vec::new(),
            observe: match self.phase {
                UpgradePhase::Checking if !view.leads(now) => {
                    self.position.is_some() && !upgrade_state::is_ready(view, self)
                }
                phase => phase == UpgradePhase::Switching && view.leads(now),
            },
            next: (self.phase != UpgradePhase::Unconfirmed).then_some(now + CHECK_INTERVAL),
        }
    }

    fn progress(&self, view: &View, id: u64, now: Instant) -> Option<MemberProgress> {
        upgrade_state::progress(view, id, self, now)
    }

    fn awaited_position(&self) -> Option<Lsn> {
        self.shutdown.map(|shutdown| shutdown.lsn)
    }

    fn end(&self, cluster: &Cluster, ending: Ending) -> Result<(Plan, bool)> {
        let ended = upgrade_request::end(cluster, self, ending)?;
        let is_revert = ended.phase == UpgradePhase::Reverting;
        Ok((Plan::Upgrade(ended), is_revert))
    }
}

impl Steps for Restore {
    fn due(&self, view: &View, cluster: &Cluster, key: &ClusterOperation, now: Instant) -> Due {
        let check = restore_phases::due_check(view, self, now);
        Due {
            write: restore_phases::advance(view, cluster, key, self, now),
            tasks: Vec::from_iter(check.map(|it| OperationTask::CheckRestore(key.id, it))),
            observe: false,
            next: (self.phase != RestorePhase::Unconfirmed).then_some(now + CHECK_INTERVAL),
        }
    }

    fn progress(&self, view: &View, id: u64, now: Instant) -> Option<MemberProgress> {
        restore_member::progress(view, id, self, now)
    }

    fn awaited_position(&self) -> Option<Lsn> {
        self.shutdown.map(|shutdown| shutdown.lsn)
    }

    fn end(&self, cluster: &Cluster, ending: Ending) -> Result<(Plan, bool)> {
        let ended = restore_request::end(cluster, self, ending)?;
        let is_revert = ended.phase == RestorePhase::Reverting;
        Ok((Plan::Restore(restore_phases::settled(ended)), is_revert))
    }
}

impl Steps for MemberChange {
    fn due(&self, view: &View, cluster: &Cluster, key: &ClusterOperation, now: Instant) -> Due {
        Due {
            write: member_change::advance(view, cluster, key, self, now),
            next: Some(now + CHECK_INTERVAL),
            ..Due::default()
        }
    }

    fn end(&self, _: &Cluster, _: Ending) -> Result<(Plan, bool)> {
        bail!(
            "a member change cannot be aborted",
            hint = "run pgherd member undrain"
        )
    }
}

impl Steps for Rotation {
    fn due(&self, view: &View, cluster: &Cluster, key: &ClusterOperation, now: Instant) -> Due {
        Due {
            write: rotation::time_out(view, key, self, now)
                .or_else(|| rotation::withdraw_tokens(view, cluster, self, now)),
            ..Due::default()
        }
    }

    fn end(&self, _: &Cluster, _: Ending) -> Result<(Plan, bool)> {
        Ok((rotation::interrupted(self, err!("it was aborted")), false))
    }
}
