//! What an election reads from the status of another member.

use super::Status;
use crate::Field;
use pgherd_types::{Candidacy, Instant, PeerStatus, Tags};
use std::time::Duration;

impl Status {
    /// `None` if the member reports no WAL positions. The times are on the reader's clock.
    pub fn peer_status(&self, requested_at: Instant, responded_at: Instant) -> Option<PeerStatus> {
        let xlog = self.xlog.if_present().or_else(|| self.wal.if_present())?;
        let standby_position = xlog.received_location.max(xlog.replayed_location);
        let own = self.pgherd.if_present().unwrap_or_default();
        // pgherd reports the age of its observation. Patroni queries PostgreSQL for every response.
        let age = own.timing.observation_age_ms.map(Duration::from_millis);
        Some(PeerStatus {
            is_primary: xlog.location.is_some() || self.has_primary_role(),
            position: xlog.location.or(standby_position).unwrap_or_default(),
            replayed: xlog.replayed_location.unwrap_or_default(),
            replay_paused: xlog.paused == Some(true),
            timeline: self.timeline.get().copied(),
            streams: self.streams(),
            upstream: own
                .upstream
                .get()
                .and_then(|it| it.host.clone().zip(it.port)),
            recovery_parameters_outdated: own.recovery_parameters_outdated,
            priority: Tags::read(&self.tags).0.priority(),
            safe_slots: own.safe_slots.map(|names| names.into_iter().collect()),
            watchdog_failed: self.watchdog_failed,
            candidacy: own
                .candidacy
                .as_deref()
                .map(Candidacy::parse)
                .unwrap_or_default(),
            failsafe_ack_ms: own.timing.failsafe_ack_ms.unwrap_or_default(),
            observed_at: age.map_or(requested_at, |age| responded_at.minus(age)),
        })
    }

    /// A standby that does not stream has no `replication_state`. Patroni also omits the field if
    /// the state is unknown.
    fn streams(&self) -> Option<bool> {
        // The WAL receiver of a standby that has just lost its upstream may not have exited yet.
        if self
            .pgherd
            .get()
            .is_some_and(|own| own.upstream == Field::Null)
        {
            return Some(false);
        }
        match self.replication_state.as_str() {
            Some(state) => Some(state == "streaming"),
            None => self.pgherd.is_present().then_some(false),
        }
    }
}
