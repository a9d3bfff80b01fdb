//! Saves the parameters of the last running server, as reported by PostgreSQL. If PostgreSQL fails
//! to start with a new configuration, pgherd falls back to the saved values, because a member with
//! an outdated configuration is better than none.

use crate::conditions::FILE_NOT_WRITTEN;
use crate::config_files::{access_files, settings_trial};
use crate::process::error::{OperationError, Outcome};
use crate::server::Postgres;
use crate::server::session::Session;
use crate::settings::server_config::is_recovery_parameter;
use crate::sql::queries;
use parking_lot::Mutex;
use pgherd_process::task::spawn_blocking;
use pgherd_state_file::names;
use pgherd_types::{Error, Result, ResultExt, log_error};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

type Settings = BTreeMap<String, String>;

/// pgherd sets these parameters at every start.
const SET_BY_PGHERD: [&str; 7] = [
    "cluster_name",
    "config_file",
    "data_directory",
    "hba_file",
    "ident_file",
    "listen_addresses",
    "port",
];

/// Fragments of PostgreSQL's error messages about parameters that prevent startup. The trial start
/// does not detect all of these errors.
const SETTINGS_ERRORS: [&str; 12] = [
    "shared memory",
    "free replication state",
    "maximum number of prepared transactions",
    "too many replication slots",
    "exists, but",
    "semaphore",
    "huge page",
    "configuration file",
    "could not access file",
    "could not load",
    "must be less than",
    "requires",
];

fn file(server: &Postgres) -> PathBuf {
    server.state.path().join(names::WORKING_PARAMETERS)
}

/// The postmaster whose parameters were saved.
#[derive(Debug, Default)]
pub(crate) struct SettingsSaver(Mutex<Option<(i32, u64)>>);

impl SettingsSaver {
    /// Saves the parameters once per postmaster. After a failure, the next observation retries.
    pub async fn save_once(
        &self,
        server: &Arc<Postgres>,
        postmaster: (i32, u64),
        session: &Session,
    ) {
        let saved_for = || self.0.lock();
        if *saved_for() == Some(postmaster) {
            return;
        }
        // The query fails if PostgreSQL is shutting down.
        let Ok(settings) = queries::settings_of_the_start(session).await else {
            return;
        };
        let failure = save(server, settings)
            .await
            .context("could not save the parameters of the running server")
            .err();
        if failure.is_none() {
            *saved_for() = Some(postmaster);
        }
        server
            .conditions
            .set(&FILE_NOT_WRITTEN, "working parameters", failure);
    }
}

async fn save(server: &Arc<Postgres>, settings: BTreeMap<String, String>) -> Result<()> {
    let text = serde_json::Value::from_iter(settings).to_string();
    let server = server.clone();
    let written = spawn_blocking(move || match fs::read_to_string(file(&server)) {
        Ok(old) if old == text => Ok(()),
        _ => server.state.write(&file(&server), &text),
    });
    match written.await {
        Ok(written) => written.map_err(Error::from),
        Err(e) => Err(Error::new(e)),
    }
}

/// The saved parameters, for the command line, where they override every configuration file.
fn read(server: &Postgres) -> Option<Settings> {
    let mut settings: Settings =
        serde_json::from_str(&fs::read_to_string(file(server)).ok()?).ok()?;
    settings
        .retain(|name, _| !SET_BY_PGHERD.contains(&name.as_str()) && !is_recovery_parameter(name));
    Some(settings)
}

/// Starts a server with the current configuration, falling back to the saved parameters.
pub(crate) fn start(server: &Postgres, start: impl Fn(&Settings) -> Outcome<()>) -> Outcome<()> {
    // A configuration that is known to fail is not tried: with too much shared memory, the OOM
    // killer may hit other processes too.
    let refused = read(server).and_then(|_| server.still_refuses_next_start());
    let first = match refused {
        Some(cause) => Err(OperationError::Failed(cause)),
        None => start(&Settings::new()).inspect(|()| server.next_start.succeeded()),
    };
    first.or_else(|error| start_with_saved(server, error, start))
}

/// Called after a failed start. If `pg_hba.conf` has an error, the server is started with the last
/// valid version. If a parameter caused the failure, it is started with the saved values.
/// Otherwise, or if that fails too, the original error is returned.
fn start_with_saved(
    server: &Postgres,
    error: OperationError,
    start: impl Fn(&Settings) -> Outcome<()>,
) -> Outcome<()> {
    let OperationError::Failed(cause) = &error else {
        return Err(error);
    };
    if access_files::restore_after_failed_start(server, cause) {
        return start(&Settings::new());
    }
    let refused = settings_trial::refusal(server).unwrap_or_default();
    let output = cause.cause();
    let is_settings_error = |text: &str| SETTINGS_ERRORS.iter().any(|part| text.contains(part));
    let settings_are_to_blame = refused.is_some() || is_settings_error(&output);
    if !settings_are_to_blame {
        return Err(error);
    }
    let Some(saved) = read(server) else {
        return Err(error);
    };
    log::error!("could not start PostgreSQL with the current configuration: {cause}");
    match start(&saved) {
        Ok(()) => {
            let line = output.lines().rfind(|line| is_settings_error(line));
            let cause = refused.unwrap_or_else(|| line.unwrap_or_default().into());
            log_error!(
                "started PostgreSQL with the last working configuration, because it fails to start \
                 with the new one: {cause}",
                hint = "correct the configuration, then run pgherd restart"
            );
            server.next_start.refused_by_server(cause);
            // After a reload, PostgreSQL reports which of the new values are pending a restart.
            server.reload();
            Ok(())
        }
        Err(OperationError::Failed(_)) => Err(error),
        Err(other) => Err(other),
    }
}
