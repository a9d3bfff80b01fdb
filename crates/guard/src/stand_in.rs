//! The lifecycle of the stand-in, which responds to the primary's health checks while the agent is
//! down. It is a child process, so that no HTTP client can delay fencing and an idle guard needs no
//! HTTP server.
//!
//! The agent attaches the stand-in's configuration to a message, as a file in memory. The guard
//! never reads that file and passes it on as standard input, so the TLS key reaches neither a disk
//! nor a command line.
//!
//! No stand-in starts for a primary that is starting, stopping or isolated, or for a frozen agent,
//! which still has the port.
//!
//! An older pgherd takes the stand-in for an agent with an invalid status, which can delay an
//! election until the stand-in exits but cannot cause one.
//!
//! The stand-in does not read the DCS. It exits as soon as an early failover is possible: when it has
//! lost contact with PostgreSQL or with the synchronous standbys.

use crate::log_file::Log;
use crate::message::StandInOrder;
use crate::place;
use crate::post::Post;
use pgherd_types::{FenceOrder, Instant, Result, ResultExt, bail, err};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};

/// The first argument. The data directory, the state directory, the deadline and the guard's PID
/// follow. Guard and stand-in are always the same binary.
const COMMAND: &str = "stand-in";

/// The agent's handle of the stand-in's configuration.
#[derive(Clone, Default)]
pub struct StandInConfigFile(Arc<Mutex<Option<Arc<OwnedFd>>>>);

impl StandInConfigFile {
    /// The guard receives the new content with the next message.
    pub fn replace(&self, content: &[u8]) -> io::Result<()> {
        let mut file = File::from(memfd_create("pgherd-stand-in", MemfdFlags::CLOEXEC)?);
        file.write_all(content)?;
        let file = Some(Arc::new(file.into()));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = file;
        Ok(())
    }

    pub(crate) fn current(&self) -> Option<Arc<OwnedFd>> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// The command line of a stand-in process.
pub struct StandIn {
    pub data_dir: PathBuf,
    state_dir: PathBuf,
    /// No health check may succeed from this time on.
    pub until: Instant,
    guard: i32,
}

impl StandIn {
    /// Parses the command line. `None` if it is not that of a stand-in.
    pub fn wanted(arguments: impl Iterator<Item = OsString>) -> Option<Self> {
        let mut arguments = arguments.skip(1);
        arguments.next().filter(|first| first == COMMAND)?;
        Some(Self {
            data_dir: arguments.next()?.into(),
            state_dir: arguments.next()?.into(),
            until: Instant::from_millis(arguments.next()?.to_str()?.parse().ok()?),
            guard: arguments.next()?.to_str()?.parse().ok()?,
        })
    }

    /// Calls `serve` with the configuration and a function that writes to the guard's log. `serve`
    /// returns why it has ended. The process is killed if the guard exits first.
    pub fn run(&self, serve: impl FnOnce(&[u8], &dyn Fn(&str)) -> String) {
        let _ = std::fs::write("/proc/self/comm", "pgherd-stand-in");
        let log = Log::start(place::log_path(&self.state_dir));
        let record = |what: &str| log.record(&format!("stand-in: {what}"));
        let cause = match self.tie_to_guard().and_then(|()| read_config()) {
            Ok(config) => serve(&config, &record).into(),
            Err(cause) => cause,
        };
        record(&format!("exiting: {cause}"));
        log.close();
    }

    fn tie_to_guard(&self) -> Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))
            .map_err(|e| err!("could not monitor the guard process: {e}"))?;
        match getppid() == Pid::from_raw(self.guard) {
            true => Ok(()),
            false => bail!("the guard process has exited"),
        }
    }
}

/// Rewinds first, because an earlier stand-in may have read the same open file.
fn read_config() -> Result<Vec<u8>> {
    let mut config = Vec::new();
    rustix::fs::seek(io::stdin(), rustix::fs::SeekFrom::Start(0))
        .map_err(io::Error::from)
        .and_then(|_| io::stdin().read_to_end(&mut config))
        .context("could not read the configuration")?;
    Ok(config)
}

/// The guard's side. No method blocks.
#[derive(Default)]
pub(crate) struct Supervisor {
    config: Option<OwnedFd>,
    /// The deadline of a stand-in that would start now.
    until: Option<Instant>,
    /// Dropping the sender kills the stand-in.
    running: Option<SyncSender<()>>,
}

impl Supervisor {
    pub(crate) fn configure(&mut self, config: OwnedFd) {
        self.config = Some(config);
    }

    /// Any order but `Keep` comes from an agent that has the REST port or is about to bind it. That
    /// includes every order from a release without a stand-in.
    pub(crate) fn take(&mut self, fence: FenceOrder, order: StandInOrder) {
        match (fence, order) {
            (FenceOrder::Armed { .. }, StandInOrder::Keep) => self.until = None,
            (FenceOrder::Armed { stop_at, .. }, StandInOrder::Until(until)) => {
                self.stop();
                self.until = Some(until.min(stop_at));
            }
            (FenceOrder::Disarmed, _) | (_, StandInOrder::Off) => self.stop(),
        }
    }

    pub(crate) fn stop(&mut self) {
        (self.until, self.running) = (None, None);
    }

    /// Starts a stand-in if the last order allows it. Called when no agent is connected anymore.
    pub(crate) fn start(&mut self, post: &Post, now: Instant, log: &Log) {
        let until = self.until.take().filter(|until| now < *until);
        let (Some(until), Some(config)) = (until, &self.config) else {
            return;
        };
        match supervise(post, until, config, log) {
            Ok(running) => self.running = Some(running),
            Err(e) => log.record(&start_failure(&e)),
        }
    }
}

/// Runs the stand-in from a separate thread, because executing a binary can block on a hung disk.
fn supervise(
    post: &Post,
    until: Instant,
    config: &OwnedFd,
    log: &Log,
) -> io::Result<SyncSender<()>> {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("pgherd")
        .arg(COMMAND)
        .args([&post.data_dir, &post.state_dir])
        .arg(until.as_millis().to_string())
        .arg(std::process::id().to_string())
        .stdin(config.try_clone()?)
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let (running, stopped) = sync_channel(0);
    let record = log.recorder();
    // The parent death signal is sent when this thread exits, so the thread must outlive the child.
    let work = move || match command.spawn() {
        Ok(mut child) => {
            let _ = stopped.recv();
            let _ = child.kill();
            let _ = child.wait();
            record("the stand-in has exited");
        }
        Err(e) => record(&start_failure(&e)),
    };
    std::thread::Builder::new()
        .name("stand-in".to_owned())
        .stack_size(128 << 10)
        .spawn(work)?;
    Ok(running)
}

fn start_failure(error: &io::Error) -> String {
    format!("could not start the stand-in: {error}; health checks fail until pgherd is restarted")
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::LeaseId;
    use std::sync::mpsc::TryRecvError;

    #[test]
    fn only_a_starting_agent_keeps_the_stand_in_and_none_outlasts_the_fence_deadline() {
        let at = Instant::from_millis;
        let armed = FenceOrder::Armed {
            lease: LeaseId::new(1),
            stop_at: at(100),
            kill_at: at(200),
        };
        for (fence, order, continues, next_until) in [
            (armed, StandInOrder::Keep, true, None),
            (armed, StandInOrder::Off, false, None),
            (armed, StandInOrder::Until(at(50)), false, Some(at(50))),
            (armed, StandInOrder::Until(at(150)), false, Some(at(100))),
            (FenceOrder::Disarmed, StandInOrder::Keep, false, None),
            (
                FenceOrder::Disarmed,
                StandInOrder::Until(at(50)),
                false,
                None,
            ),
        ] {
            let (running, stopped) = sync_channel(0);
            let mut supervisor = Supervisor {
                config: None,
                until: Some(at(70)),
                running: Some(running),
            };
            supervisor.take(fence, order);
            let is_running = stopped.try_recv() == Err(TryRecvError::Empty);
            assert_eq!(
                (is_running, supervisor.until),
                (continues, next_until),
                "{fence:?} {order:?}"
            );
        }
    }
}
