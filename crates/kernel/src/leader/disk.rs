//! The leader's disk is full, failing or hung. The leader steps down if an eligible member has a
//! healthy disk. Otherwise it keeps the leader lock, because clients can still read.
//!
//! A process that is blocked on a hung disk does not exit on SIGKILL. The leader then cannot prove
//! that PostgreSQL has stopped, so it does not release the lock. It stops renewing the lease
//! instead:
//!
//! - No additional safety argument is needed. The fence thread and the guard process act at the
//!   usual deadline, and a killed process cannot acknowledge a commit because Linux terminates it
//!   before it returns to user space.
//! - The decision is reversible. The leader renews the lease if the disk recovers before the
//!   deadline, or if a final check shortly before the deadline finds no eligible member.
//! - Where early failover is available, the leader also resigns, so that a voter takes over without
//!   waiting for the lease.
//! - A start or stop that is blocked on the disk does not keep the lease alive.
//!
//! No decision waits for a disk. The agent's own files are written by separate threads. The
//! recorded lease grant is required only before a change of `ttl`, and releasing the lock waits at
//! most 0.5 s for it.

use crate::leader::step_down::{Cause, step_down};
use crate::state::view::RunningOperation;
use crate::verdict::Verdict;
use crate::{LeaderLock, Reason, View};
use core::time::Duration;
use pgherd_types::{DiskUse, Instant, Operation, SyncMode};

const START_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Writes fail while PostgreSQL is running. The leader hands over after a clean shutdown, so no
/// commit is lost.
pub fn refuses_writes(view: &View, now: Instant) -> Option<Verdict> {
    let disk = view.disks.refuses_writes(view.disk_timeouts(), now)?;
    if view.disks.retains_leadership(now) {
        return None;
    }
    step_down(view, Cause::WritesFail(disk), now)
}

/// The disk was too full even for the shutdown checkpoint of a handover. PostgreSQL would not start
/// again, so another member takes over as after a crash. `None` if no member can.
pub fn crashed_in_handover(view: &View, now: Instant) -> Option<Verdict> {
    await_standby_reports(view, now).or_else(|| {
        let disk = prevents_recovery(view, now)?;
        step_down(view, Cause::CrashedInHandover(disk), now)
    })
}

/// PostgreSQL has exited on a full disk, and would probably fail to start. In a synchronous mode,
/// the start is still attempted if it may preserve commits that no standby has received.
pub fn crashed(view: &View, now: Instant) -> Option<Verdict> {
    if view.settings.sync_mode() == SyncMode::Off || view.failover_keeps_all_commits() {
        return step_down(view, Cause::StoppedOnFullDisk, now);
    }
    await_standby_reports(view, now)
}

/// When to repeat a start that has failed on a full disk. If a failover can lose commits in a
/// synchronous mode, the leader keeps its lock for the whole timeout, so that space can be freed.
pub fn next_start_at(view: &View, now: Instant) -> Option<Instant> {
    let failed = view
        .ended
        .as_ref()
        .filter(|it| it.end.failure().is_some())?;
    let deadline = view.disks.filled_at? + view.settings.disk_stall_timeout;
    let is_lossy = view.settings.sync_mode() != SyncMode::Off && !view.all_commits_wait();
    (is_lossy && now < deadline).then(|| failed.at + START_RETRY_INTERVAL)
}

pub(super) fn await_standby_reports(view: &View, now: Instant) -> Option<Verdict> {
    let until = view.awaits_standby_reports(now)?;
    Some(Verdict::hold_until(Reason::LookingForSuccessor, until))
}

/// The postmaster survives a failed checkpoint and begins crash recovery, whose final checkpoint
/// fails again. The agent observes this loop as one long startup.
pub fn recovery_cannot_succeed(view: &View, now: Instant) -> Option<Verdict> {
    let disk = prevents_recovery(view, now)?;
    step_down(view, Cause::RecoveryFails(disk), now)
}

/// Like `recovery_cannot_succeed`, for a start by the agent. That start gets the full timeout,
/// because it may preserve commits that no standby has received.
pub fn start_cannot_succeed(
    view: &View,
    running: &RunningOperation,
    now: Instant,
) -> Option<Verdict> {
    let starts_primary = running.operation == Operation::StartPrimary && !running.cancelled;
    if !starts_primary || now < running.since + view.disk_timeouts().full {
        return None;
    }
    recovery_cannot_succeed(view, now)
}

/// The disk that keeps this leader from starting, unless maintenance mode forbids a failover.
fn prevents_recovery(view: &View, now: Instant) -> Option<DiskUse> {
    if !view.leads(now) || view.settings.pause {
        return None;
    }
    view.disks.prevents_recovery(view.disk_timeouts(), now)
}

/// The disk is hung, and PostgreSQL may be in uninterruptible sleep, where SIGKILL has no effect.
/// The leader therefore stops renewing its lease instead of releasing the lock. The fence kills
/// PostgreSQL at the deadline, and a killed process that has not exited yet cannot acknowledge a
/// commit. If the disk recovers earlier, the leader continues.
pub fn hangs(view: &View, now: Instant) -> Option<Verdict> {
    let LeaderLock::Held { until } = view.lock(now) else {
        return None;
    };
    let disk = view.disks.hangs(view.settings.disk_stall_timeout, now)?;

    // The successor may have failed since. Check again while there is still time to renew the
    // lease.
    let final_check_at = until.minus(view.settings.ttl / 4);
    if view.disks.lets_lease_expire && now < final_check_at {
        return Some(Verdict::hold_until(
            Reason::DiskHangs { disk },
            final_check_at,
        ));
    }
    step_down(
        view,
        Cause::DiskHangs {
            disk,
            final_check_at,
        },
        now,
    )
}

#[cfg(test)]
mod tests {
    use crate::Observation;
    use crate::state::leadership::Handover;
    use crate::state::server_history::TimedState;
    use crate::state::view::RunningOperation;
    use crate::testing::*;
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

    fn unresponsive_from(ms: u64) -> Disk {
        Disk {
            unresponsive_from: Some(Instant::from_millis(ms)),
            ..Disk::default()
        }
    }

    fn with_space(free_bytes: u64) -> Disk {
        let room = DiskSpace {
            free_bytes,
            total_bytes: 1 << 40,
            is_short: true,
        };
        Disk {
            room: Some(room),
            ..Disk::default()
        }
    }

    fn with_inodes(free: u64) -> Disk {
        let inodes = Inodes {
            free,
            total: 1 << 20,
            is_short: true,
        };
        Disk {
            inodes: Some(inodes),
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

    fn with_candidate(case: Case) -> Case {
        case.peers(vec![("b", responded(1000)), ("c", silent())])
    }

    /// The other members are candidates only as a last resort.
    fn unfit(case: Case) -> Case {
        let last_resort = PeerStatus {
            candidacy: Candidacy::LastResort,
            ..said(1000)
        };
        case.peers(vec![
            ("b", PeerResponse::Status(last_resort)),
            ("c", silent()),
        ])
    }

    #[test]
    fn a_leader_that_cannot_write_hands_over_to_one_that_can() {
        let full = |since| with_disk(primary(), full_since(since));
        check(full(30_001), "Hold", "LeaderWithLock");
        check(full(30_000), "Probe", "LookingForSuccessor");
        let (view, decision) = with_candidate(full(30_000)).decide();
        assert_eq!(name_of(&decision.role), "Stop Fast");
        assert!(view.leadership.handover().is_some());
        let alone = check(unfit(full(30_000)), "Hold", "DiskFailedAlone");
        assert!(
            matches!(&alone.reason, crate::Reason::DiskFailedAlone { disk: pgherd_types::DiskUse::Data, cause } if cause.to_string().contains("write")),
            "{:?}",
            alone.reason
        );
    }

    #[test]
    fn a_file_that_only_the_agent_cannot_write_changes_nothing() {
        let mut disk = full_since(1000);
        disk.error.as_mut().unwrap().ends_writes = false;
        check(with_disk(primary(), disk), "Hold", "LeaderWithLock");
    }

    #[test]
    fn a_failed_handover_is_not_retried_immediately() {
        let kept = |ms| {
            with_candidate(with_disk(primary(), full_since(1000))).with_view(move |view| {
                view.disks.retained_leadership_at = Some(Instant::from_millis(ms))
            })
        };
        check(kept(59_000), "Hold", "LeaderWithLock");
    }

    #[test]
    fn a_crash_on_a_full_disk_causes_an_immediate_failover() {
        let crashed = |disk| with_candidate(with_disk(primary().stopped(), disk)).with_view(crash);
        for full in [with_space(1 << 20), with_inodes(3)] {
            check(crashed(full), "Release", "StoppedToFailOver");
        }
        for short in [with_space(1 << 30), with_inodes(1000)] {
            check(
                crashed(short),
                "Start StartPrimary",
                "StartingPrimaryAfterFailure",
            );
        }
    }

    #[test]
    fn a_full_disk_skips_the_timeout_only_if_no_commit_can_be_lost() {
        let synchronous = |case: Case| {
            with_candidate(with_disk(case, full_since(58_000)))
                .with_view(|view| view.settings.sync.mode = SyncMode::On)
                .with_cluster(|cluster| {
                    cluster.sync = SyncSeen::Valid(SyncKey {
                        leader: Some("a".into()),
                        standbys: ["b".into()].into(),
                        ..SyncKey::default()
                    });
                })
        };
        let step = |case: Case| name_of(&case.decide().1.role);
        let local = |it: &mut RunningServer| it.sync.local_commits = vec![LocalCommits::Unknown];
        assert_eq!(step(synchronous(primary())), "Stop Fast");
        assert_eq!(step(synchronous(primary().with_server(local))), "Hold");

        let crashed = |change: fn(&mut MemberDoc)| {
            synchronous(primary().stopped())
                .with_view(crash)
                .with_cluster(|it| change(&mut it.members.get_mut(&"b".into()).unwrap().doc))
        };
        check(crashed(|_| {}), "Release", "StoppedToFailOver");
        let has_not_checked = crashed(|doc| doc.replication_state = Some("streaming".into()));
        check(has_not_checked, "Hold", "LookingForSuccessor");
        let has_seen_local = crashed(|doc| doc.commits_wait = false);
        assert_eq!(step(has_seen_local), "Start StartPrimary");

        let after_failed_start = |filled_ms| {
            let failure = pgherd_types::OperationEnd::Failed("no space left".into());
            let case = crashed(|doc| doc.commits_wait = false);
            let (mut view, now) = case.ended(Operation::StartPrimary, failure).build();
            view.disks.filled_at = Some(Instant::from_millis(filled_ms));
            [0, 1].map(|seconds| {
                let mono = now.mono + Duration::from_secs(seconds);
                name_of(&crate::decide(&view, pgherd_types::Now { mono, ..now }).role)
            })
        };
        assert_eq!(after_failed_start(58_000)[0], "Hold");
        assert_ne!(after_failed_start(58_000)[1], "Release");
        assert_eq!(after_failed_start(30_000), ["Release"; 2]);
    }

    #[test]
    fn a_leader_that_crashes_in_its_handover_is_not_started_again() {
        let crashed = |disk| {
            let handover = Handover::FailedDisk;
            with_disk(primary().stopped(), disk)
                .with_control(|control| control.state = postgres::ControlState::InProduction)
                .with_view(|view| view.leadership.begin_handover(handover))
        };
        check(
            with_candidate(crashed(full_since(1000))),
            "Release",
            "DiskPreventsStart",
        );
        check(
            unfit(crashed(full_since(1000))),
            "Start StartPrimary",
            "HandoverGivenUp",
        );
        check(
            with_candidate(crashed(Disk::default())),
            "Start StartPrimary",
            "HandoverGivenUp",
        );
    }

    #[test]
    fn crash_recovery_on_a_full_disk_is_aborted_for_a_healthy_successor() {
        for disk in [full_since(1000), with_space(1 << 20), with_inodes(3)] {
            let recovers = |timeout_s| {
                with_disk(primary().server(Server::Starting), disk.clone()).with_view(|view| {
                    view.settings.disk_stall_timeout = Duration::from_secs(timeout_s);
                    view.server
                        .entered(TimedState::Starting, Instant::from_millis(59_000));
                })
            };
            check(
                with_candidate(recovers(30)),
                "Stop Immediate",
                "DiskPreventsStart",
            );
            assert!(
                with_candidate(recovers(30))
                    .decide()
                    .0
                    .leadership
                    .is_aborting()
            );
            check(unfit(recovers(30)), "Hold", "DiskFailedAlone");
            check(with_candidate(recovers(60)), "Hold", "StartingUntil");
            check(with_candidate(recovers(0)), "Hold", "StartingUntil");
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
    fn a_start_on_a_full_disk_is_cancelled_after_the_timeout() {
        let starts = |since_ms| {
            let case = with_disk(primary().server(Server::Starting), full_since(1000));
            running_since(case, Operation::StartPrimary, since_ms)
        };
        check(
            with_candidate(starts(30_001)),
            "Hold",
            "OperationInProgress",
        );
        check(
            with_candidate(starts(30_000)),
            "Cancel",
            "DiskPreventsStart",
        );
        check(unfit(starts(30_000)), "Hold", "DiskFailedAlone");
        let paused = with_candidate(starts(30_000)).with_view(|view| view.settings.pause = true);
        check(paused, "Hold", "OperationInProgress");
    }

    fn renews(decision: &crate::Decision) -> bool {
        decision.upkeep.renew.is_some()
    }

    /// The lease is due for renewal.
    fn hangs(since: u64) -> Case {
        with_disk(primary(), unresponsive_from(since)).with_view(|view| {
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
    fn a_leader_with_a_hung_disk_lets_its_lease_expire() {
        let decision = check(hangs(30_001), "Hold", "LeaderWithLock");
        assert!(renews(&decision));
        assert!(renews(&check(hangs(30_000), "Probe", "DiskHangs")));
        assert!(!renews(&check(
            with_candidate(hangs(30_000)),
            "Hold",
            "DiskHangs"
        )));
        let alone = check(unfit(hangs(30_000)), "Hold", "DiskFailedAlone");
        assert!(renews(&alone));
    }

    #[test]
    fn a_disk_that_recovers_in_time_causes_no_failover() {
        let (mut view, now) = with_candidate(hangs(30_000)).build();
        let decision = crate::decide(&view, now);
        view.dispatched(&decision, now);
        assert!(view.disks.lets_lease_expire && !renews(&crate::decide(&view, now)));
        view.apply(Observation::Disks(vec![Disk::default()]), now);
        let decision = crate::decide(&view, now);
        assert_eq!(decision.reason.id(), "LeaderWithLock");
        assert!(renews(&decision));
    }

    #[test]
    fn postgresql_has_time_to_respond_after_its_disk_recovers() {
        let unresponsive = Server::Unresponsive("timeout".into());
        let case = with_candidate(hangs(20_000)).server(unresponsive);
        let (mut view, now) = case.since(20_000).build();
        assert_eq!(crate::decide(&view, now).reason.id(), "DiskHangs");
        view.apply(Observation::Disks(vec![Disk::default()]), now);
        assert_eq!(crate::decide(&view, now).reason.id(), "Unresponsive");
    }

    #[test]
    fn an_operation_that_hangs_with_the_disk_does_not_keep_the_lease() {
        let stop = Operation::IMMEDIATE_STOP;
        for operation in [stop, Operation::StartPrimary] {
            let case = || running_since(with_candidate(hangs(30_000)), operation.clone(), 50_000);
            assert!(!renews(&check(case(), "Hold", "DiskHangs")));
            let paused = case().with_view(|view| view.settings.pause = true);
            assert!(renews(&check(paused, "Hold", "OperationInProgress")));
        }
    }

    #[test]
    fn a_full_standby_is_a_last_resort_at_once_only_in_a_synchronous_mode() {
        let candidacy = |mode| {
            let case = with_disk(replica(), full_since(60_000));
            let (view, now) = case.with_view(|v| v.settings.sync.mode = mode).build();
            crate::election::ranking::recent_candidacy(&view, now.mono)
        };
        assert_eq!(candidacy(pgherd_types::SyncMode::On), Candidacy::LastResort);
        assert_eq!(candidacy(pgherd_types::SyncMode::Off), Candidacy::Runs);
    }

    #[test]
    fn a_member_that_cannot_write_is_a_candidate_of_last_resort() {
        let (view, now) = with_disk(replica(), full_since(1000)).build();
        let candidacy = crate::election::race::candidacy(&view, now);
        assert_eq!(candidacy, Candidacy::LastResort);
    }
}
