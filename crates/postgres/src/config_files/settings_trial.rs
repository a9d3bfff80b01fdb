//! Tests whether PostgreSQL would start again with the current configuration, before pgherd stops a
//! server.
//!
//! The trial runs `postgres` in a directory that holds little more than a copy of the control file.
//! The process loads the libraries, reads the certificates, cross-checks the parameters and reports
//! the size of its shared memory. It exits before it allocates that memory or opens a socket.
//!
//! PostgreSQL 13 and 14 cannot report all of this, so pgherd starts them in that directory with
//! very little memory. They exit when they find no data files.

use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::parameter_check::READABLE_MESSAGES;
use crate::config_files::write_check;
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::control_data::major_version;
use crate::server::entries::Entry;
use crate::server::next_start::NextStart;
use crate::server::programs::ProgramOutput;
use crate::server::state_dir::set_owner;
use crate::settings::units;
use pgherd_log_once::Change;
use pgherd_state_file::names;
use pgherd_types::{Error, err};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Older versions are not tested.
const SINCE: u32 = 13;
/// From this version on `postgres -C shared_memory_size` does the whole test.
const REPORTS_MEMORY_SINCE: u32 = 15;
const MEMORY: &str = "shared_memory_size";
/// Most of the shared memory. Older versions can report this value, in blocks.
const BUFFERS: &str = "shared_buffers";
const BLOCKS_PER_MB: f64 = 128.0;
/// With these options the trial of an older server needs little memory and opens no socket.
const MINIMAL_OPTIONS: [&str; 4] = [
    "--shared_buffers=128kB",
    "--huge_pages=off",
    "--listen_addresses=",
    "--unix_socket_directories=",
];
/// The lock file that `postgres` writes into the trial directory need not be durable.
const UNFLUSHED: &str = "--fsync=off";
/// An older server logs this after it has loaded its configuration, libraries and certificates,
/// which means that the trial has succeeded.
const DATA_MISSING_MESSAGE: &str = "could not open directory \"pg_";
/// `postgres` may have to load large libraries.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The test is repeated, because PostgreSQL may write the control file while pgherd copies it.
const ATTEMPTS: usize = 2;
/// Delay before a failed trial is repeated. A missing library may have been installed in the
/// meantime.
const TRIAL_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The last message that a server logs before it exits.
const SHUTDOWN_MESSAGE: &str = "database system is shut down";
/// Longer PostgreSQL messages are truncated.
const MESSAGE_CHARS_MAX: usize = 400;

impl NextStart {
    /// Records that a server has just started with the current configuration.
    pub fn succeeded(&self) {
        self.note(None);
    }

    /// Records that a server did not start, even if the trial succeeds.
    pub fn refused_by_server(&self, cause: Error) {
        self.note(Some(cause));
    }

    fn note(&self, refused: Option<Error>) {
        match self.problem.update(refused.as_ref()) {
            Change::New(cause) => log::error!(
                "PostgreSQL would not start again with the current configuration: {cause}; \
                 restarts are refused until the configuration is corrected"
            ),
            Change::Resolved => {
                log::info!("PostgreSQL would start again with the current configuration")
            }
            Change::Unchanged => {}
        }
        let refused = refused.map(|cause| (cause, Instant::now()));
        self.refused.send_replace(refused);
    }
}

impl Postgres {
    /// Tests whether the server could be started again. Blocks while PostgreSQL loads its
    /// libraries.
    pub fn try_next_start(&self) {
        match write_check::refusal(self) {
            Some(cause) => self.next_start.note(Some(cause)),
            None => self.try_settings(),
        }
    }

    fn try_settings(&self) {
        match refusal(self) {
            Ok(refused) => self.next_start.note(refused),
            Err(e) => log::warn!(
                "could not determine whether PostgreSQL would start again with the current \
                 configuration: {e}"
            ),
        }
    }

    /// The reason why PostgreSQL would not start again, according to the last trial.
    pub fn refuses_next_start(&self) -> Option<Error> {
        let refused = self.next_start.refused.borrow();
        refused.as_ref().map(|(cause, _)| cause.clone())
    }

    /// Repeats a failed trial and returns the reason if PostgreSQL would still not start.
    pub(crate) fn still_refuses_next_start(&self) -> Option<Error> {
        self.refuses_next_start()?;
        // The caller has already written the files.
        self.try_settings();
        self.refuses_next_start()
    }

    /// Waits until a trial has failed. Returns at once if the last one has.
    pub async fn until_next_start_is_refused(&self) {
        let mut refused = self.next_start.refused.subscribe();
        // This fails only if the sender is dropped, and `self` owns the sender.
        let _ = refused.wait_for(Option::is_some).await;
    }

    /// Has the last trial failed, and is it time to repeat it?
    pub fn next_start_needs_trial(&self) -> bool {
        let refused = self.next_start.refused.borrow();
        refused
            .as_ref()
            .is_some_and(|(_, at)| at.elapsed() >= TRIAL_RETRY_INTERVAL)
    }
}

/// The reason why PostgreSQL would not start; `None` if it would, or if its version is too old for
/// a trial.
pub(crate) fn refusal(server: &Postgres) -> Outcome<Option<Error>> {
    let Some(version) = major_version(&server.options.data_dir).filter(|version| *version >= SINCE)
    else {
        return Ok(None);
    };
    let _one_at_a_time = server.next_start.trying.lock();
    let mut refused = None;
    for _ in 0..ATTEMPTS {
        refused = refused_once(server, version)?;
        if refused.is_none() {
            break;
        }
    }
    Ok(refused)
}

fn refused_once(server: &Postgres, version: u32) -> Outcome<Option<Error>> {
    let stage = Stage::set(server)?;
    let reports_memory = version >= REPORTS_MEMORY_SINCE;
    let parameter = if reports_memory { MEMORY } else { BUFFERS };
    let output = try_in(server, &stage, &["-C", parameter])?;
    if !output.success {
        return Ok(stage.refusal(&output));
    }
    let size = units::parse(&output.stdout, "");
    let size_mb = if reports_memory {
        size
    } else {
        size.map(|blocks| blocks / BLOCKS_PER_MB)
    };
    let too_much = size_mb.and_then(too_much_memory);
    if reports_memory || too_much.is_some() {
        return Ok(too_much);
    }
    let output = try_in(server, &stage, &MINIMAL_OPTIONS)?;
    Ok(if output.stderr.contains(DATA_MISSING_MESSAGE) {
        None
    } else {
        stage.refusal(&output)
    })
}

/// Runs `postgres` in the directory with the configuration of the next start. `overrides` are
/// additional options.
fn try_in(server: &Postgres, stage: &Stage, overrides: &[&str]) -> Outcome<ProgramOutput> {
    let controlled = server.config().controlled;
    let arguments = |command: &mut std::process::Command| {
        command
            .arg("-D")
            .arg(&stage.0)
            .arg(ConfigPaths::of(server).main_argument());
        command.arg(format!("--data_directory={}", stage.0.display()));
        command.args(
            controlled
                .iter()
                .map(|(name, value)| format!("--{name}={value}")),
        );
        command
            .args(READABLE_MESSAGES)
            .arg(UNFLUSHED)
            .args(overrides);
    };
    server
        .options
        .run_short("postgres", arguments, TRIAL_TIMEOUT)
}

/// The reason in messages such as `FATAL:  could not access file "x": No such file or directory`,
/// without the level and the hints.
pub fn reason_in(messages: &str) -> String {
    let is_reason = |line: &&str| {
        !line.trim().is_empty() && !line.starts_with("HINT:") && !line.ends_with(SHUTDOWN_MESSAGE)
    };
    let lines = messages.lines().filter(is_reason);
    let messages: Vec<_> = lines
        .map(|line| {
            line.split_once(":  ")
                .map_or(line, |(_, message)| message)
                .trim()
        })
        .collect();
    messages
        .join("; ")
        .chars()
        .take(MESSAGE_CHARS_MAX)
        .collect()
}

/// Linux either rejects an allocation that exceeds its memory, or overcommits and later kills the
/// server that uses it.
fn too_much_memory(wanted_mb: f64) -> Option<Error> {
    let mode = fs::read_to_string("/proc/sys/vm/overcommit_memory").unwrap_or_default();
    let known = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let limit_mb = limit_mb(mode.trim(), &known)?;
    (wanted_mb > limit_mb).then(|| {
        err!("the server requires {wanted_mb:.0} MB of shared memory, but this machine has {limit_mb:.0} MB (shared_buffers is too large)")
    })
}

fn limit_mb(overcommit: &str, meminfo: &str) -> Option<f64> {
    let mb = |name: &str| {
        let line = meminfo
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        line.trim()
            .strip_suffix("kB")?
            .trim()
            .parse::<f64>()
            .ok()
            .map(|kb| kb / 1024.0)
    };
    match overcommit {
        "2" => mb("CommitLimit"),
        _ => Some(mb("MemTotal")? + mb("SwapTotal")?),
    }
}

/// The trial directory. On drop it is removed in the background, because removal takes several
/// milliseconds and a restart is waiting for the result.
struct Stage(PathBuf);

impl Stage {
    fn set(server: &Postgres) -> Outcome<Self> {
        let (data, run_as) = (&server.options.data_dir, server.options.run_as);
        let stage = Self(server.state.path().join(names::TRIAL_DIR));
        stage.remove();
        for directory in [stage.0.clone(), stage.0.join("global")] {
            DirBuilder::new()
                .mode(0o700)
                .create(&directory)
                .tried(|| format!("create {}", directory.display()))?;
            set_owner(&directory, run_as)?;
        }
        for file in ["PG_VERSION", "global/pg_control", "postgresql.auto.conf"] {
            let (from, to) = (data.join(file), stage.0.join(file));
            if from.exists() {
                fs::copy(&from, &to).tried(|| format!("copy {}", from.display()))?;
                set_owner(&to, run_as)?;
            }
        }
        // Parameters may refer to certificates and other files by relative paths.
        for entry in fs::read_dir(data)
            .tried(|| format!("read {}", data.display()))?
            .flatten()
        {
            let link = stage.0.join(entry.file_name());
            if Entry::of(&entry.file_name()) == Entry::Other && !link.exists() {
                symlink(entry.path(), &link).tried(|| format!("create {}", link.display()))?;
            }
        }
        Ok(stage)
    }

    /// The reason why `postgres` refused to start. Errors about the trial's own files are ignored:
    /// the control file may have been copied while PostgreSQL was writing it.
    fn refusal(&self, output: &ProgramOutput) -> Option<Error> {
        let is_about_trial = output.stderr.contains("pg_control")
            || output.stderr.contains(&self.0.display().to_string());
        (!is_about_trial).then(|| reason_in(&output.quote()).into())
    }

    /// Removes the directory and the links in it, but not their targets.
    fn remove(&self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        let done = self.0.with_file_name(names::FINISHED_TRIAL_DIR);
        let _ = fs::remove_dir_all(&done); // may be left over from a previous agent
        if fs::rename(&self.0, &done).is_err() {
            return self.remove();
        }
        let (thread, path) = (std::thread::Builder::new(), done.clone());
        let removal = thread.spawn(move || _ = fs::remove_dir_all(path));
        if removal.is_err() {
            let _ = fs::remove_dir_all(done);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_extracted_without_level_and_hints() {
        let text = "FATAL:  could not access file \"typo\": No such file or directory\nHINT:  none\n\
                    LOG:  database system is shut down\n";
        assert_eq!(
            reason_in(text),
            "could not access file \"typo\": No such file or directory"
        );
        assert_eq!(
            reason_in("postgres: superuser_reserved_connections (3)"),
            "postgres: superuser_reserved_connections (3)"
        );
    }

    #[test]
    fn the_memory_limit_depends_on_the_kernel_configuration() {
        let meminfo = "MemTotal:       2048 kB\nSwapTotal:      1024 kB\nCommitLimit:    4096 kB\n";
        assert_eq!(
            ["0", "1", "2"].map(|mode| limit_mb(mode, meminfo)),
            [Some(3.0), Some(3.0), Some(4.0)]
        );
    }
}
