//! The base fixture for rule tests: node `a` of a healthy cluster (`a`, `b`, `c`), one minute after
//! boot. Each case overrides one detail and asserts the action and its reason.

use crate::state::lineage::Diverged;
use crate::state::server_history::ServedAs;
use crate::state::view::Me;
use crate::{Action, Decision, Observation, View, decide, invariants};
use pgherd_types::postgres::ControlState;
use pgherd_types::{ChangeIndex, Revision, err, *};
use std::sync::Arc;
use std::time::Duration;

pub const LEASE: LeaseId = LeaseId::new(11);
const OTHER: LeaseId = LeaseId::new(99);
pub const SYSTEM: SystemId = SystemId(7_000_000_000_000_000_001);

#[derive(Clone)]
pub struct Case {
    pub view: View,
    pub cluster: Cluster,
    pub postgres: PostgresState,
    pub now: Now,
}

fn member(name: &str, lease: LeaseId, role: Role) -> (MemberName, Member) {
    let doc = MemberDoc {
        conn_url: Some(format!("postgres://{name}:5432/postgres")),
        api_url: Some(format!("http://{name}:8008/patroni")),
        state: "running".into(),
        role: Some(role),
        pgherd: Some("0.1.0".into()),
        timeline: Some(Timeline(1)),
        commits_wait: true,
        detects_rollback: true,
        unfenced_members: Default::default(),
        ..MemberDoc::default()
    };
    (
        name.into(),
        Member {
            name: name.into(),
            lease: Some(lease),
            doc,
        },
    )
}

pub fn control() -> ControlData {
    ControlData {
        system_id: SYSTEM,
        state: ControlState::InProduction,
        checkpoint_lsn: Lsn(900),
        redo_lsn: Lsn(900),
        checkpoint_timeline: Timeline(1),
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
    }
}

pub fn server(in_recovery: bool) -> RunningServer {
    RunningServer {
        in_recovery,
        refuses: None,
        refuses_restart: None,
        history: vec![],
        timeline: Some(Timeline(1)),
        flushed: if in_recovery { Lsn(0) } else { Lsn(1000) },
        received: if in_recovery { Lsn(1000) } else { Lsn(0) },
        replayed: if in_recovery { Lsn(1000) } else { Lsn(0) },
        replayed_timestamp: None,
        replay_paused: false,
        replay_held_up: None,
        stuck_write: None,
        streaming: in_recovery,
        receiver_pid: None,
        stream_error: None,
        connections: None,
        standby_clusters: Vec::new(),
        cache_warmth: None,
        wal_removed: false,
        retention: Default::default(),
        latest_end: in_recovery.then_some(Lsn(1000)),
        restore_command: false,
        upstream: in_recovery.then(|| ("b".into(), 5432)),
        forked_at: None,
        used_timeline: None,
        slots: vec![],
        recovery_parameters_outdated: false,
        slots_gone: Default::default(),
        walsenders: vec![],
        sync: pgherd_types::SyncReport {
            commit: "on".into(),
            ..Default::default()
        },
        postmaster_start_time: String::new(),
        server_version: 150_000,
        pending_restart: false,
        pending_restart_reason: vec![],
        replay_stall: None,
        is_broken: false,
        replication_limits: None,
        delays_replay: false,
    }
}

/// A replica that follows `b`.
pub fn replica() -> Case {
    let me = Me {
        name: "a".into(),
        conn_url: "postgres://a:5432/postgres".into(),
        api_url: "http://a:8008/patroni".into(),
        can_bootstrap: true,
        ..Me::default()
    };
    let now = Now {
        mono: Instant::from_millis(60_000),
        wall: WallTime(1_700_000_000_000),
    };
    let mut view = View::new(me, Settings::default(), None, now.mono);
    // The lock of `b` has expired if a case shows no leader.
    view.leader_lease = Default::default();
    view.lease.current = Some(LeaseGrant {
        lease: LEASE,
        sent_at: Instant::from_millis(58_000),
        ttl_ms: 30_000,
        requested_ttl_ms: None,
    });
    let members = [
        member("a", LEASE, Role::Replica),
        member("b", OTHER, Role::Primary),
        member("c", LeaseId::new(3), Role::Replica),
    ];
    let cluster = Cluster {
        index: ChangeIndex(10),
        initialize: Some(Initialize::Done(SYSTEM)),
        leader: Some(LeaderKey {
            name: "b".into(),
            lease: Some(OTHER),
        }),
        members: members.into_iter().collect(),
        history: Some(vec![]),
        config: Some(ConfigKey {
            mod_revision: Revision::new(1),
            text: "{}".into(),
            valid: true,
        }),
        status: StatusKey {
            optime: Lsn(1000),
            system: Some(SYSTEM),
            ..StatusKey::default()
        },
        status_is_leaders: true,
        ..Cluster::default()
    };
    let data = DataDirectory::Present(ControlData {
        standby_signal: true,
        was_primary: false,
        ..control()
    });
    let postgres = PostgresState {
        observed_at: now.mono,
        wall: now.wall,
        data,
        server: Server::Running(server(true)),
        progress: None,
        start_trouble: None,
        responsive_sources: Default::default(),
        wal_padding: None,
        crashed_with_local_commits: false,
        active_at: None,
    };
    // A case with a stopped server has seen it run before.
    view.server.observed(&postgres, false);
    Case {
        view,
        cluster,
        postgres,
        now,
    }
}

/// The leader. It has just run a checkpoint, so a planned shutdown begins at once.
pub fn primary() -> Case {
    let case = replica();
    let checkpoints = crate::state::checkpoints::Checkpoints::completed_at(case.now.mono);
    case.locked()
        .running(server(false))
        .with_control(|c| (c.standby_signal, c.was_primary) = (false, true))
        .with_view(|view| view.checkpoints = checkpoints)
}

impl Case {
    pub fn unlocked(mut self) -> Self {
        self.cluster.leader = None;
        self
    }
    /// This node holds the leader lock, verified two seconds ago. No check is outstanding before a
    /// start or a promotion.
    pub fn locked(mut self) -> Self {
        self.cluster.leader = Some(LeaderKey {
            name: "a".into(),
            lease: Some(LEASE),
        });
        let grant = self.view.lease.current.unwrap();
        self.view.lease.prove(grant, Instant::from_millis(58_001));
        self.view.lineage.primary_checked(true);
        self.view.promotion.approved = true;
        self
    }
    pub fn led_by(mut self, name: &str, lease: Option<LeaseId>) -> Self {
        self.cluster.leader = Some(LeaderKey {
            name: name.into(),
            lease,
        });
        self
    }
    pub fn running(mut self, server: RunningServer) -> Self {
        self.postgres.server = Server::Running(server);
        self
    }
    pub fn server(mut self, server: Server) -> Self {
        self.postgres.server = server;
        self
    }
    /// The server keeps running but rejects the agent's connections.
    pub fn refusing(mut self) -> Self {
        if let Server::Running(known) = self.postgres.server {
            let refuses = Some(err!("too many clients"));
            self.postgres.server = Server::Refusing(RunningServer { refuses, ..known });
        }
        self
    }
    pub fn warm(mut self) -> Self {
        if let Server::Running(known) = self.postgres.server {
            self.postgres.server = Server::WarmStandby(known);
        }
        self
    }
    /// The `sync` key names `a` as the leader.
    pub fn with_sync_standbys(mut self, mode: SyncMode, quorum: u32, names: &[&str]) -> Self {
        self.view.settings.sync.mode = mode;
        self.cluster.sync = SyncSeen::Valid(SyncKey {
            mod_revision: Revision::new(3),
            leader: Some("a".into()),
            quorum,
            standbys: names.iter().map(|it| (*it).into()).collect(),
        });
        self
    }
    /// The server has been in its present state since this time.
    pub fn since(mut self, ms: u64) -> Self {
        let mut first = self.postgres.clone();
        first.observed_at = Instant::from_millis(ms);
        self.view.service.observed(&first);
        self
    }
    pub fn stopped(self) -> Self {
        self.server(Server::Stopped)
    }
    pub fn with_control(mut self, change: impl FnOnce(&mut ControlData)) -> Self {
        if let DataDirectory::Present(control) = &mut self.postgres.data {
            change(control);
        }
        self
    }
    pub fn with_cluster(mut self, change: impl FnOnce(&mut Cluster)) -> Self {
        change(&mut self.cluster);
        self
    }
    pub fn with_member(mut self, name: &str, change: impl FnOnce(&mut MemberDoc)) -> Self {
        change(&mut self.cluster.members.get_mut(&name.into()).unwrap().doc);
        self
    }
    pub fn with_defect(self, members: &[&str]) -> Self {
        members.iter().fold(self, |case, name| {
            case.with_member(name, |doc| {
                doc.host
                    .get_or_insert_default()
                    .defects
                    .insert("library x".into());
            })
        })
    }

    pub fn with_view(mut self, change: impl FnOnce(&mut View)) -> Self {
        change(&mut self.view);
        self
    }
    pub fn with_server(mut self, change: impl FnOnce(&mut RunningServer)) -> Self {
        if let Server::Running(server) = &mut self.postgres.server {
            change(server);
        }
        self
    }
    pub fn empty(mut self) -> Self {
        self.postgres.data = DataDirectory::Empty;
        self.stopped()
    }
    /// The peers have given these responses.
    pub fn peers(mut self, responses: Vec<(&str, PeerResponse)>) -> Self {
        let reports = responses
            .into_iter()
            .map(|(name, response)| PeerReport {
                name: name.into(),
                response,
            })
            .collect();
        self.view.peers.responded(self.now.mono, reports);
        self
    }
    pub fn ended(mut self, operation: Operation, end: OperationEnd) -> Self {
        let failures = u32::from(end.failure().is_some());
        let at = self.now.mono.minus(Duration::from_millis(10));
        self.view.ended = Some(crate::state::view::FinishedOperation {
            operation,
            end,
            since: at,
            at,
            failures,
        });
        self
    }

    pub fn build(self) -> (View, Now) {
        let Case {
            mut view,
            cluster,
            postgres,
            now,
        } = self;
        view.read(Arc::new(cluster), now);
        let postgres = Arc::new(postgres);
        view.apply(Observation::Postgres(postgres.clone()), now);
        // The members have confirmed the replication connections of the case.
        let identities = view.sync.identities.clone();
        for (name, _) in identities.unconfirmed() {
            let report = crate::sync::identity::AgentReport::Confirms;
            view.sync
                .identities
                .probed(name, report, now.mono, now.mono);
            view.apply(Observation::Postgres(postgres.clone()), now);
        }
        view.currency.until = now.mono + core::time::Duration::from_secs(3600);
        (view, now)
    }
    pub fn decide(self) -> (View, Decision) {
        let (view, now) = self.build();
        let decision = decide(&view, now);
        invariants::check(&view, &decision, now).unwrap();
        let mut after = view.clone();
        after.dispatched(&decision, now);
        let again = decide(&after, now);
        assert!(
            !acts(&again.role),
            "decided twice on the same facts: {:?} then {:?}",
            decision.role,
            again.role
        );
        assert!(
            again.upkeep.is_empty(),
            "upkeep repeated on the same facts: {:?}",
            again.upkeep
        );
        (after, decision)
    }
}

fn acts(action: &Action) -> bool {
    !matches!(action, Action::Hold | Action::Exit)
}

/// The last round of probes was sent at this time.
pub fn probed_at(view: &mut View, ms: u64) {
    let reports = view.peers.reports().to_vec();
    view.peers.responded(Instant::from_millis(ms), reports);
}

/// The key of this member was seen long ago.
pub fn once_seen(view: &mut View, name: &str) {
    let (_, member) = member(name, OTHER, Role::Replica);
    view.peers.member_read(&member, Instant::default());
}

/// The primary has crashed once, long ago.
pub fn crash(view: &mut View) {
    view.server.crashed(ServedAs::Primary, Instant::default());
}

/// `b` is the leader on timeline 2, which forked from timeline 1 at `switch`.
pub fn promoted_elsewhere(case: Case, switch: u64) -> Case {
    case.led_by("b", Some(OTHER)).with_cluster(|c| {
        let leader = c.members.get_mut(&"b".into()).unwrap();
        (leader.doc.role, leader.doc.timeline) = (Some(Role::Primary), Some(Timeline(2)));
        let (timeline, switch_lsn) = (Timeline(1), Lsn(switch));
        c.history = Some(vec![HistoryRow {
            timeline,
            switch_lsn,
            reason: String::new(),
            at: None,
            new_leader: None,
        }]);
    })
}

/// `a`, on timeline `ours`, has diverged from the leader on timeline `theirs`.
pub fn diverged(ours: u32, theirs: u32, end: Option<u64>) -> Diverged {
    let (timeline, leader_timeline, end) = (Timeline(ours), Timeline(theirs), end.map(Lsn));
    Diverged {
        timeline,
        leader_timeline,
        end,
        text: "diverged".to_owned(),
        remark: None,
    }
}

pub fn suspected(case: Case, ours: u32, theirs: u32, since_ms: u64) -> Case {
    case.with_view(|v| {
        v.lineage.suspect(
            Some(&diverged(ours, theirs, None)),
            Instant::from_millis(since_ms),
        )
    })
}

/// The divergence has been suspected long enough to count as confirmed.
pub fn proven(case: Case, ours: u32, theirs: u32) -> Case {
    suspected(case, ours, theirs, 59_000)
}

pub fn with_request(case: Case, leader: Option<&str>, candidate: Option<&str>) -> Case {
    let (leader, candidate) = (leader.map(Into::into), candidate.map(Into::into));
    let key = FailoverKey {
        mod_revision: Revision::new(5),
        leader,
        candidate,
        schedule: None,
        site: None,
        primary_is_down: false,
        allow_unfit: false,
    };
    case.with_cluster(|c| c.failover = Some(key))
}

pub fn said(position: u64) -> PeerStatus {
    PeerStatus {
        safe_slots: None,
        is_primary: false,
        position: Lsn(position),
        timeline: Some(Timeline(1)),
        streams: Some(true),
        recovery_parameters_outdated: false,
        upstream: None,
        priority: 1,
        watchdog_failed: false,
        candidacy: Default::default(),
        failsafe_ack_ms: 0,
        observed_at: Instant::from_millis(60_000),
        replayed: Lsn(0),
        replay_paused: false,
    }
}

pub fn responded(position: u64) -> PeerResponse {
    PeerResponse::Status(said(position))
}

pub fn silent() -> PeerResponse {
    PeerResponse::Silent("refused".into())
}

/// `Hold`, `Acquire`, `Start StartPrimary`, `Write initialize` …
pub fn name_of(action: &Action) -> String {
    let head = |text: String| {
        text.split(|c: char| !c.is_alphanumeric())
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    match action {
        Action::Start {
            operation: Operation::Stop { mode },
            ..
        } => format!("Stop {mode:?}"),
        Action::Start { operation, .. } => format!("Start {}", head(format!("{operation:?}"))),
        Action::Write(write) => format!("Write {}", head(format!("{write:?}"))),
        other => head(format!("{other:?}")),
    }
}

/// Asserts the action and the reason for this case.
#[track_caller]
pub fn check(case: Case, action: &str, reason: &str) -> Decision {
    let (_, decision) = case.decide();
    assert_eq!(
        (name_of(&decision.role).as_str(), decision.reason.id()),
        (action, reason)
    );
    decision
}

impl View {
    /// Applies a read of the cluster that began just now.
    pub fn read(&mut self, cluster: Arc<Cluster>, now: Now) {
        let read_at = now.mono;
        self.apply(Observation::Cluster { cluster, read_at }, now);
    }
}

/// Moves the monotonic clock, but not the wall clock.
pub trait Clock {
    fn after(self, time: Duration) -> Self;
    fn at_ms(self, ms: u64) -> Self;
}

impl Clock for Now {
    fn after(self, time: Duration) -> Self {
        let mono = self.mono + time;
        Self { mono, ..self }
    }
    fn at_ms(self, ms: u64) -> Self {
        let mono = Instant::from_millis(ms);
        Self { mono, ..self }
    }
}

/// The WAL has been compared with that of the leader `b`.
pub fn compared(case: Case, result: pgherd_types::WalComparison) -> Case {
    let (view, _) = case.clone().build();
    let leader = view.cluster.get().unwrap().leader_member().unwrap();
    let operation = crate::lineage::origin::comparison_with(&view, leader).unwrap();
    case.with_view(|v| v.lineage.compared(operation, result))
}
