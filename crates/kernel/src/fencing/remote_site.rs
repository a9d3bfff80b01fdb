//! Enforces the clearance of a site (`site_role::clearance`) on the decisions of its members.

use crate::site_role::clearance::{self, Clearance};
use crate::steps::{release_once, start_unless_failing};
use crate::verdict::Verdict;
use crate::{Action, Reason, View};
use pgherd_types::{Instant, Operation};

/// Stops the primary of a superseded site, and withholds any step towards a writable server that
/// the site has no clearance for. In maintenance mode, a running primary is left to the operator.
pub fn enforce(view: &View, next: Verdict, now: Instant) -> Verdict {
    let is_managed = !view.settings.pause && view.unmanaged.is_none();
    if view.may_be_writable() {
        let is_stopping = next.fences
            || view.operation.is_some()
            || view.shutdown.is_some()
            || matches!(next.role, Action::Start { .. });
        return match clearance::superseded(view).filter(|_| is_managed && !is_stopping) {
            Some(cause) => {
                let reason = Reason::BlockedByRemoteSite { cause };
                start_unless_failing(view, now, Operation::FAST_STOP, reason)
            }
            None => next,
        };
    }
    let leads_to_writes = match &next.role {
        Action::Start { operation, .. } => {
            operation.needs_lock() || *operation == Operation::PrePromote
        }
        action => *action == Action::Acquire,
    };
    if !leads_to_writes {
        return next;
    }
    match clearance::of(view, now) {
        Clearance::Granted => next,
        Clearance::AwaitsReport => Verdict::hold(Reason::CheckingRemoteSite),
        Clearance::Denied(cause) => {
            let reason = Reason::BlockedByRemoteSite { cause };
            // The other members must know of a successor before they can acquire the lock.
            match is_managed && view.leads(now) && view.remote_site.successor.is_none() {
                true => release_once(view, now, None, reason),
                false => Verdict::hold(reason),
            }
        }
    }
}
