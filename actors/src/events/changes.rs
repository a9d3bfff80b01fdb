//! Derives events from two successive statuses. A pure function of both and of the state kept about
//! the last leader change.

mod cluster;
mod cluster_operation;
mod conditions;
mod node;
mod slots;

use pgherd_types::{Error, Instant, MemberName, NodeStatus, millis};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// An event before it gets its number.
#[derive(Clone, PartialEq, Debug)]
pub struct Happening {
    /// The type without `pgherd.`.
    pub kind: &'static str,
    pub data: Value,
}

impl Happening {
    pub fn new(kind: &'static str, data: Value) -> Self {
        Self { kind, data }
    }
}

#[derive(Default)]
pub struct Changes {
    last: Option<Arc<NodeStatus>>,
    phases: Phases,
    conditions: conditions::Known,
}

/// State kept across statuses, mostly during a leader change.
#[derive(Clone, Default)]
struct Phases {
    /// The former leader.
    former: Option<MemberName>,
    /// Since when the cluster has no leader.
    leaderless_at: Option<Instant>,
    /// Reasons that were already reported during this change. They alternate, so each is reported
    /// once.
    steps: BTreeSet<String>,
    /// When this node acquired the leader lock.
    acquired_at: Option<Instant>,
    /// When the running operation began.
    operation_at: Option<Instant>,
    /// Clone progress already reported, in tenths.
    tenths: u64,
    /// The stuck write that was reported last.
    stuck_write: Option<Error>,
    /// The replication error that was reported last.
    stream_error: Option<Error>,
    slot_notes: BTreeSet<(String, &'static str)>,
    safe_slots: BTreeSet<String>,
}

impl Changes {
    /// The events between the last status and this one.
    pub fn seen(&mut self, status: &Arc<NodeStatus>) -> Vec<Happening> {
        let mut happened = Vec::new();
        if let Some(last) = self.last.replace(status.clone()) {
            cluster::changes(&last, status, &mut self.phases, &mut happened);
            node::changes(&last, status, &mut self.phases, &mut happened);
            cluster::failovers(&last, status, &mut happened);
        }
        self.conditions.changes(status, &mut happened);
        happened
    }
}

fn ms(since: Option<Instant>, status: &NodeStatus) -> Option<u64> {
    since.map(|since| millis(status.turned_at.since(since)))
}

#[cfg(test)]
mod tests;
