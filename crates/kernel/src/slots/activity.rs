//! Tracks whether the consumers of logical slots advance.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;
use pgherd_types::{Instant, Lsn, RunningServer, SeenSlot};

/// A copy may become safe only when its consumer advances. `slot_unsafe` is reported before this time.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(900);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Activity(BTreeMap<String, Progress>);

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
struct Progress {
    position: Lsn,
    since: Instant,
    is_inherited: bool,
}

impl Activity {
    pub(super) fn observed(&mut self, running: &RunningServer, at: Instant) {
        let entry = |slot: &SeenSlot| {
            let position = slot.confirmed?;
            let unchanged = self.0.get(&slot.name).filter(|it| it.position == position);
            let progress = Progress {
                position,
                since: unchanged.map_or(at, |it| it.since),
                is_inherited: running.in_recovery
                    || unchanged.is_some_and(|it| it.is_inherited && !slot.active),
            };
            Some((slot.name.clone(), progress))
        };
        self.0 = running.slots.iter().filter_map(entry).collect();
    }

    pub(super) fn is_idle(&self, slot: &str, now: Instant) -> bool {
        self.advanced_at(slot)
            .is_some_and(|at| now >= at + IDLE_TIMEOUT)
    }

    pub(super) fn advanced_at(&self, slot: &str) -> Option<Instant> {
        self.0.get(slot).map(|it| it.since)
    }

    /// Whether no consumer has used the slot since this server was a standby.
    pub(super) fn is_inherited(&self, slot: &str) -> bool {
        self.0.get(slot).is_some_and(|it| it.is_inherited)
    }
}
