//! Slot state kept between decisions: failed changes, copy attempts, and which copies are safe.

use super::readiness::Readiness;
use super::retention::{self, Growth, WalVolume};
use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use core::time::Duration;
use pgherd_types::{
    Backoff, Error, FailureSeries, Instant, Lsn, MemberName, OperationEnd, PostgresState,
    RunningServer, SeenSlot, Server, Settings, SlotFault, SlotReport, SlotTarget, StatusKey,
    Timeline,
};

/// The delay after a failed change, or between attempts to copy slots.
const RETRY_BACKOFF: Backoff = Backoff::from_secs(10, 300);
/// The count of copy attempts is reset after this long without an attempt.
const COPY_ATTEMPT_WINDOW: Duration = Duration::from_secs(900);

/// A change that keeps failing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failing {
    /// The last failure.
    pub fault: SlotFault,
    /// The number of consecutive failures.
    pub count: u32,
    /// When the change may be retried.
    pub until: Instant,
}

/// Attempts to copy logical slots from the leader.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Copies {
    /// The recent attempts, by the time at which they began.
    pub attempts: FailureSeries,
    /// The error of the last attempt.
    pub failed: Option<Error>,
    /// Since when this standby has been waiting for the other configured slots, or for its turn.
    pub others_awaited_since: Option<Instant>,
    /// Since when this synchronous standby has needed a copy that is known to be possible.
    pub needed_since: Option<Instant>,
    /// When this standby requested its removal from the synchronous set for the copy.
    pub release_requested_at: Option<Instant>,
    /// Since when this standby has offered its place in the synchronous set to any other.
    pub yields_since: Option<Instant>,
    /// The consumers' slots that existed when PostgreSQL was restarted, until the next attempt.
    pub listed_at_start: BTreeSet<String>,
    /// Since when each copy that PostgreSQL synchronizes has been temporary.
    pub incomplete_since: BTreeMap<String, Instant>,
}

impl Copies {
    /// A restart permits one copy of the slots that are listed and missing then. The restart for a
    /// copy, which ends within `ttl`, does not permit another.
    pub(crate) fn observed(&mut self, state: &PostgresState, status: &StatusKey, ttl: Duration) {
        let (listed, is_down) = (
            &status.consumer_slots,
            matches!(state.server, Server::Stopped | Server::Starting),
        );
        let last_at = self.attempts.last_at();
        if is_down && last_at.is_none_or(|at| state.observed_at > at + ttl) {
            self.listed_at_start = listed.keys().cloned().collect();
        }
        let present = state.running().map_or(&[][..], |it| &it.slots);
        self.listed_at_start.retain(|name| {
            listed.contains_key(name) && present.iter().all(|it| it.name != *name || it.lost)
        });
        let temporary = (state.running()).map_or(&[][..], |it| &it.retention.temporary_slots);
        let since = |slot: &SeenSlot| {
            let known = self.incomplete_since.get(&slot.name);
            (slot.name.clone(), known.map_or(state.observed_at, |it| *it))
        };
        self.incomplete_since = (temporary.iter().filter(|it| it.synced).map(since)).collect();
    }

    /// Is a copy pending?
    pub(crate) fn awaited(&self) -> bool {
        self.others_awaited_since.is_some() || self.needed_since.is_some()
    }

    /// No copy is needed any more.
    pub(crate) fn clear_pending(&mut self) {
        self.others_awaited_since = None;
        self.needed_since = None;
        self.release_requested_at = None;
        self.yields_since = None;
    }
}

/// Slot positions that the leader sent directly while the DCS is unreachable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderPositions {
    pub leader: MemberName,
    /// This node's timeline at the time. The positions are not valid on a later timeline.
    pub timeline: Option<Timeline>,
    pub slots: BTreeMap<String, Lsn>,
}

/// When each standby was last seen streaming from this primary.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Streamed {
    primary_since: Option<Instant>,
    last: BTreeMap<String, Instant>,
}

impl Streamed {
    pub(super) fn observed(&mut self, running: &RunningServer, at: Instant) {
        if running.in_recovery {
            return *self = Self::default();
        }
        self.primary_since.get_or_insert(at);
        self.last
            .retain(|name, _| running.slots.iter().any(|slot| slot.name == *name));
        self.last.extend(
            running
                .slots
                .iter()
                .filter(|slot| streams(running, slot))
                .map(|s| (s.name.clone(), at)),
        );
    }

    /// A promotion counts as streaming, because the standbys of a new primary need time to
    /// reconnect.
    pub(super) fn last_seen(&self, slot: &str) -> Option<Instant> {
        self.last.get(slot).copied().max(self.primary_since)
    }
}

/// Is this slot in use by a streaming standby?
pub(super) fn streams(running: &RunningServer, slot: &SeenSlot) -> bool {
    let by = |pid| {
        running
            .walsenders
            .iter()
            .any(|sender| sender.pid == pid && sender.state == "streaming")
    };
    slot.physical && slot.active_pid.is_some_and(by)
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SlotMemory {
    /// When each member's slot was last needed: the member was present, or a leader listed the slot
    /// as retained.
    pub wanted_at: BTreeMap<String, Instant>,
    /// Failing changes, by slot name.
    pub failing: BTreeMap<String, Failing>,
    /// Copies of the leader's logical slots.
    pub copies: Copies,
    /// Which copies are safe to use after a promotion.
    pub readiness: Readiness,
    /// The standbys that have streamed from this primary.
    pub streamed: Streamed,
    pub activity: super::activity::Activity,
    /// Slots that retain more WAL than `slot_wal_warning`, or a large share of the WAL volume.
    pub holding: BTreeSet<String>,
    /// `None` until it has been measured.
    pub(crate) volume: Option<WalVolume>,
    pub(super) growth: Growth,
    /// Slot positions from the leader's failsafe requests.
    pub leader_positions: Option<LeaderPositions>,
    /// WAL positions from the members' failsafe acknowledgements.
    pub member_positions: BTreeMap<MemberName, Lsn>,
    /// Logical slots that were not safe when this node was promoted, and why.
    pub unsafe_when_promoted: BTreeMap<String, Error>,
    /// The permanent logical slots of the former primary that have not been seen here since the
    /// promotion.
    pub expected: BTreeSet<String>,
    /// The logical slots that this node has served as the primary, and on which timeline. They need
    /// no verification if it is promoted again before another member has been the leader.
    pub served: BTreeMap<String, Timeline>,
}

impl SlotMemory {
    /// Whether a slot retains so much WAL that the budget needs frequent observations.
    pub(crate) fn nears_budget(&self, running: &RunningServer) -> bool {
        let share = self.volume.map(|it| it.share(retention::WARNING_PERCENT));
        share.is_some_and(|share| retention::retaining(running).any(|(_, held)| held > share))
    }

    /// A change to this slot failed recently and must not be retried yet.
    pub(super) fn is_backing_off(&self, slot: &str, now: Instant) -> bool {
        self.failing
            .get(slot)
            .is_some_and(|failing| now < failing.until)
    }

    /// Records the slot manager's report on the requested changes.
    pub(crate) fn aligned(&mut self, ordered: &SlotTarget, report: &SlotReport, now: Instant) {
        for name in ordered.changes.iter().map(|change| change.slot()) {
            match report.faults.get(name) {
                None => drop(self.failing.remove(name)),
                Some(fault) => {
                    let count = self.failing.get(name).map_or(0, |before| before.count) + 1;
                    let until = now + RETRY_BACKOFF.delay(count);
                    self.failing.insert(
                        name.to_owned(),
                        Failing {
                            fault: fault.clone(),
                            count,
                            until,
                        },
                    );
                }
            }
        }
    }

    pub(crate) fn copy_started(&mut self, now: Instant) {
        // The rest is kept, because the standby must stay out of the synchronous set until it has
        // stopped.
        self.copies.attempts.record_within(COPY_ATTEMPT_WINDOW, now);
        self.copies.failed = None;
    }

    pub(crate) fn copy_ended(&mut self, end: &OperationEnd) {
        self.copies.clear_pending();
        self.copies.failed = end.failure().cloned();
        self.copies.listed_at_start.clear();
    }

    /// A clone or a rewind removes all slots, so the next copy does not repeat a failed attempt.
    pub(crate) fn copies_removed(&mut self) {
        self.copies.attempts.clear();
        self.copies.failed = None;
    }

    /// A failed check counts as a failed attempt.
    pub(crate) fn copy_checked(&mut self, end: &OperationEnd, now: Instant) {
        if *end == OperationEnd::Done {
            self.copies.needed_since = Some(now);
        } else {
            self.copy_started(now);
            self.copy_ended(end);
        }
    }

    /// The earliest time for the next copy attempt.
    pub(super) fn next_copy_at(&self) -> Option<Instant> {
        self.copies.attempts.retry_at(RETRY_BACKOFF)
    }

    /// A warning is cleared only below three quarters of the limit, so that a slot near the limit
    /// is not reported repeatedly.
    fn check_wal_retention(&mut self, running: &RunningServer, limit: u64) {
        let before = core::mem::take(&mut self.holding);
        let share = self.volume.map(|it| it.share(retention::WARNING_PERCENT));
        let limit = share.map_or(limit, |share| share.min(limit));
        let holds = |(slot, held): &(&SeenSlot, u64)| {
            let enough = if before.contains(&slot.name) {
                limit / 4 * 3
            } else {
                limit
            };
            limit > 0 && *held > enough
        };
        self.holding = retention::retaining(running)
            .filter(holds)
            .map(|(slot, _)| slot.name.clone())
            .collect();
    }

    /// A restart of PostgreSQL may have removed the cause of a failure, such as a `wal_level` or
    /// `max_replication_slots` that was too low.
    fn reset_backoff(&mut self, now: Instant) {
        for failing in self.failing.values_mut() {
            failing.until = failing.until.min(now);
        }
    }

    fn note_served(&mut self, running: &RunningServer) {
        let intact = || running.slots.iter().filter(|it| !it.physical && !it.lost);
        self.served
            .retain(|name, _| intact().any(|it| it.name == *name));
        if let Some(timeline) = running.timeline.filter(|_| !running.in_recovery) {
            let safe = intact().filter(|it| !self.unsafe_when_promoted.contains_key(&it.name));
            self.served
                .extend(safe.map(|it| (it.name.clone(), timeline)));
            self.expected
                .retain(|name| running.slots.iter().all(|it| it.name != *name));
        }
    }

    /// Records an observation of PostgreSQL. Returns true if the server has restarted since the
    /// last one.
    pub(crate) fn observed(
        &mut self,
        running: Option<&RunningServer>,
        settings: &Settings,
        at: Instant,
    ) -> bool {
        let Some(running) = running else { return false };
        self.streamed.observed(running, at);
        self.activity.observed(running, at);
        self.growth.observed(running, at);
        self.check_wal_retention(running, settings.slots.wal_warning);
        let was_restarted = self
            .readiness
            .set_start_time(&running.postmaster_start_time);
        if was_restarted {
            self.reset_backoff(at);
        }
        self.readiness.observed(running, settings.ttl, at);
        self.note_served(running);
        self.failing.retain(|name, _| {
            running.slots.iter().any(|slot| slot.name == *name) || !running.in_recovery
        });
        was_restarted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::server;
    use pgherd_types::SlotSettings;

    #[test]
    fn a_slot_near_the_limit_is_reported_once() {
        let (mut memory, settings) = (
            SlotMemory::default(),
            SlotSettings {
                wal_warning: 100,
                ..Default::default()
            },
        );
        let mut reported = |held_bytes, settings: &SlotSettings| {
            let slot = SeenSlot {
                name: "x".into(),
                physical: true,
                held_bytes,
                ..SeenSlot::default()
            };
            let server = RunningServer {
                slots: vec![slot],
                ..server(false)
            };
            memory.observed(
                Some(&server),
                &Settings {
                    slots: settings.clone(),
                    ..Settings::default()
                },
                Instant::default(),
            );
            memory.holding.contains("x")
        };
        let held = [99, 100, 101, 99, 76, 75, 99, 101].map(|held| reported(Some(held), &settings));
        assert_eq!(held, [false, false, true, true, true, false, false, true]);
        assert!(!reported(None, &settings));
        assert!(
            !reported(
                Some(1000),
                &SlotSettings {
                    wal_warning: 0,
                    ..Default::default()
                }
            ),
            "switched off"
        );
    }
}
