//! An isolated primary: when it is suspended, and how it returns.

use super::*;
use crate::testing::*;
use crate::{Decision, Observation, View, decide};
use pgherd_types::early::PollMembers;
use pgherd_types::postgres::SyncReport;
use pgherd_types::*;
use std::sync::Arc;
use std::time::Duration;

/// The primary `a` in strict mode. Its synchronous standby `b` is not connected.
fn leader() -> Case {
    primary()
        .with_view(|view| {
            view.me.early_failover = true;
            (view.settings.sync.mode, view.settings.sync.strict) = (SyncMode::On, true);
        })
        .with_cluster(|cluster| {
            let members = cluster.members.values_mut();
            members.for_each(|member| member.doc.early_failover = true);
            cluster.sync = key(&["b"]);
        })
        .with_server(|server| server.sync = sync_report())
}

fn sync_report() -> SyncReport {
    SyncReport {
        names: "b".into(),
        managed: true,
        commit: "on".into(),
        ..SyncReport::default()
    }
}

fn key(standbys: &[&str]) -> SyncSeen {
    SyncSeen::Valid(SyncKey {
        mod_revision: Revision::new(7),
        leader: Some("a".into()),
        quorum: 0,
        standbys: standbys.iter().map(|name| (*name).into()).collect(),
    })
}

struct Leader {
    view: View,
    now: Now,
}

impl Leader {
    fn of(case: Case) -> Self {
        let (view, now) = case.build();
        Self { view, now }
    }

    fn without_dcs(case: Case) -> Self {
        let mut it = Self::of(case);
        it.apply(Observation::DcsLost { since: it.now.mono });
        it
    }

    fn apply(&mut self, fact: Observation) {
        self.view.apply(fact, self.now);
    }

    fn decide(&mut self) -> Decision {
        let decision = decide(&self.view, self.now);
        self.view.dispatched(&decision, self.now);
        decision
    }

    /// Runs until the primary is suspended, for up to 10 s. Every poll gets these responses.
    fn suspended_after_ms(&mut self, responses: &[(&str, Reach)]) -> Option<u64> {
        for elapsed_ms in (0..10_000).step_by(100) {
            let decision = self.decide();
            assert_eq!(decision.role, crate::Action::Hold);
            if self.view.server.is_suspended() {
                assert_eq!(decision.reason.id(), "CutOff");
                return Some(elapsed_ms);
            }
            for step in decision.upkeep.early {
                if let EarlyStep::PollMembers(PollMembers { round, .. }) = step {
                    let responses = responses.iter().map(|(name, it)| ((*name).into(), *it));
                    let responses = responses.collect();
                    self.apply(Observation::Early(EarlyFact::MembersPolled {
                        round,
                        responses,
                    }));
                }
            }
            self.now.mono = self.now.mono + Duration::from_millis(100);
        }
        None
    }

    fn observe(&mut self, server: Server) {
        let state = PostgresState {
            server,
            observed_at: self.now.mono,
            ..self.view.postgres.get().unwrap().as_ref().clone()
        };
        self.apply(Observation::Postgres(Arc::new(state)));
    }

    /// The DCS confirms the lock, and has this `sync` key.
    fn read_dcs(&mut self, sync: SyncSeen) {
        let cluster = Arc::new(Cluster {
            sync,
            ..self.view.cluster.get().unwrap().as_ref().clone()
        });
        let read_at = self.now.mono;
        self.apply(Observation::Cluster { cluster, read_at });
        let grant = LeaseGrant {
            sent_at: read_at,
            ..self.view.lease.current.unwrap()
        };
        self.view.lease.prove(grant, read_at);
    }
}

#[test]
fn the_primary_is_suspended_only_if_a_majority_could_replace_it() {
    use Reach::{No, NotLeader, Unknown, Yes};
    let after = |responses: &[_]| Leader::without_dcs(leader()).suspended_after_ms(responses);
    assert_eq!(after(&[]), Some(1_000));
    assert_eq!(after(&[("c", No { lacks_slots: false })]), Some(1_000));
    assert_eq!(
        after(&[
            ("b", No { lacks_slots: false }),
            ("c", No { lacks_slots: false })
        ]),
        Some(1_000)
    );
    assert_eq!(after(&[("b", NotLeader), ("c", NotLeader)]), Some(1_000));
    assert_eq!(after(&[("c", Yes)]), None);
    assert_eq!(
        after(&[("b", No { lacks_slots: false }), ("c", Unknown)]),
        None
    );
    assert_eq!(Leader::of(leader()).suspended_after_ms(&[]), None);
}

#[test]
fn a_primary_that_only_a_challenge_could_replace_outlasts_an_election_in_the_dcs() {
    let three = || {
        leader().with_cluster(|cluster| {
            let members = cluster.members.values_mut();
            members.for_each(|it| it.doc.supports_challenges = true);
        })
    };
    let two = || three().with_cluster(|it| drop(it.members.remove(&"c".into())));
    let after = |case, responses: &[_]| Leader::without_dcs(case).suspended_after_ms(responses);
    assert_eq!(after(three(), &[]), Some(1_000));
    assert_eq!(after(three(), &[("c", Reach::Yes)]), Some(4_000));
    assert_eq!(after(two(), &[]), Some(2_000));
    assert_eq!(after(two(), &[("b", Reach::Yes)]), None);
    let local = three().with_server(|it| it.sync.local_commits = vec![LocalCommits::Unknown]);
    assert_eq!(after(local, &[("c", Reach::Yes)]), Some(2_000));
}

#[test]
fn a_voter_that_is_reachable_again_ends_the_isolation_only_if_it_has_not_taken_over() {
    let is_isolated_after = |response| {
        let mut node = Leader::without_dcs(leader());
        node.suspended_after_ms(&[]).unwrap();
        node.view.early.unacknowledged_since = None;
        assert!(isolated_at(&node.view).is_some_and(|at| at <= node.now.mono));
        let responses = [("b".into(), response)];
        node.view.contacts.poll_completed(&responses, node.now.mono);
        let is_isolated = isolated_at(&node.view).is_some_and(|at| at <= node.now.mono);
        node.decide();
        assert_eq!(node.view.server.is_suspended(), is_isolated);
        assert_eq!(commits_are_blocked(&node.view), is_isolated);
        node.read_dcs(key(&["b"]));
        assert!(!commits_are_blocked(&node.view));
        is_isolated
    };
    assert!(is_isolated_after(Reach::NotLeader));
    assert!(!is_isolated_after(Reach::Yes));
}

#[test]
fn the_primary_waits_for_the_result_of_its_first_poll() {
    let node = Leader::without_dcs(leader());
    let deadline = node.now.mono + Duration::from_secs(3);
    assert_eq!(isolated_at(&node.view), Some(deadline));
}

#[test]
fn a_member_distinguishes_a_former_leader_from_one_that_it_has_not_probed() {
    let (view, now) = replica().build();
    assert_eq!(reach(&view, &"b".into(), now.mono), Reach::Unknown);
    assert_eq!(reach(&view, &"c".into(), now.mono), Reach::NotLeader);
}

#[test]
fn one_of_five_members_protects_the_primary_only_if_its_vote_is_needed() {
    let after = |name| {
        let five = leader().with_cluster(|cluster| {
            for name in ["d", "e"] {
                let mut member = cluster.members[&"c".into()].clone();
                member.name = name.into();
                cluster.members.insert(name.into(), member);
            }
        });
        Leader::without_dcs(five).suspended_after_ms(&[(name, Reach::Yes)])
    };
    assert_eq!((after("b"), after("c")), (None, Some(1_000)));
}

#[test]
fn a_standby_that_acknowledges_wal_is_in_contact_without_its_agent() {
    let connected = leader().with_server(|server| {
        server.walsenders = vec![postgres::WalSender {
            application_name: "c".into(),
            state: "streaming".into(),
            flushed: Some(server.flushed),
            ..Default::default()
        }];
    });
    let suspended_after = Leader::without_dcs(connected).suspended_after_ms(&[]);
    assert_eq!(suspended_after, Some(2_000), "the observation has expired");
}

#[test]
fn an_outage_that_the_voters_tolerate_does_not_suspend_the_primary() {
    let timeout = Duration::from_secs(8);
    let patient = leader().with_view(|view| view.settings.early_failover_timeout = timeout);
    let suspended_after = Leader::without_dcs(patient).suspended_after_ms(&[]);
    assert_eq!(suspended_after, Some(7_000));
}

#[test]
fn a_suspended_primary_resumes_when_the_dcs_confirms_its_lock() {
    let mut node = Leader::without_dcs(leader());
    node.suspended_after_ms(&[]).unwrap();
    node.observe(Server::Unresponsive("timeout".into()));
    node.read_dcs(key(&["b"]));
    assert_eq!(node.decide().reason.id(), "LeaderWithLock");
    assert!(!node.view.server.is_suspended() && !node.view.unreplicated.are_stranded());
}

#[test]
fn a_suspended_primary_that_loses_its_lock_never_runs_again() {
    let mut node = Leader::without_dcs(leader());
    node.suspended_after_ms(&[]).unwrap();
    node.view.lease.lose(node.now.mono);
    node.view.dcs_lost_since = None;
    assert_eq!(name_of(&node.decide().role), "Stop Immediate");
    assert!(node.view.server.is_suspended());
    node.observe(Server::Stopped);
    node.decide();
    assert!(!node.view.server.is_suspended() && node.view.unreplicated.are_stranded());
}

#[test]
fn a_suspended_primary_gets_a_clean_shutdown_only_as_the_last_member() {
    let shutdown = |case, others_have_left| {
        let mut node = Leader::without_dcs(case);
        node.suspended_after_ms(&[]).unwrap();
        let members = node.view.cluster.get().unwrap().members.clone();
        for mut member in members.into_values() {
            member.doc.shutting_down = others_have_left;
            node.view.peers.member_read(&member, node.now.mono);
        }
        node.apply(Observation::ShutdownRequested);
        (
            name_of(&node.decide().role),
            node.view.server.is_suspended(),
        )
    };
    assert_eq!(shutdown(leader(), false), ("Stop Immediate".into(), true));
    assert_eq!(shutdown(leader(), true), ("Stop Fast".into(), false));
    let local = leader().with_server(|it| it.sync.local_commits = vec![LocalCommits::Unknown]);
    assert_eq!(shutdown(local, true), ("Stop Immediate".into(), true));
}

#[test]
fn a_stopped_primary_stays_down_without_the_dcs_even_after_its_lease() {
    let mut node = Leader::without_dcs(leader());
    node.suspended_after_ms(&[]);
    node.observe(Server::Stopped);
    assert_eq!(node.decide().reason.id(), "CutOff");
    node.now.mono = node.now.mono + node.view.settings.ttl;
    assert_eq!(node.decide().reason.id(), "CutOff");
}

/// The acknowledgements would expire after another failure, and leave the `sync` key in force.
#[test]
fn failsafe_acknowledgements_do_not_allow_a_start_with_stranded_commits() {
    let mut node = Leader::without_dcs(leader());
    node.suspended_after_ms(&[]);
    node.observe(Server::Stopped);
    node.view.lease.agreed = Some(crate::state::lease::AcknowledgedRound {
        requested_at: node.now.mono,
        ttl_ms: 30_000,
    });
    let decision = node.decide();
    assert_eq!(decision.role, crate::Action::Hold);
    assert_eq!(decision.reason.id(), "CutOff");
}

#[test]
fn a_stopped_primary_clears_the_sync_key_before_it_accepts_writes_again() {
    let mut node = Leader::without_dcs(leader());
    node.suspended_after_ms(&[]);
    node.observe(Server::Stopped);
    node.read_dcs(key(&["b"]));
    let reason = decide(&node.view, node.now).reason;
    assert_eq!(reason, crate::Reason::StartingReadOnlyWithLock);

    node.observe(Server::Running(RunningServer {
        sync: SyncReport {
            names: "1 (b,c)".into(),
            ..sync_report()
        },
        streaming: false,
        ..server(true)
    }));
    let next_step =
        |node: &Leader| crate::sync::before_promotion(&node.view.sync_view(node.now.mono).unwrap());
    let crate::sync::SyncStep::WriteKey(write) = next_step(&node) else {
        panic!("{:?}", next_step(&node))
    };
    assert!(write.standbys.is_empty());
    node.read_dcs(key(&[]));
    assert_eq!(next_step(&node), crate::sync::SyncStep::Nothing);
    assert!(!node.view.unreplicated.are_stranded());
}

#[test]
fn after_a_clean_shutdown_the_key_is_cleared_and_the_server_starts_as_the_primary() {
    let case = leader()
        .stopped()
        .with_control(|it| it.state = postgres::ControlState::ShutDown);
    let mut node = Leader::of(case);
    node.view.unreplicated = crate::state::unreplicated::UnreplicatedCommits::Stranded;
    node.read_dcs(key(&["b"]));
    let crate::Action::Write(DcsWrite::Sync(write)) = node.decide().role else {
        panic!("the key is not written")
    };
    assert!(write.standbys.is_empty());
    node.read_dcs(key(&[]));
    assert_eq!(name_of(&node.decide().role), "Start StartPrimary");
}

#[test]
fn a_crash_strands_only_commits_that_were_blocked_while_the_key_lists_a_standby() {
    let restarts_as_primary = |waited_ms, standbys: &[&str]| {
        let mut node = Leader::of(leader());
        let mut primary = server(false);
        primary.sync = sync_report();
        primary.sync.waiting = vec![(7, "700".into())];
        node.observe(Server::Running(primary.clone()));
        node.now.mono = node.now.mono + Duration::from_millis(waited_ms);
        node.observe(Server::Running(primary));
        node.observe(Server::Stopped);
        node.read_dcs(key(standbys));
        node.decide().reason == crate::Reason::StartingPrimaryAfterFailure
    };
    assert!(restarts_as_primary(999, &["b"]));
    assert!(!restarts_as_primary(1_000, &["b"]));
    assert!(restarts_as_primary(1_000, &[]));
}

#[test]
fn a_restarted_agent_of_a_stopped_primary_fails_its_health_check_until_it_has_read_the_dcs() {
    let mut node = Leader::of(leader());
    let passes =
        |node: &Leader| crate::report::member::leads_until(&node.view, node.now.mono).is_some();
    node.view.cluster = Default::default();
    assert!(passes(&node));
    node.observe(Server::Stopped);
    assert!(!passes(&node));
}

#[test]
fn a_restarted_agent_that_cannot_read_the_dcs_is_isolated_while_commits_are_blocked() {
    let mut node = Leader::of(leader());
    node.view.cluster = Default::default();
    let expected = node.now.mono + Duration::from_secs(1);
    assert_eq!(isolated_at(&node.view), Some(expected));
    node.view.early.unacknowledged_since = None;
    assert_eq!(isolated_at(&node.view), None);
}
