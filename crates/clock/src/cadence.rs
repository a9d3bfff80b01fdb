//! Aligns the periodic checks of an agent.
//!
//! After a few idle seconds the CPU caches are cold, and refilling them costs more than a check
//! itself. The checks of the DCS, PostgreSQL and the disks are therefore aligned with the lease
//! renewal.

use parking_lot::Mutex;
use pgherd_types::{Instant, millis};
use std::sync::Arc;
use std::time::Duration;

/// Clones share their state. No check is moved before the first renewal.
#[derive(Clone, Debug, Default)]
pub struct Cadence(Arc<Mutex<Option<Renewals>>>);

#[derive(Clone, Copy, Debug)]
struct Renewals {
    last_at: Instant,
    /// Checks are due at whole intervals after this renewal.
    followed_at: Instant,
}

impl Cadence {
    /// Records a lease renewal. A short lease is renewed more often than every `loop_wait`. Such
    /// renewals are ignored, because the checks would become equally frequent.
    pub fn renewing(&self, loop_wait: Duration, now: Instant) {
        let mut renewals = self.0.lock();
        let followed_at = match *renewals {
            Some(known) if now.since(known.last_at) < loop_wait => known.followed_at,
            _ => now,
        };
        *renewals = Some(Renewals {
            last_at: now,
            followed_at,
        });
    }

    /// When a check with this `interval` is next due. It may be early, and is at most 1% of the
    /// interval late.
    pub fn next_after(&self, checked_at: Instant, interval: Duration) -> Instant {
        let usual = checked_at + interval;
        let Some(renewals) = *self.0.lock() else {
            return usual;
        };
        let earlier_by = millis(usual.since(renewals.followed_at)) % millis(interval).max(1);
        let aligned = usual.minus(Duration::from_millis(earlier_by));
        // A check that ran just before a renewal is not repeated at that renewal.
        let is_too_soon = aligned < checked_at + interval / 100;
        if is_too_soon {
            aligned + interval
        } else {
            aligned
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOP_WAIT: Duration = Duration::from_secs(10);

    fn next_ms(renewals_ms: &[u64], checked_ms: u64) -> u64 {
        let cadence = Cadence::default();
        for at in renewals_ms {
            cadence.renewing(LOOP_WAIT, Instant::from_millis(*at));
        }
        let checked_at = Instant::from_millis(checked_ms);
        cadence.next_after(checked_at, LOOP_WAIT).as_millis()
    }

    #[test]
    fn a_check_moves_to_the_next_renewal() {
        assert_eq!(next_ms(&[], 54_000), 64_000);
        assert_eq!(next_ms(&[50_000], 54_000), 60_000);
        assert_eq!(next_ms(&[50_000, 60_002], 60_007), 70_002);
        assert_eq!(next_ms(&[50_000, 60_002], 60_000), 70_002);
    }

    #[test]
    fn frequent_renewals_cause_no_more_checks() {
        assert_eq!(next_ms(&[50_000, 54_000, 58_000], 60_000), 70_000);
    }

    #[test]
    fn a_check_is_at_most_slightly_late_and_never_due_immediately() {
        for checked_ms in (0..100_000).step_by(7) {
            let wait_ms = next_ms(&[50_000], checked_ms) - checked_ms;
            assert!((100..10_100).contains(&wait_ms), "{checked_ms}: {wait_ms}");
        }
    }
}
