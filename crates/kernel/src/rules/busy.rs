//! An operation is under way: let it work, unless what it needs is gone.

use crate::candidates::{ASK_AGAIN, CandidateSearch, somebody_else};
use crate::rules::archiving::archiving;
use crate::rules::disk;
use crate::rules::upstream;
use crate::verdict::Verdict;
use crate::view::PendingRequest;
use crate::view::RunningOperation;
use crate::{Action, Reason, View};
use core::time::Duration;
use pgherd_types::{Instant, Operation};

/// A standby that lacks nothing serves after this time.
const USUAL_START: Duration = Duration::from_secs(2);

/// Hold, or give up an operation whose ground or time is gone. (One that needs the lock and has lost it is the fence's case.)
pub fn busy(view: &View, running: &RunningOperation, now: Instant) -> Verdict {
    let name = running.operation.name();
    let somebody_leads = view.cluster.get().is_some_and(|c| c.leader.is_some());
    if gives_way_to_new_copy(view, running) {
        return Verdict::act(Action::Cancel(running.id), Reason::MakingRoom { name });
    }
    if let Some(verdict) = archiving(view, running, now) {
        return verdict;
    }
    // a process that hangs with the disk does not end, and the lease must
    if !view.settings.pause
        && let Some(verdict) = disk::hangs(view, now)
    {
        return verdict;
    }
    if let Some(verdict) = disk::starts_in_vain(view, running, now) {
        return verdict;
    }
    if let Some(verdict) = starts_behind_the_wrong_one(view, running, now) {
        return verdict;
    }
    let is_over = match &running.operation {
        Operation::Bootstrap => somebody_leads,
        // a voter that was to stand still may follow the next leader, or race
        Operation::Follow { upstream: None } => !view.stands_still(),
        _ => false,
    };
    if is_over && !view.leads(now) && !running.cancelled {
        return Verdict::act(
            Action::Cancel(running.id),
            Reason::StartupNotNeeded { name },
        );
    }
    let takes_long = matches!(running.operation, Operation::StartPrimary);
    let allowed = match &view.pending {
        Some(PendingRequest::Restart {
            timeout: Some(timeout),
            ..
        }) => *timeout,
        _ => view.start_timeout(),
    };
    let gives_up_at = running.since + allowed;
    if takes_long && !running.cancelled && now >= gives_up_at {
        return match somebody_else(view, now) {
            CandidateSearch::Able(_) => {
                Verdict::act(Action::Cancel(running.id), Reason::StartTimedOut)
            }
            CandidateSearch::Asking(step) => *step,
            CandidateSearch::Nobody(_) => {
                Verdict::hold_until(Reason::StartTimedOutAlone, now + ASK_AGAIN)
            }
        };
    }
    let reason = Reason::OperationInProgress {
        name,
        renewed: view.leads(now),
    };
    if takes_long && now < gives_up_at {
        Verdict::hold_until(reason, gives_up_at)
    } else {
        Verdict::hold(reason)
    }
}

/// A standby that needs WAL before it can serve may start for long. It is not waited for when it should follow somebody else
/// by now: it goes on starting, and is told.
fn starts_behind_the_wrong_one(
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
    upstream::wanted(view, cluster).filter(|wanted| upstream.as_ref() != Some(wanted))?;
    let at = running.since + USUAL_START;
    if now < at {
        let reason = Reason::OperationInProgress {
            name: running.operation.name(),
            renewed: view.leads(now),
        };
        return Some(Verdict::hold_until(reason, at));
    }
    let reason = Reason::ChangingUpstream {
        leader: cluster.leader.as_ref()?.name.clone(),
    };
    Some(Verdict::act(Action::Cancel(running.id), reason))
}

/// A new copy of the data was asked for with force while this was under way already.
fn gives_way_to_new_copy(view: &View, running: &RunningOperation) -> bool {
    let wanted = matches!(&view.pending, Some(PendingRequest::Reinitialize { at, .. }) if *at >= running.since);
    wanted && !running.cancelled && !matches!(running.operation, Operation::Stop { .. })
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use crate::view::RunningOperation;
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
            v.settings.primary_start_timeout = std::time::Duration::from_secs(10);
        })
    }

    #[test]
    fn a_standby_that_starts_for_long_behind_the_wrong_member_is_told_whom_to_follow() {
        let starting = |from: Option<&str>, ms| {
            let upstream = from.map(|from| Upstream {
                member: from.into(),
                host: from.into(),
                port: 5432,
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
    fn a_primary_that_starts_for_too_long_gives_way_to_new_copy() {
        check(starting_since(50_001), "Hold", "OperationInProgress");
        check(starting_since(50_000), "Probe", "LookingForSuccessor");
        let able = |case: Case| case.peers(vec![("b", answered(1000)), ("c", silent())]);
        let nobody = |case: Case| case.peers(vec![("b", silent()), ("c", silent())]);
        check(able(starting_since(50_000)), "Cancel", "StartTimedOut");
        check(nobody(starting_since(50_000)), "Hold", "StartTimedOutAlone");
        check(
            primary()
                .stopped()
                .ended(Operation::StartPrimary, OperationEnd::Cancelled),
            "Release",
            "StartFailedReleasing",
        );
    }
}
