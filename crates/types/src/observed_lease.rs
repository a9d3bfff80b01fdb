//! The expiry of a lease that the DCS does not time reliably, or not at all.
//!
//! The holder changes a record with every renewal, and relies on the lease for `ttl` from before it
//! sent that write. No other member can see a record before it was sent. A member that counts `ttl`
//! on its own clock from the arrival of the record therefore outlasts the holder, without comparing
//! clocks.
//!
//! A member may take an expired lease only with a write that is conditional on the very record that
//! it has timed. A renewal that it has not seen yet then makes the write fail.

use crate::Instant;
use std::time::Duration;

/// Times one lease. `R` is the part of the record that changes with every renewal.
#[derive(Clone, Debug)]
pub struct ObservedLease<R> {
    /// The record that was observed last, and when its lease expires.
    last: Option<(R, Instant)>,
}

impl<R> Default for ObservedLease<R> {
    fn default() -> Self {
        Self { last: None }
    }
}

impl<R: PartialEq> ObservedLease<R> {
    /// Returns when the lease of this record expires. `now` must be read after the record has
    /// arrived. A record that arrives out of order only postpones the expiry.
    pub fn observe(&mut self, record: R, ttl: Duration, now: Instant) -> Instant {
        match &self.last {
            Some((last, expires_at)) if *last == record => *expires_at,
            _ => self.last.insert((record, now + ttl)).1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    #[test]
    fn a_lease_expires_one_ttl_after_its_record_was_first_observed() {
        let mut lease = ObservedLease::default();
        assert_eq!(lease.observe(1, TTL, at(100)), at(130));
        assert_eq!(lease.observe(1, TTL, at(129)), at(130));
        assert_eq!(lease.observe(1, TTL, at(500)), at(130));
    }

    #[test]
    fn any_other_record_restarts_the_timer() {
        let mut lease = ObservedLease::default();
        lease.observe(1, TTL, at(100));
        assert_eq!(lease.observe(2, TTL, at(110)), at(140));
        assert_eq!(lease.observe(1, TTL, at(111)), at(141));
    }
}
