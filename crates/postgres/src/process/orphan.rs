//! Starts the postmaster as a child of PID 1. In a Pod with a shared process namespace, sidecars
//! identify it by that parent, for example to signal it after a certificate has changed.

use crate::process::error::{Outcome, Tried};
use pgherd_postmaster::server_processes;
use pgherd_process::{PidFd, descendants, start_ticks};
use pgherd_types::{Error, bail};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// `setsid` exits as soon as it has forked.
const FORK_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Whether this agent runs in a Pod, and is not PID 1 itself.
pub(crate) fn is_needed() -> bool {
    std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() && std::process::id() != 1
}

/// Runs `setsid`, which forks if it leads a process group. Both processes count as servers of `dir`
/// from the start, so a fence misses neither. If the server has exited at once, the returned process
/// has exited too.
pub(crate) fn spawn(mut setsid: Command, dir: &Path) -> Outcome<(i32, PidFd)> {
    let spawning = || "spawn postgres through setsid (util-linux)".to_owned();
    let earlier = server_processes(dir);
    let mut child = setsid.process_group(0).spawn().tried(spawning)?;
    let child_pid = i32::try_from(child.id()).unwrap_or(-1);
    let child_exit = PidFd::open(child_pid);
    let deadline = Instant::now() + FORK_TIMEOUT;
    while child.try_wait().tried(spawning)?.is_none() {
        if Instant::now() >= deadline {
            let _ = child.kill().and_then(|()| child.wait());
            bail!("could not spawn postgres: setsid did not fork");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let mut started = server_processes(dir);
    let own = descendants(i32::try_from(std::process::id()).unwrap_or(-1));
    started.retain(|pid| !earlier.contains(pid) && !own.contains(pid));
    let oldest = started
        .into_iter()
        .filter_map(|pid| Some((start_ticks(pid)?, pid)))
        .min();
    match oldest.and_then(|(_, pid)| Some((pid, PidFd::open(pid).ok()?))) {
        Some(postmaster) => Ok(postmaster),
        None => Ok((
            child_pid,
            child_exit
                .map_err(Error::new)
                .tried(|| "watch postgres".to_owned())?,
        )),
    }
}
