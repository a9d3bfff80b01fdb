//! Observes the data directory, the processes and the running server.

pub(crate) mod accept;
pub(crate) mod cut_off;
pub(crate) mod monitoring_row;
pub(crate) mod rewind_source;
pub(crate) mod standby_wal_end;
pub(crate) mod wal_timeline;
pub(crate) mod without_login;

use crate::config_files::hot_standby;
use crate::config_files::settings_that_worked;
use crate::data_dir::contents::observe_data_directory_with;
use crate::data_dir::outside;
use crate::data_dir::timeline_files;
use crate::data_dir::wal_end;
use crate::observe::monitoring_row::{objects, pid, running, writes};
use crate::observe::wal_timeline::timeline_of;
use crate::process::{Alive, PidFileStatus, Postmaster, alive};
use crate::server::Postgres;
use crate::server::control_data::major_version;
use crate::server::known_wal_end::RETRY_AFTER;
use crate::server::session::{Session, SqlError};
use crate::server::standby_names::Moment;
use crate::sql::pending_restart;
use crate::sql::queries;
use crate::sql::refusal;
use crate::sql::replication::{self, Replication};
use pgherd_clock::boottime;
use pgherd_types::{ControlData, DataDirectory, PostgresState, RunningServer, Server, Timeline};
use serde_json::Value;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use tokio::task::{JoinError, spawn_blocking};
use tokio_postgres::SimpleQueryRow;
use tokio_postgres::error::SqlState;

/// The limit for `postgres.log` in the state directory. With a log collector PostgreSQL writes to
/// it only before the collector starts and after it has ended.
const LOG_LIMIT_BYTES: u64 = 32 << 20;

/// The observed state, and the postmaster that it belongs to.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The state of data and server.
    pub state: PostgresState,
    /// The running postmaster.
    pub postmaster: Option<Postmaster>,
}

/// Observes everything once. Each query has its deadline (`server/session.rs`), and files are read
/// on other threads.
pub async fn observe(server: &Arc<Postgres>) -> Observation {
    let now = pgherd_clock::now();
    outside::save_soon(server);
    let (found, data, state) = match processes(server).await {
        Alive::Postmaster(postmaster) if postmaster.accepts_clients() => {
            observe_server_and_data(server, postmaster).await
        }
        found => observe_data(server, found).await,
    };
    let postmaster = match found {
        Alive::Postmaster(postmaster) => Some(postmaster),
        _ => None,
    };
    let data = if state == Server::Stopped {
        with_known_wal_end(server, data)
    } else {
        data
    };
    let start_trouble = if state == Server::Starting {
        cut_off::explain_start(server).await
    } else {
        None
    };
    let (progress, observed_at, wall) = (server.progress(), now.mono, now.wall);
    Observation {
        state: PostgresState {
            observed_at,
            wall,
            data,
            server: state,
            progress,
            start_trouble,
        },
        postmaster,
    }
}

/// Queries a running server while `pg_controldata` runs, because a leader race waits for both.
async fn observe_server_and_data(
    server: &Arc<Postgres>,
    postmaster: Postmaster,
) -> (Alive, DataDirectory, Server) {
    let ((found, state), data) = tokio::join!(
        observe_server(server, postmaster),
        running_data_directory(server)
    );
    match found {
        Alive::Postmaster(postmaster) if postmaster.accepts_clients() => {
            let state = match state {
                Server::Refusing(refusing) => Server::Refusing(
                    without_login::complete(server, postmaster, &data, refusing).await,
                ),
                other => other,
            };
            (found, data, state)
        }
        // The server has stopped or begun to stop meanwhile, so the control data are out of date.
        found => observe_data(server, found).await,
    }
}

/// Reads the control data of a server that accepts no clients. They must not be older than `found`,
/// so they are read after it.
async fn observe_data(server: &Arc<Postgres>, found: Alive) -> (Alive, DataDirectory, Server) {
    let data = data_directory(server).await;
    let state = match &found {
        Alive::Postmaster(postmaster) if only_archives(server, *postmaster, &data).await => {
            Server::Archiving
        }
        Alive::Postmaster(postmaster) if postmaster.status == PidFileStatus::Stopping => {
            Server::Stopping
        }
        other => without_postmaster(other),
    };
    (found, data, state)
}

/// Is the end of WAL of this stopped server still unknown?
pub fn needs_wal_end(server: &Postgres, state: &PostgresState) -> bool {
    let Some(control) = state.control() else {
        return false;
    };
    let is_whole_primary = !control.standby_signal && !control.rewind_interrupted;
    if state.server != Server::Stopped || !is_whole_primary {
        return false;
    }
    let control = ControlData {
        wal_end: None,
        ..control.clone()
    };
    server.wal_end.get(&control, boottime()).is_none()
}

/// Finds the end of WAL of a stopped server for the next observation. Blocks the thread and may
/// take long.
pub fn find_wal_end(server: &Postgres, control: &ControlData) {
    let control = ControlData {
        wal_end: None,
        ..control.clone()
    };
    let end = wal_end::wal_end(&server.options, &control);
    if let Err(why) = &end {
        let seconds = RETRY_AFTER.as_secs();
        log::warn!(
            "cannot determine the end of WAL on this former primary: {why}; pgherd tries again in {seconds} s \
             (pgherd reinit replaces the data)"
        );
    }
    server.wal_end.set(control, end.ok(), boottime());
}

fn with_known_wal_end(server: &Postgres, data: DataDirectory) -> DataDirectory {
    match data {
        DataDirectory::Present(control) if !control.standby_signal => {
            let wal_end = server.wal_end.get(&control, boottime()).flatten();
            DataDirectory::Present(ControlData { wal_end, ..control })
        }
        other => other,
    }
}

async fn data_directory(server: &Arc<Postgres>) -> DataDirectory {
    let server = server.clone();
    or_unusable(spawn_blocking(move || read_data_directory(&server)).await)
}

/// The same for a running server, whose archiver may have got a placeholder meanwhile.
async fn running_data_directory(server: &Arc<Postgres>) -> DataDirectory {
    let server = server.clone();
    let read = move || {
        if let Err(e) = timeline_files::leave_out_of_archive(&server.options.data_dir) {
            log::debug!("cannot tell which history files are not to be archived: {e}");
        }
        read_data_directory(&server)
    };
    or_unusable(spawn_blocking(read).await)
}

fn read_data_directory(server: &Postgres) -> DataDirectory {
    observe_data_directory_with(&server.options, || {
        server.known_control.read(&server.options)
    })
}

fn or_unusable(observed: Result<DataDirectory, JoinError>) -> DataDirectory {
    observed.unwrap_or_else(|e| {
        DataDirectory::Unusable(format!("the data directory was not read: {e}"))
    })
}

/// Has a server that is shutting down written its shutdown checkpoint, so that it only archives WAL
/// and sends it to standbys?
async fn only_archives(
    server: &Arc<Postgres>,
    postmaster: Postmaster,
    data: &DataDirectory,
) -> bool {
    let DataDirectory::Present(control) = data else {
        return false;
    };
    let (server, state) = (server.clone(), control.state);
    spawn_blocking(move || server.only_archives(postmaster, state))
        .await
        .unwrap_or(false)
}

async fn processes(server: &Arc<Postgres>) -> Alive {
    if server.copy_recovers.load(Ordering::SeqCst) {
        return Alive::Nothing;
    }
    let server = server.clone();
    let find = move || {
        server.state.trim_log(LOG_LIMIT_BYTES);
        alive(&server.options.data_dir)
    };
    spawn_blocking(find).await.unwrap_or(Alive::Nothing)
}

fn without_postmaster(found: &Alive) -> Server {
    match found {
        Alive::Nothing => Server::Stopped,
        Alive::Orphans(_) => Server::Orphaned,
        Alive::JustSpawned(_) | Alive::Postmaster(_) => Server::Starting,
    }
}

async fn observe_server(server: &Arc<Postgres>, postmaster: Postmaster) -> (Alive, Server) {
    let error = match query(server, postmaster).await {
        Ok(running) => {
            server.log_refusal(running.refuses.as_deref());
            return (Alive::Postmaster(postmaster), Server::Running(running));
        }
        Err(error) => error,
    };
    // PostgreSQL may have died or begun to stop meanwhile.
    let found = processes(server).await;
    let state = match &found {
        Alive::Postmaster(postmaster) => without_answer(*postmaster, &error),
        other => without_postmaster(other),
    };
    // If no answer came in time, the server hangs. An error is an answer of this server, or of
    // another program at its address.
    let was_refused = matches!(state, Server::Unresponsive(_)) && !error.is_timeout();
    if was_refused && accept::answers(&server.options.data_dir).await {
        let refuses = refusal::message(&error, &server.current());
        server.log_refusal(Some(&refuses));
        let refusing = Server::Refusing(RunningServer {
            refuses: Some(refuses),
            ..RunningServer::default()
        });
        return (found, refusing);
    }
    (found, state)
}

/// The state of a server whose postmaster lives, but whose query failed with this error.
fn without_answer(postmaster: Postmaster, error: &SqlError) -> Server {
    let cannot_connect_now = error.is_cannot_connect_now();
    let is_shutting_down = postmaster.status == PidFileStatus::Stopping
        || (cannot_connect_now && error.to_string().contains("shutting down"));
    if is_shutting_down {
        return Server::Stopping;
    }
    if cannot_connect_now || postmaster.status == PidFileStatus::Starting {
        return Server::Starting;
    }
    let was_terminated =
        error.has_code(&SqlState::ADMIN_SHUTDOWN) || error.has_code(&SqlState::CRASH_SHUTDOWN);
    if was_terminated {
        return Server::Stopping;
    }
    Server::Unresponsive(error.to_string())
}

/// Queries a running server and completes the answer with what pgherd knows from elsewhere.
async fn query(server: &Arc<Postgres>, postmaster: Postmaster) -> Result<RunningServer, SqlError> {
    let started = (postmaster.pid, postmaster.start_ticks);
    let (session, refuses) = connection(server, started).await?;
    let version = major_version(&server.options.data_dir).unwrap_or(0);
    let at_start = server.standby_names.moment();
    let controlled = server.config().controlled;
    let monitor = async || match queries::monitoring_row(&session, version, &controlled).await {
        // The query fails if PostgreSQL is promoted in the middle of it. The second attempt sees a
        // primary.
        Err(SqlError::Server { .. }) => {
            queries::monitoring_row(&session, version, &controlled).await
        }
        other => other,
    };
    let (row, replication) = tokio::join!(monitor(), replication_if_needed(server));
    if row.as_ref().is_err_and(SqlError::is_timeout) {
        server.forget_monitoring();
    }
    let row = row?;
    settings_that_worked::remember(server, started, &session).await;
    let unreadable =
        || SqlError::Unreachable("the monitoring query's answer could not be read".to_owned());
    let mut running = running(&row).ok_or_else(unreadable)?;
    running.refuses = refuses;
    running.stuck_write = server.stuck_writes.observe(writes(&row), boottime());
    running.refuses_restart = server.refuses_next_start();
    for slot in &mut running.slots {
        slot.managed = server.managed_slots.has(&slot.name);
    }
    running.slots_gone = server
        .managed_slots
        .missing_in(running.slots.iter().map(|slot| slot.name.as_str()));
    complete_sync(server, &mut running, &row, at_start);
    let settings = objects(row.get("settings"));
    running.pending_restart_reason = pending_restart::reasons(&settings, &controlled);
    running.pending_restart = !running.pending_restart_reason.is_empty();
    running.replay_held_up = hot_standby::pause_reason(server, &running, &settings).await;
    server.receiver.remember(
        running.in_recovery,
        row.get("receiver").and_then(|pid| pid.parse().ok()),
    );
    cut_off::explain(server, &mut running).await;
    if running.in_recovery && running.timeline.is_none() {
        running.timeline = standby_timeline(server, &running, replication).await;
    }
    let received_nothing = running.in_recovery && running.received.is_zero();
    if received_nothing
        && let Some(timeline) = running.timeline
        && let Some((timeline, end)) =
            standby_wal_end::find(server, postmaster, timeline, running.replayed).await
    {
        (running.timeline, running.received) = (Some(timeline), end);
    }
    let is_cut_off_from_other_cluster =
        running.in_recovery && !running.streaming && server.config().standby_cluster.is_some();
    if is_cut_off_from_other_cluster && let Some(timeline) = running.timeline {
        let server = server.clone();
        let fork = spawn_blocking(move || timeline_files::fork(&server.options.data_dir, timeline));
        running.forked_at = fork.await.unwrap_or_default();
    }
    if let (false, Some(timeline)) = (running.in_recovery, running.timeline) {
        running.history = timeline_files::history(&server.options.data_dir, timeline);
    }
    Ok(running)
}

/// The monitoring connection, and the reason if PostgreSQL refuses new connections. In that case
/// the old connection is used as long as it works.
async fn connection(
    server: &Postgres,
    postmaster: (i32, u64),
) -> Result<(Session, Option<String>), SqlError> {
    let Some(kept) = server.monitoring(postmaster) else {
        let session = queries::open_new(server).await?;
        return Ok((server.keep_monitoring(postmaster, session), None));
    };
    let tried = if kept.is_to_be_replaced() {
        queries::open_new(server).await.map(Some)
    } else {
        accept::probe(server).await.map(|()| None)
    };
    match tried {
        Ok(Some(session)) => Ok((server.keep_monitoring(postmaster, session), None)),
        Ok(None) => Ok((kept.session, None)),
        Err(error) => {
            let was_refused = !error.is_timeout() && !error.is_cannot_connect_now();
            if was_refused && accept::answers(&server.options.data_dir).await {
                let refuses = refusal::message(&error, &server.current());
                return Ok((kept.session, Some(refuses)));
            }
            Err(error)
        }
    }
}

/// Adds facts about synchronous replication that pgherd remembers: the names in force, whether
/// pgherd has set them, and when standbys answered.
fn complete_sync(
    server: &Postgres,
    running: &mut RunningServer,
    row: &SimpleQueryRow,
    at_start: Moment,
) {
    let sync = &mut running.sync;
    sync.names = server.standby_names.in_force(at_start, &sync.names);
    sync.managed = server.standby_names.set_by_agent().is_some();
    sync.user_names = server.users_standby_names(running.in_recovery);
    let senders = objects(row.get("walsenders"));
    let reply = |sender: &Value| {
        Some((
            pid(&sender["pid"])?,
            sender["replied"].as_str().map(str::to_owned),
        ))
    };
    let mut replies = server
        .replies
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let ages_ms = replies.observe(senders.iter().filter_map(reply), pgherd_clock::boottime());
    for sender in &mut running.walsenders {
        sender.replied_ms_ago = ages_ms.get(&sender.pid).copied();
    }
}

/// A standby without a WAL receiver reports its timeline only through a replication connection. If
/// the receiver is known to have ended, pgherd opens that connection during the monitoring query,
/// because a leader race waits for both.
async fn replication_if_needed(server: &Postgres) -> Option<Result<Replication, SqlError>> {
    if server.receiver.is_lost() {
        Some(replication::open(server).await)
    } else {
        None
    }
}

/// The timeline of the last WAL position of a standby without a WAL receiver.
///
/// If the standby has replayed all WAL that it received, PostgreSQL reports the timeline.
/// Otherwise, or if PostgreSQL refuses the connection, pgherd reads it from the WAL files. The
/// position was read before, so it cannot be on a newer timeline than the result.
async fn standby_timeline(
    server: &Arc<Postgres>,
    running: &RunningServer,
    connected: Option<Result<Replication, SqlError>>,
) -> Option<Timeline> {
    let position = running.received.max(running.replayed);
    let by_files = async || {
        let server = server.clone();
        spawn_blocking(move || timeline_of(&server, position))
            .await
            .unwrap_or_default()
    };
    if running.received > running.replayed {
        return by_files().await;
    }
    let replayed = async {
        let connection = match connected {
            Some(connection) => connection?,
            None => replication::open(server).await?,
        };
        connection.replayed_timeline().await
    };
    match replayed.await {
        Ok(timeline) => timeline.filter(|timeline| *timeline > 0).map(Timeline),
        Err(e) => {
            log::warn!(
                "cannot ask PostgreSQL for the timeline it has replayed, its WAL files are read instead: {e}"
            );
            by_files().await
        }
    }
}
