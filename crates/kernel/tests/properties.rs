//! Properties of every view reachable by any sequence of observations: `decide` never panics, is
//! deterministic, never repeats a request, schedules a timely wake-up, and violates no invariant.

use pgherd_kernel::simulation::{
    Action, Decision, View, candidates, check, decide, successors, validate, without_leader,
};
use pgherd_kernel::sync::FencingVote;
use pgherd_kernel::{EarlyFact, Me, Observation};
use pgherd_types::postgres::{ControlState, SeenSlot};
use pgherd_types::{
    ChangeIndex, Cluster, ConfigKey, Contact, ControlData, DataDirectory, DcsError, DcsWrite, Disk,
    DiskError, FailoverKey, FenceOrder, HistoryRow, Initialize, Instant, LeaderKey, LeaseGrant,
    LeaseId, Lsn, Member, MemberDoc, MemberName, NodeRequest, Now, Operation, OperationEnd,
    OperationId, PeerReport, PeerResponse, PeerStatus, PostgresState, Promotion, Reach, RequestId,
    RestartFilter, RestartRequest, Revision, RewindPolicy, Role, RunningServer, Schedule,
    ScheduledRestart, Server, Settings, SlotReport, StandbyCluster, StatusKey, SyncKey, SyncMode,
    SyncName, SyncSeen, SyncSettings, SystemId, Tags, Timeline, WallTime,
};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestRunner};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const BEGIN_MS: u64 = 1_000_000;

/// An observation whose timestamps are still offsets before its arrival time.
#[derive(Clone, Debug)]
enum Raw {
    Cluster(Arc<Cluster>, u64),
    DcsLost(u64),
    Renewed(i64, u64, bool),
    LeaseRefused(DcsError),
    Acquired(i64, u64),
    AcquireRefused(DcsError),
    Released,
    ReleaseRefused(DcsError),
    AnswerWrites(Option<DcsError>),
    Postgres(DataDirectory, Box<Server>, u64),
    Peers(Vec<PeerReport>),
    /// The promotion in progress has made PostgreSQL writable.
    Promoted,
    Finished(OperationEnd),
    Slots(bool),
    NodeRequested(NodeRequest),
    Settings {
        pause: bool,
        failsafe: bool,
        rewind: bool,
        replace: bool,
    },
    AcknowledgedRound(bool),
    FailsafeAckActive(MemberName),
    /// One of the responses in an early failover.
    Early(u8),
    Watchdog(bool),
    /// A disk that is healthy, full or unresponsive.
    Disk(u8),
    Shutdown,
}

fn disk(state: u8, since: Instant) -> Disk {
    let error = DiskError {
        is_full: true,
        ends_writes: true,
        since,
        text: "no space left".to_owned(),
    };
    Disk {
        error: (state == 1).then_some(error),
        unresponsive_from: (state == 2).then_some(since),
        ..Disk::default()
    }
}

fn name() -> impl Strategy<Value = MemberName> {
    prop::sample::select(&NAMES[..]).prop_map(MemberName::from)
}
fn lease() -> impl Strategy<Value = i64> {
    1..4i64
}
fn timeline() -> impl Strategy<Value = Timeline> {
    (1..5u32).prop_map(Timeline)
}
fn lsn() -> impl Strategy<Value = Lsn> {
    prop_oneof![Just(0), 100..105u64, Just(5_000_000)].prop_map(Lsn)
}
fn refused() -> impl Strategy<Value = DcsError> {
    prop_oneof![
        Just(DcsError::Conflict),
        Just(DcsError::LeaseExpired),
        Just(DcsError::Denied("no".into())),
        Just(DcsError::OutcomeUnknown("silence".into()))
    ]
}
fn tags() -> impl Strategy<Value = Tags> {
    (
        any::<bool>(),
        option::of(-1..3i32),
        any::<bool>(),
        option::of(name()),
    )
        .prop_map(|(nofailover, priority, clonefrom, from)| {
            let replicatefrom = from.map(|n| n.0);
            Tags {
                nofailover,
                failover_priority: priority,
                clonefrom,
                replicatefrom,
                ..Tags::default()
            }
        })
}
fn rows() -> impl Strategy<Value = Vec<HistoryRow>> {
    vec((timeline(), lsn()), 0..4).prop_map(|mut rows| {
        rows.sort();
        rows.dedup_by_key(|row| row.0);
        let row = |(timeline, switch_lsn)| HistoryRow {
            timeline,
            switch_lsn,
            reason: "r".into(),
            at: None,
            new_leader: None,
        };
        rows.into_iter().map(row).collect()
    })
}
fn member_doc() -> impl Strategy<Value = MemberDoc> {
    let role = prop_oneof![
        Just(Role::Primary),
        Just(Role::Replica),
        Just(Role::Demoted),
        Just(Role::Uninitialized)
    ];
    (
        name(),
        any::<bool>(),
        option::of(role),
        tags(),
        option::of(lsn()),
        option::of(timeline()),
        any::<bool>(),
    )
        .prop_map(
            |(name, known, role, tags, xlog_location, timeline, running)| MemberDoc {
                conn_url: known.then(|| format!("postgres://{name}:5432/x")),
                api_url: known.then(|| format!("http://{name}:8008/patroni")),
                state: if running { "running" } else { "stopped" }.into(),
                role,
                early_failover: known,
                tags,
                xlog_location,
                timeline,
                ..MemberDoc::default()
            },
        )
}
fn initialize() -> impl Strategy<Value = Option<Initialize>> {
    prop_oneof![
        1 => Just(None),
        4 => Just(Some(Initialize::Done(SystemId(7)))),
        1 => Just(Some(Initialize::Done(SystemId(8)))),
        1 => Just(Some(Initialize::Garbage)),
        1 => option::of(lease()).prop_map(|l| Some(Initialize::InProgress { lease: l.map(LeaseId::new) })),
    ]
}
fn failover() -> impl Strategy<Value = FailoverKey> {
    let schedule = prop_oneof![
        2 => Just(None),
        1 => (0..40_i64).prop_map(|s| Some(Schedule::At { at: WallTime(s * 1000), text: "then".into() })),
        1 => Just(Some(Schedule::Garbage("soon".into()))),
    ];
    (option::of(name()), option::of(name()), schedule).prop_map(|(leader, candidate, schedule)| {
        FailoverKey {
            mod_revision: Revision::new(1),
            leader,
            candidate,
            schedule,
            site: None,
            primary_is_down: false,
            allow_unfit: false,
        }
    })
}
fn sync_key() -> impl Strategy<Value = SyncSeen> {
    let valid = (option::of(name()), 0..3u32, vec(name(), 0..3), 1..4i64).prop_map(
        |(leader, quorum, names, revision)| {
            let standbys = names.into_iter().map(SyncName::from).collect();
            SyncSeen::Valid(SyncKey {
                mod_revision: Revision::new(revision),
                leader,
                quorum,
                standbys,
            })
        },
    );
    prop_oneof![3 => Just(SyncSeen::Absent), 1 => Just(SyncSeen::Garbage { mod_revision: Revision::new(2) }), 4 => valid]
}
fn cluster() -> impl Strategy<Value = Cluster> {
    let leader = option::of((name(), option::of(lease())));
    let members = btree_map(name(), (option::of(lease()), member_doc()), 0..4);
    let config = option::of(any::<bool>());
    let failover = option::of(failover());
    let known = (option::of(rows()), option::of(timeline()));
    (
        initialize(),
        leader,
        members,
        lsn(),
        known,
        config,
        failover,
        sync_key(),
    )
        .prop_map(
            |(
                initialize,
                leader,
                members,
                optime,
                (history, timeline_reserved),
                config,
                failover,
                sync,
            )| Cluster {
                id: None,
                terminating: Default::default(),
                pods: None,
                lock_end: None,
                operation: None,
                operation_revision: None,
                config_history: None,
                records: Default::default(),
                site: Default::default(),
                status_is_leaders: true,
                failovers: Vec::new(),
                index: ChangeIndex(1),
                initialize,
                leader: leader.map(|(name, lease)| LeaderKey {
                    name,
                    lease: lease.map(LeaseId::new),
                }),
                members: members
                    .into_iter()
                    .map(|(name, (lease, doc))| {
                        (
                            name.clone(),
                            Member {
                                name,
                                lease: lease.map(LeaseId::new),
                                doc,
                            },
                        )
                    })
                    .collect(),
                status: StatusKey {
                    optime,
                    ..StatusKey::default()
                },
                history,
                timeline_reserved,
                config: config.map(|valid| ConfigKey {
                    mod_revision: Revision::new(1),
                    text: "{}".into(),
                    valid,
                }),
                failover,
                sync,
                failsafe: None,
            },
        )
}
fn data() -> impl Strategy<Value = DataDirectory> {
    let state = prop_oneof![
        Just(ControlState::ShutDown),
        Just(ControlState::InProduction),
        Just(ControlState::InArchiveRecovery)
    ];
    let control = (
        state,
        lsn(),
        timeline(),
        lsn(),
        timeline(),
        any::<bool>(),
        option::of(lsn()),
    )
        .prop_map(
            |(
                state,
                checkpoint_lsn,
                checkpoint_timeline,
                min_recovery_lsn,
                min_recovery_timeline,
                standby_signal,
                wal_end,
            )| {
                DataDirectory::Present(ControlData {
                    system_id: SystemId(7),
                    state,
                    checkpoint_lsn,
                    redo_lsn: Lsn(0),
                    checkpoint_timeline,
                    min_recovery_lsn,
                    min_recovery_timeline,
                    standby_signal,
                    was_primary: !standby_signal,
                    wal_end,
                    major_version: 15,
                    rewindable: true,
                    rewind_interrupted: false,
                    needs_reinitialization: false,
                    has_duplicate_timeline: false,
                    wal_extent: None,
                })
            },
        );
    prop_oneof![1 => Just(DataDirectory::Empty), 1 => Just(DataDirectory::Unusable("why".into())), 8 => control]
}
fn running() -> impl Strategy<Value = RunningServer> {
    let slots = vec(name(), 0..3);
    (
        any::<bool>(),
        rows(),
        option::of(timeline()),
        lsn(),
        lsn(),
        any::<bool>(),
        option::of(name()),
        slots,
    )
        .prop_map(
            |(in_recovery, history, timeline, end, replayed, streaming, upstream, slots)| {
                RunningServer {
                    in_recovery,
                    refuses: None,
                    refuses_restart: None,
                    history: if in_recovery { Vec::new() } else { history },
                    timeline,
                    flushed: if in_recovery { Lsn(0) } else { end },
                    received: if in_recovery { end } else { Lsn(0) },
                    replayed,
                    replayed_timestamp: None,
                    replay_paused: false,
                    replay_held_up: None,
                    stuck_write: None,
                    streaming,
                    receiver_pid: None,
                    stream_error: None,
                    connections: None,
                    standby_clusters: Vec::new(),
                    cache_warmth: None,
                    wal_removed: false,
                    retention: Default::default(),
                    latest_end: None,
                    restore_command: false,
                    recovery_parameters_outdated: false,
                    slots_gone: upstream
                        .iter()
                        .map(|name: &MemberName| name.slot_name())
                        .collect(),
                    upstream: upstream.map(|name| (name.0, 5432)),
                    forked_at: None,
                    used_timeline: None,
                    slots: slots
                        .into_iter()
                        .map(|name| SeenSlot {
                            name: name.slot_name(),
                            physical: true,
                            restart_lsn: Some(end),
                            ..SeenSlot::default()
                        })
                        .collect(),
                    walsenders: Vec::new(),
                    sync: Default::default(),
                    postmaster_start_time: String::new(),
                    server_version: 150_018,
                    pending_restart: false,
                    pending_restart_reason: Vec::new(),
                    replay_stall: None,
                    is_broken: false,
                    replication_limits: None,
                    delays_replay: false,
                }
            },
        )
}
fn server() -> impl Strategy<Value = Server> {
    prop_oneof![
        2 => Just(Server::Stopped),
        1 => Just(Server::Orphaned),
        1 => Just(Server::Starting),
        1 => Just(Server::Stopping),
        1 => Just(Server::Archiving),
        1 => Just(Server::Unresponsive("why".into())),
        6 => running().prop_map(Server::Running),
        1 => running().prop_map(Server::Refusing),
    ]
}
fn report() -> impl Strategy<Value = PeerReport> {
    let status = (
        any::<bool>(),
        lsn(),
        option::of(timeline()),
        0..3i32,
        0..3000u64,
    )
        .prop_map(|(is_primary, position, timeline, priority, ago)| {
            let observed_at = Instant::from_millis(BEGIN_MS + ago);
            PeerResponse::Status(PeerStatus {
                is_primary,
                position,
                timeline,
                streams: None,
                recovery_parameters_outdated: false,
                upstream: None,
                priority,
                safe_slots: None,
                watchdog_failed: false,
                candidacy: Default::default(),
                failsafe_ack_ms: 0,
                observed_at,
                replayed: Lsn(0),
                replay_paused: false,
            })
        });
    let response = prop_oneof![1 => Just(PeerResponse::Silent("x".into())), 3 => status];
    (name(), response).prop_map(|(name, response)| PeerReport { name, response })
}
fn request() -> impl Strategy<Value = NodeRequest> {
    let filter = (
        option::of(prop_oneof![Just(Role::Primary), Just(Role::Replica)]),
        any::<bool>(),
    )
        .prop_map(|(role, pending_only)| RestartFilter {
            role,
            below_version: None,
            pending_only,
        });
    let restart = filter.prop_map(|filter| RestartRequest {
        filter,
        timeout: None,
    });
    prop_oneof![
        3 => restart.clone().prop_map(NodeRequest::Restart),
        1 => (restart, 0..40_i64).prop_map(|(request, s)| NodeRequest::ScheduleRestart(ScheduledRestart {
            at: WallTime(s * 1000),
            text: "then".into(),
            request,
            shown: Vec::new(),
            postmaster_start_time: String::new(),
        })),
        1 => Just(NodeRequest::CancelRestart),
        2 => (any::<bool>(), any::<bool>())
            .prop_map(|(force, from_leader)| NodeRequest::Reinitialize { force, from_leader }),
    ]
}
fn fact() -> impl Strategy<Value = Raw> {
    let end = prop_oneof![
        3 => Just(OperationEnd::Done),
        1 => Just(OperationEnd::Failed("why".into())),
        1 => Just(OperationEnd::Cancelled),
        1 => Just(OperationEnd::TooLate)
    ];
    let ago = || 0..400u64;
    prop_oneof![
        48 => (cluster(), ago()).prop_map(|(c, ago)| Raw::Cluster(Arc::new(c), ago)),
        8 => ago().prop_map(Raw::DcsLost),
        32 => (lease(), ago(), any::<bool>()).prop_map(|(l, ago, proven)| Raw::Renewed(l, ago, proven)),
        8 => refused().prop_map(Raw::LeaseRefused),
        24 => (lease(), ago()).prop_map(|(l, ago)| Raw::Acquired(l, ago)),
        8 => refused().prop_map(Raw::AcquireRefused),
        8 => Just(Raw::Released),
        8 => refused().prop_map(Raw::ReleaseRefused),
        24 => option::of(refused()).prop_map(Raw::AnswerWrites),
        48 => (data(), server(), ago()).prop_map(|(d, s, ago)| Raw::Postgres(d, Box::new(s), ago)),
        24 => vec(report(), 0..3).prop_map(Raw::Peers),
        8 => Just(Raw::Promoted),
        32 => end.prop_map(Raw::Finished),
        8 => any::<bool>().prop_map(Raw::Slots),
        4 => request().prop_map(Raw::NodeRequested),
        6 => (any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>())
            .prop_map(|(pause, failsafe, rewind, replace)| Raw::Settings { pause, failsafe, rewind, replace }),
        8 => any::<bool>().prop_map(Raw::AcknowledgedRound),
        2 => name().prop_map(Raw::FailsafeAckActive),
        24 => (0..11u8).prop_map(Raw::Early),
        1 => any::<bool>().prop_map(Raw::Watchdog),
        3 => (0..3u8).prop_map(Raw::Disk),
        1 => Just(Raw::Shutdown),
    ]
}

/// Converts a raw fact into observations, given the pending requests.
fn observations(raw: Raw, view: &View, now: Now) -> Vec<Observation> {
    let before = |ago: u64| now.mono.minus(Duration::from_millis(ago));
    let grant = |lease: i64, ago: u64| LeaseGrant {
        lease: LeaseId::new(lease),
        sent_at: before(ago),
        ttl_ms: 30_000,
        requested_ttl_ms: None,
    };
    vec![match raw {
        Raw::Cluster(cluster, ago) => Observation::Cluster {
            cluster,
            read_at: before(ago),
        },
        Raw::DcsLost(ago) => Observation::DcsLost { since: before(ago) },
        Raw::Renewed(lease, ago, leader_proven) => Observation::LeaseRenewed {
            grant: grant(lease, ago),
            leader_proven,
        },
        Raw::LeaseRefused(cause) => Observation::LeaseRefused { cause },
        Raw::Acquired(lease, ago) => Observation::LeaderAcquired(grant(lease, ago)),
        Raw::AcquireRefused(cause) => Observation::AcquireRefused(cause),
        Raw::Released => Observation::LeaderReleased,
        Raw::ReleaseRefused(cause) => Observation::ReleaseRefused(cause),
        Raw::AnswerWrites(response) => {
            let asked = view.requests.writes.values().map(|ask| ask.what.clone());
            let responded = |write: DcsWrite| match &response {
                None => Observation::Written(write),
                Some(cause) => Observation::WriteRefused(write, cause.clone()),
            };
            return asked.map(responded).collect();
        }
        Raw::Postgres(data, server, ago) => {
            let state = PostgresState {
                observed_at: before(ago),
                wall: now.wall,
                data,
                server: *server,
                progress: None,
                start_trouble: None,
                responsive_sources: Default::default(),
                wal_padding: None,
                crashed_with_local_commits: false,
                active_at: None,
            };
            Observation::Postgres(Arc::new(state))
        }
        Raw::Peers(reports) => {
            let Some(round) = view.requests.probe.as_ref().map(|ask| ask.what) else {
                return Vec::new();
            };
            Observation::Peers { round, reports }
        }
        Raw::Promoted => match promotion(view, now) {
            Some(promotion) => Observation::Promoted(promotion),
            None => return Vec::new(),
        },
        Raw::Finished(end) => {
            let id = view
                .operation
                .as_ref()
                .map_or(OperationId(0), |running| running.id);
            Observation::OperationFinished { id, end }
        }
        Raw::Slots(ok)
            if view
                .requests
                .sync
                .as_ref()
                .is_some_and(|(round, _)| *round == view.requests.last_round) =>
        {
            Observation::SyncAligned {
                round: view.requests.last_round,
                ok,
            }
        }
        Raw::Slots(ok) => Observation::SlotsAligned {
            round: view.requests.last_round,
            report: ok.then(SlotReport::default),
        },
        Raw::NodeRequested(request) => {
            if validate(view, &request, now.mono).is_err() {
                return Vec::new();
            }
            Observation::NodeRequested {
                id: RequestId(now.mono.as_millis()),
                request,
            }
        }
        Raw::Settings {
            pause,
            failsafe,
            rewind,
            replace,
        } => Observation::Settings(Settings {
            pause: pause && failsafe, // Kept rare, because few rules apply in maintenance mode.
            failsafe_mode: failsafe,
            early_failover: rewind,
            disk_stall_timeout: Duration::from_secs(30),
            // Derived from the other two random values.
            sync: SyncSettings {
                mode: match (failsafe, replace) {
                    (true, _) => SyncMode::Off,
                    (false, true) => SyncMode::On,
                    (false, false) => SyncMode::Quorum,
                },
                strict: rewind,
                ..SyncSettings::default()
            },
            standby_cluster: (rewind && replace && failsafe).then(|| StandbyCluster {
                host: Some("far".into()),
                port: 5432,
            }),
            rewind: RewindPolicy {
                use_pg_rewind: Some(rewind),
                replace_on_failure: replace,
                replace_on_divergence: replace,
            },
            ..view.settings.clone()
        }),
        Raw::AcknowledgedRound(agreed) => {
            let Some(ask) = &view.requests.failsafe else {
                return Vec::new();
            };
            let refused = if agreed {
                Vec::new()
            } else {
                vec![(NAMES[1].into(), "no".into())]
            };
            let positions = BTreeMap::from([(NAMES[2].into(), Lsn(1000))]);
            Observation::FailsafeAcksReceived {
                round: ask.what,
                requested_at: ask.at,
                refused,
                positions,
            }
        }
        Raw::FailsafeAckActive(to) => Observation::FailsafeAcknowledged {
            to,
            slots: BTreeMap::from([("cdc".to_owned(), Lsn(1000))]),
        },
        Raw::Early(kind) => match early_fact(view, kind) {
            Some(fact) => Observation::Early(fact),
            None => return Vec::new(),
        },
        Raw::Watchdog(failed) => Observation::WatchdogFailed(failed),
        Raw::Disk(state) => Observation::Disks(vec![disk(state, before(40_000))]),
        Raw::Shutdown => Observation::ShutdownRequested,
    }]
}

fn promotion(view: &View, now: Now) -> Option<Promotion> {
    let Operation::Promote { timeline, .. } = view.operation.as_ref()?.operation else {
        return None;
    };
    let control = ControlData {
        state: ControlState::InProduction,
        checkpoint_timeline: timeline,
        min_recovery_timeline: Timeline(0),
        standby_signal: false,
        was_primary: true,
        ..view.postgres.get()?.control()?.clone()
    };
    Some(Promotion {
        at: now,
        control,
        history: Vec::new(),
    })
}

fn early_fact(view: &View, kind: u8) -> Option<EarlyFact> {
    let cluster = view.cluster.get()?;
    let leader = cluster.leader.as_ref()?.name.clone();
    let revision = cluster.sync.revision()?;
    let round = view.requests.last_round;
    let others = || NAMES[1..].iter().copied();
    let fencing_vote = |name: &str| FencingVote {
        voter: name.into(),
        revision,
        timeline: Some(Timeline(1)),
        position: Lsn(100),
    };
    Some(match kind {
        0..=3 => EarlyFact::Contacted {
            member: leader,
            contact: Contact::Refused,
        },
        4 => EarlyFact::Contacted {
            member: leader,
            contact: Contact::Responded,
        },
        5 | 6 => EarlyFact::MembersPolled {
            round,
            responses: others()
                .map(|name| (name.into(), Reach::No { lacks_slots: false }))
                .collect(),
        },
        7 | 8 => EarlyFact::FencingVotesReceived {
            round,
            fencing_votes: others().map(fencing_vote).collect(),
        },
        9 => EarlyFact::VoteRevoked(true),
        _ => EarlyFact::Voted { revision, leader },
    })
}

fn me(tags: Tags) -> Me {
    Me {
        name: NAMES[0].into(),
        conn_url: "postgres://n1:5432/x".into(),
        api_url: "http://n1:8008/patroni".into(),
        tags,
        can_bootstrap: true,
        early_failover: true,
        ..Me::default()
    }
}

fn at(ms: u64) -> Now {
    Now {
        mono: Instant::from_millis(ms),
        wall: WallTime(ms as i64),
    }
}

fn has_requests(decision: &Decision) -> bool {
    !matches!(decision.role, Action::Hold | Action::Exit) || !decision.upkeep.is_empty()
}

/// Makes one decision and checks all of its properties.
fn turn(view: &mut View, now: Now) -> Decision {
    let decision = decide(view, now);
    assert_eq!(
        decision,
        decide(&view.clone(), now),
        "the same view gives the same decision"
    );
    assert!(
        decision.decide_again_at > now.mono,
        "the wake-up lies ahead: {decision:?}"
    );
    assert!(
        decision.decide_again_at <= now.mono + view.settings.loop_wait,
        "and not too far: {decision:?}"
    );
    if let Err(breach) = check(view, &decision, now) {
        panic!("{}: {} in {view:#?}", breach.id, breach.what);
    }
    check_explain(view, now);
    view.dispatched(&decision, now);
    if view.may_be_writable() && (!view.settings.pause || view.becomes_writable()) {
        assert_ne!(
            view.fence_order(now.mono),
            FenceOrder::Disarmed,
            "what may become writable is fenced"
        );
    }
    decision
}

/// `explain` works on any view. A candidate is eligible only if it would acquire the leader lock,
/// and at most one member is the leader.
fn check_explain(view: &View, now: Now) {
    let members = candidates(view, now);
    assert!(
        members.iter().filter(|candidate| candidate.leads).count() <= 1,
        "{members:?}"
    );
    for candidate in members.iter().filter(|candidate| !candidate.leads) {
        assert_eq!(
            candidate.could_lead,
            candidate.reason.id() == "Acquiring",
            "{candidate:?}"
        );
    }
    assert!(
        successors(view, &Default::default(), now)
            .iter()
            .all(|candidate| !candidate.leads)
    );
    let alone = without_leader(view, now);
    assert!(alone.is_none_or(|decision| decision.decide_again_at > now.mono));
}

/// Fewer distinct reasons would mean that the generated inputs cover too little.
const REASONS_MIN: usize = 40;

#[test]
fn every_reachable_view_satisfies_the_properties() {
    let config = ProptestConfig {
        cases: 2000,
        max_shrink_iters: 20_000,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    };
    let facts = vec((0..5000u64, fact()), 1..40);
    let reasons = RefCell::new(BTreeMap::<String, u32>::new());
    let outcome = TestRunner::new(config).run(
        &(tags(), any::<bool>(), option::of(0..40_000u64), facts),
        |input| check_decisions(input, &mut reasons.borrow_mut()),
    );
    outcome.unwrap_or_else(|cause| panic!("{cause}"));
    let reasons = reasons.into_inner();
    assert!(
        reasons.len() >= REASONS_MIN,
        "only {} distinct reasons occurred: {reasons:#?}",
        reasons.len()
    );
}

type Input = (Tags, bool, Option<u64>, Vec<(u64, Raw)>);

fn check_decisions(
    (tags, early, recorded, facts): Input,
    reasons: &mut BTreeMap<String, u32>,
) -> Result<(), TestCaseError> {
    let settings = Settings {
        dcs_outage_demote_early: early,
        ..Settings::default()
    };
    let recorded = recorded.map(|ago| LeaseGrant {
        lease: LeaseId::new(1),
        sent_at: Instant::from_millis(BEGIN_MS - ago),
        ttl_ms: 30_000,
        requested_ttl_ms: None,
    });
    let mut clock = BEGIN_MS;
    let mut view = View::new(me(tags), settings, recorded, at(clock).mono);
    for (later, raw) in facts {
        clock += later;
        let now = at(clock);
        // Change `ttl` occasionally.
        view.settings.ttl =
            std::time::Duration::from_secs(if clock.is_multiple_of(7) { 20 } else { 30 });
        for fact in observations(raw, &view, now) {
            view.apply(fact, now);
        }
        let mut last = turn(&mut view, now);
        *reasons.entry(last.reason.id().to_owned()).or_default() += 1;
        let mut turns = 0;
        while has_requests(&last) {
            let next = turn(&mut view, now);
            prop_assert!(
                !repeats_request(&last, &next),
                "repeated request: {last:?} and {next:?}"
            );
            last = next;
            turns += 1;
            prop_assert!(turns < 10, "does not converge: {last:?}");
        }
    }
    Ok(())
}

/// Does the second decision, on the same facts, repeat a request of the first?
fn repeats_request(first: &Decision, second: &Decision) -> bool {
    let role = !matches!(first.role, Action::Hold | Action::Exit) && first.role == second.role;
    let renew = first.upkeep.renew.is_some() && second.upkeep.renew.is_some();
    let write = first
        .upkeep
        .writes
        .iter()
        .any(|write| second.upkeep.writes.contains(write));
    let others = (first.upkeep.observe && second.upkeep.observe)
        || (first.upkeep.repair_config && second.upkeep.repair_config)
        || (first.upkeep.slots.is_some() && second.upkeep.slots.is_some());
    role || renew || write || others
}

/// Regression test: a node that had released the leader lock outside a shutdown never renewed its
/// lease again.
#[test]
fn a_node_that_released_the_key_renews_again() {
    let mut view = View::new(
        me(Tags::default()),
        Settings::default(),
        None,
        at(BEGIN_MS).mono,
    );
    let grant = |ms: u64| LeaseGrant {
        lease: LeaseId::new(1),
        sent_at: Instant::from_millis(ms),
        ttl_ms: 30_000,
        requested_ttl_ms: None,
    };
    view.apply(Observation::LeaderAcquired(grant(BEGIN_MS)), at(BEGIN_MS));
    view.apply(Observation::LeaderReleased, at(BEGIN_MS + 100));
    let later = at(BEGIN_MS + 20_000);
    assert_eq!(decide(&view, later).upkeep.renew, Some(false));
    view.apply(Observation::LeaderAcquired(grant(BEGIN_MS + 19_000)), later);
    assert!(
        !view.leadership.has_released(),
        "the new lock has not been released"
    );
}

/// Regression test: a new primary published its timeline while `history` was still its
/// predecessor's, so a healthy standby concluded that it had diverged.
#[test]
fn a_primary_publishes_its_timeline_only_after_history_is_updated() {
    let row = |switch: u64| HistoryRow {
        timeline: Timeline(1),
        switch_lsn: Lsn(switch),
        reason: "r".into(),
        at: None,
        new_leader: None,
    };
    let mut view = View::new(
        me(Tags::default()),
        Settings::default(),
        None,
        at(BEGIN_MS).mono,
    );
    let lease = LeaseGrant {
        lease: LeaseId::new(1),
        sent_at: at(BEGIN_MS).mono,
        ttl_ms: 30_000,
        requested_ttl_ms: None,
    };
    view.apply(Observation::LeaderAcquired(lease), at(BEGIN_MS));
    view.apply(
        Observation::Postgres(Arc::new(primary_on_timeline_3(row(300)))),
        at(BEGIN_MS),
    );
    let mut shown = |history: HistoryRow, ms: u64| {
        let cluster = Cluster {
            leader: Some(LeaderKey {
                name: NAMES[0].into(),
                lease: Some(LeaseId::new(1)),
            }),
            history: Some(vec![history]),
            ..Cluster::default()
        };
        view.apply(
            Observation::Cluster {
                cluster: Arc::new(cluster),
                read_at: at(ms).mono,
            },
            at(ms),
        );
        let writes = decide(&view, at(ms)).upkeep.writes;
        let member = writes.into_iter().find_map(|write| {
            if let DcsWrite::Member(doc) = write {
                Some(doc)
            } else {
                None
            }
        });
        member.expect("the member key is due").timeline
    };
    assert_eq!(
        shown(row(200), BEGIN_MS + 10),
        None,
        "these rows are the history of timeline 2"
    );
    assert_eq!(shown(row(300), BEGIN_MS + 20), Some(Timeline(3)));
}

fn primary_on_timeline_3(row: HistoryRow) -> PostgresState {
    let control = ControlData {
        system_id: SystemId(7),
        state: ControlState::InProduction,
        checkpoint_lsn: Lsn(310),
        redo_lsn: Lsn(310),
        checkpoint_timeline: Timeline(3),
        min_recovery_lsn: Lsn(0),
        min_recovery_timeline: Timeline(0),
        standby_signal: false,
        was_primary: true,
        wal_end: None,
        major_version: 15,
        rewindable: true,
        rewind_interrupted: false,
        needs_reinitialization: false,
        has_duplicate_timeline: false,
        wal_extent: None,
    };
    let server = RunningServer {
        refuses: None,
        refuses_restart: None,
        receiver_pid: None,
        stream_error: None,
        connections: None,
        standby_clusters: Vec::new(),
        cache_warmth: None,
        wal_removed: false,
        retention: Default::default(),
        in_recovery: false,
        history: vec![row],
        timeline: Some(Timeline(3)),
        flushed: Lsn(310),
        received: Lsn(0),
        replayed: Lsn(0),
        replayed_timestamp: None,
        replay_paused: false,
        replay_held_up: None,
        stuck_write: None,
        streaming: false,
        latest_end: None,
        restore_command: false,
        upstream: None,
        forked_at: None,
        used_timeline: None,
        slots: Vec::new(),
        recovery_parameters_outdated: false,
        slots_gone: Default::default(),
        walsenders: Vec::new(),
        sync: Default::default(),
        postmaster_start_time: String::new(),
        server_version: 150_018,
        pending_restart: false,
        pending_restart_reason: Vec::new(),
        replay_stall: None,
        is_broken: false,
        replication_limits: None,
        delays_replay: false,
    };
    let now = at(BEGIN_MS);
    PostgresState {
        observed_at: now.mono,
        wall: now.wall,
        data: DataDirectory::Present(control),
        server: Server::Running(server),
        progress: None,
        start_trouble: None,
        responsive_sources: Default::default(),
        wal_padding: None,
        crashed_with_local_commits: false,
        active_at: None,
    }
}
