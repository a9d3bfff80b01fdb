//! Writes a marker before an operation creates a data directory, and removes it afterwards. If
//! pgherd finds the marker at startup, the staging directory is incomplete. The marker also
//! identifies the process that may still be writing to it.

use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use pgherd_process::{PidFd, descendants, start_ticks};
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) fn marker(server: &Postgres) -> PathBuf {
    server.state.path().join("operation")
}

/// Records the running process in the marker.
pub(crate) fn note(server: &Postgres, operation: &str, pid: Option<u32>) -> Outcome<()> {
    let pid = pid.and_then(|p| i32::try_from(p).ok());
    let ticks = pid.and_then(start_ticks);
    let text =
        serde_json::json!({ "operation": operation, "pid": pid, "start_ticks": ticks }).to_string();
    server.state.write(&marker(server), &text)
}

/// Removes the marker. Called after the staging directory has replaced the data directory.
pub(crate) fn finish(server: &Postgres) -> Outcome<()> {
    let path = marker(server);
    match fs::remove_file(&path) {
        Err(e) if e.kind() != ErrorKind::NotFound => {
            Err(e).tried(|| format!("remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Kills a process and all its descendants.
pub(crate) fn end(pid: i32) {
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
