//! Wraps the `restore_command` of a standby in a shell script, for two reasons.
//!
//! PostgreSQL replaces a segment in `pg_wal` with whatever the command restores, even with a
//! partial copy. So the script reports "no such file" if the local segment holds more WAL
//! (`data_dir/wal/segment_check.rs`).
//!
//! While the command runs, PostgreSQL neither streams nor reacts to a promotion. A command that waits
//! for a lost backup host would delay both for minutes. pgherd cannot simply kill it, because
//! PostgreSQL would shut down. So the script also reports "no such file" as soon as this node has
//! stopped using the archive.
//!
//! The repository of the section `backup` is read only on request, by a standby that cannot stream.
//! It therefore has no part in a failover or a switchover.

use crate::config_files::check_link;
use crate::process::error::Outcome;
use crate::server::{Postgres, files};
use pgherd_postmaster::{find_postmaster, startup_process, title};
use pgherd_process::{PidFd, age, descendants};
use pgherd_state_file::names;
use rustix::process::Signal;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Makes the pgherd binary run the segment check.
pub(crate) const CHECK_ARGUMENT: &str = "--check-restored-segment";
/// A command that has run this long must not keep the standby from a better source of WAL.
pub(crate) const RESTORE_COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// How often pgherd checks for a hung command.
const COMMAND_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Prefix of the script, by which pgherd identifies the shell process.
const SHELL: &str = "archive_given_up=";

/// While this file exists, the shell does not run the command.
fn mark(server: &Postgres) -> PathBuf {
    server.state.path().join(names::ARCHIVE_GIVEN_UP)
}

/// While this file exists, the shell reads the repository of the section `backup`.
fn request_mark(server: &Postgres) -> PathBuf {
    server.state.path().join(names::ARCHIVE_REQUESTED)
}

/// Has no effect on a user's own command.
pub fn request_archive(server: &Postgres, is_wanted: bool) -> Outcome<()> {
    let mark = request_mark(server);
    match is_wanted && server.options.backup.is_some() {
        true => server.state.write(&mark, ""),
        false => files::remove(&mark),
    }
}

/// The value of `restore_command` for a standby.
///
/// The exit code of the user's command is passed on, because PostgreSQL shuts down at codes above
/// 125. For the same reason every failure of the check becomes 1. If the check cannot run, the
/// local segment is kept. `%p` is always a file in `pg_wal`, also when pg_rewind runs the command.
pub(crate) fn for_standby(server: &Postgres, command: &str) -> String {
    if command.trim().is_empty() {
        return command.to_owned();
    }
    let path = |path: PathBuf| quote(&path.display().to_string().replace('%', "%%"));
    let (mark, check) = (path(mark(server)), path(check_link::path(server)));
    let given_up = "test -e \"$archive_given_up\" && exit 1";
    let mut restore = restore_step(command);
    if server.options.own_restore_command().as_deref() == Some(command) {
        restore = format!(
            "test -e {} || exit 1; {restore}",
            path(request_mark(server))
        );
    }
    format!(
        "{SHELL}{mark}; {given_up}; {restore} code=$?; {given_up}; test $code = 0 || exit $code; \
         restored=\"%p\"; segment=\"${{restored%%/*}}/%f\"; \
         case %f in *.*) exit 0;; esac; test -e \"$segment\" || exit 0; \
         {check} {CHECK_ARGUMENT} \"$segment\" \"$restored\" && exit 0; test $? = 1 || \
         echo \"pgherd: rejected the archive's copy of WAL segment %f: could not run the segment check\" >&2; \
         exit 1"
    )
}

/// Is `value` the script of any pgherd release around this command?
pub(crate) fn wraps(value: &str, command: &str) -> bool {
    value.starts_with(SHELL) && value.contains(&restore_step(command).replace('\n', " "))
}

fn restore_step(command: &str) -> String {
    format!("sh -c {};", quote(command))
}

/// Quoting fails only for a NUL byte, which neither a path nor a parameter can contain.
fn quote(text: &str) -> String {
    shlex::try_quote(text).unwrap_or_default().into_owned()
}

/// Makes the command report every file as missing, until [`allow_archive`].
pub(crate) fn ignore_archive(server: &Postgres) -> Outcome<()> {
    server.state.write(&mark(server), "")
}

/// Removes the mark, so that the command runs again.
pub(crate) fn allow_archive(server: &Postgres) -> Outcome<()> {
    files::remove(&mark(server))
}

/// Terminates a command that hangs while its server is being promoted.
pub(crate) struct HangingCommand<'a> {
    server: &'a Postgres,
    startup_process: i32,
    check_at: Instant,
}

impl<'a> HangingCommand<'a> {
    pub fn new(server: &'a Postgres, startup_process: i32) -> Self {
        Self {
            server,
            startup_process,
            check_at: Instant::now(),
        }
    }

    /// Call this repeatedly during a promotion, which would otherwise block until the command
    /// exits.
    pub fn end(&mut self) {
        if Instant::now() < self.check_at {
            return;
        }
        self.check_at = Instant::now() + COMMAND_CHECK_INTERVAL;
        let Some(shell) = long_running(self.startup_process) else {
            return;
        };
        if let Err(e) = ignore_archive(self.server) {
            log::error!(
                "could not terminate a hung restore_command that blocks the promotion: {e}"
            );
            return;
        }
        log::warn!(
            "restore_command has blocked the promotion for {} s; terminating it, so WAL that \
             exists only in the archive will not be replayed",
            RESTORE_COMMAND_TIMEOUT.as_secs()
        );
        terminate(shell);
    }
}

/// The script's process, if it has run for [`RESTORE_COMMAND_TIMEOUT`].
pub(crate) fn hung_command(server: &Postgres) -> Option<i32> {
    let postmaster = find_postmaster(&server.options.data_dir)?;
    long_running(startup_process(&postmaster)?)
}

fn long_running(startup_process: i32) -> Option<i32> {
    let runs_command = |pid: &i32| title(*pid).is_some_and(|title| title.contains(SHELL));
    let shell = descendants(startup_process)
        .into_iter()
        .find(runs_command)?;
    (age(shell)? >= RESTORE_COMMAND_TIMEOUT).then_some(shell)
}

/// Call [`ignore_archive`] first, or PostgreSQL shuts down.
pub(crate) fn terminate(shell: i32) {
    for pid in descendants(shell) {
        if let Ok(process) = PidFd::open(pid) {
            let _ = process.signal(Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::options::PostgresOptions;
    use std::fs;
    use std::process::Command;

    #[test]
    fn the_wrapper_returns_the_exit_code_of_the_command_until_the_archive_is_disabled() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let server = Postgres::open(PostgresOptions::new(
            "a".into(),
            "s",
            &dir.join("it's data"),
        ))
        .unwrap();
        let code = |command: &str| {
            let text = for_standby(&server, command);
            Command::new("sh")
                .arg("-c")
                .arg(text)
                .status()
                .unwrap()
                .code()
        };
        assert_eq!(
            (code("true"), code("exit 7"), code("kill -9 $$ # '")),
            (Some(0), Some(7), Some(137))
        );
        fs::write(mark(&server), "").unwrap();
        assert_eq!((code("true"), code("kill -9 $$")), (Some(1), Some(1)));
        allow_archive(&server).unwrap();
        assert_eq!(code("true"), Some(0));
        assert_eq!(for_standby(&server, ""), "");
        drop(server);
    }
}
