//! What a standby knows about the age of its data. `transitions::currency` has the rule.

use alloc::string::String;
use pgherd_types::{Instant, Lsn};

#[derive(Clone, Debug, Default)]
pub struct Currency {
    /// The start time of the postmaster to which the other fields apply.
    pub(crate) postmaster: String,
    /// Until when the standby may serve reads without new evidence.
    pub until: Instant,
    /// While the standby catches up: a position of the leader, and when it was seen.
    pub(crate) target: Option<(Lsn, Instant)>,
    /// The end of the WAL at the last observation.
    pub(crate) position: Option<Lsn>,
}
