//! The local etcd process. It runs in its own process group and outlives the agent. The next agent
//! finds it by its `--data-dir` argument, which works even if that directory has been deleted.
//! Every function blocks.

use super::{arguments, log_file};
use parking_lot::Mutex;
use pgherd_membership::Version;
use pgherd_process::PidFd;
use pgherd_types::{Result, ResultExt, bail, err};
use rustix::process::{Signal, geteuid};
use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const VERSION_TIMEOUT: Duration = Duration::from_secs(30);
const VERSION_BYTES_MAX: u64 = 4096;
/// A graceful shutdown closes the listeners and then waits up to 7 s for watch connections, which
/// never end. etcd has flushed every acknowledged write, so it is killed after this time.
const TERMINATE_TIMEOUT: Duration = Duration::from_millis(500);
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Etcd {
    pub pid: i32,
    pub arguments: Vec<String>,
    /// The length of the log when this agent started or found the process.
    pub log_offset: u64,
    process: PidFd,
    was_killed: AtomicBool,
    /// `None` if an earlier agent started it.
    child: Mutex<Option<Child>>,
}

impl Etcd {
    pub fn find(data_dir: &Path, log: &Path) -> Option<Self> {
        let log_offset = fs::metadata(log).map_or(0, |file| file.len());
        Self::with_argument(&arguments::data_dir(data_dir), log_offset)
    }

    fn with_argument(argument: &str, log_offset: u64) -> Option<Self> {
        let pid = find_with_argument(argument)?;
        let process = PidFd::open(pid).ok()?;
        // The pid may have been reused since the search.
        let arguments = arguments_of(pid).filter(|all| all.iter().any(|it| it == argument))?;
        Some(Self {
            pid,
            arguments,
            log_offset,
            process,
            was_killed: AtomicBool::new(false),
            child: Mutex::new(None),
        })
    }

    pub fn start(binary: &Path, arguments: Vec<String>, log: &Path) -> Result<Self> {
        let log_file = log_file::open(log).and_then(|file| Ok((file.metadata()?.len(), file)));
        let (log_offset, log_file) =
            log_file.with_context(|| format!("could not open {}", log.display()))?;
        let mut command = command(binary);
        command.args(&arguments).stdout(Stdio::null());
        let (child, pid, process) = spawn(command.stderr(log_file).process_group(0))?;
        Ok(Self {
            pid,
            arguments,
            log_offset,
            process,
            was_killed: AtomicBool::new(false),
            child: Mutex::new(Some(child)),
        })
    }

    /// Does not block.
    pub fn has_exited(&self) -> bool {
        let has_exited = self.process.ended();
        let mut child = self.child.lock();
        if let Some(mut child) = child.take_if(|_| has_exited) {
            let _ = child.try_wait();
        }
        has_exited
    }

    /// Does not block.
    pub fn kill(&self) {
        self.was_killed.store(true, Ordering::Relaxed);
        let _ = self.process.signal(Signal::KILL);
    }

    /// Whether this agent has sent SIGKILL.
    pub fn was_killed(&self) -> bool {
        self.was_killed.load(Ordering::Relaxed)
    }

    pub fn stop(&self) -> Result<()> {
        let _ = self.process.signal(Signal::TERM);
        if !self.process.wait(TERMINATE_TIMEOUT) {
            self.kill();
            self.process.wait(KILL_TIMEOUT);
        }
        match self.has_exited() {
            true => Ok(()),
            false => bail!(
                "etcd (pid {}) is still alive after SIGKILL; it is probably blocked on storage I/O",
                self.pid
            ),
        }
    }
}

/// The pid of the etcd that uses this data directory. Containers can use the same path for
/// different directories, so the process must also share this process's user and network.
pub fn find_etcd(data_dir: &Path) -> Option<i32> {
    find_with_argument(&arguments::data_dir(data_dir))
}

/// Stops the etcd that has this argument, if any.
pub(crate) fn stop_with_argument(argument: &str) -> Result<()> {
    Etcd::with_argument(argument, 0).map_or(Ok(()), |etcd| etcd.stop())
}

pub(crate) fn find_with_argument(wanted: &str) -> Option<i32> {
    let network = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let user = geteuid();
    let is_ours = |pid: &i32| {
        let owner = fs::metadata(format!("/proc/{pid}")).map(|it| it.uid());
        (user.is_root() || owner.is_ok_and(|owner| owner == user.as_raw()))
            && arguments_of(*pid).is_some_and(|arguments| arguments.iter().any(|it| it == wanted))
            && network(&pid.to_string()) == network("self")
    };
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.find(is_ours)
}

pub(crate) fn arguments_of(pid: i32) -> Option<Vec<String>> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let line = String::from_utf8_lossy(&line);
    Some(line.split('\0').map(str::to_owned).collect())
}

/// The user and system time of all threads.
pub(crate) fn cpu_ticks(pid: i32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    times.map(|it| it.parse::<u64>().ok()).sum()
}

/// Runs `etcd --version`.
pub fn binary_version(binary: &Path) -> Result<Version> {
    let mut command = command(binary);
    command.arg("--version").stdout(Stdio::piped());
    let (mut child, _, process) = spawn(command.stderr(Stdio::null()))?;
    let mut output = String::new();
    if !process.wait(VERSION_TIMEOUT) {
        let _ = child.kill();
    } else if let Some(stdout) = child.stdout.take() {
        let _ = stdout.take(VERSION_BYTES_MAX).read_to_string(&mut output);
    }
    let _ = child.wait();
    let mut lines = output.lines();
    lines
        .find_map(|line| Version::parse(line.strip_prefix("etcd Version:")?))
        .ok_or_else(|| {
            err!(
                "{} --version did not print an etcd version",
                binary.display()
            )
        })
}

/// etcd would interpret `ETCD_*` and proxy variables, and `NOTIFY_SOCKET`.
fn command(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    command.env_clear().stdin(Stdio::null()).current_dir("/");
    command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    if cfg!(target_arch = "aarch64") {
        // etcd 3.4 does not start on ARM without it.
        command.env("ETCD_UNSUPPORTED_ARCH", "arm64");
    }
    command
}

fn spawn(command: &mut Command) -> Result<(Child, i32, PidFd)> {
    let binary = command.get_program().display().to_string();
    let mut child = command
        .spawn()
        .with_context(|| format!("could not run {binary}"))?;
    let pid = child.id().cast_signed();
    match PidFd::open(pid) {
        Ok(process) => Ok((child, pid, process)),
        Err(e) => {
            let _ = child.kill().and_then(|()| child.wait());
            bail!("could not monitor {binary}: {e}")
        }
    }
}
