//! Keeps the leader's member key after its Pod has been force-deleted.
//!
//! The server may still be running, and an early failover needs the addresses and capabilities in
//! that key. The key therefore remains as if the Pod's node had failed, until it expires, or the
//! lock is released or acquired by an election. While that lock is held, the key takes precedence
//! over that of a new Pod with the same name.

use super::object::Object;
use super::record::{self, Lock};
use pgherd_types::LeaseId;

/// The lock that a deleted Pod held.
pub(super) struct OrphanedLock(Lock);

impl OrphanedLock {
    /// `None` unless the lock is on the lease of the deleted member key.
    pub fn of(leader: &Object, lease: LeaseId) -> Option<Self> {
        let lock = Lock::of(leader).filter(|lock| lock.lease == Some(lease));
        lock.map(Self)
    }

    /// Whether the lock still exists, or was replaced by a takeover.
    pub fn applies(&self, leader: Option<&Object>, sync: Option<&Object>) -> bool {
        let current = leader.and_then(Lock::of);
        current.is_some_and(|lock| lock.lease == self.0.lease)
            || sync.is_some_and(|sync| sync.json(record::TAKEOVER)["replaces"] == self.0.identity())
    }
}
