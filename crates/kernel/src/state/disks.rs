//! The health of the data and WAL file systems, and when it justifies a failover.
//!
//! A false alarm costs more than a fast reaction gains, so every condition must persist for the
//! whole `disk_stall_timeout`. Only a full disk has a shorter timeout, because the error is
//! definite, and only if the failover loses nothing. A disk counts as stalled only if
//! nothing at all was written to it, including WAL.

use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{Disk, DiskUse, Instant, Lsn, Settings};

/// PostgreSQL crashes if it cannot create the next WAL segment, which leaves less than this free.
const WAL_FILE_BYTES: u64 = 16 << 20;
/// A crash frees a few inodes, such as those of `postmaster.pid` and the relation cache files, so a
/// server that ran out of them leaves less than this free.
const INODES_MIN: u64 = 64;
/// The delay before another handover is attempted after no member could take over.
const STEP_DOWN_RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// How long a condition must persist. Zero disables the check.
#[derive(Copy, Clone, Debug)]
pub struct DiskTimeouts {
    pub full: Duration,
    /// For a stalled or failing disk.
    pub stall: Duration,
}

impl DiskTimeouts {
    pub fn of(settings: &Settings) -> Self {
        Self {
            full: settings.disk_full_timeout(),
            stall: settings.disk_stall_timeout,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskMemory {
    /// The result of the last check.
    pub found: Vec<Disk>,
    /// The leader's disk is stalled, and its lease is not renewed so that another member can take
    /// over.
    pub lets_lease_expire: bool,
    /// When a handover was abandoned because no member could take over.
    pub retained_leadership_at: Option<Instant>,
    /// The disk that has no space for a WAL segment, and since when.
    out_of_space: Option<(DiskUse, Instant)>,
    /// When a disk last ran out of space, even if space has been freed since.
    pub filled_at: Option<Instant>,
    /// The primary's flush position at the last observation, and the time of that observation.
    wal: Option<(Lsn, Instant)>,
    /// WAL was written after this time.
    wal_grew_after: Instant,
}

impl DiskMemory {
    /// Records the result of a disk check.
    pub(crate) fn observed(&mut self, found: Vec<Disk>, now: Instant) {
        let hangs = found.iter().any(|disk| disk.unresponsive_from.is_some());
        self.lets_lease_expire &= hangs;
        let since = self.out_of_space.map_or(now, |(_, since)| since);
        let out_of_space = found.iter().find(|disk| lacks_space(disk));
        self.out_of_space = out_of_space.map(|disk| (disk.holds, since));
        self.filled_at = out_of_space.map(|_| since).or(self.filled_at);
        self.found = found;
    }

    /// Records the flush position of a primary.
    pub(crate) fn wal_observed(&mut self, flushed: Option<Lsn>, at: Instant) {
        let Some(flushed) = flushed else { return };
        // WAL was written between the two observations, possibly right after the first.
        if let Some((before, observed_at)) = self.wal
            && before != flushed
        {
            self.wal_grew_after = observed_at;
        }
        self.wal = Some((flushed, at));
    }

    /// Whether there is no space for another WAL segment or hardly a free inode, which would
    /// explain a crash.
    pub fn lacks_space(&self) -> bool {
        self.out_of_space.is_some()
    }

    /// The disk that has prevented crash recovery for the whole timeout. Recovery ends with a
    /// checkpoint, which needs disk space and possibly a new WAL segment. A zero timeout disables
    /// the check.
    pub fn prevents_recovery(&self, timeouts: DiskTimeouts, now: Instant) -> Option<DiskUse> {
        let has_lasted = |(_, since): &(DiskUse, Instant)| {
            deadline(*since, timeouts.full).is_some_and(|at| at <= now)
        };
        let out_of_space = self.out_of_space.filter(has_lasted).map(|(disk, _)| disk);
        out_of_space.or_else(|| self.refuses_writes(timeouts, now))
    }

    /// The disk on which all writes have failed for the whole timeout. Zero disables the check.
    pub fn refuses_writes(&self, timeouts: DiskTimeouts, now: Instant) -> Option<DiskUse> {
        self.first(now, |disk| failure_deadline(disk, timeouts))
    }

    /// The disk that has been stalled for the whole timeout. Zero disables the check.
    pub fn hangs(&self, timeout: Duration, now: Instant) -> Option<DiskUse> {
        self.first(now, |disk| self.stall_deadline(disk, timeout))
    }

    /// Whether PostgreSQL cannot write here, so that other members should be preferred.
    pub fn is_unfit(&self, settings: &Settings, now: Instant) -> bool {
        self.refuses_writes(DiskTimeouts::of(settings), now)
            .is_some()
            || self.hangs(settings.disk_stall_timeout, now).is_some()
    }

    /// Whether the last write failed for lack of disk space or inodes.
    pub fn is_full(&self) -> bool {
        self.found.iter().any(Disk::is_full)
    }

    /// Whether a write is taking unusually long. WAL progress must then be monitored until the
    /// timeout.
    pub(crate) fn is_silent(&self, timeout: Duration) -> bool {
        !timeout.is_zero()
            && self
                .found
                .iter()
                .any(|disk| disk.unresponsive_from.is_some())
    }

    /// When the next timeout expires, unless a disk recovers first.
    pub(crate) fn changes_at(&self, timeouts: DiskTimeouts, now: Instant) -> Option<Instant> {
        let deadlines = |disk| {
            let stall = self.stall_deadline(disk, timeouts.stall);
            [failure_deadline(disk, timeouts), stall]
        };
        let all = self.found.iter().flat_map(deadlines).flatten();
        all.filter(|at| now < *at).min()
    }

    /// Whether a handover was recently abandoned for lack of a candidate.
    pub(crate) fn retains_leadership(&self, now: Instant) -> bool {
        self.retained_leadership_at
            .is_some_and(|kept_at| now < kept_at + STEP_DOWN_RETRY_INTERVAL)
    }

    /// The first disk whose deadline has passed.
    fn first(&self, now: Instant, deadline: impl Fn(&Disk) -> Option<Instant>) -> Option<DiskUse> {
        let is_overdue = |disk: &&Disk| deadline(disk).is_some_and(|at| at <= now);
        self.found.iter().find(is_overdue).map(|disk| disk.holds)
    }

    fn stall_deadline(&self, disk: &Disk, timeout: Duration) -> Option<Instant> {
        deadline(disk.unresponsive_from?.max(self.wal_grew_after), timeout)
    }
}

/// `None` if the timeout is zero, which disables it.
fn deadline(since: Instant, timeout: Duration) -> Option<Instant> {
    (!timeout.is_zero()).then(|| since + timeout)
}

fn lacks_space(disk: &Disk) -> bool {
    disk.is_full()
        || disk
            .room
            .is_some_and(|room| room.free_bytes < WAL_FILE_BYTES)
        || disk.inodes.is_some_and(|inodes| inodes.free < INODES_MIN)
}

fn failure_deadline(disk: &Disk, timeouts: DiskTimeouts) -> Option<Instant> {
    let error = disk.error.as_ref().filter(|error| error.ends_writes)?;
    let timeout = match error.is_full {
        true => timeouts.full,
        false => timeouts.stall,
    };
    deadline(error.since, timeout)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{DiskError, SyncMode};

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    fn unresponsive_from(seconds: u64) -> DiskMemory {
        let mut disks = DiskMemory::default();
        disks.observed(
            vec![Disk {
                unresponsive_from: Some(at(seconds)),
                ..Disk::default()
            }],
            at(seconds),
        );
        disks
    }

    #[test]
    fn a_disk_is_stalled_only_after_the_whole_timeout() {
        let disks = unresponsive_from(100);
        assert_eq!(
            disks.changes_at(DiskTimeouts::of(&Settings::default()), at(110)),
            Some(at(130))
        );
        assert_eq!(disks.hangs(TIMEOUT, at(129)), None);
        assert_eq!(disks.hangs(TIMEOUT, at(130)), Some(DiskUse::Data));
        assert_eq!(disks.hangs(Duration::ZERO, at(999)), None);
    }

    #[test]
    fn only_a_full_disk_in_a_synchronous_mode_skips_the_timeout() {
        let deadline = |mode, is_full, disk_stall_timeout| {
            let error = DiskError {
                is_full,
                ends_writes: true,
                since: at(100),
                text: String::new(),
            };
            let disk = Disk {
                error: Some(error),
                ..Disk::default()
            };
            let mut disks = DiskMemory::default();
            disks.observed(vec![disk], at(100));
            let mut settings = Settings {
                disk_stall_timeout,
                ..Settings::default()
            };
            settings.sync.mode = mode;
            (100..200).find(|s| {
                disks
                    .refuses_writes(DiskTimeouts::of(&settings), at(*s))
                    .is_some()
            })
        };
        assert_eq!(deadline(SyncMode::On, true, TIMEOUT), Some(101));
        assert_eq!(deadline(SyncMode::On, false, TIMEOUT), Some(130));
        assert_eq!(deadline(SyncMode::Off, true, TIMEOUT), Some(130));
        assert_eq!(deadline(SyncMode::On, true, Duration::ZERO), None);
    }

    #[test]
    fn wal_progress_restarts_the_timeout() {
        let mut disks = unresponsive_from(100);
        disks.wal_observed(Some(Lsn(1)), at(95));
        disks.wal_observed(Some(Lsn(2)), at(105));
        assert_eq!(
            disks.changes_at(DiskTimeouts::of(&Settings::default()), at(105)),
            Some(at(130)),
            "the WAL may have been written before the stall"
        );
        disks.wal_observed(Some(Lsn(3)), at(115));
        assert_eq!(
            disks.changes_at(DiskTimeouts::of(&Settings::default()), at(115)),
            Some(at(135))
        );
        disks.wal_observed(Some(Lsn(3)), at(125));
        assert_eq!(
            disks.changes_at(DiskTimeouts::of(&Settings::default()), at(125)),
            Some(at(135))
        );
    }
}
