//! Stops PostgreSQL. It has stopped only when no process of the data directory is alive.

use crate::config_files::waited_slots;
use crate::operations::checkpoint::checkpoint;
use crate::operations::pending_clients::PendingClients;
use crate::operations::shutdown_timer::{self, ShutdownTimer};
use crate::operations::waiting_workers::WaitingWorkers;
use crate::operations::wal_receivers::WalReceivers;
use crate::operations::{crash_restart, unarchived_wal};
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::server::archiving::ShutdownWatch;
use crate::server::control_data::has_signal_file;
use crate::server::{Postgres, scripts};
use pgherd_postmaster::{PidFileStatus, fast_shutdown, find_postmaster};
use pgherd_process::PidFd;
use pgherd_types::err;
use rustix::process::Signal;
use std::time::{Duration, Instant};

/// After this time an immediate shutdown escalates to SIGKILL.
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(2);
/// If the agent can archive the remaining files itself, it takes over after this time, once the
/// standbys have all WAL.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Stops PostgreSQL with SIGQUIT. After two seconds, or at once when the stop is escalated, every
/// process is killed.
pub fn stop_immediately(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let killer = server.killer();
    let hurries = control.hurries();
    let started_at = Instant::now();
    if let Some(postmaster) = find_postmaster(&server.options.data_dir) {
        let process = PidFd::open(postmaster.pid).ok();
        killer.stop_immediate();
        let may_wait = || started_at.elapsed() < IMMEDIATE_TIMEOUT && control.hurries() == hurries;
        let ends_within_step = || {
            process
                .as_ref()
                .is_none_or(|process| process.wait(STOP_POLL_INTERVAL))
        };
        while may_wait() && !ends_within_step() {}
    }
    server.kill_all()
}

/// Performs a fast shutdown: runs the user's `before_stop` script, sends SIGINT, and waits for the
/// server to exit. A standby first runs a restartpoint, while it still serves its readers. For a
/// primary, the kernel schedules the checkpoints.
///
/// It escalates to an immediate shutdown if the shutdown stalls (`ShutdownTimer`), if the server
/// is restarting after a crash, or on `hurry` or `cancel`, because a shutdown cannot be undone.
/// Stalled WAL receivers and clients are disconnected. The caller is notified when only archiving remains.
pub async fn stop_fast(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let Some(postmaster) = find_postmaster(&server.options.data_dir) else {
        return server.kill_all();
    };
    tokio::select! {
        () = prepare(server) => {}
        () = hurried(control) => {}
    }
    scripts::before_stop(&server.current(), &server.scripts().before_stop, control);
    let mut receivers = tokio::select! {
        receivers = WalReceivers::of(server, postmaster, shutdown_timer::stall_limit(server)) => Some(receivers),
        () = hurried(control) => None,
    };
    // This check comes last, because the preceding checkpoint crashes a server whose disk is full.
    let has_crashed = tokio::select! {
        has_crashed = crash_restart::is_in_progress(server) => has_crashed,
        () = hurried(control) => false,
    };
    if has_crashed {
        log::warn!(
            "PostgreSQL is restarting after a crash and cannot write a shutdown checkpoint; \
             switching to an immediate shutdown"
        );
        return stop_immediately(server, control);
    }
    let mut timer = ShutdownTimer::start(server, postmaster);
    let process = PidFd::open(postmaster.pid).ok();
    let mut watch = ShutdownWatch::new(server);
    let commits_may_wait = server.commits_may_wait();
    if !commits_may_wait || postmaster.status != PidFileStatus::Ready {
        server.killer().signal_postmaster(Signal::INT);
    } else if !fast_shutdown::request(&postmaster, || {
        control.hurries() > 0 || timer.before_checkpoint().is_some()
    }) {
        log::warn!("PostgreSQL did not begin its fast shutdown; killing its processes");
        return server.kill_all();
    }
    let rejects_sessions = matches!(
        postmaster.status,
        PidFileStatus::Ready | PidFileStatus::Stopping
    );
    let mut workers = WaitingWorkers::new(server, &postmaster);
    let mut clients = PendingClients::new(&postmaster);
    let mut archives_since = None;
    let ends_within_step = || {
        process
            .as_ref()
            .is_none_or(|process| process.wait(STOP_POLL_INTERVAL))
    };
    while !ends_within_step() {
        clients.disconnect();
        if let Some(receivers) = &mut receivers {
            receivers.terminate_stalled(watch.is_writing_checkpoint(), archives_since.is_some());
        }
        if commits_may_wait && rejects_sessions && archives_since.is_none() {
            workers.release_if_safe();
        }
        if workers.are_stuck() {
            log::warn!(
                "a background worker is waiting for a synchronous standby, and none is connected; \
                 switching to an immediate shutdown"
            );
            return stop_immediately(server, control);
        }
        if archives_since.is_none() && watch.reached() {
            log::info!(
                "PostgreSQL has written its shutdown checkpoint and is still archiving or sending \
                 WAL to standbys"
            );
            archives_since = Some(Instant::now());
            control.notify_progress();
        }
        let leaves_backlog = |since: Instant| {
            since.elapsed() >= BACKLOG_TIMEOUT
                && receivers.as_ref().is_none_or(WalReceivers::have_finished)
                && server.options.backup.is_some()
                && !unarchived_wal::waiting(server).is_empty()
        };
        let cause = match archives_since {
            _ if control.hurries() > 0 || control.check_cancelled().is_err() => {
                Some(err!("it was interrupted"))
            }
            None => timer.before_checkpoint(),
            Some(since) if leaves_backlog(since) => {
                Some(err!("pgherd will archive the remaining WAL files"))
            }
            Some(_) => timer.after_checkpoint(),
        };
        if let Some(cause) = cause {
            log::warn!(
                "abandoning the fast shutdown of PostgreSQL: {cause}; switching to an immediate \
                 shutdown"
            );
            return stop_immediately(server, control);
        }
    }
    if !server.killer().anything_alive() {
        return Ok(());
    }
    server.kill_all().map_err(OperationError::failed)
}

async fn prepare(server: &Postgres) {
    if !has_signal_file(&server.options.data_dir) {
        waited_slots::keep_connected(server).await;
    } else if let Err(cause) = checkpoint(server, drop).await {
        log::info!("skipped the restartpoint before the shutdown: {cause}");
    }
}

impl Postgres {
    /// Stops a server that must not continue: sends SIGQUIT, and SIGKILL after two seconds.
    pub(crate) fn terminate(&self) -> Outcome<()> {
        stop_immediately(self, &OperationControl::new(None))
    }

    /// Whether this is a primary with synchronous standbys.
    fn commits_may_wait(&self) -> bool {
        let names = self.standby_names.set_by_agent();
        !has_signal_file(&self.options.data_dir)
            && !names
                .unwrap_or_else(|| self.users_standby_names(false))
                .is_empty()
    }
}

async fn hurried(control: &OperationControl) {
    while control.hurries() == 0 {
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
}
