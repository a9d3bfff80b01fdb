//! The clock on which records expire: the boot-time clock, stopped while the API server is
//! unreachable.
//!
//! No member can renew during an outage. If that time counted, the first member to reconnect would
//! see neither a leader nor a competitor. This clock is never faster than the boot-time clock, so
//! it can only postpone an expiry.

use pgherd_types::Instant;
use std::time::Duration;

#[derive(Default)]
pub(super) struct ExpiryClock {
    stopped_at: Option<Instant>,
    /// The length of all past outages.
    lost: Duration,
    reachable_at: Instant,
}

impl ExpiryClock {
    pub fn read(&self, now: Instant) -> Instant {
        self.stopped_at.unwrap_or(now).minus(self.lost)
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped_at.is_some()
    }

    pub fn request_failed(&mut self, sent_at: Instant) {
        let since = sent_at.max(self.reachable_at);
        self.stopped_at.get_or_insert(since);
    }

    pub fn request_succeeded(&mut self, now: Instant) {
        if let Some(stopped_at) = self.stopped_at.take() {
            self.lost += now.since(stopped_at);
        }
        self.reachable_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_does_not_count() {
        let at = |seconds: u64| Instant::from_millis(seconds * 1000);
        let mut clock = ExpiryClock::default();
        clock.request_succeeded(at(100));
        clock.request_failed(at(98));
        clock.request_failed(at(105));
        assert_eq!(clock.read(at(150)), at(100));
        clock.request_succeeded(at(160));
        assert_eq!(clock.read(at(165)), at(105));
    }
}
