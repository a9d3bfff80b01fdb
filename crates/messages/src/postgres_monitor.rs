//! Commands for the PostgreSQL monitor.

use crate::responder::Responder;
use actix::Message;
use pgherd_types::site_record::{SiteQuery, SiteReport};
use pgherd_types::{Result, Revision, ServerWal};

#[derive(Message, Debug)]
#[rtype(result = "()")]
pub enum MonitorCommand {
    /// Observes PostgreSQL immediately. The result is sent as `PostgresObserved`.
    ObserveNow,
    /// Begins or ceases to terminate the sessions that block WAL replay.
    PrioritizeReplay(bool),
    /// Checks the host for the switchover request with this revision, unless that was done.
    CheckHost(Revision),
    /// Replaces the last order for `prewarm_standbys`.
    Prewarm(PrewarmOrder),

    /// Reads the end of WAL from another member's PostgreSQL.
    QueryStandby {
        server: (String, u16),
        timeout: std::time::Duration,
        responder: Responder<Result<ServerWal>>,
    },
    /// Queries the servers of other sites.
    QuerySites {
        query: SiteQuery,
        responder: Responder<SiteReport>,
    },

    /// Changes the longest interval between two observations of PostgreSQL.
    ChangeSchedule {
        /// `loop_wait`.
        every: std::time::Duration,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PrewarmOrder {
    /// Host and port of the primary, if this member could take over from it.
    pub primary: Option<(String, u16)>,
    /// The revision of an imminent switchover that may promote this member.
    pub switchover: Option<Revision>,
}
