//! The node `pgherd_leases/<session>`, which every renewal changes.
//!
//! ZooKeeper does not report the remaining time of a session. The other members therefore time the
//! leader's heartbeat, to distinguish a lock that expired from one that an operator deleted. Patroni
//! neither writes nor reads these nodes.

use super::tree::{LEASES, Tree};
use crate::layout::Layout;
use pgherd_clock::{boottime, left_until};
use pgherd_types::{Instant, LeaseId, MemberName, ObservedLease};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::time::Duration;

#[derive(Serialize, Deserialize)]
struct Heartbeat {
    member: MemberName,
    /// The session timeout.
    ttl_ms: u32,
}

pub(super) fn path(layout: &Layout, session: i64) -> String {
    layout.key(&format!("{LEASES}/{session:x}"))
}

pub(super) fn value(layout: &Layout, ttl_ms: u32) -> Vec<u8> {
    let member = layout.me().clone();
    serde_json::to_vec(&Heartbeat { member, ttl_ms }).unwrap_or_default()
}

/// Times the lease of the leader key. The watch shares it, because a heartbeat that is noticed late
/// makes an ordinary expiry look premature, which delays the election.
#[derive(Default)]
pub(super) struct LeaderTimer {
    /// The session, and the zxid of its heartbeat.
    heartbeat: RefCell<ObservedLease<(i64, i64)>>,
    expiry: Cell<Option<(LeaseId, Instant)>>,
}

impl LeaderTimer {
    /// Must be called as soon as the tree has been read.
    pub fn observe(&self, tree: &Tree, layout: &Layout) {
        let expiry = tree.nodes.get(&layout.key("leader")).and_then(|leader| {
            let session = leader.stat.owner;
            let node = tree.nodes.get(&path(layout, session))?;
            let Heartbeat { ttl_ms, .. } = serde_json::from_slice(&node.data).ok()?;
            let (record, ttl) = (
                (session, node.stat.modified_zxid),
                Duration::from_millis(ttl_ms.into()),
            );
            let expires_at = self.heartbeat.borrow_mut().observe(record, ttl, boottime());
            Some((LeaseId::new(session), expires_at))
        });
        self.expiry.set(expiry);
    }

    /// `None` if this lease does not hold the leader key, or has no heartbeat.
    pub fn remaining(&self, lease: LeaseId) -> Option<Duration> {
        let (holder, expires_at) = self.expiry.get()?;
        (holder == lease).then(|| left_until(expires_at))
    }
}
