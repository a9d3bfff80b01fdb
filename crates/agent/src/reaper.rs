//! Reaps orphaned processes when the agent is PID 1 in a container. Orphans, such as the backends
//! of a killed postmaster, are reparented to the agent and would otherwise fill the process table
//! with zombies.
//!
//! The agent's own children are reaped by threads that need their exit status. A zombie is
//! therefore treated as an orphan only after several consecutive checks have found it.

use pgherd_types::log_error;
use rustix::process::{Pid, WaitOptions, waitpid};
use std::collections::HashMap;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The number of checks after which a zombie is treated as an orphan. The agent reaps its own
/// children within milliseconds.
const ORPHAN_AFTER_CHECKS: u32 = 3;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Orphans are reparented to PID 1.
pub fn is_needed() -> bool {
    std::process::id() == 1
}

/// Runs for the lifetime of the agent.
pub async fn run() {
    let Ok(mut child_exited) = signal(SignalKind::child()) else {
        return log_error!(
            "could not install a SIGCHLD handler; orphaned processes will remain as zombies",
            hint = "check the process's resource limits"
        );
    };
    let mut reaper = Reaper::default();
    while child_exited.recv().await.is_some() {
        while reaper.check(zombie_children(1)) > 0 {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// The number of checks that have found each zombie.
#[derive(Default)]
struct Reaper(HashMap<i32, u32>);

impl Reaper {
    /// Reaps the orphans among the zombies. Returns the number of remaining zombies.
    fn check(&mut self, zombies: Vec<i32>) -> usize {
        self.0.retain(|pid, _| zombies.contains(pid));
        for pid in zombies {
            let seen = self.0.entry(pid).or_default();
            *seen += 1;
            if *seen >= ORPHAN_AFTER_CHECKS {
                let _ = waitpid(Pid::from_raw(pid), WaitOptions::NOHANG);
                self.0.remove(&pid);
            }
        }
        self.0.len()
    }
}

fn zombie_children(parent: i32) -> Vec<i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    pids.filter(|pid| is_zombie_child(*pid, parent) == Some(true))
        .collect()
}

fn is_zombie_child(pid: i32, parent: i32) -> Option<bool> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command name is in parentheses and may itself contain parentheses.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some(fields.next()? == "Z" && fields.next()?.parse() == Ok(parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zombie_is_reaped_only_after_several_checks() {
        let me = i32::try_from(std::process::id()).unwrap();
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        while is_zombie_child(pid, me) != Some(true) {
            std::thread::yield_now();
        }
        let mut reaper = Reaper::default();
        for _ in 1..ORPHAN_AFTER_CHECKS {
            assert!(zombie_children(me).contains(&pid));
            assert_eq!(reaper.check(vec![pid]), 1);
            assert_eq!(is_zombie_child(pid, me), Some(true));
        }
        assert_eq!(reaper.check(vec![pid]), 0);
        assert_eq!(is_zombie_child(pid, me), None, "the zombie was reaped");
        assert!(child.wait().is_err());
    }
}
