//! What this agent knows about the promotion of the other site.

use pgherd_types::Instant;

#[derive(Clone, Debug, Default)]
pub struct RemoteSite {
    /// The last successful check, or the last time at which none was needed.
    pub cleared_at: Option<Instant>,
    pub is_promoted: bool,
}

impl RemoteSite {
    pub fn clear(&mut self, now: Instant) {
        (self.cleared_at, self.is_promoted) = (Some(now), false);
    }
}
