//! Waits for a process to exit through a pidfd. This works for processes that are not children of
//! pgherd, and is safe against pid reuse.

use pgherd_types::{Error, err};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::time::{Duration, Instant};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Why processes cannot be watched on this machine, if they cannot.
pub fn unwatchable_reason() -> Option<Error> {
    let refusal = pidfd_open(rustix::process::getpid(), PidfdFlags::empty()).err()?;
    let release = rustix::system::uname();
    Some(err!(
        "could not monitor PostgreSQL processes on Linux {}: pidfd_open failed with {refusal}",
        release.release().to_string_lossy(),
        hint = "pgherd requires Linux 5.3 or later, and a container runtime that permits this \
                system call (Docker 20.10 or later)"
    ))
}

/// Refers to one process, even after its pid has been reused.
#[derive(Debug)]
pub struct PidFd(OwnedFd);

impl PidFd {
    /// Fails if no process has this pid. A zombie still has one.
    pub fn open(pid: i32) -> rustix::io::Result<Self> {
        pidfd_open(Pid::from_raw(pid).ok_or(Errno::INVAL)?, PidfdFlags::empty()).map(Self)
    }
    /// The process with this pid and start time, if it is still alive.
    pub fn of(pid: i32, start_ticks: u64) -> Option<Self> {
        let process = Self::open(pid).ok()?;
        let is_the_same = crate::status::start_ticks(pid) == Some(start_ticks);
        is_the_same.then_some(process)
    }
    /// Sends a signal; an error means that the process is gone.
    pub fn signal(&self, signal: Signal) -> rustix::io::Result<()> {
        pidfd_send_signal(&self.0, signal)
    }
    /// Waits for the process to exit; returns false on timeout.
    pub fn wait(&self, timeout: Duration) -> bool {
        let end = Instant::now() + timeout;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let seconds = i64::try_from(left.as_secs()).unwrap_or(i64::MAX);
            let timeout = Timespec {
                tv_sec: seconds,
                tv_nsec: left.subsec_nanos().into(),
            };
            match poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timeout)) {
                Ok(0) => return false,
                Ok(_) => return true,
                Err(Errno::INTR) => {}
                Err(_) => return false,
            }
        }
    }
    /// Waits for the process to exit, without a timeout. Needs the I/O driver of a tokio runtime.
    pub async fn exited(self) -> std::io::Result<()> {
        // The function is deprecated because some types may close their descriptor meanwhile. An
        // `OwnedFd` stays open.
        #[allow(deprecated)]
        let fd = AsyncFd::with_interest(self.0, Interest::READABLE)?;
        fd.readable().await.map(drop)
    }
    /// Has the process exited?
    pub fn ended(&self) -> bool {
        self.wait(Duration::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_exit_can_be_awaited() {
        let mut child = std::process::Command::new("sleep")
            .arg("100")
            .spawn()
            .unwrap();
        let exited = PidFd::open(i32::try_from(child.id()).unwrap())
            .unwrap()
            .exited();
        let mut exited = std::pin::pin!(exited);
        let soon = tokio::time::timeout(Duration::from_millis(1), &mut exited).await;
        assert!(soon.is_err(), "the process is still alive");
        child.kill().unwrap();
        tokio::time::timeout(Duration::from_secs(30), exited)
            .await
            .expect("the exit is detected in time")
            .unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn a_reused_pid_is_not_mistaken_for_the_original_process() {
        let me = i32::try_from(std::process::id()).unwrap();
        let ticks = crate::status::start_ticks(me).unwrap();
        assert!(!PidFd::of(me, ticks).unwrap().ended());
        assert!(PidFd::of(me, ticks + 1).is_none());
    }
}
