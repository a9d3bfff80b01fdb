//! Maintenance mode: PostgreSQL is not started, stopped, promoted or demoted automatically. A
//! primary keeps the leader lock, or acquires it if it is free. Operator requests (a switchover to
//! a named candidate, a restart, a reinitialization) run to completion, until PostgreSQL is running
//! again.
//!
//! The fence is disarmed for a server that is already a primary. A marker in the state directory
//! preserves this while no agent runs. A promotion still requires the lock and runs under the
//! fence.
//!
//! When the mode ends, the fence is armed immediately. A primary without the lock has 2 s to
//! acquire it, provided that there is no other leader and no member has been promoted since.
//! Otherwise it is stopped. No other member is promoted while that primary may still be in the mode
//! (`election::unfenced_members`).
//!
//! Fencing a paused primary when another member holds the lock was rejected: it would stop the
//! primary in exactly the situations for which the mode exists, such as restoring the DCS from a
//! backup.

use crate::election::race;
use crate::leader::{deadline, lead};
use crate::lifecycle::recover;
use crate::lineage::timelines::{may_resume, requires_election};
use crate::replica::upstream;
use crate::state::operator_requests::PendingRequest;
use crate::state::server_history::TimedState;
use crate::steps::{acquire_once, follow_leader, reacquire, release_once};
use crate::verdict::Verdict;
use crate::{LeaderLock, Reason, View, standby_cluster};
use pgherd_types::{
    Cluster, ControlData, Error, Initialize, Instant, Now, PostgresState, RunningServer, Server,
    StatusKey, err,
};

/// The next step in maintenance mode.
pub fn paused(view: &View, cluster: &Cluster, postgres: &PostgresState, now: Now) -> Verdict {
    let at = now.mono;
    let Some(control) = postgres.control() else {
        return without_data(view, at);
    };
    if let Some(verdict) = foreign(view, cluster, control, at) {
        return verdict;
    }
    match &postgres.server {
        Server::Stopped | Server::Orphaned => stopped(view, cluster, control, at),
        Server::Starting | Server::Stopping | Server::Archiving | Server::Unresponsive(_) => {
            deadline::enforce(view, hold(view, err!("PostgreSQL is not responding")), at)
        }
        Server::WarmStandby(running) => standby(view, cluster, running, now),
        Server::Running(running) | Server::Refusing(running) if running.in_recovery => {
            standby(view, cluster, running, now)
        }
        Server::Running(running) | Server::Refusing(running) => {
            primary(view, cluster, control, running, now)
        }
    }
}

fn hold(view: &View, what: Error) -> Verdict {
    Verdict::hold(Reason::Paused {
        what,
        me: view.me.name.clone(),
    })
}

fn owns_lock(view: &View, now: Instant) -> bool {
    view.leads(now) || view.key_is_ours()
}

fn without_data(view: &View, now: Instant) -> Verdict {
    if owns_lock(view, now) {
        return release_once(view, now, None, Reason::DataEmptyWhileLeading);
    }
    hold(view, err!("running with empty data directory"))
}

fn foreign(view: &View, cluster: &Cluster, control: &ControlData, now: Instant) -> Option<Verdict> {
    let Some(Initialize::Done(key)) = &cluster.initialize else {
        return None;
    };
    if *key == control.system_id {
        return None;
    }
    let reason = Reason::ForeignData {
        ours: control.system_id,
        key: *key,
    };
    Some(if owns_lock(view, now) {
        release_once(view, now, None, reason)
    } else {
        Verdict::hold(reason)
    })
}

/// A manually stopped server stays stopped. The lock is kept for `loop_wait`, in case the stop is
/// part of `pg_ctl restart`.
fn stopped(view: &View, cluster: &Cluster, control: &ControlData, now: Instant) -> Verdict {
    if view.operator.start_is_owed() {
        return start_again(view, cluster, control, now);
    }
    let reason = hold(view, err!("postgres is not running"));
    if !owns_lock(view, now) {
        return reason;
    }
    let until = view.server.since(TimedState::Stopped).unwrap_or(now) + view.settings.loop_wait;
    if now < until && !view.leadership.is_aborting() {
        return reason.again_by(until);
    }
    let status = cluster.status.is_unfenced.then(|| StatusKey {
        is_unfenced: false,
        ..cluster.status.clone()
    });
    release_once(view, now, status, Reason::ReleasedBecauseStopped)
}

/// Starts PostgreSQL to complete an operator's request. A manually stopped primary has lost the
/// lock and reacquires it first, unless another member has been promoted since.
fn start_again(view: &View, cluster: &Cluster, control: &ControlData, now: Instant) -> Verdict {
    let restarts = matches!(
        view.operator.pending(),
        Some(PendingRequest::Restart { failed: None, .. })
    );
    let lost_key = view.lock(now) == LeaderLock::NotHeld && !view.key_is_ours();
    if restarts && lost_key && may_resume(cluster, control) {
        if view.dcs_lost_since.is_some() {
            return Verdict::hold(Reason::DcsNotAccessible);
        }
        if is_registered(cluster, control)
            && cluster.leader.is_none()
            && !requires_election(view, cluster, control.wal_timeline())
        {
            return acquire_once(view, now, Reason::Acquiring);
        }
    }
    recover::down(view, cluster, control, now)
}

fn is_registered(cluster: &Cluster, control: &ControlData) -> bool {
    match &cluster.initialize {
        None => true,
        Some(Initialize::Done(key)) => *key == control.system_id,
        Some(Initialize::InProgress { .. } | Initialize::Garbage) => false,
    }
}

fn primary(
    view: &View,
    cluster: &Cluster,
    control: &ControlData,
    running: &RunningServer,
    now: Now,
) -> Verdict {
    let ours = is_registered(cluster, control);
    match view.lock(now.mono) {
        LeaderLock::Held { .. } | LeaderLock::NotHeld if view.dcs_lost_since.is_some() => hold(
            view,
            err!("DCS is not accessible; continuing to run as primary"),
        ),
        LeaderLock::Held { .. } => lead::leading(view, cluster, running, now),
        LeaderLock::KeyMissing { .. } => reacquire(view, now.mono),
        LeaderLock::NotHeld if view.key_is_ours() => Verdict::hold(Reason::AwaitingProof),
        LeaderLock::NotHeld
            if requires_election(
                view,
                cluster,
                running.timeline.unwrap_or(control.wal_timeline()),
            ) =>
        {
            hold(
                view,
                err!(
                    "running as primary without the lock, because another database may be ahead \
                     after the recovery of the store",
                    hint = "pgherd resume stops this server and holds an election"
                ),
            )
        }
        LeaderLock::NotHeld
            if ours
                && (cluster.leader.is_none() || cluster.has_unleased_leader_key(&view.me.name)) =>
        {
            acquire_once(view, now.mono, Reason::Acquiring)
        }
        LeaderLock::NotHeld => hold(view, err!("continue to run as primary without lock")),
    }
}

fn standby(view: &View, cluster: &Cluster, running: &RunningServer, at: Now) -> Verdict {
    let now = at.mono;
    let named = cluster
        .manual()
        .filter(|key| key.schedule.is_none())
        .and_then(|key| key.candidate.as_ref());
    let wanted = named == Some(&view.me.name) && view.me.tags.allows_promotion();
    let promotes = view.settings.standby_cluster.is_none();
    match view.lock(now) {
        LeaderLock::Held { .. }
            if promotes && (wanted || view.leadership.reservation().is_some()) =>
        {
            lead::elected(view, cluster, running, now)
        }
        LeaderLock::Held { .. } if view.settings.standby_cluster.is_some() => {
            standby_cluster::follow_remote(view, running, now)
        }
        LeaderLock::Held { .. } => release_once(view, now, None, Reason::ReleasedBecauseStandby),
        LeaderLock::KeyMissing { .. } => hold(view, err!("no action")),
        LeaderLock::NotHeld if view.dcs_lost_since.is_some() => {
            Verdict::hold(Reason::DcsNotAccessible)
        }
        // If the leader crashed before it handed over, the candidate of a switchover must still win
        // the election, or WAL on other members could be lost.
        LeaderLock::NotHeld if cluster.leader.is_none() && wanted => {
            race::race(view, cluster, running, at)
        }
        LeaderLock::NotHeld if cluster.leader.is_none() => hold(view, err!("no action")),
        LeaderLock::NotHeld => match upstream::wanted(view, cluster) {
            // The other recovery parameters are left to the operator.
            Some(upstream) if !running.follows(&upstream) => follow_leader(view, now, upstream),
            _ => hold(view, err!("no action")),
        },
    }
}

#[cfg(test)]
mod tests {
    use crate::state::server_history::TimedState;
    use crate::testing::*;
    use crate::{Observation, invariants};
    use pgherd_types::{Revision, *};

    fn paused(case: Case) -> Case {
        case.with_view(|v| v.settings.pause = true)
    }
    fn without_lock(case: Case) -> Case {
        case.with_view(|v| v.lease.leader = None)
    }
    fn failover_to(case: Case, name: &str) -> Case {
        let candidate = Some(name.into());
        case.with_cluster(|c| {
            c.failover = Some(FailoverKey {
                mod_revision: Revision::new(3),
                candidate,
                ..FailoverKey::default()
            })
        })
    }

    #[test]
    fn the_candidate_of_a_switchover_without_a_leader_is_compared_with_the_others() {
        let switchover_requested = |case: Case| {
            failover_to(case, "a")
                .with_cluster(|c| c.failover.as_mut().unwrap().leader = Some("b".into()))
        };
        check(
            paused(failover_to(replica(), "a").unlocked()),
            "Acquire",
            "Acquiring",
        );
        check(
            paused(switchover_requested(replica()).unlocked()),
            "Probe",
            "AskingPeers",
        );
        let ahead = |case: Case| case.peers(vec![("b", silent()), ("c", responded(2000))]);
        check(
            ahead(paused(switchover_requested(replica()).unlocked())),
            "Hold",
            "PeerAhead",
        );
    }

    #[test]
    fn a_primary_continues_with_or_without_the_lock_and_acquires_a_free_lock() {
        check(paused(primary()), "Hold", "LeaderWithLock");
        check(
            paused(without_lock(primary()).led_by("b", Some(LeaseId::new(99)))),
            "Hold",
            "Paused",
        );
        check(
            paused(without_lock(primary()).unlocked()),
            "Acquire",
            "Acquiring",
        );
        check(
            paused(
                without_lock(primary())
                    .unlocked()
                    .with_cluster(|c| c.initialize = Some(Initialize::Done(SystemId(1)))),
            ),
            "Hold",
            "ForeignData",
        );
        check(
            paused(primary().unlocked()),
            "Acquire",
            "TakingVanishedKeyAgain",
        );
    }

    #[test]
    fn the_fence_is_disarmed_until_maintenance_mode_ends() {
        let (mut view, now) =
            paused(without_lock(primary()).led_by("b", Some(LeaseId::new(99)))).build();
        assert_eq!(view.fence_order(now.mono), FenceOrder::Disarmed);
        view.apply(Observation::Settings(Settings::default()), now);
        assert!(matches!(
            view.fence_order(now.mono),
            FenceOrder::Armed { .. }
        ));
        let decision = crate::decide(&view, now);
        assert_eq!(name_of(&decision.role), "Stop Immediate");
        assert_eq!(invariants::check(&view, &decision, now), Ok(()));
    }

    #[test]
    fn a_dcs_outage_neither_demotes_the_primary_nor_announces_a_demotion() {
        for demote_early in [false, true] {
            let (mut view, now) = paused(primary()).build();
            view.settings.dcs_outage_demote_early = demote_early;
            view.apply(Observation::DcsLost { since: now.mono }, now);
            // The lease expires during these 600 seconds.
            for seconds in 0..=600 {
                let later = now.after(std::time::Duration::from_secs(seconds));
                let decision = crate::decide(&view, later);
                assert_eq!(
                    (name_of(&decision.role).as_str(), decision.reason.id()),
                    ("Hold", "Paused"),
                    "after {seconds} s"
                );
                assert_eq!(invariants::check(&view, &decision, later), Ok(()));
            }
        }
    }

    #[test]
    fn nothing_is_started_or_promoted_automatically() {
        check(paused(replica().stopped()), "Hold", "Paused");
        check(paused(replica().empty()), "Hold", "Paused");
        check(paused(replica().unlocked()), "Hold", "Paused");
        let stopped_for = |ms: u64| {
            let since = Instant::from_millis(60_000 - ms);
            paused(primary().stopped())
                .with_view(move |v| v.server.entered(TimedState::Stopped, since))
        };
        assert_eq!(
            check(stopped_for(9_999), "Hold", "Paused").decide_again_at,
            Instant::from_millis(60_001)
        );
        check(stopped_for(10_000), "Release", "ReleasedBecauseStopped");
        check(
            paused(replica().locked()),
            "Release",
            "ReleasedBecauseStandby",
        );
    }

    #[test]
    fn a_named_candidate_is_promoted_and_others_are_not() {
        check(
            failover_to(paused(replica().unlocked()), "a"),
            "Acquire",
            "Acquiring",
        );
        check(
            failover_to(paused(replica().unlocked()), "c"),
            "Hold",
            "Paused",
        );
        let switchover = |position| {
            let from = |c: &mut Cluster| c.failover.as_mut().unwrap().leader = Some("b".into());
            let case = failover_to(paused(replica().unlocked()), "a").with_cluster(from);
            case.peers(vec![("b", silent()), ("c", responded(position))])
        };
        check(switchover(1000), "Acquire", "Acquiring");
        check(switchover(1001), "Hold", "PeerAhead");
        check(
            failover_to(paused(replica().locked()), "a"),
            "Write ReserveTimeline",
            "ReservingTimeline",
        );
        let with_candidate =
            |case: Case| case.peers(vec![("b", responded(1000)), ("c", responded(1000))]);
        check(
            with_candidate(failover_to(paused(primary()), "c")),
            "Stop Fast",
            "HandingOver",
        );
    }

    fn restart_requested(case: Case) -> Case {
        let (mut view, now) = paused(case).build();
        let request = NodeRequest::Restart(RestartRequest::default());
        assert_eq!(
            crate::operator::validation::validate(&view, &request, now.mono),
            Ok(())
        );
        view.apply(
            Observation::NodeRequested {
                id: RequestId(1),
                request,
            },
            now,
        );
        let (cluster, postgres) = (
            view.cluster.get().unwrap().as_ref().clone(),
            view.postgres.get().unwrap().as_ref().clone(),
        );
        Case {
            view,
            cluster,
            postgres,
            now,
        }
    }

    #[test]
    fn a_restart_starts_a_manually_stopped_server_in_its_previous_role() {
        let failed = OperationEnd::Failed("no space left".into());
        let former = || without_lock(primary().stopped());
        check(
            restart_requested(former().unlocked()),
            "Acquire",
            "Acquiring",
        );
        check(
            restart_requested(former().unlocked().ended(Operation::StartPrimary, failed)),
            "Acquire",
            "Acquiring",
        );
        check(
            restart_requested(primary().stopped()),
            "Start StartPrimary",
            "StartingPrimary",
        );
        let (view, _) = restart_requested(primary().stopped()).decide();
        assert!(
            view.operator.pending().is_some(),
            "the request completes when the server is running"
        );
        let newer = former()
            .unlocked()
            .with_cluster(|c| c.timeline_reserved = Some(Timeline(2)));
        check(
            restart_requested(newer),
            "Start StartReplica",
            "StartingAsSecondary",
        );
        let led = promoted_elsewhere(former().with_control(|c| c.wal_end = Some(Lsn(900))), 1000);
        check(
            restart_requested(led),
            "Start StartReplica",
            "StartingAsSecondary",
        );
        check(
            restart_requested(replica().stopped()),
            "Start StartReplica",
            "StartingAsSecondary",
        );
        let (mut view, now) = restart_requested(former().unlocked()).build();
        view.apply(Observation::DcsLost { since: now.mono }, now);
        assert_eq!(
            crate::decide(&view, now).reason.id(),
            "DcsNotAccessible",
            "a standby could not become the primary again"
        );
    }

    #[test]
    fn a_failed_start_is_reported_to_the_requester_and_not_retried() {
        let (mut view, decision) = restart_requested(primary().stopped()).decide();
        let crate::Action::Start { id, .. } = decision.role else {
            panic!("{:?}", decision.role)
        };
        let now = Now {
            mono: Instant::from_millis(60_100),
            ..Now::default()
        };
        view.apply(
            Observation::OperationFinished {
                id,
                end: OperationEnd::Failed("no space left".into()),
            },
            now,
        );
        let decision = crate::decide(&view, now);
        assert_eq!(
            (
                name_of(&decision.role).as_str(),
                decision.upkeep.responses.len()
            ),
            ("Hold", 1)
        );
    }

    #[test]
    fn a_reinitialized_replica_and_the_former_leader_of_a_switchover_are_started() {
        let copied = |case: Case| case.ended(Operation::FAST_STOP, OperationEnd::Done);
        check(paused(copied(replica().stopped())), "Hold", "Paused");
        let ordered = |case: Case| paused(copied(case)).with_view(|v| v.operator.owe_start());
        check(
            ordered(replica().stopped()),
            "Start StartReplica",
            "StartingAsSecondary",
        );
        let handed_over = || without_lock(primary().stopped()).unlocked();
        check(
            ordered(handed_over()),
            "Start StartReplica",
            "StartingAsSecondary",
        );
        let (mut view, now) = ordered(replica().stopped()).build();
        view.apply(
            Observation::OperationFinished {
                id: OperationId(0),
                end: OperationEnd::Done,
            },
            now,
        );
        let serving = PostgresState {
            server: Server::Running(server(true)),
            ..view.postgres.get().unwrap().as_ref().clone()
        };
        view.apply(Observation::Postgres(std::sync::Arc::new(serving)), now);
        assert!(
            !view.operator.start_is_owed(),
            "the server is not started automatically again"
        );
    }

    #[test]
    fn a_standby_still_follows_a_new_leader() {
        check(
            paused(replica().led_by("c", Some(LeaseId::new(3)))),
            "Start Follow",
            "ChangingUpstream",
        );
    }

    #[test]
    fn the_member_key_reports_the_pause_and_slots_are_not_dropped() {
        let gone = |v: &mut crate::View| {
            v.slots.wanted_at.insert("old".into(), Instant::default());
            v.settings.member_slots_ttl = std::time::Duration::from_secs(1);
        };
        let old = SeenSlot {
            name: "old".into(),
            physical: true,
            managed: true,
            ..SeenSlot::default()
        };
        let case = || {
            primary()
                .with_view(gone)
                .with_server(|s| s.slots = vec![old.clone()])
        };
        let drops = |decision: &crate::Decision| {
            let (_, target) = decision
                .upkeep
                .slots
                .as_ref()
                .expect("member slots are created");
            target
                .changes
                .iter()
                .any(|change| matches!(change, SlotChange::Drop { .. }))
        };
        assert!(drops(&case().decide().1));
        let decision = check(paused(case()), "Hold", "LeaderWithLock");
        assert!(
            decision
                .upkeep
                .writes
                .iter()
                .any(|w| matches!(w, DcsWrite::Member(doc) if doc.pause))
        );
        assert!(!drops(&decision));
    }

    #[test]
    fn the_agent_exits_without_stopping_postgresql() {
        let case = paused(primary()).with_view(|v| v.shutdown = Some(Instant::from_millis(59_000)));
        check(case, "Exit", "LeftPaused");
    }

    #[test]
    fn a_server_that_would_die_with_its_container_is_shut_down() {
        let case = paused(primary()).with_view(|v| {
            v.shutdown = Some(Instant::from_millis(59_000));
            v.me.owns_container = true;
        });
        assert_eq!(case.decide().1.reason.id(), "ShuttingDown");
    }
}
