//! Tests whether PostgreSQL would start again with its present settings, before pgherd stops a
//! server.
//!
//! The test runs the server program in a directory that has little more than a copy of the control
//! file. The program loads the libraries, reads the certificates, checks the parameters against
//! each other and reports the size of its shared memory. It ends before it allocates that memory or
//! opens a socket.
//!
//! PostgreSQL 13 and 14 cannot report all of this. pgherd starts them in that directory with very
//! little memory. They end when they find no data.

use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::parameter_check::READABLE_MESSAGES;
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::control_data::major_version;
use crate::server::logged::Change;
use crate::server::programs::ProgramOutput;
use crate::server::remembered::NextStart;
use crate::server::state_dir::give_to;
use crate::settings::units;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::PoisonError;
use std::time::{Duration, Instant};

/// pgherd makes no trial with older versions.
const SINCE: u32 = 13;
/// From this version on `postgres -C shared_memory_size` does the whole test.
const ANSWERS_SINCE: u32 = 15;
const MEMORY: &str = "shared_memory_size";
/// Most of the shared memory. Older versions can report this value, in blocks.
const BUFFERS: &str = "shared_buffers";
const BLOCKS_PER_MB: f64 = 128.0;
/// With these options the trial of an older server needs little memory and opens no socket.
const MODEST: [&str; 4] = [
    "--shared_buffers=128kB",
    "--huge_pages=off",
    "--listen_addresses=",
    "--unix_socket_directories=",
];
/// The program writes a lock file into the directory of the trial, which need not reach the disk.
const UNFLUSHED: &str = "--fsync=off";
/// An older server logs this after it has read its settings, libraries and certificates. The test
/// has succeeded then.
const LOOKS_FOR_DATA: &str = "could not open directory \"pg_";
/// The program may have to load large libraries.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The test is repeated, because PostgreSQL may write the control file while pgherd copies it.
const ATTEMPTS: usize = 2;
/// After a failed trial pgherd waits this long before it repeats it. A missing library may have
/// been installed meanwhile.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The last message of a server that has ended.
const GOODBYE: &str = "database system is shut down";
/// A longer message of PostgreSQL is cut.
const MESSAGE_CHARS_MAX: usize = 400;

impl NextStart {
    /// Records that a server has just started with its present settings.
    pub fn succeeded(&self) {
        self.note(None);
    }

    /// Records that a server did not start, even if the trial succeeds.
    pub fn refused_by_server(&self, why: String) {
        self.note(Some(why));
    }

    fn note(&self, refused: Option<String>) {
        match (self.logged.change(refused.as_deref()), &refused) {
            (Change::Begins, Some(why)) => log::error!(
                "PostgreSQL would not start again with its present settings: {why}. It is not restarted before they are correct"
            ),
            (Change::Over, _) => {
                log::info!("PostgreSQL would start again with its present settings")
            }
            (Change::Begins | Change::None, _) => {}
        }
        let refused = refused.map(|why| (why, Instant::now()));
        self.refused.send_replace(refused);
    }
}

impl Postgres {
    /// Tests whether the server could be started again. Blocks while PostgreSQL loads its
    /// libraries.
    pub fn try_next_start(&self) {
        match refusal(self) {
            Ok(refused) => self.next_start.note(refused),
            Err(e) => log::warn!(
                "cannot determine whether PostgreSQL would start again with its settings: {e}"
            ),
        }
    }

    /// The reason why PostgreSQL would not start again, by the last trial.
    pub fn refuses_next_start(&self) -> Option<String> {
        let refused = self.next_start.refused.borrow();
        refused.as_ref().map(|(why, _)| why.clone())
    }

    /// Repeats a failed trial and returns the reason if PostgreSQL would still not start.
    pub(crate) fn still_refuses_next_start(&self) -> Option<String> {
        self.refuses_next_start()?;
        self.try_next_start();
        self.refuses_next_start()
    }

    /// Waits until a trial has failed. Returns at once if the last one has.
    pub async fn until_next_start_is_refused(&self) {
        let mut refused = self.next_start.refused.subscribe();
        // This fails only if the sender is gone, which is part of `self`.
        let _ = refused.wait_for(Option::is_some).await;
    }

    /// Has the last trial failed, and is it time to repeat it?
    pub fn next_start_is_to_be_tried(&self) -> bool {
        let refused = self.next_start.refused.borrow();
        refused
            .as_ref()
            .is_some_and(|(_, at)| at.elapsed() >= RETRY_AFTER)
    }
}

/// The reason why PostgreSQL would not start; `None` if it would, or if its version is too old for
/// a trial.
pub(crate) fn refusal(server: &Postgres) -> Outcome<Option<String>> {
    let Some(version) = major_version(&server.options.data_dir).filter(|version| *version >= SINCE)
    else {
        return Ok(None);
    };
    let _one_at_a_time = server
        .next_start
        .trying
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let mut refused = None;
    for _ in 0..ATTEMPTS {
        refused = refused_once(server, version)?;
        if refused.is_none() {
            break;
        }
    }
    Ok(refused)
}

fn refused_once(server: &Postgres, version: u32) -> Outcome<Option<String>> {
    let stage = Stage::set(server)?;
    let reports_memory = version >= ANSWERS_SINCE;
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
    let output = try_in(server, &stage, &MODEST)?;
    Ok(if output.stderr.contains(LOOKS_FOR_DATA) {
        None
    } else {
        stage.refusal(&output)
    })
}

/// Runs the server program in the directory with the settings of the next start. `overrides` are
/// further options.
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
    server.options.run_short("postgres", arguments, TIMEOUT)
}

/// The reason in messages such as `FATAL:  could not access file "x": No such file or directory`,
/// without the level and the hints.
fn reason_in(messages: &str) -> String {
    let is_reason = |line: &&str| {
        !line.trim().is_empty() && !line.starts_with("HINT:") && !line.ends_with(GOODBYE)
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

/// Linux either refuses more memory than it has, or it grants the memory and later kills the server
/// that uses it.
fn too_much_memory(wanted_mb: f64) -> Option<String> {
    let mode = fs::read_to_string("/proc/sys/vm/overcommit_memory").unwrap_or_default();
    let known = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let limit_mb = limit_mb(mode.trim(), &known)?;
    (wanted_mb > limit_mb).then(|| {
        format!("it wants {wanted_mb:.0} MB of shared memory, and this machine has {limit_mb:.0} MB (shared_buffers is too large)")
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

/// The directory for the trial. It is removed in the background when the value is dropped, because
/// that takes some milliseconds and a restart waits for the answer.
struct Stage(PathBuf);

impl Stage {
    fn set(server: &Postgres) -> Outcome<Self> {
        let (data, run_as) = (&server.options.data_dir, server.options.run_as);
        let stage = Self(server.state.path().join("trial"));
        stage.remove();
        for directory in [stage.0.clone(), stage.0.join("global")] {
            DirBuilder::new()
                .mode(0o700)
                .create(&directory)
                .tried(|| format!("create {}", directory.display()))?;
            give_to(&directory, run_as)?;
        }
        for file in ["PG_VERSION", "global/pg_control", "postgresql.auto.conf"] {
            let (from, to) = (data.join(file), stage.0.join(file));
            if from.exists() {
                fs::copy(&from, &to).tried(|| format!("copy {}", from.display()))?;
                give_to(&to, run_as)?;
            }
        }
        // Settings may name certificates and other files by a relative path.
        for entry in fs::read_dir(data)
            .tried(|| format!("read {}", data.display()))?
            .flatten()
        {
            if !is_postgresqls_own(&entry.file_name().to_string_lossy()) {
                let link = stage.0.join(entry.file_name());
                symlink(entry.path(), &link).tried(|| format!("create {}", link.display()))?;
            }
        }
        Ok(stage)
    }

    /// The program's reason not to start. Errors about the trial's own files are ignored: the
    /// control file may have been copied while PostgreSQL wrote it.
    fn refusal(&self, output: &ProgramOutput) -> Option<String> {
        let is_about_trial = output.stderr.contains("pg_control")
            || output.stderr.contains(&self.0.display().to_string());
        (!is_about_trial).then(|| reason_in(&output.quote()))
    }

    /// Removes the directory and the links in it, but not the files to which they lead.
    fn remove(&self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        let done = self.0.with_extension("done");
        let _ = fs::remove_dir_all(&done); // a former agent may have left it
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

/// Does PostgreSQL itself maintain this entry of the data directory? The trial must not find it.
fn is_postgresqls_own(name: &str) -> bool {
    let file = Path::new(name);
    let signal = file
        .extension()
        .is_some_and(|extension| extension == "signal");
    let known = [
        "base",
        "global",
        "PG_VERSION",
        "postgresql.auto.conf",
        "backup_label",
        "tablespace_map",
        "current_logfiles",
    ];
    signal || known.contains(&name) || name.starts_with("pg_") || name.starts_with("postmaster.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_told_without_what_is_around_it() {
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
    fn how_much_memory_can_be_had_is_a_matter_of_the_kernels_settings() {
        let meminfo = "MemTotal:       2048 kB\nSwapTotal:      1024 kB\nCommitLimit:    4096 kB\n";
        assert_eq!(
            ["0", "1", "2"].map(|mode| limit_mb(mode, meminfo)),
            [Some(3.0), Some(3.0), Some(4.0)]
        );
    }

    #[test]
    fn nothing_of_the_servers_own_is_shown_to_the_trial() {
        for name in [
            "pg_wal",
            "base",
            "global",
            "postmaster.pid",
            "standby.signal",
            "backup_label",
        ] {
            assert!(is_postgresqls_own(name), "{name}");
        }
        assert!(!is_postgresqls_own("server.crt") && !is_postgresqls_own("postgresql.conf"));
    }
}
