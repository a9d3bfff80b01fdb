//! When the current step of a cluster operation last advanced, on this member and on the others.
//!
//! Only finite work counts, so that a step that waits for something else still times out.

use pgherd_types::{Instant, Lsn, MembersWork, ProgressTimer};

/// Limits the writes of the member key. It is far shorter than every limit on a step.
const PUBLISH_INTERVAL_S: u64 = 5;

/// A measure of this member's work. A part is `None` if the last observation does not show it.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct OwnWork {
    /// The replay position, up to the position that the step waits for.
    pub replayed: Option<Lsn>,
    /// When a start, a promotion, a shutdown or the check of a restore was last seen working.
    pub active_at: Option<Instant>,
    /// The bytes that a step of an upgrade or a restore has processed.
    pub done_bytes: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct StepProgress {
    began_at: Instant,
    own: Option<ProgressTimer<OwnWork>>,
    members: ProgressTimer<MembersWork>,
}

impl StepProgress {
    pub fn begin(now: Instant) -> Self {
        Self {
            began_at: now,
            own: None,
            members: ProgressTimer::start(MembersWork::default(), now),
        }
    }

    pub const fn began_at(&self) -> Instant {
        self.began_at
    }

    pub fn observe(&mut self, own: OwnWork, members: MembersWork, now: Instant) {
        let timer = self
            .own
            .get_or_insert(ProgressTimer::start(own, self.began_at));
        let known = *timer.measure();
        let own = OwnWork {
            // A standby that is restarted replays the same WAL again, which `active_at` shows.
            replayed: own.replayed.max(known.replayed),
            active_at: own.active_at.max(known.active_at),
            done_bytes: own.done_bytes.or(known.done_bytes),
        };
        timer.observe(own, now);
        self.members.observe(members, now);
    }

    pub fn own_advanced_at(&self) -> Instant {
        self.own.map_or(self.began_at, |timer| timer.advanced_at())
    }

    pub fn advanced_at(&self) -> Instant {
        self.own_advanced_at().max(self.members.advanced_at())
    }

    /// The value of [`pgherd_types::MemberProgress::advanced_s`].
    pub fn published(&self) -> Option<u64> {
        let seconds = self.own_advanced_at().since(self.began_at).as_secs();
        Some(seconds - seconds % PUBLISH_INTERVAL_S).filter(|seconds| *seconds > 0)
    }
}
