//! What this agent remembers about the cluster operation. None of it has to survive a restart.

use alloc::boxed::Box;
use alloc::string::String;
use pgherd_types::{
    ClusterOperation, Error, Instant, Plan, Restore, RestoreFindings, RestorePhase, Result,
    UpgradePhase, UpgradeTask,
};

#[derive(Clone, Debug, Default)]
pub struct OperationMemory {
    /// The step of the operation, and when this agent first saw it.
    position: Option<(Position, Instant)>,
    /// The upgrade that this agent has followed from its first phase on, or the restore that it has
    /// seen while the members still had their damaged data.
    witnessed: Option<u64>,
    /// This member's step of a rolling restart.
    pub restart: Option<OwnRestart>,
    /// The task that is running.
    pub task: Option<UpgradeTask>,
    /// The last step or task of the upgrade, if it has failed.
    pub failure: Option<Failure>,
    /// When this leader began to make clients wait.
    pub paused_at: Option<Instant>,
    /// This standby was started once to replay the shutdown checkpoint.
    pub has_restarted_replay: bool,
    /// The running server has streamed WAL, so it is not a backup that has just been restored.
    pub has_streamed: bool,
    pub restore_check: RestoreCheck,
}

/// The lookup of a restore's target in the repository.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum RestoreCheck {
    #[default]
    NotBegun,
    Running,
    Ended(Result<Box<RestoreFindings>>),
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Position {
    Restart(u64, usize),
    /// The flag shows that the standbys must have replayed a position.
    Upgrade(u64, UpgradePhase, bool),
    Restore(u64, RestorePhase),
}

#[derive(Clone, Debug, Default)]
pub struct OwnRestart {
    /// Identifies the postmaster that must be replaced; empty if none was running.
    pub old_postmaster: String,
    /// No restart is pending, and the operation is limited to members with one.
    pub is_skipped: bool,
    pub has_begun: bool,
    /// When the DCS accepted this leader's last request for a switchover.
    pub switchover_at: Option<Instant>,
    pub error: Option<Error>,
}

#[derive(Clone, Debug)]
pub struct Failure {
    pub cause: Error,
    pub at: Instant,
}

impl OperationMemory {
    pub fn operation_read(&mut self, operation: Option<&ClusterOperation>, now: Instant) {
        let position = operation.map(|operation| match &operation.plan {
            Plan::Restart(restart) => Position::Restart(operation.id, restart.step),
            Plan::Upgrade(upgrade) => {
                Position::Upgrade(operation.id, upgrade.phase, upgrade.position.is_some())
            }
            Plan::Restore(restore) => Position::Restore(operation.id, restore.phase),
        });
        if position == self.position.map(|(known, _)| known) {
            return;
        }
        if position.map(Position::id) != self.position.map(|(known, _)| known.id()) {
            *self = Self {
                task: self.task.take(),
                ..Self::default()
            };
        }
        if let Some(Position::Upgrade(id, UpgradePhase::Checking, _)) = position {
            self.witnessed = Some(id);
        }
        let precedes_clones = |it: &Restore| match it.phase {
            RestorePhase::Restoring => it.without_primary,
            phase => phase == RestorePhase::Unconfirmed && it.keeps_all,
        };
        if let Some(operation) = operation.filter(|it| it.restore().is_some_and(precedes_clones)) {
            self.witnessed = Some(operation.id);
        }
        self.restart = None;
        self.position = position.map(|position| (position, now));
    }

    /// When the current step or phase began, as far as this agent knows.
    pub fn since(&self) -> Instant {
        self.position.map(|(_, at)| at).unwrap_or_default()
    }

    pub fn has_witnessed(&self, id: u64) -> bool {
        self.witnessed == Some(id)
    }

    /// The check of an earlier restore may end late.
    pub fn restore_checked(&mut self, id: u64, result: Result<RestoreFindings>) {
        if self.position.is_some_and(|(known, _)| known.id() == id) {
            self.restore_check = RestoreCheck::Ended(result.map(Box::new));
        }
    }

    /// A step or a task of the upgrade has ended.
    pub fn work_finished(&mut self, error: Option<&Error>, at: Instant) {
        self.failure = error.map(|cause| Failure {
            cause: cause.into(),
            at,
        });
    }
}

impl Position {
    const fn id(self) -> u64 {
        match self {
            Self::Restart(id, _) | Self::Upgrade(id, ..) | Self::Restore(id, _) => id,
        }
    }
}
