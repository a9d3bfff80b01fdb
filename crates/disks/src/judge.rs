//! What the notes of a writer mean. Disks are slow at times: a checkpoint, a backup or another program may keep a single flush waiting
//! for half a minute. So a disk is silent only as long as nothing at all reaches it, whoever writes.

use crate::writer::Notes;
use pgherd_types::{Disk, DiskRoom, DiskUse, Instant};
use std::path::Path;
use std::time::Duration;

/// Shorter silences are not worth a word.
const NOTABLE: Duration = Duration::from_secs(5);
/// Without a look for so long this process was halted, or the machine was.
const HALTED: Duration = Duration::from_secs(5);

/// There is little room if both are true: a tenth of a large disk is plenty, and 20 GB of a small one may be all of it.
const SHORT_PERCENT: u64 = 10;
const SHORT_BYTES: u64 = 20 << 30;

pub struct Judge {
    holds: DiskUse,
    pending: Option<PendingWrite>,
    is_short: bool,
}

/// A write that has not returned.
struct PendingWrite {
    begun_at: Instant,
    /// The last time at which something is known to have reached the disk, or at which this process woke up from a halt.
    alive_at: Instant,
    looked_at: Instant,
    /// How much the device had written at the last look.
    device_wrote: Option<u64>,
}

impl PendingWrite {
    fn silent_since(&mut self, device_wrote: Option<u64>, now: Instant) -> Option<Instant> {
        let was_halted = now.since(self.looked_at) >= HALTED;
        if was_halted || device_wrote != self.device_wrote {
            self.alive_at = now;
        }
        (self.looked_at, self.device_wrote) = (now, device_wrote);
        // Before the write began, the disk may have had nothing to do.
        let certainly_silent_since = self.alive_at.max(self.begun_at);
        (now.since(certainly_silent_since) >= NOTABLE).then_some(self.alive_at)
    }
}

impl Judge {
    pub fn new(holds: DiskUse) -> Self {
        Self {
            holds,
            pending: None,
            is_short: false,
        }
    }

    /// `None` while nothing is known, or if there is no such file system. `interval` is the time between two writes.
    pub fn look(&mut self, notes: &Notes, interval: Duration, now: Instant) -> Option<Disk> {
        if *notes == Notes::default() {
            return None;
        }
        let wrote = || notes.device.as_deref().and_then(device_wrote);
        Some(Disk {
            holds: self.holds,
            silent_since: self.silent_since(notes, wrote, interval, now),
            error: notes.error.clone(),
            room: notes.room.map(|(free, total)| self.room(free, total)),
        })
    }

    /// The disk may have fallen silent right after the last write, so the silence is timed from there.
    fn silent_since(
        &mut self,
        notes: &Notes,
        device_wrote: impl FnOnce() -> Option<u64>,
        interval: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let begun_at = notes.writes_since?;
        let device_wrote = device_wrote();
        self.pending.take_if(|known| known.begun_at != begun_at);
        let last_write = notes.written_at.unwrap_or(begun_at);
        let pending = self.pending.get_or_insert(PendingWrite {
            begun_at,
            alive_at: last_write.max(begun_at.minus(interval)),
            looked_at: begun_at,
            device_wrote,
        });
        pending.silent_since(device_wrote, now)
    }

    /// The warning ends a little later than it begins, so that it does not come and go.
    fn room(&mut self, free_bytes: u64, total_bytes: u64) -> DiskRoom {
        let slack = |limit: u64| {
            if self.is_short {
                limit + limit / 5
            } else {
                limit
            }
        };
        let room = DiskRoom {
            free_bytes,
            total_bytes,
            is_short: false,
        };
        self.is_short =
            room.free_percent() < slack(SHORT_PERCENT) && free_bytes < slack(SHORT_BYTES);
        DiskRoom {
            is_short: self.is_short,
            ..room
        }
    }
}

/// The number of writes and flushes that the device has completed. The file is Linux's own and never waits for the device. A network
/// file system has none.
fn device_wrote(statistics: &Path) -> Option<u64> {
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

    fn writing(since: u64, written_at: u64) -> Notes {
        Notes {
            writes_since: Some(at(since)),
            written_at: Some(at(written_at)),
            ..Notes::default()
        }
    }

    /// Looks every second, and returns since when the disk is silent at the end.
    fn watch(
        judge: &mut Judge,
        notes: &Notes,
        seconds: std::ops::Range<u64>,
        wrote: impl Fn(u64) -> Option<u64>,
    ) -> Option<Instant> {
        seconds
            .map(|second| judge.silent_since(notes, || wrote(second), INTERVAL, at(second)))
            .last()?
    }

    #[test]
    fn a_disk_is_silent_while_nothing_reaches_it() {
        let mut judge = Judge::new(DiskUse::Data);
        let idle = Notes {
            written_at: Some(at(100)),
            ..Notes::default()
        };
        assert_eq!(watch(&mut judge, &idle, 90..103, |_| Some(7)), None);
        let hangs = writing(103, 100);
        assert_eq!(watch(&mut judge, &hangs, 103..108, |_| Some(7)), None);
        let since = watch(&mut judge, &hangs, 108..140, |_| Some(7));
        assert_eq!(since, Some(at(100)));
    }

    #[test]
    fn a_silence_begins_at_most_one_interval_before_the_write() {
        let mut judge = Judge::new(DiskUse::Data);
        let since = watch(&mut judge, &writing(110, 100), 111..120, |_| Some(7));
        assert_eq!(since, Some(at(100)));
        let after_a_halt = watch(&mut judge, &writing(500, 120), 501..510, |_| Some(9));
        assert_eq!(after_a_halt, Some(at(490)));
    }

    #[test]
    fn a_slow_flush_is_none_as_long_as_the_device_writes() {
        let mut judge = Judge::new(DiskUse::Data);
        let hangs = writing(103, 100);
        let busy = |second: u64| Some(second / 4);
        assert_eq!(watch(&mut judge, &hangs, 100..160, busy), None);
        let then_silent = watch(&mut judge, &hangs, 160..200, |_| busy(159));
        assert_eq!(then_silent, Some(at(156)));
    }

    #[test]
    fn after_a_pause_of_this_process_the_silence_begins_anew() {
        let mut judge = Judge::new(DiskUse::Data);
        let hangs = writing(103, 100);
        watch(&mut judge, &hangs, 100..110, |_| None);
        let since = watch(&mut judge, &hangs, 150..170, |_| None);
        assert_eq!(since, Some(at(150)));
    }

    #[test]
    fn little_room_is_little_in_percent_and_in_bytes() {
        let mut judge = Judge::new(DiskUse::Data);
        let gb = 1 << 30;
        let mut is_short = |free: u64, total: u64| judge.room(free * gb, total * gb).is_short;
        assert!(!is_short(100, 2000), "5 % of a large disk");
        assert!(!is_short(15, 100), "15 % of a small one");
        assert!(is_short(9, 100));
        assert!(is_short(11, 100), "it is still short of room");
        assert!(!is_short(12, 100));
        assert!(!is_short(11, 100));
        assert!(is_short(19, 2000));
    }

    #[test]
    fn linux_tells_what_a_device_has_written() {
        assert_eq!(device_wrote(Path::new("/nowhere")), None);
        let blocks = std::fs::read_dir("/sys/block")
            .into_iter()
            .flatten()
            .flatten();
        for block in blocks {
            assert!(device_wrote(&block.path().join("stat")).is_some());
        }
    }
}
