//! Replication slots: the members' physical slots and, in some runs, one or two permanent logical
//! slots with consumers. A checker follows the consumer of the first logical slot.
//!
//! WAL is not stored, so a slot is just a position. The catalog horizon that a consumer needs is
//! also a position: rows that vacuum has removed on the primary are gone on every standby that has
//! replayed that far.

use crate::configuration::USER_SLOT;
use crate::mutants::InjectedBug;
use crate::network::End;
use crate::postgres::Data;
use crate::world::{Ev, World};
use pgherd_kernel::Observation;
use pgherd_types::{
    Decoding, LeaderSlots, Lsn, OperationEnd, PermanentSlot, SeenSlot, SlotChange, SlotComparison,
    SlotFault, SlotKind, SlotReport, SlotTarget, Upstream, Xid,
};
use std::collections::BTreeMap;

/// The names of the logical slots.
pub const SLOTS: [&str; 2] = ["cdc", "more"];
/// The logical slot whose consumer is checked.
pub const SLOT: &str = SLOTS[0];
/// The amount of retained WAL. A slot that is further behind cannot be copied.
const WAL_KEPT: u64 = 64 << 20;
/// The maximum time that PostgreSQL takes to create a logical slot.
const CREATE_WITHIN_MS: u64 = 9_000;

/// The confirmed flush position of each logical slot that exists.
pub type Confirmed = [Option<u64>; SLOTS.len()];

/// The slot state of a data directory.
#[derive(Clone, Debug, Default)]
pub struct Slots {
    pub confirmed: Confirmed,
    /// Which logical slots were created by slot synchronization.
    pub synced: [bool; SLOTS.len()],
    /// Which logical slots lack `failover` on PostgreSQL 17, because the agent has copied them.
    pub lacks_failover: [bool; SLOTS.len()],
    /// Which names a placeholder has taken, in order to stop the consumer.
    pub stopped: [bool; SLOTS.len()],
    /// The flush position of each standby, by slot name.
    pub flushed: BTreeMap<String, u64>,
    /// The catalog horizon from each standby's hot standby feedback, by slot name.
    pub marks: BTreeMap<String, u64>,
    /// Vacuum has removed the catalog rows that are needed to decode WAL before this position.
    pub vacuumed: u64,
    /// The logical slots are not in the agent's record of managed slots.
    pub is_foreign: bool,
}

/// Maps a position to a transaction ID.
fn xid(at: u64) -> Xid {
    Xid((at >> 4) as u32)
}

pub fn setting() -> PermanentSlot {
    let decoding = Decoding {
        database: "postgres".to_owned(),
        plugin: "test_decoding".to_owned(),
    };
    PermanentSlot {
        kind: SlotKind::Logical(decoding),
        in_standby_cluster: None,
    }
}

fn number_of(name: &str) -> Option<usize> {
    SLOTS.iter().position(|slot| *slot == name)
}

impl Slots {
    /// The logical slots as the monitor reports them. `native_sync` is true if the server supports
    /// slot synchronization.
    pub fn seen_logical(
        &self,
        native_sync: bool,
        in_recovery: bool,
    ) -> impl Iterator<Item = SeenSlot> {
        let there = SLOTS.iter().zip(self.confirmed).zip(self.synced);
        let there =
            there.filter_map(|((name, confirmed), synced)| Some((*name, confirmed?, synced)));
        let managed = !self.is_foreign;
        let stopped = SLOTS.iter().zip(self.stopped).filter(|(_, it)| *it);
        let placeholders = stopped.map(|(name, _)| SeenSlot {
            name: (*name).to_owned(),
            physical: true,
            stops_consumer: true,
            ..SeenSlot::default()
        });
        let lacks_failover = self.lacks_failover;
        let logical = there.map(move |(name, confirmed, synced)| SeenSlot {
            failover: native_sync && !number_of(name).is_some_and(|it| lacks_failover[it]),
            synced: native_sync && in_recovery && synced,
            name: name.to_owned(),
            managed,
            database: Some("postgres".to_owned()),
            plugin: Some("test_decoding".to_owned()),
            restart_lsn: Some(Lsn(confirmed)),
            confirmed: Some(Lsn(confirmed)),
            catalog_xmin: Some(xid(confirmed)),
            ..SeenSlot::default()
        });
        logical.chain(placeholders)
    }

    /// The operator reinitializes each stopped consumer.
    pub fn drop_placeholders(&mut self) {
        self.stopped = Default::default();
    }

    /// The oldest catalog horizon of the local slots and the downstream standbys.
    pub fn needs(&self) -> Option<u64> {
        self.confirmed
            .into_iter()
            .flatten()
            .chain(self.marks.values().copied())
            .min()
    }
}

impl World {
    pub fn has_logical_slot(&self) -> bool {
        self.setup.consumer_creates_slot() || self.setup.settings.slots.permanent.contains_key(SLOT)
    }

    /// With `failover_consumer_slots`, the consumer creates its slot if the primary lacks it.
    pub fn create_consumer_slot(&mut self, n: usize) {
        let data = self.nodes[n]
            .pg
            .data
            .as_mut()
            .filter(|it| it.logical.confirmed[0].is_none());
        if let (Some(data), SlotKind::Logical(decoding)) = (data, setting().kind) {
            data.logical.is_foreign = true;
            let (name, failover) = (SLOT.to_owned(), self.setup.native);
            self.change_slot(
                n,
                &SlotChange::CreateLogical {
                    name,
                    decoding,
                    failover,
                },
            );
        }
    }

    /// Executes an order to the slot manager.
    pub fn slots(&mut self, n: usize, round: u64, target: &SlotTarget) {
        let pg = &self.nodes[n].pg;
        let responds = pg.stalled_until.max(pg.refuses_until) <= self.now;
        let works = pg.admits_sessions() && responds && pg.data.is_some();
        let mut faults = BTreeMap::new();
        if works {
            if let Some(Data { logical, .. }) = &mut self.nodes[n].pg.data {
                logical.is_foreign |= target.release.contains(SLOT);
                logical.is_foreign &= !target.claim.contains(SLOT);
            }
            for (done, change) in target.changes.iter().enumerate() {
                if done > 0 && self.waits_for_transactions(n, change) {
                    return self.defer_slot_changes(n, round, target, done);
                }
                if done == 0
                    && self.waits_for_transactions(n, change)
                    && self.slot_creation_times_out()
                {
                    let text = "canceling statement due to statement timeout".to_owned();
                    faults.insert(
                        change.slot().to_owned(),
                        SlotFault {
                            text: text.into(),
                            wal_is_gone: false,
                        },
                    );
                    continue;
                }
                self.change_slot(n, change);
            }
            self.observe(n);
        }
        let leader = target
            .compare
            .as_ref()
            .filter(|_| works)
            .and_then(|comparison| self.compared(n, comparison));
        let in_time = SLOTS.map(str::to_owned).into();
        let report = works.then_some(SlotReport {
            leader,
            faults,
            in_time,
        });
        self.turn(n, Some(Observation::SlotsAligned { round, report }));
    }

    /// PostgreSQL creates a logical slot only after the running transactions have finished. The
    /// wait matters only in runs with two slots.
    fn waits_for_transactions(&self, n: usize, change: &SlotChange) -> bool {
        let two = self.setup.settings.slots.permanent.contains_key(SLOTS[1]);
        two && !self.nodes[n].pg.in_recovery && matches!(change, SlotChange::CreateLogical { .. })
    }

    fn slot_creation_times_out(&mut self) -> bool {
        self.setup.random_failures && self.now < self.setup.heal_at && self.slot_rng.permille(200)
    }

    /// Postpones the remaining changes. A health check in the meantime sees the completed ones.
    fn defer_slot_changes(&mut self, n: usize, round: u64, target: &SlotTarget, done: usize) {
        let rest = SlotTarget {
            changes: target.changes[done..].to_vec(),
            ..target.clone()
        };
        let (inc, took) = (self.nodes[n].inc, self.slot_rng.range(50, CREATE_WITHIN_MS));
        self.push(
            self.now + took,
            Ev::Slots {
                n,
                inc,
                round,
                target: Box::new(rest),
            },
        );
        self.observe(n);
    }

    fn change_slot(&mut self, n: usize, change: &SlotChange) {
        if matches!(change, SlotChange::Drop { name, .. } if name == USER_SLOT) {
            self.check_user_slot_may_be_dropped(n);
        }
        let pg = &mut self.nodes[n].pg;
        let (in_recovery, Some(data)) = (pg.in_recovery, pg.data.as_mut()) else {
            return;
        };
        match change {
            SlotChange::CreatePhysical { name } => {
                data.slots.insert(name.clone());
            }
            SlotChange::Drop { name, .. } => {
                if let Some(slot) = number_of(name) {
                    (data.logical.confirmed[slot], data.logical.stopped[slot]) = (None, false);
                }
                data.slots.remove(name);
                data.logical.marks.remove(name);
                data.logical.flushed.remove(name);
            }
            SlotChange::StopConsumer { name } => {
                if let Some(slot) = number_of(name) {
                    (data.logical.confirmed[slot], data.logical.stopped[slot]) = (None, true);
                    self.trace.count("happened:logical consumer stopped");
                }
            }
            SlotChange::CreateLogical { name, .. } => {
                let is_absent = |it: &usize| {
                    data.logical.confirmed[*it].is_none() && !data.logical.stopped[*it]
                };
                let absent = number_of(name).filter(is_absent);
                let Some(slot) = absent.filter(|_| !in_recovery) else {
                    return;
                };
                (data.logical.confirmed[slot], data.logical.synced[slot]) =
                    (Some(data.wal_end), false);
                data.logical.lacks_failover[slot] = false;
                let data = data.clone();
                if name == SLOT {
                    self.checks.consumer.restarts(&data);
                }
                self.trace.line(self.now, || {
                    format!("n{}    creates logical slot {name}", n + 1)
                });
                self.trace.count("happened:logical slot created");
            }
            SlotChange::EnableFailover { name } => match number_of(name) {
                Some(slot) if !in_recovery && data.logical.lacks_failover[slot] => {
                    data.logical.lacks_failover[slot] = false;
                }
                _ => self.fail(format!("slots: n{} alters the failover slot {name}", n + 1)),
            },
            SlotChange::Advance { name, to, .. } => {
                let (Some(slot), end) = (number_of(name), data.wal_end) else {
                    return;
                };
                let Some(at) = data.logical.confirmed[slot]
                    .as_mut()
                    .filter(|at| **at < to.0)
                else {
                    return;
                };
                *at = to.0.min(end);
                let (at, data) = (*at, data.clone());
                if name == SLOT {
                    self.check_moved(n, &data, at);
                }
                self.trace
                    .count("happened:logical slot advanced on a standby");
            }
        }
    }

    /// The leader's response to a slot comparison.
    fn compared(&self, n: usize, comparison: &SlotComparison) -> Option<LeaderSlots> {
        let leader = self.primary_named(n, &comparison.leader)?;
        let data = self.nodes[leader].pg.data.as_ref()?;
        let through = data.slots.contains(&comparison.through);
        if self.setup.injected == Some(InjectedBug::CopiesCountAsSafe) {
            let nothing_missing = Some(xid(0));
            let leader = comparison.leader.member.clone();
            return Some(LeaderSlots {
                leader,
                through: Some(nothing_missing),
                oldest_logical: nothing_missing,
            });
        }
        Some(LeaderSlots {
            leader: comparison.leader.member.clone(),
            through: through.then(|| {
                data.logical
                    .marks
                    .get(&comparison.through)
                    .map(|at| xid(*at))
            }),
            oldest_logical: data.logical.confirmed.into_iter().flatten().min().map(xid),
        })
    }

    /// The node of this upstream, if it is a running primary that node `n` can reach.
    fn primary_named(&self, n: usize, from: &Upstream) -> Option<usize> {
        let found = self
            .nodes
            .iter()
            .position(|node| node.me.name == from.member)?;
        let node = &self.nodes[found];
        let serves = node.up && node.pg.admits_sessions() && !node.pg.in_recovery;
        (serves
            && node.pg.stalled_until <= self.now
            && self.net.both(End::Node(found), End::Node(n)))
        .then_some(found)
    }

    /// The leader's slots that can be copied to node `n`, which must have the required WAL.
    fn slots_to_copy(
        &self,
        n: usize,
        from: &Upstream,
        named: &BTreeMap<String, Decoding>,
    ) -> Option<Confirmed> {
        let leader = self.primary_named(n, from)?;
        let (theirs, ours) = (
            self.nodes[leader].pg.data.as_ref()?,
            self.nodes[n].pg.data.as_ref()?,
        );
        let usable = |slot: usize| {
            let at = theirs.logical.confirmed[slot].filter(|_| named.contains_key(SLOTS[slot]))?;
            (theirs.system == ours.system && at + WAL_KEPT >= ours.wal_end).then_some(at)
        };
        let copied: Confirmed = std::array::from_fn(usable);
        copied.iter().any(Option::is_some).then_some(copied)
    }

    /// Starts copying the leader's slots. The server is stopped only if a slot can be copied.
    pub fn op_copy_slots(&mut self, n: usize, from: &Upstream, named: &BTreeMap<String, Decoding>) {
        let copied = self.slots_to_copy(n, from, named);
        let Some(copied) = copied.filter(|_| !self.random_failure(100)) else {
            return self.op_ends(n, OperationEnd::Failed("no slot can be copied".into()));
        };
        self.nodes[n].slots_being_copied = Some(copied);
        if self.nodes[n].pg.alive() {
            self.check_one_restart_for_all(n, named);
            self.pg_stop_fast(n);
        } else {
            self.op_slots_copied(n);
        }
    }

    pub fn op_check_slot_copy(
        &mut self,
        n: usize,
        from: &Upstream,
        named: &BTreeMap<String, Decoding>,
    ) {
        let end = match self.slots_to_copy(n, from, named) {
            Some(_) => OperationEnd::Done,
            None => OperationEnd::Failed("no slot can be copied".into()),
        };
        self.op_ends(n, end);
    }

    /// Installs the copied slots after the server has stopped.
    pub fn op_slots_copied(&mut self, n: usize) {
        let copied = self.nodes[n].slots_being_copied.take().unwrap_or_default();
        let mut moved_back = None;
        if let Some(data) = self.nodes[n].pg.data.as_mut() {
            let logical = &mut data.logical;
            for (slot, at) in copied.into_iter().enumerate() {
                let Some(at) = at else { continue };
                // A former primary's slot can be ahead of the one that its successor has inherited.
                let before = logical.confirmed[slot].filter(|_| !logical.synced[slot]);
                moved_back = moved_back.or(before.filter(|before| at < *before));
                logical.confirmed[slot] = Some(at);
                (logical.synced[slot], logical.lacks_failover[slot]) = (false, true);
            }
            data.logical.is_foreign = false;
        }
        if let Some(before) = moved_back {
            self.fail(format!(
                "slots: n{} replaced its logical slot at {before:#x} with an older copy",
                n + 1
            ));
        }
        self.trace.count("happened:logical slot copied");
        self.op_ends(n, OperationEnd::Done);
    }

    /// Sends hot standby feedback through the standby's slot on its upstream.
    pub fn feedback(&mut self, n: usize, upstream: usize) {
        let slot = self.nodes[n].me.name.slot_name();
        let needs = self.nodes[n]
            .pg
            .data
            .as_ref()
            .and_then(|data| data.logical.needs());
        let Some(theirs) = self
            .nodes
            .get_mut(upstream)
            .and_then(|node| node.pg.data.as_mut())
        else {
            return;
        };
        match needs.filter(|_| theirs.slots.contains(&slot)) {
            Some(at) => drop(theirs.logical.marks.insert(slot, at)),
            None => drop(theirs.logical.marks.remove(&slot)),
        }
    }

    /// Records at a promotion whether the kernel knew that the slot is not safe on this node.
    pub fn note_slot_safety(&mut self, n: usize, timeline: pgherd_types::Timeline) {
        let warned = self.nodes[n].agent.as_ref().is_none_or(|a| {
            a.kernel
                .view()
                .slots
                .unsafe_when_promoted
                .contains_key(SLOT)
        });
        let there = self.nodes[n]
            .pg
            .data
            .as_ref()
            .is_some_and(|data: &Data| data.logical.confirmed[0].is_some());
        // A consumer that creates its own slot notices that it is missing.
        let is_gone = std::mem::take(&mut self.checks.consumer.was_demoted) || !there;
        let warned = warned || (self.setup.consumer_creates_slot() && is_gone);
        self.checks.consumer.promoted(timeline, warned, there);
    }
}
