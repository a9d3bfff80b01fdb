//! Commands for the sync-replication manager.

use actix::Message;
use pgherd_types::{Instant, SyncApply};

/// Changes synchronous replication in PostgreSQL. `SyncAligned` is sent when the change has taken
/// effect.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct AlignSync {
    pub round: u64,
    pub apply: SyncApply,
    /// The command is discarded after this time.
    pub fence: Option<Instant>,
}
