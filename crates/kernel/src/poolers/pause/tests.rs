use crate::poolers::{self, PAUSE_TTL};
use crate::state::view::Seen;
use crate::testing::*;
use crate::{Action, Decision, Observation, View, decide};
use pgherd_types::{Revision, *};
use std::sync::Arc;
use std::time::Duration;

/// The leader `a` and its standby `c` have one pooler each, and a switchover is requested.
fn switchover_requested(settings: PoolerSettings) -> (View, Now) {
    let case = primary()
        .with_view(move |v| v.poolers.settings = settings)
        .with_cluster(|c| {
            c.failover = Some(FailoverKey {
                mod_revision: Revision::new(3),
                leader: Some("a".into()),
                ..FailoverKey::default()
            });
            let poolers = MemberPoolers {
                count: 1,
                ..MemberPoolers::default()
            };
            c.members.get_mut(&"c".into()).unwrap().doc.poolers = Some(poolers);
        });
    let candidates = vec![("b", responded(1000)), ("c", responded(1000))];
    case.peers(candidates).build()
}

fn one_pooler() -> PoolerSettings {
    PoolerSettings {
        count: 1,
        ..PoolerSettings::default()
    }
}

fn after(now: Now, ms: u64) -> Now {
    now.after(Duration::from_millis(ms))
}

/// Runs one decision cycle.
fn turn(view: &mut View, now: Now) -> Decision {
    let decision = decide(view, now);
    view.dispatched(&decision, now);
    for write in &decision.upkeep.writes {
        view.apply(Observation::Written(write.clone()), now);
        if let DcsWrite::Member(doc) = write {
            change_cluster(view, now, |cluster| {
                cluster.members.get_mut(&"a".into()).unwrap().doc = doc.as_ref().clone();
            });
        }
    }
    decision
}

fn change_cluster(view: &mut View, now: Now, change: impl FnOnce(&mut Cluster)) {
    let mut cluster = view.cluster.get().unwrap().as_ref().clone();
    change(&mut cluster);
    view.read(Arc::new(cluster), now);
}

fn response(view: &View, busy: &[&str], failed: &[&str]) -> PauseResponse {
    let change = view.poolers.change.as_ref().expect("a pause");
    let texts = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    PauseResponse {
        pause: PauseId {
            by: "a".into(),
            number: change.number,
        },
        report: PauseReport {
            complete: busy.is_empty(),
            busy: texts(busy),
            failed: texts(failed),
        },
    }
}

fn c_responds(view: &mut View, now: Now, response: PauseResponse) {
    change_cluster(view, now, |cluster| {
        let member = cluster.members.get_mut(&"c".into()).unwrap();
        member.doc.poolers.as_mut().unwrap().response = Some(response);
    });
}

fn outcome(decision: &Decision) -> (String, String) {
    (name_of(&decision.role), decision.reason.id().to_owned())
}

fn assert_decision(decision: &Decision, role: &str, reason: &str) {
    assert_eq!(outcome(decision), (role.to_owned(), reason.to_owned()));
}

#[test]
fn postgresql_stops_once_the_poolers_of_every_member_are_paused() {
    let (mut view, now) = switchover_requested(one_pooler());
    assert_decision(&turn(&mut view, now), "Hold", "PausingPoolers");
    let order = poolers::order(&view, now.mono);
    assert!(
        order.pause.is_some(),
        "the leader pauses its own poolers too: {order:?}"
    );
    assert_eq!(order.target.unwrap().member, "a".into());

    let own = response(&view, &[], &[]);
    view.apply(Observation::PoolersPaused(own), after(now, 5));
    assert_decision(&turn(&mut view, after(now, 5)), "Hold", "PausingPoolers");
    let theirs = response(&view, &[], &[]);
    c_responds(&mut view, after(now, 9), theirs);
    assert_decision(&turn(&mut view, after(now, 9)), "Stop Fast", "HandingOver");
    assert!(poolers::order(&view, after(now, 9).mono).pause.is_some());
}

#[test]
fn clients_are_not_paused_during_the_checkpoint() {
    let (mut view, now) = switchover_requested(one_pooler());
    view.checkpoints = Default::default();
    assert!(turn(&mut view, now).upkeep.checkpoint);
    assert_decision(&turn(&mut view, after(now, 400)), "Hold", "Checkpointing");
    assert!(view.poolers.change.is_none());
    let completed = Observation::Checkpoint(crate::CheckpointReport::Completed);
    view.apply(completed, after(now, 450));
    assert_decision(&turn(&mut view, after(now, 450)), "Hold", "PausingPoolers");
}

#[test]
fn an_unresponsive_member_does_not_block_the_switchover() {
    let (mut view, now) = switchover_requested(one_pooler());
    turn(&mut view, now);
    let own = response(&view, &[], &["10.0.0.7:6432"]);
    view.apply(Observation::PoolersPaused(own), after(now, 5));
    assert_decision(&turn(&mut view, after(now, 1499)), "Hold", "PausingPoolers");
    assert_decision(
        &turn(&mut view, after(now, 1500)),
        "Stop Fast",
        "HandingOver",
    );
    let change = view.poolers.change.as_ref().unwrap();
    assert_eq!(
        poolers::shortcomings(&view, change).failed,
        ["10.0.0.7:6432 (member a)", "the poolers of member c"]
    );
}

#[test]
fn an_exiting_agent_is_not_waited_for() {
    let published_by = |shutdown| {
        let stopped = replica().stopped().with_view(move |v| {
            (v.poolers.settings, v.shutdown) = (one_pooler(), shutdown);
        });
        let (view, now) = stopped.build();
        poolers::published(&view, None, now.mono).0
    };
    assert_eq!(published_by(None).map(|poolers| poolers.count), Some(1));
    assert_eq!(published_by(Some(Instant::from_millis(59_000))), None);
}

#[test]
fn long_transactions_are_terminated_or_cancel_the_switchover() {
    for (on_pause_timeout, role, reason) in [
        (OnPauseTimeout::Continue, "Stop Fast", "HandingOver"),
        (
            OnPauseTimeout::Cancel,
            "Write ClearFailover",
            "ManualRequestCleared",
        ),
    ] {
        let (mut view, now) = switchover_requested(PoolerSettings {
            on_pause_timeout,
            pause_timeout: Duration::from_secs(2),
            ..one_pooler()
        });
        turn(&mut view, now);
        let theirs = response(&view, &[], &[]);
        c_responds(&mut view, now, theirs);
        let own = response(&view, &["10.0.0.7:6432"], &[]);
        view.apply(Observation::PoolersPaused(own), after(now, 300));
        assert_decision(&turn(&mut view, after(now, 1999)), "Hold", "PausingPoolers");
        let last = turn(&mut view, after(now, 2000));
        assert_decision(&last, role, reason);
        let is_resumed = poolers::order(&view, after(now, 2000).mono).pause.is_none();
        assert_eq!(is_resumed, on_pause_timeout == OnPauseTimeout::Cancel);
    }
}

#[test]
fn a_late_report_of_the_leader_still_cancels_the_switchover() {
    let (mut view, now) = switchover_requested(PoolerSettings {
        on_pause_timeout: OnPauseTimeout::Cancel,
        pause_timeout: Duration::from_secs(1),
        ..one_pooler()
    });
    turn(&mut view, now);
    let theirs = response(&view, &[], &[]);
    c_responds(&mut view, now, theirs);
    assert_decision(&turn(&mut view, after(now, 1600)), "Hold", "PausingPoolers");
    let own = response(&view, &["10.0.0.7:6432"], &[]);
    view.apply(Observation::PoolersPaused(own), after(now, 1700));
    let last = turn(&mut view, after(now, 1700));
    assert_decision(&last, "Write ClearFailover", "ManualRequestCleared");
}

#[test]
fn without_poolers_nothing_is_waited_for() {
    let (mut view, now) = switchover_requested(PoolerSettings::default());
    change_cluster(&mut view, now, |cluster| {
        cluster.members.get_mut(&"c".into()).unwrap().doc.poolers = None;
    });
    assert_decision(&turn(&mut view, now), "Stop Fast", "HandingOver");
}

#[test]
fn a_restart_of_the_primary_pauses_poolers_until_it_serves_again() {
    let restart = NodeRequest::Restart(RestartRequest::default());
    let (mut view, now) = primary()
        .with_view(|v| v.poolers.settings = one_pooler())
        .build();
    let id = RequestId(1);
    view.apply(
        Observation::NodeRequested {
            id,
            request: restart,
        },
        now,
    );
    assert_decision(&turn(&mut view, now), "Hold", "PausingPoolers");
    let own = response(&view, &[], &[]);
    view.apply(Observation::PoolersPaused(own), after(now, 5));
    let stop = turn(&mut view, after(now, 5));
    assert_decision(&stop, "Stop Fast", "Restarting");
    let serving = view.postgres.get().unwrap().as_ref().clone();
    let see = |view: &mut View, server: Server, operation: u64, ms: u64| {
        let observed_at = after(now, ms).mono;
        let state = PostgresState {
            server,
            observed_at,
            ..serving.clone()
        };
        view.apply(Observation::Postgres(Arc::new(state)), after(now, ms));
        let (id, end) = (OperationId(operation), OperationEnd::Done);
        view.apply(Observation::OperationFinished { id, end }, after(now, ms));
    };
    see(&mut view, Server::Stopped, 1, 200);
    let start = turn(&mut view, after(now, 200));
    assert_eq!(name_of(&start.role), "Start StartPrimary");
    assert!(poolers::order(&view, after(now, 300).mono).pause.is_some());
    see(&mut view, Server::Running(server(false)), 2, 400);
    assert!(poolers::order(&view, after(now, 400).mono).pause.is_none());
    turn(&mut view, after(now, 401));
    assert_eq!(view.poolers.change, None);
}

/// `a` is a replica with a pooler, and the leader `b` has requested a pause.
fn pause_requested_by_b(beat: u64) -> (View, Now) {
    let (mut view, now) = replica()
        .with_view(|v| v.poolers.settings = one_pooler())
        .build();
    change_cluster(&mut view, now, |cluster| request_pause(cluster, beat));
    (view, now)
}

/// `b` requests a pause.
fn request_pause(cluster: &mut Cluster, beat: u64) {
    let pause = Some(PauseRequest { number: 7, beat });
    let poolers = MemberPoolers {
        pause,
        ..MemberPoolers::default()
    };
    cluster.members.get_mut(&"b".into()).unwrap().doc.poolers = Some(poolers);
}

fn is_paused(view: &View, now: Now) -> bool {
    poolers::order(view, now.mono).pause.is_some()
}

#[test]
fn a_pause_expires_without_heartbeats_from_the_requesting_leader() {
    let (mut view, now) = pause_requested_by_b(0);
    let lasts = millis(PAUSE_TTL);
    assert!(is_paused(&view, after(now, lasts - 1)) && !is_paused(&view, after(now, lasts)));
    assert!(decide(&view, now).decide_again_at <= after(now, lasts).mono);
    let beat = |view: &mut View, beat, ms| {
        change_cluster(view, after(now, ms), |cluster| request_pause(cluster, beat));
    };
    beat(&mut view, 1, 1000);
    assert!(is_paused(&view, after(now, lasts)));
    beat(&mut view, 1, 2000); // A repeated value is not a heartbeat.
    assert!(!is_paused(&view, after(now, 1000 + lasts)));

    let (late, now) = pause_requested_by_b(5);
    assert!(
        !is_paused(&late, now),
        "the request may be left over from a crashed leader"
    );
}

#[test]
fn a_new_agent_ignores_a_pause_request_until_the_next_heartbeat() {
    let (mut view, now) = replica()
        .with_view(|v| v.poolers.settings = one_pooler())
        .with_cluster(|cluster| request_pause(cluster, 0))
        .build();
    let cluster = view.cluster.get().unwrap().clone();
    view.cluster = Seen::Never;
    view.poolers.heard = None;
    let read_at = now.mono;
    view.apply(Observation::Cluster { cluster, read_at }, now);
    assert!(!is_paused(&view, now));
    change_cluster(&mut view, after(now, 500), |cluster| {
        request_pause(cluster, 1)
    });
    assert!(is_paused(&view, after(now, 500)));
}

#[test]
fn a_pause_ends_when_another_member_serves_or_the_request_is_withdrawn() {
    let (mut view, now) = pause_requested_by_b(0);
    change_cluster(&mut view, now, |cluster| {
        cluster.leader = Some(LeaderKey {
            name: "c".into(),
            lease: Some(LeaseId::new(3)),
        });
    });
    assert!(is_paused(&view, now), "c is not promoted yet");
    change_cluster(&mut view, now, |cluster| {
        cluster.members.get_mut(&"c".into()).unwrap().doc.role = Some(Role::Primary);
    });
    let order = poolers::order(&view, now.mono);
    assert_eq!(order.pause, None);
    assert_eq!(order.target.unwrap().member, "c".into());

    let (mut view, now) = pause_requested_by_b(0);
    change_cluster(&mut view, now, |cluster| {
        cluster.members.get_mut(&"b".into()).unwrap().doc.poolers = None;
    });
    assert!(!is_paused(&view, now));
}

/// The leader `a` is exiting. It has stopped PostgreSQL at 100 ms and released the lock.
fn exiting_leader() -> (View, Now) {
    let shutting_down = primary()
        .with_view(|v| {
            v.poolers.settings = one_pooler();
            v.shutdown = Some(Instant::from_millis(59_000));
        })
        .build();
    let (mut view, now) = shutting_down;
    assert_decision(&turn(&mut view, now), "Hold", "PausingPoolers");
    let own = response(&view, &[], &[]);
    view.apply(Observation::PoolersPaused(own), after(now, 5));
    assert_decision(&turn(&mut view, after(now, 5)), "Stop Fast", "ShuttingDown");
    let state = PostgresState {
        server: Server::Stopped,
        observed_at: after(now, 100).mono,
        ..view.postgres.get().unwrap().as_ref().clone()
    };
    view.apply(Observation::Postgres(Arc::new(state)), after(now, 100));
    let (id, end) = (OperationId(1), OperationEnd::Done);
    view.apply(Observation::OperationFinished { id, end }, after(now, 100));
    assert!(matches!(
        turn(&mut view, after(now, 100)).role,
        Action::Release(_)
    ));
    view.apply(Observation::LeaderReleased, after(now, 101));
    change_cluster(&mut view, after(now, 101), |cluster| cluster.leader = None);
    (view, now)
}

fn awaits_successor(view: &mut View, now: Now) -> bool {
    turn(view, now).reason.to_string().contains("PgBouncer")
}

#[test]
fn an_exiting_agent_waits_for_the_next_leader_to_redirect_its_poolers() {
    let (mut view, now) = exiting_leader();
    assert!(awaits_successor(&mut view, after(now, 101)));
    change_cluster(&mut view, after(now, 300), |cluster| {
        cluster.leader = Some(LeaderKey {
            name: "b".into(),
            lease: Some(LeaseId::new(99)),
        });
    });
    let order = poolers::order(&view, after(now, 300).mono);
    assert_eq!(
        (order.pause, order.target.unwrap().member),
        (None, "b".into())
    );
    let next = turn(&mut view, after(now, 300));
    assert!(!next.reason.to_string().contains("PgBouncer"));
}

fn elect(cluster: &mut Cluster, name: &str, role: Role) {
    cluster.leader = Some(LeaderKey {
        name: name.into(),
        lease: Some(LeaseId::new(99)),
    });
    cluster.members.get_mut(&name.into()).unwrap().doc.role = Some(role);
}

#[test]
fn an_exiting_agent_outwaits_a_slow_election_and_a_slow_promotion() {
    let (mut view, now) = exiting_leader();
    assert!(awaits_successor(&mut view, after(now, 20_099)));
    assert!(!awaits_successor(&mut view.clone(), after(now, 20_100)));
    change_cluster(&mut view, after(now, 20_099), |cluster| {
        elect(cluster, "c", Role::Replica);
    });
    assert!(awaits_successor(&mut view, after(now, 300_099)));
    assert!(!awaits_successor(&mut view, after(now, 300_100)));
}

#[test]
fn an_exiting_agent_does_not_wait_when_the_whole_cluster_stops() {
    let (mut view, now) = exiting_leader();
    change_cluster(&mut view, after(now, 200), |cluster| {
        for member in cluster.members.values_mut() {
            member.doc.state = "stopped".into();
        }
    });
    assert!(!awaits_successor(&mut view, after(now, 200)));
}

/// The lost leader once `c` has replaced `b`, whose member key went through these changes.
fn lost_after(role: Role, changes: &[fn(&mut Cluster)]) -> Option<MemberName> {
    let (mut view, now) = replica()
        .with_view(|v| v.poolers.settings = one_pooler())
        .with_cluster(move |cluster| elect(cluster, "b", role))
        .build();
    turn(&mut view, now);
    assert_eq!(poolers::order(&view, now.mono).lost, None);
    for change in changes {
        change_cluster(&mut view, now, |cluster| {
            cluster.leader = None;
            change(cluster);
        });
        turn(&mut view, now);
    }
    change_cluster(&mut view, now, |cluster| elect(cluster, "c", role));
    let order = poolers::order(&view, now.mono);
    turn(&mut view, now);
    assert_eq!(poolers::order(&view, now.mono), order);
    order.lost.map(|target| target.member)
}

#[test]
fn only_a_leader_that_did_not_step_down_is_lost() {
    let expire: fn(&mut Cluster) = |cluster| drop(cluster.members.remove(&"b".into()));
    let stop: fn(&mut Cluster) =
        |cluster| cluster.members.get_mut(&"b".into()).unwrap().doc.state = "stopped".into();
    let b = Some("b".into());
    assert_eq!(lost_after(Role::Primary, &[expire]), b);
    assert_eq!(lost_after(Role::Primary, &[]), b, "an early failover");
    assert_eq!(lost_after(Role::Primary, &[stop]), None);
    assert_eq!(lost_after(Role::Primary, &[stop, expire]), None);
    assert_eq!(lost_after(Role::StandbyLeader, &[]), None);
    assert_eq!(lost_after(Role::StandbyLeader, &[expire]), b);
}

#[test]
fn poolers_and_their_problems_are_reported_with_their_members() {
    let (mut view, now) = switchover_requested(one_pooler());
    view.apply(Observation::PoolerProblems(vec!["no file".into()]), now);
    turn(&mut view, now);
    let published = poolers::published(&view, None, now.mono).0.unwrap();
    assert_eq!(published.problems, ["no file".into()]);
    let failed = response(&view, &[], &["127.0.0.1:6432"]);
    c_responds(&mut view, now, failed.clone());
    view.apply(Observation::PoolersPaused(failed), now);
    let found = poolers::shortcomings(&view, view.poolers.change.as_ref().unwrap());
    assert_eq!(found.failed, ["127.0.0.1:6432 (members a, c)"]);
    assert_eq!(found.problems, ["a: no file".into()]);
}
