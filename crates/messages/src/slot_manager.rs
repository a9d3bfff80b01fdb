//! Commands for the slot manager.

use actix::Message;
use pgherd_types::{Instant, SlotTarget};

/// Changes the replication slots. The result is sent as `SlotsAligned`.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct AlignSlots {
    pub round: u64,
    pub target: SlotTarget,
    /// On a leader: the command is discarded after this time.
    pub fence: Option<Instant>,
}
