use crate::early::{EarlyFact, EarlyStep, commits_are_blocked, due, reach};
use crate::testing::*;
use crate::{Observation, View};
use pgherd_types::early::PollMembers;
use pgherd_types::*;
use std::sync::Arc;
use std::time::Duration;

struct Node {
    view: View,
    now: Now,
    /// The step that probes the other side.
    probe: EarlyStep,
}

fn with_voters(case: Case, leader: &str, voters: &[&str]) -> (View, Now) {
    let key = SyncKey {
        mod_revision: Revision::new(7),
        leader: Some(leader.into()),
        quorum: 0,
        standbys: voters.iter().map(|name| SyncName::from(*name)).collect(),
    };
    case.with_cluster(|cluster| {
        for member in cluster.members.values_mut() {
            member.doc.early_failover = true;
        }
        cluster.sync = SyncSeen::Valid(key);
    })
    .with_view(|view| (view.me.early_failover, view.settings.sync.mode) = (true, SyncMode::On))
    .build()
}

impl Node {
    /// The voter `a`, which streams from `b`.
    fn voter() -> Self {
        let (view, now) = with_voters(replica(), "b", &["a"]);
        let probe = EarlyStep::ProbeLeader { leader: "b".into() };
        Self { view, now, probe }
    }

    /// The leader `a`, whose voter `c` has responded once.
    fn leader() -> Self {
        let case = primary().with_server(|server| {
            server.sync.names = "c".into();
            server.walsenders = vec![WalSender {
                application_name: "c".into(),
                state: "streaming".into(),
                pid: 7,
                flushed: Some(server.flushed),
                ..WalSender::default()
            }];
        });
        let (view, now) = with_voters(case, "a", &["c"]);
        let probe = EarlyStep::ProbeVoter { voter: "c".into() };
        let mut node = Self { view, now, probe };
        node.probes(Contact::Responded);
        node
    }

    fn probes(&mut self, contact: Contact) -> &mut Self {
        let (EarlyStep::ProbeLeader { leader: member } | EarlyStep::ProbeVoter { voter: member }) =
            self.probe.clone()
        else {
            panic!("not a probe");
        };
        self.view.early.dispatched(&self.probe, self.now.mono);
        self.now.mono = self.now.mono + Duration::from_millis(100);
        let fact = EarlyFact::Contacted { member, contact };
        self.view.apply(Observation::Early(fact), self.now);
        self
    }

    fn observes(&mut self, change: impl FnOnce(&mut RunningServer)) -> &mut Self {
        let mut state = self.view.postgres.get().unwrap().as_ref().clone();
        self.now.mono = self.now.mono + Duration::from_millis(10);
        state.observed_at = self.now.mono;
        let Server::Running(running) = &mut state.server else {
            panic!("PostgreSQL is not running");
        };
        change(running);
        self.view
            .apply(Observation::Postgres(Arc::new(state)), self.now);
        self
    }

    fn suspects(&self) -> bool {
        self.view.early.suspects(&"b".into(), &self.view.settings)
    }
}

fn wal_arrives(standby: &mut RunningServer) {
    standby.received.0 += 100;
}

#[test]
fn a_leader_that_sends_wal_is_not_suspected() {
    for failure in [Contact::Silent, Contact::Refused] {
        let mut node = Node::voter();
        for _ in 0..20 {
            assert!(!node.probes(failure).suspects(), "{failure:?}");
            assert!(due(&node.view, node.now).observe);
            node.observes(wal_arrives);
        }
        for _ in 0..3 {
            node.probes(failure).observes(|_| {});
        }
        assert!(node.suspects(), "the WAL has stopped");
    }
}

#[test]
fn the_last_wal_of_a_dead_leader_and_its_replay_do_not_delay_the_suspicion() {
    let mut node = Node::voter();
    node.probes(Contact::Silent).observes(wal_arrives);
    node.probes(Contact::Silent)
        .observes(|standby| standby.replayed = standby.received);
    assert!(node.probes(Contact::Silent).suspects());
}

#[test]
fn wal_from_another_standby_is_no_sign_of_life_of_the_leader() {
    let mut node = Node::voter();
    node.observes(|standby| standby.upstream = Some(("c".into(), 5432)));
    for _ in 0..3 {
        node.probes(Contact::Silent).observes(wal_arrives);
    }
    assert!(node.suspects());
}

#[test]
fn wal_does_not_overrule_a_resignation() {
    let mut node = Node::voter();
    node.probes(Contact::Resigned);
    node.observes(wal_arrives).observes(wal_arrives);
    assert!(node.probes(Contact::Resigned).suspects());
}

#[test]
fn a_refusal_proves_that_the_server_has_stopped_only_without_a_replication_connection() {
    let mut node = Node::voter();
    let (leader, since) = (MemberName::from("b"), node.now.mono);
    node.probes(Contact::Refused);
    assert!(!node.view.early.refuses_since(&leader, since));
    node.observes(|standby| standby.streaming = false);
    assert!(due(&node.view, node.now).steps.contains(&node.probe));
    node.probes(Contact::Refused);
    assert!(node.view.early.refuses_since(&leader, since));
    assert!(node.probes(Contact::Refused).suspects());
}

#[test]
fn a_local_error_is_no_evidence_for_or_against_the_leader() {
    let mut node = Node::voter();
    let (leader, since) = (MemberName::from("b"), node.now.mono);
    node.observes(|standby| standby.streaming = false);
    for _ in 0..20 {
        assert!(!node.probes(Contact::Inconclusive).suspects());
    }
    assert_eq!(reach(&node.view, &leader, node.now.mono), Reach::Unknown);
    assert!(!node.view.early.refuses_since(&leader, since));
}

#[test]
fn a_voter_that_can_no_longer_probe_the_leader_revokes_its_vote() {
    let mut node = Node::voter();
    for _ in 0..3 {
        node.probes(Contact::Silent);
    }
    let (revision, leader) = (Revision::new(7), "b".into());
    node.view
        .early
        .fencing_vote(revision, &leader, node.now.mono);
    let revokes = |node: &Node| {
        let steps = due(&node.view, node.now).steps;
        steps
            .iter()
            .any(|it| matches!(it, EarlyStep::RevokeVote(_)))
    };
    assert!(!revokes(node.probes(Contact::Silent)));
    assert!(revokes(node.probes(Contact::Inconclusive)));
}

#[test]
fn members_that_have_not_decided_yet_are_polled_again_sooner() {
    let pause_ms = |failures, response| {
        let mut node = Node::voter();
        for _ in 0..failures {
            node.probes(Contact::Silent);
        }
        let poll = |node: &Node| {
            let mut steps = due(&node.view, node.now).steps.into_iter();
            steps.find(|step| matches!(step, EarlyStep::PollMembers(_)))
        };
        let Some(step @ EarlyStep::PollMembers(PollMembers { round, .. })) = poll(&node) else {
            panic!("the members are not polled");
        };
        node.view.early.dispatched(&step, node.now.mono);
        let responses = vec![("c".into(), response)];
        let fact = EarlyFact::MembersPolled { round, responses };
        node.view.apply(Observation::Early(fact), node.now);
        (1..=2000).find(|_| {
            node.now.mono = node.now.mono + Duration::from_millis(1);
            poll(&node).is_some()
        })
    };
    assert_eq!(pause_ms(3, Reach::Unknown), Some(20));
    assert_eq!(pause_ms(3, Reach::Yes), Some(100));
    assert_eq!(pause_ms(4, Reach::Unknown), Some(100));
    assert_eq!(pause_ms(6, Reach::Unknown), Some(1000));
}

#[test]
fn a_voter_is_not_unreachable_if_it_acknowledges_wal_or_cannot_be_probed() {
    let acknowledges = |primary: &mut RunningServer| {
        primary.flushed.0 += 100;
        primary.walsenders[0].flushed = Some(primary.flushed);
    };
    let mut node = Node::leader();
    node.probes(Contact::Silent).observes(acknowledges);
    assert!(commits_are_blocked(&node.view), "it may have died since");
    node.observes(acknowledges);
    assert!(!commits_are_blocked(&node.view));
    node.probes(Contact::Inconclusive);
    assert!(!commits_are_blocked(&node.view));
}
