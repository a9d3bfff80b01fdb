//! Finds problems of a running server before a role change, a restart or a wraparound exposes them.
//!
//! The check reads catalogs and files. It attempts no connection or statement that is expected to
//! fail, because PostgreSQL would log each attempt. In doubt it reports nothing.

mod access_rules;
mod certificates;
mod checkpoints;
mod passwords;
mod plugins;
mod standby_feedback;
mod wraparound;

use crate::conditions::{
    ARCHIVE_COMMAND_FAILING, CERTIFICATE_EXPIRING, CHECKPOINT_FAILING, FILE_INVALID,
    OUTPUT_PLUGIN_UNAVAILABLE, PASSWORD_EXPIRING, PASSWORD_INVALID, REPLICATION_NOT_ALLOWED,
    SETTING_OVERRIDDEN, STANDBY_FEEDBACK_FORCED, WRAPAROUND_APPROACHING, WRAPAROUND_IMMINENT,
};
use crate::config_files::{cache_file, overrides};
use crate::server::Postgres;
use crate::server::control_data::has_signal_file;
use crate::server::server_log::LogPosition;
use crate::server::session::{self, Session};
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::ServerConfig;
use crate::sql::queries;
use crate::sql::server_facts::{self, ServerFacts};
use parking_lot::Mutex;
use pgherd_conditions::{Finding, Kind};
use pgherd_dynamic_config::DynamicConfig;
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{PostgresState, RunningServer, Server, err};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Confirms a new problem before the delay of its condition ends.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(4);
/// Keeps the check out of the way of a start, a promotion or a series of reloads.
const SETTLING_TIME: Duration = Duration::from_secs(2);

static KINDS: [&Kind; 12] = [
    &ARCHIVE_COMMAND_FAILING,
    &CERTIFICATE_EXPIRING,
    &CHECKPOINT_FAILING,
    &FILE_INVALID,
    &OUTPUT_PLUGIN_UNAVAILABLE,
    &PASSWORD_EXPIRING,
    &PASSWORD_INVALID,
    &REPLICATION_NOT_ALLOWED,
    &SETTING_OVERRIDDEN,
    &STANDBY_FEEDBACK_FORCED,
    &WRAPAROUND_APPROACHING,
    &WRAPAROUND_IMMINENT,
];

/// Checks the server in the background: periodically, and after a reload or a role change.
#[derive(Debug, Default)]
pub struct ServerCheck {
    task: Option<(JoinHandle<()>, watch::Sender<Replication>)>,
}

/// The part of an observation on which the check depends.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Replication {
    in_recovery: bool,
    is_replaying_stream: bool,
    upstream_host: Option<String>,
}

impl Replication {
    fn of(running: &RunningServer) -> Self {
        Self {
            in_recovery: running.in_recovery,
            is_replaying_stream: running.streaming
                && !running.replay_paused
                && !running.delays_replay,
            upstream_host: running.upstream.as_ref().map(|(host, _)| host.clone()),
        }
    }
}

impl ServerCheck {
    /// Call this after each observation.
    pub fn observed(&mut self, server: &Arc<Postgres>, state: &PostgresState) {
        match (&state.server, &self.task) {
            (Server::Running(running), Some((_, sender))) => {
                let replication = Replication::of(running);
                if sender.send_replace(replication.clone()) != replication {
                    server.findings.check_requested.notify_one();
                }
            }
            (Server::Running(running), None) => {
                let (sender, receiver) = watch::channel(Replication::of(running));
                self.task = Some((tokio::spawn(run(server.clone(), receiver)), sender));
            }
            (Server::Unresponsive(_), _) => {}
            _ => {
                self.stop();
                record(server, &[]);
            }
        }
    }

    fn stop(&mut self) {
        if let Some((task, _)) = self.task.take() {
            task.abort();
        }
    }
}

impl Drop for ServerCheck {
    fn drop(&mut self) {
        self.stop();
    }
}

fn record(server: &Postgres, found: &[Finding]) {
    server
        .conditions
        .replace(&|it| KINDS.contains(&it.kind), found);
}

async fn run(server: Arc<Postgres>, replication: watch::Receiver<Replication>) {
    let requested = &server.findings.check_requested;
    let (mut known, mut parameter_files) = (Vec::new(), ParameterFiles::default());
    let (mut reloads, history) = (0, Arc::default());
    loop {
        sleep(SETTLING_TIME).await;
        // This check also serves a request that is already pending.
        let _ = timeout(Duration::ZERO, requested.notified()).await;
        let replication = replication.borrow().clone();
        // A reload that finds a syntax error does not change `pg_conf_load_time()`.
        let count = server.findings.reloads.load(Ordering::Relaxed);
        if std::mem::replace(&mut reloads, count) != count {
            parameter_files.loaded_at.clear();
        }
        let mut interval = CHECK_INTERVAL;
        let inputs = Inputs {
            options: server.current(),
            dynamic: server.dynamic(),
            config: server.config(),
            archive_is_suspended: server.archive_is_suspended(),
            needs_standby_feedback: server.needs_standby_feedback(&server.config()),
            agent: Some(server.clone()),
            history: Arc::clone(&history),
        };
        match check(inputs, replication, &mut parameter_files).await {
            Ok(problems) => {
                record(&server, &problems);
                if problems.iter().any(|it| !known.contains(it)) {
                    interval = CONFIRMATION_INTERVAL;
                }
                known = problems;
            }
            Err(e) => log::debug!("could not check the server's configuration: {e}"),
        }
        let _ = timeout(interval, requested.notified()).await;
    }
}

/// Read once per reload, because PostgreSQL logs each missing `include_if_exists` file every time.
#[derive(Default)]
struct ParameterFiles {
    loaded_at: String,
    errors: Vec<(String, String)>,
    preloaded_libraries: String,
}

/// The configuration of the server that is checked.
struct Inputs {
    options: Arc<PostgresOptions>,
    dynamic: Arc<DynamicConfig>,
    config: ServerConfig,
    archive_is_suspended: bool,
    needs_standby_feedback: bool,
    /// `None` outside the agent.
    agent: Option<Arc<Postgres>>,
    history: Arc<Mutex<History>>,
}

/// What the blocking part of one check leaves for the next.
#[derive(Default)]
struct History {
    checkpoints: checkpoints::Checkpoints,
    tls_files: certificates::LoadedFiles,
}

/// Runs the agent's check in another process, which needs no running agent.
pub async fn check_server(options: PostgresOptions) -> Result<Vec<Finding>, SqlError> {
    let inputs = Inputs {
        dynamic: Arc::new(cache_file::dynamic(&options)),
        config: cache_file::cached_config(&options),
        // Only the agent knows. `doctor` has a more detailed check of the archiver.
        archive_is_suspended: true,
        needs_standby_feedback: false,
        agent: None,
        history: Arc::default(),
        options: Arc::new(options),
    };
    let replication = Replication {
        in_recovery: has_signal_file(&inputs.options.data_dir),
        is_replaying_stream: false,
        upstream_host: None,
    };
    check(inputs, replication, &mut ParameterFiles::default()).await
}

async fn check(
    server: Inputs,
    replication: Replication,
    parameters: &mut ParameterFiles,
) -> Result<Vec<Finding>, SqlError> {
    let options = &server.options;
    let address = session::address(options, &server.config, options.use_unix_socket);
    // Not the monitoring connection: reading `pg_file_settings` changes a session's `pending_restart`.
    let session = Session::open(options, &address, session::STATEMENT_TIMEOUT).await?;
    let rewind = options.rewind.as_ref().unwrap_or(&options.superuser);
    let roles = [&options.superuser, &options.replication, rewind].map(|it| options.user_of(it));
    let facts = server_facts::read(&session, &roles).await?;
    let mut problems = wraparound::check(&session).await?;
    if let Some(facts) = &facts {
        if parameters.loaded_at != facts.loaded_at {
            parameters.errors = queries::refused_settings(&session).await?;
            parameters.preloaded_libraries = queries::preloaded_libraries(&session).await?;
            parameters.loaded_at.clone_from(&facts.loaded_at);
        }
        problems.extend(parameters.errors.iter().map(|(place, error)| {
            let text = err!("PostgreSQL rejected {place}: {error}");
            Finding::new(&FILE_INVALID, place, text)
        }));
    }
    drop(session);
    let preloaded = parameters.preloaded_libraries.clone();
    let evaluated =
        spawn_blocking(move || evaluate(&server, &replication, facts.as_ref(), &preloaded));
    problems.extend(evaluated.await.unwrap_or_default());
    Ok(problems)
}

/// Blocks on disk I/O and password hashing.
fn evaluate(
    server: &Inputs,
    replication: &Replication,
    facts: Option<&ServerFacts>,
    preloaded_libraries: &str,
) -> Vec<Finding> {
    let mut problems = Vec::from_iter(standby_feedback::check(server, replication));
    problems.extend(overrides::check(
        &server.options,
        &server.config,
        &server.dynamic,
    ));
    let Some(facts) = facts else {
        return problems;
    };
    // The backup keeper reports on its own archiver.
    if facts.archiver_is_stuck && server.options.backup.is_none() && !server.archive_is_suspended {
        let text = err!("WAL archiving is failing");
        problems.push(Finding::new(&ARCHIVE_COMMAND_FAILING, "", text));
    }
    let history = &mut *server.history.lock();
    if let Some(log_end) = server.agent.as_deref().map(LogPosition::end) {
        let (checkpoint, in_recovery) = (&facts.checkpoint, replication.in_recovery);
        problems.extend(history.checkpoints.check(checkpoint, in_recovery, log_end));
    }
    problems.extend(certificates::check(server, facts, &mut history.tls_files));
    if !replication.in_recovery {
        problems.extend(passwords::expiring(server, facts));
    }
    problems.extend(plugins::check(server, replication, facts));
    problems.extend(plugins::preload_errors(server, preloaded_libraries, facts));
    problems.extend(access_rules::errors(facts));
    if let Some(rules) = access_rules::MemberRules::of(server, replication, facts) {
        // A primary without such a rule is a single node, or its standbys report the problem.
        if replication.in_recovery {
            problems.extend(rules.check_replication(server, replication));
        }
        // A standby that is behind may not know the current passwords.
        if !replication.in_recovery || replication.is_replaying_stream {
            problems.extend(passwords::check(server, &rules, facts));
        }
    }
    problems
}
