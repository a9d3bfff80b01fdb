//! The changes that a rule can make to the view.

use super::leadership::Handover;
use super::lineage::Diverged;
use super::upstream::Detour;
use pgherd_types::{Error, RefusedRequest};

/// A change that a decision makes to the view, apart from recording its requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ViewUpdate {
    /// A handover begins.
    Handover(Handover),
    /// The handover is abandoned.
    HandoverAbandoned,
    /// Release the leader lock after PostgreSQL has stopped, because another member is a better
    /// leader.
    Aborts,
    /// The scheduled restart begins.
    RestartBegun,
    /// The scheduled restart is no longer needed.
    ScheduleDropped,
    /// Slots must be copied, but the standby waits for other configured slots to appear first.
    OtherSlotsAwaited,
    /// It is this standby's turn to copy slots, so it requests removal from the synchronous
    /// standbys.
    LeavesForCopy,
    /// Like `LeavesForCopy`, but only if the leader has a replacement.
    YieldsForCopy,
    /// The standby no longer needs copies of slots.
    SlotCopyNotNeeded,
    /// The member named by `replicatefrom` lacks WAL.
    Detours(Detour),
    /// Replay can resume only after a restart.
    RestartNeeded,
    /// The WAL that this standby needs has been removed, so the standby is reinitialized.
    ReinitializationNeeded,
    /// The data directory precedes a restore, and so may that of any other standby.
    ReinitializationFromLeader,
    /// The local WAL has diverged from the leader's history.
    Diverged(Diverged),
    /// A running server appears to have diverged from the leader's history.
    SuspectsDivergence(Diverged),
    /// A manual request is refused.
    RefusesRequest(RefusedRequest),
    /// The leader lock is released to a member that can take over.
    StepsDown,
    /// The leader lock is released because this node cannot serve.
    CannotServe,
    /// The primary is stopped while commits may be waiting for a standby.
    StrandsCommits,
    /// The running primary has less WAL than it has published.
    WalLost,
    /// Whether a leader with a stalled disk lets its lease expire, so that another member can take
    /// over.
    LetsLeaseExpire(bool),
    /// Run checkpoints before a planned shutdown.
    AwaitsCheckpoint,
    /// Pause the connection poolers before PostgreSQL is stopped.
    PausesPoolers,
    /// This member's step of a rolling restart begins.
    RollingRestartBegun,
    /// PostgreSQL is stopped for a cluster operation, and must be started afterwards.
    StopsForOperation,
    /// A stopped standby is started to replay the primary's shutdown checkpoint.
    RestartsReplay,
    /// The requested restart is cancelled. Holds the cause.
    RestartCalledOff(Error),
}
