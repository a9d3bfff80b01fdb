//! Determines whether a server that is shutting down has written its shutdown checkpoint. From then
//! on it only archives WAL and sends it to standbys, and no transaction can commit.
//!
//! The checks run in this order: the postmaster reports that it is stopping, the control file shows
//! `shut down`, no client backend remains, and the postmaster is still the same process. The
//! control file alone is insufficient, because it also shows `shut down` while a server is
//! starting.

use crate::server::Postgres;
use crate::server::control_data::ControlFile;
use crate::settings::options::PostgresOptions;
use pgherd_postmaster::{
    PidFileStatus, Postmaster, find_postmaster, is_process, server_processes, title,
};
use pgherd_types::postgres::ControlState;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// Processes that may still run alongside the postmaster. None of them can commit for a client.
const HELPERS: [&str; 6] = [
    "archiver",
    "walsender",
    "logger",
    "checkpointer",
    "stats collector",
    "io worker",
];

/// How often the control file is read even if its modification time is unchanged.
const CONTROL_FILE_READ_INTERVAL: Duration = Duration::from_secs(1);
/// How often the processes are checked while the control file shows `shut down`.
const PROCESS_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Has the server of this data directory written its shutdown checkpoint, so that it only archives
/// WAL and sends it to standbys?
pub fn only_archives(options: &PostgresOptions) -> bool {
    let Some(postmaster) = find_postmaster(&options.data_dir) else {
        return false;
    };
    let state = || ControlFile::read(options).and_then(|file| file.state());
    postmaster.status == PidFileStatus::Stopping
        && state() == Ok(ControlState::ShutDown)
        && no_client_is_left(options, postmaster)
}

impl Postgres {
    /// The same check for a known postmaster. `state` must have been read from the control file
    /// after the postmaster was found.
    ///
    /// Once true, the result stays true until the postmaster exits.
    pub(crate) fn only_archives(&self, postmaster: Postmaster, state: ControlState) -> bool {
        if state != ControlState::ShutDown {
            return false;
        }
        let mut known = self.findings.archiving.lock();
        let archives = *known == Some(postmaster) || no_client_is_left(&self.options, postmaster);
        if archives {
            *known = Some(postmaster);
        }
        archives && find_postmaster(&self.options.data_dir) == Some(postmaster)
    }
}

/// Is the same postmaster still shutting down, with no process left that could commit for a client?
///
/// Call this after the control file has shown `shut down`. That state may be left from an earlier
/// shutdown, if a new server has just started. The check of the postmaster excludes this case.
fn no_client_is_left(options: &PostgresOptions, postmaster: Postmaster) -> bool {
    // A backend keeps the postmaster's title until its startup packet is accepted, and a server
    // that is shutting down rejects every one. While clients reconnect, there is always such a
    // process. A process that has exited meanwhile has no title.
    let inherited = title(postmaster.pid);
    let is_client = |title: String| Some(&title) != inherited.as_ref() && !is_helper(&title);
    let may_commit = |pid: i32| title(pid).is_some_and(is_client);
    let any_client = server_processes(&options.data_dir)
        .into_iter()
        .any(|pid| pid != postmaster.pid && may_commit(pid));
    !any_client
        && postmaster.status == PidFileStatus::Stopping
        && find_postmaster(&options.data_dir) == Some(postmaster)
}

fn is_helper(title: &str) -> bool {
    HELPERS.iter().any(|name| is_process(title, name))
}

/// Detects when a server that is shutting down has only archiving left to do. Reading the control
/// file requires running `pg_controldata`, so it is read only after a change or after an interval.
/// Most servers exit right after their last change and need no read.
pub(crate) struct ShutdownWatch<'a> {
    server: &'a Postgres,
    control_file: PathBuf,
    /// The control file's modification time as of the previous call, and as of the last read.
    changed: Option<SystemTime>,
    read: Option<SystemTime>,
    check_at: Instant,
    is_writing_checkpoint: bool,
}

impl<'a> ShutdownWatch<'a> {
    /// Must be called before the server is signalled to stop.
    pub fn new(server: &'a Postgres) -> Self {
        let control_file = server.options.data_dir.join("global/pg_control");
        let changed = last_change(&control_file);
        Self {
            server,
            control_file,
            changed,
            read: changed,
            check_at: Instant::now() + CONTROL_FILE_READ_INTERVAL,
            is_writing_checkpoint: false,
        }
    }

    /// Whether `reached` has last found a primary writing its shutdown checkpoint.
    pub fn is_writing_checkpoint(&self) -> bool {
        self.is_writing_checkpoint
    }

    /// Is archiving all that remains? A positive result is remembered, so that the next observation
    /// agrees even while clients try to connect.
    pub fn reached(&mut self) -> bool {
        let changed = last_change(&self.control_file);
        let before = std::mem::replace(&mut self.changed, changed);
        let was_written = changed != self.read && changed == before;
        let now = Instant::now();
        if !was_written && now < self.check_at {
            return false;
        }
        let options = &self.server.options;
        let postmaster = find_postmaster(&options.data_dir);
        let control = self.server.known_control.read(options);
        let state = control.and_then(|file| file.state());
        let shut_down = state == Ok(ControlState::ShutDown);
        self.is_writing_checkpoint = state == Ok(ControlState::ShuttingDown);
        self.read = changed;
        self.check_at = now
            + if shut_down {
                PROCESS_CHECK_INTERVAL
            } else {
                CONTROL_FILE_READ_INTERVAL
            };
        shut_down
            && postmaster
                .is_some_and(|found| self.server.only_archives(found, ControlState::ShutDown))
    }
}

fn last_change(file: &Path) -> Option<SystemTime> {
    std::fs::metadata(file)
        .and_then(|metadata| metadata.modified())
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_backends_are_distinguished_from_auxiliary_processes() {
        for helper in [
            "postgres: archiver",
            "postgres: demo: archiver archiving 000000010000000000000001",
            "postgres: 15/main: walsender replicator 127.0.0.1(5000) streaming 0/3000060",
            "postgres: demo: stats collector ",
            "postgres: logger ",
        ] {
            assert!(is_helper(helper), "{helper}");
        }
        for other in [
            "postgres: demo: app app 127.0.0.1(5000) idle",
            "postgres: app app [local] COMMIT",
            "postgres: demo: archivers db [local] idle",
            "/usr/lib/postgresql/15/bin/postgres -D /data",
            "postgres: demo: startup recovering 000000010000000000000001",
        ] {
            assert!(!is_helper(other), "{other}");
        }
    }
}
