//! Observes a server on which an exclusive lock on a system catalog blocks logins or queries.
//!
//! A standby has replayed the lock, and waits until the primary's transaction ends. If the primary
//! is down, only a promotion releases the lock, so the server is treated as a warm standby.
//!
//! On a primary, a request for such a lock is enough, for example a `VACUUM FULL` that waits for
//! `pg_dump`. Open sessions still commit, so the server is treated as rejecting the agent.
//! That ends when commits stall: a standby cannot log in again, the agent cannot replace it, and
//! the holder of the lock would wait for that standby forever.

use crate::observe::warm_standby;
use crate::server::control_data::has_signal_file;
use crate::server::{Postgres, accept};
use pgherd_postmaster::{Postmaster, title};
use pgherd_process::descendants;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Lsn, RunningServer, err};
use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_postgres::error::SqlState;

/// Each attempt delays an observation by seconds, and leaves a waiting backend behind.
const RETRY_INTERVAL: Duration = Duration::from_secs(20);

/// The state of the standby, if a lock explains this failure of the monitoring query.
pub(super) async fn detect(
    server: &Arc<Postgres>,
    postmaster: Postmaster,
    error: &SqlError,
) -> Option<RunningServer> {
    let known = &server.findings.catalog_lock;
    // Waiting logins soon fill the connection table.
    let login_failed = error.is_timeout() || error.has_code(&SqlState::TOO_MANY_CONNECTIONS);
    let is_blocked = error.has_code(&SqlState::QUERY_CANCELED)
        || (login_failed && has_waiting_login(postmaster));
    let standby = match is_blocked {
        true => observe(server, postmaster).await,
        false => None,
    };
    known.set(standby.as_ref().map(|it| (Instant::now(), it.received)));
    standby
}

/// The state of the standby, if it has received no WAL that could have released a known lock.
pub(super) async fn unchanged(
    server: &Arc<Postgres>,
    postmaster: Postmaster,
) -> Option<RunningServer> {
    let known = server.findings.catalog_lock.get();
    let (_, wal_end) = known.filter(|(seen_at, _)| seen_at.elapsed() < RETRY_INTERVAL)?;
    observe(server, postmaster)
        .await
        .filter(|it| it.received == wal_end)
}

/// The state of a primary whose logins wait for a lock, and which still commits. A hung server
/// fails the probe, which needs no login.
pub(super) async fn blocked_primary(
    server: &Postgres,
    postmaster: Postmaster,
) -> Option<RunningServer> {
    let data_dir = &server.options.data_dir;
    let is_blocked = !has_signal_file(data_dir)
        && has_waiting_login(postmaster)
        && !has_stalled_commit(server, postmaster)
        && accept::responds(data_dir).await;
    is_blocked.then(|| RunningServer {
        refuses: Some(err!(
            "logins wait for a lock on a system catalog",
            hint = "in an open session, find the blocking process in pg_locks and cancel it, or \
                    cancel a waiting VACUUM FULL, REINDEX or LOCK"
        )),
        ..RunningServer::default()
    })
}

/// Whether a commit has waited for a synchronous standby since the previous call.
fn has_stalled_commit(server: &Postgres, postmaster: Postmaster) -> bool {
    let titles = descendants(postmaster.pid).into_iter().filter_map(title);
    let waiting: BTreeSet<String> = titles.filter(|it| waits_for_standby(it)).collect();
    let previous = mem::replace(
        &mut *server.findings.waiting_commits.lock(),
        waiting.clone(),
    );
    !previous.is_disjoint(&waiting)
}

/// The title of such a backend ends with the position of its commit record.
fn waits_for_standby(title: &str) -> bool {
    let suffix = title.trim_end().rsplit_once(" waiting for ");
    suffix.is_some_and(|(_, position)| position.parse::<Lsn>().is_ok())
}

async fn observe(server: &Arc<Postgres>, postmaster: Postmaster) -> Option<RunningServer> {
    let standby = warm_standby::observe(server, postmaster).await?;
    accept::responds(&server.options.data_dir)
        .await
        .then_some(standby)
}

pub(crate) fn has_waiting_login(postmaster: Postmaster) -> bool {
    let mut titles = descendants(postmaster.pid).into_iter().filter_map(title);
    titles.any(|it| {
        it.contains(" authentication waiting") || it.trim_end().ends_with(" startup waiting")
    })
}
