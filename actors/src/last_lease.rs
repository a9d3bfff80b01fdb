//! Passes the lease of an agent that has stopped PostgreSQL and exited to its successor, even across
//! a reboot. If the whole cluster was stopped, the leader lock is still attached to that lease.

use pgherd_state_file::{StateFile, names};
use pgherd_types::{LeaseId, NodeStatus, ServerPhase};
use std::path::Path;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LastLease(String);

impl LastLease {
    /// Replaces the record of the lease grant, so that no agent continues on this lease itself.
    pub fn record(state_dir: &Path, status: &NodeStatus) {
        let is_stopped = status.phase == ServerPhase::Stopped && !status.settings.pause;
        let Some(lease) = status.lease.filter(|_| is_stopped) else {
            return;
        };
        let removed = StateFile::unsynced(state_dir.join(names::LEASE)).remove();
        if let Err(e) = removed.and_then(|()| file(state_dir).write(format!("{lease:x}"))) {
            log::info!(
                "could not record the lease, so the next start may wait for its expiry: {e}"
            );
        }
    }

    /// The record is valid for one start.
    pub fn take(state_dir: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(file(state_dir).path()).ok()?;
        file(state_dir).remove().ok().map(|()| Self(text))
    }

    pub fn is(&self, lease: LeaseId) -> bool {
        self.0 == format!("{lease:x}")
    }
}

fn file(state_dir: &Path) -> StateFile {
    StateFile::durable(state_dir.join(names::LAST_LEASE))
}
