//! Observes the data directory, the processes and the running server.
//!
//! - The monitoring query: `monitoring_row`, `connections`, `replies`, `lost_standbys`,
//!   `wal_padding`, `known_history`.
//! - A server that cannot be queried: `without_login`, `catalog_lock`, `warm_standby`.
//! - A server that hangs or crashes: `activity`, `stuck_writes`, `busy_checkpointer`, `crashes`.
//! - A standby's replication: `receiver`, `stream_failure`, `replay_stall`, `recovery_parameters`,
//!   `hung_restore`.
//! - A standby's position: `standby_wal_end`, `wal_timeline`, `replayed_timeline`,
//!   `replay_past_fork`.
//! - Other servers: `rewind_source`, `source_watch`, `source_hosts`, `standby_clusters`,
//!   `remote_site`, `leader_wal`, `inspection`.
//! - Latent problems: `server_check`, `host_check`, `requirements`, `local_commits`,
//!   `start_limits`.

pub(crate) mod activity;
pub(crate) mod busy_checkpointer;
pub(crate) mod catalog_lock;
pub(crate) mod connections;
pub(crate) mod crashes;
pub(crate) mod host_check;
pub(crate) mod hung_restore;
pub(crate) mod inspection;
mod known_history;
pub(crate) mod leader_wal;
pub(crate) mod local_commits;
pub(crate) mod lost_standbys;
pub(crate) mod monitoring_row;
pub(crate) mod receiver;
pub(crate) mod recovery_parameters;
pub(crate) mod remote_site;
pub(crate) mod replay_past_fork;
pub(crate) mod replay_stall;
pub(crate) mod replayed_timeline;
pub(crate) mod replies;
pub(crate) mod requirements;
pub(crate) mod rewind_source;
pub(crate) mod server_check;
pub(crate) mod source_hosts;
pub(crate) mod source_watch;
pub(crate) mod standby_clusters;
pub(crate) mod standby_wal_end;
pub(crate) mod start_limits;
pub(crate) mod stream_failure;
pub(crate) mod stuck_writes;
pub(crate) mod wal_padding;
pub(crate) mod wal_timeline;
pub(crate) mod warm_standby;
pub(crate) mod without_login;

use crate::conditions::{
    FILE_NOT_WRITTEN, PGPASS_NOT_WRITTEN, RECOVERY_PARAMETERS_NOT_APPLIED, WAL_END_UNKNOWN,
};
use crate::config_files::hot_standby;
use crate::config_files::settings_that_worked::SettingsSaver;
use crate::config_files::sync_flag;
use crate::data_dir::contents::observe_data_directory_with;
use crate::data_dir::outside::PathSaver;
use crate::data_dir::wal::{timeline_files, wal_end};
use crate::observe::activity::Activity;
use crate::observe::busy_checkpointer::BusyCheckpointer;
use crate::observe::connections::Exhaustion;
use crate::observe::crashes::Crashes;
use crate::observe::known_history::KnownHistory;
use crate::observe::monitoring_row::{objects, pid, running, writes};
use crate::observe::receiver::KnownReceiver;
use crate::observe::replay_past_fork::ReplayPastFork;
use crate::observe::replay_stall::ReplayStall;
use crate::observe::replayed_timeline::{
    ReplayPosition, ReplayedTimeline, StreamedTimeline, is_replaying,
};
use crate::observe::replies::Replies;
use crate::observe::source_hosts::SourceHosts;
use crate::observe::standby_wal_end::StandbyWalEnd;
use crate::observe::stuck_writes::StuckWrites;
use crate::observe::wal_padding::KnownPadding;
use crate::observe::wal_timeline::timeline_of;
use crate::observe::without_login::WalEndSearch;
use crate::server::control_data::{major_version, starts_in_recovery};
use crate::server::known_wal_end::WalEnd;
use crate::server::reported_consumers;
use crate::server::session::Session;
use crate::server::standby_names::Moment;
use crate::server::{Postgres, accept};
use crate::sql::kept_changes::copy_of;
use crate::sql::replication::{self, Replication};
use crate::sql::{pending_restart, queries, refusal};
use parking_lot::Mutex;
use pgherd_clock::boottime;
use pgherd_log_once::{Change, LogOnce};
use pgherd_postmaster::{Alive, PidFileStatus, Postmaster, alive};
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{
    ControlData, DataDirectory, Error, PostgresState, Result, ResultExt, RunningServer, Server,
    Timeline, err,
};
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio_postgres::SimpleQueryRow;
use tokio_postgres::error::SqlState;

/// The limit for `postgres.log` in the state directory. With a log collector PostgreSQL writes to
/// it only before the collector starts and after it has exited.
const LOG_LIMIT_BYTES: u64 = 32 << 20;

/// How often one observation reconnects after its connection was closed.
const RECONNECTS_MAX: u32 = 2;

/// The observed state, and the postmaster that it belongs to.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The state of the data directory and the server.
    pub state: PostgresState,
    /// The running postmaster.
    pub postmaster: Option<Postmaster>,
}

/// Observes one server, and keeps what only observations need from one to the next.
///
/// The monitor and the operator share one observer. The operator observes during and after its
/// operations, and must not wait for an observation of the monitor, so observations may overlap.
#[derive(Debug)]
pub struct Observer {
    server: Arc<Postgres>,
    replies: Mutex<Replies>,
    stuck_writes: StuckWrites,
    checkpointer: BusyCheckpointer,
    activity: Activity,
    crashes: Crashes,
    exhaustion: Exhaustion,
    replay_past_fork: ReplayPastFork,
    replay_stall: ReplayStall,
    receiver: KnownReceiver,
    replayed_timeline: ReplayedTimeline,
    streamed_timeline: StreamedTimeline,
    history: KnownHistory,
    wal_padding: KnownPadding,
    standby_wal_end: StandbyWalEnd,
    source_hosts: SourceHosts,
    wal_end_search: WalEndSearch,
    settings_saver: SettingsSaver,
    path_saver: Mutex<PathSaver>,
    /// PostgreSQL rejects pgherd's connections.
    refusal: LogOnce<Error>,
    /// PostgreSQL has paused replay because a parameter is too low.
    replay_pause: LogOnce<Error>,
    /// This standby receives no WAL.
    stream_problem: LogOnce<Error>,
}

impl Observer {
    pub fn new(server: Arc<Postgres>) -> Self {
        Self {
            server,
            replies: Mutex::default(),
            stuck_writes: StuckWrites::default(),
            checkpointer: BusyCheckpointer::default(),
            activity: Activity::default(),
            crashes: Crashes::default(),
            exhaustion: Exhaustion::default(),
            replay_past_fork: ReplayPastFork::default(),
            replay_stall: ReplayStall::default(),
            receiver: KnownReceiver::default(),
            replayed_timeline: ReplayedTimeline::default(),
            streamed_timeline: StreamedTimeline::default(),
            history: KnownHistory::default(),
            wal_padding: KnownPadding::default(),
            standby_wal_end: StandbyWalEnd::default(),
            source_hosts: SourceHosts::default(),
            wal_end_search: WalEndSearch::default(),
            settings_saver: SettingsSaver::default(),
            path_saver: Mutex::default(),
            refusal: LogOnce::default(),
            replay_pause: LogOnce::default(),
            stream_problem: LogOnce::default(),
        }
    }

    pub fn server(&self) -> &Arc<Postgres> {
        &self.server
    }

    /// Observes everything once. Each query has its deadline (`server/session.rs`), and files are
    /// read on other threads.
    pub async fn observe(&self) -> Observation {
        let server = &self.server;
        let now = pgherd_clock::now();
        self.path_saver.lock().save_if_due(server);
        let (found, data, state) = match processes(server).await {
            Alive::Postmaster(postmaster)
                if postmaster.accepts_clients()
                    && !server.runs_pg_upgrade.load(Ordering::Relaxed) =>
            {
                self.observe_server_and_data(postmaster).await
            }
            found => observe_data(server, found).await,
        };
        let postmaster = match found {
            Alive::Postmaster(postmaster) => Some(postmaster),
            _ => None,
        };
        let mut state = match (state, postmaster) {
            (Server::Starting, Some(postmaster)) => warm_standby::observe(server, postmaster)
                .await
                .map_or(Server::Starting, Server::WarmStandby),
            (state, _) => state,
        };
        if let Server::WarmStandby(standby) = &mut state {
            stream_failure::explain(server, &self.stream_problem, standby).await;
        }
        let data = if state == Server::Stopped {
            with_known_wal_end(server, data)
        } else {
            data
        };
        let start_trouble = if state == Server::Starting {
            stream_failure::explain_start(server).await
        } else {
            None
        };
        let source = server.dynamic().settings.standby_cluster.clone();
        let responsive_sources = (self.source_hosts).responsive(source.as_ref(), &state, now.mono);
        let wal_padding = self.wal_padding.find(server, &data, &state).await;
        let crashed_with_local_commits = local_commits::after_crash(server, &data, &state).await;
        let active_at = self
            .activity
            .observe(server, postmaster, &data, &state)
            .await;
        self.crashes.observed(server, postmaster).await;
        self.exhaustion.observed(&state, &server.conditions);
        clear_obsolete_conditions(server, &data, &state);
        server
            .failing_slots
            .observed(&state, &server.dynamic().settings, &server.conditions);
        let progress = server.progress_with_wal().await;
        let (observed_at, wall) = (now.mono, now.wall);
        Observation {
            state: PostgresState {
                wal_padding,
                crashed_with_local_commits,
                active_at,
                observed_at,
                wall,
                data,
                server: state,
                progress,
                start_trouble,
                responsive_sources,
            },
            postmaster,
        }
    }

    /// Queries a running server while `pg_controldata` runs, because a leader race waits for both.
    async fn observe_server_and_data(
        &self,
        postmaster: Postmaster,
    ) -> (Alive, DataDirectory, Server) {
        let server = &self.server;
        let ((found, state), data) = tokio::join!(
            self.observe_server(postmaster),
            running_data_directory(server)
        );
        match found {
            Alive::Postmaster(postmaster) if postmaster.accepts_clients() => {
                let mut state = match state {
                    Server::Refusing(refusing) => Server::Refusing(
                        without_login::complete(
                            server,
                            &self.wal_end_search,
                            &self.history,
                            postmaster,
                            &data,
                            refusing,
                        )
                        .await,
                    ),
                    other => other,
                };
                if let (Server::Running(standby), DataDirectory::Present(control)) =
                    (&mut state, &data)
                    && standby.in_recovery
                {
                    let started = (postmaster.pid, postmaster.start_ticks);
                    (self
                        .replay_past_fork
                        .correct(server, started, control, standby))
                    .await;
                }
                (found, data, state)
            }
            // The server has stopped or begun to stop meanwhile, so the control data is stale.
            found => observe_data(server, found).await,
        }
    }

    async fn observe_server(&self, postmaster: Postmaster) -> (Alive, Server) {
        let server = &self.server;
        if let Some(standby) = catalog_lock::unchanged(server, postmaster).await {
            return (Alive::Postmaster(postmaster), Server::WarmStandby(standby));
        }
        let mut result = self.query(postmaster).await;
        // After the crash of a backend, the postmaster closes the open connection and those that it
        // accepted before it noticed the crash. Only a later one reports the recovery.
        for _ in 0..RECONNECTS_MAX {
            if matches!(result, Err(SqlError::Unreachable(_))) {
                result = self.query(postmaster).await;
            }
        }
        let error = match result {
            Ok(running) => {
                server.findings.catalog_lock.set(None);
                self.log_refusal(running.refuses.as_ref());
                return (Alive::Postmaster(postmaster), Server::Running(running));
            }
            Err(error) => error,
        };
        if let Some(standby) = catalog_lock::detect(server, postmaster, &error).await {
            return (Alive::Postmaster(postmaster), Server::WarmStandby(standby));
        }
        if (error.is_timeout() || error.has_code(&SqlState::TOO_MANY_CONNECTIONS))
            && let Some(primary) = catalog_lock::blocked_primary(server, postmaster).await
        {
            self.log_refusal(primary.refuses.as_ref());
            return (Alive::Postmaster(postmaster), Server::Refusing(primary));
        }
        // PostgreSQL may have died or begun to stop meanwhile.
        let found = processes(server).await;
        let state = match &found {
            Alive::Postmaster(postmaster) => state_after_error(*postmaster, &error),
            other => without_postmaster(other),
        };
        // A timeout means that the server hangs. An error is a response, from this server or
        // from another process at its address.
        let was_refused = matches!(state, Server::Unresponsive(_)) && !error.is_timeout();
        if was_refused && accept::responds(&server.options.data_dir).await {
            let refuses = refusal::message(&error, &server.current());
            if !server.findings.is_private.load(Ordering::Relaxed) {
                self.log_refusal(Some(&refuses));
            }
            // The error may concern only the monitoring query.
            let is_broken = refusal::is_system_error(&error)
                && queries::open_new(server)
                    .await
                    .is_err_and(|e| refusal::is_system_error(&e));
            let refusing = Server::Refusing(RunningServer {
                is_broken,
                refuses: Some(refuses),
                ..RunningServer::default()
            });
            return (found, refusing);
        }
        (found, state)
    }

    /// Queries a running server and supplements the result with state that pgherd tracks itself.
    async fn query(&self, postmaster: Postmaster) -> Result<RunningServer, SqlError> {
        let server = &self.server;
        let started = (postmaster.pid, postmaster.start_ticks);
        let (session, login_error) = connection(server, started).await?;
        let version = major_version(&server.options.data_dir).unwrap_or(0);
        let at_start = server.standby_names.moment();
        let controlled = server.config().controlled;
        let monitor = async || match queries::monitoring_row(&session, version, &controlled).await {
            // The query fails if PostgreSQL is promoted in the middle of it. The second attempt
            // sees a primary.
            Err(error @ SqlError::Server { .. }) if !error.has_code(&SqlState::QUERY_CANCELED) => {
                queries::monitoring_row(&session, version, &controlled).await
            }
            other => other,
        };
        let (row, replication) = tokio::join!(monitor(), self.replication_if_needed(started));
        if row.as_ref().is_err_and(SqlError::is_timeout) {
            server.monitoring.forget();
        }
        let row = row?;
        self.settings_saver
            .save_once(server, started, &session)
            .await;
        let unreadable =
            || SqlError::Unreachable(err!("could not parse the result of the monitoring query"));
        let mut running = running(&row).ok_or_else(unreadable)?;
        server
            .findings
            .last_replayed
            .set(postmaster, running.replayed);
        running.is_broken = login_error.as_ref().is_some_and(refusal::is_system_error);
        running.refuses = login_error.map(|error| refusal::message(&error, &server.current()));
        running.stuck_write = self.stuck_writes.observe(writes(&row), boottime());
        for slot in &mut running.slots {
            slot.managed = server.managed_slots.has(&slot.name);
            slot.stops_consumer = reported_consumers::stops_consumer(server, slot);
            let mut copies = running.retention.temporary_slots.iter();
            slot.has_kept_copy = copies.any(|it| it.name == copy_of(&slot.name));
        }
        if server.directives.slot_limit.lock().is_some() {
            running.retention.user_limit = None;
        }
        running.slots_gone = server
            .managed_slots
            .missing_in(running.slots.iter().map(|slot| slot.name.as_str()));
        running.sync.flag =
            sync_flag::observe(server, &session, at_start, &running.sync.names).await;
        self.complete_sync(&mut running, &row, at_start);
        running.sync.checkpointer_is_busy = self.checkpointer.observe(server, &row);
        lost_standbys::disconnect(server, &running.walsenders).await;
        running.sync.local_commits = local_commits::of_running(&session).await?;
        let settings = objects(row.get("settings"));
        running.pending_restart_reason = pending_restart::reasons(&settings, &controlled);
        running.replication_limits = replication_limits(&settings);
        running.pending_restart = !running.pending_restart_reason.is_empty();
        running.refuses_restart = match server.refuses_next_start() {
            None => start_limits::refusal(&session, &running).await,
            refused => refused,
        };
        running.recovery_parameters_outdated =
            recovery_parameters::are_outdated(server, &running, row.get("recovery_parameters"))
                .await;
        running.replay_held_up = hot_standby::pause_reason(server, &running, &settings).await;
        if let Change::New(cause) = self.replay_pause.update(running.replay_held_up.as_ref()) {
            log::warn!("{cause}");
        }
        self.receiver.remember(
            running.in_recovery,
            row.get("receiver").and_then(|pid| pid.parse().ok()),
        );
        stream_failure::explain(server, &self.stream_problem, &mut running).await;
        if let Some(timeline) = running.timeline {
            self.streamed_timeline.set(started, timeline);
        } else if let Some(timeline) = self.streamed_timeline.of(started) {
            let (dir, replayed) = (server.options.data_dir.clone(), running.replayed);
            let applies = spawn_blocking(move || is_replaying(&dir, timeline, replayed)).await;
            running.timeline = applies.unwrap_or(false).then_some(timeline);
        }
        if running.in_recovery && running.timeline.is_none() {
            let backend = row.get("backend").and_then(|pid| pid.parse().ok());
            let position = ReplayPosition {
                postmaster: started,
                backend: backend.ok_or_else(unreadable)?,
                replayed: running.replayed,
            };
            let known = &self.replayed_timeline;
            running.timeline =
                standby_timeline(server, &running, (known, position), replication).await;
        } else {
            self.replayed_timeline.set(None);
        }
        let received_nothing = running.in_recovery && running.received.is_zero();
        if received_nothing
            && let Some(timeline) = running.timeline
            && let Some((timeline, end)) = self
                .standby_wal_end
                .find(server, postmaster, timeline, running.replayed)
                .await
        {
            (running.timeline, running.received) = (Some(timeline), end);
        }
        running.replay_stall = self.replay_stall.cause(&session, &running).await;
        let receives_wal = running.streaming && running.latest_end.is_some();
        let is_disconnected_from_remote =
            running.in_recovery && !receives_wal && server.config().standby_cluster.is_some();
        if is_disconnected_from_remote && let Some(timeline) = running.timeline {
            let server = server.clone();
            let fork =
                spawn_blocking(move || timeline_files::fork(&server.options.data_dir, timeline));
            running.forked_at = fork.await.unwrap_or_default();
        }
        if let (false, Some(timeline)) = (running.in_recovery, running.timeline) {
            running.history = (self.history).of(&server.options.data_dir, (started, timeline));
            running.standby_clusters = server.findings.standby_clusters.lock().clone();
        }
        if running.in_recovery {
            running.cache_warmth = *server.findings.cache_warmth.lock();
            running.used_timeline = *server.findings.used_timeline.lock();
        }
        Ok(running)
    }

    /// Adds the synchronous replication state that pgherd tracks: the effective names, whether
    /// pgherd has set them, and when each standby last replied.
    fn complete_sync(&self, running: &mut RunningServer, row: &SimpleQueryRow, at_start: Moment) {
        let server = &self.server;
        let sync = &mut running.sync;
        sync.names = server.standby_names.in_force(at_start, &sync.names);
        sync.managed = server.own_standby_names(running.in_recovery).is_some();
        sync.user_names = server.users_standby_names(running.in_recovery);
        let senders = objects(row.get("walsenders"));
        let reply = |sender: &Value| {
            Some((
                pid(&sender["pid"])?,
                sender["replied"].as_str().map(str::to_owned),
            ))
        };
        let mut replies = self.replies.lock();
        let ages_ms = replies.observe(senders.iter().filter_map(reply), pgherd_clock::boottime());
        for sender in &mut running.walsenders {
            sender.replied_ms_ago = ages_ms.get(&sender.pid).copied();
        }
    }

    /// A standby without a WAL receiver reports its timeline only through a replication connection.
    /// If the receiver is known to have exited and no timeline is known, pgherd
    /// opens that connection during the monitoring query, because a leader race waits for both.
    async fn replication_if_needed(
        &self,
        postmaster: (i32, u64),
    ) -> Option<Result<Replication, SqlError>> {
        let server = &self.server;
        if self.receiver.is_lost()
            && self.replayed_timeline.is_empty()
            && self.streamed_timeline.of(postmaster).is_none()
        {
            Some(replication::open(server).await)
        } else {
            None
        }
    }

    fn log_refusal(&self, refuses: Option<&Error>) {
        match self.refusal.update(refuses) {
            Change::New(refuses) => log::error!("{refuses}"),
            Change::Resolved => log::info!("PostgreSQL accepts pgherd's connections again"),
            Change::Unchanged => {}
        }
    }
}

/// Clears the conditions whose checks do not run in this state.
fn clear_obsolete_conditions(server: &Postgres, data: &DataDirectory, state: &Server) {
    let standby = match state {
        Server::Unresponsive(_) => return,
        Server::WarmStandby(it) => Some(it),
        Server::Running(it) | Server::Refusing(it) if it.in_recovery => Some(it),
        _ => None,
    };
    if standby.is_none_or(|it| it.upstream.is_none()) {
        server
            .conditions
            .clear(&FILE_NOT_WRITTEN, stream_failure::PASSWORD_FILE);
        server.conditions.clear(&PGPASS_NOT_WRITTEN, "");
        server
            .conditions
            .clear(&RECOVERY_PARAMETERS_NOT_APPLIED, "");
    }
    if standby.is_none_or(|it| !it.received.is_zero()) {
        server.conditions.clear(&WAL_END_UNKNOWN, "standby");
    }
    let was_primary =
        matches!(data, DataDirectory::Present(it) if !it.standby_signal && !it.rewind_interrupted);
    if *state != Server::Stopped || !was_primary {
        server.conditions.clear(&WAL_END_UNKNOWN, "primary");
    }
}

/// Reads the control data of a server that accepts no clients. It must not be older than `found`,
/// so it is read afterwards.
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
        wal_extent: None,
        ..control.clone()
    };
    server.findings.wal_end.get(&control, boottime()).is_none()
}

/// Finds the end of WAL of a stopped server for the next observation. Blocks the thread and may
/// take long.
pub fn find_wal_end(server: &Postgres, control: &ControlData) {
    let control = ControlData {
        wal_end: None,
        wal_extent: None,
        ..control.clone()
    };
    let end = wal_end::wal_end(&server.options, &control).and_then(|end| {
        let extent = wal_end::wal_extent(&server.options, &control, end)?;
        Ok(WalEnd { end, extent })
    });
    let result = end
        .as_ref()
        .context("could not determine the end of WAL on this former primary");
    server
        .conditions
        .record(&WAL_END_UNKNOWN, "primary", result);
    server.findings.wal_end.set(control, end.ok(), boottime());
}

fn with_known_wal_end(server: &Postgres, data: DataDirectory) -> DataDirectory {
    match data {
        DataDirectory::Present(control) if !control.standby_signal => {
            let known = server.findings.wal_end.get(&control, boottime()).flatten();
            DataDirectory::Present(ControlData {
                wal_end: known.map(|known| known.end),
                wal_extent: known.map(|known| known.extent),
                ..control
            })
        }
        other => other,
    }
}

async fn data_directory(server: &Arc<Postgres>) -> DataDirectory {
    let server = server.clone();
    or_unusable(spawn_blocking(move || read_data_directory(&server)).await)
}

/// The same for a running server, where a standby may have queued a placeholder history file for
/// archiving in the meantime.
async fn running_data_directory(server: &Arc<Postgres>) -> DataDirectory {
    let server = server.clone();
    let read = move || {
        let data_dir = &server.options.data_dir;
        if starts_in_recovery(data_dir)
            && let Err(e) = timeline_files::leave_out_of_archive(data_dir)
        {
            log::debug!("could not exclude placeholder history files from archiving: {e}");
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

fn or_unusable(observed: Result<DataDirectory>) -> DataDirectory {
    observed
        .unwrap_or_else(|e| DataDirectory::Unusable(err!("could not read the data directory: {e}")))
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
    if server.data_copy.is_recovering.load(Ordering::SeqCst) {
        return Alive::Nothing;
    }
    let server = server.clone();
    let find = move || {
        let failure = server.state.trim_log(LOG_LIMIT_BYTES).err();
        server.conditions.set(&FILE_NOT_WRITTEN, "log", failure);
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

/// The state of a server whose postmaster is alive, but whose query failed with this error.
fn state_after_error(postmaster: Postmaster, error: &SqlError) -> Server {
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
    if error.is_timeout() && catalog_lock::has_waiting_login(postmaster) {
        return Server::Unresponsive(err!("logins wait for a lock on a system catalog: {error}"));
    }
    Server::Unresponsive(Error::from(error))
}

/// The monitoring connection, and the reason if PostgreSQL refuses new connections. In that case
/// the old connection is used as long as it works.
async fn connection(
    server: &Postgres,
    postmaster: (i32, u64),
) -> Result<(Session, Option<SqlError>), SqlError> {
    let Some(kept) = server.monitoring.connection_to(postmaster) else {
        let session = queries::open_new(server).await?;
        return Ok((server.monitoring.keep(postmaster, session), None));
    };
    let tried = if kept.needs_reconnect() {
        queries::open_new(server).await.map(Some)
    } else {
        accept::probe(server).await.map(|()| None)
    };
    match tried {
        Ok(Some(session)) => Ok((server.monitoring.keep(postmaster, session), None)),
        Ok(None) => Ok((kept.session, None)),
        Err(error) => {
            let was_refused = !error.is_timeout() && !error.is_cannot_connect_now();
            if was_refused && accept::responds(&server.options.data_dir).await {
                return Ok((kept.session, Some(error)));
            }
            Err(error)
        }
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
    (known, at): (&ReplayedTimeline, ReplayPosition),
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
    if let Some(timeline) = known.at(at) {
        return Some(timeline);
    }
    let replayed = async {
        let connection = match connected {
            Some(connection) => connection?,
            None => replication::open(server).await?,
        };
        connection.replayed_timeline().await
    };
    match replayed.await {
        Ok(timeline) => {
            let timeline = timeline.filter(|timeline| *timeline > 0).map(Timeline);
            known.set(timeline.map(|timeline| (at, timeline)));
            timeline
        }
        Err(e) => {
            // The server may be shutting down, and pg_hba.conf need not admit this connection.
            log::debug!(
                "could not query the replayed timeline: {e}; reading the WAL files instead"
            );
            by_files().await
        }
    }
}

/// The values in effect, which differ from the configured ones until a restart.
fn replication_limits(settings: &[Value]) -> Option<pgherd_types::ReplicationLimits> {
    let current = |name: &str| {
        let setting = settings.iter().find(|setting| setting["name"] == name)?;
        setting["now"].as_str()?.parse().ok()
    };
    Some(pgherd_types::ReplicationLimits {
        senders: current("max_wal_senders")?,
        slots: current("max_replication_slots")?,
    })
}
