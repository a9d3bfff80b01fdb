//! Commands for the DCS watcher, which owns the lease and the request connection, and reads the
//! cluster state.

use crate::responder::Responder;
use actix::Message;
use pgherd_types::{
    ChangeIndex, Cluster, DcsResult, DcsWrite, Error, Instant, LeaseGrant, LeaseId, Revision,
    RevisionGuard, StatusKey, SyncWrite, TakeOver,
};
use std::sync::Arc;
use std::time::Duration;

/// The deadline of a request, and the receiver of its result.
pub type Call<T> = (Instant, Responder<DcsResult<T>>);

#[derive(Message, Debug)]
#[rtype(result = "()")]
pub enum DcsCommand {
    /// Renews the lease, or obtains one if there is none. Takes priority over all other commands.
    ///
    /// With `prove_leader`, the result is `Ok` only if the leader key is attached to this lease.
    /// Otherwise it is `DcsError::LeaseExpired` if the lease is lost, `DcsError::KeyMissing` if the
    /// key does not exist, or `DcsError::Conflict` if this node does not own the key.
    ///
    /// With `new_ttl`, this node's keys are first moved to a new lease. If the outcome of the move
    /// is unknown, the next renewal resolves it.
    RenewLease {
        /// Also verify that the leader key is attached to the lease.
        prove_leader: bool,
        /// Move this node's keys to a new lease with this ttl.
        new_ttl: Option<Duration>,
        call: Call<Renewed>,
    },

    /// Creates the leader key on this node's lease, unless another member holds it. In a
    /// synchronous mode the `sync` key must be as the election saw it.
    AcquireLease(RevisionGuard, Call<LeaseGrant>),

    /// Reads the remaining time of the lease to which another member's leader key is attached. The
    /// result is `None` if the lease does not exist.
    ReadLeaderLease(LeaseId, Call<Option<Duration>>),

    /// Early failover: takes the leader lock from an unresponsive leader and writes the `sync` key.
    TakeOverLeadership(TakeOver, Call<TookOver>),

    /// Early failover: rewrites the `sync` key with the same value, if it is still at revision
    /// `seen`. This invalidates the fencing votes for that revision.
    RepeatSync(SyncWrite, Call<()>),

    /// Writes the `status` key and deletes the leader key in one transaction, if the leader key is
    /// attached to this node's lease. `None` leaves the `status` key unchanged.
    ReleaseLease(Option<StatusKey>, Call<()>),

    /// Reads the cluster state now. Operator requests are validated against the result, because the
    /// published status may be stale.
    ReadCluster(Call<FreshCluster>),

    /// Writes a key, if its condition holds.
    WriteKey(DcsWrite, Call<()>),

    /// New timing parameters from the dynamic configuration. A changed TTL applies to the next
    /// lease, which the coordinator requests with `RenewLease::new_ttl`.
    ChangeTimes(ChangeTimes),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Renewed {
    /// The renewed lease. A different ID means that the old lease has expired and a new one was
    /// granted.
    pub grant: LeaseGrant,
    /// After the renewal, the DCS confirmed that the leader key is attached to this lease.
    pub leader_proven: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TookOver {
    pub grant: LeaseGrant,
    /// The new revision of the `sync` key.
    pub sync_revision: Revision,
}

#[derive(Clone, Debug)]
pub struct FreshCluster {
    pub cluster: Arc<Cluster>,
    /// The time before the request was sent.
    pub read_at: Instant,
}

/// What the watch reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum News {
    /// The watch was just opened. Earlier changes may have been missed.
    Opened,
    Changed,
    /// Only WAL positions of members changed.
    Moved,
}

/// From the watch connection: a key of the cluster changed. This is only a hint to read again.
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "()")]
pub struct KeysChanged {
    pub index: ChangeIndex,
    pub news: News,
}

/// From the watch connection: it was closed and is being reopened. Changes may have been missed.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct LinkLost {
    pub cause: Error,
}

/// The timing parameters of the DCS watcher.
#[derive(Clone, Copy, Debug)]
pub struct ChangeTimes {
    pub ttl: Duration,
    /// The longest interval between two cluster updates to the coordinator.
    pub loop_wait: Duration,
    pub retry_timeout: Duration,
}
