//! Since when a live PostgreSQL has been out of service, whatever states it went through.

use pgherd_types::{Instant, PostgresState, Server};

/// Whether every login fails with a system error.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
enum Breakage {
    #[default]
    Absent,
    Found,
    /// The server has been restarted, and has not accepted a login since.
    Restarted,
}

#[derive(Clone, Debug, Default)]
pub struct Service {
    out_since: Option<Instant>,
    breakage: Breakage,
}

impl Service {
    pub fn out_since(&self) -> Option<Instant> {
        self.out_since
    }

    /// Since when the server has been broken, unless a restart has already failed to repair it.
    pub fn needs_restart_since(&self) -> Option<Instant> {
        self.out_since.filter(|_| self.breakage == Breakage::Found)
    }

    /// Discounts the time until now, for which a hung disk was responsible.
    pub fn restart_clock(&mut self, now: Instant) {
        self.out_since = self.out_since.and(Some(now));
    }

    pub fn observed(&mut self, state: &PostgresState) {
        if state.serving().is_some_and(|it| !it.is_broken) {
            *self = Self::default();
            return;
        }
        let is_stopped = state.server == Server::Stopped;
        self.out_since = (!is_stopped).then(|| self.out_since.unwrap_or(state.observed_at));
        self.breakage = match self.breakage {
            Breakage::Absent if state.serving().is_some() => Breakage::Found,
            Breakage::Found if is_stopped => Breakage::Restarted,
            unchanged => unchanged,
        };
    }
}
