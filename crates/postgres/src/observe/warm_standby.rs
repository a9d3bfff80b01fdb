//! Observes a standby that is consistent but accepts no sessions.
//!
//! Hot standby needs a snapshot of the primary's running transactions. While one of them has more
//! than 64 subtransactions, the snapshot is incomplete, and a starting standby waits for a later
//! one. If the primary is down, none will come. Before PostgreSQL 18, the server's error does not
//! distinguish this state from inconsistency, so it is derived from the files and the processes.

use crate::data_dir::wal::timeline_files;
use crate::data_dir::wal::wal_end::{standby_wal_end, standby_wal_end_without_position};
use crate::observe::standby_wal_end::report;
use crate::observe::without_login;
use crate::server::Postgres;
use crate::server::control_data::major_version;
use pgherd_postmaster::{Postmaster, startup_process, title};
use pgherd_process::task::spawn_blocking;
use pgherd_process::{age, descendants, sleep_number, start_ticks};
use pgherd_types::postgres::ControlState;
use pgherd_types::{Lsn, RunningServer, SyncReport, Timeline};
use std::sync::Arc;
use std::time::Duration;

/// An ordinary start may pass through the same state, and usually takes less time.
const RECOVERY_AGE_MIN: Duration = Duration::from_secs(1);
/// A slow `restore_command` prolongs an ordinary start, but may also be retried without a pause.
const RESTORING_AGE_MIN: Duration = Duration::from_secs(10);

/// The state of a server that cannot be queried, if it is a consistent standby.
pub(super) async fn observe(
    server: &Arc<Postgres>,
    postmaster: Postmaster,
) -> Option<RunningServer> {
    let server = server.clone();
    spawn_blocking(move || read(&server, &postmaster))
        .await
        .ok()?
}

fn read(server: &Postgres, postmaster: &Postmaster) -> Option<RunningServer> {
    let names = &server.standby_names;
    let at_start = names.moment();
    // Read first, so that the timeline is not older than this position.
    let mut titles = descendants(postmaster.pid).into_iter().filter_map(title);
    let streamed = titles.find_map(|title| without_login::streamed_to(&title));
    let (timeline, end) = wal_end(server, postmaster)?;
    let (set_by_agent, user_names) = (
        server.own_standby_names(true),
        server.users_standby_names(true),
    );
    Some(RunningServer {
        in_recovery: true,
        timeline: Some(timeline),
        received: end.max(streamed.unwrap_or_default()),
        // Only a session could query the replay position. Replay has caught up once.
        replayed: end,
        forked_at: (streamed.is_none() && server.config().standby_cluster.is_some())
            .then(|| timeline_files::fork(&server.options.data_dir, timeline))
            .flatten(),
        used_timeline: *server.findings.used_timeline.lock(),
        streaming: streamed.is_some(),
        upstream: without_login::upstream(server),
        server_version: major_version(&server.options.data_dir)? * 10_000,
        sync: SyncReport {
            names: names.in_force(at_start, set_by_agent.as_ref().unwrap_or(&user_names)),
            flag: names.flag(at_start),
            managed: set_by_agent.is_some(),
            user_names,
            ..SyncReport::default()
        },
        ..RunningServer::default()
    })
}

/// The end of the WAL, if it suffices for consistency and the startup process has run out of work.
pub(crate) fn wal_end(server: &Postgres, postmaster: &Postmaster) -> Option<(Timeline, Lsn)> {
    let (options, known) = (&server.options, &server.findings.warm_wal_end);
    let startup = startup_process(postmaster)?;
    let recovery = (startup, start_ticks(startup)?);
    let previous = known.get(recovery);
    if previous.is_none() && !is_idle(startup) {
        return None;
    }
    let file = server.known_control.read(options).ok()?;
    let control = file.control_data(&options.data_dir, 0).ok()?;
    let backup_start: Lsn = file.text("Backup start location").ok()?.parse().ok()?;
    let is_standby = control.standby_signal && control.state == ControlState::InArchiveRecovery;
    // PostgreSQL renames the label after it has copied the positions to the control file.
    let restores_backup = !backup_start.is_zero() || options.data_dir.join("backup_label").exists();
    if !is_standby || restores_backup {
        return None;
    }
    // A restartpoint removes the WAL before it.
    let found = match previous.filter(|(_, end)| *end > control.checkpoint_lsn) {
        Some((timeline, end)) => standby_wal_end(options, timeline, end),
        None => standby_wal_end_without_position(options, &control),
    };
    report(server, found.as_ref().err());
    let found = found
        .ok()
        .filter(|(_, end)| *end >= control.min_recovery_lsn)?;
    known.set(recovery, found);
    Some(found)
}

/// A child of the startup process is a `restore_command`.
fn is_idle(startup: i32) -> bool {
    let age_min = match descendants(startup).is_empty() {
        true => RECOVERY_AGE_MIN,
        false => RESTORING_AGE_MIN,
    };
    age(startup) >= Some(age_min) && sleep_number(startup).is_some()
}
