//! Removes the leader's virtual IP addresses when the lease expires. This runs on a separate
//! thread, because reading the address file may block on a hung disk and must not delay killing
//! PostgreSQL.
//!
//! If both the agent and PostgreSQL have exited, the other members do not wait for the lease, so the
//! addresses are removed at once.
//!
//! In maintenance mode the addresses have no lifetime, and may outlast the agent. The guard process
//! then remains to remove them when PostgreSQL stops.

use crate::log_file::Log;
use crate::place;
use crate::post::Post;
use pgherd_postmaster::{Alive, alive};
use pgherd_types::VirtualIp;
use pgherd_virtual_ip::ADDRESS_REMOVAL_DELAY;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryIter, sync_channel};
use std::time::Duration;

/// The capacity of the queue of log lines. Further lines are dropped.
const LINES_MAX: usize = 64;
const PRIMARY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The addresses survive `pg_ctl restart`.
const RESTART_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Addresses {
    state_dir: PathBuf,
    /// Started on first use.
    thread: Option<SyncSender<Duration>>,
    lines: Receiver<String>,
    line_sender: SyncSender<String>,
    /// The thread that monitors PostgreSQL exits when this is dropped.
    monitor: Option<SyncSender<()>>,
}

impl Addresses {
    pub(crate) fn new(state_dir: PathBuf) -> Self {
        let (line_sender, lines) = sync_channel(LINES_MAX);
        Self {
            state_dir,
            thread: None,
            lines,
            line_sender,
            monitor: None,
        }
    }

    /// Removes the addresses as soon as no process of PostgreSQL is left, and returns immediately.
    pub(crate) fn agent_disconnected(&mut self, data_dir: PathBuf) {
        let (monitor, cancelled) = sync_channel(0);
        let (state_dir, line_sender) = (self.state_dir.clone(), self.line_sender.clone());
        let work = move || {
            let addresses = pgherd_virtual_ip::read(&state_dir);
            while addresses.iter().any(pgherd_virtual_ip::is_present)
                && cancelled.recv_timeout(ADDRESS_REMOVAL_DELAY) == Err(RecvTimeoutError::Timeout)
            {
                if alive(&data_dir) == Alive::Nothing {
                    for line in remove_all(&addresses, "pgherd and PostgreSQL have exited") {
                        let _ = line_sender.try_send(line);
                    }
                    return;
                }
            }
        };
        self.monitor = spawn(work).then_some(monitor);
    }

    pub(crate) fn agent_connected(&mut self) {
        self.monitor = None;
    }

    /// Schedules the removal of the addresses after a delay, and returns immediately.
    pub(crate) fn remove_after(&mut self, delay: Duration) {
        if self.thread.is_none() {
            self.thread = self.start();
        }
        if let Some(thread) = &self.thread {
            // If the queue is full, a removal is already pending.
            let _ = thread.try_send(delay);
        }
    }

    fn start(&self) -> Option<SyncSender<Duration>> {
        let (thread, requests) = sync_channel(1);
        let (state_dir, line_sender) = (self.state_dir.clone(), self.line_sender.clone());
        let work = move || {
            for delay in requests {
                std::thread::sleep(delay);
                let addresses = pgherd_virtual_ip::read(&state_dir);
                for line in remove_all(&addresses, "the leader lock was lost or is about to expire")
                {
                    let _ = line_sender.try_send(line);
                }
            }
        };
        spawn(work).then_some(thread)
    }

    /// The pending log lines.
    pub(crate) fn lines(&self) -> TryIter<'_, String> {
        self.lines.try_iter()
    }
}

/// If the thread cannot be started, the kernel removes the addresses when their lifetime expires.
fn spawn(work: impl FnOnce() + Send + 'static) -> bool {
    let thread = std::thread::Builder::new().name("virtual-ip".to_owned());
    thread.stack_size(128 << 10).spawn(work).is_ok()
}

/// Blocks while the primary holds addresses without a lifetime and no agent manages them. The
/// guard's lock must have been released, so that the next agent can start its own guard.
pub(crate) fn remove_when_primary_stops(post: &Post, log: &Log) {
    let mut addresses = pgherd_virtual_ip::read(&post.state_dir);
    let mut primary_seen_at = pgherd_clock::boottime();
    addresses.retain(pgherd_virtual_ip::is_permanent);
    if !addresses.is_empty() {
        log.record("waiting to remove the virtual IP addresses when PostgreSQL stops");
    }
    while addresses.iter().any(pgherd_virtual_ip::is_present)
        && place::holder(&post.state_dir).is_none()
    {
        let now = pgherd_clock::boottime();
        let is_standby = post.data_dir.join("standby.signal").exists();
        if !is_standby && matches!(alive(&post.data_dir), Alive::Postmaster(_)) {
            primary_seen_at = now;
        } else if now.since(primary_seen_at) >= RESTART_TIMEOUT {
            let lines = remove_all(&addresses, "PostgreSQL no longer runs as a primary");
            return lines.iter().for_each(|line| log.record(line));
        }
        std::thread::sleep(PRIMARY_CHECK_INTERVAL);
    }
}

/// Returns the log lines.
fn remove_all(addresses: &[VirtualIp], cause: &str) -> Vec<String> {
    let removed = |ip: &VirtualIp| {
        let place = format!("the virtual IP address {ip} on {}", ip.interface);
        match pgherd_virtual_ip::remove(ip) {
            Ok(true) => Some(format!("{cause}: removed {place}")),
            Ok(false) => None,
            // An interface that does not exist has no addresses.
            Err(e) if e.kind() == ErrorKind::NotFound => None,
            Err(e) => Some(format!("could not remove {place}: {e}")),
        }
    };
    let is_virtual = |ip: &&VirtualIp| !pgherd_virtual_ip::is_servers_only_address(ip);
    addresses
        .iter()
        .filter(is_virtual)
        .filter_map(removed)
        .collect()
}
