//! ZooKeeper's servers. The keys and transactions are those of etcd, and a lease is a session.
//!
//! A session's timeout is limited, and it expires at the next tick. No request reports its remaining
//! time, so the members time the leader's heartbeat. That is the store's record, but it does not
//! determine who holds the lock.

use super::Basis;
use crate::etcd::{Reply, Request};
use crate::mutants::InjectedBug;
use crate::world::{Ev, World};
use pgherd_types::LeaseId;
use std::collections::BTreeMap;

const TICK_MS: u64 = 2000;
const TIMEOUT_MIN_MS: u64 = 2 * TICK_MS;
const TIMEOUT_MAX_MS: u64 = 20 * TICK_MS;
/// The followers notice the loss of their leader after `syncLimit` ticks.
const SYNC_LIMIT_MS: u64 = 5 * TICK_MS;

#[derive(Debug, Default)]
pub struct ZooKeeper {
    /// For each session, when it would have expired without its last renewal.
    former_expiry: BTreeMap<i64, u64>,
}

impl World {
    pub(super) fn serve_zookeeper(&mut self, n: usize, request: &Request, basis: &Basis) -> Reply {
        // The adapter relies on the lower of the requested and the granted timeout.
        let limited = |ttl_ms: &u64| TIMEOUT_MAX_MS.min(*ttl_ms);
        if let Request::KeepAlive(lease) = request
            && let Some(session) = self.etcd.leases.get(&lease.as_i64())
        {
            let former_expiry = &mut self.store.zookeeper.former_expiry;
            former_expiry.insert(lease.as_i64(), session.expires);
        }
        let holder = self.record_lease();
        let reply = match request {
            Request::Grant(ttl_ms) | Request::GrantAnother(ttl_ms) => {
                self.serve_keys(n, &Request::Grant(limited(ttl_ms)))
            }
            _ => self.serve_keys(n, request),
        };
        let renewed = match (request, &reply) {
            (Request::KeepAlive(lease), Reply::Ttl(_)) | (_, Reply::Granted(lease, _)) => {
                Some(*lease)
            }
            _ => None,
        };
        if let Some(lease) = renewed {
            self.round_up_expiry(lease);
        }
        let now_held = self.record_lease();
        if now_held.is_some() && (now_held != holder || now_held == renewed) {
            self.write_record(basis.call);
        }
        reply
    }

    fn round_up_expiry(&mut self, lease: LeaseId) {
        if let Some(session) = self.etcd.leases.get_mut(&lease.as_i64()) {
            let timeout_ms = session.ttl_ms.max(TIMEOUT_MIN_MS);
            session.expires = (self.now + timeout_ms).next_multiple_of(TICK_MS);
        }
    }

    /// The follower of node `n` fails before it has reported the last activity of its sessions.
    /// That has no effect on a renewal that resumed the session, which the leader itself confirms.
    pub(super) fn lose_follower_report(&mut self, n: usize) {
        if self.setup.injected != Some(InjectedBug::RenewalWithoutResumption) {
            return;
        }
        let sessions = self.etcd.leases.iter_mut().filter(|(_, it)| it.owner == n);
        let mut expiries = Vec::new();
        for (lease, session) in sessions {
            if let Some(former) = self.store.zookeeper.former_expiry.get(lease) {
                session.expires = self.now.max(*former);
                expiries.push((session.expires, *lease));
            }
        }
        for (at, lease) in expiries {
            self.push(at, Ev::LeaseCheck { lease });
        }
    }

    /// The leader of the ensemble loses power. Its successor starts all session timers again.
    pub(super) fn lose_ensemble_leader(&mut self) {
        let elected_at = self.now + SYNC_LIMIT_MS + self.rng.below(TICK_MS);
        let elected_at = elected_at.min(self.setup.heal_at);
        self.etcd.change_leader(elected_at);
        self.etcd.frozen_until = self.etcd.frozen_until.max(elected_at);
    }
}
