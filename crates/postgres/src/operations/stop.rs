//! Stops PostgreSQL. It has stopped only when no process of the data directory is alive.

use crate::config_files::waited_slots;
use crate::operations::waiting_workers::WaitingWorkers;
use crate::operations::wal_receivers::WalReceivers;
use crate::operations::{crash_restart, unarchived_wal};
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::server::archiving::ShutdownWatch;
use crate::server::control_data::has_signal_file;
use crate::server::{Postgres, scripts};
use crate::sql::queries;
use pgherd_postmaster::{PidFileStatus, fast_shutdown, find_postmaster};
use pgherd_process::PidFd;
use pgherd_sql_client::error::SqlError;
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// After this time an immediate shutdown escalates to SIGKILL.
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(2);
/// The checkpoints before a fast shutdown make the shutdown checkpoint short. Together they may take
/// this long.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);
/// Clients dirty few buffers during a checkpoint that is no longer than this.
const SHORT_CHECKPOINT: Duration = Duration::from_millis(500);
/// The checkpoints do not become shorter if clients write as fast as the disk.
const CHECKPOINTS_MAX: u32 = 3;
/// A checkpoint that began so recently need not be repeated before a stop.
const CHECKPOINT_MAX_AGE: Duration = Duration::from_secs(1);
/// If the stop was prepared, connection poolers are already paused, having waited at most a minute
/// for running transactions. There is little to write, and another checkpoint would only prolong
/// the clients' wait.
const PREPARED_CHECKPOINT_MAX_AGE: Duration = Duration::from_secs(75);
/// Time allowed for archiving after the shutdown checkpoint, unless the stop is escalated. A file
/// that is not archived now is missing from the archive until this server is a primary again.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(1800);
/// The same if the agent archives the remaining files itself.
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

/// The checkpoints that were run ahead of a planned stop. The operator keeps this value, and hands
/// it to the next fast shutdown.
#[derive(Debug, Default)]
pub struct StopPreparation {
    begun: Option<BegunCheckpoint>,
    /// When the checkpoint for the stop finished or failed.
    completed_at: Option<Instant>,
}

/// A checkpoint that is running or has just finished, and its result.
#[derive(Debug)]
struct BegunCheckpoint {
    at: Instant,
    end: JoinHandle<Result<(), SqlError>>,
}

impl StopPreparation {
    /// Starts the checkpoint before a restart, while the configuration for the next start is
    /// validated.
    pub fn begin_checkpoint(&mut self, server: Arc<Postgres>) {
        self.begun = Some(BegunCheckpoint {
            at: Instant::now(),
            end: tokio::spawn(async move { flush_buffers(&server).await }),
        });
    }

    /// Runs the checkpoint ahead of a planned stop. Call `mark_completed` afterwards.
    pub fn checkpoint(&mut self, server: Arc<Postgres>) -> impl Future<Output = ()> + use<> {
        let begun = self.begun.take();
        async move { log_skipped(checkpoint(&server, begun).await) }
    }

    pub fn mark_completed(&mut self) {
        self.completed_at = Some(Instant::now());
    }

    fn is_completed(&self) -> bool {
        self.completed_at
            .is_some_and(|at| at.elapsed() < PREPARED_CHECKPOINT_MAX_AGE)
    }
}

/// Waits for a checkpoint that began just now, or runs one.
async fn checkpoint(server: &Postgres, begun: Option<BegunCheckpoint>) -> Result<(), SqlError> {
    let is_recent = |begun: &BegunCheckpoint| {
        !begun.end.is_finished() || begun.at.elapsed() < CHECKPOINT_MAX_AGE
    };
    if let Some(begun) = begun.filter(is_recent)
        && let Ok(end) = begun.end.await
    {
        return end;
    }
    flush_buffers(server).await
}

async fn flush_buffers(server: &Postgres) -> Result<(), SqlError> {
    repeat_until_short(|timeout| queries::checkpoint(server, timeout)).await
}

/// Repeats a long checkpoint, because the shutdown checkpoint would have to write the buffers that
/// clients have dirtied meanwhile, and clients wait for that one.
async fn repeat_until_short<F: Future<Output = Result<(), SqlError>>>(
    mut checkpoint: impl FnMut(Duration) -> F,
) -> Result<(), SqlError> {
    let mut remaining = CHECKPOINT_TIMEOUT;
    for _ in 0..CHECKPOINTS_MAX {
        let started_at = tokio::time::Instant::now();
        checkpoint(remaining).await?;
        let took = started_at.elapsed();
        remaining = remaining.saturating_sub(took);
        if took <= SHORT_CHECKPOINT || remaining < took {
            break;
        }
    }
    Ok(())
}

fn log_skipped(checkpoint: Result<(), SqlError>) {
    if let Err(e) = checkpoint {
        log::info!("skipped the checkpoint before shutdown: {e}");
    }
}

/// Performs a fast shutdown that was not prepared.
pub async fn stop_fast(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    stop_fast_after(server, StopPreparation::default(), control).await
}

/// Performs a fast shutdown: runs a checkpoint, unless the stop was prepared, runs the user's
/// `before_stop` script, sends SIGINT, and waits for the server to exit.
///
/// It escalates to an immediate shutdown if the shutdown checkpoint takes longer than configured,
/// if the server is restarting after a crash, or on `hurry` or `cancel`, because a shutdown cannot
/// be undone. Stalled WAL receivers are disconnected. The caller is notified when only archiving
/// remains.
pub async fn stop_fast_after(
    server: &Postgres,
    preparation: StopPreparation,
    control: &OperationControl,
) -> Outcome<()> {
    let Some(postmaster) = find_postmaster(&server.options.data_dir) else {
        return server.kill_all();
    };
    if !preparation.is_completed() {
        tokio::select! {
            done = checkpoint(server, preparation.begun) => log_skipped(done),
            () = hurried(control) => {}
        }
    }
    if !has_signal_file(&server.options.data_dir) {
        tokio::select! {
            () = waited_slots::keep_connected(server) => {}
            () = hurried(control) => {}
        }
    }
    scripts::before_stop(&server.current(), &server.scripts().before_stop, control);
    let timeout = server.stop_timeout();
    let mut receivers = tokio::select! {
        receivers = WalReceivers::of(server, timeout) => Some(receivers),
        () = hurried(control) => None,
    };
    // This check comes last, because the checkpoint above crashes a server whose disk is full.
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
    let started_at = Instant::now();
    let process = PidFd::open(postmaster.pid).ok();
    let mut watch = ShutdownWatch::new(server);
    let commits_may_wait = server.commits_may_wait();
    if !commits_may_wait || postmaster.status != PidFileStatus::Ready {
        server.killer().signal_postmaster(Signal::INT);
    } else if !fast_shutdown::request(&postmaster, || control.hurries() > 0) {
        log::warn!("PostgreSQL did not begin its fast shutdown; killing its processes");
        return server.kill_all();
    }
    let rejects_sessions = matches!(
        postmaster.status,
        PidFileStatus::Ready | PidFileStatus::Stopping
    );
    let mut workers = WaitingWorkers::new(server, &postmaster);
    let mut archives_since = None;
    let ends_within_step = || {
        process
            .as_ref()
            .is_none_or(|process| process.wait(STOP_POLL_INTERVAL))
    };
    while !ends_within_step() {
        if let Some(receivers) = &mut receivers {
            receivers.terminate_stalled(archives_since.is_some());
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
        let is_overdue = match archives_since {
            None => started_at.elapsed() >= timeout,
            Some(since) => {
                since.elapsed() >= ARCHIVE_TIMEOUT
                    || (since.elapsed() >= BACKLOG_TIMEOUT
                        && !unarchived_wal::waiting(server).is_empty())
            }
        };
        if control.hurries() > 0 || control.check_cancelled().is_err() || is_overdue {
            log::warn!(
                "fast shutdown of PostgreSQL did not complete within {} s; switching to an \
                 immediate shutdown",
                started_at.elapsed().as_secs()
            );
            return stop_immediately(server, control);
        }
    }
    if !server.killer().anything_alive() {
        return Ok(());
    }
    server.kill_all().map_err(OperationError::failed)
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

    /// How long PostgreSQL may take to write its shutdown checkpoint.
    fn stop_timeout(&self) -> Duration {
        let is_primary = || !has_signal_file(&self.options.data_dir);
        match self.config().primary_stop_timeout {
            Some(timeout) if is_primary() => timeout,
            _ => self.current().ctl_timeout,
        }
    }
}

async fn hurried(control: &OperationControl) {
    while control.hurries() == 0 {
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The timeouts, in milliseconds, of the checkpoints that run if they take these times.
    async fn timeouts(durations_ms: &[u64]) -> Vec<u128> {
        let (mut durations, mut timeouts) = (durations_ms.iter(), Vec::new());
        let checkpoint = |timeout: Duration| {
            timeouts.push(timeout.as_millis());
            let duration = Duration::from_millis(*durations.next().unwrap());
            async move {
                tokio::time::advance(duration).await;
                Ok(())
            }
        };
        repeat_until_short(checkpoint).await.unwrap();
        timeouts
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_checkpoint_is_repeated_within_one_timeout() {
        assert_eq!(timeouts(&[500]).await, [30_000]);
        assert_eq!(timeouts(&[4000, 100]).await, [30_000, 26_000]);
        assert_eq!(timeouts(&[5000; 3]).await, [30_000, 25_000, 20_000]);
        assert_eq!(timeouts(&[16_000]).await, [30_000]);
    }
}
