//! Operations on PostgreSQL. Only one runs at a time.

use crate::{ControlData, Decoding, Error, Lsn, RestoreStep, Timeline, UpgradeStep, Upstream};
use std::collections::BTreeMap;

/// Identifies an operation. Numbers increase.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct OperationId(pub u64);

/// How PostgreSQL is stopped.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum StopMode {
    /// SIGINT: clients are disconnected, and a shutdown checkpoint is written and sent to the
    /// standbys.
    Fast,
    /// SIGQUIT, followed shortly by SIGKILL for every process of the data directory.
    Immediate,
}

/// How a clone may create the data directory.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum CloneMethods {
    /// The methods in `create_replica_methods`.
    Configured,
    /// The same, but if none is configured, a fresh backup is preferred to pg_basebackup.
    FreshBackupFirst,
    /// Only pg_basebackup, because another method may restore a backup instead of reading the source.
    BasebackupOnly,
}

/// A long-running operation on PostgreSQL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Initialize a new cluster and create its roles, without accepting client connections. Leaves
    /// PostgreSQL stopped.
    Bootstrap,
    /// Clone a member's data directory. Leaves PostgreSQL stopped and configured as its standby.
    Clone {
        from: Upstream,
        /// Replace an existing data directory once the clone is complete. Only on explicit request.
        replace: bool,
        methods: CloneMethods,
    },
    /// Create a replica with the configured methods that need no running member, such as a restore
    /// from an archive. Leaves PostgreSQL stopped and configured as a standby without an upstream.
    Restore,
    /// Run pg_rewind on the diverged data directory of a stopped server. After an unclean shutdown,
    /// crash recovery first runs in single-user mode. Leaves PostgreSQL stopped and configured as a
    /// standby of the source.
    Rewind {
        /// The leader.
        from: Upstream,
    },
    /// Compare the local WAL with the leader's, and mark a suspect's duplicate timeline. Ends as
    /// [`OperationEnd::Compared`], with a result that applies while all fields stay the same.
    CompareWal {
        /// The leader.
        from: Upstream,
        leader_timeline: Timeline,
        control: Box<ControlData>,
        /// The data directory was a primary on a timeline on which this member was never the leader.
        /// That timeline is then taken for a duplicate, unless the WAL shows that it is not.
        is_suspect: bool,
    },
    /// Start as the primary on the current timeline, after a crash or a bootstrap. Requires the
    /// leader lock.
    StartPrimary,
    /// Start as a standby.
    StartReplica {
        /// The server to follow. With `None`, only the archive is used.
        upstream: Option<Upstream>,
    },
    /// Change which server the running standby follows.
    Follow {
        /// The server to follow.
        upstream: Option<Upstream>,
    },
    /// Copy these logical slots from the leader. A running standby is stopped only if there is a
    /// slot to install. The operation either leaves PostgreSQL stopped or fails before the
    /// shutdown.
    CopySlots {
        /// The leader.
        from: Upstream,
        slots: BTreeMap<String, Decoding>,
    },
    /// Check that [`Self::CopySlots`] would install a slot, without changing anything.
    CheckSlotCopy {
        from: Upstream,
        slots: BTreeMap<String, Decoding>,
    },
    /// Run the `pre_promote` script, if there is one. Ends as [`OperationEnd::Refused`] if it
    /// fails.
    PrePromote,
    /// Promote to exactly this timeline, skipping lower unused numbers. Requires the leader lock.
    Promote {
        /// The reserved timeline.
        timeline: Timeline,
        /// The WAL position that won the election. Every complete record below it must be replayed
        /// before the server accepts writes.
        min_lsn: Lsn,
        /// Continue in a new WAL segment, because a standby may be ahead in the current one.
        switches_wal: bool,
        /// The former primary has shut down, and this server has all its WAL. No logical consumer
        /// can then be ahead.
        has_all_wal: bool,
    },
    Stop {
        mode: StopMode,
    },
    /// A step of a major upgrade. Leaves PostgreSQL stopped.
    Upgrade(UpgradeStep),
    /// A step of a point-in-time recovery of the cluster. Leaves PostgreSQL stopped.
    PointInTime(RestoreStep),
}

impl Operation {
    pub const FAST_STOP: Self = Self::Stop {
        mode: StopMode::Fast,
    };
    pub const IMMEDIATE_STOP: Self = Self::Stop {
        mode: StopMode::Immediate,
    };

    /// Whether only the holder of the leader lock may run the operation.
    pub const fn needs_lock(&self) -> bool {
        matches!(self, Self::StartPrimary | Self::Promote { .. })
    }
    /// The name in status lines.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Bootstrap => "bootstrap",
            Self::Clone { .. } => "bootstrap from",
            Self::Restore => "bootstrap (without leader)",
            Self::Rewind { .. } => "running pg_rewind from",
            Self::CompareWal { .. } => "comparing WAL",
            Self::StartPrimary => "starting primary",
            Self::StartReplica { .. } => "starting as a secondary",
            Self::Follow { .. } => "changing primary_conninfo",
            Self::CopySlots { .. } | Self::CheckSlotCopy { .. } => "copying logical slots",
            Self::PrePromote => "pre_promote",
            Self::Promote { .. } => "promote",
            Self::Stop { .. } => "stop",
            Self::Upgrade(_) => "major upgrade",
            Self::PointInTime(_) => "point-in-time recovery",
        }
    }

    /// A noun phrase for messages such as "… in progress" and "… failed". Unlike [`Self::name`],
    /// it is not part of the API.
    pub const fn description(&self) -> &'static str {
        match self {
            Self::Bootstrap => "bootstrap",
            Self::Clone { .. } => "replica bootstrap",
            Self::Restore => "bootstrap (without leader)",
            Self::Rewind { .. } => "pg_rewind",
            Self::CompareWal { .. } => "WAL comparison",
            Self::StartPrimary => "primary startup",
            Self::StartReplica { .. } => "standby startup",
            Self::Follow { .. } => "upstream change",
            Self::CopySlots { .. } | Self::CheckSlotCopy { .. } => "logical slot copy",
            Self::PrePromote => "preparation for promotion",
            Self::Promote { .. } => "promote",
            Self::Stop { .. } => "PostgreSQL shutdown",
            Self::Upgrade(_) => "major upgrade",
            Self::PointInTime(_) => "point-in-time recovery",
        }
    }
}

/// The result of [`Operation::CompareWal`].
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct WalComparison {
    /// A timeline ID denotes different WAL on the two servers, which pg_rewind cannot detect, or a
    /// suspect timeline could not be compared.
    pub has_duplicate_id: bool,
    /// There is WAL that the leader may lack, and it provably has no commit and no prepared transaction.
    pub is_disposable: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OperationEnd {
    Done,
    Compared(WalComparison),
    /// The state of PostgreSQL is unknown until the next observation.
    Failed(Error),
    /// The `pre_promote` script has vetoed the promotion.
    Refused(Error),
    Cancelled,
    /// The operation was skipped or aborted because its fence deadline had passed.
    TooLate,
}

impl OperationEnd {
    /// The error, if the operation failed or was vetoed.
    pub fn failure(&self) -> Option<&Error> {
        match self {
            Self::Failed(cause) | Self::Refused(cause) => Some(cause),
            Self::Done | Self::Compared(_) | Self::Cancelled | Self::TooLate => None,
        }
    }
}
