//! Measures the space that WAL can use, and how fast the WAL that each slot retains grows.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;
use pgherd_types::{Disk, Instant, RunningServer, SeenSlot};

pub(super) const WARNING_PERCENT: u64 = 30;
/// A volume that other files have filled must not cost a slot with an ordinary lag. The budget is
/// therefore based on at least a fifth of the volume, or on this size if that is less.
const BASE_BYTES_MIN: u64 = 2 << 30;
/// The rate is measured over one to two times this period.
const RATE_WINDOW: Duration = Duration::from_secs(60);
/// The estimate is rounded up to one of these, because each new text is written to the DCS.
const STEPS: [(u64, &str); 12] = [
    (1, "a minute"),
    (2, "2 minutes"),
    (5, "5 minutes"),
    (15, "15 minutes"),
    (30, "30 minutes"),
    (60, "an hour"),
    (120, "2 hours"),
    (360, "6 hours"),
    (720, "12 hours"),
    (1440, "a day"),
    (2880, "2 days"),
    (10_080, "a week"),
];

/// The file system of `pg_wal`.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct WalVolume {
    pub(super) free_bytes: u64,
    wal_bytes: u64,
    total_bytes: u64,
}

impl WalVolume {
    pub(crate) fn among(disks: &[Disk]) -> Option<Self> {
        disks.iter().find_map(|disk| {
            let (room, wal_bytes) = disk.room.zip(disk.wal_bytes)?;
            (room.total_bytes > 0).then_some(Self {
                free_bytes: room.free_bytes,
                wal_bytes,
                total_bytes: room.total_bytes,
            })
        })
    }

    /// The size of `pg_wal` at which the volume is full.
    pub(super) const fn capacity(self) -> u64 {
        self.free_bytes.saturating_add(self.wal_bytes)
    }

    pub(super) fn share(self, percent: u64) -> u64 {
        let base_min = (self.total_bytes / 5).min(BASE_BYTES_MIN);
        self.capacity().max(base_min) / 100 * percent
    }
}

/// The intact slots, including temporary ones, with the WAL that each retains.
pub(super) fn retaining(running: &RunningServer) -> impl Iterator<Item = (&SeenSlot, u64)> {
    let slots = running.slots.iter();
    slots
        .chain(&running.retention.temporary_slots)
        .filter(|slot| !slot.lost)
        .filter_map(|slot| Some((slot, slot.held_bytes?)))
}

/// Three samples of the WAL that each slot retains, the oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Growth(BTreeMap<String, [(Instant, u64); 3]>);

impl Growth {
    pub(super) fn observed(&mut self, running: &RunningServer, at: Instant) {
        let samples = |(slot, held): (&SeenSlot, u64)| {
            let latest = (at, held);
            let samples = match self.0.get(&slot.name) {
                Some([_, middle, _]) if at >= middle.0 + RATE_WINDOW => [*middle, latest, latest],
                Some([oldest, middle, _]) => [*oldest, *middle, latest],
                None => [latest; 3],
            };
            (slot.name.clone(), samples)
        };
        self.0 = retaining(running).map(samples).collect();
    }

    /// `None` if the slot is not falling behind, or only very slowly.
    pub(super) fn time_left(&self, slot: &str, limit: u64) -> Option<&'static str> {
        let [(since, before), _, (at, held)] = *self.0.get(slot)?;
        let left_ms = (u128::from(limit.saturating_sub(held)) * at.since(since).as_millis())
            .checked_div(u128::from(held.saturating_sub(before)))?;
        let suffices = |(minutes, _): &&(u64, &str)| left_ms <= u128::from(*minutes) * 60_000;
        STEPS.iter().find(suffices).map(|(_, text)| *text)
    }
}
