//! Commands for the PostgreSQL operator, the only actor that manages the server's processes and
//! files.

use crate::responder::Responder;
use actix::Message;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_types::{
    Instant, Operation, OperationId, PostgresState, RestoreQuery, Result, TaskEnd, Timeline,
    UpgradeTask,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

#[derive(Message, Debug)]
#[rtype(result = "()")]
pub enum OperatorCommand {
    /// Starts an operation. When it finishes, a new observation of PostgreSQL is sent, followed by
    /// `OperationFinished`.
    StartOperation(StartOperation, Responder<Result<(), Busy>>),

    /// The lease was renewed, so the running operation may continue until this time.
    ExtendFence(Instant),

    /// Cancels this operation, as soon as it can stop without leaving damaged files.
    CancelOperation(OperationId),

    /// Prevents other processes from starting PostgreSQL in the data directory for a few seconds.
    /// The response reports whether a server is already running.
    CloseDirectory(Responder<Result<()>>),

    /// The dynamic configuration changed. The operator writes PostgreSQL's configuration files, and
    /// reloads PostgreSQL if they changed.
    ConfigChanged(Arc<DynamicConfig>),

    /// This node has adopted a running server: from now on its configuration and roles may be
    /// changed.
    ManageServer,

    /// This node has become the leader of a standby cluster (true) or no longer is (false). The
    /// parameters for that role are applied or removed.
    LeadStandbyCluster(bool),

    /// Whether the first election after a recovery of the store is pending.
    InStoreRecovery(bool),

    /// Whether commits would wait if this standby were promoted.
    SetSyncFlag(bool),

    /// A member waits for the first checkpoint after the promotion.
    CheckpointForRewind,

    /// The timelines in the archive after this one are not the cluster's.
    ForeignTimelinesAfter(Option<Timeline>),

    /// Sets `hot_standby_feedback`. Logical slots on this standby, or on standbys that stream from
    /// it, need rows that the upstream would remove otherwise.
    SetStandbyFeedback(StandbyFeedback),

    /// Sets `synchronized_standby_slots` (PostgreSQL 17 and later), if enabled in the dynamic
    /// configuration. Consumers of logical slots then wait for the standbys that use these slots.
    SetSynchronizedStandbySlots(BTreeSet<String>),

    /// Prepares a restart: applies all pending configuration changes and checks whether PostgreSQL
    /// would start with them. The response is a new observation.
    PrepareRestart(Responder<Option<Arc<PostgresState>>>),

    /// Runs a checkpoint beside any operation, and publishes the number of bytes written so far.
    /// It is abandoned if it makes no progress.
    Checkpoint(watch::Sender<u64>, Responder<Result<()>>),
    /// Runs beside any operation.
    RunUpgradeTask(UpgradeTask, Responder<TaskEnd>),
    /// Looks up the target of the restore with this ID, beside any operation.
    CheckRestore(u64, RestoreQuery, Responder<TaskEnd>),
    /// The upstream of this standby has just started. The standby reconnects at once instead of
    /// waiting for PostgreSQL's next attempt.
    ConnectToUpstream,

    /// The configuration file may have changed (SIGHUP, `POST /reload`): PostgreSQL's files are
    /// written, and it is reloaded in any case.
    ReloadConfig,
}

/// Another operation is already running.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Busy(pub OperationId);

/// An operation and its deadline.
#[derive(Clone, Debug)]
pub struct StartOperation {
    /// Chosen by the coordinator.
    pub id: OperationId,
    pub operation: Operation,
    /// For operations that require the leader lock: after this time, no step may start that could
    /// make PostgreSQL writable.
    pub fence: Option<Instant>,
}

/// What logical slots need from this standby.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StandbyFeedback {
    pub rows: bool,
    /// PostgreSQL may copy the logical slots of its primary itself (PostgreSQL 17 and later).
    pub copies: bool,
}
