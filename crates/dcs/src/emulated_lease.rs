//! Leases for a DCS that has none. An emulated lease is an ID shared by the keys that one agent
//! renews together. `state` records the writes to these keys, and `tag` publishes the ID to the
//! other members and to the next agent on this host.
//!
//! The requests that renew or expire a key depend on the DCS and belong to the adapter.

pub(crate) mod state;
pub(crate) mod tag;

use pgherd_types::LeaseId;
use state::LeaseState;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher, RandomState};
use tag::Tag;

/// The leases of this agent.
#[derive(Default)]
pub(crate) struct Leases(RefCell<BTreeMap<LeaseId, LeaseState>>);

impl Leases {
    pub fn grant(&self, ttl_s: u64) -> LeaseId {
        let lease = new_lease();
        self.0.borrow_mut().insert(lease, LeaseState::new(ttl_s));
        lease
    }

    /// Takes over the lease of a previous agent, unless a concurrent request has already done so.
    pub fn adopt(&self, lease: LeaseId, state: LeaseState) {
        self.0.borrow_mut().entry(lease).or_insert(state);
    }

    pub fn remove(&self, lease: LeaseId) -> Option<LeaseState> {
        self.0.borrow_mut().remove(&lease)
    }

    /// `None` if the lease does not exist.
    pub fn with<T>(&self, lease: LeaseId, action: impl FnOnce(&mut LeaseState) -> T) -> Option<T> {
        self.0.borrow_mut().get_mut(&lease).map(action)
    }

    pub fn find(&self, matches: impl Fn(&LeaseState) -> bool) -> Option<LeaseId> {
        let leases = self.0.borrow();
        let found = leases.iter().find(|(_, state)| matches(state));
        found.map(|(lease, _)| *lease)
    }

    pub fn tag(&self, lease: LeaseId) -> Option<Tag> {
        self.with(lease, |state| Tag {
            lease,
            ttl_s: state.ttl_s,
            leader: state.leader.map(|last_write| last_write.created),
        })
    }
}

/// A synthetic ID for the lease of an expiring key whose owner is unknown. The index at which the
/// key was created identifies the owner across reads. It cannot collide with a granted ID, because
/// those are positive.
pub(crate) const fn synthetic_lease(created: i64) -> LeaseId {
    LeaseId::new(-created)
}

/// A random lease ID, so that agents do not collide.
pub(crate) fn new_lease() -> LeaseId {
    // `RandomState` is seeded differently each time.
    let number = RandomState::new().build_hasher().finish() & (i64::MAX as u64);
    LeaseId::new(i64::try_from(number.max(1)).unwrap_or(1))
}
