//! Evaluates the state of a writer thread. A checkpoint, a backup or another process can delay a
//! single flush for half a minute, so a disk is considered unresponsive only while it completes no
//! write from any process.

use crate::writer::WriterState;
use pgherd_types::{Disk, DiskSpace, DiskUse, Inodes, Instant};
use std::path::Path;
use std::time::Duration;

/// Shorter stalls are not reported.
const STALL_REPORT_THRESHOLD: Duration = Duration::from_secs(5);
/// A gap of this length between two checks means that this process or the machine was frozen.
const PROCESS_FREEZE_THRESHOLD: Duration = Duration::from_secs(5);

/// Disk space is low only if both limits are crossed: a tenth of a large disk is plenty, and 20 GB
/// may be all of a small one.
const LOW_SPACE_PERCENT: u64 = 10;
const LOW_SPACE_BYTES: u64 = 20 << 30;
/// The absolute limit for inodes. The percentage is the same as for disk space.
const LOW_INODES: u64 = 100_000;

pub struct DiskMonitor {
    holds: DiskUse,
    pending: Option<PendingWrite>,
    is_short: bool,
    is_short_of_inodes: bool,
}

/// A write that has not returned.
struct PendingWrite {
    begun_at: Instant,
    /// The last time that the disk is known to have completed a write, or that this process resumed
    /// after a freeze.
    alive_at: Instant,
    checked_at: Instant,
    /// The device's write counter at the last check.
    device_writes: Option<u64>,
}

impl PendingWrite {
    fn unresponsive_from(&mut self, device_writes: Option<u64>, now: Instant) -> Option<Instant> {
        let was_frozen = now.since(self.checked_at) >= PROCESS_FREEZE_THRESHOLD;
        if was_frozen || device_writes != self.device_writes {
            self.alive_at = now;
        }
        (self.checked_at, self.device_writes) = (now, device_writes);
        // The disk may have been idle before the write began.
        let stalled_since = self.alive_at.max(self.begun_at);
        (now.since(stalled_since) >= STALL_REPORT_THRESHOLD).then_some(self.alive_at)
    }
}

impl DiskMonitor {
    pub fn new(holds: DiskUse) -> Self {
        Self {
            holds,
            pending: None,
            is_short: false,
            is_short_of_inodes: false,
        }
    }

    /// Returns `None` before the first write, or if there is no such file system. `interval` is the
    /// time between two writes.
    pub fn check(&mut self, state: &WriterState, interval: Duration, now: Instant) -> Option<Disk> {
        if *state == WriterState::default() {
            return None;
        }
        let wrote = || state.device.as_deref().and_then(device_writes);
        Some(Disk {
            holds: self.holds,
            unresponsive_from: self.unresponsive_from(state, wrote, interval, now),
            error: state.error.clone(),
            room: state.room.map(|(free, total)| self.room(free, total)),
            wal_bytes: state.wal_bytes,
            inodes: state.inodes.map(|(free, total)| self.inodes(free, total)),
        })
    }

    /// The disk may have stalled right after the last write, so the stall is timed from that write.
    fn unresponsive_from(
        &mut self,
        state: &WriterState,
        device_writes: impl FnOnce() -> Option<u64>,
        interval: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let begun_at = state.writes_since?;
        let device_writes = device_writes();
        self.pending.take_if(|known| known.begun_at != begun_at);
        let last_write = state.written_at.unwrap_or(begun_at);
        let pending = self.pending.get_or_insert(PendingWrite {
            begun_at,
            alive_at: last_write.max(begun_at.minus(interval)),
            checked_at: begun_at,
            device_writes,
        });
        pending.unresponsive_from(device_writes, now)
    }

    fn room(&mut self, free_bytes: u64, total_bytes: u64) -> DiskSpace {
        let mut room = DiskSpace {
            free_bytes,
            total_bytes,
            is_short: self.is_short,
        };
        room.is_short = is_below(room.free_percent(), LOW_SPACE_PERCENT, room.is_short)
            && is_below(free_bytes, LOW_SPACE_BYTES, room.is_short);
        self.is_short = room.is_short;
        room
    }

    fn inodes(&mut self, free: u64, total: u64) -> Inodes {
        let mut inodes = Inodes {
            free,
            total,
            is_short: self.is_short_of_inodes,
        };
        inodes.is_short = is_below(inodes.free_percent(), LOW_SPACE_PERCENT, inodes.is_short)
            && is_below(free, LOW_INODES, inodes.is_short);
        self.is_short_of_inodes = inodes.is_short;
        inodes
    }
}

/// The limit is higher while the warning is active, so that the warning does not flap.
fn is_below(value: u64, limit: u64, is_warning_active: bool) -> bool {
    value < limit + if is_warning_active { limit / 5 } else { 0 }
}

/// The number of writes and flushes that the device has completed. Reading this sysfs file never
/// blocks on the device. A network file system has no such file.
fn device_writes(statistics: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(statistics).ok()?;
    let fields: Vec<u64> = text
        .split_whitespace()
        .map_while(|field| field.parse().ok())
        .collect();
    let flushes = fields.get(15).copied().unwrap_or_default();
    Some(fields.get(4)? + flushes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    fn writing(since: u64, written_at: u64) -> WriterState {
        WriterState {
            writes_since: Some(at(since)),
            written_at: Some(at(written_at)),
            ..WriterState::default()
        }
    }

    /// Checks once per second and returns the start of the stall according to the last check.
    fn watch(
        judge: &mut DiskMonitor,
        state: &WriterState,
        seconds: std::ops::Range<u64>,
        wrote: impl Fn(u64) -> Option<u64>,
    ) -> Option<Instant> {
        seconds
            .map(|second| judge.unresponsive_from(state, || wrote(second), INTERVAL, at(second)))
            .last()?
    }

    #[test]
    fn a_disk_is_unresponsive_while_no_write_completes() {
        let mut judge = DiskMonitor::new(DiskUse::Data);
        let idle = WriterState {
            written_at: Some(at(100)),
            ..WriterState::default()
        };
        assert_eq!(watch(&mut judge, &idle, 90..103, |_| Some(7)), None);
        let hangs = writing(103, 100);
        assert_eq!(watch(&mut judge, &hangs, 103..108, |_| Some(7)), None);
        let since = watch(&mut judge, &hangs, 108..140, |_| Some(7));
        assert_eq!(since, Some(at(100)));
    }

    #[test]
    fn a_stall_begins_at_most_one_interval_before_the_write() {
        let mut judge = DiskMonitor::new(DiskUse::Data);
        let since = watch(&mut judge, &writing(110, 100), 111..120, |_| Some(7));
        assert_eq!(since, Some(at(100)));
        let after_freeze = watch(&mut judge, &writing(500, 120), 501..510, |_| Some(9));
        assert_eq!(after_freeze, Some(at(490)));
    }

    #[test]
    fn a_slow_flush_is_not_a_stall_while_the_device_writes() {
        let mut judge = DiskMonitor::new(DiskUse::Data);
        let hangs = writing(103, 100);
        let busy = |second: u64| Some(second / 4);
        assert_eq!(watch(&mut judge, &hangs, 100..160, busy), None);
        let then_stalled = watch(&mut judge, &hangs, 160..200, |_| busy(159));
        assert_eq!(then_stalled, Some(at(156)));
    }

    #[test]
    fn a_freeze_of_this_process_restarts_the_stall_timer() {
        let mut judge = DiskMonitor::new(DiskUse::Data);
        let hangs = writing(103, 100);
        watch(&mut judge, &hangs, 100..110, |_| None);
        let since = watch(&mut judge, &hangs, 150..170, |_| None);
        assert_eq!(since, Some(at(150)));
    }

    #[test]
    fn low_disk_space_requires_both_limits() {
        let mut judge = DiskMonitor::new(DiskUse::Data);
        let gb = 1 << 30;
        let mut is_short = |free: u64, total: u64| judge.room(free * gb, total * gb).is_short;
        assert!(!is_short(100, 2000), "5 % of a large disk");
        assert!(!is_short(15, 100), "15 % of a small disk");
        assert!(is_short(9, 100));
        assert!(is_short(11, 100), "disk space is still low");
        assert!(!is_short(12, 100));
        assert!(!is_short(11, 100));
        assert!(is_short(19, 2000));
    }

    #[test]
    fn low_inodes_require_both_limits() {
        let mut judge = DiskMonitor::new(DiskUse::Data);
        let mut is_short = |free, total| judge.inodes(free, total).is_short;
        assert!(!is_short(500_000, 10_000_000), "5 % of a large disk");
        assert!(!is_short(1100, 10_000));
        assert!(is_short(900, 10_000));
        assert!(is_short(1100, 10_000), "inodes are still low");
        assert!(!is_short(1200, 10_000));
    }

    #[test]
    fn the_write_counter_is_read_from_sysfs() {
        assert_eq!(device_writes(Path::new("/nowhere")), None);
        let blocks = std::fs::read_dir("/sys/block")
            .into_iter()
            .flatten()
            .flatten();
        for block in blocks {
            assert!(device_writes(&block.path().join("stat")).is_some());
        }
    }
}
