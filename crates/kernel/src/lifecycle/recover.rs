//! PostgreSQL is stopped, and its data directory belongs to this cluster.
//!
//! The agent starts PostgreSQL as follows:
//!
//! - As a primary, only if it holds the lock and no newer timeline has been reserved or recorded,
//!   which proves that no other member was promoted. An agent that has not seen this primary
//!   running first checks that the directory has not lost WAL, as it would after a restore from a
//!   disk snapshot.
//! - Not at all, if another member is the leader and the directory may have diverged.
//! - As a standby otherwise. If it holds the lock, it then promotes the server to a new timeline.
//!
//! A standby has no upstream server while the cluster has no leader, and keeps following the last
//! known leader while etcd is unreachable. A member that has just handed over waits 1 s for its
//! successor before it starts.
//!
//! A requested restart is a stop followed by these rules, so an agent that dies between the two
//! needs no special recovery.

use crate::leader::step_down::{Cause, step_down};
use crate::leader::{disk, handover, slow_recovery, stale_data};
use crate::lineage::timelines::may_resume;
use crate::lineage::{Evidence, Lineage, classify};
use crate::replica::diverged::{diverged, duplicate, half_rewound};
use crate::replica::follow::copy_slots;
use crate::replica::{compare_wal, upstream};
use crate::state::crash_recovery::CRASH_WINDOW;
use crate::state::update::ViewUpdate;
use crate::steps::{
    acquire_once, failed, reacquire, release_once, start_unless_failing, write_once,
};
use crate::verdict::Verdict;
use crate::{LeaderLock, Reason, View, early, slots, standby_cluster};
use alloc::borrow::ToOwned;
use core::time::Duration;
use pgherd_types::postgres::ControlState;
use pgherd_types::{
    Cluster, ControlData, DcsWrite, Initialize, Instant, LeaderKey, Member, Operation,
    OperationEnd, SyncNames, SyncWrite, Upstream, err,
};

/// How long this node waits for a successor after releasing the lock.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(1);
/// A primary that crashes this often within `CRASH_WINDOW` steps down.
const CRASHES_MAX: usize = 3;

/// The next step for a stopped server.
pub fn down(view: &View, cluster: &Cluster, control: &ControlData, now: Instant) -> Verdict {
    if control.rewind_interrupted {
        return half_rewound(view, cluster, control, now);
    }
    if control.has_duplicate_timeline
        && let Some(verdict) = duplicate(view, cluster, control, now)
    {
        return verdict;
    }
    if let (LeaderLock::NotHeld, Some(verdict)) = (
        view.lock(now),
        standby_cluster::rewind_if_diverged(view, now),
    ) {
        return verdict;
    }
    match view.lock(now) {
        LeaderLock::Held { .. } => with_lock(view, cluster, control, now),
        LeaderLock::KeyMissing { .. } => reacquire(view, now),
        // Even a read-only server would show commits that a successor may not have.
        LeaderLock::NotHeld
            if view.dcs_lost_since.is_some() && view.unreplicated.are_stranded() =>
        {
            Verdict::hold(Reason::Isolated)
        }
        LeaderLock::NotHeld if view.dcs_lost_since.is_some() => {
            without_dcs(view, cluster, control, now)
        }
        LeaderLock::NotHeld if view.key_is_ours() => Verdict::hold(Reason::AwaitingProof),
        LeaderLock::NotHeld => match &cluster.leader {
            None if just_bootstrapped(view, cluster, control) => {
                acquire_once(view, now, Reason::Acquiring)
            }
            None => start_without_leader(view, control, now),
            Some(leader) if leader.name == view.me.name => start_without_upstream(view, now),
            Some(leader) => rejoin(view, cluster, leader, control, now),
        },
    }
}

/// This node holds the lock. It starts as the primary if that can neither fork the timeline nor
/// expose unreplicated commits, and otherwise starts as a standby and is promoted.
fn with_lock(view: &View, cluster: &Cluster, control: &ControlData, now: Instant) -> Verdict {
    let start_cancelled = view.ended.as_ref().is_some_and(|e| {
        e.operation == Operation::StartPrimary && e.end == OperationEnd::Cancelled
    });
    let starts = |o: &Operation| {
        matches!(
            o,
            Operation::StartPrimary | Operation::StartReplica { .. } | Operation::Promote { .. }
        )
    };
    let has_failed = start_cancelled || failed(view, starts);
    if has_failed && !early::replaces_recovery(view, now) {
        let cause = view
            .last_failure()
            .unwrap_or(&err!("startup timed out"))
            .to_owned();
        match disk::next_start_at(view, now) {
            None => {
                return release_once(view, now, None, Reason::StartFailedReleasing { cause })
                    .with_update_on_release(ViewUpdate::CannotServe);
            }
            Some(at) if now < at => {
                let reason = Reason::WaitingBeforeRetry {
                    what: Operation::StartPrimary.description(),
                    failures: view.ended.as_ref().map_or(0, |it| it.failures),
                    cause,
                };
                return Verdict::hold_until(reason, at);
            }
            Some(_) => {}
        }
    }
    if view.settings.standby_cluster.is_some() {
        return standby_cluster::down_with_lock(view, cluster, control, now);
    }
    if let Some(verdict) = handover::advance(view, now) {
        return verdict;
    }
    if let Some(verdict) = fail_over(view, now).filter(|_| !view.settings.pause) {
        return verdict;
    }
    let has_stranded_commits = view.unreplicated.are_stranded();
    let is_isolated = view.dcs_lost_since.is_some();
    if early::awaits_confirmation(view, now) || (has_stranded_commits && is_isolated) {
        return Verdict::hold(if is_isolated {
            Reason::Isolated
        } else {
            Reason::AwaitingProof
        });
    }
    let is_demoted = view.early_demotion_at().is_some_and(|at| at <= now);
    // The standbys stay eligible until crash recovery has succeeded. Maintenance mode does not
    // promote.
    let needs_promotion =
        has_stranded_commits && !control.state.is_shut_down() && !view.settings.pause;
    if may_resume(cluster, control) && !is_demoted && !needs_promotion {
        if let Some(verdict) = stale_data::before_start(view, cluster, control, now) {
            return verdict;
        }
        if has_stranded_commits {
            return clear_sync_key(view, cluster, now);
        }
        let reason = if view.server.has_crashed() {
            Reason::StartingPrimaryAfterFailure
        } else {
            Reason::StartingPrimary
        };
        return Verdict::start(view, now, Operation::StartPrimary, reason);
    }
    Verdict::start(
        view,
        now,
        Operation::StartReplica { upstream: None },
        Reason::StartingReadOnlyWithLock,
    )
}

fn clear_sync_key(view: &View, cluster: &Cluster, now: Instant) -> Verdict {
    let write = SyncWrite {
        leader: view.me.name.clone(),
        quorum: 0,
        standbys: SyncNames::new(),
        seen: cluster.sync.revision(),
    };
    write_once(view, now, DcsWrite::Sync(write), Reason::ClearingSyncKey)
}

/// A primary that should not be restarted, keeps crashing or would recover slowly releases the lock
/// if another member is eligible.
fn fail_over(view: &View, now: Instant) -> Option<Verdict> {
    if view.watchdog_failed {
        return Some(release_once(
            view,
            now,
            None,
            Reason::WatchdogLostWhileLeading,
        ));
    }
    if view.leadership.is_aborting()
        && let Some(verdict) = step_down(view, Cause::Requested, now)
    {
        return Some(verdict);
    }
    let restart_disabled =
        view.server.has_crashed() && view.settings.primary_start_timeout == Some(Duration::ZERO);
    let recent = view
        .server
        .crashes()
        .iter()
        .filter(|at| now < **at + CRASH_WINDOW)
        .count();
    let crash_loop =
        view.server.has_crashed() && recent >= CRASHES_MAX && !view.must_spare_last_standby();
    let lacks_space = view.server.has_crashed()
        && view.disks.lacks_space()
        && !view.settings.disk_stall_timeout.is_zero();
    let must_step_down = view.leadership.is_aborting() || restart_disabled || crash_loop;
    if lacks_space && must_step_down {
        step_down(view, Cause::StoppedOnFullDisk, now)
    } else if lacks_space {
        disk::crashed(view, now)
    } else if must_step_down {
        step_down(view, Cause::Stopped, now)
    } else {
        slow_recovery::fail_over(view, now)
    }
}

/// Only after a bootstrap by this process may the lock be acquired before PostgreSQL has been seen
/// running.
fn just_bootstrapped(view: &View, cluster: &Cluster, control: &ControlData) -> bool {
    let done = view
        .ended
        .as_ref()
        .is_some_and(|e| e.operation == Operation::Bootstrap && e.end == OperationEnd::Done);
    done && cluster.initialize == Some(Initialize::Done(control.system_id))
}

/// Starts a standby without an upstream in this cluster. In a standby cluster it follows the remote
/// primary.
fn start_without_upstream(view: &View, now: Instant) -> Verdict {
    start_standby(view, view.remote(), now)
}

fn start_standby(view: &View, upstream: Option<Upstream>, now: Instant) -> Verdict {
    let start = Operation::StartReplica { upstream };
    start_unless_failing(view, now, start, Reason::StartingAsSecondary)
}

/// Without the DCS, a standby follows the last known leader. A data directory that may have
/// diverged from that leader starts without an upstream.
fn without_dcs(view: &View, cluster: &Cluster, control: &ControlData, now: Instant) -> Verdict {
    let may_follow =
        |leader: &&Member| match classify(cluster, Evidence::Stopped(view, control, leader)) {
            Lineage::Current | Lineage::LacksWal(_) => true,
            Lineage::Unknown(_) => control.standby_signal,
            Lineage::Diverged(_) | Lineage::Superseded(..) => false,
        };
    let last_known = || {
        upstream::wanted(view, cluster)
            .filter(|_| cluster.leader_member().is_some_and(|it| may_follow(&it)))
    };
    let upstream = view.remote().or_else(last_known);
    start_standby(view, upstream, now)
}

/// The cluster has no leader. A node that has just handed over waits briefly, so that it does not
/// compete with its successor and can start as its standby. If no successor appears, it starts
/// anyway, because the election needs it. A crashed primary starts immediately, which is the
/// fastest way to determine its WAL position.
fn start_without_leader(view: &View, control: &ControlData, now: Instant) -> Verdict {
    let until = view
        .leadership
        .stepped_down_at()
        .map(|at| at + SUCCESSOR_TIMEOUT)
        .filter(|until| now < *until);
    match until.filter(|_| control.state == ControlState::ShutDown) {
        Some(until) => Verdict::hold_until(Reason::AwaitingSuccessor, until),
        None => start_without_upstream(view, now),
    }
}

/// Another member is the leader. A former primary is started only once it is known not to have
/// diverged.
fn rejoin(
    view: &View,
    cluster: &Cluster,
    leader: &LeaderKey,
    control: &ControlData,
    now: Instant,
) -> Verdict {
    let Some(member) = cluster.members.get(&leader.name) else {
        let (expires, leader) = (leader.lease.is_some(), leader.name.clone());
        return Verdict::hold(match expires {
            true => Reason::LeaderKeyWithoutMember { leader },
            false => Reason::LeaderKeyWithoutLease { leader },
        });
    };
    let lineage = classify(cluster, Evidence::Stopped(view, control, member));
    if let Some(verdict) = compare_wal::if_needed(view, cluster, member, &lineage, now) {
        return verdict;
    }
    match lineage {
        Lineage::Diverged(found) => diverged(view, cluster, member, control, found, now),
        Lineage::Unknown(cause) if !control.standby_signal => {
            standby_cluster::former_primary(view, now)
                .unwrap_or_else(|| Verdict::hold(Reason::DivergenceUnknown { cause }))
        }
        _ => {
            let upstream = member.upstream();
            let copy = upstream
                .as_ref()
                .and_then(|from| slots::copy::before_start(view, cluster, control, from));
            if let Some(copy) = copy {
                return copy_slots(view, copy, now);
            }
            start_standby(view, upstream, now)
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Action;
    use crate::state::server_history::ServedAs;
    use crate::testing::*;
    use pgherd_types::postgres::ControlState;
    use pgherd_types::{
        ControlData, DataDirectory, Instant, LeaseId, Lsn, Operation, OperationEnd, PostgresState,
        Role, Server, Timeline,
    };
    use std::time::Duration;

    /// A stopped former primary whose WAL ends at `end`.
    fn former_primary(switch: u64, end: Option<u64>) -> Case {
        promoted_elsewhere(
            primary()
                .stopped()
                .with_control(|c| c.wal_end = end.map(Lsn)),
            switch,
        )
    }

    #[test]
    fn a_crashed_primary_with_the_lock_starts_on_its_timeline() {
        let crashed = primary().stopped().with_view(crash);
        check(crashed, "Start StartPrimary", "StartingPrimaryAfterFailure");
        check(primary().stopped(), "Start StartPrimary", "StartingPrimary");
    }

    #[test]
    fn only_a_leader_key_that_never_expires_needs_an_operator() {
        let led_by_ghost = |lease| replica().stopped().led_by("ghost", lease);
        let expiring = led_by_ghost(Some(LeaseId::new(5)));
        check(expiring, "Hold", "LeaderKeyWithoutMember");
        check(led_by_ghost(None), "Hold", "LeaderKeyWithoutLease");
    }

    #[test]
    fn a_primary_starts_as_a_standby_once_a_newer_timeline_is_known() {
        let case = primary()
            .stopped()
            .with_cluster(|c| c.timeline_reserved = Some(Timeline(2)));
        check(case, "Start StartReplica", "StartingReadOnlyWithLock");
        let case = primary()
            .stopped()
            .with_control(|c| c.standby_signal = true);
        check(case, "Start StartReplica", "StartingReadOnlyWithLock");
    }

    #[test]
    fn a_leader_that_cannot_start_releases_the_lock() {
        let failed = OperationEnd::Failed("no space left".into());
        check(
            primary().stopped().ended(Operation::StartPrimary, failed),
            "Release",
            "StartFailedReleasing",
        );
    }

    #[test]
    fn without_a_leader_it_starts_read_only() {
        check(
            replica().unlocked().stopped(),
            "Start StartReplica",
            "StartingAsSecondary",
        );
        check(
            primary()
                .stopped()
                .with_view(|v| v.lease.leader = None)
                .unlocked(),
            "Start StartReplica",
            "StartingAsSecondary",
        );
    }

    #[test]
    fn an_unverified_lock_delays_the_start_unless_the_dcs_is_unreachable() {
        let unproven = || primary().stopped().with_view(|v| v.lease.leader = None);
        check(unproven(), "Hold", "AwaitingProof");
        let (mut view, now) = unproven().build();
        view.apply(crate::Observation::DcsLost { since: now.mono }, now);
        assert_eq!(
            name_of(&crate::decide(&view, now).role),
            "Start StartReplica"
        );
    }

    #[test]
    fn without_the_dcs_a_standby_follows_the_last_known_leader() {
        let upstream = |case: Case| {
            let (mut view, now) = case.build();
            view.apply(crate::Observation::DcsLost { since: now.mono }, now);
            match crate::decide(&view, now).role {
                Action::Start {
                    operation: Operation::StartReplica { upstream },
                    ..
                } => upstream.map(|u| u.member.0),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(upstream(replica().stopped()).as_deref(), Some("b"));
        assert_eq!(upstream(replica().unlocked().stopped()), None);
        assert_eq!(
            upstream(former_primary(1000, Some(1000))).as_deref(),
            Some("b")
        );
        assert_eq!(
            upstream(former_primary(1000, Some(1001))),
            None,
            "it has diverged"
        );
    }

    #[test]
    fn failed_starts_are_retried_with_a_backoff() {
        let failed = OperationEnd::Failed("port in use".into());
        let case = replica()
            .stopped()
            .ended(Operation::StartReplica { upstream: None }, failed);
        check(case, "Hold", "WaitingBeforeRetry");
    }

    #[test]
    fn a_former_primary_rejoins_only_when_all_its_wal_is_on_the_leaders_history() {
        check(
            former_primary(1000, Some(1000)),
            "Start StartReplica",
            "StartingAsSecondary",
        );
        check(former_primary(1000, Some(1001)), "Hold", "Diverged");
        check(former_primary(1000, None), "Hold", "DivergenceUnknown");
    }

    #[test]
    fn a_timeline_that_the_leader_never_had_is_a_divergence() {
        let skipped = |theirs: Option<&str>| {
            let theirs = theirs.map(str::to_owned);
            former_primary(1000, Some(1200))
                .with_control(|c| c.checkpoint_timeline = Timeline(2))
                .with_cluster(move |c| {
                    let leader = c.members.get_mut(&"b".into()).unwrap();
                    (leader.doc.timeline, leader.doc.pgherd) = (Some(Timeline(3)), theirs);
                })
        };
        let with_commit = compared(skipped(Some("0.1.0")), Default::default());
        check(with_commit, "Hold", "Diverged");
        check(skipped(None), "Hold", "DivergenceUnknown");
    }

    #[test]
    fn with_a_zero_start_timeout_a_crashed_primary_steps_down_if_there_is_a_candidate() {
        let crashed = || primary().stopped().with_view(crash);
        let never = |case: Case| {
            case.with_view(|v| v.settings.primary_start_timeout = Some(Duration::ZERO))
        };
        let with_candidate = |case: Case| case.peers(vec![("b", responded(1000)), ("c", silent())]);
        let without_candidate = |case: Case| case.peers(vec![("b", silent()), ("c", silent())]);
        check(never(crashed()), "Probe", "LookingForSuccessor");
        check(
            with_candidate(never(crashed())),
            "Release",
            "StoppedToFailOver",
        );
        check(
            without_candidate(never(crashed())),
            "Start StartPrimary",
            "StartingPrimaryAfterFailure",
        );
        check(
            with_candidate(never(primary().stopped())),
            "Start StartPrimary",
            "StartingPrimary",
        );
    }

    #[test]
    fn a_crash_observed_in_several_steps_is_counted_once() {
        let (mut view, now) = primary().build();
        let at = |ms| now.at_ms(ms);
        let state = view.postgres.get().unwrap().as_ref().clone();
        for (ms, server) in [
            (60_100, Server::Starting),
            (60_200, Server::Orphaned),
            (60_300, Server::Stopped),
        ] {
            let observed_at = Instant::from_millis(ms);
            let state = PostgresState {
                observed_at,
                server,
                ..state.clone()
            };
            view.apply(
                crate::Observation::Postgres(std::sync::Arc::new(state)),
                at(ms),
            );
        }
        assert!(view.server.has_crashed());
        assert_eq!(view.server.crashes(), [Instant::from_millis(60_200)]);
    }

    #[test]
    fn a_clean_external_shutdown_is_not_a_crash() {
        for (state, crashes) in [(ControlState::ShutDown, 0), (ControlState::InProduction, 1)] {
            let (mut view, now) = primary().build();
            let control = ControlData { state, ..control() };
            let (data, observed_at) = (
                DataDirectory::Present(control),
                Instant::from_millis(60_100),
            );
            let stopped = view.postgres.get().unwrap().as_ref().clone();
            let stopped = PostgresState {
                observed_at,
                data,
                server: Server::Stopped,
                ..stopped
            };
            view.apply(
                crate::Observation::Postgres(std::sync::Arc::new(stopped)),
                now,
            );
            assert_eq!(
                (view.server.has_crashed(), view.server.crashes().len()),
                (crashes > 0, crashes)
            );
            assert_eq!(
                crate::report::member::phase(&view).as_str(),
                if crashes > 0 { "crashed" } else { "stopped" }
            );
        }
    }

    #[test]
    fn a_failed_start_is_forgotten_once_the_server_was_started_externally() {
        let failed = OperationEnd::Failed("it is running already".into());
        let (mut view, now) = primary().ended(Operation::StartPrimary, failed).build();
        let stopped = PostgresState {
            server: Server::Stopped,
            ..view.postgres.get().unwrap().as_ref().clone()
        };
        view.apply(
            crate::Observation::Postgres(std::sync::Arc::new(stopped)),
            now,
        );
        assert_eq!(
            name_of(&crate::decide(&view, now).role),
            "Start StartPrimary"
        );
    }

    #[test]
    fn a_primary_that_keeps_crashing_steps_down() {
        let crashed = |times: &[u64]| {
            let case = primary().stopped().with_view(|v| {
                for ms in times {
                    v.server
                        .crashed(ServedAs::Primary, Instant::from_millis(*ms));
                }
            });
            case.peers(vec![("b", responded(1000)), ("c", silent())])
        };
        check(
            crashed(&[20_000, 60_000]),
            "Start StartPrimary",
            "StartingPrimaryAfterFailure",
        );
        check(
            crashed(&[20_000, 40_000, 60_000]),
            "Release",
            "StoppedToFailOver",
        );
    }

    #[test]
    fn it_waits_for_the_leader_to_finish_its_promotion() {
        let case =
            former_primary(1000, Some(1000)).with_member("b", |doc| doc.role = Some(Role::Replica));
        check(case, "Hold", "DivergenceUnknown");
        let case = former_primary(1000, Some(1000)).with_cluster(|c| c.history = None);
        check(case, "Hold", "DivergenceUnknown");
    }

    #[test]
    fn nothing_is_started_under_a_leader_without_a_member() {
        check(
            replica().stopped().led_by("ghost", Some(LeaseId::new(5))),
            "Hold",
            "LeaderKeyWithoutMember",
        );
    }

    #[test]
    fn repeated_crashes_do_not_use_up_the_last_standby() {
        let crashing = || {
            let mut case = primary()
                .with_sync_standbys(pgherd_types::SyncMode::On, 0, &["b"])
                .stopped();
            for _ in 0..3 {
                crash(&mut case.view);
                case.view.crash_recovery.observed(&primary().postgres);
                case.view.crash_recovery.observed(&case.postgres);
            }
            case.peers(vec![("b", responded(1000)), ("c", responded(1000))])
        };
        check(crashing(), "Release", "StoppedToFailOver");
        let rewinding = crashing().with_member("c", |doc| doc.state = "stopped".into());
        check(
            rewinding,
            "Start StartPrimary",
            "StartingPrimaryAfterFailure",
        );
    }
}
