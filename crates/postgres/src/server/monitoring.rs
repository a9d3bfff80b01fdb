//! Keeps the monitoring connection, because opening one costs more than all its queries.
//! Observations open and replace it. The other actors borrow it for short statements, and for all
//! statements while PostgreSQL rejects new connections.

use crate::server::session::Session;
use parking_lot::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// How often pgherd opens a new monitoring connection, to detect that PostgreSQL rejects new
/// connections.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(20);

/// The monitoring connection. An outdated one is kept until PostgreSQL accepts a new connection.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    /// Pid and start time of the postmaster that it is connected to.
    of: (i32, u64),
    pub session: Session,
    made_at: Instant,
    outdated: bool,
}

impl Connection {
    /// An open connection keeps working even if PostgreSQL rejects new ones. To detect that, pgherd
    /// reconnects periodically.
    pub fn needs_reconnect(&self) -> bool {
        self.outdated || self.made_at.elapsed() >= RECONNECT_INTERVAL
    }
}

#[derive(Debug, Default)]
pub(crate) struct Monitoring(Mutex<Option<Connection>>);

impl Monitoring {
    /// The connection, if it is open and belongs to this postmaster.
    pub fn connection_to(&self, postmaster: (i32, u64)) -> Option<Connection> {
        let kept = self.kept().clone();
        kept.filter(|kept| kept.of == postmaster && !kept.session.is_closed())
    }

    /// The session, if it is open.
    pub fn session(&self) -> Option<Session> {
        let kept = self.kept().clone();
        kept.map(|kept| kept.session)
            .filter(|session| !session.is_closed())
    }

    /// Keeps a connection for later observations.
    pub fn keep(&self, of: (i32, u64), session: Session) -> Session {
        *self.kept() = Some(Connection {
            of,
            session: session.clone(),
            made_at: Instant::now(),
            outdated: false,
        });
        session
    }

    /// Drops an unresponsive connection.
    pub fn forget(&self) {
        *self.kept() = None;
    }

    /// The next observation opens a new connection, if PostgreSQL accepts it.
    pub fn mark_outdated(&self) {
        if let Some(kept) = self.kept().as_mut() {
            kept.outdated = true;
        }
    }

    fn kept(&self) -> MutexGuard<'_, Option<Connection>> {
        self.0.lock()
    }
}
