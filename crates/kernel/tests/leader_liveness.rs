//! Liveness of leader election: members never defer to each other in a cycle, so every chain of
//! deferrals ends at a member that acquires the leader lock. All nodes see the same facts and
//! decide independently. The tests enumerate all combinations of the facts that the election rules
//! use.

use pgherd_kernel::simulation::{Action, View, decide, own_status};
use pgherd_kernel::{Me, Observation, Reason};
use pgherd_types::postgres::{ControlState, SeenSlot};
use pgherd_types::slot::{Decoding, PermanentSlot, SlotKind};
use pgherd_types::{
    ChangeIndex, Cluster, ConfigKey, ControlData, DataDirectory, FailoverKey, Initialize, Instant,
    LeaseGrant, LeaseId, Lsn, Member, MemberDoc, MemberName, Now, PeerReport, PeerResponse,
    PostgresState, Revision, Role, RunningServer, Server, Settings, StatusKey, SyncKey, SyncMode,
    SyncName, SyncSeen, SystemId, Tags, Timeline, WallTime,
};
use std::sync::Arc;
use std::time::Duration;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// The former leader, which has failed.
const LOST: &str = "lost";
const LOST_AT_MS: u64 = 1_000_000;
const CATCH_UP_TIMEOUT_MS: u64 = 10_000;
const SLOT: &str = "cdc";

/// What a node did before the election.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Past {
    Followed,
    HandedOver,
    CouldNotServe,
    PromotionRefused,
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Node {
    position: u64,
    timeline: Option<u32>,
    past: Past,
    priority: i32,
    has_slot: bool,
    /// The other nodes see only a status sampled before the leader was lost.
    stale_status: bool,
}

const PLAIN: Node = Node {
    position: 1000,
    timeline: Some(1),
    past: Past::Followed,
    priority: 1,
    has_slot: false,
    stale_status: false,
};

#[derive(Clone, Debug, Default)]
struct Shared {
    request: Option<FailoverKey>,
    mode: SyncMode,
    /// The leader, quorum and standbys of the `sync` key.
    sync: Option<(&'static str, u32, Vec<&'static str>)>,
}

fn cluster(nodes: &[Node], shared: &Shared) -> Cluster {
    let member = |(name, node): (&&str, &Node)| {
        let doc = MemberDoc {
            conn_url: Some(format!("postgres://{name}:5432/x")),
            api_url: Some(format!("http://{name}:8008/patroni")),
            state: "running".to_owned(),
            role: Some(Role::Replica),
            timeline: node.timeline.map(Timeline),
            tags: Tags {
                failover_priority: Some(node.priority),
                ..Tags::default()
            },
            ..MemberDoc::default()
        };
        let name = MemberName::from(*name);
        (
            name.clone(),
            Member {
                name,
                lease: Some(LeaseId::new(1)),
                doc,
            },
        )
    };
    let sync = |(leader, quorum, standbys): &(&str, u32, Vec<&str>)| {
        let standbys = standbys.iter().map(|name| SyncName::from(*name)).collect();
        SyncSeen::Valid(SyncKey {
            mod_revision: Revision::new(3),
            leader: Some((*leader).into()),
            quorum: *quorum,
            standbys,
        })
    };
    Cluster {
        index: ChangeIndex(10),
        initialize: Some(Initialize::Done(SystemId(7))),
        members: NAMES.iter().zip(nodes).map(member).collect(),
        status: StatusKey {
            optime: Lsn(1000),
            slots: [(SLOT.to_owned(), Lsn(900))].into(),
            ..StatusKey::default()
        },
        status_is_leaders: true,
        history: Some(Vec::new()),
        config: Some(ConfigKey {
            mod_revision: Revision::new(1),
            text: "{}".to_owned(),
            valid: true,
        }),
        failover: shared.request.clone(),
        sync: shared.sync.as_ref().map_or(SyncSeen::Absent, sync),
        ..Cluster::default()
    }
}

fn server(node: &Node) -> RunningServer {
    let slot = SeenSlot {
        name: SLOT.to_owned(),
        database: Some("postgres".to_owned()),
        plugin: Some("test_decoding".to_owned()),
        synced: true,
        ..SeenSlot::default()
    };
    RunningServer {
        in_recovery: true,
        timeline: node.timeline.map(Timeline),
        received: Lsn(node.position),
        replayed: Lsn(node.position),
        server_version: 170_006,
        slots: node.has_slot.then_some(slot).into_iter().collect(),
        ..RunningServer::default()
    }
}

fn data() -> DataDirectory {
    DataDirectory::Present(ControlData {
        system_id: SystemId(7),
        state: ControlState::InArchiveRecovery,
        checkpoint_lsn: Lsn(900),
        redo_lsn: Lsn(900),
        checkpoint_timeline: Timeline(1),
        min_recovery_lsn: Lsn(0),
        min_recovery_timeline: Timeline(0),
        standby_signal: true,
        was_primary: false,
        wal_end: None,
        major_version: 17,
        rewindable: true,
        rewind_interrupted: false,
        needs_reinitialization: false,
        has_duplicate_timeline: false,
        wal_extent: None,
    })
}

/// The node's local view, `after_ms` after the leader was lost.
fn view(name: &str, node: &Node, cluster: &Arc<Cluster>, mode: SyncMode, after_ms: u64) -> View {
    let at = |ms| Now {
        mono: Instant::from_millis(ms),
        wall: WallTime(ms as i64),
    };
    let decoding = Decoding {
        database: "postgres".to_owned(),
        plugin: "test_decoding".to_owned(),
    };
    let mut settings = Settings::default();
    settings.sync.mode = mode;
    let slot = PermanentSlot {
        kind: SlotKind::Logical(decoding),
        in_standby_cluster: None,
    };
    settings.slots.permanent.insert(SLOT.to_owned(), slot);
    let me = Me {
        name: name.into(),
        conn_url: format!("postgres://{name}:5432/x"),
        api_url: format!("http://{name}:8008/patroni"),
        tags: Tags {
            failover_priority: Some(node.priority),
            ..Tags::default()
        },
        ..Me::default()
    };
    let mut view = View::new(me, settings, None, Instant::from_millis(1));
    let (lost, now) = (at(LOST_AT_MS), at(LOST_AT_MS + after_ms));
    let recently = lost.mono.minus(Duration::from_secs(5));
    match node.past {
        Past::Followed => {}
        Past::HandedOver => view.leadership.stepped_down(recently),
        Past::CouldNotServe => view.leadership.failed_to_serve(recently),
        Past::PromotionRefused => view.leadership.promotion_vetoed(recently),
    }
    for member in cluster.members.values() {
        view.peers.member_read(member, recently);
    }
    view.requests.has_written_member_key = true;
    view.leader_lease = Default::default(); // The leader lock has expired.
    view.lease.current = Some(LeaseGrant {
        lease: LeaseId::new(1),
        sent_at: now.mono,
        ttl_ms: 30_000,
        requested_ttl_ms: None,
    });
    view.apply(
        Observation::Cluster {
            cluster: cluster.clone(),
            read_at: lost.mono,
        },
        lost,
    );
    let state = PostgresState {
        observed_at: now.mono,
        wall: now.wall,
        data: data(),
        server: Server::Running(server(node)),
        progress: None,
        start_trouble: None,
        responsive_sources: Default::default(),
        wal_padding: None,
        crashed_with_local_commits: false,
        active_at: None,
    };
    view.apply(Observation::Postgres(Arc::new(state)), now);
    view
}

/// Each node's decision after it has received the status of all others.
fn decisions(nodes: &[Node], shared: &Shared, after_ms: u64) -> Vec<(Action, Reason)> {
    let cluster = Arc::new(cluster(nodes, shared));
    let now = Now {
        mono: Instant::from_millis(LOST_AT_MS + after_ms),
        wall: WallTime((LOST_AT_MS + after_ms) as i64),
    };
    let views: Vec<View> = NAMES
        .iter()
        .zip(nodes)
        .map(|(name, node)| view(name, node, &cluster, shared.mode, after_ms))
        .collect();
    let report = |(view, node): (&View, &Node)| {
        let mut status = own_status(view, now);
        if node.stale_status {
            status.observed_at = Instant::from_millis(LOST_AT_MS - 500);
        }
        PeerReport {
            name: view.me.name.clone(),
            response: PeerResponse::Status(status),
        }
    };
    let reports: Vec<PeerReport> = views.iter().zip(nodes).map(report).collect();
    let decide_as = |mut view: View| {
        let others = reports
            .iter()
            .filter(|report| report.name != view.me.name)
            .cloned()
            .collect();
        view.peers.responded(now.mono, others);
        let decision = decide(&view, now);
        (decision.role, decision.reason)
    };
    views.into_iter().map(decide_as).collect()
}

/// The member to which a node defers.
fn waits_for(reason: &Reason) -> Option<&MemberName> {
    match reason {
        Reason::DeferringToCandidate { candidate: peer }
        | Reason::DeferringToPeer { to: peer }
        | Reason::PeerAhead { peer, .. }
        | Reason::PeerHasSlots { peer, .. }
        | Reason::PeerPreferred { peer, .. }
        | Reason::AwaitingPeerPosition { peer }
        | Reason::PrimaryStillAlive { peer } => Some(peer),
        _ => None,
    }
}

/// Every chain of deferrals must end at a node that acquires the leader lock.
fn check(nodes: &[Node], shared: &Shared, after_ms: u64) {
    let decided = decisions(nodes, shared, after_ms);
    let catches_up = |(_, reason): &(Action, Reason)| matches!(reason, Reason::CatchingUp { .. });
    // There must be a leader as soon as the WAL has arrived, and after the timeout without it.
    if let Some(index) = decided.iter().position(catches_up)
        && shared.sync.is_none()
        && after_ms < CATCH_UP_TIMEOUT_MS
    {
        let mut caught_up = nodes.to_vec();
        caught_up[index].position += 1;
        check(&caught_up, shared, after_ms);
        return check(nodes, shared, CATCH_UP_TIMEOUT_MS);
    }
    let polls_again =
        |reason: &Reason| after_ms < 2000 && matches!(reason, Reason::AwaitingPeerPosition { .. });
    for start in 0..nodes.len() {
        let mut at = start;
        for _ in 0..nodes.len() {
            match waits_for(&decided[at].1) {
                Some(_) if polls_again(&decided[at].1) => break,
                Some(peer) => {
                    at = NAMES
                        .iter()
                        .position(|name| *name == peer.as_str())
                        .expect("a peer that responded")
                }
                None => break,
            }
        }
        let has_winner = decided[at].0 == Action::Acquire || polls_again(&decided[at].1);
        let waits = at != start || waits_for(&decided[at].1).is_some();
        assert!(
            has_winner || !waits,
            "no leader after {after_ms} ms:\n{nodes:#?}\n{shared:?}\n{decided:#?}"
        );
    }
    // Without a synchronous mode, one eligible node is enough to elect a leader.
    let able = nodes.iter().any(|node| node.past != Past::PromotionRefused);
    let has_winner = decided
        .iter()
        .any(|(role, reason)| *role == Action::Acquire || polls_again(reason));
    assert!(
        has_winner || !able || shared.sync.is_some(),
        "no leader after {after_ms} ms:\n{nodes:#?}\n{shared:?}\n{decided:#?}"
    );
}

/// All combinations of two or three of these nodes. Order matters only to failover requests, and
/// those are generated for every name.
fn for_each_cluster(kinds: &[Node], mut check: impl FnMut(&[Node])) {
    for (i, a) in kinds.iter().enumerate() {
        for (j, b) in kinds.iter().enumerate().skip(i) {
            check(&[*a, *b]);
            kinds[j..].iter().for_each(|c| check(&[*a, *b, *c]));
        }
    }
}

fn product(base: Vec<Node>, variants: &[&dyn Fn(Node) -> Node]) -> Vec<Node> {
    base.into_iter()
        .flat_map(|node| variants.iter().map(move |change| change(node)))
        .collect()
}

fn requests() -> Vec<Option<FailoverKey>> {
    let key = |leader: Option<&str>, candidate: Option<&str>| {
        let (leader, candidate) = (leader.map(Into::into), candidate.map(Into::into));
        Some(FailoverKey {
            mod_revision: Revision::new(5),
            leader,
            candidate,
            schedule: None,
            site: None,
            primary_is_down: false,
            allow_unfit: false,
        })
    };
    let mut requests = vec![None, key(Some(LOST), None)];
    for one in NAMES {
        requests.extend([
            key(Some(one), None),
            key(Some(LOST), Some(one)),
            key(None, Some(one)),
        ]);
        requests.extend(
            NAMES
                .iter()
                .filter(|other| **other != one)
                .map(|other| key(Some(one), Some(other))),
        );
    }
    requests
}

#[test]
fn election_backoff_never_deadlocks() {
    let pasts = [
        Past::Followed,
        Past::HandedOver,
        Past::CouldNotServe,
        Past::PromotionRefused,
    ];
    let pasts = pasts.map(|past| move |node| Node { past, ..node });
    let kinds = product(
        vec![PLAIN],
        &pasts.each_ref().map(|it| it as &dyn Fn(Node) -> Node),
    );
    let kinds = product(
        kinds,
        &[&|node| node, &|node| Node {
            position: 1001,
            ..node
        }],
    );
    let kinds = product(
        kinds,
        &[&|node| node, &|node| Node {
            priority: 2,
            ..node
        }],
    );
    let kinds = product(
        kinds,
        &[&|node| node, &|node| Node {
            has_slot: true,
            ..node
        }],
    );
    for request in requests() {
        let shared = Shared {
            request,
            ..Shared::default()
        };
        for_each_cluster(&kinds, |nodes| check(nodes, &shared, 500));
    }
}

#[test]
fn stale_responses_and_unknown_timelines_never_deadlock() {
    let kinds = product(
        vec![PLAIN],
        &[
            &|node| node,
            &|node| Node {
                timeline: Some(2),
                ..node
            },
            &|node| Node {
                timeline: None,
                ..node
            },
        ],
    );
    let kinds = product(
        kinds,
        &[&|node| node, &|node| Node {
            position: 1001,
            ..node
        }],
    );
    let kinds = product(
        kinds,
        &[&|node| node, &|node| Node {
            stale_status: true,
            ..node
        }],
    );
    let kinds = product(
        kinds,
        &[&|node| node, &|node| Node {
            past: Past::PromotionRefused,
            ..node
        }],
    );
    for after_ms in [500, 2500] {
        for_each_cluster(&kinds, |nodes| check(nodes, &Shared::default(), after_ms));
    }
}

#[test]
fn synchronous_modes_never_deadlock() {
    let pasts = [
        Past::Followed,
        Past::HandedOver,
        Past::CouldNotServe,
        Past::PromotionRefused,
    ];
    let pasts = pasts.map(|past| move |node| Node { past, ..node });
    let kinds = product(
        vec![PLAIN],
        &pasts.each_ref().map(|it| it as &dyn Fn(Node) -> Node),
    );
    let kinds = product(
        kinds,
        &[&|node| node, &|node| Node {
            position: 1001,
            ..node
        }],
    );
    let keys = [
        (SyncMode::On, LOST, 0, vec!["n1"]),
        (SyncMode::On, LOST, 0, vec!["n1", "n2"]),
        (SyncMode::On, "n1", 0, vec!["n2"]),
        (SyncMode::Quorum, LOST, 0, vec!["n1", "n2"]),
        (SyncMode::Quorum, LOST, 1, vec!["n1", "n2"]),
        (SyncMode::Quorum, LOST, 1, vec!["n1", "n2", "n3"]),
        (SyncMode::Quorum, "n1", 1, vec!["n2", "n3"]),
    ];
    for (mode, leader, quorum, standbys) in keys {
        for request in requests() {
            let shared = Shared {
                request,
                mode,
                sync: Some((leader, quorum, standbys.clone())),
            };
            for_each_cluster(&kinds, |nodes| check(nodes, &shared, 500));
        }
    }
}
