//! Everything one node knows. It changes only in [`crate::transitions`].

use super::bypassed_sources::BypassedSources;
use super::checkpoints::Checkpoints;
use super::cluster_history::ClusterHistory;
use super::cluster_operation::OperationMemory;
use super::contacts::Contacts;
use super::crash_recovery::CrashRecoveryMemory;
use super::currency::Currency;
use super::dcs_rollback::{DcsRollback, Rollback};
use super::disks::DiskMemory;
use super::failsafe::{FailsafeAcks, FailsafeMemory};
use super::leader_change::LeaderChange;
use super::leader_lease::LeaderLease;
use super::leadership::Leadership;
use super::lease::{LeaderLock, LeaseView};
use super::lineage::LineageMemory;
use super::network::NetworkMemory;
use super::operator_requests::OperatorRequests;
use super::outages::Outages;
use super::peers::Peers;
use super::primary_defects::PrimaryDefects;
use super::promotion::PromotionMemory;
use super::remote_hosts::RemoteHosts;
use super::replica_address::ReplicaAddressMemory;
use super::requests::TrackedRequests;
use super::server_history::ServerHistory;
use super::service::Service;
use super::standby_lags::StandbyLags;
use super::unreplicated::UnreplicatedCommits;
use super::upstream::UpstreamMemory;
use crate::early::EarlyMemory;
use crate::poolers::PoolerMemory;
use crate::slots::SlotMemory;
use crate::state::remote_site::RemoteSite;
use crate::sync::SyncMemory;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;
use pgherd_types::{
    BackupReport, Cluster, Condition, ControlData, Error, FailoverKey, Initialize, Instant,
    KnownCluster, LeaderKey, LeaseGrant, LeaseId, Member, MemberName, Operation, OperationEnd,
    OperationId, PostgresState, RevisionGuard, RunningServer, Server, Settings, StoreDescription,
    SyncName, SystemId, Tags, UpgradeRecord, Upstream,
};

/// How much later than its peers a member may reach a DCS that has recovered.
const DCS_RECONNECT_TIME: Duration = Duration::from_secs(3);

/// The identity and local configuration of this node.
#[derive(Clone, Debug, Default)]
pub struct Me {
    pub name: MemberName,
    pub conn_url: String,
    pub api_url: String,
    /// The URL of a connection pooler in front of the server, if any.
    pub proxy_url: Option<String>,
    pub site: Option<String>,
    /// The fingerprints of the REST API's certificates, if it uses TLS.
    pub certificates: Vec<String>,
    pub tags: Tags,
    /// The local configuration has a `bootstrap` section.
    pub can_bootstrap: bool,
    /// A new cluster is bootstrapped with a custom command instead of initdb.
    pub custom_bootstrap: bool,
    /// A replica creation method is configured that works without a leader.
    pub can_restore: bool,
    /// The agent is the first process of a container, so PostgreSQL cannot outlive it.
    pub owns_container: bool,
    /// The name of this node's replication slot, if it is not the default.
    pub slot: Option<String>,
    /// The lease of the previous agent with this name, which has certainly exited. Its member key
    /// may still exist.
    pub predecessor: Option<LeaseId>,
    /// The DCS supports the takeover of an early failover.
    pub early_failover: bool,
    /// The DCS has the transactions that a major upgrade and a restore require.
    pub transactions: bool,
    /// The DCS rules out two nodes with the same name.
    pub unique_names: bool,
    /// The API URL of the previous agent of this data directory, if it ran since the last boot.
    pub former_api_url: Option<String>,
    /// The member name that this node has recorded for its data directory before it was renamed.
    pub former_name: Option<MemberName>,
    /// The configured virtual IP addresses for replicas.
    pub replica_ips: Vec<IpAddr>,
    /// How messages refer to the DCS.
    pub store: StoreDescription,
    /// The kind of DCS and the location of the cluster's keys in it.
    pub dcs_location: String,
    /// What the state directory records about a major upgrade.
    pub upgrade: UpgradeRecord,
    /// The state of the repository; `None` without a `backup` section.
    pub backup: Option<BackupReport>,
    /// Only published in the member key.
    pub conditions: Vec<Condition>,
    /// Decisions use the published copy, so that all members rank by the same facts.
    pub host: Option<pgherd_types::HostReport>,
    /// The local settings that must agree between members. Only published in the member key.
    pub shared_settings: alloc::collections::BTreeMap<String, String>,
}

impl Me {
    /// The name of this node's replication slot.
    pub fn slot_name(&self) -> String {
        self.slot.clone().unwrap_or_else(|| self.name.slot_name())
    }
}

/// An observed value and the time of the observation.
#[derive(Clone, Debug, Default)]
pub enum Seen<T> {
    #[default]
    Never,
    At(T, Instant),
}

impl<T> Seen<T> {
    pub fn get(&self) -> Option<&T> {
        match self {
            Self::Never => None,
            Self::At(fact, _) => Some(fact),
        }
    }
    /// Whether an observation that began at this time is superseded.
    pub fn is_newer_than(&self, at: Instant) -> bool {
        self.when().is_some_and(|last| at < last)
    }
    pub fn when(&self) -> Option<Instant> {
        match self {
            Self::Never => None,
            Self::At(_, at) => Some(*at),
        }
    }
}

/// The operation that the PostgreSQL operator is running.
#[derive(Clone, PartialEq, Debug)]
pub struct RunningOperation {
    pub id: OperationId,
    pub operation: Operation,
    pub since: Instant,
    /// Cancellation has been requested.
    pub cancelled: bool,
}

impl RunningOperation {
    pub fn is_stop(&self) -> bool {
        matches!(self.operation, Operation::Stop { .. })
    }
}

/// How the last operation ended.
#[derive(Clone, PartialEq, Debug)]
pub struct FinishedOperation {
    pub operation: Operation,
    pub end: OperationEnd,
    /// The start time.
    pub since: Instant,
    pub at: Instant,
    /// The number of consecutive failures of this kind of operation.
    pub failures: u32,
}

impl FinishedOperation {
    /// Whether this was a start of PostgreSQL that failed or was cancelled.
    pub fn is_failed_start(&self) -> bool {
        let starts = matches!(
            self.operation,
            Operation::StartPrimary | Operation::StartReplica { .. }
        );
        starts && (self.end.failure().is_some() || self.end == OperationEnd::Cancelled)
    }
}

/// A server that was found running and that no agent manages yet.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Unmanaged {
    /// No agent has ever managed the server, so no member relies on it being fenced. It keeps
    /// running until it can be adopted.
    Ever,
    /// An agent has managed the server, so other members may rely on it being fenced. It keeps
    /// running only while the DCS is reachable and no other member is or could become the leader.
    Recently,
}

/// What one node knows. Each part owns its fields and changes through named transitions.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub me: Me,
    /// The configured tags, while `me` has those of a drained member.
    pub(crate) undrained_tags: Option<Tags>,
    pub(crate) remote_site: RemoteSite,
    /// The effective dynamic configuration.
    pub settings: Settings,
    /// When the agent started.
    pub began: Instant,
    /// When the shutdown of the agent began.
    pub shutdown: Option<Instant>,
    /// When that shutdown was requested. On a primary, checkpoints precede it.
    pub shutdown_requested_at: Option<Instant>,
    pub checkpoints: Checkpoints,
    /// Breaks ties. The driver draws it for every operation, because the kernel has no source of
    /// randomness.
    pub random: u64,
    pub requests: TrackedRequests,
    pub operator: OperatorRequests,

    // The cluster.
    /// The cluster state, dated from the start of the read.
    pub cluster: Seen<Arc<Cluster>>,
    /// Since when the DCS has been unreachable.
    pub dcs_lost_since: Option<Instant>,
    pub history: ClusterHistory,
    pub dcs_rollback: DcsRollback,
    pub leader_change: LeaderChange,
    pub peers: Peers,
    /// Maintained by `election::unfenced_members`.
    pub known_cluster: Option<Arc<KnownCluster>>,
    pub cluster_operation: OperationMemory,

    // The leader lock.
    pub lease: LeaseView,
    /// The lease of the leader lock, while another member holds it or may still rely on it.
    pub leader_lease: LeaderLease,
    pub leadership: Leadership,
    pub promotion: PromotionMemory,
    pub failsafe: FailsafeMemory,
    /// The early failover state, including this node's fencing vote.
    pub early: EarlyMemory,
    pub contacts: Contacts,

    // PostgreSQL.
    /// The state of PostgreSQL, dated from the start of the observation.
    pub postgres: Seen<Arc<PostgresState>>,
    /// Set if the server was already running when the agent started, and has not been adopted yet.
    pub unmanaged: Option<Unmanaged>,
    pub server: ServerHistory,
    pub service: Service,
    pub crash_recovery: CrashRecoveryMemory,
    pub lineage: LineageMemory,
    pub currency: Currency,
    pub upstream: UpstreamMemory,
    /// The running operation.
    pub operation: Option<RunningOperation>,
    /// The last finished operation.
    pub ended: Option<FinishedOperation>,
    pub sync: SyncMemory,
    pub unreplicated: UnreplicatedCommits,
    pub slots: SlotMemory,
    pub standby_lags: StandbyLags,
    pub bypassed_sources: BypassedSources,
    pub remote_hosts: RemoteHosts,

    // The machine.
    pub disks: DiskMemory,
    /// The latency of the DCS and of the standbys.
    pub network: NetworkMemory,
    pub outages: Outages,
    pub poolers: PoolerMemory,
    pub primary_defects: PrimaryDefects,
    /// The watchdog is required and cannot be used.
    pub watchdog_failed: bool,
    /// The virtual IP addresses assigned to this node.
    pub virtual_ips: Vec<IpAddr>,
    pub replica_address: ReplicaAddressMemory,
}

impl View {
    /// Whether logical slots are being copied to this standby, which involves a restart.
    pub(crate) fn copies_slots(&self) -> bool {
        matches!(&self.operation, Some(running) if matches!(running.operation, Operation::CopySlots { .. }))
    }

    /// The initial view, with the lease grant that the previous agent recorded, if any.
    pub fn new(me: Me, settings: Settings, recorded: Option<LeaseGrant>, now: Instant) -> Self {
        let mut lease = LeaseView::default();
        if let Some(grant) = recorded {
            // The proof dates from the previous agent, so every read by this one can refute it.
            lease.prove(grant, grant.sent_at);
        }
        let mut leadership = Leadership::default();
        if recorded.is_some() {
            leadership.inherited(now);
        }
        let failsafe = FailsafeMemory::new(FailsafeAcks {
            known_since: now,
            last: None,
        });
        Self {
            me,
            settings,
            lease,
            leadership,
            leader_lease: LeaderLease::unread(),
            failsafe,
            began: now,
            ..Self::default()
        }
    }

    /// The defects with which this host would compute other results than the primary.
    pub(crate) fn result_defects(&self) -> Vec<&str> {
        self.primary_defects.lacks(self.me.host.as_ref())
    }

    /// The local server, if its startup is complete, even if it rejects connections.
    pub fn serving(&self) -> Option<&RunningServer> {
        self.postgres.get()?.serving()
    }
    /// The local server, if the agent can query it.
    pub fn running(&self) -> Option<&RunningServer> {
        self.postgres.get()?.running()
    }
    /// The local server, if the agent can control its replication.
    pub fn controllable(&self) -> Option<&RunningServer> {
        self.postgres.get()?.controllable()
    }

    /// Whether PostgreSQL was last observed without any process.
    pub fn is_stopped(&self) -> bool {
        let postgres = self.postgres.get();
        postgres.is_some_and(|it| it.server == Server::Stopped)
    }
    /// The control file of the local data directory.
    pub fn control(&self) -> Option<&ControlData> {
        self.postgres.get()?.control()
    }
    /// The cluster as last read, unless the DCS has become unreachable since.
    pub fn reachable_cluster(&self) -> Option<&Arc<Cluster>> {
        self.cluster.get().filter(|_| self.dcs_lost_since.is_none())
    }
    pub(crate) fn is_removed(&self) -> bool {
        self.cluster
            .get()
            .is_some_and(|it| it.records.is_removed(self.me.name.as_str()))
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        let cluster = self.cluster.get();
        cluster.into_iter().flat_map(|it| it.members.values())
    }

    pub(crate) fn initialize(&self) -> Option<&Initialize> {
        self.cluster.get()?.initialize.as_ref()
    }

    /// The leader key as last read.
    pub fn leader_key(&self) -> Option<&LeaderKey> {
        self.cluster.get()?.leader.as_ref()
    }

    /// The state of the leader lock.
    pub fn lock(&self, now: Instant) -> LeaderLock {
        self.lease.lock(now)
    }
    /// Whether this node holds the leader lock.
    pub fn leads(&self, now: Instant) -> bool {
        matches!(self.lock(now), LeaderLock::Held { .. })
    }
    /// Whether a request to acquire the leader lock is pending.
    pub fn is_acquiring(&self, now: Instant) -> bool {
        let request = self.requests.acquire.as_ref();
        request.is_some_and(|it| it.pending(now, self.settings.retry_timeout))
    }
    /// Whether the leader key, as last read, is attached to this node's lease.
    pub fn key_is_ours(&self) -> bool {
        let leader = self.leader_key();
        leader.is_some_and(|l| {
            l.name == self.me.name
                && l.lease.is_some()
                && l.lease == self.lease.current.map(|g| g.lease)
        })
    }
    /// Whether the agent exits without stopping PostgreSQL.
    pub(crate) fn server_outlives_agent(&self) -> bool {
        self.settings.pause && !self.me.owns_container
    }
    /// The unrepaired rollback of the DCS, if any. A standby cluster has no commits of its own.
    pub fn rollback(&self) -> Option<&Rollback> {
        let applies = self.settings.standby_cluster.is_none();
        self.dcs_rollback.current().filter(|_| applies)
    }
    /// A manual failover accepts data loss, but not if the request itself has come from a backup.
    pub(crate) fn is_restored_failover(&self, key: &FailoverKey) -> bool {
        let first_read_at = self.history.request_seen_at();
        key.leader.is_none()
            && first_read_at.is_some_and(|at| self.dcs_rollback.may_have_restored(at))
    }
    /// Whether the leader key is on this node's lease, but may stem from an earlier term. A server
    /// that has been the primary without interruption keeps its lock after a rollback.
    pub(crate) fn lock_is_outdated(&self) -> bool {
        if !self.key_is_ours() {
            return false;
        }
        let term_ended_at = self.leadership.term_ended_at();
        let has_reappeared = term_ended_at.is_some() && term_ended_at < self.cluster.when();
        let is_unelected = self.rollback().is_some() && !self.dcs_rollback.won_election();
        has_reappeared || (is_unelected && self.postgres.get().is_some() && !self.may_be_writable())
    }
    /// Whether a renewal may establish that this node holds the leader lock.
    pub(crate) fn may_prove_lock(&self) -> bool {
        let has_ended = self.leadership.term_ended_at().is_some();
        self.key_is_ours() && !self.lock_is_outdated() && !has_ended
    }
    /// The primary to which this node has given a failsafe acknowledgement that is still valid, and
    /// its expiry.
    pub fn active_failsafe_ack(&self, now: Instant) -> Option<(&MemberName, Instant)> {
        let ack = self.failsafe.acks().last.as_ref()?;
        let until = ack.at + ack.lasts.max(self.failsafe_ack_duration());
        (now < until).then_some((&ack.to, until))
    }
    /// How long a failsafe acknowledgement lasts.
    pub fn failsafe_ack_duration(&self) -> Duration {
        self.failsafe.ack_duration(self.settings.ttl)
    }
    /// The API URL of another live node with the same name. The key of a failed node expires with
    /// its lease. A key with this node's current or former API URL belongs to the previous agent.
    pub fn namesake(&self) -> Option<&str> {
        let member = self
            .cluster
            .get()?
            .members
            .get(&self.me.name)
            .filter(|_| !self.requests.has_written_member_key)?;
        let ours = [
            self.lease.current.map(|grant| grant.lease),
            self.me.predecessor,
        ];
        let foreign = member.lease.is_some() && !ours.contains(&member.lease);
        member
            .doc
            .api_url
            .as_deref()
            .filter(|api_url| foreign && *api_url != self.me.api_url)
            .filter(|api_url| Some(*api_url) != self.me.former_api_url.as_deref())
    }
    /// The primary of another cluster that this one follows.
    pub fn remote(&self) -> Option<Upstream> {
        self.remote_hosts
            .upstream(self.settings.standby_cluster.as_ref()?, self.serving())
    }
    /// Whether this voter must keep replication suspended. Once the cluster has no leader, an
    /// ordinary election applies.
    pub fn replication_suspended(&self) -> bool {
        let has_no_leader = |cluster: &Arc<Cluster>| {
            cluster.leader.is_none() || cluster.has_unleased_leader_key(&self.me.name)
        };
        let is_leaderless =
            self.dcs_lost_since.is_none() && self.cluster.get().is_some_and(has_no_leader);
        self.early.fencing_vote.is_some() && !is_leaderless
    }
    /// The state that the `sync` key must still have if the leader lock is acquired now. After an
    /// early failover, another member may have been the leader while this primary kept running.
    pub fn sync_guard(&self, now: Instant) -> RevisionGuard {
        match self.lock(now) {
            LeaderLock::KeyMissing { .. } if !self.may_be_succeeded_early() => {
                RevisionGuard::Unguarded
            }
            LeaderLock::KeyMissing { .. } | LeaderLock::Held { .. } | LeaderLock::NotHeld => {
                RevisionGuard::At(self.cluster.get().and_then(|c| c.sync.revision()))
            }
        }
    }
    /// Whether a voter could take over while this node's lease is still valid.
    pub(crate) fn may_be_succeeded_early(&self) -> bool {
        self.me.early_failover && self.settings.allows_early_failover()
    }
    /// With `dcs_outage_demote: retry_timeout`: from when on this leader must be read-only,
    /// although its lease lasts.
    pub(crate) fn early_demotion_at(&self) -> Option<Instant> {
        let settings = &self.settings;
        let applies =
            settings.dcs_outage_demote_early && !settings.pause && !settings.failsafe_mode;
        Some(self.dcs_lost_since.filter(|_| applies)? + settings.retry_timeout)
    }
    /// Whether an outage of the DCS affects this node, or has ended so recently that another member
    /// may still be waiting for a request to time out.
    pub(crate) fn shares_dcs_outage(&self, now: Instant) -> bool {
        let is_recent = |at| now < at + self.settings.retry_timeout + DCS_RECONNECT_TIME;
        self.dcs_lost_since.is_some() || self.outages.dcs_regained_at().is_some_and(is_recent)
    }
    /// The error of the last operation, if it failed.
    pub fn last_failure(&self) -> Option<&Error> {
        self.ended.as_ref()?.end.failure()
    }
    /// Whether `history`, `status`, `timeline` and `sync` describe a different system identifier,
    /// as after a major upgrade. Their positions and timelines then do not apply to the local data
    /// directory.
    pub fn system_id_changed(&self, cluster: &Cluster) -> bool {
        matches!((cluster.status.system, self.system_id()), (Some(published), Some(ours)) if published != ours)
    }
    /// This node's previous name, unless another member now uses it. The member key of this node's
    /// previous agent remains until it expires.
    pub fn former_name(&self, cluster: &Cluster) -> Option<SyncName> {
        let is_another = |name: &MemberName| {
            cluster
                .doc_of(name)
                .is_some_and(|it| it.api_url.as_ref() != Some(&self.me.api_url))
        };
        self.me
            .former_name
            .as_ref()
            .filter(|name| !is_another(name))
            .map(SyncName::from)
    }
    /// The system identifier of the local data directory.
    pub fn system_id(&self) -> Option<SystemId> {
        Some(self.control()?.system_id)
    }
    /// Whether a running operation makes PostgreSQL writable.
    pub fn becomes_writable(&self) -> bool {
        self.operation
            .as_ref()
            .is_some_and(|running| running.operation.needs_lock())
    }
    /// Whether a commit could succeed here, now or shortly, without a further decision.
    pub fn may_be_writable(&self) -> bool {
        match &self.operation {
            Some(running) if running.operation.needs_lock() => true,
            // A bootstrapping server is unreachable for clients and belongs to no cluster yet. The
            // other operations start only on a server that is stopped or in recovery, and a
            // concurrent observation may see an intermediate state.
            Some(RunningOperation { operation, .. })
                if !matches!(operation, Operation::Stop { .. }) =>
            {
                false
            }
            _ => self.postgres.get().is_some_and(|p| p.may_be_writable()),
        }
    }
    /// Whether this leader is letting its lease expire. The lease must not be renewed until the
    /// leader key is gone, even after the fence deadline.
    pub(crate) fn lets_lease_expire(&self, now: Instant) -> bool {
        let hangs = self.disks.hangs(self.settings.disk_stall_timeout, now);
        self.disks.lets_lease_expire
            && hangs.is_some()
            && self.key_is_ours()
            && !self.settings.pause
    }
    /// Whether this leader should be replaced instead of completing a crash recovery.
    pub(crate) fn prefers_failover_to_recovery(&self, now: Instant) -> bool {
        let settings = &self.settings;
        let is_allowed = settings.primary_start_timeout.is_none() && !settings.pause;
        let control = self.control();
        is_allowed
            && control.is_some_and(|control| self.crash_recovery.is_slow(control, now))
            && self.leads(now)
            && self.failover_keeps_all_commits()
            && !self.must_spare_last_standby()
    }
    /// The lease grant on which the next agent process may rely. `None` once a release of the
    /// leader lock has been sent: the request could take effect at any time, and the next agent
    /// would not know about it.
    pub fn leader_grant(&self) -> Option<LeaseGrant> {
        self.lease
            .leader_grant()
            .filter(|_| self.leadership.releasing().is_none())
    }
}
