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
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_postgres::error::SqlState;

/// The titles of PostgreSQL's processes, by process ID.
type Titles = BTreeMap<i32, String>;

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
    let titles = titles(postmaster);
    let previous = mem::replace(&mut *server.findings.process_titles.lock(), titles.clone());
    let is_blocked = !has_signal_file(data_dir)
        && titles.values().any(|title| is_waiting_login(title))
        && !has_stalled_commit(&previous, &titles)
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

/// Whether a commit has waited for a synchronous standby since the previous sample, and no walsender
/// has advanced towards it. On a slow link, a commit can wait for long behind a bulk load.
fn has_stalled_commit(previous: &Titles, current: &Titles) -> bool {
    let is_approached = |commit: Lsn| {
        current.iter().any(|(pid, title)| {
            let before = previous.get(pid).and_then(|title| sent_position(title));
            before.is_some_and(|before| before < commit && Some(before) < sent_position(title))
        })
    };
    current
        .iter()
        .filter(|(pid, title)| previous.get(pid) == Some(title))
        .filter_map(|(_, title)| position_after(title, " waiting for "))
        .any(|commit| !is_approached(commit))
}

fn sent_position(title: &str) -> Option<Lsn> {
    position_after(title, " streaming ")
}

/// The WAL position that ends a title.
fn position_after(title: &str, activity: &str) -> Option<Lsn> {
    title.trim_end().rsplit_once(activity)?.1.parse().ok()
}

async fn observe(server: &Arc<Postgres>, postmaster: Postmaster) -> Option<RunningServer> {
    let standby = warm_standby::observe(server, postmaster).await?;
    accept::responds(&server.options.data_dir)
        .await
        .then_some(standby)
}

pub(crate) fn has_waiting_login(postmaster: Postmaster) -> bool {
    titles(postmaster)
        .values()
        .any(|title| is_waiting_login(title))
}

fn is_waiting_login(title: &str) -> bool {
    title.contains(" authentication waiting") || title.trim_end().ends_with(" startup waiting")
}

fn titles(postmaster: Postmaster) -> Titles {
    let pids = descendants(postmaster.pid).into_iter();
    pids.filter_map(|pid| Some((pid, title(pid)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(commit: &str, sent: &str) -> Titles {
        let backend = format!("postgres: app app 10.0.0.9(4000) COMMIT waiting for {commit}");
        let walsender = format!("postgres: walsender replicator 10.0.0.2(5000) streaming {sent}");
        [(1, backend), (2, walsender)].into()
    }

    #[test]
    fn a_commit_is_stalled_unless_a_walsender_approaches_it() {
        let is_stalled =
            |before, now| has_stalled_commit(&sample("0/900", before), &sample("0/900", now));
        assert!(!is_stalled("0/100", "0/200"));
        assert!(is_stalled("0/100", "0/100"));
        assert!(is_stalled("0/900", "0/A00"), "that standby is asynchronous");
        let (first, next) = (sample("0/800", "0/900"), sample("0/900", "0/900"));
        assert!(!has_stalled_commit(&first, &next));
    }
}
