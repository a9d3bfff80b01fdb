//! Detects WAL replay that does not advance.

use crate::server::session::Session;
use crate::sql::queries;
use crate::sql::recovery_conflicts::Resource;
use parking_lot::Mutex;
use pgherd_types::{Error, Lsn, RunningServer, err};
use std::time::{Duration, Instant};

const STALL_TIME: Duration = Duration::from_secs(5);
/// `recovery_min_apply_delay` is intended. The other events mean that the last received record is
/// incomplete, which is a problem of replication. PostgreSQL 12 has `RecoveryWalAll`.
const NOT_STALLED: [&str; 4] = [
    "RecoveryApplyDelay",
    "RecoveryRetrieveRetryInterval",
    "RecoveryWalAll",
    "RecoveryWalStream",
];

/// The replay position, and since when WAL has been waiting there.
#[derive(Debug, Default)]
pub(crate) struct ReplayStall(Mutex<Option<(Lsn, Instant)>>);

impl ReplayStall {
    /// A pause is reported separately.
    pub async fn cause(&self, session: &Session, running: &RunningServer) -> Option<Error> {
        if self.waiting_since(running)?.elapsed() < STALL_TIME || running.replay_paused {
            return None;
        }
        let wait_event = queries::startup_process(session).await.ok()?.waits_for;
        let wait_event = wait_event.as_deref().unwrap_or("none");
        let cause = match Resource::of(wait_event) {
            Some(resource) => format!("it waits for a session ({} conflict)", resource.name()),
            None if NOT_STALLED.contains(&wait_event) => return None,
            None => format!("the startup process makes no progress (wait event: {wait_event})"),
        };
        let error = err!("WAL replay is stalled: {cause}");
        Some(match Resource::of(wait_event) {
            Some(Resource::Snapshot) => error.with_hint(
                "let the query on that member finish, or terminate it; to run long queries such as \
                 pg_dump there, run pgherd edit-config -p hot_standby_feedback=on",
            ),
            _ => error,
        })
    }

    fn waiting_since(&self, running: &RunningServer) -> Option<Instant> {
        let mut known = self.0.lock();
        let unchanged = known.filter(|(position, _)| *position == running.replayed);
        let has_backlog = !running.replayed.has_replayed(running.received);
        *known = has_backlog.then(|| unchanged.unwrap_or((running.replayed, Instant::now())));
        known.map(|(_, since)| since)
    }
}
