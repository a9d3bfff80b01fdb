//! Consumers of logical slots, and the features of PostgreSQL 17 and later: slot synchronization,
//! and consumers that wait for standbys (`synchronized_standby_slots`).

use crate::checkers::slots::Ahead;
use crate::mutants::InjectedBug;
use crate::network::End;
use crate::postgres::Proc;
use crate::scenario::Setup;
use crate::walsenders::RELOAD_DELAY_MAX_MS;
use crate::world::{Ev, World};
use std::collections::BTreeSet;

use pgherd_types::Timeline;

impl Setup {
    /// A random setup in which the consumer creates its own slot. With every third seed,
    /// `failover_consumer_slots` is unset on PostgreSQL 17.
    pub fn with_consumer_slot(seed: u64) -> Self {
        let mut setup = Self::draw(seed).with_slot();
        setup.settings.slots.permanent.clear();
        let is_unset = seed.is_multiple_of(3);
        setup.native = is_unset;
        let slots = &mut setup.settings.slots;
        (slots.adopts, slots.adopts_natively) = (!is_unset, is_unset);
        setup
    }

    pub fn consumer_creates_slot(&self) -> bool {
        self.settings.slots.adopts || self.settings.slots.adopts_natively
    }

    /// Uses PostgreSQL 17 with `synchronized_standby_slots`.
    pub fn with_waiting_consumers(self) -> Self {
        let mut setup = Self {
            native: true,
            ..self.with_slot()
        };
        setup.settings.slots.consumers_wait = true;
        setup
    }

    /// Do primaries have to track the flush position of each standby?
    pub fn follows_standbys(&self) -> bool {
        let has_cascade = self.tags.values().any(|it| it.replicatefrom.is_some());
        self.native || has_cascade || self.may_be_synchronous()
    }
}

impl World {
    /// Runs vacuum and the consumers on every primary.
    pub fn consume(&mut self) {
        if !self.has_logical_slot() {
            return;
        }
        for n in 0..self.nodes.len() {
            self.sync_slots_natively(n);
            let (reads, vacuums) = (self.slot_rng.permille(700), self.slot_rng.permille(500));
            let pg = &mut self.nodes[n].pg;
            let serves = pg.writable && pg.proc == Proc::Running && pg.stalled_until <= self.now;
            let Some(data) = pg.data.as_mut().filter(|_| serves) else {
                continue;
            };
            if vacuums {
                // Not at once, so that a stop can outlast its primary.
                if !reads {
                    data.logical.drop_placeholders();
                }
                let horizon = data.logical.needs().unwrap_or(data.wal_end);
                data.logical.vacuumed = data.logical.vacuumed.max(horizon);
            }
            if reads {
                if self.setup.consumer_creates_slot() {
                    self.create_consumer_slot(n);
                }
                self.read_slots(n);
            }
        }
    }

    fn read_slots(&mut self, n: usize) {
        let limit = self.consumers_may_read_to(n);
        let Some(data) = self.nodes[n].pg.data.as_mut() else {
            return;
        };
        let (copy, end) = (data.clone(), data.wal_end.min(limit));
        data.logical
            .confirmed
            .iter_mut()
            .flatten()
            .for_each(|at| *at = end.max(*at));
        if let Some(at) = copy.logical.confirmed[0] {
            self.check_consumed(n, &copy, at, end.max(at));
        }
        self.trace_consumer_wait(n, end < copy.wal_end);
    }

    /// The lowest flush position of the standbys in `synchronized_standby_slots`.
    fn consumers_may_read_to(&self, n: usize) -> u64 {
        let pg = &self.nodes[n].pg;
        let Some(data) = pg.data.as_ref().filter(|_| self.setup.native) else {
            return u64::MAX;
        };
        if self.setup.injected == Some(InjectedBug::ConsumersDoNotWait) {
            return u64::MAX;
        }
        let flushed = |slot: &String| data.logical.flushed.get(slot).copied().unwrap_or(0);
        pg.waited_for.iter().map(flushed).min().unwrap_or(u64::MAX)
    }

    fn trace_consumer_wait(&mut self, n: usize, waits: bool) {
        if self.setup.native
            && std::mem::replace(&mut self.nodes[n].pg.consumers_held, waits) != waits
        {
            let list: Vec<&str> = self.nodes[n]
                .pg
                .waited_for
                .iter()
                .map(String::as_str)
                .collect();
            let list = list.join(", ");
            if waits {
                self.trace.count("happened:consumers waited for a standby");
            }
            self.trace.line(self.now, || match waits {
                true => format!("n{}    logical consumers wait for {list}", n + 1),
                false => format!("n{}    logical consumers resume", n + 1),
            });
        }
    }

    /// Advances a standby's physical slot to its flush position.
    pub fn slot_flushed(&mut self, n: usize, standby: usize, end: u64) {
        let slot = self.nodes[standby].me.name.slot_name();
        if let Some(data) = self.nodes[n]
            .pg
            .data
            .as_mut()
            .filter(|data| data.slots.contains(&slot))
        {
            let at = data.logical.flushed.entry(slot).or_default();
            *at = end.max(*at);
        }
    }

    /// Writes `synchronized_standby_slots`. The server reloads it after a short delay.
    pub fn publish_awaited_slots(&mut self, n: usize, slots: Option<BTreeSet<String>>) {
        let Some(list) = slots
            .filter(|_| self.setup.native)
            .filter(|list| *list != self.nodes[n].pg.standby_slots_file)
        else {
            return;
        };
        let (now, took) = (self.now, self.slot_rng.range(2, RELOAD_DELAY_MAX_MS));
        self.nodes[n].pg.standby_slots_file = list;
        let pid = self.nodes[n].pg.pid;
        self.push(now + took, Ev::StandbySlotsRead { n, pid });
    }

    /// Reloads `synchronized_standby_slots`.
    pub fn standby_slots_read(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        let changed = std::mem::replace(&mut pg.waited_for, pg.standby_slots_file.clone())
            != pg.standby_slots_file;
        let shown = pg
            .waited_for
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(", ");
        if changed && !pg.in_recovery {
            self.trace.line(self.now, || {
                format!("n{}    sets synchronized_standby_slots to ({shown})", n + 1)
            });
        }
    }

    /// Models the slot sync worker of a standby. It copies a slot only if the standby has the
    /// required WAL and catalog rows, and never overwrites a slot that it did not create.
    fn sync_slots_natively(&mut self, n: usize) {
        let Some(upstream) = self.slot_sync_source(n) else {
            return;
        };
        let Some(theirs) = self.nodes[upstream].pg.data.as_ref() else {
            return;
        };
        let (confirmed, lacks_failover) = (theirs.logical.confirmed, theirs.logical.lacks_failover);
        let Some(data) = self.nodes[n].pg.data.as_mut() else {
            return;
        };
        let (end, logical) = (data.wal_end, &mut data.logical);
        for (slot, ours) in logical.confirmed.iter_mut().enumerate() {
            let theirs = confirmed[slot].filter(|_| !lacks_failover[slot]);
            match (*ours, theirs) {
                (Some(_), _) if !logical.synced[slot] => {}
                (Some(_), None) => *ours = None,
                (Some(here), Some(there)) if here < there && there <= end => *ours = theirs,
                (None, Some(there)) if logical.vacuumed <= there && there <= end => {
                    *ours = theirs;
                    (logical.synced[slot], logical.lacks_failover[slot]) = (true, false);
                    self.trace.count("happened:slot synchronized by PostgreSQL");
                }
                _ => {}
            }
        }
        self.feedback(n, upstream);
    }

    fn slot_sync_source(&self, n: usize) -> Option<usize> {
        let node = &self.nodes[n];
        let pg = &node.pg;
        let works = self.setup.native
            && pg.admits_sessions()
            && pg.in_recovery
            && pg.stalled_until <= self.now;
        let upstream = pg.receiver.filter(|_| works)?.upstream;
        let serves = |server: &crate::postgres::Postgres| {
            server.proc == Proc::Running && !server.in_recovery && server.stalled_until <= self.now
        };
        let there = self
            .nodes
            .get(upstream)
            .is_some_and(|node| serves(&node.pg));
        let may = node
            .agent
            .as_ref()
            .is_some_and(|agent| agent.native_slot_sync);
        (there && may && self.net.both(End::Node(n), End::Node(upstream))).then_some(upstream)
    }

    /// After a promotion, no consumer may be ahead of the new primary on an earlier timeline.
    pub fn check_no_consumer_is_ahead(&mut self, n: usize, timeline: Timeline) {
        if !self.setup.native || !self.setup.settings.slots.consumers_wait {
            return;
        }
        let Some(data) = self.nodes[n].pg.data.as_ref() else {
            return;
        };
        if let Some(Ahead { on, seen, end }) = self.checks.consumer.ahead_of(data) {
            self.fail(format!(
                "slots: n{} is promoted to timeline {timeline} with {end:#x} of timeline {on}, but its consumer has received that timeline up to {seen:#x}",
                n + 1
            ));
        }
    }
}
