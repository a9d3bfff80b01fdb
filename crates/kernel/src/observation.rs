//! The observations that can change a view.

use crate::early::EarlyFact;
use crate::state::checkpoints::CheckpointReport;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;
use pgherd_types::site_record::SiteReport;
use pgherd_types::{
    Cluster, DcsError, DcsWrite, Disk, Error, Instant, LeaseGrant, LeaseId, Lsn, MemberName,
    NodeRequest, OperationEnd, OperationId, PauseResponse, PeerReport, PoolerSettings,
    PostgresState, Promotion, RequestId, ServerWal, Settings, SlotReport, Tags, TaskEnd,
    UpgradeRecord,
};

#[derive(Clone, Debug)]
pub enum Observation {
    /// The cluster was read (linearizably).
    Cluster {
        cluster: Arc<Cluster>,
        /// The time before the request was sent.
        read_at: Instant,
    },
    /// The DCS is unreachable.
    DcsLost {
        since: Instant,
    },
    /// A renewal succeeded.
    LeaseRenewed {
        grant: LeaseGrant,
        /// After the keepalive, the leader key was verified to be attached to this lease.
        leader_proven: bool,
    },
    /// A renewal failed.
    LeaseRefused {
        cause: DcsError,
    },
    /// The result of [`crate::Command::ReadLeaderLease`].
    LeaderLeaseRead {
        lease: LeaseId,
        /// Taken before the request was sent.
        requested_at: Instant,
        /// Rounded down. `None` if the request failed or the lease does not exist.
        remaining: Option<Duration>,
    },
    /// This node has acquired the leader lock.
    LeaderAcquired(LeaseGrant),
    /// The acquisition failed, or its outcome is unknown.
    AcquireRefused(DcsError),
    /// This node has released the leader lock.
    LeaderReleased,
    /// The release failed, or its outcome is unknown.
    ReleaseRefused(DcsError),
    /// A write succeeded.
    Written(DcsWrite),
    /// A write failed, or its outcome is unknown.
    WriteRefused(DcsWrite, DcsError),
    /// PostgreSQL was observed.
    Postgres(Arc<PostgresState>),
    /// A running promotion has made PostgreSQL writable. A full observation follows.
    Promoted(Promotion),
    /// Peers were probed.
    Peers {
        round: u64,
        reports: Vec<PeerReport>,
    },
    /// A member's PostgreSQL was queried.
    StandbyQueried {
        member: MemberName,
        /// From the command.
        sent_at: Instant,
        /// `None` if the query failed.
        wal: Option<ServerWal>,
    },
    /// The result of [`crate::Command::QuerySites`].
    SitesQueried {
        report: SiteReport,
        /// From the command.
        sent_at: Instant,
    },
    OperationFinished {
        id: OperationId,
        end: OperationEnd,
    },
    /// A command to change slots has finished.
    SlotsAligned {
        round: u64,
        /// `None` if the command failed without changing anything.
        report: Option<SlotReport>,
    },
    /// A command to change synchronous replication has finished.
    SyncAligned {
        round: u64,
        /// Whether the change has taken effect.
        ok: bool,
    },
    /// The dynamic configuration changed.
    Settings(Settings),
    /// The node's tags changed.
    Tags(Tags),
    /// The fingerprints of the certificates that the REST API may present, before or after a
    /// rotation.
    Certificates(Vec<String>),
    /// The active conditions of this agent.
    Conditions(Vec<pgherd_types::Condition>),
    /// The local settings that must agree between members.
    SharedSettings(alloc::collections::BTreeMap<String, String>),
    /// An operator's request that [`crate::Node::validate`] found acceptable.
    NodeRequested {
        id: RequestId,
        request: NodeRequest,
    },
    /// This node has given a failsafe acknowledgement to a primary.
    FailsafeAcknowledged {
        to: MemberName,
        /// The positions of the primary's slots.
        slots: BTreeMap<String, Lsn>,
    },
    /// A round of requests for failsafe acknowledgements has finished.
    FailsafeAcksReceived {
        round: u64,
        /// The time before the first request was sent.
        requested_at: Instant,
        /// The members that gave no acknowledgement, each with the cause.
        refused: Vec<(MemberName, Error)>,
        /// The WAL positions of the members that gave one.
        positions: BTreeMap<MemberName, Lsn>,
    },
    /// The initial or changed configuration of this node's connection poolers.
    PoolerSettings(PoolerSettings),
    /// The progress of the pause on this node's poolers.
    PoolersPaused(PauseResponse),
    /// Why this node's poolers cannot be paused or pointed at the leader; empty if they can.
    PoolerProblems(Vec<Error>),
    /// The progress or the result of [`crate::Command::Checkpoint`].
    Checkpoint(CheckpointReport),
    /// The result of a step of an early failover.
    Early(EarlyFact),
    /// A required watchdog has become unusable (true) or usable again (false).
    WatchdogFailed(bool),
    /// The data and WAL file systems were checked.
    Disks(Vec<Disk>),
    /// The virtual IP addresses now assigned to this node.
    VirtualIps(Vec<IpAddr>),
    /// The state of the backup repository. It is only published.
    BackupReported(pgherd_types::BackupReport),
    HostChecked(pgherd_types::HostReport),
    /// The record of the major upgrade in the state directory, after a step or a task.
    UpgradeRecorded(UpgradeRecord),
    /// The result of [`crate::Command::RunTask`].
    TaskEnded(TaskEnd),
    /// The agent must shut down. A second request skips the remaining checkpoints.
    ShutdownRequested,
}
