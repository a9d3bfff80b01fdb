//! Stops a running standby from receiving WAL, and verifies it. Another member may be promoted on
//! the strength of this result. If the standby acknowledged WAL to the old primary afterwards,
//! committed transactions could be lost.
//!
//! The absence of a WAL receiver is not sufficient. The startup process requests WAL receivers, and
//! it reloads the configuration late while replay is busy, paused or delayed. Until then it may
//! request another receiver with the old parameters. There are therefore three steps:
//!
//! 1. The startup process shows that it has loaded a configuration without an upstream
//!    (`server/settings_mark.rs`). From then on it requests no WAL receiver.
//! 2. The running WAL receiver is terminated.
//! 3. The postmaster may still have a pending request to start a WAL receiver. It handles that
//!    request before it accepts the second of two consecutive connections. If a receiver has
//!    started, it is terminated and this step is repeated.
//!
//! Replay is neither paused nor resumed. Paused replay delays the proof by up to a second. Replay
//! that waits for `restore_command` delays the proof until the wait ends, and
//! `ALTER SYSTEM SET application_name` prevents it. After 5 s the voter gives up without reporting
//! a position, and retries later.

use crate::config_files::reload::{self, Reload};
use crate::config_files::{self, Recovery};
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome, Tried};
use crate::server::Postgres;
use crate::server::accept::await_postmaster;
use crate::server::session::Session;
use crate::server::settings_mark::PARAMETER;
use crate::sql::queries;
use pgherd_postmaster::{ChildKind, Postmaster, child_kind, find_postmaster};
use pgherd_process::{PidFd, descendants};
use pgherd_types::{Error, bail, err};
use rustix::process::Signal;
use std::time::{Duration, Instant};

/// Timeout for the verification. A paused startup process reloads the configuration once a second.
const RECEIVER_STOP_TIMEOUT: Duration = Duration::from_secs(5);
const RECEIVER_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Succeeds only if no WAL receiver runs and none can be started any more.
pub(crate) async fn stop_receiving(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let dir = &server.options.data_dir;
    if config_files::auto_conf::sets(dir, PARAMETER) {
        return Err(unproven(&err!(
            "ALTER SYSTEM has set application_name, by which PostgreSQL shows that it has read its \
             settings; run ALTER SYSTEM RESET application_name"
        )));
    }
    let mark = server.config_writers.settings_mark.renew();
    let end = prove(server, &mark, control).await;
    let removed = remove_mark(server);
    end.and(removed).map_err(|cause| match cause {
        OperationError::Failed(cause) => unproven(&cause),
        other => other,
    })
}

fn unproven(cause: &Error) -> OperationError {
    OperationError::Failed(err!(
        "this standby may still receive WAL from its previous upstream",
        source = cause
    ))
}

async fn prove(server: &Postgres, mark: &str, control: &OperationControl) -> Outcome<()> {
    let no_upstream = Recovery::Standby(None);
    let session = match queries::reuse_or_open(server).await {
        Ok(session) => session,
        // PostgreSQL loads the new configuration regardless.
        Err(e) => {
            reload::rewrite(server, no_upstream, Reload::Always).await?;
            return Err(e).tried(reload_check_action);
        }
    };
    reload::rewrite_without_waiting(server, no_upstream, &session).await?;
    let deadline = Instant::now() + RECEIVER_STOP_TIMEOUT;
    await_startup_process(&session, mark, control, deadline).await?;
    let postmaster =
        find_postmaster(&server.options.data_dir).ok_or_else(|| err!("PostgreSQL has exited"))?;
    terminate_receivers(&postmaster, deadline)?;
    while Instant::now() < deadline {
        control.check_cancelled()?;
        await_postmaster(server).await?;
        require_no_upstream(&session).await?;
        let another_has_started = terminate_receivers(&postmaster, deadline)?;
        if !another_has_started {
            return Ok(());
        }
    }
    bail!(
        "the WAL receiver did not stop within {} s",
        RECEIVER_STOP_TIMEOUT.as_secs()
    )
}

fn reload_check_action() -> String {
    "check whether PostgreSQL has reloaded its configuration".to_owned()
}

/// Waits until the startup process has loaded the configuration with this mark.
async fn await_startup_process(
    session: &Session,
    mark: &str,
    control: &OperationControl,
    deadline: Instant,
) -> Outcome<()> {
    loop {
        control.check_cancelled()?;
        let startup = queries::startup_process(session)
            .await
            .tried(reload_check_action)?;
        if startup.application_name == mark {
            return Ok(());
        }
        if Instant::now() >= deadline {
            bail!(
                "the startup process did not reload the configuration within {} s (wait event: {})",
                RECEIVER_STOP_TIMEOUT.as_secs(),
                startup.waits_for.as_deref().unwrap_or("nothing")
            );
        }
        tokio::time::sleep(RECEIVER_POLL_INTERVAL).await;
    }
}

/// Call this after [`await_postmaster`]. By then the session has received the reload signal, which
/// it handles before its next statement.
async fn require_no_upstream(session: &Session) -> Outcome<()> {
    let conninfo = queries::conninfo(session)
        .await
        .tried(|| "read primary_conninfo".to_owned())?;
    if conninfo.is_empty() {
        return Ok(());
    }
    bail!("primary_conninfo has a value that pgherd did not set")
}

/// Terminates the running WAL receivers. Returns true if there was one. Blocks the thread.
fn terminate_receivers(postmaster: &Postmaster, deadline: Instant) -> Outcome<bool> {
    let mut any = false;
    for pid in descendants(postmaster.pid) {
        any |= terminate_if_receiver(postmaster, pid, deadline)?;
    }
    Ok(any)
}

fn terminate_if_receiver(postmaster: &Postmaster, pid: i32, deadline: Instant) -> Outcome<bool> {
    let Ok(process) = PidFd::open(pid) else {
        return Ok(false);
    };
    let mut is_receiver = false;
    while !process.wait(Duration::ZERO) {
        match child_kind(postmaster, pid) {
            ChildKind::WalReceiver => {
                is_receiver = true;
                let _ = process.signal(Signal::TERM);
            }
            ChildKind::Unknown => {}
            ChildKind::Other => break,
        }
        if Instant::now() >= deadline {
            let what = if is_receiver {
                "WAL receiver"
            } else {
                "process"
            };
            bail!(
                "the {what} (pid {pid}) did not exit within {} s",
                RECEIVER_STOP_TIMEOUT.as_secs()
            );
        }
        process.wait(RECEIVER_POLL_INTERVAL);
    }
    Ok(is_receiver)
}

/// Does not wait for PostgreSQL to load the files without the mark.
fn remove_mark(server: &Postgres) -> Outcome<()> {
    server.config_writers.settings_mark.remove();
    config_files::write(server, Recovery::Keep)?;
    server.reload();
    Ok(())
}
