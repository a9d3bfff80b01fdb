//! An operation is in progress. It continues unless its preconditions no longer hold.

use crate::cluster_operation::{restore, upgrade};
use crate::leader::archiving::archiving;
use crate::leader::{deadline, disk, slow_recovery};
use crate::replica::{replaced_source, upstream};
use crate::state::operator_requests::PendingRequest;
use crate::state::view::RunningOperation;
use crate::verdict::Verdict;
use crate::{Action, Reason, View};
use core::time::Duration;
use pgherd_types::{Instant, Operation};

/// A standby that has all the WAL it needs accepts connections within this time.
const EXPECTED_START_TIME: Duration = Duration::from_secs(2);

/// Waits for the operation, or cancels it if it is obsolete or has timed out. Loss of a required
/// leader lock is handled by the fence rule.
pub fn busy(view: &View, running: &RunningOperation, now: Instant) -> Verdict {
    let name = running.operation.description();
    let has_leader = view.cluster.get().is_some_and(|c| c.leader.is_some());
    if is_preempted_by_reinit(view, running) || is_canceled_reinit(view, running) {
        return Verdict::act(
            Action::Cancel(running.id),
            Reason::CancellingForRequest { name },
        );
    }
    if let Some(verdict) = replaced_source::cancel(view, running) {
        return verdict;
    }
    if matches!(&running.operation, Operation::Upgrade(step) if !running.cancelled && upgrade::is_obsolete(view, step))
    {
        return Verdict::act(
            Action::Cancel(running.id),
            Reason::Upgrading { step: "aborting" },
        );
    }
    if !running.cancelled && restore::is_obsolete(view, &running.operation) {
        return Verdict::act(
            Action::Cancel(running.id),
            Reason::PointInTimeRecovery { step: "cancelling" },
        );
    }
    if let Some(verdict) = archiving(view, running, now) {
        return verdict;
    }
    // A process that is blocked on the disk never exits, and must not keep the lease alive.
    if !view.settings.pause
        && let Some(verdict) = disk::hangs(view, now)
    {
        return verdict;
    }
    if let Some(verdict) = disk::start_cannot_succeed(view, running, now) {
        return verdict;
    }
    if running.operation == Operation::StartPrimary
        && !running.cancelled
        && let Some(verdict) = slow_recovery::fail_over(view, now)
    {
        return verdict;
    }
    if let Some(verdict) = starting_with_wrong_upstream(view, running, now) {
        return verdict;
    }
    let is_obsolete = match &running.operation {
        Operation::Bootstrap => has_leader,
        Operation::PrePromote => true,
        Operation::CompareWal { .. } => !has_leader,
        // A voter that no longer has to suspend replication may follow the new leader, or run for
        // leader.
        Operation::Follow { upstream: None } => !view.replication_suspended(),
        _ => false,
    };
    if is_obsolete && !view.leads(now) && !running.cancelled {
        return Verdict::act(
            Action::Cancel(running.id),
            Reason::StartupNotNeeded { name },
        );
    }
    let reason = Reason::OperationInProgress {
        name,
        renewed: view.leads(now),
    };
    deadline::enforce(view, Verdict::hold(reason), now)
}

/// A standby that needs WAL to become consistent can take a long time to start. If its upstream
/// should change, the agent stops waiting for the startup and reconfigures the server while it
/// continues to start.
fn starting_with_wrong_upstream(
    view: &View,
    running: &RunningOperation,
    now: Instant,
) -> Option<Verdict> {
    let Operation::StartReplica { upstream } = &running.operation else {
        return None;
    };
    let cluster = view
        .cluster
        .get()
        .filter(|_| !running.cancelled && !view.settings.pause)?;
    let wanted = upstream::wanted(view, cluster).filter(|it| upstream.as_ref() != Some(it))?;
    let at = running.since + EXPECTED_START_TIME;
    if now < at {
        let reason = Reason::OperationInProgress {
            name: running.operation.description(),
            renewed: view.leads(now),
        };
        return Some(Verdict::hold_until(reason, at));
    }
    let reason = Reason::ChangingUpstream { to: wanted.member };
    Some(Verdict::act(Action::Cancel(running.id), reason))
}

/// A forced reinitialization was requested after this operation began.
fn is_preempted_by_reinit(view: &View, running: &RunningOperation) -> bool {
    let wanted = matches!(view.operator.pending(), Some(PendingRequest::Reinitialize { at, .. }) if *at >= running.since);
    wanted && !running.cancelled && !matches!(running.operation, Operation::Stop { .. })
}

fn is_canceled_reinit(view: &View, running: &RunningOperation) -> bool {
    matches!(running.operation, Operation::Clone { replace: true, .. })
        && !running.cancelled
        && view
            .operator
            .is_reinitialization_canceled_since(running.since)
}

#[cfg(test)]
mod tests {
    use crate::state::view::RunningOperation;
    use crate::testing::*;
    use pgherd_types::{Instant, Operation, OperationEnd, OperationId, Server, Upstream};

    fn starting_since(ms: u64) -> Case {
        let since = Instant::from_millis(ms);
        let running = RunningOperation {
            id: OperationId(2),
            operation: Operation::StartPrimary,
            since,
            cancelled: false,
        };
        primary().stopped().with_view(|v| {
            v.operation = Some(running);
            v.settings.primary_start_timeout = Some(std::time::Duration::from_secs(10));
        })
    }

    #[test]
    fn a_slowly_starting_standby_is_redirected_to_the_right_upstream() {
        let starting = |from: Option<&str>, ms| {
            let upstream = from.map(|from| Upstream {
                member: from.into(),
                host: from.into(),
                port: 5432,
                has_slot: true,
            });
            let (operation, since) = (
                Operation::StartReplica { upstream },
                Instant::from_millis(ms),
            );
            let running = RunningOperation {
                id: OperationId(2),
                operation,
                since,
                cancelled: false,
            };
            replica()
                .server(Server::Starting)
                .with_view(|v| v.operation = Some(running))
        };
        check(starting(Some("b"), 1000), "Hold", "OperationInProgress");
        check(starting(Some("c"), 58_001), "Hold", "OperationInProgress");
        check(starting(Some("c"), 58_000), "Cancel", "ChangingUpstream");
        check(starting(None, 58_000), "Cancel", "ChangingUpstream");
        check(
            starting(Some("c"), 58_000).unlocked(),
            "Hold",
            "OperationInProgress",
        );
    }

    #[test]
    fn a_primary_steps_down_after_the_start_timeout() {
        check(starting_since(50_001), "Hold", "OperationInProgress");
        check(starting_since(50_000), "Probe", "LookingForSuccessor");
        let with_candidate = |case: Case| case.peers(vec![("b", responded(1000)), ("c", silent())]);
        let without_candidate = |case: Case| case.peers(vec![("b", silent()), ("c", silent())]);
        check(
            with_candidate(starting_since(50_000)),
            "Cancel",
            "StartTimedOut",
        );
        check(
            without_candidate(starting_since(50_000)),
            "Hold",
            "StartTimedOutAlone",
        );
        check(
            primary()
                .stopped()
                .ended(Operation::StartPrimary, OperationEnd::Cancelled),
            "Release",
            "StartFailedReleasing",
        );
    }
}
