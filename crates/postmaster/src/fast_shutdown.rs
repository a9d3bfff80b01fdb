//! Requests a fast shutdown so that no client sees a commit that still waits for a standby.
//!
//! The postmaster terminates its backends one after another. A backend that waits for a standby
//! then completes its commit, and one that has not been signaled yet can report the result to its
//! client. For a repeated `INSERT ... ON CONFLICT DO NOTHING`, that is an acknowledgement of a row
//! that no standby has. The backends are therefore suspended until all of them have the signal.

use crate::kill::signal_children;
use crate::{Postmaster, title};
use pgherd_process::{PidFd, Stat, descendants, parent, proc_files, sleep_number};
use rustix::process::Signal;
use std::time::{Duration, Instant};

/// The postmaster flushes `postmaster.pid` before it signals its children. While it waits for the
/// disk, only the caller's limit applies.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(10);
const SUSPENSION_TIMEOUT: Duration = Duration::from_secs(1);
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Sends SIGINT to the postmaster, and resumes its children once it has signaled them. Returns
/// false if it has not done so by the timeout or until `gives_up`. The children then stay
/// suspended, and the caller must kill them.
pub fn request(postmaster: &Postmaster, mut gives_up: impl FnMut() -> bool) -> bool {
    let Some(process) = PidFd::of(postmaster.pid, postmaster.start_ticks) else {
        return true;
    };
    let children = children(postmaster);
    signal_children(postmaster.pid, &children, Signal::STOP);
    await_suspension(&children);
    let _ = process.signal(Signal::INT);
    let mut since = Instant::now();
    while !has_signaled(postmaster, &children) {
        if Stat::read(postmaster.pid).is_some_and(|stat| stat.waits_for_disk) {
            since = Instant::now();
        }
        if process.wait(SIGNAL_POLL_INTERVAL) || gives_up() || since.elapsed() > SIGNAL_TIMEOUT {
            return false;
        }
    }
    signal_children(postmaster.pid, &children, Signal::CONT);
    true
}

/// The logging collector must keep running. The postmaster logs the request before it signals its
/// children, and would block on a full pipe.
pub fn children(postmaster: &Postmaster) -> Vec<i32> {
    let is_logger = |pid| title(pid).is_some_and(|it| it.trim_end().ends_with(": logger"));
    let mut found = descendants(postmaster.pid);
    found.retain(|pid| parent(*pid) == Some(postmaster.pid) && !is_logger(*pid));
    found
}

/// A process stops only when it is next scheduled. If SIGTERM has arrived by then, it takes that
/// signal first, and `has_signaled` would never see it pending. Processes that are blocked on I/O
/// are not awaited.
fn await_suspension(children: &[i32]) {
    let is_runnable = |pid: &i32| {
        let status = proc_files::read_text(format!("/proc/{pid}/status"));
        status.is_some_and(|it| it.contains("\nState:\tR"))
    };
    let started_at = Instant::now();
    while children.iter().any(is_runnable) && started_at.elapsed() < SUSPENSION_TIMEOUT {
        std::thread::sleep(SIGNAL_POLL_INTERVAL);
    }
}

/// The postmaster does not sleep between the first and the last signal.
fn has_signaled(postmaster: &Postmaster, children: &[i32]) -> bool {
    children.iter().any(|pid| has_pending_sigterm(*pid)) && sleep_number(postmaster.pid).is_some()
}

fn has_pending_sigterm(pid: i32) -> bool {
    let pending = || {
        let status = proc_files::read_text(format!("/proc/{pid}/status"))?;
        let mask = status.lines().find_map(|it| it.strip_prefix("ShdPnd:"))?;
        u64::from_str_radix(mask.trim(), 16).ok()
    };
    pending().is_some_and(|mask| mask & (1 << (Signal::TERM.as_raw() - 1)) != 0)
}
