//! Fault injection. A fault is counted only if it had an effect.

use crate::checkers::exemptions::Exemption;
use crate::hot_standby::ReplayWait;
use crate::network::End;
use crate::new_connections::{self, ConnectFailure};
use crate::node::PeerAccess;
use crate::poolers::Pooler;
use crate::postgres::Proc;
use crate::remote_site::SiteFault;
use crate::store::{Store, StoreFault};
use crate::sync_rep::SyncRep;
use crate::world::{Ev, World};
use pgherd_kernel::simulation::margin_ms;
use pgherd_types::{AddressClaim, FenceOrder, Initialize};

/// A kind of fault. Its duration is drawn at injection, unless a scenario specifies it.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The agent and PostgreSQL crash together. The machine does not reboot, and both may restart.
    NodeDeath,
    /// Only the agent crashes, and it is restarted much later.
    AgentDeath,
    /// Only the agent crashes, and it is restarted immediately.
    AgentRestart,
    /// The postmaster crashes, and its backends survive briefly.
    PostmasterCrash,
    /// The primary writes much WAL. When the fault ends, the postmaster crashes.
    PostmasterCrashAfterLoad,
    /// The same, but a backend crashes, and the postmaster begins crash recovery.
    BackendCrashAfterLoad,
    /// PostgreSQL hangs.
    PostgresStall,
    /// New connections to the primary hang, while open sessions commit (dedicated runs only).
    LoginsHang,
    /// The primary hangs while its standbys are 50 MB behind.
    StallDuringLoad,
    /// A transaction with many subtransactions is open on the primary.
    BatchJob,
    /// A query blocks a standby's replay.
    RecoveryConflict,
    /// An operator pauses a standby's replay.
    ReplayPaused,
    /// A backend of the primary crashes while a commit waits for the standbys.
    BackendCrash,
    /// The postmaster crashes, and every start hangs.
    StartHangs,
    /// The postmaster crashes, and recovery makes progress until the fault ends.
    LongRecovery,
    /// Every promotion of the node hangs.
    PromotionHangs,
    /// An operator begins a smart shutdown, and a session stays open.
    SmartShutdown,
    /// New connections fail until PostgreSQL is restarted or all faults are healed, as after
    /// logind's `RemoveIPC`.
    SharedMemoryRemoved,
    /// The node cannot reach etcd (one or both directions).
    EtcdCut,
    /// Two nodes cannot reach each other (one or both directions).
    PeerCut,
    /// The node is partitioned from all other nodes and from etcd.
    Isolation,
    /// The node is isolated, and its PostgreSQL hangs and ignores shutdown requests.
    StalledIsolation,
    /// New connections between the node and the other members fail, while existing ones work.
    NewConnections(ConnectFailure),
    /// Every node is isolated (scenarios and dedicated runs only).
    NetworkOutage,
    /// etcd has no quorum. Afterwards every lease has its full TTL, so the leader lock outlasts the
    /// fence deadline (scenarios and dedicated runs only).
    EtcdQuorumLoss,
    /// etcd is unresponsive.
    EtcdFreeze,
    /// etcd elects a new leader. It is briefly unresponsive, and every lease is reset to its full
    /// TTL.
    EtcdLeaderChange,
    /// Many responses to the node are lost.
    LostReplies,
    /// From its next write of the `sync` key on, the node cannot read the cluster, while its
    /// renewals and writes succeed (scenarios only).
    ReadsLost,
    /// All messages to and from the node are delayed.
    SlowLink,
    /// The agent gets no CPU time for less than half of the fencing margin.
    SlowAgent,
    /// The operator actor starts commands late.
    SlowOperator,
    /// The agent receives SIGTERM and is restarted later.
    Shutdown,
    /// The machine loses power and boots again.
    Reboot,
    /// An operator deletes the leader key.
    KeyRemoved,
    /// A standby's data directory is emptied while its node is down.
    DataLoss,
    /// An operator requests a switchover.
    Switchover,
    /// An operator requests a failover to a named member.
    Failover,
    /// If no member serves, an operator requests the failover that `pgherd list` recommends
    /// (scenarios and dedicated runs only).
    RecommendedFailover,
    /// An operator requests a restart of PostgreSQL.
    Restart,
    /// An operator requests a reinitialization of the node.
    Reinitialize,
    /// Maintenance mode is enabled temporarily.
    Pause,
    /// The cluster temporarily becomes a standby cluster.
    StandbyCluster,
    /// An operator changes `ttl`.
    TtlChanged,
    /// Two logical slots are added to the configuration (scenarios only).
    SlotsConfigured,
    /// The node is backed up, and replicas are created from that backup (scenarios only).
    BaseBackup,
    /// All servers keep running as if they had been set up manually, with no agent, no state files
    /// and no keys in etcd. Then the agents are started, the primary's agent last (scenarios only).
    FirstAgents,
    /// PostgreSQL rejects the agent's connections but continues to serve its clients.
    LoginRefused,
    /// An operator permanently changes the configuration of synchronous replication.
    SyncSettings,
    /// The checkpointer does not reload the configuration (scenarios and dedicated runs only).
    FastCheckpoint,
    /// An operator runs `pgherd continue-without-standby` (scenarios and dedicated runs only).
    ContinueWithoutStandby,
    /// An operator deletes the `sync` key.
    SyncKeyRemoved,
    /// An operator writes an invalid value to the `sync` key.
    SyncKeyGarbage,
    /// The other members reject the node's certificate.
    CertificateRefused,
    /// The node advertises the address of another member.
    AddressOfAnother,
    /// etcd is restored from a backup under higher revisions, as `snapshot restore --bump-revision`
    /// does.
    EtcdRestored,
    /// The keys are set back to their values at the start of the fault, while all leases survive
    /// (scenarios and dedicated runs only).
    DcsRolledBack,
    /// `pgherd store recover` replaces the store, with a copy of the keys from the start of the fault
    /// (dedicated runs only).
    StoreRecovered,
    /// An operator stops the node's service, and starts it with another DCS (dedicated runs only).
    DcsChanged,
    /// An operator restarts PostgreSQL with `pg_ctl`, bypassing the agent.
    HandRestart,
    /// A connection pooler hangs (scenarios only).
    PoolerFreeze,
    /// A client of a connection pooler holds a transaction open (scenarios only).
    LongTransaction,
    /// Writes to the data disk hang, and processes that wait for them cannot exit.
    DiskHang,
    /// The data disk is full.
    DiskFull,
    /// The primary crashes at every checkpoint, as on a completely full disk.
    CheckpointsFail,
    /// The agent is frozen while PostgreSQL and the guard process keep running.
    AgentFreeze,
    /// The agent and PostgreSQL are frozen, and PostgreSQL resumes first.
    FreezePostgresResumesFirst,
    /// The agent and PostgreSQL are frozen, and the agent resumes first.
    FreezeAgentResumesFirst,
    /// The node's `pre_promote` script fails.
    PrePromoteFails,
    /// Every promotion crashes the node's server, as on a disk without space for a new WAL segment.
    PromotionCrashes,
    /// The node's watchdog is required and unusable.
    WatchdogUnusable,
    /// etcd revokes the node's lease before it expires, or Consul ends its session.
    LeaseRevoked,
    /// The same while the agent is frozen and PostgreSQL keeps running.
    LeaseRevokedWhileFrozen,
    /// A snapshot of the leader's disk is taken, and restored when the fault ends. The node starts
    /// within its lease.
    DiskRestoredWithinLease,
    /// The same, but the node starts after its lease has expired.
    DiskRestoredAfterLease,
    /// A snapshot of a standby's disk is taken, and restored when the fault ends.
    StandbyDiskRestored,
    /// A WAL receiver outside the cluster uses a member's `application_name`.
    ForeignReceiver,
    /// The same, and it takes the member's slot as soon as that is inactive.
    ForeignReceiverWithSlot,
    /// A standby's `primary_conninfo` has the right host but lacks the member's `application_name`.
    ManualConninfo,
    /// SIGTERM reaches the agent and PostgreSQL together. The standbys do not receive the final
    /// segment switch.
    MachineShutdown,
    /// All machines in the node's site lose power and boot again.
    SiteLost,
    /// The node's site is partitioned from the other sites and from etcd.
    SiteIsolated,
    /// A fault that involves the cluster in `remote_site`.
    TwoSites(SiteFault),
    /// A fault of Consul or Kubernetes.
    Store(StoreFault),
}

/// In a scenario, the second process of a frozen node resumes this long after the first.
const RESUME_GAP_MS: u64 = 3_000;

pub const FREEZES: [Fault; 3] = [
    Fault::AgentFreeze,
    Fault::FreezePostgresResumesFirst,
    Fault::FreezeAgentResumesFirst,
];

/// Faults that keep a member from being promoted.
pub const PROMOTIONS: [Fault; 3] = [
    Fault::PrePromoteFails,
    Fault::PromotionCrashes,
    Fault::WatchdogUnusable,
];

pub const REVOCATIONS: [Fault; 2] = [Fault::LeaseRevoked, Fault::LeaseRevokedWhileFrozen];

pub const DISK_RESTORES: [Fault; 2] = [
    Fault::DiskRestoredWithinLease,
    Fault::DiskRestoredAfterLease,
];

/// Faults that make replication appear different from what it is.
pub const REPLICATION: [Fault; 4] = [
    Fault::ForeignReceiver,
    Fault::ForeignReceiverWithSlot,
    Fault::ManualConninfo,
    Fault::MachineShutdown,
];

/// In `FirstAgents`, the primary's agent starts this long after the standbys' agents.
const PRIMARY_AGENT_DELAY_MS: u64 = 5_000;

/// Operator actions that affect synchronous replication.
pub const SYNCHRONOUS: [Fault; 3] = [
    Fault::SyncSettings,
    Fault::SyncKeyRemoved,
    Fault::SyncKeyGarbage,
];

/// Faults that make PostgreSQL reject the agent's connections.
pub const REFUSALS: [Fault; 1] = [Fault::LoginRefused];

/// Faults that make a member's responses unusable: a rejected certificate or a wrong address.
pub const MISCONFIGURATIONS: [Fault; 2] = [Fault::CertificateRefused, Fault::AddressOfAnother];

/// Rare faults that void earlier guarantees.
pub const RESTORES: [Fault; 1] = [Fault::EtcdRestored];

/// Uses of `pg_ctl` that bypass the agent.
pub const MANUAL_RESTARTS: [Fault; 1] = [Fault::HandRestart];

/// Crashes whose recovery takes longer than a failover.
pub const SLOW_RECOVERIES: [Fault; 2] = [
    Fault::PostmasterCrashAfterLoad,
    Fault::BackendCrashAfterLoad,
];
/// The time from the load to the crash, in which the standbys replay the WAL.
const LOAD_MS: u64 = 3_000;

/// What clients do to a standby's replay.
pub const BLOCKED_REPLAY: [Fault; 3] = [
    Fault::RecoveryConflict,
    Fault::RecoveryConflict,
    Fault::ReplayPaused,
];

/// Faults after which a server is alive but does not serve.
pub const NOT_SERVING: [Fault; 7] = [
    Fault::StallDuringLoad,
    Fault::BackendCrash,
    Fault::StartHangs,
    Fault::LongRecovery,
    Fault::PromotionHangs,
    Fault::SmartShutdown,
    Fault::SharedMemoryRemoved,
];

pub const DISKS: [Fault; 3] = [Fault::DiskHang, Fault::DiskFull, Fault::CheckpointsFail];

/// The common faults, which any random run may draw.
pub const ALL: [Fault; 26] = [
    Fault::NodeDeath,
    Fault::AgentDeath,
    Fault::AgentRestart,
    Fault::PostmasterCrash,
    Fault::PostgresStall,
    Fault::EtcdCut,
    Fault::PeerCut,
    Fault::Isolation,
    Fault::StalledIsolation,
    Fault::EtcdFreeze,
    Fault::EtcdLeaderChange,
    Fault::LostReplies,
    Fault::SlowLink,
    Fault::SlowAgent,
    Fault::SlowOperator,
    Fault::Shutdown,
    Fault::Reboot,
    Fault::KeyRemoved,
    Fault::DataLoss,
    Fault::Switchover,
    Fault::Failover,
    Fault::Restart,
    Fault::Reinitialize,
    Fault::Pause,
    Fault::StandbyCluster,
    Fault::TtlChanged,
];

impl Fault {
    /// Every kind that random runs draw.
    pub fn drawn() -> impl Iterator<Item = Self> {
        ALL.into_iter()
            .chain(SYNCHRONOUS)
            .chain(REFUSALS)
            .chain(new_connections::DRAWN)
            .chain(MISCONFIGURATIONS)
            .chain(RESTORES)
            .chain(MANUAL_RESTARTS)
            .chain(FREEZES)
            .chain(PROMOTIONS)
            .chain(REVOCATIONS)
            .chain(DISK_RESTORES)
            .chain([Self::StandbyDiskRestored])
            .chain(REPLICATION)
            .chain(SLOW_RECOVERIES)
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::drawn()
            .chain(DISKS)
            .chain(new_connections::ALL)
            .chain([Self::BatchJob])
            .chain([Self::FastCheckpoint, Self::ContinueWithoutStandby])
            .chain(BLOCKED_REPLAY)
            .chain(NOT_SERVING)
            .chain([Self::SlotsConfigured, Self::BaseBackup, Self::FirstAgents])
            .chain([
                Self::RecommendedFailover,
                Self::PoolerFreeze,
                Self::LongTransaction,
                Self::DcsRolledBack,
                Self::NetworkOutage,
                Self::EtcdQuorumLoss,
                Self::ReadsLost,
            ])
            .chain(Store::Consul.faults().iter().copied())
            .chain(Store::Kubernetes.faults().iter().copied())
            .chain(Store::ZooKeeper.faults().iter().copied())
            .find(|fault| fault.name() == name)
    }

    pub fn name(self) -> String {
        match self {
            Self::Store(fault) => format!("{fault:?}"),
            Self::TwoSites(fault) => format!("{fault:?}"),
            Self::NewConnections(how) => format!("NewConnections{how:?}"),
            _ => format!("{self:?}"),
        }
    }
}

/// The target of a fault.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum FaultTarget {
    /// Drawn at injection, with a bias toward the leader.
    Drawn,
    /// The node that holds the leader lock at injection.
    Leader,
    Node(usize),
}

#[derive(Copy, Clone, Debug)]
pub struct PlannedFault {
    /// The start, in simulation time.
    pub at: u64,
    pub fault: Fault,
    pub target: FaultTarget,
    /// The duration in milliseconds, or `None` to draw it at injection.
    pub lasts: Option<u64>,
}

impl World {
    fn target(&mut self, planned: &PlannedFault) -> usize {
        match (planned.target, self.etcd.leader()) {
            (FaultTarget::Node(node), _) => node,
            (FaultTarget::Leader, Some(leader)) => leader,
            (FaultTarget::Drawn, Some(leader)) if DISK_RESTORES.contains(&planned.fault) => leader,
            (FaultTarget::Drawn, Some(leader))
                if !PROMOTIONS.contains(&planned.fault) && self.rng.permille(600) =>
            {
                leader
            }
            _ => self.rng.below(self.nodes.len() as u64) as usize,
        }
    }

    pub fn inject_fault(&mut self, index: usize) {
        let planned = self.setup.faults[index];
        let n = self.target(&planned);
        let ttl = self.ms(self.setup.settings.ttl);
        let drawn = if self.rng.permille(500) {
            self.rng.range(500, ttl)
        } else {
            self.rng.range(ttl / 2, ttl * 2)
        };
        let left = self.setup.heal_at.saturating_sub(self.now);
        let lasts = planned.lasts.unwrap_or_else(|| drawn.min(left));
        let moments = self.moments_of(n);
        if self.setup.outage_at == Some(planned.at) && self.serving() == Some(n) {
            self.note_outage(n, planned.fault);
        }
        let had_effect = self.apply_fault(index, planned.fault, n, lasts);
        if had_effect {
            for moment in moments {
                self.trace.count(&format!("fault at:{moment:?}"));
            }
            self.trace.count(&format!("fault:{}", planned.fault.name()));
            self.trace.line(self.now, || {
                format!("*** {} n{}", planned.fault.name(), n + 1)
            });
            self.nodes[n].disturbed_at = self.now;
        }
    }

    fn apply_fault(&mut self, index: usize, fault: Fault, n: usize, lasts: u64) -> bool {
        let over = self.now + lasts;
        let end = Ev::FaultEnd { index, node: n };
        match fault {
            Fault::Store(fault) => return self.apply_store_fault(index, fault, n, over),
            Fault::EtcdRestored if self.setup.store != Store::Etcd => return false,
            Fault::KeyRemoved if self.setup.store == Store::Consul => {
                // The heartbeat remains, so no invariant is suspended.
                self.delete_consul_leader_key();
                self.etcd_changed();
            }
            Fault::NodeDeath | Fault::Reboot | Fault::DataLoss => {
                if !self.nodes[n].up || self.nodes[n].agent.is_none() {
                    return false;
                }
                if fault == Fault::DataLoss && (self.nodes[n].pg.writable || self.only_data_on(n)) {
                    return false;
                }
                self.power_off(n, fault);
                self.push(over, end);
            }
            Fault::AgentDeath | Fault::AgentRestart => {
                if self.nodes[n].agent.is_none() {
                    return false;
                }
                self.agent_exit(n);
                self.nodes[n].down += 1;
                let back = if fault == Fault::AgentRestart {
                    self.now + self.rng.range(200, 2000)
                } else {
                    over
                };
                self.push(back, end);
            }
            Fault::PostmasterCrash => {
                if self.nodes[n].pg.proc != Proc::Running {
                    return false;
                }
                self.pg_crash(n);
            }
            Fault::PostmasterCrashAfterLoad | Fault::BackendCrashAfterLoad => {
                if !self.pg_bulk_load(n) {
                    return false;
                }
                self.push(over.min(self.now + LOAD_MS), end);
            }
            Fault::PostgresStall => {
                if !self.nodes[n].pg.alive() {
                    return false;
                }
                self.nodes[n].pg.stalled_until = over;
            }
            Fault::StallDuringLoad => return self.stall_during_load(n, over),
            Fault::BatchJob => {
                if !self.begin_batch_job(n) {
                    return false;
                }
                self.push(over, end);
            }
            Fault::RecoveryConflict | Fault::ReplayPaused => {
                let cause = match fault {
                    Fault::ReplayPaused => ReplayWait::Paused,
                    _ => ReplayWait::Conflict,
                };
                if !self.block_replay(n, cause) {
                    return false;
                }
                self.push(over, end);
            }
            Fault::BackendCrash => return self.crash_backend_during_commit(n),
            Fault::StartHangs => {
                self.nodes[n].start_hangs_until = over;
                self.pg_crash(n);
            }
            Fault::LongRecovery => {
                self.nodes[n].recovery_lasts_until = over;
                self.pg_crash(n);
            }
            Fault::LoginsHang => self.nodes[n].pg.logins_hang_until = over,
            Fault::PromotionHangs => self.nodes[n].promotion_hangs_until = over,
            Fault::SmartShutdown => return self.pg_stop_smart(n, over),
            Fault::SharedMemoryRemoved => {
                if !self.nodes[n].pg.admits_sessions() {
                    return false;
                }
                self.nodes[n].pg.is_broken = true;
            }
            Fault::LoginRefused => {
                if !self.nodes[n].pg.alive() {
                    return false;
                }
                self.nodes[n].pg.refuses_until = over;
            }
            Fault::EtcdCut | Fault::PeerCut | Fault::Isolation => self.cut(index, fault, n, over),
            Fault::SiteLost => self.lose_site(index, n, over),
            Fault::TwoSites(fault) => return self.apply_site_fault(index, fault, over),
            Fault::SiteIsolated => self.isolate_site(index, n, over),
            Fault::StalledIsolation => {
                self.cut(index, fault, n, over);
                self.nodes[n].pg.stalled_until = over;
            }
            Fault::NewConnections(how) => self.block_connections(index, how, n, over),
            Fault::LostReplies => {
                let chance = self.rng.range(100, 600);
                self.net.lossy.push((index, End::Node(n), chance));
                self.push(over, end);
            }
            Fault::SlowLink => {
                let slow = self.rng.range(100, 2000);
                self.net.slow.push((index, End::Node(n), slow));
                self.push(over, end);
            }
            Fault::NetworkOutage => {
                for n in 0..self.nodes.len() {
                    self.cut(index, Fault::Isolation, n, over);
                }
            }
            Fault::EtcdQuorumLoss => {
                self.etcd.change_leader(over);
                self.etcd.frozen_until = over;
            }
            Fault::ReadsLost => {
                self.net.without_reads.push((index, n, false));
                self.push(over, end);
            }
            Fault::EtcdFreeze => self.etcd.frozen_until = over,
            Fault::EtcdLeaderChange => {
                let silence = self.rng.range(100, 1500);
                self.etcd.change_leader(self.now + silence);
                self.etcd.frozen_until = self.etcd.frozen_until.max(self.now + silence);
            }
            Fault::SlowAgent => {
                if self.nodes[n].agent.is_none() {
                    return false;
                }
                let longest = margin_ms(self.ttl_shortest()) / 2;
                let until = self.now + self.rng.range(longest / 4, longest - 10);
                self.freeze_agent(n, until);
            }
            Fault::SlowOperator => {
                self.nodes[n].operator_slow = 2 * self.ms(self.setup.settings.ttl);
                self.push(over, end);
            }
            Fault::AgentFreeze => return self.freeze_agent(n, over),
            Fault::FreezePostgresResumesFirst | Fault::FreezeAgentResumesFirst => {
                return self.freeze_node(fault, n, lasts);
            }
            Fault::PrePromoteFails => self.nodes[n].pre_promote_fails_until = over,
            Fault::PromotionCrashes => self.nodes[n].promotion_crashes_until = over,
            Fault::WatchdogUnusable => {
                let until = &mut self.nodes[n].watchdog_unusable_until;
                *until = over.max(*until);
                self.report_watchdog(n);
                self.push(over, end);
            }
            Fault::LeaseRevoked => return self.revoke_lease_early(n),
            Fault::LeaseRevokedWhileFrozen => {
                return self.revoke_lease_early(n) && self.freeze_agent(n, over);
            }
            Fault::DiskRestoredWithinLease
            | Fault::DiskRestoredAfterLease
            | Fault::StandbyDiskRestored => {
                return self.snapshot_disk(index, n, over);
            }
            Fault::ForeignReceiver | Fault::ForeignReceiverWithSlot => {
                if !self.start_foreign_receiver(n, fault == Fault::ForeignReceiverWithSlot) {
                    return false;
                }
                self.push(over, end);
            }
            Fault::ManualConninfo => return self.edit_conninfo(n),
            Fault::Shutdown | Fault::MachineShutdown | Fault::DcsChanged => {
                if self.nodes[n].agent.is_none() {
                    return false;
                }
                if fault == Fault::MachineShutdown && self.nodes[n].pg.proc == Proc::Running {
                    self.nodes[n].pg.machine_shuts_down = true;
                    self.pg_stop_fast(n);
                }
                self.nodes[n].down += 1;
                self.nodes[n].was_shut_down = true;
                let inc = self.nodes[n].inc;
                self.push(
                    self.now,
                    Ev::Turn {
                        n,
                        inc,
                        fact: Box::new(pgherd_kernel::Observation::ShutdownRequested),
                    },
                );
                self.push(over, end);
            }
            Fault::HandRestart => {
                if self.nodes[n].pg.proc != Proc::Running {
                    return false;
                }
                self.nodes[n].manual_restart = true;
                self.pg_stop_fast(n);
            }
            Fault::DiskHang => {
                if !self.nodes[n].pg.alive() {
                    return false;
                }
                self.disk_hangs(n, over);
                self.push(over, end);
            }
            Fault::DiskFull => {
                self.disk_is_full(n);
                self.push(over, end);
            }
            Fault::CheckpointsFail => self.nodes[n].checkpoints_fail_until = over,
            Fault::PoolerFreeze => self.nodes[n].pooler.frozen_until = over,
            Fault::LongTransaction => self.nodes[n].pooler.busy_until = over,
            Fault::Switchover => return self.request_failover(true),
            Fault::Failover => return self.request_failover(false),
            Fault::RecommendedFailover => return self.request_recommended_failover(),
            Fault::Restart => return self.request_restart(n),
            Fault::Reinitialize => return self.request_reinitialize(n),
            Fault::Pause => {
                self.set_pause(true);
                self.push(over, end);
            }
            Fault::StandbyCluster => {
                if self.remote.wanted || self.etcd.leader().is_none() {
                    return false;
                }
                self.set_standby_cluster(true);
                self.push(over, end);
            }
            Fault::SlotsConfigured => {
                self.setup = self.setup.clone().with_slot().with_second_slot();
                return self.change_config(|config| config.slots = true);
            }
            Fault::BaseBackup => return self.take_base_backup(n),
            Fault::FirstAgents => self.forget_all_agents(index, n, over),
            Fault::CertificateRefused => {
                self.nodes[n].peer_access = PeerAccess::Refused;
                self.push(over, end);
            }
            Fault::AddressOfAnother => {
                let other = (n + 1 + self.rng.below(self.nodes.len() as u64 - 1) as usize)
                    % self.nodes.len();
                self.nodes[n].peer_access = PeerAccess::Misaddressed(other);
                self.push(over, end);
            }
            Fault::EtcdRestored | Fault::DcsRolledBack | Fault::StoreRecovered => {
                if !matches!(self.etcd.cluster.initialize, Some(Initialize::Done(_))) {
                    // The backup would predate the bootstrap.
                    return false;
                }
                // The backup is restored when the fault ends.
                self.backup = Some(self.etcd.snapshot());
                self.back_up_store();
                self.push(over, end);
            }
            Fault::SyncSettings => self.change_sync_settings(),
            Fault::FastCheckpoint => self.nodes[n].pg.sync.checkpoint_until = over,
            Fault::ContinueWithoutStandby => return self.request_waiver(n),
            Fault::SyncKeyRemoved | Fault::SyncKeyGarbage => {
                return self.tamper_with_sync_key(fault);
            }
            Fault::TtlChanged => {
                let times = [
                    self.ttl_shortest(),
                    self.ms(self.setup.settings.ttl),
                    self.ttl_longest(),
                ];
                let ttl_s = times[self.rng.below(3) as usize] / 1000;
                return self.change_config(|config| config.ttl_s = Some(ttl_s));
            }
            Fault::KeyRemoved => {
                if self.etcd.leader().is_none() {
                    return false;
                }
                self.etcd.key_removed_at = Some(self.now);
                self.etcd.drop_leader();
                self.etcd_changed();
            }
        }
        true
    }

    fn freeze_agent(&mut self, n: usize, until: u64) -> bool {
        let node = &mut self.nodes[n];
        if node.agent.is_some() {
            if node.paused_until <= self.now {
                node.paused_since = self.now;
            }
            node.paused_until = node.paused_until.max(until);
        }
        node.agent.is_some()
    }

    fn freeze_node(&mut self, fault: Fault, n: usize, lasts: u64) -> bool {
        let gap = match self.setup.random_failures {
            true => self.rng.range(100, 2 * RESUME_GAP_MS),
            false => RESUME_GAP_MS,
        };
        let (first, last) = (self.now + lasts - gap.min(lasts / 2), self.now + lasts);
        let (postgres_resumes_at, agent_resumes_at) = match fault {
            Fault::FreezePostgresResumesFirst => (first, last),
            _ => (last, first),
        };
        if !self.nodes[n].pg.alive() || !self.freeze_agent(n, agent_resumes_at) {
            return false;
        }
        let pg = &mut self.nodes[n].pg;
        pg.stalled_until = pg.stalled_until.max(postgres_resumes_at);
        true
    }

    fn report_watchdog(&mut self, n: usize) {
        let node = &self.nodes[n];
        let is_unusable = node.watchdog_unusable_until > self.now;
        let fact = Box::new(pgherd_kernel::Observation::WatchdogFailed(is_unusable));
        self.push(
            self.now,
            Ev::Turn {
                n,
                inc: node.inc,
                fact,
            },
        );
    }

    fn revoke_lease_early(&mut self, n: usize) -> bool {
        match self.setup.store {
            Store::Etcd => {}
            Store::Consul => {
                self.end_sessions_of(n);
                return true;
            }
            Store::Kubernetes | Store::ZooKeeper => return false,
        }
        let lease = self.lease_of(n);
        let Some((id, lease)) = lease.and_then(|it| self.etcd.leases.get_key_value(&it.as_i64()))
        else {
            return false;
        };
        let id = *id;
        let node = &mut self.nodes[n];
        node.revoked_lease_until = lease.expires;
        // A known limitation, which `docs/limitations.md` lists.
        if lease.renewed_late_at.is_some_and(|at| self.now < at + 3000) {
            node.exempt(lease.expires, Exemption::LeaseJustRevoked);
        }
        self.etcd.revoke(id);
        self.etcd_changed();
        true
    }

    fn edit_conninfo(&mut self, n: usize) -> bool {
        let pg = &mut self.nodes[n].pg;
        let Some(data) = pg.data.as_mut().filter(|_| pg.receiver.is_some()) else {
            return false;
        };
        (data.has_manual_conninfo, pg.receiver) = (true, None);
        self.receiver_retry(n, 10, 100);
        true
    }

    fn forget_all_agents(&mut self, index: usize, primary: usize, over: u64) {
        for n in 0..self.nodes.len() {
            self.agent_exit(n);
            let node = &mut self.nodes[n];
            node.down += 1;
            (node.recorded, node.recorded_unmanaged) = (None, true);
            node.recorded_cluster = None;
            (node.fence, node.fence_at) = (FenceOrder::Disarmed, u64::MAX);
            let later = if n == primary {
                PRIMARY_AGENT_DELAY_MS
            } else {
                0
            };
            self.push(over + later, Ev::FaultEnd { index, node: n });
        }
        self.etcd.forget_all();
        self.etcd_changed();
    }

    /// Restores the backup. All later writes are lost, so several invariants are suspended for a
    /// time.
    fn restore_etcd(&mut self) {
        let Some(backup) = self.backup.take() else {
            return;
        };
        let ttl = self.ttl_longest();
        if let Some(leader) = self.etcd.leader() {
            self.nodes[leader].exempt(self.now + ttl, Exemption::LeaderKeyRemoved);
        }
        self.checks.loss_tolerated_until = self.now + 3 * ttl;
        self.suspend_guarantee();
        self.note_rollback();
        let leases = self.etcd.restore(backup, self.now);
        self.etcd.key_removed_at = Some(self.now);
        for (lease, expires_at) in leases {
            self.push(expires_at, Ev::LeaseCheck { lease });
        }
        // The operator writes the current configuration again.
        self.change_config(|_| {});
        if self.now >= self.setup.heal_at {
            // The backup may contain an invalid `sync` key.
            self.repair_sync_key();
        }
        self.trace.count("happened:etcd restored from a backup");
    }

    fn only_data_on(&self, n: usize) -> bool {
        let copies = self
            .nodes
            .iter()
            .filter(|node| node.pg.data.is_some())
            .count();
        copies < self.nodes.len() || self.etcd.leader().is_none_or(|leader| leader == n)
    }

    pub fn power_off(&mut self, n: usize, fault: Fault) {
        self.agent_exit(n);
        self.nodes[n].down += 1;
        (self.nodes[n].up, self.nodes[n].pooler) = (false, Pooler::default());
        self.nodes[n].address = AddressClaim::Absent;
        let pg = &mut self.nodes[n].pg;
        (
            pg.proc,
            pg.writable,
            pg.receiver,
            pg.kill_queued,
            pg.stalled_until,
        ) = (Proc::Stopped, false, None, false, 0);
        pg.sync = SyncRep::default();
        pg.pid += 1;
        pg.attempts += 1;
        if let Some(data) = pg.data.as_mut() {
            data.wal_end_found = false;
        }
        if fault == Fault::DataLoss {
            pg.data = None;
        }
        self.data_changed();
        if fault == Fault::Reboot {
            (self.nodes[n].recorded, self.nodes[n].recorded_failsafe_acks) = (None, None);
            self.checks.evidence[n].host_stopped();
            self.nodes[n].clock.offset = self.rng.range(1_000_000, 9_000_000);
        }
        (self.nodes[n].fence, self.nodes[n].fence_at) = (FenceOrder::Disarmed, u64::MAX);
        self.drop_standbys(n, 1000, 10_000);
    }

    pub(crate) fn cut(&mut self, index: usize, fault: Fault, n: usize, over: u64) {
        let other =
            (n + 1 + self.rng.below(self.nodes.len() as u64 - 1) as usize) % self.nodes.len();
        let ends: Vec<End> = match fault {
            Fault::EtcdCut => vec![End::Etcd],
            Fault::PeerCut => vec![End::Node(other)],
            _ => (0..self.nodes.len())
                .filter(|m| *m != n)
                .map(End::Node)
                .chain([End::Etcd])
                .collect(),
        };
        let ways = if matches!(fault, Fault::Isolation | Fault::StalledIsolation) {
            0
        } else {
            self.rng.below(4)
        };
        for end in ends {
            if ways != 1 {
                self.net.cuts.push((index, End::Node(n), end));
            }
            if ways != 2 {
                self.net.cuts.push((index, end, End::Node(n)));
            }
            if let End::Node(m) = end {
                self.nodes[m].disturbed_at = self.now;
            }
        }
        self.push(over, Ev::FaultEnd { index, node: n });
    }

    pub fn end_fault(&mut self, index: usize, n: usize) {
        let fault = self.setup.faults[index].fault;
        self.trace
            .line(self.now, || format!("*** {} n{} over", fault.name(), n + 1));
        let network_changed = self.net.heal(index) || MISCONFIGURATIONS.contains(&fault);
        for node in &mut self.nodes {
            node.disturbed_at = self.now;
            if network_changed {
                node.reachable_since = self.now;
            }
        }
        if fault == Fault::DcsChanged {
            self.move_to_next_dcs(n);
        }
        match fault {
            Fault::SlowOperator => self.nodes[n].operator_slow = 0,
            Fault::CertificateRefused | Fault::AddressOfAnother => {
                self.nodes[n].peer_access = PeerAccess::Normal
            }
            Fault::BatchJob => self.end_batch_jobs(n),
            Fault::RecoveryConflict | Fault::ReplayPaused => self.nodes[n].pg.blocked_replay = None,
            Fault::EtcdRestored => self.restore_etcd(),
            Fault::DcsRolledBack => self.roll_back_dcs(),
            Fault::StoreRecovered => self.recover_store(),
            Fault::DiskHang | Fault::DiskFull => self.disk_recovered(n),
            Fault::PostmasterCrashAfterLoad => self.pg_crash(n),
            Fault::BackendCrashAfterLoad => self.pg_crash_backend(n),
            Fault::WatchdogUnusable => self.report_watchdog(n),
            Fault::ForeignReceiver | Fault::ForeignReceiverWithSlot => self.stop_foreign_receiver(),
            Fault::Pause => self.set_pause(false),
            Fault::StandbyCluster => self.set_standby_cluster(false),
            Fault::NodeDeath
            | Fault::SiteLost
            | Fault::TwoSites(SiteFault::Replaced)
            | Fault::Reboot
            | Fault::DataLoss
            | Fault::AgentDeath
            | Fault::AgentRestart
            | Fault::FirstAgents
            | Fault::DiskRestoredWithinLease
            | Fault::DiskRestoredAfterLease
            | Fault::StandbyDiskRestored
            | Fault::MachineShutdown
            | Fault::DcsChanged
            | Fault::Shutdown => {
                self.nodes[n].down -= 1;
                if self.nodes[n].down == 0 {
                    self.nodes[n].up = true;
                    self.agent_start(n);
                }
            }
            _ => {}
        }
    }
}
