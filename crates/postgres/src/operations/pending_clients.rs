//! Disconnects clients that delay a shutdown.
//!
//! The postmaster starts a process for each connection that it will reject, and exits only after all
//! of them. Such a process waits for the client's startup packet until `authentication_timeout`. That
//! packet never arrives if, for example, the virtual IP address has moved meanwhile.

use pgherd_postmaster::{Postmaster, fast_shutdown, title};
use pgherd_process::{PidFd, Stat};
use rustix::process::Signal;
use std::time::{Duration, Instant};

/// A client that is alive has received its error within this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct PendingClients<'a> {
    postmaster: &'a Postmaster,
    /// Their processes at the last check.
    seen: Vec<PidFd>,
    checked_at: Instant,
}

impl<'a> PendingClients<'a> {
    /// The postmaster must have been requested to shut down.
    pub fn new(postmaster: &'a Postmaster) -> Self {
        Self {
            postmaster,
            seen: Vec::new(),
            checked_at: Instant::now(),
        }
    }

    /// Call this repeatedly during the shutdown.
    pub fn disconnect(&mut self) {
        if self.checked_at.elapsed() < CHECK_INTERVAL {
            return;
        }
        for process in &self.seen {
            let _ = process.signal(Signal::TERM);
        }
        // Any other child sets its own title before it first sleeps.
        let inherited = title(self.postmaster.pid);
        let awaits_packet = |pid: i32| {
            let process = PidFd::open(pid).ok()?;
            let sleeps = Stat::read(pid)?.sleeps;
            (sleeps && Some(title(pid)?) == inherited).then_some(process)
        };
        let children = fast_shutdown::children(self.postmaster);
        self.seen = children.into_iter().filter_map(awaits_packet).collect();
        self.checked_at = Instant::now();
    }
}
