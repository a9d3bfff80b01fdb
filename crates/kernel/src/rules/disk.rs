//! The disk of the leader is full, broken or hangs. Another member takes over, if one can that has no such trouble itself; otherwise the
//! leader stays, because clients can at least read.

use crate::candidates::{ASK_AGAIN, CandidateSearch, somebody_else};
use crate::rules::{handover, release_once, start_unless_failing};
use crate::verdict::Verdict;
use crate::view::{RunningOperation, ViewUpdate};
use crate::{Action, LeaderLock, Reason, View};
use alloc::{borrow::ToOwned, vec::Vec};
use core::time::Duration;
use pgherd_types::{Candidacy, DiskUse, Instant, MemberName, Operation, PeerAnswer, StopMode};

/// Writes fail, and PostgreSQL runs: the lead is handed over in order, so nothing is lost.
pub fn refuses_writes(view: &View, now: Instant) -> Option<Verdict> {
    let timeout = view.settings.disk_stall_timeout;
    let disk = view.disks.refuses_writes(timeout, now)?;
    if view.disks.keeps_lead(now) {
        return None;
    }
    Some(match successor(view, now) {
        CandidateSearch::Asking(step) => *step,
        CandidateSearch::Able(_) => {
            handover::begin_because(view, "failover from a failed disk", now)
        }
        CandidateSearch::Nobody(why) => Verdict::hold(Reason::DiskFailedAlone { disk, why }),
    })
}

/// The disk had no room even for the shutdown checkpoint of a handover. PostgreSQL would not start again, so another member takes over
/// as after any crash. `None` if none can.
pub fn crashed_in_handover(view: &View, now: Instant) -> Option<Verdict> {
    let disk = prevents_recovery(view, now)?;
    match successor(view, now) {
        CandidateSearch::Asking(step) => Some(*step),
        CandidateSearch::Able(_) => {
            let release = release_once(view, now, None, Reason::DiskPreventsStart { disk });
            Some(release.with_update_on_release(ViewUpdate::CannotServe))
        }
        CandidateSearch::Nobody(_) => None,
    }
}

/// The postmaster outlives a checkpoint that fails, and begins crash recovery, which ends with the next such checkpoint. To pgherd that
/// looks like one long start.
pub fn recovers_in_vain(view: &View, now: Instant) -> Option<Verdict> {
    give_up_start(view, now, |reason| {
        let stop = Operation::Stop {
            mode: StopMode::Immediate,
        };
        start_unless_failing(view, now, stop, reason).with_update(ViewUpdate::ShouldStepDown)
    })
}

/// The same after a start by pgherd. That start gets the whole timeout, because it may save commits that no standby has received.
pub fn starts_in_vain(view: &View, running: &RunningOperation, now: Instant) -> Option<Verdict> {
    let starts_primary = running.operation == Operation::StartPrimary && !running.cancelled;
    if !starts_primary || now < running.since + view.settings.disk_stall_timeout {
        return None;
    }
    give_up_start(view, now, |reason| {
        Verdict::act(Action::Cancel(running.id), reason)
    })
}

fn give_up_start(
    view: &View,
    now: Instant,
    stop: impl FnOnce(Reason) -> Verdict,
) -> Option<Verdict> {
    let disk = prevents_recovery(view, now)?;
    Some(match successor(view, now) {
        CandidateSearch::Asking(step) => *step,
        CandidateSearch::Able(_) => stop(Reason::DiskPreventsStart { disk }),
        CandidateSearch::Nobody(why) => {
            Verdict::hold_until(Reason::DiskFailedAlone { disk, why }, now + ASK_AGAIN)
        }
    })
}

/// The disk that keeps this leader from starting, unless maintenance mode forbids a failover.
fn prevents_recovery(view: &View, now: Instant) -> Option<DiskUse> {
    if !view.leads(now) || view.settings.pause {
        return None;
    }
    view.disks
        .prevents_recovery(view.settings.disk_stall_timeout, now)
}

/// Nothing can be written, and PostgreSQL may hang in Linux, where not even SIGKILL ends it. So the leader key is not given up: the leader
/// only stops to renew its lease. At its end the fence ends PostgreSQL, and a process that it cannot end acknowledges nothing more. If
/// the disk is back before that, the leader goes on as if nothing had happened.
pub fn hangs(view: &View, now: Instant) -> Option<Verdict> {
    let LeaderLock::Held { until } = view.lock(now) else {
        return None;
    };
    let disk = view.disks.hangs(view.settings.disk_stall_timeout, now)?;
    let reason = Reason::DiskHangs { disk };
    // the successor may have gone since: this is the last moment in which the lease can be renewed in peace
    let last_question_at = until.minus(view.settings.ttl / 4);
    if view.disks.lets_lease_end && now < last_question_at {
        return Some(Verdict::hold_until(reason, last_question_at));
    }
    Some(match successor(view, now) {
        CandidateSearch::Asking(step) => Verdict { reason, ..*step },
        CandidateSearch::Able(_) => {
            Verdict::hold_until(reason, last_question_at.max(now + Duration::from_secs(1)))
                .with_update(ViewUpdate::LetsLeaseEnd(true))
        }
        CandidateSearch::Nobody(why) => {
            Verdict::hold_until(Reason::DiskFailedAlone { disk, why }, now + ASK_AGAIN)
                .with_update(ViewUpdate::LetsLeaseEnd(false))
        }
    })
}

/// Another member that could lead, and whose own disk is in order as far as it says.
pub(super) fn successor(view: &View, now: Instant) -> CandidateSearch {
    match somebody_else(view, now) {
        CandidateSearch::Able(able) => {
            let fit: Vec<_> = able
                .into_iter()
                .filter(|name| !is_last_resort(view, name))
                .collect();
            if fit.is_empty() {
                CandidateSearch::Nobody("the others cannot write either".to_owned())
            } else {
                CandidateSearch::Able(fit)
            }
        }
        other => other,
    }
}

fn is_last_resort(view: &View, name: &MemberName) -> bool {
    let mut reports = view.peers.iter().flat_map(|round| &round.reports);
    reports.any(|report| {
        let last_resort = |answer: &PeerAnswer| matches!(answer, PeerAnswer::Said(said) if said.candidacy == Candidacy::LastResort);
        report.name == *name && last_resort(&report.answer)
    })
}

#[cfg(test)]
mod tests {
    use crate::Observation;
    use crate::testing::*;
    use crate::view::{Handover, RunningOperation};
    use pgherd_types::*;
    use std::time::Duration;

    fn full_since(ms: u64) -> Disk {
        let error = DiskError {
            is_full: true,
            ends_writes: true,
            since: Instant::from_millis(ms),
            text: "No space left on device".to_owned(),
        };
        Disk {
            error: Some(error),
            ..Disk::default()
        }
    }

    fn silent_since(ms: u64) -> Disk {
        Disk {
            silent_since: Some(Instant::from_millis(ms)),
            ..Disk::default()
        }
    }

    fn with_room(free_bytes: u64) -> Disk {
        let room = DiskRoom {
            free_bytes,
            total_bytes: 1 << 40,
            is_short: true,
        };
        Disk {
            room: Some(room),
            ..Disk::default()
        }
    }

    fn with_disk(case: Case, disk: Disk) -> Case {
        case.with_view(|view| {
            view.settings.disk_stall_timeout = Duration::from_secs(30);
            view.disks
                .observed(vec![disk], Instant::from_millis(30_000));
        })
    }

    fn able(case: Case) -> Case {
        case.peers(vec![("b", answered(1000)), ("c", silent())])
    }

    /// They can lead, and would rather not.
    fn unfit(case: Case) -> Case {
        let last_resort = PeerSaid {
            candidacy: Candidacy::LastResort,
            ..said(1000)
        };
        case.peers(vec![("b", PeerAnswer::Said(last_resort)), ("c", silent())])
    }

    #[test]
    fn a_leader_that_cannot_write_hands_over_to_one_that_can() {
        let full = |since| with_disk(primary(), full_since(since));
        check(full(30_001), "Hold", "LeaderWithLock");
        check(full(30_000), "Probe", "LookingForSuccessor");
        let (view, decision) = able(full(30_000)).decide();
        assert_eq!(name_of(&decision.role), "Stop Fast");
        assert!(view.handover.is_some());
        let alone = check(unfit(full(30_000)), "Hold", "DiskFailedAlone");
        assert_eq!(
            alone.reason.to_string(),
            "the disk of the data directory cannot be written, and no other member can take over: the others cannot write \
             either. Repair the disk or make room"
        );
    }

    #[test]
    fn a_file_that_only_the_agent_cannot_write_changes_nothing() {
        let mut disk = full_since(1000);
        disk.error.as_mut().unwrap().ends_writes = false;
        check(with_disk(primary(), disk), "Hold", "LeaderWithLock");
    }

    #[test]
    fn after_a_handover_that_nobody_took_the_leader_stays_for_a_while() {
        let kept = |ms| {
            able(with_disk(primary(), full_since(1000)))
                .with_view(move |view| view.disks.kept_lead_at = Some(Instant::from_millis(ms)))
        };
        check(kept(59_000), "Hold", "LeaderWithLock");
    }

    #[test]
    fn a_crash_for_want_of_room_makes_way_at_once() {
        let crashed = |free_bytes| {
            able(with_disk(primary().stopped(), with_room(free_bytes)))
                .with_view(|view| view.crashed = true)
        };
        check(crashed(1 << 20), "Release", "StoppedToFailOver");
        check(
            crashed(1 << 30),
            "Start StartPrimary",
            "StartingPrimaryAfterFailure",
        );
    }

    #[test]
    fn a_leader_that_crashes_in_its_handover_is_not_started_again() {
        let crashed = |disk| {
            let handover = Handover {
                request: None,
                action: "failover",
            };
            with_disk(primary().stopped(), disk)
                .with_control(|control| control.state = postgres::ControlState::InProduction)
                .with_view(|view| view.handover = Some(handover))
        };
        check(
            able(crashed(full_since(1000))),
            "Release",
            "DiskPreventsStart",
        );
        check(
            unfit(crashed(full_since(1000))),
            "Start StartPrimary",
            "HandoverGivenUp",
        );
        check(
            able(crashed(Disk::default())),
            "Start StartPrimary",
            "HandoverGivenUp",
        );
    }

    #[test]
    fn crash_recovery_on_a_full_disk_is_ended_for_a_healthy_successor() {
        for disk in [full_since(1000), with_room(1 << 20)] {
            let recovers = |timeout_s| {
                with_disk(primary().server(Server::Starting), disk.clone()).with_view(|view| {
                    view.settings.disk_stall_timeout = Duration::from_secs(timeout_s);
                    view.starting_since = Some(Instant::from_millis(59_000));
                })
            };
            check(able(recovers(30)), "Stop Immediate", "DiskPreventsStart");
            assert!(able(recovers(30)).decide().0.should_step_down);
            check(unfit(recovers(30)), "Hold", "DiskFailedAlone");
            check(able(recovers(60)), "Hold", "StartingUntil");
            check(able(recovers(0)), "Hold", "StartingUntil");
        }
    }

    fn running_since(case: Case, operation: Operation, since_ms: u64) -> Case {
        case.with_view(|view| {
            view.operation = Some(RunningOperation {
                id: OperationId(3),
                operation,
                since: Instant::from_millis(since_ms),
                cancelled: false,
            });
        })
    }

    #[test]
    fn a_start_on_a_full_disk_is_given_up_after_the_timeout() {
        let starts = |since_ms| {
            let case = with_disk(primary().server(Server::Starting), full_since(1000));
            running_since(case, Operation::StartPrimary, since_ms)
        };
        check(able(starts(30_001)), "Hold", "OperationInProgress");
        check(able(starts(30_000)), "Cancel", "DiskPreventsStart");
        check(unfit(starts(30_000)), "Hold", "DiskFailedAlone");
        let paused = able(starts(30_000)).with_view(|view| view.settings.pause = true);
        check(paused, "Hold", "OperationInProgress");
    }

    fn renews(decision: &crate::Decision) -> bool {
        decision.upkeep.renew.is_some()
    }

    /// Its lease is to be renewed about now.
    fn hangs(since: u64) -> Case {
        with_disk(primary(), silent_since(since)).with_view(|view| {
            let old = view.lease.current.unwrap();
            let grant = LeaseGrant {
                sent_at: Instant::from_millis(45_000),
                ..old
            };
            view.lease.current = Some(grant);
            view.lease.leader = None;
            view.lease.prove(grant, Instant::from_millis(45_001));
        })
    }

    #[test]
    fn the_lease_of_a_leader_whose_disk_hangs_is_left_to_end() {
        let decision = check(hangs(30_001), "Hold", "LeaderWithLock");
        assert!(renews(&decision));
        assert!(renews(&check(hangs(30_000), "Probe", "DiskHangs")));
        assert!(!renews(&check(able(hangs(30_000)), "Hold", "DiskHangs")));
        let alone = check(unfit(hangs(30_000)), "Hold", "DiskFailedAlone");
        assert!(renews(&alone));
    }

    #[test]
    fn a_disk_that_is_back_in_time_changes_nothing() {
        let (mut view, now) = able(hangs(30_000)).build();
        let decision = crate::decide(&view, now);
        view.dispatched(&decision, now);
        assert!(view.disks.lets_lease_end && !renews(&crate::decide(&view, now)));
        view.apply(Observation::Disks(vec![Disk::default()]), now);
        let decision = crate::decide(&view, now);
        assert_eq!(decision.reason.id(), "LeaderWithLock");
        assert!(renews(&decision));
    }

    #[test]
    fn postgresql_has_time_to_answer_when_its_disk_is_back() {
        let silent = Server::Unresponsive("no answer".to_owned());
        let case = able(hangs(20_000)).server(silent);
        let (mut view, now) = case
            .with_view(|view| view.unresponsive_since = Some(Instant::from_millis(20_000)))
            .build();
        assert_eq!(crate::decide(&view, now).reason.id(), "DiskHangs");
        view.apply(Observation::Disks(vec![Disk::default()]), now);
        assert_eq!(crate::decide(&view, now).reason.id(), "Unresponsive");
    }

    #[test]
    fn an_operation_that_hangs_with_the_disk_does_not_keep_the_lease() {
        let stop = Operation::Stop {
            mode: StopMode::Immediate,
        };
        for operation in [stop, Operation::StartPrimary] {
            let case = || running_since(able(hangs(30_000)), operation.clone(), 50_000);
            assert!(!renews(&check(case(), "Hold", "DiskHangs")));
            let paused = case().with_view(|view| view.settings.pause = true);
            assert!(renews(&check(paused, "Hold", "OperationInProgress")));
        }
    }

    #[test]
    fn a_member_that_cannot_write_lets_others_lead() {
        let (view, now) = with_disk(replica(), full_since(1000)).build();
        let candidacy = crate::rules::race::candidacy(&view, now);
        assert_eq!(candidacy, Candidacy::LastResort);
    }
}
