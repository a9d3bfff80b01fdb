//! The requests that pgherd can send to a DCS.
//!
//! The trait is object safe. Its futures are boxed and not `Send`, because the HTTP client is not:
//! create the implementation on the thread that uses it.

use crate::codec::{self, Complaint, KeyValue};
use crate::layout::Layout;
use async_trait::async_trait;
use pgherd_conditions::FindingSet;
use pgherd_types::{
    ChangeIndex, Cluster, DcsError, DcsResult, DcsSurvey, DcsWrite, Error, Instant, LeaseGrant,
    LeaseId, Revision, RevisionGuard, StatusKey, StoreDescription, SyncWrite, TakeOver, err,
};
use std::time::Duration;

/// The features in which the supported stores differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capabilities {
    /// One atomic request can compare and write any keys, which a major upgrade requires.
    pub transactions: bool,
    /// [`DcsWrites::take_over`] and [`DcsWrites::repeat_sync`] are supported, which early failover
    /// requires.
    pub takeover: bool,
    /// The DCS itself tracks leases, so every client sees the same lease on a key. Otherwise the
    /// adapter emulates them, and another member's lease may be reported under a synthetic ID.
    pub native_leases: bool,
    /// A member key belongs to an object of the platform that runs the member, so two nodes cannot
    /// have the same name.
    pub unique_names: bool,
}

/// All keys of the cluster, from one linearizable read.
#[derive(Clone, PartialEq, Debug)]
pub struct Reading {
    /// A value that cannot be parsed is replaced by its documented fallback.
    pub cluster: Cluster,
    /// The latest change of an existing key of this cluster. Other keys in the DCS do not raise it.
    pub changed_at: ChangeIndex,
    /// The values that could not be parsed.
    pub complaints: Vec<Complaint>,
    /// When the next lease expires that the adapter times itself. No watch reports that change, so
    /// the cluster must be read again at this time.
    pub next_expiry: Option<Instant>,
}

impl Reading {
    /// Decodes all keys of the cluster, which were read at this index.
    pub(crate) fn of(
        layout: &Layout,
        index: i64,
        keys: &[KeyValue],
        next_expiry: Option<Instant>,
    ) -> Self {
        let changed_at = keys.iter().map(|kv| kv.mod_revision).max();
        let (cluster, complaints) = codec::cluster(layout, index, keys);
        Self {
            cluster,
            changed_at: ChangeIndex(changed_at.unwrap_or(0)),
            complaints,
            next_expiry,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WatchEvent {
    /// The index of the DCS at the time of the event.
    pub index: ChangeIndex,
    /// Only the WAL positions of members changed. The next regular read is early enough for that.
    pub can_wait: bool,
}

/// Why a watch ended or could not be opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WatchEnded {
    /// The DCS has removed the history from which the watch should start, so events were missed.
    #[error("events before revision {oldest} have been compacted")]
    Compacted {
        /// The oldest index that is still available.
        oldest: ChangeIndex,
    },
    /// The index of the DCS is lower than one that was read before: it was restored from a
    /// backup.
    #[error("the revision decreased to {index}; the DCS may have been restored from a backup")]
    WentBack {
        /// The current index.
        index: ChangeIndex,
    },
    /// The server canceled the watch with this message.
    #[error("canceled by the server: {0}")]
    Canceled(Error),
    /// The connection failed or could not be established.
    #[error(transparent)]
    Broken(#[from] Error),
}

/// An open watch. Dropping it closes its connection.
#[async_trait(?Send)]
pub trait Watch {
    /// The index at which the watch was opened. It reports every later change.
    fn created_at(&self) -> ChangeIndex;
    /// Waits for the next event without a time limit, because a cluster without changes causes
    /// none.
    async fn next(&mut self) -> Result<WatchEvent, WatchEnded>;
}

/// A distributed configuration store. Every call returns by its deadline.
///
/// If the response to a write is lost, the key is read back. The result is
/// [`DcsError::OutcomeUnknown`] only if that fails, too.
#[async_trait(?Send)]
pub trait Dcs: DcsLeases + DcsWrites {
    /// How messages refer to this DCS.
    fn description(&self) -> StoreDescription;

    fn capabilities(&self) -> Capabilities;

    /// Reads all keys of the cluster, linearizably.
    async fn read(&self, deadline: Instant) -> DcsResult<Reading>;

    /// Removes every key of the cluster. A key that another client writes concurrently may remain.
    async fn remove_all(&self, deadline: Instant) -> DcsResult<()>;

    /// Watches all keys of the cluster for changes after the index `after`, or from now on.
    async fn watch(
        &self,
        after: Option<ChangeIndex>,
        deadline: Instant,
    ) -> Result<Box<dyn Watch>, WatchEnded>;

    /// Called when a watch has failed. The DCS may have been restored from a backup in the
    /// meantime, so cached keys must be read again.
    fn watch_broke(&self) {}

    /// Reads the state of the DCS itself: its members, its leader and its problems.
    ///
    /// `leading` is true on the leader of the PostgreSQL cluster. The leader of the DCS should then
    /// run on another host.
    async fn survey(&self, _leading: bool, _deadline: Instant) -> DcsResult<DcsSurvey> {
        Ok(DcsSurvey::default())
    }

    /// How an operator keeps the leader of the DCS off the primary's host, if the adapter can.
    fn move_leader_hint(&self) -> Option<&'static str> {
        None
    }

    /// The error if the DCS rejects the credentials and has never accepted a request.
    fn login_refused(&self) -> Option<Error> {
        None
    }

    /// The error if requests have shown that an agent cannot work with this kind of server.
    fn incompatibility(&self) -> Option<Error> {
        None
    }

    /// The lasting failures that no request's result shows.
    fn findings(&self) -> FindingSet {
        FindingSet::default()
    }

    /// The index in the latest response.
    fn index_seen(&self) -> ChangeIndex;
}

/// The requests of a [`Dcs`] that maintain leases.
#[async_trait(?Send)]
pub trait DcsLeases {
    /// Creates a lease.
    async fn grant(&self, ttl: Duration, deadline: Instant) -> DcsResult<LeaseGrant>;

    /// Renews the lease. With `prove_leader` it also checks that the leader key is attached to the
    /// lease. If the grant has a requested TTL, that replaces the original one, so that a lease which
    /// the DCS had shortened can be replaced.
    ///
    /// - [`DcsError::LeaseExpired`]: the lease does not exist any more.
    /// - [`DcsError::KeyMissing`]: there is no leader key, or it has this member's name and no
    ///   lease.
    /// - [`DcsError::Conflict`]: the leader key is attached to another lease.
    async fn renew(
        &self,
        lease: LeaseId,
        prove_leader: bool,
        deadline: Instant,
    ) -> DcsResult<LeaseGrant>;

    /// False if the DCS elected another leader since the last renewal of this lease. The former
    /// leader may have confirmed a lease that has expired, so it must be renewed again.
    fn renewal_is_valid(&self, _lease: LeaseId) -> bool {
        true
    }

    /// The remaining time of the lease to which the leader key is attached, rounded down. `None` if
    /// the lease does not exist. The lease may belong to another member, and is not renewed.
    async fn leader_lease_remaining(
        &self,
        lease: LeaseId,
        deadline: Instant,
    ) -> DcsResult<Option<Duration>>;

    /// Revokes a lease, which removes all keys attached to it.
    async fn revoke(&self, lease: LeaseId, deadline: Instant);
}

/// The conditional writes of a [`Dcs`].
#[async_trait(?Send)]
pub trait DcsWrites {
    /// Moves the member key from one lease to another, and the leader key if it is attached to the
    /// old lease. Both keys move in one step.
    ///
    /// - [`DcsError::LeaseExpired`]: the new lease does not exist any more.
    /// - [`DcsError::OutcomeUnknown`]: the keys may still move, as long as the new lease exists.
    ///
    /// With `prove_leader` the leader key must be attached to one of the two leases:
    ///
    /// - [`DcsError::KeyMissing`]: there is no leader key.
    /// - [`DcsError::Conflict`]: the leader key is attached to a third lease.
    async fn move_keys(
        &self,
        from: LeaseId,
        to: LeaseId,
        prove_leader: bool,
        deadline: Instant,
    ) -> DcsResult<()>;

    /// Creates the leader key on this lease. This requires that no member holds the leader key, and
    /// that the `sync` key has not changed since this member decided to take over.
    ///
    /// Success does not prove how long the lease still lasts.
    async fn acquire(
        &self,
        lease: LeaseId,
        sync: RevisionGuard,
        deadline: Instant,
    ) -> DcsResult<()>;

    /// Takes over the leader key from an unresponsive leader and writes the `sync` key, in one
    /// atomic step ([`TakeOver`] documents the conditions). Returns the new revision of the `sync`
    /// key.
    async fn take_over(
        &self,
        _lease: LeaseId,
        _takeover: TakeOver,
        _deadline: Instant,
    ) -> DcsResult<Revision> {
        Err(no_transactions())
    }

    /// Rewrites the `sync` key unchanged if it still has the revision `seen`. Every later
    /// transaction that is conditional on that revision then fails.
    async fn repeat_sync(&self, _write: SyncWrite, _deadline: Instant) -> DcsResult<()> {
        Err(no_transactions())
    }

    /// Writes `status`, if given, and removes the leader key if it is attached to this lease. Also
    /// removes a leader key that has this member's name and no lease.
    async fn release(
        &self,
        lease: LeaseId,
        status: Option<StatusKey>,
        deadline: Instant,
    ) -> DcsResult<()>;

    /// Writes one key on the condition that [`DcsWrite`] documents. A write that needs a lease
    /// fails with [`DcsError::LeaseExpired`] if there is none.
    async fn write(
        &self,
        lease: Option<LeaseId>,
        write: DcsWrite,
        deadline: Instant,
    ) -> DcsResult<()>;
}

pub(crate) fn no_transactions() -> DcsError {
    DcsError::Denied(err!("this DCS does not support transactions"))
}

impl From<WatchEnded> for Error {
    fn from(ended: WatchEnded) -> Self {
        match ended {
            WatchEnded::Broken(cause) => cause,
            other => Self::new(other),
        }
    }
}
