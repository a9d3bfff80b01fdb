//! Decides when a fast shutdown is abandoned.
//!
//! The shutdown checkpoint and the archiving after it grow with the database, so they are bounded by
//! their lack of progress. Only a limit that the user has set applies to the whole duration.

use crate::server::Postgres;
use crate::server::control_data::has_signal_file;
use pgherd_postmaster::{
    PidFileStatus, Postmaster, checkpointer, find_postmaster, is_process, startup_process, title,
};
use pgherd_process::{WorkTimer, descendants};
use pgherd_types::{Error, err};
use std::time::{Duration, Instant};

/// A postmaster that has not begun the shutdown by then is frozen.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(10);
/// An `archive_command` may wait for the network without a sign of progress. A file that is not
/// archived now is missing from the archive until this server is a primary again.
const ARCHIVE_STALL_TIMEOUT: Duration = Duration::from_secs(1800);

pub(crate) struct ShutdownTimer<'a> {
    server: &'a Postgres,
    postmaster: Postmaster,
    started_at: Instant,
    has_begun: bool,
    /// `primary_stop_timeout` or `pg_ctl_timeout`, if set.
    user_limit: Option<Duration>,
    work: WorkTimer,
}

impl<'a> ShutdownTimer<'a> {
    pub fn start(server: &'a Postgres, postmaster: Postmaster) -> Self {
        Self {
            server,
            postmaster,
            started_at: Instant::now(),
            has_begun: false,
            user_limit: user_limit(server),
            work: WorkTimer::start(),
        }
    }

    /// Why the shutdown must be abandoned before its checkpoint is written, if it must. The work of
    /// backends does not count, because one that ignores the signal would never let it end.
    pub fn before_checkpoint(&mut self) -> Option<Error> {
        if let Some(limit) = self.user_limit {
            let seconds = limit.as_secs();
            return (self.started_at.elapsed() >= limit)
                .then(|| err!("it did not complete within the configured {seconds} s"));
        }
        if self.is_postmaster_frozen() {
            return Some(err!("the postmaster does not respond to the signal"));
        }
        let postmaster = &self.postmaster;
        let workers = || {
            let workers = [checkpointer(postmaster), startup_process(postmaster)];
            workers.into_iter().flatten().collect()
        };
        let limit = self.server.current().ctl_timeout;
        (self.work.is_stalled(limit, workers)).then(|| stalled(limit))
    }

    /// The same while the server only archives WAL and sends it to standbys.
    pub fn after_checkpoint(&mut self) -> Option<Error> {
        let workers = || {
            let transfers_wal =
                |title: String| is_process(&title, "archiver") || is_process(&title, "walsender");
            let mut workers = descendants(self.postmaster.pid);
            workers.retain(|pid| title(*pid).is_some_and(transfers_wal));
            let commands: Vec<i32> = workers.iter().copied().flat_map(descendants).collect();
            [workers, commands].concat()
        };
        let limit = ARCHIVE_STALL_TIMEOUT;
        (self.work.is_stalled(limit, workers)).then(|| stalled(limit))
    }

    fn is_postmaster_frozen(&mut self) -> bool {
        if self.has_begun || self.started_at.elapsed() < SIGNAL_TIMEOUT {
            return false;
        }
        let postmaster = find_postmaster(&self.server.options.data_dir);
        self.has_begun = postmaster.is_none_or(|it| it.status == PidFileStatus::Stopping);
        !self.has_begun
    }
}

/// How long the shutdown may make no progress before its checkpoint is written.
pub(crate) fn stall_limit(server: &Postgres) -> Duration {
    user_limit(server).unwrap_or(server.current().ctl_timeout)
}

fn user_limit(server: &Postgres) -> Option<Duration> {
    let is_primary = !has_signal_file(&server.options.data_dir);
    let for_primary = server.config().primary_stop_timeout.filter(|_| is_primary);
    for_primary.or(server.current().stop_timeout)
}

fn stalled(limit: Duration) -> Error {
    err!("it has made no progress for {} s", limit.as_secs())
}
