//! A standby's state regarding its upstream server.

use pgherd_types::{Instant, Lsn, MemberName};

/// The member named by `replicatefrom` lacks WAL that this standby needs, or is unreachable from it.
/// The standby follows the leader instead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Detour {
    pub around: MemberName,
    /// The member has the WAL from this position on.
    pub until: Lsn,
    /// The member is not tried again before this time.
    pub retry_at: Instant,
}

#[derive(Clone, Debug, Default)]
pub struct UpstreamMemory {
    detour: Option<Detour>,
    is_back: bool,
}

impl UpstreamMemory {
    pub fn detour(&self) -> Option<&Detour> {
        self.detour.as_ref()
    }

    /// Whether this member is temporarily bypassed in favor of the leader.
    pub fn avoids(&self, member: &MemberName) -> bool {
        self.detour().is_some_and(|detour| detour.around == *member)
    }

    /// The upstream is running again, so the standby need not wait for PostgreSQL's next connection
    /// attempt.
    pub fn is_back(&self) -> bool {
        self.is_back
    }

    pub fn begin_detour(&mut self, detour: Detour) {
        self.detour = Some(detour);
    }

    pub fn position_observed(&mut self, position: Option<Lsn>, at: Instant) {
        self.detour
            .take_if(|detour| position >= Some(detour.until) && at >= detour.retry_at);
    }

    pub fn came_back(&mut self) {
        self.is_back = true;
    }

    pub fn reconnect_requested(&mut self) {
        self.is_back = false;
    }
}
