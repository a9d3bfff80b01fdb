//! Counts the processes that the kernel's OOM killer has terminated.

use std::fs;
use std::path::PathBuf;

const HOST_COUNTER: &str = "/proc/vmstat";

/// A file with an `oom_kill` line. It stays readable after the process has exited.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OomCounter(PathBuf);

impl OomCounter {
    /// The counter of the process's memory cgroup, which includes kills for the host's lack of
    /// memory. Without such a cgroup, the counter of the host.
    pub fn of(pid: i32) -> Self {
        let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        let mut counters = cgroups.lines().filter_map(cgroup_file).map(Self);
        let readable = counters.find(|it| it.kills().is_some());
        readable.unwrap_or_else(|| Self(HOST_COUNTER.into()))
    }

    pub fn kills(&self) -> Option<u64> {
        kills_in(&fs::read_to_string(&self.0).ok()?)
    }
}

/// `line` is `ID:CONTROLLERS:PATH`, without controllers for cgroup v2.
fn cgroup_file(line: &str) -> Option<PathBuf> {
    match line.split_once(':')?.1.split_once(':')? {
        ("", path) => Some(format!("/sys/fs/cgroup{path}/memory.events").into()),
        ("memory", path) => Some(format!("/sys/fs/cgroup/memory{path}/memory.oom_control").into()),
        _ => None,
    }
}

fn kills_in(counters: &str) -> Option<u64> {
    let mut lines = counters.lines();
    lines.find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counter_is_found_in_both_cgroup_versions() {
        assert_eq!(
            cgroup_file("0::/system.slice/pgherd.service"),
            Some("/sys/fs/cgroup/system.slice/pgherd.service/memory.events".into())
        );
        assert_eq!(cgroup_file("1:cpu:/"), None);
        assert_eq!(kills_in("oom 5\noom_kill 2\noom_group_kill 0"), Some(2));
        assert_eq!(kills_in("oom_kill_disable 1\noom_kill 3"), Some(3));
        let own = OomCounter::of(std::process::id().cast_signed());
        assert!(own.kills().is_some(), "{own:?}");
    }
}
