//! Runs `archive_command` for WAL that a former primary had not archived when it stopped. The new
//! leader does not archive these files, so the archive would otherwise have a permanent gap.

use crate::config_files::ARCHIVE_LIBRARY_SINCE;
use crate::data_dir::removal::remove_entry;
use crate::data_dir::wal::wal_files::system_id_in;
use crate::operations::shell;
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::server::archive_status::{self, ready};
use crate::server::control_data::{ControlFile, major_version};
use crate::server::file_modes::write_server_file;
use crate::server::programs::{ProgramOutput, run_piped};
use crate::server::state_dir::make_parents;
use crate::server::time_limit::TimeLimit;
use crate::server::{Postgres, files};
use pgherd_types::{Error, Timeline, bail, log_error};
use std::path::Path;
use std::time::Duration;

const FILE_LIMIT: TimeLimit<'_> = TimeLimit::for_wal_segment(Duration::from_secs(120));
/// After this many failures in a row pgherd assumes that the archive does not work.
const FAILURES_MAX: u32 = 3;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub archived: u32,
    /// File and reason.
    pub failed: Vec<(String, Error)>,
    /// The number of files that were not tried, because the archive does not work.
    pub left: u32,
}

/// How the configuration files make the server archive its WAL.
#[derive(PartialEq, Eq)]
enum Archiving {
    Off,
    Library {
        on_standby: bool,
    },
    /// Neither a command nor a library is set.
    Unset,
    Command {
        command: String,
        on_standby: bool,
    },
}

impl Archiving {
    fn of(server: &Postgres) -> Outcome<Self> {
        let on_standby = match shell::setting(server, "archive_mode")?.as_str() {
            "on" => false,
            "always" => true,
            _ => return Ok(Self::Off),
        };
        let supports_library = major_version(&server.options.data_dir)
            .is_some_and(|version| version >= ARCHIVE_LIBRARY_SINCE);
        if supports_library && !shell::setting(server, "archive_library")?.is_empty() {
            return Ok(Self::Library { on_standby });
        }
        let command = shell::setting(server, "archive_command")?;
        Ok(match command.trim().is_empty() {
            true => Self::Unset,
            false => Self::Command {
                command,
                on_standby,
            },
        })
    }

    /// The command with which to archive the files of a stopped server. Logs an error for a library.
    fn into_command(self) -> Option<String> {
        match self {
            Self::Command { command, .. } => Some(command),
            Self::Off | Self::Unset => None,
            Self::Library { .. } => {
                log_error!(
                    "could not archive the pending WAL files: archive_library requires a running server",
                    hint = "the archive may have a gap, so take a new base backup"
                );
                None
            }
        }
    }
}

/// Archives the files that are ready, if archiving is on. Only a cancellation is an error, because
/// a rewind must not wait for a broken archive. `known` returns whether the leader's history has a
/// timeline.
pub(crate) fn archive(
    server: &Postgres,
    known: impl Fn(Timeline) -> bool,
    control: &OperationControl,
) -> Outcome<Report> {
    let files = ready(&server.options.data_dir);
    if files.is_empty() {
        return Ok(Report::default());
    }
    let archiving = Archiving::of(server)?;
    if archiving == Archiving::Off {
        return Ok(Report::default());
    }
    let (files, foreign): (Vec<_>, Vec<_>) = files
        .into_iter()
        .partition(|file| history_timeline(file).is_none_or(&known));
    if !foreign.is_empty() {
        // If the archive had these files, standbys would follow them and leave the leader's
        // timeline.
        log::warn!(
            "not archiving the history files of timelines that are unknown to the leader: \
             {foreign:?}"
        );
    }
    let Some(command) = archiving.into_command() else {
        log_error!(
            "could not archive the pending WAL files ({}): archive_command is not set",
            files.len(),
            hint = "the archive has a gap, so take a new base backup"
        );
        return Ok(Report {
            left: count(&files),
            ..Report::default()
        });
    };
    let report = archive_all(server, &command, &files, control)?;
    log_report(&report);
    Ok(report)
}

/// Archives the file with the shutdown checkpoint, although it is not full. Another cluster that
/// restores from this archive needs it for the last part of this server's WAL.
pub(crate) fn archive_last(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let Some(command) = Archiving::of(server)?.into_command() else {
        return Ok(());
    };
    let last = ControlFile::read(&server.options).and_then(|file| {
        file.text("Latest checkpoint's REDO WAL file")
            .map(str::to_owned)
    })?;
    // An asynchronous command archives only the files that are marked as ready.
    let (dir, run_as) = (&server.options.data_dir, server.options.run_as);
    let mark = dir.join(format!("pg_wal/archive_status/{last}.ready"));
    let archived = write_server_file(dir, &mark, "", run_as)
        .and_then(|()| archive_one(server, &command, &last, control));
    files::remove(&mark)?;
    match archived {
        Err(OperationError::Failed(cause)) => {
            log_error!(
                "could not archive WAL file {last}, which contains the shutdown checkpoint: \
                 {cause}",
                hint = "fix archive_command and take a new base backup"
            );
            Ok(())
        }
        other => other,
    }
}

pub(super) fn is_archived_by_primary(server: &Postgres) -> bool {
    matches!(
        Archiving::of(server),
        Ok(Archiving::Library { on_standby } | Archiving::Command { on_standby, .. }) if !on_standby
    )
}

/// The `archive_command` of a cluster in which only the primary archives. Reading it runs `postgres`
/// three times, so one value serves a whole backlog.
pub struct PrimaryCommand(String);

impl PrimaryCommand {
    /// Fails if the server archives in another way, or not at all.
    pub fn of(server: &Postgres) -> Outcome<Self> {
        match Archiving::of(server)? {
            Archiving::Command {
                command,
                on_standby: false,
            } => Ok(Self(command)),
            Archiving::Library { .. } => bail!("archive_library requires a running primary"),
            _ => bail!("archive_command is no longer in use"),
        }
    }

    /// Archives a file in `pg_wal` or a preserved one. The former needs no disk space.
    pub fn archive(&self, server: &Postgres, file: &Path, name: &str) -> Outcome<()> {
        let system_id = || server.known_control.read(&server.options)?.system_id();
        if !name.contains('.') && system_id_in(file)? != Some(system_id()?.0) {
            bail!("{name} belongs to another database system");
        }
        let in_data_dir = file.strip_prefix(&server.options.data_dir).ok();
        let path = in_data_dir.unwrap_or(file).to_string_lossy();
        let run = || {
            run_piped(
                "sh",
                &mut shell::command(server, &self.0, &path, name),
                FILE_LIMIT,
            )
        };
        let output = match in_data_dir {
            Some(_) => run(),
            None => while_marked_ready(server, file, name, run),
        }?;
        require_success(&output)
    }
}

fn require_success(output: &ProgramOutput) -> Outcome<()> {
    match output.quote() {
        _ if output.success => Ok(()),
        message if message.is_empty() => bail!("archive_command failed without a message"),
        message => bail!("archive_command failed: {message}"),
    }
}

/// An asynchronous command archives only files that are marked as ready in their own directory.
fn while_marked_ready<T>(
    server: &Postgres,
    file: &Path,
    name: &str,
    work: impl FnOnce() -> Outcome<T>,
) -> Outcome<T> {
    let marks = file.with_file_name("archive_status");
    let mark = marks.join(format!("{name}.ready"));
    // On a full volume, a synchronous command still works.
    let _ = make_parents(&mark, server.options.run_as).map(|()| std::fs::write(&mark, ""));
    let result = work();
    remove_entry(&marks).and(result)
}

fn count(files: &[String]) -> u32 {
    u32::try_from(files.len()).unwrap_or(u32::MAX)
}

fn archive_all(
    server: &Postgres,
    command: &str,
    files: &[String],
    control: &OperationControl,
) -> Outcome<Report> {
    let mut report = Report::default();
    let mut failures_in_a_row = 0;
    for (index, file) in files.iter().enumerate() {
        if failures_in_a_row >= FAILURES_MAX {
            report.left = count(&files[index..]);
            break;
        }
        match archive_one(server, command, file, control) {
            Ok(()) => {
                report.archived += 1;
                failures_in_a_row = 0;
            }
            Err(OperationError::Failed(cause)) => {
                report.failed.push((file.clone(), cause));
                failures_in_a_row += 1;
            }
            Err(other) => return Err(other),
        }
    }
    Ok(report)
}

fn archive_one(
    server: &Postgres,
    command: &str,
    file: &str,
    control: &OperationControl,
) -> Outcome<()> {
    let output = shell::run(
        server,
        command,
        &format!("pg_wal/{file}"),
        file,
        FILE_LIMIT,
        control,
    )?;
    require_success(&output)?;
    note_archived(server, file)
}

/// Marks a file as archived. PostgreSQL archives a file without a status again, and many archives
/// refuse a file that they already have. The file with the shutdown checkpoint has no status yet,
/// because it is not full.
pub(super) fn note_archived(server: &Postgres, file: &str) -> Outcome<()> {
    let dir = &server.options.data_dir;
    archive_status::mark_done(dir, file)?;
    let done = archive_status::path(dir, file, "done");
    match files::exists(&done)? {
        true => Ok(()),
        false => write_server_file(dir, &done, "", server.options.run_as),
    }
}

fn log_report(report: &Report) {
    if report.archived > 0 {
        log::info!("pending WAL files archived by pgherd: {}", report.archived);
    }
    for (file, cause) in &report.failed {
        log_error!(
            "could not archive WAL file {file}: {cause}; the archive has a gap",
            hint = "fix archive_command and take a new base backup"
        );
    }
    if report.left > 0 {
        log::error!(
            "skipped the remaining WAL files ({}) because archiving keeps failing",
            report.left
        );
    }
}

/// The timeline of a history file; `None` for any other file.
pub fn history_timeline(file: &str) -> Option<Timeline> {
    u32::from_str_radix(file.strip_suffix(".history")?, 16)
        .ok()
        .map(Timeline)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::options::PostgresOptions;
    use std::fs;

    #[test]
    fn only_existing_files_are_ready_and_history_files_are_recognized() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let status = dir.join("pg_wal/archive_status");
        fs::create_dir_all(&status).unwrap();
        for name in [
            "0000000A.history",
            "000000010000000000000003",
            "000000010000000000000002.partial",
        ] {
            fs::write(dir.join("pg_wal").join(name), "").unwrap();
            fs::write(status.join(format!("{name}.ready")), "").unwrap();
        }
        fs::write(status.join("000000010000000000000001.ready"), "").unwrap();
        fs::write(status.join("000000010000000000000003.done"), "").unwrap();
        let wanted = [
            "000000010000000000000002.partial",
            "000000010000000000000003",
            "0000000A.history",
        ];
        assert_eq!(ready(dir), wanted);
        assert_eq!(
            wanted.map(history_timeline),
            [None, None, Some(Timeline(10))]
        );
    }

    #[test]
    fn a_file_without_a_status_is_marked_as_archived_too() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let (data, status) = (dir.join("data"), dir.join("data/pg_wal/archive_status"));
        fs::create_dir_all(&status).unwrap();
        fs::write(status.join("000000010000000000000002.ready"), "").unwrap();
        let server = Postgres::open(PostgresOptions::new("a".into(), "s", &data)).unwrap();
        for file in ["000000010000000000000002", "000000010000000000000003"] {
            archive_one(&server, "test %f != x", file, &OperationControl::new(None)).unwrap();
            assert!(
                status.join(format!("{file}.done")).exists()
                    && !status.join(format!("{file}.ready")).exists()
            );
        }
        drop(server);
    }

    #[test]
    fn archiving_is_not_taken_for_an_interrupted_rewind() {
        use crate::data_dir::rewind_marker::{Found, begin};
        let temporary = tempfile::tempdir().unwrap();
        let data = temporary.path().join("data");
        fs::create_dir_all(data.join("pg_wal/archive_status")).unwrap();
        let server = Postgres::open(PostgresOptions::new("a".into(), "s", &data)).unwrap();
        let file = "000000010000000000000002";
        archive_one(&server, "true", file, &OperationControl::new(None)).unwrap();
        assert!(matches!(begin(&server, "b").unwrap(), Found::Whole));
        drop(server);
    }
}
