//! The simulator passes a node's status and fencing vote directly to the other nodes. These tests
//! show that a real member reads the same values from the REST API, and pin the exceptions.

use pgherd_api::early::VoteResponse;
use pgherd_api::status::Status;
use pgherd_kernel::{Command, EarlyFact, Me, Node, Observation, Startup};
use pgherd_types::postgres::ControlState;
use pgherd_types::*;
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestRunner};
use proptest::{option, sample};
use serde_json::json;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

const SYSTEM: SystemId = SystemId(7);

/// The kernel of a member, and its clock.
struct Peer {
    node: Node,
    now: Now,
    operation: Option<OperationId>,
}

#[derive(Clone, Debug)]
enum Input {
    Postgres(Box<Server>),
    Cluster {
        has_leader: bool,
        sync_revision: i64,
    },
    OperationDone,
    Observed(Box<Observation>),
}

impl Peer {
    fn new(name: &str, settings: Settings) -> Self {
        let me = Me {
            name: name.into(),
            early_failover: true,
            ..Me::default()
        };
        let now = Now {
            mono: Instant::from_millis(1_000_000),
            wall: WallTime(0),
        };
        let node = Node::new(
            Startup {
                me,
                settings,
                ..Startup::default()
            },
            now.mono,
        );
        Self {
            node,
            now,
            operation: None,
        }
    }

    fn step(&mut self, input: Input) {
        self.wait(1);
        let observation = match input {
            Input::Postgres(server) => Some(observed(*server, self.now)),
            Input::Cluster {
                has_leader,
                sync_revision,
            } => Some(Observation::Cluster {
                cluster: Arc::new(cluster(&self.node.me().name, has_leader, sync_revision)),
                read_at: self.now.mono,
            }),
            Input::OperationDone => {
                self.operation
                    .take()
                    .map(|id| Observation::OperationFinished {
                        id,
                        end: OperationEnd::Done,
                    })
            }
            Input::Observed(observation) => Some(*observation),
        };
        for command in self.node.step(observation, self.now).commands {
            if let Command::StartOperation { id, .. } = command {
                self.operation = Some(id);
            }
        }
    }

    fn wait(&mut self, ms: u64) {
        self.now.mono = self.now.mono + Duration::from_millis(ms);
    }

    /// The status as the peer prober reads it, with the same clock.
    fn parsed(&self) -> Option<PeerStatus> {
        let reason = self.node.predict(self.now).reason;
        let published = Arc::new(self.node.status(&reason, self.now));
        let text = pgherd_web::status::text(&published, self.now.mono);
        let status: Status = serde_json::from_str(&text).unwrap();
        status.peer_status(Instant::default(), self.now.mono)
    }

    /// The status as the simulator delivers it.
    fn simulated(&self) -> Option<PeerStatus> {
        self.node.postgres()?.serving()?;
        let mut status = self.node.peer_status(self.now);
        let has_logical_slot = self.node.settings().slots.logical().next().is_some();
        status.safe_slots = status.safe_slots.filter(|_| has_logical_slot);
        Some(status)
    }
}

fn observed(server: Server, now: Now) -> Observation {
    let is_primary =
        matches!(&server, Server::Running(it) | Server::Refusing(it) if !it.in_recovery);
    let control = ControlData {
        system_id: SYSTEM,
        state: match is_primary {
            true => ControlState::InProduction,
            false => ControlState::InArchiveRecovery,
        },
        checkpoint_lsn: Lsn(1),
        redo_lsn: Lsn(1),
        checkpoint_timeline: Timeline(1),
        min_recovery_lsn: Lsn(0),
        min_recovery_timeline: Timeline(0),
        standby_signal: !is_primary,
        was_primary: is_primary,
        wal_end: None,
        wal_extent: None,
        major_version: 17,
        rewindable: true,
        rewind_interrupted: false,
        needs_reinitialization: false,
        has_duplicate_timeline: false,
    };
    Observation::Postgres(Arc::new(PostgresState {
        observed_at: now.mono,
        wall: now.wall,
        data: DataDirectory::Present(control),
        server,
        progress: None,
        start_trouble: None,
        responsive_sources: Default::default(),
        wal_padding: None,
        crashed_with_local_commits: false,
        active_at: None,
    }))
}

/// A cluster in which `standby` is synchronous.
fn cluster(standby: &MemberName, has_leader: bool, sync_revision: i64) -> Cluster {
    Cluster {
        initialize: Some(Initialize::Done(SYSTEM)),
        leader: has_leader.then(|| LeaderKey {
            name: "leader".into(),
            lease: Some(LeaseId::new(1)),
        }),
        sync: SyncSeen::Valid(SyncKey {
            mod_revision: Revision::new(sync_revision),
            leader: Some("leader".into()),
            quorum: 0,
            standbys: [standby.into()].into(),
        }),
        ..Cluster::default()
    }
}

fn settings(mode: SyncMode, has_logical_slot: bool) -> Settings {
    let mut settings = Settings {
        failsafe_mode: true,
        ..Settings::default()
    };
    settings.sync.mode = mode;
    let slot = PermanentSlot {
        kind: SlotKind::Logical(Decoding {
            database: "db".into(),
            plugin: "pgoutput".into(),
        }),
        in_standby_cluster: None,
    };
    settings
        .slots
        .permanent
        .extend(has_logical_slot.then(|| ("cdc".into(), slot)));
    settings
}

fn standby() -> RunningServer {
    RunningServer {
        in_recovery: true,
        timeline: Some(Timeline(2)),
        received: Lsn(9),
        ..RunningServer::default()
    }
}

fn any_lsn() -> impl Strategy<Value = Lsn> {
    prop_oneof![0..3_u64, any::<u64>()].prop_map(Lsn)
}

prop_compose! {
    fn any_server()(
        [in_recovery, streaming, restore_command, outdated, lost] in any::<[bool; 5]>(),
        [flushed, received, replayed] in [any_lsn(), any_lsn(), any_lsn()],
        timeline in option::of(1..=u32::MAX),
        upstream in option::of((".{1,8}", any::<u16>())),
    ) -> RunningServer {
        let slot = SeenSlot {
            name: "cdc".into(),
            database: Some("db".into()),
            plugin: Some("pgoutput".into()),
            lost,
            confirmed: Some(Lsn(1)),
            ..SeenSlot::default()
        };
        RunningServer {
            in_recovery,
            streaming: streaming && in_recovery,
            restore_command,
            recovery_parameters_outdated: outdated && in_recovery,
            flushed,
            received,
            replayed,
            timeline: timeline.map(Timeline),
            upstream: upstream.filter(|_| in_recovery),
            slots: vec![slot],
            server_version: 170_000,
            ..RunningServer::default()
        }
    }
}

fn any_tags() -> impl Strategy<Value = Tags> {
    let values = json!([
        null,
        true,
        false,
        -1,
        0,
        7,
        2.0,
        "3",
        "on",
        "x",
        1_u64 << 40
    ]);
    let value = || sample::select(values.as_array().unwrap().clone());
    (value(), value()).prop_map(|(excluded, priority)| {
        let tags = json!({"nofailover": excluded, "failover_priority": priority});
        Tags::read(tags.as_object().unwrap()).0
    })
}

fn any_input() -> impl Strategy<Value = Input> {
    let acknowledged = Observation::FailsafeAcknowledged {
        to: "leader".into(),
        slots: [].into(),
    };
    let observation = prop_oneof![
        any_tags().prop_map(Observation::Tags),
        any::<bool>().prop_map(Observation::WatchdogFailed),
        Just(acknowledged),
    ];
    let down = sample::select(vec![Server::Stopped, Server::Starting, Server::Stopping]);
    let cluster = |has_leader| Input::Cluster {
        has_leader,
        sync_revision: 1,
    };
    prop_oneof![
        4 => any_server().prop_map(Server::Running).prop_map(Box::new).prop_map(Input::Postgres),
        1 => down.prop_map(Box::new).prop_map(Input::Postgres),
        3 => any::<bool>().prop_map(cluster),
        3 => Just(Input::OperationDone),
        3 => observation.prop_map(|observation| Input::Observed(Box::new(observation))),
    ]
}

fn runner() -> TestRunner {
    TestRunner::new(ProptestConfig {
        cases: 400,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })
}

#[test]
fn a_parsed_status_equals_the_simulated_one() {
    let mode = sample::select(vec![SyncMode::Off, SyncMode::On, SyncMode::Quorum]);
    // A run is shorter than the age at which an observation of PostgreSQL expires.
    let inputs = prop::collection::vec((any_input(), 0..1000_u64), 1..20);
    let compared = RefCell::new(Vec::new());
    let result = runner().run(
        &(mode, any::<bool>(), inputs),
        |(mode, has_slot, inputs)| {
            let mut peer = Peer::new("b", settings(mode, has_slot));
            for (input, delay_ms) in inputs {
                peer.step(input);
                peer.wait(delay_ms);
                prop_assert_eq!(peer.parsed(), peer.simulated());
                compared.borrow_mut().extend(peer.simulated());
            }
            Ok(())
        },
    );
    result.unwrap();

    // A field that is lost in transit is noticed only if it differs from its default.
    let occurs = |has: fn(&PeerStatus) -> bool| compared.borrow().iter().any(has);
    assert!(occurs(|it| it.is_primary));
    assert!(occurs(|it| it.streams == Some(true)));
    assert!(occurs(|it| it.recovery_parameters_outdated));
    assert!(occurs(|it| it.priority > 1));
    assert!(occurs(|it| it.safe_slots.iter().flatten().count() > 0));
    assert!(occurs(|it| it.watchdog_failed));
    assert!(occurs(|it| it.candidacy == Candidacy::Barred));
    assert!(occurs(|it| it.candidacy == Candidacy::SteppedDown));
    assert!(occurs(|it| it.failsafe_ack_ms > 0));
}

#[test]
fn a_parsed_fencing_vote_equals_the_simulated_one() {
    let cases = ("pg.{0,70}", 1..=i64::MAX, 1..=u32::MAX, 1..=u64::MAX);
    let result = runner().run(&cases, |(name, sync_revision, timeline, position)| {
        let server = Server::Running(RunningServer {
            timeline: Some(Timeline(timeline)),
            received: Lsn(position),
            ..standby()
        });
        let voted = EarlyFact::Voted {
            revision: Revision::new(sync_revision),
            leader: "leader".into(),
        };
        let mut peer = Peer::new(&name, settings(SyncMode::On, false));
        peer.step(Input::Cluster {
            has_leader: true,
            sync_revision,
        });
        peer.step(Input::Observed(Box::new(Observation::Early(voted))));
        peer.step(Input::Postgres(Box::new(server.clone())));
        peer.step(Input::OperationDone);
        peer.step(Input::Postgres(Box::new(server)));
        let vote = peer.node.fencing_vote().expect("replication is suspended");

        let name = MemberName(name);
        let text = serde_json::to_string(&VoteResponse::new(name.clone(), &vote)).unwrap();
        let response: VoteResponse = serde_json::from_str(&text).unwrap();
        prop_assert_eq!(response.vote_of(&name), Ok(vote));
        Ok(())
    });
    result.unwrap();
}

/// The states in which the API and the simulator differ. The property does not generate them.
mod exceptions {
    use super::*;

    /// Asserts that `adjust` turns the simulated status into the parsed one, and is needed.
    fn assert_differs(server: Server, adjust: fn(&mut PeerStatus)) {
        let mut peer = Peer::new("b", settings(SyncMode::Off, true));
        peer.step(Input::Postgres(Box::new(server)));
        let (parsed, mut simulated) = (peer.parsed().unwrap(), peer.simulated().unwrap());
        assert_ne!(parsed, simulated);
        adjust(&mut simulated);
        assert_eq!(parsed, simulated);
    }

    #[test]
    fn the_api_omits_the_safe_slots_of_a_server_that_rejects_the_agent() {
        assert_differs(Server::Refusing(standby()), |it| it.safe_slots = None);
    }

    #[test]
    fn the_api_omits_the_former_recovery_parameters_of_a_primary() {
        let server = Server::Running(RunningServer {
            in_recovery: false,
            upstream: Some(("leader".into(), 5432)),
            recovery_parameters_outdated: true,
            ..standby()
        });
        assert_differs(server, |it| {
            it.upstream = None;
            it.recovery_parameters_outdated = false;
        });
    }

    #[test]
    fn the_api_omits_the_position_of_an_expired_observation() {
        let mut peer = Peer::new("b", Settings::default());
        peer.step(Input::Postgres(Box::new(Server::Running(standby()))));
        peer.wait(2 * millis(peer.node.settings().loop_wait) + 5000);
        assert_eq!(peer.parsed(), peer.simulated());
        peer.wait(1);
        assert!(peer.parsed().is_none() && peer.simulated().is_some());
    }
}
