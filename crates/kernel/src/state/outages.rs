//! Outages of this node itself. A peer that was unresponsive during one of them may be healthy.

use core::time::Duration;
use pgherd_types::{Instant, Stall, millis};

/// A primary in a synchronous mode observes PostgreSQL and probes its voters every second.
const GAP_MIN: Duration = Duration::from_secs(2);
/// The DCS may become reachable this much later than the voters.
const STALL_MAX_AGE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub struct Outages {
    dcs_regained_at: Option<Instant>,
    observations: Gaps,
    voter_responses: Gaps,
}

/// The interruptions of something that normally happens every second.
#[derive(Clone, Debug, Default)]
struct Gaps {
    last_at: Option<Instant>,
    /// The start and the end of the latest one.
    latest: Option<(Instant, Instant)>,
}

impl Gaps {
    fn record(&mut self, at: Instant) {
        if let Some(last_at) = self.last_at.replace(at).filter(|it| at > *it + GAP_MIN) {
            self.latest = Some((last_at, at));
        }
    }
}

impl Outages {
    /// When this node last resumed after being frozen, or partitioned from the DCS or its voters.
    pub fn ended_at(&self) -> Option<Instant> {
        let gaps = [self.observations.latest, self.voter_responses.latest];
        let ends = gaps.into_iter().flatten().map(|(_, end)| end);
        ends.chain(self.dcs_regained_at).max()
    }

    /// How long no voter has responded, if that lasts until now or has just ended.
    pub fn stall(&self, now: Instant) -> Option<Stall> {
        let mut gaps = self.voter_responses.clone();
        gaps.record(now);
        let (start, end) = gaps.latest.filter(|(_, end)| now < *end + STALL_MAX_AGE)?;
        Some(Stall {
            ms: millis(end.since(start)),
        })
    }

    pub fn dcs_regained_at(&self) -> Option<Instant> {
        self.dcs_regained_at
    }

    pub fn dcs_regained(&mut self, now: Instant) {
        self.dcs_regained_at = Some(now);
    }

    pub fn postgres_observed(&mut self, at: Instant) {
        self.observations.record(at);
    }

    pub fn term_began(&mut self, now: Instant) {
        self.voter_responses = Gaps {
            last_at: Some(now),
            latest: None,
        };
    }

    pub fn voter_responded(&mut self, now: Instant) {
        self.voter_responses.record(now);
    }
}
