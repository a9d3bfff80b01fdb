//! Applies a configuration: writes the files, and has PostgreSQL validate and reload them.

use crate::config_files::access_files::{self, Replaced};
use crate::config_files::{Recovery, Written, write_in_place};
use crate::process::error::{Outcome, Tried};
use crate::server::control_data::is_incomplete;
use crate::server::redaction::without_token;
use crate::server::session::Session;
use crate::server::{Postgres, control_data};
use crate::sql::queries;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_postmaster::find_postmaster;
use pgherd_process::task::spawn_blocking;
use pgherd_types::{log_error, log_warning};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// PostgreSQL reloads within milliseconds. pgherd waits for it only so that the next observation
/// shows the new values.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);
const RELOAD_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// When a running server must reload its files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reload {
    /// If a file has changed.
    IfChanged,
    /// Always.
    Always,
}

/// Applies a dynamic configuration: writes the files if there is a data directory, and makes a
/// running server reload them if they changed. Returns true after a reload.
pub async fn apply_dynamic(server: &Arc<Postgres>, dynamic: Arc<DynamicConfig>) -> Outcome<bool> {
    server.take_dynamic(dynamic);
    reload_and_reconnect(server, Reload::IfChanged).await
}

/// Writes the files and makes a running server reload them, whether they changed or not. Returns
/// true after a reload.
pub async fn reload_config(server: &Arc<Postgres>) -> Outcome<bool> {
    reload_and_reconnect(server, Reload::Always).await
}

/// The user's changes may make PostgreSQL reject pgherd's connections, which only a new monitoring
/// connection reveals.
async fn reload_and_reconnect(server: &Arc<Postgres>, when: Reload) -> Outcome<bool> {
    let is_reloaded = rewrite_in_background(server, when).await?;
    if is_reloaded {
        server.monitoring.mark_outdated();
    }
    server.findings.check_requested.notify_one();
    server.findings.reloads.fetch_add(1, Ordering::Relaxed);
    Ok(is_reloaded)
}

/// Writes the files on a thread that may block on disk I/O.
pub async fn rewrite_in_background(server: &Arc<Postgres>, when: Reload) -> Outcome<bool> {
    let (server, runtime) = (server.clone(), Handle::current());
    let work = move || runtime.block_on(rewrite(&server, Recovery::Keep, when));
    spawn_blocking(work)
        .await
        .tried(|| "write the configuration".to_owned())?
}

/// Writes the files if there is a data directory, and makes a running server reload them. Returns
/// true after a reload. Blocks on disk I/O.
pub(crate) async fn rewrite(
    server: &Postgres,
    recovery: Recovery<'_>,
    when: Reload,
) -> Outcome<bool> {
    let options = &server.options;
    let has_data =
        control_data::major_version(&options.data_dir).is_some() && !is_incomplete(options)?;
    if !has_data || server.is_left_alone() {
        return Ok(false);
    }
    let Written { changed, replaced } = write_in_place(server, recovery)?;
    let must_reload = changed || when == Reload::Always;
    if !must_reload || find_postmaster(&server.options.data_dir).is_none() {
        return Ok(false);
    }
    let monitoring = queries::monitoring_session(server).await;
    let is_monitoring = monitoring.is_some();
    let session = match monitoring {
        Some(session) => Ok(session),
        None => queries::open(server).await,
    };
    match session {
        Ok(session) => {
            check_access(server, &session, &replaced).await?;
            let has_reloaded = reload_and_wait(server, &session).await;
            // During a promotion or a change of the synchronous standbys, clients would wait for a
            // new connection.
            let keeps_connection = is_monitoring && has_reloaded;
            if !keeps_connection || !replaced.is_empty() {
                server.monitoring.mark_outdated();
            }
        }
        Err(e) => {
            log::info!(
                "could not connect to PostgreSQL to validate the new configuration: {e}; \
                 reloading anyway"
            );
            server.reload();
        }
    }
    Ok(true)
}

/// Writes the files and makes a running server reload them, but does not wait until it has done so.
/// Blocks on disk I/O.
pub(crate) async fn rewrite_without_waiting(
    server: &Postgres,
    recovery: Recovery<'_>,
    session: &Session,
) -> Outcome<()> {
    if server.is_left_alone() {
        return Ok(());
    }
    let written = write_in_place(server, recovery)?;
    check_access(server, session, &written.replaced).await?;
    server.reload();
    if !written.replaced.is_empty() {
        server.monitoring.mark_outdated();
    }
    Ok(())
}

/// Restores the last valid authentication file before the reload, if the server finds an error in
/// the new one.
async fn check_access(server: &Postgres, session: &Session, replaced: &[Replaced]) -> Outcome<()> {
    for replaced in replaced {
        let config_errors =
            match queries::config_errors(session, replaced.file, &replaced.path).await {
                Ok(config_errors) => config_errors,
                Err(e) => {
                    log_warning!(
                        "could not validate {}: {e}",
                        replaced.path.display(),
                        hint = "check the file manually"
                    );
                    continue;
                }
            };
        let Some((place, first_error)) = config_errors.first() else {
            access_files::forget_refused(server, replaced.file);
            continue;
        };
        for (place, config_error) in &config_errors {
            log::error!("{place}: {}", without_token(config_error));
        }
        if !access_files::put_back(server, replaced, &format!("{place}: {first_error}"))? {
            log_error!(
                "no valid version of {} is available to restore",
                replaced.path.display(),
                hint = "correct the file before the next restart of PostgreSQL"
            );
        }
    }
    Ok(())
}

/// Reloads the configuration. Returns true once this session has read it. From then on every new
/// connection shows the new values, but other open ones may still show the old values.
async fn reload_and_wait(server: &Postgres, session: &Session) -> bool {
    let before = queries::config_load_time(session).await;
    server.reload();
    let started_at = Instant::now();
    while started_at.elapsed() < RELOAD_TIMEOUT {
        let now = queries::config_load_time(session).await;
        if now.is_err() || now != before {
            return now.is_ok() && before.is_ok();
        }
        tokio::time::sleep(RELOAD_POLL_INTERVAL).await;
    }
    false
}
