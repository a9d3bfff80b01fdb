//! Determines the state of a server that rejects the agent's connections, for example because of
//! `max_connections`, a changed password or a missing `pg_hba.conf` entry.
//!
//! Any response, including an error, shows that the server is alive. Only a server that is
//! unresponsive for `ttl` is considered hung. The agent keeps one connection open and tests a new
//! one every 20 s. Replication connections have their own role and their own limit, so the agent
//! falls back to one of these. If that fails too, it derives the role, the timeline and a standby's
//! WAL position from the control file, the process titles and the configuration file.
//!
//! The node keeps its role and can still be promoted. Its replication slots and synchronous
//! standbys are unknown and are left unchanged, so in a synchronous mode such a standby defers to
//! the other members.

use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::recovery_section::kept_upstream;
use crate::data_dir::wal::wal_end::standby_wal_end_without_position;
use crate::observe::known_history::KnownHistory;
use crate::observe::wal_timeline::timeline_of;
use crate::server::Postgres;
use crate::server::session::STATEMENT_TIMEOUT;
use crate::sql::replication::{self, Identified};
use pgherd_postmaster::{Postmaster, startup_process, title};
use pgherd_process::descendants;
use pgherd_process::task::spawn_blocking;
use pgherd_types::postgres::ControlState;
use pgherd_types::{ControlData, DataDirectory, Lsn, RunningServer, Timeline};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// An observation waits this long for the end of WAL. If the search takes longer, a later
/// observation has the result.
const WAL_END_TIMEOUT: Duration = Duration::from_secs(2);

/// The search for the end of WAL of a standby that rejects connections. Only one runs at a time.
#[derive(Debug, Default)]
pub(crate) struct WalEndSearch {
    is_running: Arc<AtomicBool>,
}

/// Completes `refusing`, which has only the reason of the refusal.
pub(crate) async fn complete(
    server: &Arc<Postgres>,
    search: &WalEndSearch,
    history: &KnownHistory,
    postmaster: Postmaster,
    data: &DataDirectory,
    refusing: RunningServer,
) -> RunningServer {
    let control = match data {
        DataDirectory::Present(control) => Some(control),
        DataDirectory::Empty | DataDirectory::Unusable(_) => None,
    };
    let in_production = control.is_some_and(|control| control.state == ControlState::InProduction);
    let in_recovery = !in_production && startup_process(&postmaster).is_some();
    let titles: Vec<String> = descendants(postmaster.pid)
        .into_iter()
        .filter_map(title)
        .collect();
    let flushed = match in_recovery {
        true => None,
        false => flushed_by_open_session(server).await,
    };
    let identified = match flushed {
        Some(identified) => identified,
        None => identified(server).await,
    };
    let timeline = identified
        .timeline
        .map(Timeline)
        .max(control.map(ControlData::wal_timeline));
    let mut known = RunningServer {
        in_recovery,
        timeline: timeline.max(titles.iter().find_map(|title| replayed_timeline(title))),
        server_version: control.map_or(0, |control| control.major_version * 10_000),
        ..refusing
    };
    if !in_recovery {
        let started = (postmaster.pid, postmaster.start_ticks);
        let read = |timeline| history.of(&server.options.data_dir, (started, timeline));
        known.history = known.timeline.map(read).unwrap_or_default();
        // The position of the last checkpoint would look like a loss of WAL.
        known.flushed = identified.position.unwrap_or_default();
        return known;
    }
    let streamed = titles.iter().find_map(|title| streamed_to(title));
    known.streaming = streamed.is_some();
    known.upstream = upstream(server);
    // Without a WAL receiver a replication connection reports only the replayed position. With a
    // position that is too low, another member could win the leader race although it lacks WAL of
    // this one. So a position that cannot be determined stays unknown.
    if known.streaming {
        known.received = identified.position.max(streamed).unwrap_or_default();
    } else if let Some((timeline, end)) = end_of_wal(server, search, control).await {
        (known.timeline, known.received) = (known.timeline.max(Some(timeline)), end);
    }
    known.replayed = known.received;
    // The newest WAL may be on a newer timeline than all of these show. With an older timeline the
    // standby would appear diverged.
    let (reader, end) = (server.clone(), known.received);
    let by_files = spawn_blocking(move || timeline_of(&reader, end))
        .await
        .unwrap_or_default();
    known.timeline = known.timeline.max(by_files);
    known
}

/// The upstream in the server's configuration file.
pub(super) fn upstream(server: &Postgres) -> Option<(String, u16)> {
    let text = fs::read_to_string(ConfigPaths::of(server).main()).ok()?;
    kept_upstream(&text)
        .flatten()
        .map(|upstream| (upstream.host, upstream.port))
}

/// The end of the WAL of a standby that receives nothing.
async fn end_of_wal(
    server: &Arc<Postgres>,
    search: &WalEndSearch,
    control: Option<&ControlData>,
) -> Option<(Timeline, Lsn)> {
    let control = control?.clone();
    if search.is_running.swap(true, Ordering::Relaxed) {
        return None;
    }
    let (shared, is_running) = (server.clone(), search.is_running.clone());
    let task = spawn_blocking(move || {
        let end = standby_wal_end_without_position(&shared.options, &control);
        is_running.store(false, Ordering::Relaxed);
        end
    });
    match tokio::time::timeout(WAL_END_TIMEOUT, task).await {
        Ok(Ok(found)) => {
            super::standby_wal_end::report(server, found.as_ref().err());
            found.ok()
        }
        Ok(Err(_)) | Err(_) => None,
    }
}

/// The timeline that the startup process replays, from its title `postgres: demo: startup
/// recovering 000000020000000000000003`.
fn replayed_timeline(title: &str) -> Option<Timeline> {
    let file = title.split_once("startup recovering ")?.1.trim();
    u32::from_str_radix(file.get(..8)?, 16).ok().map(Timeline)
}

/// The flushed position of the WAL receiver, from its title `postgres: demo: walreceiver streaming
/// 0/3000148`.
pub(super) fn streamed_to(title: &str) -> Option<Lsn> {
    title
        .split_once("walreceiver streaming ")?
        .1
        .trim()
        .parse()
        .ok()
}

/// A lock on a system catalog blocks replication connections too, but not this query in the
/// monitoring connection.
async fn flushed_by_open_session(server: &Postgres) -> Option<Identified> {
    let query = "SELECT lsn, pg_catalog.pg_walfile_name(lsn) \
                 FROM pg_catalog.pg_current_wal_flush_lsn() AS lsn";
    let session = server.monitoring.session()?;
    let rows = session.rows(query, STATEMENT_TIMEOUT).await.ok()?;
    let row = rows.first()?;
    Some(Identified {
        position: row.get(0)?.parse().ok(),
        timeline: u32::from_str_radix(row.get(1)?.get(..8)?, 16).ok(),
        system_id: None,
    })
}

async fn identified(server: &Postgres) -> Identified {
    let response = async { replication::open(server).await?.identified().await };
    response.await.unwrap_or_else(|e| {
        log::debug!("PostgreSQL also rejected the replication connection: {e}");
        Identified::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_titles_yield_timeline_and_position() {
        let startup = "postgres: 15/main: startup recovering 0000000A0000000000000003";
        assert_eq!(
            (replayed_timeline(startup), streamed_to(startup)),
            (Some(Timeline(10)), None)
        );
        assert_eq!(
            streamed_to("postgres: walreceiver streaming 1/A000060 "),
            Some(Lsn(0x1_0A00_0060))
        );
        assert_eq!(
            replayed_timeline("postgres: demo: startup waiting for 000000"),
            None
        );
    }
}
