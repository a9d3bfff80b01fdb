//! The result of a rule.

use crate::state::update::ViewUpdate;
use crate::{Action, Reason, View};
use pgherd_types::{Instant, Operation, OperationId};

/// The action for the role, its reason, and when to decide again. The reason is purely explanatory:
/// every effect of a verdict has its own field.
#[derive(Debug)]
pub struct Verdict {
    pub role: Action,
    pub reason: Reason,
    /// When to decide again, if earlier than usual.
    pub again_at: Option<Instant>,
    /// The change that the verdict makes to the view.
    pub update: Option<ViewUpdate>,
    /// The next step needs a newer observation of PostgreSQL.
    pub needs_observation: bool,
    /// PostgreSQL could accept writes that the leader lock does not allow.
    pub fences: bool,
}

impl Verdict {
    /// Takes no action.
    pub fn hold(reason: Reason) -> Self {
        let role = Action::Hold;
        Self {
            role,
            reason,
            again_at: None,
            update: None,
            needs_observation: false,
            fences: false,
        }
    }
    /// Takes no action, and decides again at this time.
    pub fn hold_until(reason: Reason, at: Instant) -> Self {
        Self {
            again_at: Some(at),
            ..Self::hold(reason)
        }
    }
    pub fn act(role: Action, reason: Reason) -> Self {
        Self {
            role,
            ..Self::hold(reason)
        }
    }
    /// Starts an operation. One that requires the lock gets the lock's fence deadline.
    pub fn start(view: &View, now: Instant, operation: Operation, reason: Reason) -> Self {
        let fence = match view.lock(now) {
            crate::LeaderLock::Held { until } if operation.needs_lock() => Some(until),
            _ => None,
        };
        let id = OperationId(view.requests.last_operation + 1);
        Self::act(
            Action::Start {
                id,
                operation,
                fence,
            },
            reason,
        )
    }
    /// Decides again at this time at the latest.
    pub fn again_by(mut self, at: Instant) -> Self {
        self.again_at = Some(self.again_at.map_or(at, |known| known.min(at)));
        self
    }
    pub fn with_update(self, update: ViewUpdate) -> Self {
        Self {
            update: Some(update),
            ..self
        }
    }
    /// Requests an observation of PostgreSQL before the next step.
    pub fn after_observation(self) -> Self {
        Self {
            needs_observation: true,
            ..self
        }
    }
    /// Adds the update only if the action releases the leader lock.
    pub fn with_update_on_release(self, update: ViewUpdate) -> Self {
        match self.role {
            Action::Release(_) => self.with_update(update),
            _ => self,
        }
    }
}
