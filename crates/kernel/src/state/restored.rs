//! Whether the local data directory was cloned after the last restore. If the agent restarts before
//! the clone has reached the restored timeline, it is only cloned again.

use pgherd_types::{Instant, Timeline};

#[derive(Clone, Debug, Default)]
pub struct RestoredMemory {
    /// The restored timeline, and when it was first read.
    seen: Option<(Timeline, Instant)>,
    has_cloned: bool,
}

impl RestoredMemory {
    pub fn timeline_read(&mut self, timeline: Option<Timeline>, now: Instant) {
        if timeline != self.seen.map(|(known, _)| known) {
            (self.seen, self.has_cloned) = (timeline.map(|it| (it, now)), false);
        }
    }

    /// A clone that began at this time has completed.
    pub fn cloned(&mut self, since: Instant) {
        self.has_cloned = self.seen.is_some_and(|(_, at)| at <= since);
    }

    pub fn has_cloned(&self) -> bool {
        self.has_cloned
    }
}
