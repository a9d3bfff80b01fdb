//! Shares the deadline of the guard process with the operations that make PostgreSQL writable.

use pgherd_types::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Until when the guard process is known to be armed. The fence keeper writes it, operations read
/// it.
#[derive(Clone, Debug, Default)]
pub struct GuardedUntil(Arc<AtomicU64>);

impl GuardedUntil {
    /// The guard process stops PostgreSQL at this time; `None` when that is not certain.
    pub fn set(&self, until: Option<Instant>) {
        self.0
            .store(until.map_or(0, Instant::as_millis), Ordering::SeqCst);
    }
    /// The guard process stops PostgreSQL at this time or earlier.
    pub fn limit(&self, until: Option<Instant>) {
        self.0
            .fetch_min(until.map_or(0, Instant::as_millis), Ordering::SeqCst);
    }
    /// Is the guard process armed, and its deadline still to come?
    pub fn armed(&self) -> bool {
        pgherd_clock::boottime().as_millis() < self.0.load(Ordering::SeqCst)
    }
}
