//! Answers hypothetical questions, such as which member would take over if the leader failed.
//!
//! No rule is duplicated here. For each member, the view is modified as if this node were that
//! member and the leader had just failed, and is passed to the decision function. If the decision
//! is to acquire the leader lock, the member is eligible. Otherwise the decision's reason is the
//! explanation.
//!
//! Other members are known only through their member keys, which may be stale and do not show a
//! broken watchdog or a failing `pre_promote` script. Only the member itself can give a definite
//! result.

use crate::election::race;
use crate::election::unreadable::status_from_member_key;
use crate::eligibility::facts::Facts;
use crate::eligibility::table;
use crate::same_moment::aligned;
use crate::state::disks::DiskMemory;
use crate::state::failsafe::{FailsafeAcks, FailsafeMemory};
use crate::state::leader_lease::LeaderLease;
use crate::state::leadership::Leadership;
use crate::state::lineage::LineageMemory;
use crate::state::peers::Peers;
use crate::state::promotion::PromotionMemory;
use crate::state::requests::TrackedRequests;
use crate::state::server_history::ServerHistory;
use crate::state::view::{Me, Seen};
use crate::{Action, Decision, LeaseView, Reason, View, decide};
use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use pgherd_types::postgres::ControlState;
use pgherd_types::{
    Candidacy, Cluster, ControlData, DataDirectory, Error, Instant, LeaseGrant, LeaseId, Losses,
    Lsn, Member, MemberName, Now, PeerReport, PeerResponse, PeerStatus, PostgresState,
    RunningServer, Server, SystemId, Timeline, err, millis,
};

/// At most this many members are evaluated.
pub const MEMBERS_MAX: usize = 64;
const DEPOSED: &str = "the former primary has not reported since the failover";

/// Whether a member could take over if the leader failed now.
#[derive(Clone, PartialEq, Debug)]
pub struct Candidate {
    pub name: MemberName,
    pub leads: bool,
    /// The member would acquire the leader lock.
    pub could_lead: bool,
    /// The reason for the member's decision.
    pub reason: Reason,
    /// The summary of the row of the eligibility table that gives this reason.
    pub obstacle: Option<&'static str>,
    /// What would stop working if the member took over.
    pub host_defects: Vec<String>,
}

impl Candidate {
    /// Whether the member is eligible, but ranks behind another.
    pub fn is_outranked(&self) -> bool {
        matches!(
            self.reason,
            Reason::PeerAhead { .. }
                | Reason::PeerHasSlots { .. }
                | Reason::PeerInPreferredSite { .. }
                | Reason::PeerPreferred { .. }
                | Reason::DeferringToCandidate { .. }
                | Reason::DeferringToPeer { .. }
        )
    }
}

/// What each member would decide if the leader failed now. The leader itself is listed but not
/// evaluated.
pub fn candidates(view: &View, now: Now) -> Vec<Candidate> {
    evaluate(view, &Losses::default(), now)
}

fn evaluate(view: &View, losses: &Losses, now: Now) -> Vec<Candidate> {
    let aligned = aligned(view, now);
    let Some(cluster) = aligned.cluster.get() else {
        return Vec::new();
    };
    let leader = leader(view, cluster, now);
    let evaluate = |member: &Member| match &leader {
        Some(leader) if *leader == member.name => leading(view, leader, now),
        _ => standby(&aligned, cluster, member, losses, now),
    };
    let members = cluster.members.values().filter(|it| !losses.is_in_site(it));
    members.take(MEMBERS_MAX).map(evaluate).collect()
}

fn standby(
    view: &View,
    cluster: &Arc<Cluster>,
    member: &Member,
    losses: &Losses,
    now: Now,
) -> Candidate {
    let name = &member.name;
    let ineligible = |cause: &Error| Reason::Ineligible {
        cause: cause.to_owned(),
    };
    let published = if *name == view.me.name {
        // The hypothetical view has no failed requests.
        table::published(view, now.mono)
    } else if let Some(cause) = losses.members.get(name) {
        Some(ineligible(cause))
    } else if cluster.is_deposed(member) {
        Some(ineligible(&DEPOSED.into()))
    } else {
        member.doc.ineligible.as_ref().map(ineligible)
    };
    let assumed = leaderless(view, cluster, name, losses, now);
    let reason = published.unwrap_or_else(|| match decide(&assumed, now).reason {
        // The member's next action does not explain why it is not a candidate.
        Reason::StartingAsSecondary => ineligible(&err!("PostgreSQL is not running")),
        Reason::WaitingForLeaderToBootstrap => {
            ineligible(&err!("it has no complete data directory"))
        }
        reason => reason,
    });
    let could_lead = match reason {
        // The source has no slot for the candidate, and may have removed the WAL.
        Reason::CatchingUp { .. } => member.doc.trouble.is_none(),
        _ => reason == Reason::Acquiring,
    };
    let row = Facts::local(&assumed, cluster, None, now.mono).find(|_| true);
    let row = row.filter(|(_, verdict)| verdict.reason == reason);
    Candidate {
        name: name.clone(),
        leads: false,
        could_lead,
        reason,
        obstacle: row.map(|(row, _)| row.summary),
        host_defects: cluster
            .new_defects(name)
            .into_iter()
            .map(String::from)
            .collect(),
    }
}

/// A decision that is not executed.
#[derive(Clone, PartialEq, Debug)]
pub struct Prediction {
    /// The value of `action` in the REST API.
    pub action: &'static str,
    pub reason: Reason,
    pub step_again_at: Instant,
}

impl From<Decision> for Prediction {
    fn from(decision: Decision) -> Self {
        let action = match &decision.role {
            Action::Hold => "nothing",
            Action::Acquire => "take the leader key",
            Action::Release(_) => "give up the leader key",
            Action::Start { operation, .. } => operation.name(),
            Action::Cancel(_) => "give up the running operation",
            Action::Probe { .. } => "ask the other members",
            Action::Write(_) => "write a key",
            Action::Exit => "end the process",
        };
        Self {
            action,
            reason: decision.reason,
            step_again_at: decision.decide_again_at,
        }
    }
}

pub fn current(view: &View, now: Now) -> Prediction {
    decide(view, now).into()
}

/// The candidates other than the current leader and the members of a lost site.
pub fn successors(view: &View, losses: &Losses, now: Now) -> Vec<Candidate> {
    evaluate(view, losses, now)
        .into_iter()
        .filter(|candidate| !candidate.leads)
        .collect()
}

/// What this node would decide if the leader failed now; `None` if this node is the leader.
pub fn without_leader(view: &View, now: Now) -> Option<Decision> {
    let view = &aligned(view, now);
    let cluster = view.cluster.get()?;
    let lost = leader(view, cluster, now);
    (lost.as_ref() != Some(&view.me.name)).then(|| {
        decide(
            &leaderless(view, cluster, &view.me.name, &Losses::default(), now),
            now,
        )
    })
}

fn leading(view: &View, name: &MemberName, now: Now) -> Candidate {
    let reason = match *name == view.me.name {
        true => decide(view, now).reason,
        false => Reason::LeaderWithLock { me: name.clone() },
    };
    Candidate {
        name: name.clone(),
        leads: true,
        could_lead: true,
        reason,
        obstacle: None,
        host_defects: Vec::new(),
    }
}

fn leader(view: &View, cluster: &Cluster, now: Now) -> Option<MemberName> {
    let ours = view.leads(now.mono).then(|| view.me.name.clone());
    ours.or_else(|| cluster.leader.as_ref().map(|leader| leader.name.clone()))
}

/// The view that `name` would have if the leader's node and `losses` had just failed, and all
/// other members had responded.
fn leaderless(
    view: &View,
    cluster: &Arc<Cluster>,
    name: &MemberName,
    losses: &Losses,
    now: Now,
) -> View {
    let lost = leader(view, cluster, now);
    let mut seen = Cluster::clone(cluster);
    seen.leader = None;
    if let Some(lost) = &lost {
        seen.members.remove(lost);
    }
    seen.members.retain(|_, member| !losses.includes(member));
    // A member key may be older than these positions, so only a member's own report shows a loss.
    let has_lost_wal = |name: &MemberName| {
        let member = cluster.members.get(name);
        member.is_some_and(|it| cluster.has_lost_wal(it))
    };
    seen.status.flushed.retain(|name, _| has_lost_wal(name));
    let others = cluster.other_members(name);
    let report = |member: &Member| {
        let response = if lost.as_ref() == Some(&member.name) || losses.includes(member) {
            PeerResponse::Silent("assumed to have failed".into())
        } else if member.name != view.me.name && cluster.is_deposed(member) {
            PeerResponse::Silent(DEPOSED.into())
        } else {
            response_of(view, member, now)
        };
        PeerReport {
            name: member.name.clone(),
            response,
        }
    };
    let mut peers = Peers::default();
    peers.responded(now.mono, others.clone().map(report).collect());
    others.for_each(|member| peers.member_read(member, now.mono));
    let (lease, ttl_ms) = (LeaseId::new(1), millis(view.settings.ttl));
    let mut changed = View {
        cluster: Seen::At(Arc::new(seen), now.mono),
        dcs_lost_since: None,
        leader_lease: LeaderLease::default(),
        peers,
        requests: TrackedRequests {
            has_written_member_key: true,
            last_operation: view.requests.last_operation,
            last_round: view.requests.last_round,
            ..TrackedRequests::default()
        },
        ..view.clone()
    };
    changed.history.election_begins(now.mono);
    changed.leadership.lost();
    changed.server.forget_movement();
    changed.operator.finish();
    changed.operator.schedule(None);
    let own = LeaseGrant {
        lease,
        sent_at: now.mono,
        ttl_ms,
        requested_ttl_ms: Some(ttl_ms),
    };
    changed.lease = LeaseView {
        current: Some(own),
        ..LeaseView::default()
    };
    if *name != view.me.name
        && let Some(member) = cluster.members.get(name)
    {
        become_member(&mut changed, member, now);
    } else if let Some(postgres) = view.postgres.get() {
        changed.postgres = Seen::At(
            Arc::new(PostgresState {
                observed_at: now.mono,
                ..PostgresState::clone(postgres)
            }),
            now.mono,
        );
    }
    changed
}

/// The response that this member would give to a probe, as far as this node knows.
fn response_of(view: &View, member: &Member, now: Now) -> PeerResponse {
    if member.name == view.me.name {
        return own_status(view, now);
    }
    status_from_member_key(member, now.mono)
        .map_or_else(|it| PeerResponse::Silent(it.into()), PeerResponse::Status)
}

fn own_status(view: &View, now: Now) -> PeerResponse {
    match view.serving() {
        Some(_) => PeerResponse::Status(PeerStatus {
            // The other members are evaluated with the default candidacy too.
            candidacy: Candidacy::default(),
            failsafe_ack_ms: 0,
            observed_at: now.mono,
            // Safe slots and replay positions are not compared here.
            replayed: Lsn(0),
            safe_slots: None,
            ..race::own_status(view, now)
        }),
        None => PeerResponse::Silent("PostgreSQL is not responding".into()),
    }
}

/// Turns the view into that of another member, based on its member key. This node's own state is
/// cleared.
fn become_member(view: &mut View, member: &Member, now: Now) {
    let doc = &member.doc;
    let system_id = view.initialize().and_then(|key| match key {
        pgherd_types::Initialize::Done(id) => Some(*id),
        _ => None,
    });
    view.me = Me {
        name: member.name.clone(),
        conn_url: doc.conn_url.clone().unwrap_or_default(),
        api_url: doc.api_url.clone().unwrap_or_default(),
        proxy_url: doc.proxy_url.clone(),
        site: doc.site.clone(),
        tags: doc.tags.clone(),
        unique_names: view.me.unique_names,
        host: doc.host.clone(),
        ..Me::default()
    };
    let state = PostgresState {
        observed_at: now.mono,
        wall: now.wall,
        data: data(
            doc.state.as_str(),
            system_id.or(view.system_id()),
            doc.timeline,
        ),
        server: server(member),
        progress: None,
        start_trouble: None,
        responsive_sources: Default::default(),
        wal_padding: None,
        crashed_with_local_commits: false,
        active_at: None,
    };
    view.postgres = Seen::At(Arc::new(state), now.mono);
    (view.operation, view.ended, view.shutdown) = (None, None, None);
    view.watchdog_failed = false;
    view.leadership = Leadership::default();
    view.promotion = PromotionMemory::default();
    view.failsafe = FailsafeMemory::new(FailsafeAcks {
        known_since: now.mono,
        last: None,
    });
    if doc.failsafe_ack.is_none() && !doc.failsafe_hold {
        view.failsafe.release();
    }
    view.server = ServerHistory::default();
    view.service = Default::default();
    view.lineage = LineageMemory::default();
    view.known_cluster = None;
    view.disks = DiskMemory::default();
}

fn data(state: &str, system_id: Option<SystemId>, timeline: Option<Timeline>) -> DataDirectory {
    if matches!(state, "creating replica" | "initializing new cluster") {
        return DataDirectory::Empty;
    }
    DataDirectory::Present(ControlData {
        system_id: system_id.unwrap_or(SystemId(0)),
        state: ControlState::InArchiveRecovery,
        checkpoint_lsn: Lsn(0),
        redo_lsn: Lsn(0),
        checkpoint_timeline: timeline.unwrap_or(Timeline(1)),
        min_recovery_lsn: Lsn(0),
        min_recovery_timeline: Timeline(0),
        standby_signal: true,
        was_primary: false,
        wal_end: None,
        major_version: 0,
        rewindable: false,
        rewind_interrupted: false,
        needs_reinitialization: false,
        has_duplicate_timeline: false,
        wal_extent: None,
    })
}

fn server(member: &Member) -> Server {
    let doc = &member.doc;
    match doc.state.as_str() {
        _ if doc.is_operational() => Server::Running(RunningServer {
            in_recovery: true,
            timeline: doc.timeline,
            received: member.position(),
            replayed: doc.replay_lsn.unwrap_or_default(),
            streaming: doc.is_streaming(),
            ..RunningServer::default()
        }),
        "starting" | "restarting" => Server::Starting,
        "stopping" => Server::Stopping,
        _ => Server::Stopped,
    }
}

#[cfg(test)]
mod tests;
