//! Published statuses and clusters for unit tests.

use pgherd_messages::store_manager::{MemberState, MemberStatus, StoreProblem, StoreStatus};
use pgherd_types::node_status::ReasonText;
use pgherd_types::*;
use std::sync::Arc;
use std::time::Duration;

/// The time of the tests.
pub const NOW: Instant = Instant::from_millis(1_000_000);

/// A leader for ten more seconds, at 0/1000064.
pub fn primary() -> NodeStatus {
    let sender = WalSender {
        usename: "repl".into(),
        application_name: "pg2".into(),
        client_addr: Some("10.0.0.2".into()),
        state: "streaming".into(),
        sync_state: "async".into(),
        sync_priority: 0,
        pid: 1,
        sent: None,
        written: None,
        flushed: None,
        replayed: None,
        replied_ms_ago: None,
        flush_lag_ms: None,
        replay_lag_ms: None,
    };
    let server = RunningServer {
        in_recovery: false,
        flushed: Lsn(0x100_0064),
        received: Lsn(0),
        replayed: Lsn(0),
        streaming: false,
        walsenders: vec![sender],
        sync: Default::default(),
        ..standby_server()
    };
    NodeStatus {
        name: "pg1".into(),
        role: Role::Primary,
        leader_until: Some(NOW + Duration::from_secs(10)),
        postgres: Some(look(server)),
        tags: Tags::default(),
        ..replica()
    }
}

/// A replica with a receive lag of 50 bytes and a replay lag of 100. Its WAL receiver last saw the
/// leader 60 bytes behind the current position.
pub fn replica() -> NodeStatus {
    NodeStatus {
        conditions: Vec::new(),
        failing_operation: None,
        lacks_wal: false,
        has_abandoned_data: false,
        is_unverified: false,
        // Some tests use the clock of the machine.
        current_until: Instant::from_millis(u64::MAX),
        computes_other_results: false,
        stray_timeline: None,
        commits_wait_since: None,
        lease: None,
        troubles: Vec::new(),
        progress: None,
        checkpoint: None,
        resignation: None,
        leader_loss: None,
        failsafe_leader: None,
        is_suspended: false,
        own_failover: None,
        store: pgherd_types::StoreDescription::new("etcd", String::new()),
        awaits_reinitialization: false,
        reinitialization: None,
        operation: None,
        is_fast_shutdown: false,
        hands_over: false,
        scheduled_restart: None,
        failsafe_active: false,
        watchdog_failed: false,
        virtual_ips: Vec::new(),
        disks: Vec::new(),
        slow_network: None,
        candidacy: Default::default(),
        failsafe_ack_until: None,
        slot_notes: Vec::new(),
        safe_slots: Default::default(),
        name: "pg2".into(),
        scope: "demo".into(),
        tags: Tags {
            clonefrom: true,
            shown: shown_tags(),
            ..Tags::default()
        },
        role: Role::Replica,
        phase: ServerPhase::Running,
        leader_until: None,
        awaits_first_start: false,
        turned_at: NOW.minus(Duration::from_secs(1)),
        postgres: Some(look(standby_server())),
        cluster: Some((Arc::new(cluster()), NOW.minus(Duration::from_millis(250)))),
        dcs_last_seen: WallTime(1_700_000_000_999),
        dcs_lost_since: None,
        dcs_survey: DcsSurvey::default(),
        settings: Settings::default(),
        system_id: Some(SystemId(7_300_000_000_000_000_001)),
        timeline: Some(Timeline(2)),
        refused_request: None,
        early: None,
        reason: ReasonText {
            id: "FollowLeader".into(),
            text: "no action. I am (pg2), a secondary".into(),
        },
        counts: Counts::default(),
        site: None,
    }
}

/// Mutable access to the running server.
pub fn server_of(status: &mut NodeStatus) -> &mut RunningServer {
    match &mut Arc::make_mut(status.postgres.as_mut().unwrap()).server {
        Server::Running(server) => server,
        other => panic!("not running: {other:?}"),
    }
}

/// The leader is 16 MB further than the replica's last observation, and has measured this lag.
pub fn measure_lag(status: &mut NodeStatus, receive_bytes: u64, replay_bytes: u64) {
    let cluster = Arc::make_mut(&mut status.cluster.as_mut().unwrap().0);
    cluster.status.optime = Lsn(0x200_0000);
    let lag = |bytes| Lag {
        bytes,
        ms: 12,
        stalled_at: None,
    };
    let (receive, replay) = (lag(receive_bytes), lag(replay_bytes));
    let leader = cluster.members.get_mut(&"pg1".into()).unwrap();
    leader.doc.standbys = [("pg2".into(), StandbyLag { receive, replay })].into();
}

/// Both members, led by pg1.
pub fn cluster() -> Cluster {
    let member = |name: &str, host: &str, doc: MemberDoc| {
        let doc = MemberDoc {
            conn_url: Some(format!("postgres://{host}:5432/postgres")),
            api_url: Some(format!("http://{host}:8008/patroni")),
            state: "running".into(),
            timeline: Some(Timeline(2)),
            ..doc
        };
        (
            MemberName::from(name),
            Member {
                name: name.into(),
                lease: None,
                doc,
            },
        )
    };
    let standby = MemberDoc {
        role: Some(Role::Replica),
        tags: Tags {
            shown: shown_tags(),
            ..Tags::default()
        },
        receive_lsn: Some(Lsn(0x100_0032)),
        replay_lsn: Some(Lsn(0x100_0000)),
        replication_state: Some("streaming".into()),
        ..MemberDoc::default()
    };
    Cluster {
        initialize: Some(Initialize::Done(SystemId(7_300_000_000_000_000_001))),
        leader: Some(LeaderKey {
            name: "pg1".into(),
            lease: Some(LeaseId::new(7)),
        }),
        members: [
            member("pg2", "10.0.0.2", standby),
            member(
                "pg1",
                "10.0.0.1",
                MemberDoc {
                    role: Some(Role::Primary),
                    ..MemberDoc::default()
                },
            ),
        ]
        .into(),
        status: StatusKey {
            optime: Lsn(0x100_0064),
            ..StatusKey::default()
        },
        ..Cluster::default()
    }
}

fn shown_tags() -> Vec<(String, String)> {
    [("clonefrom", "true"), ("zone", "\"b\""), ("weight", "1.5")]
        .map(|(k, v)| (k.to_owned(), v.to_owned()))
        .into()
}

pub fn look(server: RunningServer) -> Arc<PostgresState> {
    Arc::new(PostgresState {
        progress: None,
        start_trouble: None,
        responsive_sources: Default::default(),
        wal_padding: None,
        crashed_with_local_commits: false,
        observed_at: NOW.minus(Duration::from_millis(500)),
        wall: WallTime::default(),
        data: DataDirectory::Empty,
        server: Server::Running(server),
        active_at: None,
    })
}

pub fn standby_server() -> RunningServer {
    RunningServer {
        in_recovery: true,
        refuses: None,
        refuses_restart: None,
        receiver_pid: None,
        stream_error: None,
        connections: None,
        standby_clusters: Vec::new(),
        cache_warmth: None,
        wal_removed: false,
        retention: Default::default(),
        timeline: Some(Timeline(2)),
        flushed: Lsn(0),
        received: Lsn(0x100_0032),
        replayed: Lsn(0x100_0000),
        replayed_timestamp: Some("2026-11-21 22:00:00.5+00".into()),
        replay_paused: false,
        replay_held_up: None,
        stuck_write: None,
        streaming: true,
        latest_end: Some(Lsn(0x100_0028)),
        restore_command: false,
        upstream: None,
        forked_at: None,
        used_timeline: None,
        slots: vec![],
        recovery_parameters_outdated: false,
        slots_gone: Default::default(),
        walsenders: vec![],
        sync: Default::default(),
        postmaster_start_time: "2026-11-21 21:00:00.123456+00".into(),
        server_version: 150_018,
        pending_restart: false,
        pending_restart_reason: vec![],
        history: Default::default(),
        replay_stall: None,
        is_broken: false,
        replication_limits: None,
        delays_replay: false,
    }
}

/// A store of these voters, of which `down` are unhealthy.
pub fn store(voters: &[&str], down: &[&str]) -> StoreStatus {
    let member = |name: &&str| MemberStatus {
        name: (*name).to_owned(),
        id: None,
        state: MemberState::Voter,
        healthy: !down.contains(name),
        version: None,
        role: None,
        site: None,
    };
    let spare = (voters.len() - down.len()).checked_sub(voters.len() / 2 + 1);
    let is_down = |name: &&str| StoreProblem::warning("store_member_down", *name);
    StoreStatus {
        id: Some("1".into()),
        quorum: spare.is_some(),
        failures_tolerated: spare.unwrap_or(0),
        members: voters.iter().map(member).collect(),
        problems: match spare {
            Some(_) => down.iter().map(is_down).collect(),
            None => vec![StoreProblem::critical("store_no_quorum", "no quorum")],
        },
        ..StoreStatus::default()
    }
}

/// A major upgrade that pg1 leads. pg2 is kept on the old version.
pub fn upgrade(phase: UpgradePhase) -> ClusterOperation {
    ClusterOperation {
        lineage: None,
        restored: None,
        id: 7,
        plan: Plan::Upgrade(Upgrade {
            phase,
            from: 15,
            to: 18,
            leader: "pg1".into(),
            standbys: vec!["pg3".into()],
            kept: Some("pg2".into()),
            estimate_ms: Some(200_000),
            ..Upgrade::default()
        }),
        revision: None,
    }
}
