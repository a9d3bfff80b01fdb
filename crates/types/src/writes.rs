//! The writes that a node makes to the DCS, each with its precondition.

use crate::site_record::SiteRecord;
use crate::{
    ClusterId, ClusterOperation, Error, FailoverKey, FailoverSummary, HistoryRow, LeaderKey, Lsn,
    MemberDoc, MemberName, MemberRecords, Revision, StatusKey, SyncNames, SystemId, Timeline,
};
use std::collections::BTreeMap;

/// A conditional write. "Requires the lock" means that the same transaction compares the lease of
/// the `leader` key with this node's lease.
#[derive(Clone, PartialEq, Debug)]
#[expect(clippy::large_enum_variant, reason = "few writes exist at a time")]
pub enum DcsWrite {
    /// Create `initialize` = `""` on this node's lease. This grants the right to bootstrap, which
    /// expires with the lease.
    ClaimInitialize,
    /// Set `initialize` to the system identifier, without a lease, if it is `""` on this node's
    /// lease.
    FinishInitialize(SystemId),
    /// Delete `initialize` after a failed bootstrap, if it is `""` on this node's lease.
    DropInitialize,
    /// Create `initialize` with the system identifier of an existing data directory.
    AdoptInitialize(SystemId),
    /// Write `members/<me>` on this node's lease.
    Member(Box<MemberDoc>),
    /// Write `status`. Requires the lock.
    Status(StatusKey),
    /// Write `optime/leader`, for members that predate `status`. Requires the lock.
    LegacyOptime(Lsn),
    /// Write `history`. Requires the lock.
    History(Vec<HistoryRow>),
    /// Write `failover_history`. Requires the lock.
    FailoverHistory(Vec<FailoverSummary>),
    /// Write `timeline`, if it is unchanged since the number was chosen. Requires the lock.
    ReserveTimeline {
        timeline: Timeline,
        /// The previous value; `None` if the key was absent.
        seen: Option<Timeline>,
    },
    /// Write this JSON text to `config`, if the key is absent or not a JSON object. Requires the
    /// lock.
    Config(String),
    /// Write an operator's change to `config`, if the key is still at this revision.
    ReplaceConfig {
        /// The new value, as JSON.
        text: String,
        /// The revision on which the change is based; `None` if the key was absent.
        seen: Option<Revision>,
    },
    /// Write an operator's request to `failover`.
    SetFailover {
        /// The request. Its `mod_revision` is ignored.
        request: FailoverKey,
        guard: RevisionGuard,
    },
    /// Reset `failover` to `{}` after handling the request, if the key is still at this revision.
    ClearFailover { seen: Revision },
    /// Write `sync`, if it is still at the given revision. Requires the lock.
    Sync(SyncWrite),
    /// Delete `sync`, if it is still at this revision. Requires the lock.
    DropSync { seen: Revision },
    /// Write `failsafe`. Requires the lock.
    Failsafe(BTreeMap<MemberName, String>),
    /// Write `operation`, if the key is still at the revision in the value.
    Operation(Box<ClusterOperation>),
    /// Write `member_records`, if the key is still at the revision in the value.
    Records(MemberRecords),
    /// Create `cluster_id`, if the key is absent.
    ClusterId(ClusterId),
    /// Write `site_role`, if the key is still at the revision in the value.
    Site(Box<SiteRecord>),
    /// Write this JSON text to `config_history`, if the key is still at this revision.
    ConfigHistory {
        text: String,
        seen: Option<Revision>,
    },
    /// Commit or revert a major upgrade or a restore. Requires the lock, and a DCS with transactions.
    ChangeSystem(Box<SystemChange>),
}

impl DcsWrite {
    /// The key, for messages.
    pub const fn key(&self) -> &'static str {
        match self {
            Self::ClaimInitialize
            | Self::FinishInitialize(_)
            | Self::DropInitialize
            | Self::AdoptInitialize(_) => "initialize",
            Self::Member(_) => "members",
            Self::Status(_) => "status",
            Self::LegacyOptime(_) => "optime/leader",
            Self::History(_) => "history",
            Self::FailoverHistory(_) => "failover_history",
            Self::ReserveTimeline { .. } => "timeline",
            Self::Config(_) | Self::ReplaceConfig { .. } => "config",
            Self::SetFailover { .. } | Self::ClearFailover { .. } => "failover",
            Self::Sync(_) | Self::DropSync { .. } => "sync",
            Self::Failsafe(_) => "failsafe",
            Self::ConfigHistory { .. } => "config_history",
            Self::Records(_) => MemberRecords::KEY,
            Self::ClusterId(_) => ClusterId::KEY,
            Self::Site(_) => SiteRecord::KEY,
            Self::Operation(_) | Self::ChangeSystem(_) => "operation",
        }
    }
}

/// A new value of the `sync` key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SyncWrite {
    pub leader: MemberName,
    pub quorum: u32,
    pub standbys: SyncNames,
    /// The revision on which the value is based; `None` if the key must not exist.
    pub seen: Option<Revision>,
}

/// One transaction writes `operation`, `initialize` and `sync`, if `operation` is unchanged. It also
/// removes the keys that describe the WAL that the cluster leaves, and any request for a switchover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SystemChange {
    pub operation: ClusterOperation,
    pub system_id: SystemId,
    /// `None` leaves the key as it is.
    pub sync: Option<SyncWrite>,
}

impl SystemChange {
    pub const REMOVED_KEYS: [&str; 5] =
        ["history", "timeline", "status", "optime/leader", "failover"];
}

/// A voter takes over from an unresponsive leader. One transaction writes the leader key, on this
/// node's lease, and the `sync` key. It compares the old leader key and its lease, and the
/// revisions of `sync` and `config`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TakeOver {
    pub from: LeaderKey,
    /// The revision of `config`; `None`: absent.
    pub config: Option<Revision>,
    pub sync: SyncWrite,
}

/// The state that a key must still have. When the leader lock is acquired, the key is `sync`,
/// because the election was based on it.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum RevisionGuard {
    /// Any state, for example when a leader reacquires its own lock without an election.
    Unguarded,
    /// At this revision; `None`: absent.
    At(Option<Revision>),
}

pub type DcsResult<T> = Result<T, DcsError>;

/// Why a DCS request failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DcsError {
    /// The comparison failed: another member was faster, or this node does not own the key. The
    /// outcome is certain.
    #[error("the key was modified concurrently")]
    Conflict,
    /// The leader key has been deleted although the lease is still valid. The outcome is certain.
    #[error("the leader key was removed")]
    KeyMissing,
    /// The lease no longer exists. The outcome is certain.
    #[error("the lease has expired")]
    LeaseExpired,
    /// The DCS rejected the request, for example for lack of permission or space. Nothing was
    /// written.
    #[error(transparent)]
    Denied(Error),
    /// There was no usable response in time, and reading the key back did not show whether the
    /// request took effect.
    #[error(transparent)]
    OutcomeUnknown(Error),
}

impl From<DcsError> for Error {
    fn from(error: DcsError) -> Self {
        match error {
            DcsError::Denied(cause) | DcsError::OutcomeUnknown(cause) => cause,
            other => Self::new(other),
        }
    }
}
