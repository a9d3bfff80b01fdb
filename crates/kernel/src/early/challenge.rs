//! A voter's record of its challenge of the leader (see `heartbeat`).
//!
//! A round is one write of the voter's heartbeat, and a read that shows it. Only consecutive prompt
//! rounds count, so the leader's time to respond does not pass while the DCS is slow or the voter is
//! frozen.
//!
//! A round begins every 0.3 s. Five consecutive rounds without a response confirm the failure, and
//! so does a resignation. A round that takes over 0.6 s restarts the count and doubles the required
//! number, so a slow DCS confirms nothing. Once the leader has responded, rounds take a second
//! each.

use core::time::Duration;
use pgherd_types::{Instant, Settings, millis};

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);
/// A broken link can last for hours, and must not flood the DCS with revisions.
const SLOW_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A round is prompt if it completes this soon after it was due. That covers one hedged request.
const ROUND_TIME_MAX: Duration = Duration::from_millis(600);
/// The first round publishes the challenge. The others give the leader at least 1.2 s, and twice
/// as many DCS requests as it needs.
const ROUNDS: u64 = 5;
/// After an outage of the DCS, the leader first has to retry its read and its write.
const ROUNDS_AFTER_DELAY: u64 = 10;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Challenge {
    /// The heartbeat of the latest round.
    value: u64,
    sent_at: Instant,
    /// When the first incomplete round is or was due.
    due_at: Instant,
    is_pending: bool,
    /// Consecutive prompt rounds without a response.
    rounds: u64,
    was_delayed: bool,
    /// The leader has responded, so the link is known to be broken.
    has_response: bool,
    /// The voter has acted on the failure. Only a response, not a slow round, stops the takeover.
    has_voted: bool,
}

impl Challenge {
    pub fn new(value: u64, was_delayed: bool, now: Instant) -> Self {
        Self {
            value,
            sent_at: now,
            due_at: now,
            is_pending: true,
            rounds: 0,
            was_delayed,
            has_response: false,
            has_voted: false,
        }
    }

    /// The heartbeat to keep; `None` if a new one is due.
    pub fn value(&self, now: Instant) -> Option<u64> {
        (self.is_pending || now < self.due_at).then_some(self.value)
    }

    pub fn due_at(&self) -> Instant {
        self.due_at
    }

    pub fn sent(&mut self, value: u64, now: Instant) {
        if value != self.value {
            (self.value, self.sent_at, self.is_pending) = (value, now, true);
        }
    }

    /// A read shows this heartbeat of the voter.
    pub fn read(&mut self, value: Option<u64>, now: Instant) {
        if !self.is_pending || value != Some(self.value) {
            return;
        }
        self.rounds += 1;
        if self.is_overdue(now) {
            (self.rounds, self.was_delayed) = (0, true);
        }
        let interval = match self.has_response || self.rounds >= ROUNDS_AFTER_DELAY {
            true => SLOW_HEARTBEAT_INTERVAL,
            false => HEARTBEAT_INTERVAL,
        };
        (self.due_at, self.is_pending) = (now.max(self.sent_at + interval), false);
    }

    pub fn leader_responded(&mut self) {
        (self.rounds, self.has_response, self.has_voted) = (0, true, false);
    }

    pub fn voted(&mut self) {
        self.has_voted = true;
    }

    /// Has the leader failed to respond, although the DCS works?
    pub fn has_succeeded(&self, settings: &Settings, now: Instant) -> bool {
        let mut needed = if self.was_delayed {
            ROUNDS_AFTER_DELAY
        } else {
            ROUNDS
        };
        if self.has_response {
            // The probes have failed long ago, so they do not tolerate a new stall of the leader.
            let tolerated = millis(settings.early_failover_timeout);
            needed = needed.max(1 + tolerated.div_ceil(millis(SLOW_HEARTBEAT_INTERVAL)));
        }
        self.has_voted || (self.rounds >= needed && !self.is_overdue(now))
    }

    pub fn is_overdue(&self, now: Instant) -> bool {
        now > self.due_at + ROUND_TIME_MAX
    }
}
