//! A node: a machine with a clock, a PostgreSQL server and an agent. The agent consists of the
//! kernel and the state of the actors around it. Times of type `u64` are simulation time,
//! and an `Instant` is a reading of the node's clock.

use crate::checkers::exemptions::Exemption;
use crate::dcs::Call;
use crate::disk_restore::DiskSnapshot;
use crate::operations::upgrade::UpgradeFiles;
use crate::poolers::Pooler;
use crate::postgres::{Data, Postgres};
use crate::slots::Confirmed;
use crate::store::Timers;
use crate::world::Ev;
use pgherd_kernel::{DcsProgress, FailsafeAcks, Me, Reason, RecordedVote, Startup};
use pgherd_types::{
    AddressClaim, FenceOrder, Instant, KnownCluster, LeaseGrant, LeaseId, Lsn, Operation,
    OperationId, PeerReport, Timeline,
};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// A boot-time clock with an offset and drift.
#[derive(Copy, Clone, Debug)]
pub struct Clock {
    /// The reading at simulation time 0.
    pub offset: u64,
    /// The drift in parts per million. A positive value means that the clock is fast.
    pub ppm: i64,
}

impl Clock {
    /// The reading at a simulation time.
    pub fn at(&self, true_ms: u64) -> Instant {
        let drift = true_ms as i64 * self.ppm / 1_000_000;
        Instant::from_millis((self.offset as i64 + true_ms as i64 + drift) as u64)
    }
    /// The earliest simulation time at which the clock shows `local`.
    pub fn when(&self, local: Instant) -> u64 {
        let target = local.as_millis() as i64 - self.offset as i64;
        let mut guess = (target * 1_000_000 / (1_000_000 + self.ppm)).max(0) as u64;
        while guess > 0 && self.at(guess - 1) >= local {
            guess -= 1;
        }
        while self.at(guess) < local {
            guess += 1;
        }
        guess
    }
}

/// The virtual IP address is removed this long after PostgreSQL is stopped.
const ADDRESS_REMOVAL_DELAY: Duration = Duration::from_millis(100);

/// An operation in the operator actor.
#[derive(Clone, Debug)]
pub struct Op {
    pub id: OperationId,
    pub operation: Operation,
    pub fence: Option<Instant>,
    /// When the operator actor starts the operation.
    pub begins_at: u64,
    pub begun: bool,
    pub cancelled: bool,
    /// The operation has restarted a warm standby, and ends when that is consistent.
    pub awaits_restart: bool,
}

/// A round of peer probes in progress.
#[derive(Clone, Debug)]
pub struct Round {
    pub round: u64,
    /// For each peer, whether its response is outstanding.
    pub awaited: Vec<bool>,
    /// The result so far for each peer.
    pub reports: Vec<PeerReport>,
}

/// The state of a running agent process.
#[derive(Debug)]
pub struct Agent {
    pub kernel: pgherd_kernel::Node,
    /// DCS watcher: its lease.
    pub lease: Option<LeaseId>,
    /// DCS watcher: the requested TTL of the lease.
    pub lease_requested_ms: u64,
    /// DCS watcher: the lease that the keys may have been moved to, and its requested TTL.
    pub moving: Option<(LeaseId, u64)>,
    /// DCS watcher: calls in progress.
    pub calls: Vec<Call>,
    /// DCS watcher: the ID of the last call.
    pub last_call: u64,
    /// DCS watcher: read again when the current read completes.
    pub read_again: bool,
    /// DCS watcher: a watch event is in flight.
    pub hinted: bool,
    /// DCS watcher: the timers for the records of other members.
    pub timers: Timers,
    /// The events that arrived while the agent was frozen. They keep their order even if the freeze
    /// is extended.
    pub postponed: VecDeque<Ev>,
    /// The current operation of the operator actor.
    pub op: Option<Op>,
    /// The coordinator's next deadline.
    pub alarm_at: u64,
    /// The time of the timer event that is in the queue.
    pub alarm_queued: u64,
    /// The sync manager is busy until this time.
    pub sync_busy_until: u64,
    /// When the monitor retries a failed health check.
    pub health_check_retry_at: u64,
    /// The coordinator's next probe of the DCS is not sent before this time.
    pub dcs_probe_at: u64,
    /// Probes in progress.
    pub rounds: Vec<Round>,
    /// The round of failsafe requests in progress.
    pub failsafe_round: Option<crate::requests::FailsafeRound>,
    /// The early failover rounds in progress.
    pub early: Vec<crate::early::EarlyRound>,
    /// PostgreSQL may synchronize logical slots itself.
    pub native_slot_sync: bool,
    /// The standby's flag that was passed on last.
    pub sync_flag: Option<bool>,
    /// Sessions that block replay are terminated.
    pub replay_has_priority: bool,
    /// When the agent next searches for such sessions.
    pub termination_at: u64,
    pub server_active_at: Option<Instant>,
    /// The text of the `config` key that was parsed last.
    pub parsed_config: Option<String>,
    /// The `site_role` key had a source when it last existed.
    pub has_retained_source: bool,
    /// The reason for the last decision.
    pub reason: Option<Reason>,
    /// For S8: the position with which it last requested the leader lock as a standby.
    pub elected_with: Option<(Timeline, Lsn)>,
    /// For L5: when its recent promotions crashed.
    pub crashed_promotions: Vec<u64>,
}

impl Agent {
    pub fn new(startup: Startup, now: Instant) -> Self {
        let recorded = startup.records.leader_grant;
        Self {
            kernel: pgherd_kernel::Node::new(startup, now),
            lease: recorded.map(|g| g.lease),
            lease_requested_ms: recorded.map_or(0, |g| g.requested_ttl_ms.unwrap_or(g.ttl_ms)),
            moving: None,
            calls: Vec::new(),
            last_call: 0,
            read_again: false,
            hinted: false,
            timers: Timers::default(),
            postponed: VecDeque::new(),
            op: None,
            alarm_at: u64::MAX,
            alarm_queued: u64::MAX,
            sync_busy_until: 0,
            health_check_retry_at: 0,
            dcs_probe_at: 0,
            rounds: Vec::new(),
            failsafe_round: None,
            early: Vec::new(),
            native_slot_sync: false,
            sync_flag: None,
            replay_has_priority: false,
            termination_at: 0,
            server_active_at: None,
            parsed_config: None,
            has_retained_source: false,
            reason: None,
            elected_with: None,
            crashed_promotions: Vec::new(),
        }
    }
}

/// The outcome of other members' requests to a node.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum PeerAccess {
    /// The node responds normally.
    #[default]
    Normal,
    /// The other members reject its certificate.
    Refused,
    /// Its address points to this other node.
    Misaddressed(usize),
}

#[derive(Debug)]
pub struct Node {
    pub me: Me,
    pub clock: Clock,
    pub up: bool,
    /// The incarnation of the agent. Events for earlier incarnations are dropped.
    pub inc: u32,
    pub agent: Option<Box<Agent>>,
    /// The agent is frozen until this time.
    pub paused_until: u64,
    /// When the last freeze of the agent began.
    pub paused_since: u64,
    pub pg: Postgres,
    /// State file: the lease grant.
    pub recorded: Option<LeaseGrant>,
    /// State file: maintenance mode is enabled.
    pub recorded_pause: bool,
    /// The record of `pgherd continue-without-standby`.
    pub recorded_waiver: bool,
    /// State file: no agent has ever managed this server.
    pub recorded_unmanaged: bool,
    /// State file: the failsafe acknowledgements given since the last boot.
    pub recorded_failsafe_acks: Option<FailsafeAcks>,
    pub recorded_dcs_progress: Option<DcsProgress>,
    pub recorded_cluster: Option<Arc<KnownCluster>>,
    /// State file: how far synchronous standbys have confirmed the WAL.
    pub recorded_protected: Option<pgherd_kernel::Protected>,
    /// State file: the fencing vote.
    pub recorded_fencing_vote: RecordedVote,
    /// For an injected bug: the position from the last health check before the fencing vote.
    pub position_before_vote: Option<Lsn>,
    /// State file: a promotion has begun and is not known to have completed.
    pub recorded_promotion: bool,
    /// The logical slots that are being copied.
    pub slots_being_copied: Option<Confirmed>,
    /// The current order of the fence thread and of the guard process, which outlives the agent.
    pub fence: FenceOrder,
    /// The next wakeup of the fence thread or the guard process.
    pub fence_at: u64,
    /// The claim to the leader's virtual IP address, which expires even if the agent is dead.
    pub address: AddressClaim,
    /// The fence order for which PostgreSQL has already been stopped.
    pub fence_stopped: Option<FenceOrder>,
    /// The node is exempt from S1 until this time, for this cause.
    /// An operator has stopped the service at some time in this run.
    pub was_shut_down: bool,
    /// The postmaster that an operator has last started with `pg_ctl`.
    pub manual_pid: Option<u64>,
    pub exempt_until: Option<(u64, Exemption)>,
    /// When the node last started or was affected by a fault.
    pub disturbed_at: u64,
    /// The agent waits until this time for a lost etcd request or response.
    pub etcd_retry_at: u64,
    pub disk_hangs_until: u64,
    /// Until this time a primary can complete neither a fast shutdown nor crash recovery.
    pub checkpoints_fail_until: u64,
    /// The maximum delay before the operator actor starts a command, in milliseconds.
    pub operator_slow: u64,
    /// An operator is stopping PostgreSQL in order to restart it.
    pub manual_restart: bool,
    /// Until this time only the agent can start a server in the data directory.
    pub start_blocked_until: u64,
    /// The number of active faults that keep the agent from starting.
    pub down: u32,
    pub peer_access: PeerAccess,
    pub pooler: Pooler,
    /// When its agent or PostgreSQL last started, or a network fault ended.
    pub reachable_since: u64,
    /// A failed or late order to the sync manager may delay the next order until this time.
    pub sync_order_delayed_until: u64,
    pub watchdog_unusable_until: u64,
    pub pre_promote_fails_until: u64,
    pub promotion_crashes_until: u64,
    pub promotion_hangs_until: u64,
    pub start_hangs_until: u64,
    /// A start is busy with recovery until this time.
    pub recovery_lasts_until: u64,
    /// The original expiry of a lease that etcd revoked early.
    pub revoked_lease_until: u64,
    /// A snapshot of its disk that is going to be restored.
    pub snapshot: Option<DiskSnapshot>,
    /// Its data directory as it was before a restore, until the node has every guaranteed commit
    /// and the WAL that it has published again.
    pub lost_by_restore: Option<Data>,
    pub upgrade: UpgradeFiles,
}

impl Node {
    /// Exempts the node from S1, unless an earlier exemption lasts longer.
    pub fn exempt(&mut self, until: u64, cause: Exemption) {
        self.exempt_until = self.exempt_until.max(Some((until, cause)));
    }

    /// Does the node have the leader's virtual IP address?
    pub fn has_address(&self, local: Instant) -> bool {
        match self.address {
            AddressClaim::Held { until: Some(until) } => local < until + ADDRESS_REMOVAL_DELAY,
            AddressClaim::Held { until: None } => true,
            AddressClaim::Kept { .. } | AddressClaim::Unchanged | AddressClaim::Absent => false,
        }
    }

    /// The guard process removes the address once the agent and PostgreSQL have exited.
    pub fn release_abandoned_address(&mut self, now: u64) {
        if let AddressClaim::Held { until: Some(until) } = &mut self.address
            && self.agent.is_none()
            && !self.pg.alive()
            && self.fence != FenceOrder::Disarmed
        {
            *until = self.clock.at(now).min(*until);
        }
    }

    /// Applies a claim as the address thread would.
    pub fn claim_address(&mut self, claim: AddressClaim, local: Instant) {
        self.address = match claim {
            AddressClaim::Unchanged => return,
            AddressClaim::Kept { until } if self.has_address(local) => {
                AddressClaim::Held { until: Some(until) }
            }
            AddressClaim::Kept { .. } => AddressClaim::Absent,
            AddressClaim::Held { .. } | AddressClaim::Absent => claim,
        };
    }

    /// Creates a node on which nothing is running yet.
    pub fn new(index: usize, clock: Clock) -> Self {
        let name = format!("n{}", index + 1);
        let me = Me {
            conn_url: format!("postgres://{name}:5432/postgres"),
            api_url: format!("http://{name}:8008/patroni"),
            name: name.as_str().into(),
            can_bootstrap: true,
            ..Me::default()
        };
        Self {
            me,
            clock,
            up: true,
            inc: 0,
            agent: None,
            paused_until: 0,
            paused_since: 0,
            pg: Postgres::default(),
            recorded: None,
            recorded_pause: false,
            recorded_waiver: false,
            recorded_unmanaged: false,
            recorded_failsafe_acks: None,
            recorded_dcs_progress: None,
            recorded_cluster: None,
            recorded_protected: None,
            recorded_fencing_vote: RecordedVote::Nothing,
            position_before_vote: None,
            recorded_promotion: false,
            slots_being_copied: None,
            fence: FenceOrder::Disarmed,
            fence_at: u64::MAX,
            address: AddressClaim::Absent,
            fence_stopped: None,
            was_shut_down: false,
            manual_pid: None,
            exempt_until: None,
            disturbed_at: 0,
            etcd_retry_at: 0,
            disk_hangs_until: 0,
            checkpoints_fail_until: 0,
            operator_slow: 0,
            manual_restart: false,
            start_blocked_until: 0,
            down: 0,
            peer_access: PeerAccess::Normal,
            pooler: Pooler::default(),
            reachable_since: 0,
            sync_order_delayed_until: 0,
            watchdog_unusable_until: 0,
            pre_promote_fails_until: 0,
            promotion_crashes_until: 0,
            promotion_hangs_until: 0,
            start_hangs_until: 0,
            recovery_lasts_until: 0,
            revoked_lease_until: 0,
            snapshot: None,
            lost_by_restore: None,
            upgrade: UpgradeFiles::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_conversion_round_trips() {
        for ppm in [-1000, -1, 0, 7, 1000] {
            let clock = Clock {
                offset: 123_456,
                ppm,
            };
            for true_ms in [0, 1, 999, 300_000] {
                let when = clock.when(clock.at(true_ms));
                assert!(
                    when <= true_ms && clock.at(when) == clock.at(true_ms),
                    "{ppm} {true_ms}"
                );
            }
        }
    }
}
