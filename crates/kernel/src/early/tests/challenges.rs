//! A voter without a majority challenges the leader.

use super::*;
use pgherd_types::early::PollMembers;

/// `a` is the only voter of `b`, and `c` is down.
fn degraded() -> Case {
    voter().with_cluster(|cluster| {
        let members = cluster.members.values_mut();
        members.for_each(|it| it.doc.supports_challenges = true);
        if let SyncSeen::Valid(key) = &mut cluster.sync {
            (key.quorum, key.standbys) = (0, ["a".into()].into());
        }
    })
}

fn pair() -> Case {
    degraded().with_cluster(|cluster| drop(cluster.members.remove(&"c".into())))
}

fn doc<'c>(cluster: &'c mut Cluster, name: &str) -> &'c mut MemberDoc {
    &mut cluster.members.get_mut(&name.into()).unwrap().doc
}

/// Milliseconds from the suspicion to the vote. `latency` is that of a write at a given time, and
/// the leader responds until `alive_ms`.
fn votes_after(case: Case, latency: fn(u64) -> u64, alive_ms: u64) -> Option<u64> {
    let mut node = Harness::of(case);
    node.probe_leader(&[Contact::Silent; 3]);
    node.view.requests.writes.clear();
    let (start, mut pending) = (node.now.mono, None);
    (0..15_000).step_by(100).find(|elapsed| {
        node.now.mono = start + Duration::from_millis(*elapsed);
        if let Some((_, written)) = pending.take_if(|(at, _)| *at <= *elapsed) {
            let write = DcsWrite::Member(Box::clone(&written));
            node.view.apply(Observation::Written(write), node.now);
            node.reads(|cluster| {
                doc(cluster, "a").heartbeat = written.heartbeat;
                if *elapsed < alive_ms {
                    doc(cluster, "b").heartbeat = written.heartbeat;
                }
            });
        }
        let decision = decide(&node.view, node.now);
        node.view.dispatched(&decision, node.now);
        for write in decision.upkeep.writes {
            if let DcsWrite::Member(written) = write {
                pending = Some((elapsed + latency(*elapsed), written));
            }
        }
        for step in decision.upkeep.early {
            if let EarlyStep::PollMembers(PollMembers { round, .. }) = step {
                let responses = Vec::new();
                node.apply(EarlyFact::MembersPolled { round, responses });
            }
        }
        node.view.early.fencing_vote.is_some()
    })
}

#[test]
fn a_leader_that_does_not_respond_is_replaced() {
    for case in [pair(), degraded()] {
        assert_eq!(votes_after(case, |_| 100, 0), Some(1_300));
    }
}

#[test]
fn a_leader_that_responds_is_replaced_only_after_it_has_failed() {
    assert_eq!(votes_after(pair(), |_| 100, u64::MAX), None);
    assert_eq!(votes_after(pair(), |_| 100, 2_000), Some(6_400));
}

#[test]
fn the_leader_has_no_deadline_while_the_dcs_is_slow() {
    assert_eq!(votes_after(pair(), |_| 700, 0), None);
    let outage = |at| if at == 0 { 2_000 } else { 100 };
    assert!(votes_after(pair(), outage, 0).unwrap() > 4_500);
}

#[test]
fn an_older_leader_is_not_challenged() {
    let older = |case: Case| case.with_cluster(|it| doc(it, "b").supports_challenges = false);
    assert_eq!(
        remedy(&older(pair()).build().0).unwrap(),
        "upgrade pgherd on b"
    );
    assert_eq!(votes_after(older(degraded()), |_| 100, 0), None);
}

#[test]
fn a_resignation_needs_no_challenge() {
    let mut node = Harness::of(pair());
    node.probe_leader(&[Contact::Resigned; 2]);
    node.reads(|_| {});
    node.poll_members(&[]);
    assert!(round_of(&node.after(10)).is_some());
}

#[test]
fn the_heartbeat_of_the_leader_changes_with_that_of_a_voter() {
    let response = |value| {
        let (view, now) = primary()
            .with_cluster(|it| doc(it, "c").heartbeat = value)
            .build();
        heartbeat(&view, now.mono).0
    };
    assert_eq!(response(None), None);
    assert_ne!(response(Some(1)).unwrap(), response(Some(2)).unwrap());
}

#[test]
fn a_failsafe_acknowledgement_of_the_only_voter_is_reported_as_an_obstacle() {
    let (mut view, now) = pair().build();
    assert_eq!(obstacle(&view), None);
    view.failsafe
        .acknowledge("b".into(), view.settings.ttl, now.mono);
    let Some(DcsWrite::Member(published)) = decide(&view, now).upkeep.writes.pop() else {
        panic!("the member key is not written");
    };
    let case = pair().with_cluster(|it| doc(it, "a").failsafe_hold = published.failsafe_hold);
    assert_eq!(
        obstacle(&case.build().0),
        Some(Unavailable::FailsafeHold.to_string())
    );
}

#[test]
fn only_a_response_stops_the_takeover_after_the_vote() {
    let (settings, later) = (Settings::default(), Instant::from_millis(5_000));
    let mut challenge = crate::early::challenge::Challenge::new(1, false, Instant::default());
    challenge.voted();
    challenge.read(Some(1), later);
    assert!(challenge.has_succeeded(&settings, later));
    challenge.leader_responded();
    assert!(!challenge.has_succeeded(&settings, later));
}
