//! PostgreSQL is or may become writable although another member may be the primary. Stopping it
//! takes precedence over every other rule.

use crate::state::update::ViewUpdate;
use crate::verdict::Verdict;
use crate::{Action, Reason, View, early};
use pgherd_types::{Instant, Operation, Server};

/// Cancels the running operation and stops PostgreSQL. The fence thread enforces the same deadline
/// independently of this rule.
pub fn unfenced(view: &View, now: Instant) -> Verdict {
    let reason = cause(view);
    match &view.operation {
        Some(running) if running.is_stop() || running.cancelled => {
            Verdict::hold(Reason::OperationInProgress {
                name: running.operation.description(),
                renewed: false,
            })
        }
        Some(running) => Verdict::act(
            Action::Cancel(running.id),
            Reason::LockLostDuring {
                name: running.operation.description(),
            },
        ),
        None => {
            let stop = Verdict::start(view, now, Operation::IMMEDIATE_STOP, reason);
            Verdict {
                fences: true,
                ..stop
            }
        }
    }
}

/// The lease is still valid, but the voters may have taken over (`early::isolation`). Commits may
/// have begun to wait since the last observation.
pub fn isolated(view: &View, now: Instant) -> Verdict {
    if early::can_suspend(view) {
        return Verdict::hold(Reason::Isolated);
    }
    Verdict::act(unfenced(view, now).role, Reason::Isolated).with_update(ViewUpdate::StrandsCommits)
}

fn cause(view: &View) -> Reason {
    let other = view.leader_key().filter(|_| !view.key_is_ours());
    match other {
        Some(leader) => Reason::FencedWithoutLock {
            leader: Some(leader.name.clone()),
        },
        None if view.lease.lost_at.is_some() => Reason::FencedLockLost,
        None if view.lease.leader.is_some() => Reason::FencedLeaseRanOut,
        None => Reason::FencedWithoutLock { leader: None },
    }
}

/// Backends that outlive their postmaster may still acknowledge commits, so they are terminated
/// first.
pub fn orphaned(view: &View, now: Instant) -> Verdict {
    debug_assert!(
        view.postgres
            .get()
            .is_some_and(|p| p.server == Server::Orphaned)
    );
    Verdict::start(
        view,
        now,
        Operation::IMMEDIATE_STOP,
        Reason::OrphanedBackends,
    )
}

#[cfg(test)]
mod tests {
    use crate::state::view::RunningOperation;
    use crate::testing::*;
    use crate::{Action, Observation};
    use pgherd_types::*;

    #[test]
    fn a_refused_renewal_fences_immediately() {
        for cause in [DcsError::Conflict, DcsError::LeaseExpired] {
            let (mut view, now) = primary().build();
            view.requests.renew = Some(crate::state::requests::TrackedRequest::new(true, now.mono));
            view.apply(Observation::LeaseRefused { cause }, now);
            assert_eq!(name_of(&crate::decide(&view, now).role), "Stop Immediate");
            assert!(
                matches!(view.fence_order(now.mono), FenceOrder::Armed { stop_at, .. } if stop_at <= now.mono)
            );
        }
    }

    #[test]
    fn an_unreachable_dcs_does_not_fence_before_the_deadline() {
        let (mut view, now) = primary().build();
        view.requests.renew = Some(crate::state::requests::TrackedRequest::new(true, now.mono));
        view.apply(
            Observation::LeaseRefused {
                cause: DcsError::OutcomeUnknown("no answer".into()),
            },
            now,
        );
        assert_eq!(crate::decide(&view, now).role, Action::Hold);
    }

    #[test]
    fn a_running_promotion_is_cancelled_when_the_lock_is_lost() {
        let promote = Operation::Promote {
            timeline: Timeline(2),
            min_lsn: pgherd_types::Lsn(0),
            switches_wal: false,
            has_all_wal: false,
        };
        let running = RunningOperation {
            id: OperationId(4),
            operation: promote,
            since: Instant::default(),
            cancelled: false,
        };
        let case = replica().with_view(|v| v.operation = Some(running));
        check(case, "Cancel", "LockLostDuring");
    }

    #[test]
    fn orphaned_backends_are_terminated_even_with_the_lock() {
        check(
            primary().server(Server::Orphaned),
            "Stop Immediate",
            "OrphanedBackends",
        );
    }

    #[test]
    fn a_standby_is_never_fenced() {
        let (view, now) = replica().build();
        assert_eq!(view.fence_order(now.mono), FenceOrder::Disarmed);
    }
}
