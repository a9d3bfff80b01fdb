//! The status of a process according to `/proc`. A zombie is treated as dead.

use crate::proc_files::{self, all_pids};
use std::time::Duration;

/// Clock ticks per second in `/proc/<pid>/stat`; fixed on Linux.
const TICKS_PER_SECOND: u64 = 100;

/// The start time in `postmaster.pid` may differ from the kernel's by this much. It is compared
/// only if the links in `/proc` cannot be read.
const START_TIME_TOLERANCE_S: u64 = 3;

pub fn arguments(pid: i32) -> Vec<Vec<u8>> {
    let line = proc_files::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect()
}

/// All live descendants of a process.
pub fn descendants(root: i32) -> Vec<i32> {
    let parents: Vec<(i32, i32)> = all_pids()
        .filter_map(|pid| Some((pid, Stat::read(pid)?.parent)))
        .collect();
    let mut found = vec![root];
    let mut next = 0;
    while let Some(current) = found.get(next).copied() {
        for (pid, parent) in &parents {
            if *parent == current {
                found.push(*pid);
            }
        }
        next += 1;
    }
    found.split_off(1)
}

/// The parent of a live process.
pub fn parent(pid: i32) -> Option<i32> {
    Stat::read(pid).map(|stat| stat.parent)
}

/// The start time of a live process, in clock ticks since boot; `None` once it is dead or a zombie.
pub fn start_ticks(pid: i32) -> Option<u64> {
    Stat::read(pid).map(|s| s.start_ticks)
}

/// Identifies the interruptible sleep that a process is in; `None` if it is in another state. Two
/// equal results show that the process did not run in between.
pub fn sleep_number(pid: i32) -> Option<u64> {
    let status = proc_files::read_text(format!("/proc/{pid}/status"))?;
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
    let sleeps = field("State:")?.trim().starts_with('S');
    let switches = field("voluntary_ctxt_switches:")?.trim().parse().ok();
    switches.filter(|_| sleeps)
}

/// Whether SIGHUP was sent to the process, and has not been delivered yet.
pub fn has_pending_sighup(pid: i32) -> bool {
    let status = proc_files::read_text(format!("/proc/{pid}/status")).unwrap_or_default();
    let mut masks = status.lines().filter_map(|it| it.strip_prefix("ShdPnd:"));
    masks.any(|mask| u64::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & 1 != 0))
}

/// How long a live process has been running.
pub fn age(pid: i32) -> Option<Duration> {
    let started = Duration::from_millis(start_ticks(pid)? * 1000 / TICKS_PER_SECOND);
    Some(Duration::from_millis(pgherd_clock::boottime().as_millis()).saturating_sub(started))
}

pub struct Stat {
    parent: i32,
    pub start_ticks: u64,
    pub sleeps: bool,
    pub is_suspended: bool,
    pub waits_for_disk: bool,
    /// CPU time, including that of exited children.
    pub cpu_ticks: u64,
}

impl Stat {
    /// `None` for a process that does not exist or is a zombie.
    pub fn read(pid: i32) -> Option<Self> {
        let text = proc_files::read_text(format!("/proc/{pid}/stat"))?;
        // The command name is in parentheses and may itself contain parentheses.
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let state = *fields.first()?;
        if matches!(state, "Z" | "X" | "x") {
            return None;
        }
        Some(Self {
            sleeps: state == "S",
            is_suspended: state == "T",
            waits_for_disk: state == "D",
            cpu_ticks: fields
                .get(11..15)?
                .iter()
                .flat_map(|it| it.parse::<u64>())
                .sum(),
            parent: fields.get(1)?.parse().ok()?,
            start_ticks: fields.get(19)?.parse().ok()?,
        })
    }

    pub fn started_near(&self, epoch_s: u64) -> bool {
        let boot = proc_files::read_text("/proc/stat").unwrap_or_default();
        let boot_s = boot
            .lines()
            .find_map(|l| l.strip_prefix("btime ")?.trim().parse::<u64>().ok())
            .unwrap_or(0);
        (boot_s + self.start_ticks / TICKS_PER_SECOND).abs_diff(epoch_s) <= START_TIME_TOLERANCE_S
    }
}

/// Whether the process sleeps in `epoll_wait`. False if Linux does not show that.
pub fn waits_for_events(pid: i32) -> bool {
    let function = proc_files::read_text(format!("/proc/{pid}/wchan"));
    function.is_some_and(|it| it.starts_with("ep_poll") || it.starts_with("do_epoll_wait"))
}

/// Whether the process waits for a semaphore, a lock or a child. False if Linux does not show that.
pub fn waits_for_process(pid: i32) -> bool {
    let function = proc_files::read_text(format!("/proc/{pid}/wchan")).unwrap_or_default();
    ["futex", "do_wait", "do_semtimedop"]
        .iter()
        .any(|name| function.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PidFd;

    #[test]
    fn a_child_is_a_descendant_and_a_zombie_is_dead() {
        let mut child = std::process::Command::new("sleep")
            .arg("100")
            .spawn()
            .unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        assert!(descendants(i32::try_from(std::process::id()).unwrap()).contains(&pid));
        let exit = PidFd::open(pid).unwrap();
        child.kill().unwrap();
        assert!(exit.wait(std::time::Duration::from_secs(30)));
        assert_eq!(start_ticks(pid), None);
        child.wait().unwrap();
    }

    #[test]
    fn a_process_that_has_run_is_in_another_sleep() {
        let mut child = std::process::Command::new("sleep")
            .arg("1000")
            .spawn()
            .unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        let process = PidFd::open(pid).unwrap();
        let asleep = || {
            let patience = Duration::from_secs(180);
            pgherd_testkit::eventually::eventually_blocking(patience, "it sleeps", || {
                sleep_number(pid)
            })
        };
        let first = asleep();
        process.signal(rustix::process::Signal::STOP).unwrap();
        pgherd_testkit::process::await_stopped(child.id());
        assert_eq!(sleep_number(pid), None);
        process.signal(rustix::process::Signal::CONT).unwrap();
        assert_ne!(asleep(), first);
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
