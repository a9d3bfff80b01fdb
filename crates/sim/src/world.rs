//! Simulation time, the event queue and event dispatch. Every state change is an event, and the
//! checkers run after each one.

use crate::agent::ProbeResponse;
use crate::checkers::Checks;
use crate::checkers::lock_loss::LossCause;
use crate::client::Ledger;
use crate::dcs_change::NextDcs;
use crate::digest::Digest;
use crate::early::{EarlyRequest, EarlyResponse};
use crate::etcd::{Etcd, Snapshot};
use crate::faults::Fault;
use crate::foreign_receiver::ForeignReceiver;
use crate::hot_standby::{BatchJob, REPLAY_POLL_MS};
use crate::mutants::InjectedBug;
use crate::network::Network;
use crate::node::{Clock, Node, PeerAccess};
use crate::operations::OperationRun;
use crate::postgres::Proc;
use crate::remote::Remote;
use crate::remote_site::RemoteSite;
use crate::rng::Rng;
use crate::scenario::Setup;
use crate::server::ExitKind;
use crate::store::{Response, Sent, Store, StoreState};
use crate::sync_manager::Order;
use crate::trace::Trace;
use pgherd_kernel::Observation;
use pgherd_types::{
    HistoryRow, Instant, Lsn, OperationEnd, SlotTarget, SyncSettings, Timeline, UpgradeTask,
};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

/// A run with more events than this is considered a livelock.
const EVENTS_MAX: u64 = 3_000_000;
/// The corresponding limit on coordinator turns.
const TURNS_MAX: u64 = 400_000;

/// An event. `n` is the node index, `inc` the incarnation of its agent, and `pid` that of its
/// PostgreSQL server.
#[derive(Debug)]
pub enum Ev {
    Client,
    Fault {
        index: usize,
    },
    FaultEnd {
        index: usize,
        node: usize,
    },
    DiskRestore {
        index: usize,
        node: usize,
    },
    Heal,
    /// An agent that was frozen handles the oldest of its postponed events.
    Postponed {
        n: usize,
        inc: u32,
    },
    Alarm {
        n: usize,
        inc: u32,
    },
    Fence {
        n: usize,
    },
    PoolerWatch {
        n: usize,
    },
    Turn {
        n: usize,
        inc: u32,
        fact: Box<Observation>,
    },
    ManualStart {
        n: usize,
    },
    AgentStart {
        n: usize,
    },
    AgentReady {
        n: usize,
        inc: u32,
    },
    Observe {
        n: usize,
        inc: u32,
    },
    TerminateSessions {
        n: usize,
        inc: u32,
    },
    PollTick {
        n: usize,
        inc: u32,
    },
    ReadTick {
        n: usize,
        inc: u32,
    },
    Hint {
        n: usize,
        inc: u32,
    },
    RecordExpiry {
        n: usize,
        inc: u32,
    },
    EtcdRequest {
        n: usize,
        inc: u32,
        id: u64,
        attempt: u32,
        lost_at: u64,
        request: Box<Sent>,
    },
    EtcdReply {
        n: usize,
        inc: u32,
        id: u64,
        attempt: u32,
        reply: Box<Response>,
    },
    CallTimeout {
        n: usize,
        inc: u32,
        id: u64,
        attempt: u32,
    },
    LeaseCheck {
        lease: i64,
    },
    LeaseRevoke {
        lease: i64,
    },
    LeaseEnded {
        lease: i64,
    },
    OpBegin {
        n: usize,
        inc: u32,
        id: u64,
    },
    OpStep {
        n: usize,
        inc: u32,
        id: u64,
    },
    OpCancel {
        n: usize,
        inc: u32,
        id: u64,
    },
    OpEnd {
        n: usize,
        inc: u32,
        id: u64,
        end: Box<OperationEnd>,
    },
    UpgradeTaskEnd {
        n: usize,
        inc: u32,
        task: UpgradeTask,
    },
    Slots {
        n: usize,
        inc: u32,
        round: u64,
        target: Box<SlotTarget>,
    },
    SyncOrder {
        n: usize,
        inc: u32,
        order: Box<Order>,
    },
    SyncDone {
        n: usize,
        inc: u32,
        round: u64,
        pid: u64,
    },
    Acked {
        n: usize,
        pid: u64,
        connection: u32,
        end: u64,
    },
    Reload {
        n: usize,
        pid: u64,
    },
    NamesRead {
        n: usize,
        pid: u64,
        who: Option<u32>,
    },
    StandbySlotsRead {
        n: usize,
        pid: u64,
    },
    ProbeRequest {
        n: usize,
        inc: u32,
        round: u64,
        slot: usize,
        peer: usize,
        until: u64,
    },
    PeerStatus {
        n: usize,
        inc: u32,
        round: u64,
        slot: usize,
        response: Option<Box<ProbeResponse>>,
    },
    ProbeEnd {
        n: usize,
        inc: u32,
        round: u64,
        slot: usize,
    },
    FailsafeRequest {
        n: usize,
        inc: u32,
        round: u64,
        peer: usize,
        until: u64,
        slots: Arc<BTreeMap<String, Lsn>>,
    },
    FailsafeResponse {
        n: usize,
        inc: u32,
        round: u64,
        peer: usize,
        acknowledged: bool,
    },
    FailsafeTimeout {
        n: usize,
        inc: u32,
        round: u64,
    },
    EarlyRequest {
        request: Box<EarlyRequest>,
    },
    FencingVoteDue {
        inc: u32,
        request: Box<EarlyRequest>,
    },
    EarlyResponse {
        n: usize,
        inc: u32,
        round: u64,
        peer: usize,
        response: Box<EarlyResponse>,
    },
    EarlyTimeout {
        n: usize,
        inc: u32,
        round: u64,
    },
    PgReady {
        n: usize,
        pid: u64,
    },
    PgPromoted {
        n: usize,
        pid: u64,
        timeline: Timeline,
    },
    PgShutdownCheckpoint {
        n: usize,
        pid: u64,
    },
    PgFlushed {
        n: usize,
        pid: u64,
    },
    PgDead {
        n: usize,
        pid: u64,
        exit_kind: ExitKind,
    },
    SettingsRead {
        n: usize,
        pid: u64,
    },
    Receive {
        n: usize,
        pid: u64,
        attempt: u64,
    },
    Wal {
        n: usize,
        pid: u64,
        attempt: u64,
        timeline: Timeline,
        end: u64,
        history: Arc<Vec<HistoryRow>>,
        vacuumed: u64,
    },
}

struct Queued {
    at: u64,
    seq: u64,
    ev: Ev,
}

impl PartialEq for Queued {
    fn eq(&self, other: &Self) -> bool {
        self.seq == other.seq
    }
}
impl Eq for Queued {}
impl PartialOrd for Queued {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Queued {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.seq).cmp(&(other.at, other.seq))
    }
}

pub struct World {
    /// Simulation time in milliseconds.
    pub now: u64,
    seq: u64,
    heap: BinaryHeap<Reverse<Queued>>,
    pub rng: Rng,
    /// A separate random stream for synchronous replication, so that this model does not affect
    /// asynchronous runs.
    pub sync_rng: Rng,
    /// A separate random stream for slots.
    pub slot_rng: Rng,
    pub setup: Setup,
    /// The keys, on every store.
    pub etcd: Etcd,
    pub next_dcs: Option<NextDcs>,
    pub store: StoreState,
    /// A backup of etcd that is going to be restored.
    pub backup: Option<Snapshot>,
    /// The latest base backup of PostgreSQL.
    pub base_backup: Option<crate::postgres::Data>,
    pub net: Network,
    pub nodes: Vec<Node>,
    /// The desired configuration of synchronous replication.
    pub sync: SyncSettings,
    /// The number of replication connections so far.
    pub connections: u32,
    /// The number of backends that have waited for a commit so far.
    pub backends: u32,
    pub batch_jobs: Vec<BatchJob>,
    pub remote: Remote,
    pub remote_site: RemoteSite,
    pub foreign_receiver: Option<ForeignReceiver>,
    pub operation: OperationRun,
    pub ledger: Ledger,
    pub checks: Checks,
    pub trace: Trace,
    /// The `config` key, as operators wrote it.
    pub config: crate::requests::OperatorsConfig,
    /// Coordinator turns so far.
    pub turns: u64,
    pub digest: Digest,
    /// Events handled so far.
    pub events: u64,
    /// The run ends without a verdict, because two timelines have the same ID or only an operator
    /// can give the cluster a leader.
    pub incomparable: bool,
    /// The first violation of an invariant.
    pub failure: Option<String>,
}

impl World {
    pub fn new(setup: Setup, trace: Trace) -> Self {
        let mut rng = Rng::new(setup.seed);
        let clock = |rng: &mut Rng| Clock {
            offset: rng.range(1_000_000, 9_000_000),
            ppm: rng.range(0, 2000) as i64 - 1000,
        };
        let mut nodes: Vec<Node> = (0..setup.nodes)
            .map(|i| Node::new(i, clock(&mut rng)))
            .collect();
        for (node, site) in nodes.iter_mut().zip(setup.sites) {
            node.me.site = Some((*site).to_owned());
        }
        for n in &setup.unfit_hosts {
            let host = nodes[*n].me.host.get_or_insert_default();
            host.defects.insert("library x".to_owned());
        }
        for node in &mut nodes {
            node.me.store = setup.store.description();
            node.me.early_failover = true;
            node.me.transactions = setup.store != Store::Kubernetes;
            node.me.backup = setup.operation.as_ref().map(|_| Default::default());
            node.pg.is_detailed = setup.operation.is_some();
            node.pg.blind_to_wal = setup.injected == Some(InjectedBug::BlindToWal);
            node.pg.counts_replayed = setup.injected == Some(InjectedBug::CountsReplayed);
        }
        nodes
            .iter_mut()
            .for_each(|node| node.pg.native = setup.native);
        let mut world = Self {
            now: 0,
            seq: 0,
            heap: BinaryHeap::new(),
            rng,
            sync_rng: Rng::new(!setup.seed),
            slot_rng: Rng::new(setup.seed ^ 0x0510_7000),
            checks: Checks::new(nodes.len()),
            sync: setup.settings.sync,
            setup,
            etcd: Etcd::default(),
            next_dcs: None,
            store: StoreState::default(),
            backup: None,
            base_backup: None,
            net: Network::default(),
            nodes,
            connections: 0,
            backends: 0,
            batch_jobs: Vec::new(),
            remote: Remote::default(),
            remote_site: RemoteSite::default(),
            foreign_receiver: None,
            operation: OperationRun::default(),
            ledger: Ledger::default(),
            trace,
            config: Default::default(),
            turns: 0,
            digest: Digest::default(),
            events: 0,
            incomparable: false,
            failure: None,
        };
        world.tag();
        world.tag_synchronous();
        world.apply_configured_tags();
        world.begin();
        world
    }

    /// Draws the tags `clonefrom` and `failover_priority`.
    fn tag(&mut self) {
        if !self.setup.random_failures {
            return;
        }
        for node in &mut self.nodes {
            node.me.tags.clonefrom = self.rng.permille(250);
            node.me.tags.failover_priority =
                self.rng.permille(250).then(|| self.rng.range(1, 3) as i32);
        }
    }

    fn begin(&mut self) {
        for (index, planned) in self.setup.faults.clone().into_iter().enumerate() {
            self.push(planned.at, Ev::Fault { index });
        }
        self.push(self.setup.heal_at, Ev::Heal);
        self.push(100, Ev::Client);
        self.net.calm = !self.setup.random_failures;
        for n in 0..self.nodes.len() {
            self.nodes[n].me.can_bootstrap = self.setup.first_leader.is_none_or(|it| it == n);
            self.agent_start(n);
        }
    }

    /// Schedules an event.
    pub fn push(&mut self, at: u64, ev: Ev) {
        self.seq += 1;
        self.heap.push(Reverse(Queued {
            at: at.max(self.now),
            seq: self.seq,
            ev,
        }));
    }
    /// Reads a node's boot-time clock.
    pub fn local(&self, n: usize) -> Instant {
        self.nodes[n].clock.at(self.now)
    }
    /// Converts a duration to milliseconds.
    pub fn ms(&self, d: Duration) -> u64 {
        d.as_millis() as u64
    }
    /// Draws whether a background failure occurs, with a probability of `permille` in 1000.
    pub fn random_failure(&mut self, permille: u64) -> bool {
        self.setup.random_failures && self.now < self.setup.heal_at && self.rng.permille(permille)
    }
    fn ttl_changes(&self) -> bool {
        self.setup
            .faults
            .iter()
            .any(|planned| planned.fault == Fault::TtlChanged)
    }
    /// The shortest `ttl` that can be in effect during this run.
    pub fn ttl_shortest(&self) -> u64 {
        let s = &self.setup.settings;
        let ttl = self.ms(s.ttl);
        if self.ttl_changes() {
            self.ms(s.loop_wait + 2 * s.retry_timeout).max(ttl / 2)
        } else {
            ttl
        }
    }
    pub fn ttl_longest(&self) -> u64 {
        self.ms(self.setup.settings.ttl) * if self.ttl_changes() { 2 } else { 1 }
    }
    /// Records the violation of an invariant. Only the first one is kept.
    pub fn fail(&mut self, what: String) {
        if self.failure.is_none() {
            self.trace.line(self.now, || format!("FAILED: {what}"));
            self.failure = Some(format!("at {:.3} s: {what}", self.now as f64 / 1000.0));
        }
    }

    /// Runs to the end or to the first violation.
    pub fn run(&mut self) {
        while let Some(Reverse(queued)) = self.heap.pop() {
            if queued.at > self.setup.end_at || self.failure.is_some() || self.incomparable {
                break;
            }
            self.now = queued.at;
            self.events += 1;
            if self.events > EVENTS_MAX || self.turns > TURNS_MAX {
                self.fail(format!(
                    "livelock after {} events and {} turns",
                    self.events, self.turns
                ));
            }
            let ticks = matches!(queued.ev, Ev::Client);
            self.prolong_suspensions();
            self.handle(queued.ev);
            for node in &mut self.nodes {
                node.release_abandoned_address(self.now);
            }
            self.check();
            if ticks {
                self.collect_statements();
            }
            let ends_early = self.setup.random_failures
                || self.setup.operation.is_some()
                || self.setup.ends_early
                || self.setup.cost_limit.is_some();
            if ticks && ends_early && self.settled() {
                break;
            }
        }
        if self.failure.is_none() && !self.incomparable {
            self.check_final_state();
        }
    }

    /// Returns the event if its agent can handle it now. The event is dropped if that incarnation
    /// has exited, and postponed if the agent is frozen.
    fn for_agent(&mut self, n: usize, inc: u32, ev: Ev) -> Option<Ev> {
        let node = &mut self.nodes[n];
        let agent = node.agent.as_mut().filter(|_| node.inc == inc)?;
        let resumes_at = node.paused_until;
        let is_postponed = matches!(ev, Ev::Postponed { .. });
        if resumes_at <= self.now {
            return match is_postponed {
                true => agent.postponed.pop_front(),
                false => Some(ev),
            };
        }
        if !is_postponed {
            agent.postponed.push_back(ev);
        }
        self.push(resumes_at, Ev::Postponed { n, inc });
        None
    }

    fn handle(&mut self, ev: Ev) {
        match ev {
            Ev::Client => self.client(),
            Ev::Fault { index } => self.inject_fault(index),
            Ev::FaultEnd { index, node } => self.end_fault(index, node),
            Ev::DiskRestore { index, node } => self.restore_disk(index, node),
            Ev::Heal => self.healed(),
            Ev::LeaseCheck { lease } => self.lease_check(lease),
            Ev::LeaseEnded { lease } => {
                self.end_lease(lease);
                self.etcd_changed();
            }
            Ev::LeaseRevoke { lease } => self.lease_revoke(lease),
            Ev::EtcdRequest {
                n,
                inc,
                id,
                attempt,
                lost_at,
                request,
            } => {
                self.etcd_request(n, inc, id, attempt, lost_at, request);
            }
            Ev::ProbeRequest {
                n,
                inc,
                round,
                slot,
                peer,
                until,
            } => self.probe_request(n, inc, round, slot, peer, until),
            Ev::FailsafeRequest {
                n,
                inc,
                round,
                peer,
                until,
                slots,
            } => {
                self.failsafe_request(n, inc, round, peer, until, slots);
            }
            Ev::EarlyRequest { request } => self.early_request(request),
            Ev::FencingVoteDue { inc, request } => self.fencing_vote_due(inc, request),
            Ev::ManualStart { n } => self.manual_start(n),
            Ev::AgentStart { n } => self.agent_start(n),
            Ev::AgentReady { n, inc }
                if self.nodes[n].inc == inc
                    && self.nodes[n].agent.is_none()
                    && self.nodes[n].up =>
            {
                self.agent_ready(n);
            }
            Ev::AgentReady { .. } => {}
            // Fencing does not depend on the state of the agent.
            Ev::Fence { n } => self.fence(n),
            Ev::PoolerWatch { n } => self.pooler_watch(n),
            Ev::PgReady { n, pid }
            | Ev::PgPromoted { n, pid, .. }
            | Ev::PgShutdownCheckpoint { n, pid }
            | Ev::PgFlushed { n, pid }
            | Ev::PgDead { n, pid, .. }
            | Ev::SettingsRead { n, pid }
            | Ev::Receive { n, pid, .. }
            | Ev::Acked { n, pid, .. }
            | Ev::Reload { n, pid }
            | Ev::NamesRead { n, pid, .. }
            | Ev::StandbySlotsRead { n, pid }
            | Ev::Wal { n, pid, .. } => self.server_event(n, pid, ev),
            Ev::Alarm { n, inc }
            | Ev::Postponed { n, inc }
            | Ev::Turn { n, inc, .. }
            | Ev::Observe { n, inc }
            | Ev::TerminateSessions { n, inc }
            | Ev::PollTick { n, inc }
            | Ev::ReadTick { n, inc }
            | Ev::Hint { n, inc }
            | Ev::RecordExpiry { n, inc }
            | Ev::EtcdReply { n, inc, .. }
            | Ev::CallTimeout { n, inc, .. }
            | Ev::OpBegin { n, inc, .. }
            | Ev::OpStep { n, inc, .. }
            | Ev::OpCancel { n, inc, .. }
            | Ev::OpEnd { n, inc, .. }
            | Ev::UpgradeTaskEnd { n, inc, .. }
            | Ev::Slots { n, inc, .. }
            | Ev::SyncOrder { n, inc, .. }
            | Ev::SyncDone { n, inc, .. }
            | Ev::PeerStatus { n, inc, .. }
            | Ev::ProbeEnd { n, inc, .. }
            | Ev::FailsafeResponse { n, inc, .. }
            | Ev::EarlyResponse { n, inc, .. }
            | Ev::EarlyTimeout { n, inc, .. }
            | Ev::FailsafeTimeout { n, inc, .. } => {
                if let Some(ev) = self.for_agent(n, inc, ev) {
                    self.agent_event(n, inc, ev);
                }
            }
        }
    }

    fn agent_event(&mut self, n: usize, inc: u32, ev: Ev) {
        let every = self.ms(self.setup.settings.loop_wait);
        match ev {
            Ev::Alarm { .. } => self.alarm(n),
            Ev::Turn { fact, .. } => self.turn(n, Some(*fact)),
            Ev::Observe { .. } => self.observe(n),
            Ev::TerminateSessions { .. } => self.terminate_blocking_sessions(n),
            Ev::PollTick { .. } => {
                self.push(self.now + every, Ev::PollTick { n, inc });
                self.observe(n);
            }
            Ev::ReadTick { .. } => {
                self.push(self.now + every, Ev::ReadTick { n, inc });
                self.read(n);
            }
            Ev::Hint { .. } => self.read(n),
            Ev::RecordExpiry { .. } => self.record_expiry(n),
            Ev::EtcdReply {
                id, attempt, reply, ..
            } => self.etcd_reply(n, id, attempt, *reply),
            Ev::CallTimeout { id, attempt, .. } => self.call_timeout(n, id, attempt),
            Ev::OpBegin { id, .. } => self.op_begin(n, id),
            Ev::OpStep { id, .. } => self.op_step(n, id),
            Ev::OpCancel { id, .. } => self.op_cancel(n, id),
            Ev::OpEnd { id, end, .. } => self.op_end(n, id, *end),
            Ev::UpgradeTaskEnd { task, .. } => self.end_upgrade_task(n, task),
            Ev::Slots { round, target, .. } => self.slots(n, round, &target),
            Ev::SyncOrder { order, .. } => self.sync_order(n, *order),
            Ev::SyncDone { round, pid, .. } => self.sync_done(n, round, pid),
            Ev::PeerStatus {
                round,
                slot,
                response,
                ..
            } => self.peer_status(n, round, slot, response.map(|s| *s)),
            Ev::ProbeEnd { round, slot, .. } => self.peer_status(n, round, slot, None),
            Ev::FailsafeResponse {
                round,
                peer,
                acknowledged,
                ..
            } => self.failsafe_response(n, round, peer, acknowledged),
            Ev::EarlyResponse {
                round,
                peer,
                response,
                ..
            } => self.early_response(n, round, peer, *response),
            Ev::EarlyTimeout { round, .. } => self.finish_early_round(n, round),
            Ev::FailsafeTimeout { round, .. } => self.finish_failsafe_round(n, round),
            _ => {}
        }
    }

    /// Dispatches a server event. A stalled server reacts only to SIGKILL.
    fn server_event(&mut self, n: usize, pid: u64, ev: Ev) {
        let pg = &self.nodes[n].pg;
        if pg.pid != pid {
            return;
        }
        let killed = matches!(
            ev,
            Ev::PgDead {
                exit_kind: ExitKind::Killed,
                ..
            }
        );
        if pg.stalled_until > self.now && !killed {
            return self.push(pg.stalled_until, ev);
        }
        let disk_hangs_until = self.nodes[n].disk_hangs_until;
        if killed && disk_hangs_until > self.now {
            // A killed process in uninterruptible sleep never runs again.
            self.nodes[n].pg.writable = false;
            return self.push(disk_hangs_until, ev);
        }
        let attempts = pg.attempts;
        let checkpoints_fail_until = self.nodes[n].checkpoints_fail_until;
        let checkpoint_fails = !pg.in_recovery && checkpoints_fail_until > self.now;
        let node = &self.nodes[n];
        match ev {
            Ev::SettingsRead { .. } | Ev::PgPromoted { .. } if pg.has_recovery_conflict() => {
                self.push(self.now + REPLAY_POLL_MS, ev)
            }
            Ev::Receive { attempt, .. } if attempt == attempts && pg.blocked_replay.is_some() => {
                self.push(self.now + REPLAY_POLL_MS, ev)
            }
            Ev::PgReady { .. } if node.start_hangs_until > self.now => {
                self.hang_startup_process(n, node.start_hangs_until, ev)
            }
            Ev::PgPromoted { .. } if node.promotion_hangs_until > self.now => {
                self.hang_startup_process(n, node.promotion_hangs_until, ev)
            }
            Ev::PgReady { .. } if node.recovery_lasts_until > self.now => {
                self.push(node.recovery_lasts_until, ev)
            }
            Ev::PgReady { .. } if checkpoint_fails => self.push(checkpoints_fail_until, ev),
            Ev::PgShutdownCheckpoint { .. } if checkpoint_fails => self.pg_stop_immediately(n),
            Ev::PgReady { .. } => self.pg_ready(n),
            Ev::PgPromoted { .. } if self.nodes[n].promotion_crashes_until > self.now => {
                self.pg_crash_in_promotion(n)
            }
            Ev::PgPromoted { timeline, .. } => self.pg_promoted(n, timeline),
            Ev::PgShutdownCheckpoint { .. } => self.pg_shutdown_checkpoint(n),
            Ev::PgFlushed { .. } => self.pg_flushed(n),
            Ev::PgDead { exit_kind, .. } => self.pg_dead(n, exit_kind),
            Ev::Acked {
                connection, end, ..
            } => self.acked(n, connection, end),
            Ev::Reload { .. } => self.reload(n),
            Ev::NamesRead { who, .. } => self.names_read(n, who),
            Ev::StandbySlotsRead { .. } => self.standby_slots_read(n),
            Ev::SettingsRead { .. } => self.settings_read(n),
            Ev::Receive { attempt, .. } if attempt == attempts => self.receive(n),
            Ev::Wal {
                attempt,
                timeline,
                end,
                history,
                vacuumed,
                ..
            } if attempt == attempts => self.wal(n, timeline, end, history, vacuumed),
            _ => {}
        }
    }

    fn client(&mut self) {
        self.push(self.now + self.setup.write_every, Ev::Client);
        self.operator_tick();
        self.pod_deletion_tick();
        self.remote_ticks();
        self.remote_site_tick();
        self.status_replies();
        self.slow_links_tick();
        self.foreign_receiver_tick();
        self.restore_from_archive();
        self.consume();
        for n in 0..self.nodes.len() {
            let waits = self.clients_wait(n);
            if waits {
                self.log_running_transactions(n);
            }
            let pg = &mut self.nodes[n].pg;
            let busy = pg.writable && pg.stalled_until <= self.now;
            let served = pg.proc == Proc::Running || (busy && self.rng.permille(300));
            let Some(data) = pg.data.as_mut().filter(|_| busy && served && !waits) else {
                continue;
            };
            data.wal_end += self.setup.write_bytes;
            let (end, orphaned) = (data.wal_end, pg.proc == Proc::Orphaned);
            self.commit(n, end);
            if !orphaned {
                self.ship(n);
            }
        }
    }

    fn lease_check(&mut self, lease: i64) {
        let held = self.etcd.leases.get(&lease);
        let Some(held) = held.filter(|_| self.server_times(lease)) else {
            return;
        };
        let (expires, lazily) = (held.expires, if self.rng.permille(500) { 500 } else { 50 });
        if expires > self.now || self.etcd.frozen_until > self.now {
            self.push(
                expires.max(self.etcd.frozen_until),
                Ev::LeaseCheck { lease },
            );
        } else {
            let late = self.rng.below(lazily);
            self.push(self.now + late, Ev::LeaseRevoke { lease });
        }
    }

    fn lease_revoke(&mut self, lease: i64) {
        let refreshed = self
            .etcd
            .leases
            .get(&lease)
            .is_some_and(|l| l.expires > self.now);
        if refreshed || self.etcd.frozen_until > self.now {
            return self.lease_check(lease);
        }
        self.check_session_may_expire(lease);
        self.trace.count("happened:lease expired");
        self.end_lease(lease);
        self.note_lock_loss(LossCause::Expiry);
        self.etcd_changed();
    }

    fn healed(&mut self) {
        self.trace
            .line(self.now, || "*** all faults healed".to_owned());
        self.set_standby_cluster(false);
        self.set_pause(false);
        self.repair_sync_key();
        self.net = Network {
            calm: true,
            ..Network::default()
        };
        self.etcd.frozen_until = self.etcd.frozen_until.min(self.now);
        for n in 0..self.nodes.len() {
            let node = &mut self.nodes[n];
            (node.operator_slow, node.up, node.peer_access) = (0, true, PeerAccess::Normal);
            node.pg.stalled_until = node.pg.stalled_until.min(self.now);
            node.disk_hangs_until = node.disk_hangs_until.min(self.now);
            node.pg.refuses_until = node.pg.refuses_until.min(self.now);
            node.pg.is_broken = false;
            if node.down == 0 {
                self.agent_start(n);
            }
        }
    }
}
