//! Writes a marker before an operation creates a data directory, and removes it afterwards. If
//! pgherd finds the marker at startup, the staging directory is incomplete. The marker also
//! identifies the process that may still be writing to it.

use crate::process::error::Outcome;
use crate::server::{Postgres, files};
use pgherd_process::{PidFd, descendants, proc_files, start_ticks};
use pgherd_state_file::names;
use rustix::process::{Pid, Signal, kill_process_group};
use std::path::PathBuf;
use std::time::Duration;

/// Identifies the workers of a user's command, even after they have left its process group.
pub(crate) const TAG_VARIABLE: &str = "PGHERD_COMMAND_ID";
/// A worker may start another one before it is killed.
const KILL_ROUNDS_MAX: usize = 10;

pub fn marker(server: &Postgres) -> PathBuf {
    server.state.path().join(names::OPERATION)
}

/// Records the running process in the marker.
pub(crate) fn note(server: &Postgres, operation: &str, pid: Option<u32>) -> Outcome<()> {
    note_tagged(server, operation, pid, None)
}

/// Like `note`, for a process that has this value in [`TAG_VARIABLE`].
pub(crate) fn note_tagged(
    server: &Postgres,
    operation: &str,
    pid: Option<u32>,
    tag: Option<&str>,
) -> Outcome<()> {
    let pid = pid.and_then(|p| i32::try_from(p).ok());
    let ticks = pid.and_then(start_ticks);
    let record =
        serde_json::json!({ "operation": operation, "pid": pid, "start_ticks": ticks, "tag": tag });
    server.state.write(&marker(server), &record.to_string())
}

/// Removes the marker. Called after the staging directory has replaced the data directory.
pub fn finish(server: &Postgres) -> Outcome<()> {
    files::remove(&marker(server))
}

/// Kills a process and all its descendants.
pub fn end(pid: i32) {
    let pids = descendants(pid).into_iter().chain([pid]);
    let processes: Vec<PidFd> = pids.filter_map(|pid| PidFd::open(pid).ok()).collect();
    for process in &processes {
        let _ = process.signal(Signal::KILL);
    }
    if let Some(group) = Pid::from_raw(pid) {
        let _ = kill_process_group(group, Signal::KILL);
    }
    for process in &processes {
        process.wait(Duration::from_secs(10));
    }
}

/// Kills the processes that have inherited the tag. They would write into the next data directory.
pub(crate) fn kill_tagged(tag: &str) {
    let entry = format!("{TAG_VARIABLE}={tag}");
    let is_tagged = |pid: &i32| {
        let variables = proc_files::read_text(format!("/proc/{pid}/environ"));
        variables.is_some_and(|it| it.split('\0').any(|variable| variable == entry))
    };
    for _ in 0..KILL_ROUNDS_MAX {
        let mut workers = proc_files::all_pids().filter(is_tagged).peekable();
        if workers.peek().is_none() {
            return;
        }
        workers.for_each(end);
    }
}
