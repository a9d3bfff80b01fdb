use crate::report::member::{leads_until, phase};
use crate::testing::*;
use crate::{CheckpointReport, Decision, Observation, View, decide};
use alloc::sync::Arc;
use core::time::Duration;
use pgherd_types::{
    Cluster, DcsWrite, NodeRequest, NodeRequestResult, Now, PostgresState, RequestId,
    RestartRequest, Server, ServerPhase, StandbyCluster,
};

/// A primary with dirty buffers, whose lease and observations stay current.
struct Leader {
    view: View,
    now: Now,
}

impl Leader {
    fn new(case: Case) -> Self {
        let (mut view, now) = case.build();
        view.checkpoints = Default::default();
        Self { view, now }
    }

    fn with_switchover() -> Self {
        let case = with_request(primary(), Some("a"), Some("b"));
        Self::new(case.peers(vec![("b", responded(1000))]))
    }

    fn with_restart() -> Self {
        let mut leader = Self::new(primary());
        leader.request(1, NodeRequest::Restart(RestartRequest::default()));
        leader
    }

    fn with_shutdown() -> Self {
        let mut leader = Self::new(primary());
        leader.observe(Observation::ShutdownRequested);
        leader
    }

    fn with_demotion() -> Self {
        let mut leader = Self::new(primary());
        let before = leader.view.settings.clone();
        leader.view.settings.standby_cluster = Some(StandbyCluster {
            host: Some("remote".into()),
            port: 5432,
        });
        let View {
            history, settings, ..
        } = &mut leader.view;
        history.settings_changed(&before, settings, leader.now.mono);
        leader
    }

    fn request(&mut self, id: u64, request: NodeRequest) {
        crate::operator::validation::validate(&self.view, &request, self.now.mono).unwrap();
        let id = RequestId(id);
        self.observe(Observation::NodeRequested { id, request });
    }

    fn observe(&mut self, observation: Observation) {
        self.view.apply(observation, self.now);
    }

    fn change_cluster(&mut self, change: impl FnOnce(&mut Cluster)) {
        let mut cluster = Cluster::clone(self.view.cluster.get().unwrap());
        change(&mut cluster);
        self.view.read(Arc::new(cluster), self.now);
    }

    fn observe_server(&mut self, server: Server) {
        let state = PostgresState {
            observed_at: self.now.mono,
            server,
            ..PostgresState::clone(self.view.postgres.get().unwrap())
        };
        self.observe(Observation::Postgres(Arc::new(state)));
    }

    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now = self.now.after(Duration::from_secs(1));
            let mut grant = self.view.lease.current.unwrap();
            grant.sent_at = self.now.mono;
            let leader_proven = true;
            self.observe(Observation::LeaseRenewed {
                grant,
                leader_proven,
            });
            self.change_cluster(|_| {});
            self.observe_server(Server::Running(server(false)));
        }
    }

    fn decide(&mut self, action: &str, reason: &str) -> Decision {
        let decision = decide(&self.view, self.now);
        self.view.dispatched(&decision, self.now);
        let outcome = (name_of(&decision.role), decision.reason.id());
        assert_eq!(outcome, (action.to_owned(), reason));
        decision
    }

    /// Runs one checkpoint, throughout which the node must pass its health checks.
    fn checkpoint(&mut self, seconds: u64) {
        assert!(self.decide("Hold", "Checkpointing").upkeep.checkpoint);
        for _ in 0..seconds {
            self.advance(1);
            let decision = self.decide("Hold", "Checkpointing");
            assert!(!decision.upkeep.checkpoint && decision.upkeep.responses.is_empty());
            assert!(leads_until(&self.view, self.now.mono).is_some());
            assert_eq!(phase(&self.view), ServerPhase::Running);
        }
        self.observe(Observation::Checkpoint(CheckpointReport::Completed));
    }
}

#[test]
fn a_restart_and_a_shutdown_wait_for_checkpoints_of_any_length() {
    for (mut leader, reason) in [
        (Leader::with_restart(), "Restarting"),
        (Leader::with_shutdown(), "ShuttingDown"),
    ] {
        for seconds in [900, 20, 0] {
            leader.checkpoint(seconds);
        }
        let decision = leader.decide("Stop Fast", reason);
        assert_eq!(decision.upkeep.responses, []);
        assert_ne!(phase(&leader.view), ServerPhase::Running);
    }
}

#[test]
fn a_demoted_primary_stops_after_its_checkpoints_or_after_30_seconds() {
    let mut quick = Leader::with_demotion();
    quick.checkpoint(0);
    quick.advance(1);
    quick.decide("Stop Fast", "DemotingToStandbyCluster");

    let mut slow = Leader::with_demotion();
    slow.checkpoint(29);
    slow.decide("Hold", "Checkpointing");
    slow.advance(1);
    slow.decide("Stop Fast", "DemotingToStandbyCluster");
}

#[test]
fn a_switchover_checks_its_candidate_again_after_a_long_checkpoint() {
    let after_checkpoints = |position| {
        let mut leader = Leader::with_switchover();
        leader.checkpoint(110);
        leader.checkpoint(0);
        leader.decide("Probe", "LookingForSuccessor");
        let reports = vec![pgherd_types::PeerReport {
            name: "b".into(),
            response: position,
        }];
        let round = leader.view.requests.last_round;
        leader.observe(Observation::Peers { round, reports });
        leader
    };
    after_checkpoints(responded(1000)).decide("Stop Fast", "HandingOver");
    after_checkpoints(silent()).decide("Hold", "AwaitingCandidate");
}

#[test]
fn a_switchover_without_a_candidate_runs_no_checkpoint() {
    let case = with_request(primary(), Some("a"), Some("b"));
    let leader = Leader::new(case.peers(vec![("b", silent())]));
    let decision = decide(&leader.view, leader.now);
    assert_eq!(decision.reason.id(), "ManualRequestCleared");
    assert!(!decision.upkeep.checkpoint);
}

#[test]
fn a_canceled_switchover_leaves_the_primary_running() {
    let mut leader = Leader::with_switchover();
    leader.checkpoint(30);
    leader.decide("Hold", "Checkpointing");
    assert!(super::progress(&leader.view, leader.now.mono).is_some());
    leader.change_cluster(|cluster| cluster.failover = None);
    leader.decide("Hold", "LeaderWithLock");
    assert_eq!(super::progress(&leader.view, leader.now.mono), None);
    leader.observe(Observation::Checkpoint(CheckpointReport::Completed));
    assert!(!leader.decide("Hold", "LeaderWithLock").upkeep.checkpoint);
}

#[test]
fn a_canceled_restart_leaves_the_primary_running() {
    let mut leader = Leader::with_restart();
    leader.checkpoint(30);
    leader.request(2, NodeRequest::CancelRestart);
    let responses = leader.decide("Hold", "LeaderWithLock").upkeep.responses;
    assert!(matches!(
        responses[..],
        [(RequestId(1), NodeRequestResult::Failed(_))]
    ));
}

#[test]
fn a_restart_is_refused_while_the_agent_prepares_its_shutdown() {
    let leader = Leader::with_shutdown();
    let restart = NodeRequest::Restart(RestartRequest::default());
    let result = crate::operator::validation::validate(&leader.view, &restart, leader.now.mono);
    assert_eq!(result, Err(NodeRequestResult::Busy("shutdown".to_owned())));
}

#[test]
fn a_second_request_or_an_abandoned_checkpoint_begins_the_shutdown() {
    let abandoned = Observation::Checkpoint(CheckpointReport::Abandoned);
    for observation in [Observation::ShutdownRequested, abandoned] {
        let mut leader = Leader::with_shutdown();
        leader.decide("Hold", "Checkpointing");
        leader.advance(40);
        leader.observe(observation);
        leader.decide("Stop Fast", "ShuttingDown");
    }
}

#[test]
fn a_health_check_that_times_out_does_not_end_the_checkpoint() {
    let mut leader = Leader::with_shutdown();
    leader.decide("Hold", "Checkpointing");
    leader.advance(5);
    leader.observe_server(Server::Unresponsive("timeout".into()));
    leader.decide("Hold", "Unresponsive");
    leader.advance(1);
    leader.decide("Hold", "Checkpointing");
}

#[test]
fn the_member_key_shows_the_progress() {
    let mut leader = Leader::with_restart();
    leader.decide("Hold", "Checkpointing");
    leader.advance(20);
    leader.observe(Observation::Checkpoint(CheckpointReport::Written(5 << 20)));
    let writes = leader.decide("Hold", "Checkpointing").upkeep.writes;
    let published = writes.iter().find_map(|write| match write {
        DcsWrite::Member(doc) => doc.checkpoint,
        _ => None,
    });
    assert_eq!(
        published.unwrap().to_string(),
        "writing buffers and sending WAL before the shutdown: 5.0 MB in 20 s"
    );
}
