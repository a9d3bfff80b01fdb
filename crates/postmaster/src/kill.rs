//! Stops PostgreSQL by signals, until no process of its data directory is alive. Everything here is
//! synchronous and needs no runtime, so the fence thread can do it while the rest of pgherd hangs.

use crate::{Directory, Postmaster, find_postmaster, server_processes};
use pgherd_process::{PidFd, Stat, descendants, parent};
use pgherd_types::Error;
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How long one round waits for the killed processes to exit.
const KILL_ROUND_TIMEOUT: Duration = Duration::from_secs(5);

static LAST_STOPPED: AtomicI32 = AtomicI32::new(0);
/// The deadline of the fence, in milliseconds of the boot-time clock.
static FENCE_DUE_AT: AtomicU64 = AtomicU64::new(u64::MAX);

/// Whether the exit of this postmaster is no crash, because the fence is due, or because it is the
/// last one that this process has killed or stopped immediately.
pub fn was_stopped_here(postmaster: &Postmaster) -> bool {
    is_fence_due() || LAST_STOPPED.load(Ordering::Relaxed) == postmaster.pid
}

fn is_fence_due() -> bool {
    FENCE_DUE_AT.load(Ordering::SeqCst) <= pgherd_clock::boottime().as_millis()
}

/// Stops or kills the server of one data directory, and never touches another. It reads the data
/// directory, and so blocks on a hung disk. The fence uses `Fencer` instead.
#[derive(Clone, Debug)]
pub struct Killer {
    /// The data directory.
    pub data_dir: PathBuf,
}

impl Killer {
    /// Creates a killer for this data directory.
    pub fn new(data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
        }
    }

    /// Sends SIGQUIT to the postmaster, which then terminates its children immediately. Does not
    /// wait for that. Returns true if there was a postmaster.
    pub fn stop_immediate(&self) -> bool {
        Target::find(&self.data_dir).stop_immediate()
    }

    /// Resumes the processes that a previous agent has left suspended.
    pub fn resume(&self) {
        Target::find(&self.data_dir).resume();
    }

    /// Signals the postmaster, if there is one. Returns true if the signal was sent.
    pub fn signal_postmaster(&self, signal: Signal) -> bool {
        Target::find(&self.data_dir).signal_postmaster(signal)
    }

    /// Is any process of the data directory alive?
    pub fn anything_alive(&self) -> bool {
        !server_processes(&self.data_dir).is_empty()
    }

    /// Kills every process of the data directory and returns when none is left. Fails after
    /// `timeout`, because a process in uninterruptible sleep cannot be killed.
    pub fn kill_all(&self, timeout: Duration) -> Result<(), StillAlive> {
        kill_all(timeout, || Target::find(&self.data_dir))
    }
}

/// Identifies the processes of one data directory. Only `find` may block on disk I/O.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    directory: Directory,
    postmaster: Option<Postmaster>,
}

impl Target {
    /// Reads the data directory and its `postmaster.pid`.
    pub(crate) fn find(data_dir: &Path) -> Self {
        Self {
            directory: Directory::of(data_dir),
            postmaster: find_postmaster(data_dir),
        }
    }

    /// Knows only the path of the data directory. That is enough to kill its processes, unless the
    /// path has symbolic links.
    pub(crate) fn unread(data_dir: &Path) -> Self {
        Self {
            directory: Directory::unread(data_dir),
            postmaster: None,
        }
    }

    pub(crate) fn signal_postmaster(&self, signal: Signal) -> bool {
        self.open_postmaster()
            .is_some_and(|(_, postmaster)| postmaster.signal(signal).is_ok())
    }

    /// A suspended server would handle SIGQUIT only after resuming, so it is killed instead.
    pub(crate) fn stop_immediate(&self) -> bool {
        self.note_stop();
        let stat = self.open_postmaster().and_then(|(pid, _)| Stat::read(pid));
        match stat.is_some_and(|it| it.is_suspended) {
            true => !self.kill().is_empty(),
            false => self.signal_postmaster(Signal::QUIT),
        }
    }

    /// If the previous deadline has passed, the exit of this postmaster remains expected.
    pub(crate) fn expect_exit_from(&self, deadline: Option<pgherd_types::Instant>) {
        if is_fence_due() {
            self.note_stop();
        }
        let due_at = deadline.map_or(u64::MAX, pgherd_types::Instant::as_millis);
        FENCE_DUE_AT.store(due_at, Ordering::SeqCst);
    }

    fn note_stop(&self) {
        if let Some(postmaster) = self.postmaster {
            LAST_STOPPED.store(postmaster.pid, Ordering::Relaxed);
        }
    }

    /// Suspends the postmaster, and then its children. The second pass finds a child that was being
    /// started. Returns true if there was a postmaster.
    pub(crate) fn suspend(&self) -> bool {
        let has_postmaster = self.signal_postmaster(Signal::STOP);
        self.signal_children(Signal::STOP);
        self.signal_children(Signal::STOP);
        has_postmaster
    }

    /// The postmaster resumes last, so its state shows whether any child may be suspended.
    pub(crate) fn resume(&self) -> bool {
        self.signal_children(Signal::CONT);
        self.signal_postmaster(Signal::CONT)
    }

    fn signal_children(&self, signal: Signal) {
        if let Some((pid, _)) = self.open_postmaster() {
            signal_children(pid, &descendants(pid), signal);
        }
    }

    pub(crate) fn is_alive(&self) -> bool {
        !self.directory.server_processes().is_empty()
    }

    /// The pid and the pidfd of the postmaster, if it is still alive.
    fn open_postmaster(&self) -> Option<(i32, PidFd)> {
        let Postmaster {
            pid, start_ticks, ..
        } = self.postmaster?;
        Some((pid, PidFd::of(pid, start_ticks)?))
    }

    /// Sends SIGKILL to every process of the data directory and returns them. Each is killed as
    /// soon as it is found, because a backend may acknowledge commits until then. The postmaster is
    /// suspended first, so that it cannot start another one meanwhile.
    fn kill(&self) -> Vec<PidFd> {
        self.note_stop();
        let mut killed = Vec::new();
        if let Some((pid, postmaster)) = self.open_postmaster() {
            let _ = postmaster.signal(Signal::STOP);
            killed.extend(kill_descendants(pid));
            let _ = postmaster.signal(Signal::KILL);
            killed.push(postmaster);
        }
        for pid in self.directory.server_processes() {
            killed.extend(kill_if(pid, || self.directory.has_server_process(pid)));
        }
        killed
    }
}

/// Signals those of `pids` that are children of the postmaster. A server can have more children
/// than this process may have open files, so no pidfd is kept.
pub(crate) fn signal_children(postmaster: i32, pids: &[i32], signal: Signal) {
    for pid in pids {
        let process = PidFd::open(*pid).ok();
        if let Some(process) = process.filter(|_| parent(*pid) == Some(postmaster)) {
            let _ = process.signal(signal);
        }
    }
}

/// Kills the target until no process is left. The lookup is repeated in each round, because a
/// server may be starting.
pub(crate) fn kill_all(
    timeout: Duration,
    mut find: impl FnMut() -> Target,
) -> Result<(), StillAlive> {
    let end = Instant::now() + timeout;
    loop {
        let round_end = (Instant::now() + KILL_ROUND_TIMEOUT).min(end);
        let target = find();
        for process in target.kill() {
            process.wait(round_end.saturating_duration_since(Instant::now()));
        }
        let left = target.directory.server_processes();
        if left.is_empty() {
            return Ok(());
        }
        if Instant::now() >= end {
            return Err(StillAlive(left));
        }
    }
}

/// The youngest generation is killed first: a process whose parent has exited can no longer be
/// found as a descendant.
fn kill_descendants(root: i32) -> Vec<PidFd> {
    let mut family = descendants(root);
    let found = family.clone();
    family.push(root);
    let kill = |pid: &i32| kill_if(*pid, || parent(*pid).is_some_and(|it| family.contains(&it)));
    found.iter().rev().filter_map(kill).collect()
}

/// A pid may be reused between the search and opening the pidfd, so it is checked again before the
/// signal is sent.
fn kill_if(pid: i32, is_meant: impl Fn() -> bool) -> Option<PidFd> {
    let process = PidFd::open(pid).ok().filter(|_| is_meant())?;
    let _ = process.signal(Signal::KILL);
    Some(process)
}

/// These processes could not be killed in time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "processes {0:?} of the data directory are still alive after SIGKILL; they are probably \
     blocked on storage I/O"
)]
pub struct StillAlive(pub Vec<i32>);

impl From<StillAlive> for Error {
    fn from(error: StillAlive) -> Self {
        Self::new(error)
    }
}
