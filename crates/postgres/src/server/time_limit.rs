//! When a command is killed: after a fixed time, or after a time without progress.

use pgherd_postmaster::server_processes;
use pgherd_process::{WorkTimer, descendants};
use pgherd_types::{Result, bail};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

/// For a command that processes a whole database. It may be idle during a checkpoint or one long
/// flush, or while another host lists its files.
pub const LONG_LIMIT: TimeLimit<'_> = TimeLimit::without_progress(Duration::from_secs(3600));

/// Suffices to transfer the largest segment, 1 GB, at 5 Mbit/s.
pub(crate) const WAL_SEGMENT_TIMEOUT: Duration = Duration::from_secs(1800);

/// The default is no limit.
#[derive(Copy, Clone, Default)]
pub struct TimeLimit<'a> {
    total: Option<Duration>,
    without_progress: Option<Duration>,
    is_waiting: Option<&'a (dyn Fn() -> bool + Sync)>,
    server: Option<&'a Path>,
}

/// A fixed time, for a command whose work does not grow with the database.
impl From<Duration> for TimeLimit<'_> {
    fn from(total: Duration) -> Self {
        Self {
            total: Some(total),
            ..Self::default()
        }
    }
}

impl<'a> TimeLimit<'a> {
    /// Progress is the work of the command and its descendants, as [`WorkTimer`] measures it.
    pub const fn without_progress(limit: Duration) -> Self {
        Self {
            total: None,
            without_progress: Some(limit),
            is_waiting: None,
            server: None,
        }
    }

    /// For a user's command that transfers one WAL segment. Such a command may retry forever, which
    /// looks like progress, so it also gets a total limit.
    pub const fn for_wal_segment(without_progress: Duration) -> Self {
        Self {
            total: Some(WAL_SEGMENT_TIMEOUT),
            ..Self::without_progress(without_progress)
        }
    }

    /// While `is_waiting` holds, the command waits for the work of another host and is not stalled.
    pub fn except_while(self, is_waiting: &'a (dyn Fn() -> bool + Sync)) -> Self {
        Self {
            is_waiting: Some(is_waiting),
            ..self
        }
    }

    /// The work of the server in `data_dir` is progress too. That server must have no other
    /// clients.
    pub fn including_server(self, data_dir: &'a Path) -> Self {
        Self {
            server: Some(data_dir),
            ..self
        }
    }

    /// Replaces the limit on the time without progress, if there is one.
    pub(crate) fn with_stall_timeout(self, timeout: Option<Duration>) -> Self {
        Self {
            without_progress: self.without_progress.map(|own| timeout.unwrap_or(own)),
            ..self
        }
    }

    fn workers(&self, pid: i32) -> Vec<i32> {
        let mut workers = BTreeSet::from([pid]);
        workers.extend(descendants(pid));
        workers.extend(self.server.into_iter().flat_map(server_processes));
        workers.into_iter().collect()
    }

    /// Returns a check for a command that has just started. Call it repeatedly; it fails once the
    /// command must be killed.
    pub fn watch(self, pid: i32) -> impl FnMut() -> Result<()> + 'a {
        let (started_at, mut timer) = (Instant::now(), WorkTimer::start());
        move || {
            if let Some(total) = self.total.filter(|total| started_at.elapsed() >= *total) {
                bail!("timed out after {} s", total.as_secs());
            }
            if self.is_waiting.is_some_and(|is_waiting| is_waiting()) {
                timer = WorkTimer::start();
            } else if let Some(limit) = self.without_progress
                && timer.is_stalled(limit, || self.workers(pid))
            {
                bail!("made no progress for {} s", limit.as_secs());
            }
            Ok(())
        }
    }
}
