//! Conditional writes, for every DCS that an adapter can present as keys with revisions and leases.
//!
//! - `txn` describes a write independently of the DCS.
//! - `leader`, `writes` and `early` define the condition of each write.
//! - `settle` retries a write until its outcome is known.
//! - `transactional` provides all writes of an adapter whose DCS has multi-key transactions.

mod early;
mod leader;
mod settle;
mod system_change;
mod transactional;
mod txn;
mod writes;

pub(crate) use settle::CurrentKeys;
pub(crate) use transactional::Transactional;
pub(crate) use txn::{Change, Precondition, Txn};

use crate::codec::KeyValue;
use crate::http::failure::Failure;
use crate::layout::Layout;
use pgherd_types::{DcsError, Instant, Revision, RevisionGuard};

/// What an adapter provides. Keys have the names that [`Layout`] gives them.
pub(crate) trait KeyStore {
    fn layout(&self) -> &Layout;

    /// The key as it was read last.
    fn cached(&self, key: &str) -> Option<KeyValue>;

    /// Reads all keys of the cluster, linearizably.
    async fn read_keys(&self, deadline: Instant) -> Result<Vec<KeyValue>, Failure<Rejection>>;

    /// Sends the transaction once. It may report a failed condition spuriously, because the keys are
    /// then read again.
    async fn commit(&self, txn: &Txn, deadline: Instant) -> Result<Commit, Failure<Rejection>>;
}

pub(crate) enum Commit {
    /// With the new revision of the keys that were written.
    Applied(i64),
    ConditionFailed {
        /// A duplicate of the request may have been applied first.
        maybe_done_before: bool,
    },
}

/// An error response that a retry would not resolve.
#[derive(Debug)]
pub(crate) struct Rejection {
    pub error: DcsError,
    /// The write, or a duplicate of it, may have been applied nevertheless.
    pub maybe_applied: bool,
}

impl Failure<Rejection> {
    /// The request has had no effect.
    pub const fn rejected(error: DcsError) -> Self {
        Self::Refused(Rejection {
            error,
            maybe_applied: false,
        })
    }
}

impl From<Failure<Rejection>> for DcsError {
    fn from(failure: Failure<Rejection>) -> Self {
        match failure {
            Failure::NoResponse { cause, .. } => Self::OutcomeUnknown(cause),
            Failure::Refused(rejection) => rejection.error,
        }
    }
}

/// Executes the writes of [`crate::DcsWrites`] on a store.
pub(crate) struct Writer<'s, S> {
    store: &'s S,
    layout: &'s Layout,
}

impl<'s, S: KeyStore> Writer<'s, S> {
    pub fn new(store: &'s S) -> Self {
        let layout = store.layout();
        Self { store, layout }
    }
}

/// An absent key is compared as revision 0.
pub(crate) fn mod_revision(revision: Option<Revision>) -> i64 {
    revision.map_or(0, Revision::number)
}

/// The revision to compare; `None` if there is no comparison.
pub(crate) fn compared(guard: RevisionGuard) -> Option<i64> {
    match guard {
        RevisionGuard::Unguarded => None,
        RevisionGuard::At(revision) => Some(mod_revision(revision)),
    }
}
