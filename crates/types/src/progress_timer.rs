//! Bounds work by its lack of progress instead of by its duration.
//!
//! The duration of a checkpoint, a recovery or a transfer grows with the database, and with a slow
//! disk or link, so no fixed limit suits every cluster. Such work is described by a measure of
//! progress, for example a WAL position or a number of bytes, and is abandoned only if that measure
//! has not changed for some time. Leases, fences and probes keep their fixed times.

use crate::Instant;
use std::time::Duration;

/// The last value of a measure of progress, and when it last changed.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct ProgressTimer<M> {
    measure: M,
    advanced_at: Instant,
}

impl<M: PartialEq> ProgressTimer<M> {
    /// The start of the work is its first progress.
    pub const fn start(measure: M, now: Instant) -> Self {
        Self {
            measure,
            advanced_at: now,
        }
    }

    /// Records a value of the measure. Any change is progress.
    pub fn observe(&mut self, measure: M, now: Instant) {
        if measure != self.measure {
            *self = Self::start(measure, now);
        }
    }

    pub const fn measure(&self) -> &M {
        &self.measure
    }

    pub const fn advanced_at(&self) -> Instant {
        self.advanced_at
    }

    /// Whether the measure has not changed for `limit`.
    pub fn is_stalled(&self, limit: Duration, now: Instant) -> bool {
        now >= self.advanced_at + limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    fn second(second: u64) -> Instant {
        Instant::from_millis(second * 1000)
    }

    #[test]
    fn work_that_advances_never_stalls() {
        let mut timer = ProgressTimer::start(0, second(0));
        for step in 1..1000 {
            assert!(!timer.is_stalled(LIMIT, second(step * 9)));
            timer.observe(step, second(step * 9));
        }
    }

    #[test]
    fn the_limit_runs_from_the_last_change() {
        let mut timer = ProgressTimer::start(0, second(0));
        timer.observe(1, second(5));
        timer.observe(1, second(14));
        assert!(!timer.is_stalled(LIMIT, second(14)));
        assert!(timer.is_stalled(LIMIT, second(15)));
    }
}
