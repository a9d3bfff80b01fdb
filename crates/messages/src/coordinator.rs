//! Messages for the coordinator. Except for requests, the sender does not wait for a response.

use actix::Message;
use pgherd_types::{
    Cluster, Contact, DcsSurvey, Disk, Error, FencingVote, Instant, Lsn, MemberName, NodeRequest,
    NodeRequestResult, OperationEnd, OperationId, PauseResponse, PeerReport, PoolerSettings,
    PostgresState, Promotion, Reach, Result, Revision, Settings, SlotReport, Tags,
};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The cluster was read from the DCS (a linearizable read).
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct ClusterObserved {
    pub cluster: Arc<Cluster>,
    /// The time before the request was sent.
    pub read_at: Instant,
}

/// The DCS is unreachable.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct DcsLost {
    /// When the first request that failed was sent.
    pub since: Instant,
    pub cause: Error,
}

/// The state of the DCS itself.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct DcsSurveyed(pub DcsSurvey);

/// A new observation of PostgreSQL.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct PostgresObserved(pub Arc<PostgresState>);

/// A promotion has made PostgreSQL writable. The remaining steps of the operation do not block
/// clients.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct PostgresPromoted(pub Promotion);

/// The state of the backup repository has changed.
#[derive(Message)]
#[rtype(result = "()")]
pub struct BackupReported(pub pgherd_types::BackupReport);

#[derive(Message, Debug)]
#[rtype(result = "()")]
pub struct HostChecked(pub pgherd_types::HostReport);

/// The record of the major upgrade, after a step or a task.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct UpgradeRecorded(pub pgherd_types::UpgradeRecord);

#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct OperationFinished {
    pub id: OperationId,
    pub end: OperationEnd,
}

/// The responses of other members before an election.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct PeersProbed {
    /// The round number of the command.
    pub round: u64,
    pub reports: Vec<PeerReport>,
}

/// The result of a command to change slots.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct SlotsAligned {
    /// The round number of the command.
    pub round: u64,
    pub result: Result<SlotReport>,
}

/// The result of a command to change synchronous replication.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct SyncAligned {
    /// The round number of the command.
    pub round: u64,
    pub result: Result<()>,
}

/// The dynamic configuration has changed.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct SettingsChanged(pub Settings);

/// The agent must shut down (SIGTERM, SIGINT).
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "()")]
pub struct ShutdownRequested;

/// An operator's request to this node. The response is sent when the request has completed or is
/// rejected.
#[derive(Message, Clone, PartialEq, Debug)]
#[rtype(result = "NodeRequestResult")]
pub struct RequestNodeOperation(pub NodeRequest);

/// The configuration file was reloaded (SIGHUP, `POST /reload`) and the tags have changed.
/// PostgreSQL parameters are sent to the PostgreSQL operator instead.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct LocalChanged {
    pub tags: Tags,
    /// The settings in effect that must agree between members, by key.
    pub shared_settings: std::collections::BTreeMap<String, String>,
}

/// The configuration file was reloaded, and the section `pgbouncer` has changed.
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "()")]
pub struct PoolersChanged(pub PoolerSettings);

/// The progress of the pause on this node's PgBouncer instances.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "()")]
pub struct PoolersPaused(pub PauseResponse);

/// Why this node's PgBouncer instances cannot be paused or pointed at the leader.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "()")]
pub struct PoolerProblemsChanged(pub Vec<Error>);

/// The fingerprints of the certificates that the REST API may use from now on.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "()")]
pub struct CertificatesChanged(pub Vec<String>);

/// In failsafe mode, a primary that cannot reach the DCS requests a failsafe acknowledgement
/// (`POST /failsafe`). If this node gives one, it stays out of elections for `ttl`.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "FailsafeResponse")]
pub struct RequestFailsafe {
    pub name: MemberName,
    pub conn_url: String,
    pub api_url: String,
    /// The positions of the primary's slots.
    pub slots: BTreeMap<String, Lsn>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailsafeResponse {
    /// This node gives its failsafe acknowledgement.
    Accepted {
        /// The WAL position of this node.
        position: Lsn,
    },
    /// Failsafe mode is off.
    Off,
    /// This node is a primary itself.
    Leading,
    /// The DCS names another member as the leader.
    OtherLeader,
    /// The acknowledgement could not be written to disk, so it would not survive a restart of the
    /// agent.
    NotPersisted,
}

/// The members' responses to a request for failsafe acknowledgements.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct FailsafeAcksReceived {
    /// The round number of the command.
    pub round: u64,
    /// The time before the first request was sent.
    pub requested_at: Instant,
    /// The members that gave no acknowledgement, each with the cause.
    pub refused: Vec<(MemberName, Error)>,
    /// The WAL positions of the members that gave one.
    pub positions: BTreeMap<MemberName, Lsn>,
}

/// The virtual IP addresses now assigned to this node.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "()")]
pub struct VirtualIpsChanged(pub Vec<IpAddr>);

/// The state of the data and WAL file systems.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct DisksChanged(pub Vec<Disk>);

/// Reports whether a required watchdog device is usable.
#[derive(Message, Clone, Copy, PartialEq, Eq, Debug)]
#[rtype(result = "()")]
pub struct WatchdogChecked {
    pub failed: bool,
}

/// Early failover: responses from the leader or from other members.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "()")]
pub enum EarlyResponse {
    Contact {
        member: MemberName,
        contact: Contact,
    },
    /// The members that have responded.
    Members {
        round: u64,
        responses: Vec<(MemberName, Reach)>,
    },
    /// The voters that have suspended replication.
    FencingVotes {
        round: u64,
        fencing_votes: Vec<FencingVote>,
    },
}

/// Early failover: another member queries whether this node can reach the leader (`POST /reach`).
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "Reach")]
pub struct RequestReach {
    pub leader: MemberName,
}

/// Early failover: another voter requests a fencing vote (`POST /pledge`). The response is sent
/// when PostgreSQL has stopped receiving WAL from the leader and the vote is on disk.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "Result<FencingVote, VoteRefusal>")]
pub struct RequestFencingVote {
    /// The revision of the `sync` key.
    pub revision: Revision,
    pub leader: MemberName,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VoteRefusal {
    /// This node can still reach the leader, is not a voter, or is busy.
    Refused,
    /// Replication is not suspended yet, or the vote is not yet on disk.
    NotYet,
}

/// Requests an immediate observation of PostgreSQL, for a fresh WAL position.
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "()")]
pub struct ObserveNow;
