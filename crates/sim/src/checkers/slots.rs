//! The consumer of a logical slot receives every change in order: it never skips WAL, and never
//! decodes WAL whose catalog rows have been removed. The only exception is a primary whose agent
//! warned before the promotion that the slot is not safe.
//!
//! A standby is restarted only once to copy several slots, so it must not restart while the leader
//! may be about to publish another slot that it lacks.

use crate::checkers::exemptions::Exemption;
use crate::postgres::Data;
use crate::slots::SLOTS;
use crate::store::Store;
use crate::world::World;
use pgherd_types::{Decoding, Timeline};
use std::collections::{BTreeMap, BTreeSet};

/// The WAL that the consumer has received.
#[derive(Debug, Default)]
pub struct Consumer {
    /// The end of the consumed WAL on each timeline.
    seen: BTreeMap<Timeline, u64>,
    /// Timelines whose primary warned that the slot is not safe.
    warned: BTreeSet<Timeline>,
    /// The cluster has been a standby cluster since the last promotion, and such a cluster keeps no
    /// logical slots.
    pub was_demoted: bool,
}

/// A consumer has received WAL that the new primary does not have.
#[derive(Debug)]
pub struct Ahead {
    pub on: Timeline,
    /// The end of the consumed WAL.
    pub seen: u64,
    /// The end of that timeline on the new primary.
    pub end: u64,
}

impl Consumer {
    /// Records a promotion. `there` is true if the new primary has the slot.
    pub fn promoted(&mut self, timeline: Timeline, warned: bool, there: bool) {
        // The consumer cannot lose its position before the slot exists.
        if warned || (self.seen.is_empty() && !there) {
            self.warned.insert(timeline);
        }
    }

    /// The first range of this history before `at` that was not consumed.
    fn missed(&self, data: &Data, at: u64) -> Option<(Timeline, u64, u64)> {
        let ends = data
            .history
            .iter()
            .map(|row| (row.timeline, row.switch_lsn.0))
            .chain([(data.timeline, u64::MAX)]);
        let first = *self.seen.keys().next()?;
        let mut begin = 0;
        for (timeline, end) in ends {
            let (from, to) = (begin, end.min(at));
            begin = end;
            let seen = self.seen.get(&timeline).copied().unwrap_or(from);
            if timeline >= first && from < to && seen < to {
                return Some((timeline, seen, to));
            }
        }
        None
    }

    /// The first timeline on which the consumer is ahead of `data`.
    pub fn ahead_of(&self, data: &Data) -> Option<Ahead> {
        self.seen.iter().find_map(|(timeline, seen)| {
            let end = data.end_on(*timeline);
            (end < *seen).then_some(Ahead {
                on: *timeline,
                seen: *seen,
                end,
            })
        })
    }

    /// Handles the creation of the slot. On a primary that warned that it has no safe slot, the
    /// consumer resumes at the current end of WAL.
    pub fn restarts(&mut self, data: &Data) {
        if self.warned.contains(&data.timeline) {
            self.saw(data, data.wal_end);
        }
    }

    /// Marks this history up to `end` as consumed or abandoned.
    fn saw(&mut self, data: &Data, end: u64) {
        for (timeline, switch) in data
            .history
            .iter()
            .map(|row| (row.timeline, row.switch_lsn.0))
        {
            let seen = self.seen.entry(timeline).or_default();
            *seen = switch.min(end).max(*seen);
        }
        let begin = data.history.last().map_or(0, |row| row.switch_lsn.0);
        if begin < end {
            let seen = self.seen.entry(data.timeline).or_default();
            *seen = end.max(*seen);
        }
    }
}

/// After one slot is published, the others may follow within this time. The value allows for clock
/// drift.
const PUBLISH_WINDOW_MS: u64 = 9_900;

impl World {
    /// Records when the current leader first published each slot in the `status` key.
    pub fn note_published_slots(&mut self) {
        let (status, published) = (&self.etcd.cluster.status, &mut self.checks.slots_published);
        let by_leader = self.etcd.cluster.status_is_leaders && self.etcd.leader().is_some();
        let is_published = |name: &str| by_leader && status.slots.contains_key(name);
        // On Consul, the members still see the same leader while only its heartbeat remains.
        let is_same_term = self.setup.store == Store::Consul
            && self
                .etcd
                .leader()
                .is_some_and(|it| self.nodes[it].pg.writable)
            && status
                .published_by
                .as_ref()
                .is_some_and(|(name, _)| self.etcd.cluster.is_led_by(name));
        published.retain(|name, _| (by_leader || is_same_term) && status.slots.contains_key(*name));
        for name in SLOTS.into_iter().filter(|name| is_published(name)) {
            published.entry(name).or_insert(self.now);
        }
    }

    /// A slot that pgherd does not manage is dropped only with `drop_unknown_slots`, and never if
    /// `ignore_slots` matches it.
    pub fn check_user_slot_may_be_dropped(&mut self, n: usize) {
        let settings = &self.setup.settings.slots;
        if !settings.drop_unknown || !settings.ignore.is_empty() {
            self.fail(format!("slots: n{} drops a user's slot", n + 1));
        }
        self.trace.count("happened:unknown slot dropped");
    }

    /// Checks a standby that is about to be restarted to copy these slots.
    pub fn check_one_restart_for_all(&mut self, n: usize, copied: &BTreeMap<String, Decoding>) {
        let published = &self.checks.slots_published;
        let Some(first) = copied
            .keys()
            .filter_map(|name| published.get(name.as_str()))
            .min()
        else {
            return;
        };
        let Some(data) = self.nodes[n].pg.data.as_ref() else {
            return;
        };
        let configured = |name: &&str| self.setup.settings.slots.permanent.contains_key(*name);
        let slots = SLOTS
            .into_iter()
            .zip(data.logical.confirmed)
            .filter(|(name, _)| configured(name));
        let left_out = slots
            .filter(|(name, here)| here.is_none() && !copied.contains_key(*name))
            .map(|(name, _)| name);
        let left_out: Vec<&str> = left_out.collect();
        if copied.len() > 1 {
            self.trace.count("happened:one restart for several slots");
        }
        if !left_out.is_empty() && self.now < first + PUBLISH_WINDOW_MS {
            self.fail(format!(
                "slots: n{} is restarted for {:?} and may need another restart for {left_out:?}, {} ms after the first was published",
                n + 1,
                copied.keys(),
                self.now - first
            ));
        }
    }

    /// A standby must not advance its slot beyond what the consumer has received of the standby's
    /// history.
    pub fn check_moved(&mut self, n: usize, data: &Data, at: u64) {
        if let Some((timeline, seen, to)) = self.checks.consumer.missed(data, at) {
            self.fail(format!(
                "slots: n{} advanced its slot to {at:#x}, but the consumer has received timeline {timeline} only up to {seen:#x} instead of {to:#x}",
                n + 1
            ));
        }
    }

    /// Checks a read by the consumer from node `n`, from `at` to `end`.
    pub fn check_consumed(&mut self, n: usize, data: &Data, at: u64, end: u64) {
        let consumer = &self.checks.consumer;
        let missed = consumer.missed(data, at);
        let lacks_catalog_rows = at < data.logical.vacuumed;
        let warned = consumer.warned.contains(&data.timeline);
        if let Some((timeline, seen, to)) = missed.filter(|_| !warned) {
            return self.fail(format!(
                "slots: the consumer resumes at {at:#x} on n{}, but has received timeline {timeline} only up to {seen:#x} instead of {to:#x}",
                n + 1
            ));
        }
        if lacks_catalog_rows && !warned {
            let gone = data.logical.vacuumed;
            return self.fail(format!(
                "slots: n{} decodes from {at:#x} but catalog rows before {gone:#x} have been removed",
                n + 1
            ));
        }
        if missed.is_some() || lacks_catalog_rows {
            self.note_exemption(Exemption::UnsafeSlotWarning);
            self.trace
                .count("happened:consumer lost its position after a warning");
        }
        if data.timeline > Timeline(1) {
            self.trace
                .count("happened:consumer resumed after a promotion");
        }
        // A gap is reported only once, and the position is tracked again from here.
        self.checks.consumer.saw(data, end);
    }
}
