//! What is known of the file systems of data and WAL, and when that is bad enough for another member to lead.
//!
//! False alarms cost more than this brings, so everything must last for the whole `disk_stall_timeout`. Writes may fail for a moment: a
//! query whose temporary files have filled the disk fails, and they are removed. And a disk hangs only if nothing at all was written, WAL
//! included.

use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{Disk, DiskUse, Instant, Lsn};

/// PostgreSQL crashes if it cannot make the next WAL file, and leaves less than its size free.
const WAL_FILE_BYTES: u64 = 16 << 20;
/// No member could take over when the lead was to be handed over. It is not tried again before this time has passed.
const KEEPS_LEAD_FOR: Duration = Duration::from_secs(600);

/// What is remembered of disks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskMemory {
    /// As they were last looked at.
    pub found: Vec<Disk>,
    /// Another member is to lead: the lease of a leader whose disk hangs is not renewed.
    pub lets_lease_end: bool,
    /// The lead was to be handed over, and nobody could take it.
    pub kept_lead_at: Option<Instant>,
    /// Since when this disk has had no room for a WAL file.
    without_room: Option<(DiskUse, Instant)>,
    /// Where the primary's WAL ended at the last look, and when that was.
    wal: Option<(Lsn, Instant)>,
    /// WAL was written after this time.
    wal_grew_after: Instant,
}

impl DiskMemory {
    /// The disks were looked at.
    pub(crate) fn observed(&mut self, found: Vec<Disk>, now: Instant) {
        let hangs = found.iter().any(|disk| disk.silent_since.is_some());
        self.lets_lease_end &= hangs;
        let since = self.without_room.map_or(now, |(_, since)| since);
        let without_room = found.iter().find(|disk| lacks_room(disk));
        self.without_room = without_room.map(|disk| (disk.holds, since));
        self.found = found;
    }

    /// PostgreSQL was looked at; a primary tells how much WAL it has flushed.
    pub(crate) fn wal_observed(&mut self, flushed: Option<Lsn>, at: Instant) {
        let Some(flushed) = flushed else { return };
        // it grew between the two looks, perhaps right after the first one
        if let Some((before, looked_at)) = self.wal
            && before != flushed
        {
            self.wal_grew_after = looked_at;
        }
        self.wal = Some((flushed, at));
    }

    /// PostgreSQL could not make its next WAL file: after a crash that was the reason.
    pub fn lacks_room(&self) -> bool {
        self.without_room.is_some()
    }

    /// Crash recovery ends with a checkpoint, which needs room and perhaps a new WAL file. This disk has not allowed that for the whole
    /// timeout. Zero turns that off.
    pub fn prevents_recovery(&self, timeout: Duration, now: Instant) -> Option<DiskUse> {
        match self.without_room {
            Some((disk, since)) if !timeout.is_zero() && now >= since + timeout => Some(disk),
            _ => self.refuses_writes(timeout, now),
        }
    }

    /// This disk has refused all writes for the whole timeout. Zero turns that off.
    pub fn refuses_writes(&self, timeout: Duration, now: Instant) -> Option<DiskUse> {
        self.first(timeout, now, refuses_since)
    }

    /// This disk has hung for the whole timeout. Zero turns that off.
    pub fn hangs(&self, timeout: Duration, now: Instant) -> Option<DiskUse> {
        self.first(timeout, now, |disk| self.hangs_since(disk))
    }

    /// PostgreSQL cannot write here: others would lead better.
    pub fn is_unfit(&self, timeout: Duration, now: Instant) -> bool {
        self.refuses_writes(timeout, now).is_some() || self.hangs(timeout, now).is_some()
    }

    /// A write waits for longer than usual: whether WAL still grows is to be known by then.
    pub(crate) fn is_silent(&self, timeout: Duration) -> bool {
        !timeout.is_zero() && self.found.iter().any(|disk| disk.silent_since.is_some())
    }

    /// When one of these answers changes unless a disk is written again.
    pub(crate) fn changes_at(&self, timeout: Duration, now: Instant) -> Option<Instant> {
        let since = |disk| [refuses_since(disk), self.hangs_since(disk)];
        let moments = self.found.iter().flat_map(since).flatten();
        let to_come = moments.map(|since| since + timeout).filter(|at| now < *at);
        to_come.min().filter(|_| !timeout.is_zero())
    }

    /// The lead is not offered again for a while after nobody could take it.
    pub(crate) fn keeps_lead(&self, now: Instant) -> bool {
        self.kept_lead_at
            .is_some_and(|kept_at| now < kept_at + KEEPS_LEAD_FOR)
    }

    fn first(
        &self,
        timeout: Duration,
        now: Instant,
        since: impl Fn(&Disk) -> Option<Instant>,
    ) -> Option<DiskUse> {
        let lasts = |disk: &&Disk| since(disk).is_some_and(|since| now >= since + timeout);
        let disk = self.found.iter().find(lasts)?;
        (!timeout.is_zero()).then_some(disk.holds)
    }

    fn hangs_since(&self, disk: &Disk) -> Option<Instant> {
        Some(disk.silent_since?.max(self.wal_grew_after))
    }
}

fn lacks_room(disk: &Disk) -> bool {
    let is_full = disk.error.as_ref().is_some_and(|error| error.is_full);
    is_full
        || disk
            .room
            .is_some_and(|room| room.free_bytes < WAL_FILE_BYTES)
}

fn refuses_since(disk: &Disk) -> Option<Instant> {
    let error = disk.error.as_ref().filter(|error| error.ends_writes)?;
    Some(error.since)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    fn silent_since(seconds: u64) -> DiskMemory {
        let mut disks = DiskMemory::default();
        disks.observed(
            vec![Disk {
                silent_since: Some(at(seconds)),
                ..Disk::default()
            }],
            at(seconds),
        );
        disks
    }

    #[test]
    fn a_disk_hangs_after_the_whole_timeout_and_not_before() {
        let disks = silent_since(100);
        assert_eq!(disks.changes_at(TIMEOUT, at(110)), Some(at(130)));
        assert_eq!(disks.hangs(TIMEOUT, at(129)), None);
        assert_eq!(disks.hangs(TIMEOUT, at(130)), Some(DiskUse::Data));
        assert_eq!(disks.hangs(Duration::ZERO, at(999)), None);
    }

    #[test]
    fn wal_that_grows_was_written() {
        let mut disks = silent_since(100);
        disks.wal_observed(Some(Lsn(1)), at(95));
        disks.wal_observed(Some(Lsn(2)), at(105));
        assert_eq!(
            disks.changes_at(TIMEOUT, at(105)),
            Some(at(130)),
            "it may have grown before the silence"
        );
        disks.wal_observed(Some(Lsn(3)), at(115));
        assert_eq!(disks.changes_at(TIMEOUT, at(115)), Some(at(135)));
        disks.wal_observed(Some(Lsn(3)), at(125));
        assert_eq!(disks.changes_at(TIMEOUT, at(125)), Some(at(135)));
    }
}
