//! Archives the placeholders of skipped timeline IDs ([`timeline_files`]). A recovery with
//! `recovery_target_timeline = latest` stops searching at the first ID that the archive lacks, and
//! would silently miss every later commit.
//!
//! A recovery fails if the last history file that it finds is a placeholder. A gap is therefore
//! filled from the top, after the timeline above it has been archived. The files go through
//! PostgreSQL's archiver, which `archive_library` and asynchronous archive commands require.

use crate::config_files::recovery_section::RESTORE_COMMAND;
use crate::data_dir::timeline_files;
use crate::operations::shell;
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::process::exit_watch::PidFd;
use crate::process::{find_postmaster, server_processes, title};
use crate::server::Postgres;
use crate::server::archiving::is_process;
use crate::server::control_data::starts_in_recovery;
use crate::server::file_modes::write_server_file;
use pgherd_types::{RunningServer, Timeline};
use rustix::process::Signal;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// How long `restore_command` or the archiver may take for one history file.
const FILE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The delay doubles after each failure. An archive that has a file may refuse it forever.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(30);
const ATTEMPTS_MAX: u32 = 8;
/// The destination of `restore_command`. Only a server in recovery uses this name.
const PROBE_FILE: &str = "pg_wal/RECOVERYHISTORY";

/// Fills the gaps in the background, once for each timeline of the local primary.
#[derive(Debug, Default)]
pub struct GapArchiver {
    timeline: Option<Timeline>,
    attempt: Option<JoinHandle<Outcome<()>>>,
    failures: u32,
    due_at: Option<Instant>,
}

impl GapArchiver {
    /// Call this after each observation of a running server.
    pub fn observed(&mut self, server: &Arc<Postgres>, running: &RunningServer) {
        if let Some(attempt) = self.attempt.take_if(|it| it.is_finished())
            && let Ok(Err(error)) = attempt.join()
        {
            self.failed(&error);
        }
        let Some(timeline) = running.timeline.filter(|_| !running.in_recovery) else {
            return;
        };
        if self.attempt.is_some() {
            return;
        }
        if self.timeline.replace(timeline) != Some(timeline) {
            (self.failures, self.due_at) = (0, Some(Instant::now()));
        }
        if self.due_at.take_if(|at| *at <= Instant::now()).is_none() {
            return;
        }
        let ancestors = running.history.iter().map(|row| row.timeline);
        let (server, gaps) = (server.clone(), gaps(ancestors.chain([timeline])));
        if gaps.is_empty() {
            return;
        }
        let work = move || gaps.into_iter().try_for_each(|gap| fill(&server, gap));
        match thread::Builder::new().name("archive".into()).spawn(work) {
            Ok(attempt) => self.attempt = Some(attempt),
            Err(e) => self.failed(&OperationError::failed(e.to_string())),
        }
    }

    fn failed(&mut self, error: &OperationError) {
        if self.failures == 0 && !matches!(error, OperationError::Cancelled) {
            log::warn!(
                "could not archive the history files of skipped timeline IDs: {error}; a restore \
                 of an older backup may stop at the gap; hint: check the archiver, and set \
                 restore_command so that pgherd can skip the files that the archive has"
            );
        }
        self.due_at = Some(Instant::now() + FIRST_RETRY_DELAY * 2_u32.pow(self.failures));
        self.failures += 1;
        self.due_at.take_if(|_| self.failures >= ATTEMPTS_MAX);
    }
}

/// The IDs that are missing between these ascending timelines, the newest gap first.
fn gaps(timelines: impl Iterator<Item = Timeline>) -> Vec<Range<u32>> {
    let timelines: Vec<_> = timelines.collect();
    let gaps = timelines.windows(2).map(|it| it[0].next().0..it[1].0);
    gaps.filter(|gap| !gap.is_empty()).rev().collect()
}

/// Some archives overwrite a file, and the ID may be that of a timeline which only the archive has.
/// `restore_command` shows what is there, provided that it reads this server's archive. Otherwise
/// the archiver's status files apply.
fn fill(server: &Postgres, gap: Range<u32>) -> Outcome<()> {
    let above = History::new(server, gap.end);
    above.wait_for_archiver()?;
    let can_probe = above.is_restorable()?;
    if !above.status("done").exists() && !can_probe {
        return Ok(());
    }
    if shell::setting(server, "archive_mode")? == "off" {
        return Ok(());
    }
    for file in gap.rev().map(|number| History::new(server, number)) {
        let is_archived = match can_probe {
            true => file.is_restorable()?,
            false => file.status("done").exists() || !file.path().exists(),
        };
        if !is_archived {
            file.archive()?;
        }
    }
    Ok(())
}

/// The history file of one timeline ID.
struct History<'a> {
    server: &'a Postgres,
    name: String,
}

impl<'a> History<'a> {
    fn new(server: &'a Postgres, timeline: u32) -> Self {
        let name = format!("{timeline:08X}.history");
        Self { server, name }
    }

    fn path(&self) -> PathBuf {
        self.server.options.data_dir.join("pg_wal").join(&self.name)
    }

    fn status(&self, state: &str) -> PathBuf {
        let name = format!("pg_wal/archive_status/{}.{state}", self.name);
        self.server.options.data_dir.join(name)
    }

    /// Whether `restore_command` returns the file.
    fn is_restorable(&self) -> Outcome<bool> {
        let (server, config) = (self.server, self.server.config());
        let command = config.recovery.get(RESTORE_COMMAND);
        let command = command.or(config.parameters.get(RESTORE_COMMAND));
        let Some(command) = command.filter(|_| !server.archive_is_suspended()) else {
            return Ok(false);
        };
        self.require_primary()?;
        let shell = shell::command(server, command, PROBE_FILE, &self.name);
        let log = server.state.path().join("timeline-probe.log");
        let control = OperationControl::new(None);
        let ran =
            (server.options).run_within(FILE_TIMEOUT, "sh", shell, &log, &control, |_| Ok(()));
        let was_restored = fs::remove_file(server.options.data_dir.join(PROBE_FILE)).is_ok();
        Ok(ran?.success && was_restored)
    }

    /// A file that the archive refuses is withdrawn, because it would block all WAL behind it.
    fn archive(&self) -> Outcome<()> {
        let options = &self.server.options;
        let write = |path, text| write_server_file(&options.data_dir, path, text, options.run_as);
        let (path, ready) = (self.path(), self.status("ready"));
        self.require_primary()?;
        if !path.exists() {
            write(&path, timeline_files::UNUSED)?;
        }
        let _ = fs::remove_file(self.status("done"));
        write(&ready, "")?;
        self.wait_for_archiver().inspect_err(|_| {
            let _ = fs::remove_file(&ready);
        })
    }

    fn wait_for_archiver(&self) -> Outcome<()> {
        let is_pending = || self.status("ready").exists();
        if !is_pending() {
            return Ok(());
        }
        let mut processes = server_processes(&self.server.options.data_dir).into_iter();
        let archiver =
            processes.find(|pid| title(*pid).is_some_and(|it| is_process(&it, "archiver")));
        let Some(archiver) = archiver else {
            return Err(OperationError::failed("the archiver is not running"));
        };
        let refusal = format!("failed on {}", self.name);
        let is_refused = || title(archiver).is_some_and(|it| it.contains(&refusal));
        // The title may be left from the previous attempt.
        let was_refused = is_refused();
        if let Ok(process) = PidFd::open(archiver) {
            let _ = process.signal(Signal::USR1);
        }
        let deadline = Instant::now() + FILE_TIMEOUT;
        while is_pending() {
            if Instant::now() >= deadline || (is_refused() && !was_refused) {
                let cause = format!("the archiver has not archived {}", self.name);
                return Err(OperationError::failed(cause));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// The server may have been demoted since the attempt began, and may be being rewound.
    fn require_primary(&self) -> Outcome<()> {
        let data_dir = &self.server.options.data_dir;
        let runs = find_postmaster(data_dir).is_some_and(|it| it.accepts_clients());
        match runs && !starts_in_recovery(data_dir) {
            true => Ok(()),
            false => Err(OperationError::Cancelled),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gaps_of_a_history_are_listed_from_the_newest() {
        let of = |timelines: &[u32]| gaps(timelines.iter().copied().map(Timeline));
        assert_eq!(of(&[1, 3, 4, 37]), [5..37, 2..3]);
        assert!(of(&[1, 2, 3]).is_empty() && of(&[1]).is_empty());
    }
}
