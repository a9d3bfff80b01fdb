//! PostgreSQL has written its shutdown checkpoint and is only archiving WAL and sending it to
//! standbys.
//!
//! No transaction can commit any more, so a slow `archive_command` need not delay the successor.
//! The leader lock is released as soon as a successor has the checkpoint. Archiving continues for
//! a limited time, and then the node rejoins as a standby. Releasing the lock earlier, when the
//! shutdown is requested, would be unsafe because backends can still commit.
//!
//! If this node remains the leader, archiving is interrupted: immediately if no successor has the
//! checkpoint, and after 60 s during a restart. PostgreSQL archives the remaining files after it
//! starts.

use crate::leader::candidates::{CandidateCriteria, CandidateSearch, find, probe_again};
use crate::leader::handover;
use crate::state::server_history::TimedState;
use crate::state::view::RunningOperation;
use crate::steps::release_once;
use crate::verdict::Verdict;
use crate::{Action, Reason, View, status};
use core::time::Duration;
use pgherd_types::Instant;

/// How long a restarting leader may archive before the shutdown is interrupted. No WAL is lost:
/// archiving resumes after startup.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a leader whose agent is exiting probes for a successor.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// The leader's next step while this shutdown is archiving. `None`: keep waiting.
pub fn archiving(view: &View, running: &RunningOperation, now: Instant) -> Option<Verdict> {
    let control = handover::shutdown_checkpoint(view, running).filter(|_| view.leads(now))?;
    if view.dcs_lost_since.is_some() {
        return None;
    }
    if let Some(status) = view.leadership.releasing() {
        return Some(release_once(view, now, status.clone(), Reason::GivingUpKey));
    }
    let cluster = view.cluster.get()?;
    if view.shutdown.is_some() {
        let reason = Reason::ShuttingDown {
            step: "releasing the leader lock while PostgreSQL archives WAL",
        };
        let since = view.server.since(TimedState::Archiving)?;
        let wanted = CandidateCriteria::after_shutdown(None, control, since);
        return Some(match find(view, cluster, &wanted, now) {
            CandidateSearch::Able(_) => release_once(
                view,
                now,
                Some(status::of_release(view, &cluster.status, control)),
                reason,
            ),
            CandidateSearch::Probing(step) => Verdict { reason, ..*step },
            CandidateSearch::NoCandidate(_) => {
                let reason = Reason::ShuttingDown {
                    step: "waiting for PostgreSQL to finish archiving WAL",
                };
                probe_again(view, cluster, wanted, SEARCH_INTERVAL, reason, now)
            }
        });
    }
    handover::advance(view, now).or_else(|| interrupt_after_timeout(view, running, now))
}

fn interrupt_after_timeout(
    view: &View,
    running: &RunningOperation,
    now: Instant,
) -> Option<Verdict> {
    // After a restart as a standby, PostgreSQL would not archive the remaining files.
    view.settings.standby_cluster.is_none().then_some(())?;
    let until = view.server.since(TimedState::Archiving)? + ARCHIVE_TIMEOUT;
    if running.cancelled {
        return None;
    }
    Some(if now < until {
        let reason = Reason::OperationInProgress {
            name: running.operation.description(),
            renewed: true,
        };
        Verdict::hold_until(reason, until)
    } else {
        Verdict::act(Action::Cancel(running.id), Reason::ArchivingCutShort)
    })
}

#[cfg(test)]
mod tests {
    use crate::state::leadership::Handover;
    use crate::state::server_history::TimedState;
    use crate::state::view::RunningOperation;
    use crate::testing::*;
    use crate::{Action, Observation, decide};
    use pgherd_types::postgres::ControlState;
    use pgherd_types::*;
    use std::time::Duration;

    const ID: OperationId = OperationId(3);

    /// The leader is being stopped; its shutdown checkpoint was seen `seen_ms` after boot.
    fn archiving(seen_ms: u64) -> Case {
        let operation = Operation::FAST_STOP;
        let running = RunningOperation {
            id: ID,
            operation,
            since: Instant::from_millis(50_000),
            cancelled: false,
        };
        primary()
            .server(Server::Archiving)
            .with_control(|c| (c.checkpoint_lsn, c.state) = (Lsn(1000), ControlState::ShutDown))
            .with_view(|v| {
                v.operation = Some(running);
                v.server
                    .entered(TimedState::Archiving, Instant::from_millis(seen_ms));
                v.requests.last_operation = 3;
            })
    }
    fn handing_over(case: Case) -> Case {
        case.with_view(|v| v.leadership.begin_handover(Handover::FailedDisk))
    }
    fn shutting_down(case: Case) -> Case {
        case.with_view(|v| v.shutdown = Some(Instant::from_millis(50_000)))
    }
    fn with_candidate(case: Case) -> Case {
        case.peers(vec![("b", responded(1000)), ("c", responded(999))])
    }
    fn without_candidate(case: Case) -> Case {
        case.peers(vec![("b", silent()), ("c", responded(999))])
    }

    #[test]
    fn the_lock_is_released_during_archiving_once_a_successor_has_the_checkpoint() {
        check(handing_over(archiving(59_000)), "Probe", "HandingOver");
        let decision = check(
            with_candidate(handing_over(archiving(59_000))),
            "Release",
            "HandingOver",
        );
        assert!(
            matches!(decision.role, Action::Release(Some(status)) if status.optime == Lsn(1000))
        );
        check(shutting_down(archiving(59_000)), "Probe", "ShuttingDown");
        check(
            with_candidate(shutting_down(archiving(59_000))),
            "Release",
            "ShuttingDown",
        );
    }

    #[test]
    fn an_archiving_server_cannot_commit_and_is_not_fenced() {
        let (view, now) = archiving(59_000).build();
        assert!(!view.may_be_writable());
        assert_eq!(view.fence_order(now.mono), FenceOrder::Disarmed);
        let (view, now) = archiving(59_000)
            .with_control(|c| c.state = ControlState::InProduction)
            .build();
        assert!(view.may_be_writable() && view.fence_order(now.mono) != FenceOrder::Disarmed);
    }

    #[test]
    fn an_observation_from_before_the_stop_is_ignored() {
        let case = with_candidate(handing_over(archiving(59_000)))
            .with_view(|v| v.operation.as_mut().unwrap().since = Instant::from_millis(60_001));
        check(case, "Hold", "OperationInProgress");
        check(
            with_candidate(handing_over(archiving(59_000).server(Server::Stopping))),
            "Hold",
            "OperationInProgress",
        );
    }

    #[test]
    fn without_a_successor_a_leader_does_not_wait_for_the_archive() {
        check(
            without_candidate(handing_over(archiving(59_000))),
            "Hold",
            "HandingOver",
        );
        let (view, decision) = without_candidate(handing_over(archiving(54_000))).decide();
        assert_eq!(
            (&decision.role, decision.reason.id()),
            (&Action::Cancel(ID), "HandoverGivenUp")
        );
        assert_eq!(view.leadership.handover(), None);
        // Without a handover, for example during a restart.
        let decision = check(archiving(59_000), "Hold", "OperationInProgress");
        assert!(decision.decide_again_at <= Instant::from_millis(119_000));
        check(archiving(0), "Cancel", "ArchivingCutShort");
    }

    #[test]
    fn an_exiting_agent_waits_for_archiving() {
        check(
            without_candidate(shutting_down(archiving(0))),
            "Hold",
            "ShuttingDown",
        );
    }

    #[test]
    fn the_shutdown_continues_after_the_lock_is_released() {
        let (mut view, decision) = with_candidate(handing_over(archiving(59_000))).decide();
        assert_eq!(name_of(&decision.role), "Release");
        let now = Now {
            mono: Instant::from_millis(60_100),
            ..Now::default()
        };
        view.apply(
            Observation::ReleaseRefused(DcsError::OutcomeUnknown("no answer".into())),
            now,
        );
        let later = now.after(Duration::from_secs(2));
        assert_eq!(
            name_of(&decide(&view, later).role),
            "Release",
            "the outcome of the release is unknown"
        );
        view.apply(Observation::LeaderReleased, later);
        let much_later = now.after(Duration::from_secs(600));
        assert_eq!(decide(&view, much_later).role, Action::Hold);
    }

    #[test]
    fn the_shutdown_continues_without_the_dcs() {
        let case = with_candidate(handing_over(archiving(59_000)));
        let (mut view, now) = case.build();
        view.apply(Observation::DcsLost { since: now.mono }, now);
        assert_eq!(decide(&view, now).role, Action::Hold);
    }
}
