//! The key `leader_heartbeat`, which lets the leader lock outlast a session that ends early.
//!
//! The leader changes the key in every transaction that acquires, moves or verifies the leader key,
//! and deletes it when it releases the lock. Patroni neither writes nor reads it.

use pgherd_types::{LeaseId, MemberName};
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub(super) const KEY: &str = "leader_heartbeat";
/// Twice the longest session TTL that Consul grants.
const TTL_MAX_S: u64 = 48 * 3600;

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(super) struct Heartbeat {
    pub leader: MemberName,
    lease: String,
    /// In seconds.
    ttl: u64,
    /// The session that locks the leader key.
    pub session: String,
    /// The Consul node of that session; empty if it is unknown.
    pub node: String,
    /// Consul does not change the index of a key if the same value is written again.
    nonce: String,
}

impl Heartbeat {
    pub fn new(
        leader: &MemberName,
        lease: LeaseId,
        ttl: Duration,
        session: &str,
        node: &str,
    ) -> Self {
        Self {
            leader: leader.clone(),
            lease: lease.to_string(),
            ttl: ttl.as_secs(),
            session: session.to_owned(),
            node: node.to_owned(),
            nonce: format!("{:x}", crate::emulated_lease::new_lease()),
        }
    }

    /// `None` if no agent can have written this value.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let heartbeat: Self = serde_json::from_slice(value).ok()?;
        (heartbeat.lease().is_some() && heartbeat.ttl <= TTL_MAX_S).then_some(heartbeat)
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    pub fn lease(&self) -> Option<LeaseId> {
        self.lease.parse().ok()
    }

    pub const fn ttl(&self) -> Duration {
        Duration::from_secs(self.ttl)
    }
}
