//! Measures the progress of processes that report none themselves.
//!
//! Processes work if they use CPU time, transfer data, or wait for a disk. A process that waits for
//! a lock or for the network does not.

use crate::proc_files;
use crate::status::Stat;
use pgherd_clock::boottime;
use pgherd_types::{Instant, ProgressTimer};
use std::collections::BTreeMap;
use std::time::Duration;

/// An idle process is charged a single clock tick now and then.
const CPU_TICKS_MIN: u64 = 2;
/// An idle process reads a few bytes whenever a signal wakes it. This is one page of PostgreSQL.
const BYTES_MIN: u64 = 8192;
/// A flush transfers no bytes, and one wait lasts until the disk has worked off its whole queue. A
/// longer wait than this is work only while the host writes back its page cache.
const DISK_WAIT_SHORT: Duration = Duration::from_secs(5);
/// The host may be writing to another disk, while this one hangs.
const DISK_WAIT_MAX: Duration = Duration::from_secs(600);
/// Logs and etcd take minutes to write this much, 8 MB on most hosts.
const WRITEBACK_PAGES_MIN: u64 = 2048;
/// Listing the processes reads all of `/proc`.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Copy, Clone, Debug, Default)]
struct Counters {
    cpu_ticks: u64,
    /// Bytes passed to `read` and `write` calls.
    bytes: u64,
    /// How often the process has begun to wait.
    waits: u64,
    waits_for_disk: bool,
}

impl Counters {
    fn read(pid: i32) -> Option<Self> {
        let stat = Stat::read(pid)?;
        Some(Self {
            cpu_ticks: stat.cpu_ticks,
            bytes: sum_of_fields(pid, "io", &["rchar:", "wchar:"]),
            waits: sum_of_fields(pid, "status", &["voluntary_ctxt_switches:"]),
            waits_for_disk: stat.waits_for_disk,
        })
    }
}

/// Zero if the file is not readable, as `io` is for a process of another user.
fn sum_of_fields(pid: i32, file: &str, names: &[&str]) -> u64 {
    let text = proc_files::read_text(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let value = |line: &str| {
        let value = names.iter().find_map(|name| line.strip_prefix(name))?;
        value.trim().parse::<u64>().ok()
    };
    text.lines().filter_map(value).sum()
}

/// The bytes that a process has passed to `write` calls.
pub fn written_bytes(pid: i32) -> u64 {
    sum_of_fields(pid, "io", &["wchar:"])
}

/// The pages that the host has written back since it booted.
fn written_pages() -> Option<u64> {
    let text = proc_files::read_text("/proc/vmstat")?;
    let value = text.lines().find_map(|it| it.strip_prefix("nr_written "))?;
    value.parse().ok()
}

/// Compares the counters of processes between samples.
#[derive(Debug, Default)]
pub struct WorkMeter {
    samples: BTreeMap<i32, Sample>,
    /// The value of [`written_pages`] when it last counted as progress.
    written_pages: u64,
}

#[derive(Debug)]
struct Sample {
    counters: Counters,
    /// When the process last began to wait.
    waits: ProgressTimer<u64>,
}

impl WorkMeter {
    /// Whether these processes have worked since the previous sample. A process that was not in
    /// that sample is only recorded.
    pub fn sample(&mut self, pids: impl IntoIterator<Item = i32>) -> bool {
        let counters = |pid| Some((pid, Counters::read(pid)?));
        let disk_wait_limit = self.disk_wait_limit(written_pages());
        let current = pids.into_iter().filter_map(counters);
        self.compare(current, disk_wait_limit, boottime())
    }

    fn disk_wait_limit(&mut self, written_pages: Option<u64>) -> Duration {
        if written_pages.is_some_and(|pages| pages < self.written_pages + WRITEBACK_PAGES_MIN) {
            return DISK_WAIT_SHORT;
        }
        self.written_pages = written_pages.unwrap_or(0);
        DISK_WAIT_MAX
    }

    fn compare(
        &mut self,
        current: impl Iterator<Item = (i32, Counters)>,
        disk_wait_limit: Duration,
        now: Instant,
    ) -> bool {
        let previous = std::mem::take(&mut self.samples);
        let (mut cpu_ticks, mut bytes, mut waits_for_disk) = (0, 0, false);
        for (pid, counters) in current {
            let mut waits = ProgressTimer::start(counters.waits, now);
            if let Some(before) = previous.get(&pid) {
                cpu_ticks += counters.cpu_ticks.saturating_sub(before.counters.cpu_ticks);
                bytes += counters.bytes.saturating_sub(before.counters.bytes);
                waits = before.waits;
                waits.observe(counters.waits, now);
                waits_for_disk |=
                    counters.waits_for_disk && !waits.is_stalled(disk_wait_limit, now);
            }
            self.samples.insert(pid, Sample { counters, waits });
        }
        cpu_ticks >= CPU_TICKS_MIN || bytes >= BYTES_MIN || waits_for_disk
    }
}

/// A [`ProgressTimer`] whose measure is the work of some processes.
#[derive(Debug)]
pub struct WorkTimer {
    meter: WorkMeter,
    /// The measure is the number of samples that have shown work.
    timer: ProgressTimer<u64>,
    sampled_at: Option<Instant>,
}

impl WorkTimer {
    pub fn start() -> Self {
        Self {
            meter: WorkMeter::default(),
            timer: ProgressTimer::start(0, boottime()),
            sampled_at: None,
        }
    }

    /// Whether the processes have done no work for `limit`. Call this repeatedly; `processes` is
    /// evaluated at most four times a second.
    pub fn is_stalled(&mut self, limit: Duration, processes: impl FnOnce() -> Vec<i32>) -> bool {
        let now = boottime();
        if self.sampled_at.is_some_and(|at| now < at + SAMPLE_INTERVAL) {
            return false;
        }
        self.sampled_at = Some(now);
        let has_worked = self.meter.sample(processes());
        let samples_with_work = self.timer.measure() + u64::from(has_worked);
        self.timer.observe(samples_with_work, now);
        self.timer.is_stalled(limit, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Child, Command, Stdio};

    fn has_worked_after(seconds: u64, before: Counters, now: Counters) -> bool {
        let mut meter = WorkMeter::default();
        assert!(!meter.compare([(1, before)].into_iter(), DISK_WAIT_MAX, Instant::default()));
        meter.compare(
            [(1, now)].into_iter(),
            DISK_WAIT_MAX,
            Instant::from_millis(seconds * 1000),
        )
    }

    fn has_worked(before: Counters, now: Counters) -> bool {
        has_worked_after(1, before, now)
    }

    fn counters(cpu_ticks: u64, bytes: u64, waits: u64, waits_for_disk: bool) -> Counters {
        Counters {
            cpu_ticks,
            bytes,
            waits,
            waits_for_disk,
        }
    }

    #[test]
    fn a_slow_disk_is_progress_and_a_hung_disk_is_not() {
        let flushing = counters(5, 100, 7, true);
        assert!(has_worked_after(599, flushing, flushing));
        assert!(has_worked_after(600, flushing, counters(5, 100, 8, true)));
        assert!(!has_worked_after(600, flushing, flushing));
    }

    #[test]
    fn a_long_wait_for_the_disk_is_progress_only_while_the_host_writes() {
        let mut meter = WorkMeter::default();
        let mut works = |seconds: u64, written_pages| {
            let limit = meter.disk_wait_limit(written_pages);
            let flushing = [(1, counters(5, 100, 7, true))].into_iter();
            meter.compare(flushing, limit, Instant::from_millis(seconds * 1000))
        };
        works(0, Some(10_000));
        assert!(works(4, Some(10_000)));
        assert!(!works(5, Some(11_000)));
        assert!(works(30, Some(12_048)));
        assert!(!works(31, Some(12_100)));
        assert!(works(32, None), "an unknown rate is no proof of a hang");
        assert!(written_pages().is_some());
    }

    #[test]
    fn a_process_that_only_polls_makes_no_progress() {
        let idle = counters(5, 100, 7, false);
        assert!(!has_worked(idle, counters(6, 228, 50, false)));
        assert!(has_worked(idle, counters(7, 100, 7, false)));
        assert!(has_worked(idle, counters(5, 9000, 7, false)));
    }

    /// Whether the child stalls before it exits.
    fn stalls(mut child: Child) -> bool {
        let pid = i32::try_from(child.id()).unwrap();
        let mut timer = WorkTimer::start();
        while child.try_wait().unwrap().is_none() {
            if timer.is_stalled(Duration::from_secs(2), || vec![pid]) {
                child.kill().unwrap();
                child.wait().unwrap();
                return true;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        false
    }

    fn spawn(program: &str, arguments: &[&str]) -> Child {
        let mut command = Command::new(program);
        command.args(arguments).stdout(Stdio::null());
        command.spawn().unwrap()
    }

    #[test]
    fn a_sleeping_process_stalls() {
        assert!(stalls(spawn("sleep", &["600"])));
    }

    #[test]
    fn a_process_that_writes_slowly_outlasts_the_limit() {
        let script = "for i in $(seq 40); do printf '%9000s' x; sleep 0.1; done";
        assert!(!stalls(spawn("sh", &["-c", script])));
    }
}
