//! Computes the changes that turn the existing slots into the desired slots.

use super::consumer::gets_failover;
use super::stopped;
use super::versions::{CAN_ADVANCE, NATIVE_FAILOVER, major_version};
use super::wanted::{WantedSlot, WantedSlots};
use crate::View;
use alloc::borrow::ToOwned;
use pgherd_types::{
    Cluster, Instant, Lsn, RunningServer, SeenSlot, SlotChange, SlotKind, SlotTarget,
};

/// Advancing a logical slot decodes all WAL in between, so each step is limited to this distance.
const LOGICAL_STEP_BYTES: u64 = 64 << 20;

pub(super) fn changes(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    wants: &WantedSlots,
    now: Instant,
) -> SlotTarget {
    let led_by_another = cluster.other_leader(&view.me.name).is_some();
    let drops = !view.settings.pause && view.dcs_lost_since.is_none();
    let on_leaders_branch = cluster.leader_member().is_some_and(|leader| {
        leader.doc.timeline.is_some() && leader.doc.timeline == running.timeline
    });
    let version = major_version(running);
    let planner = Planner {
        view,
        running,
        version,
        led_by_another,
        on_leaders_branch,
        drops,
    };
    let mut target = SlotTarget::default();
    // Only a primary knows which slots the consumers still have.
    let awaits_list = (view.settings.adopts_slots() || !wants.of_consumers.is_empty())
        && running.in_recovery
        && !(cluster.status_is_leaders && cluster.status.published_by.is_some());
    let publisher = cluster.status.published_by.as_ref();
    let follows_primary = running.in_recovery
        && cluster.status_is_leaders
        && publisher.is_some_and(|(name, _)| *name != view.me.name);
    let mut unstopped = stopped::pending(view, cluster, running);
    // Only PostgreSQL can drop a copy that it has synchronized.
    let is_taken = |name: &str| {
        (running.slots.iter()).any(|it| it.name == name && (it.stops_consumer || it.synced))
    };
    unstopped.retain(|name, _| !running.in_recovery || (follows_primary && !is_taken(name)));
    for slot in &running.slots {
        let of_consumer = wants.of_consumers.get(&slot.name);
        match wants.slots.get(&slot.name) {
            _ if slot.stops_consumer
                && follows_primary
                && drops
                && !cluster.status.stopped_slots.contains_key(&slot.name) =>
            {
                target.changes.push(SlotChange::Drop {
                    name: slot.name.clone(),
                    cause: "its consumer is no longer stopped on the primary",
                });
            }
            _ if slot.stops_consumer || unstopped.contains_key(&slot.name) => {}
            Some(_) if of_consumer.is_some() && !running.in_recovery => {
                target
                    .release
                    .extend(slot.managed.then(|| slot.name.clone()));
                if gets_failover(view, cluster, running, slot) {
                    let name = slot.name.clone();
                    target.changes.push(SlotChange::EnableFailover { name });
                }
            }
            Some(_) if of_consumer.is_some() && (!led_by_another || awaits_list) => {}
            // PostgreSQL completes its own copy only if the consumer advances.
            Some(wanted)
                if wants.is_superseded(cluster, running, slot) && wanted.at > slot.confirmed =>
            {
                let dropped = planner.drop(slot, "PostgreSQL now synchronizes it");
                match dropped.filter(|_| led_by_another) {
                    Some(dropped) => target.changes.push(dropped),
                    None => planner.wanted(slot, wanted, &mut target),
                }
            }
            None if awaits_list && !slot.physical => {}
            Some(wanted) => planner.wanted(slot, wanted, &mut target),
            None => planner.unwanted(slot, &mut target),
        }
    }
    for (name, wanted) in wants
        .slots
        .iter()
        .filter(|(name, _)| running.slots.iter().all(|s| s.name != **name))
        .filter(|(name, _)| !wants.of_consumers.contains_key(*name))
        .filter(|(name, _)| !unstopped.contains_key(*name))
    {
        target.changes.extend(planner.create(name, &wanted.kind));
    }
    let stops = (unstopped.into_keys()).map(|name| SlotChange::StopConsumer { name });
    target.changes.splice(0..0, stops);
    target.forget = running
        .slots_gone
        .iter()
        .filter(|name| !wants.slots.contains_key(*name))
        .cloned()
        .collect();
    target
        .changes
        .retain(|change| !view.slots.is_backing_off(change.slot(), now));
    target
}

struct Planner<'v> {
    view: &'v View,
    running: &'v RunningServer,
    version: u32,
    led_by_another: bool,
    /// The leader's positions are valid here. They are not until this server has reached the
    /// leader's timeline, nor if it has diverged.
    on_leaders_branch: bool,
    /// Slots are not dropped in maintenance mode or while the DCS is unreachable.
    drops: bool,
}

impl Planner<'_> {
    fn drop(&self, slot: &SeenSlot, cause: &'static str) -> Option<SlotChange> {
        let may =
            self.drops && !slot.active && (slot.managed || self.view.settings.slots.drop_unknown);
        may.then(|| SlotChange::Drop {
            name: slot.name.clone(),
            cause,
        })
    }

    fn unwanted(&self, slot: &SeenSlot, target: &mut SlotTarget) {
        let ignored = self
            .view
            .settings
            .slots
            .ignore
            .iter()
            .any(|matcher| matcher.matches(slot));
        // The leader lacks this slot of a consumer, so it may have the only pending changes.
        let is_left_behind = self.view.settings.adopts_slot(true) && slot.failover && !slot.managed;
        if ignored || slot.synced || is_left_behind {
            return;
        }
        if let Some(change) = self.drop_conflicting(slot) {
            return target.changes.push(change);
        }
        if !slot.failover || slot.managed {
            let cause = if slot.managed {
                "it is no longer needed"
            } else {
                "it is not in the configuration"
            };
            target.changes.extend(self.drop(slot, cause));
        }
    }

    /// PostgreSQL does not synchronize a slot from the primary if a local slot has the same name.
    fn drop_conflicting(&self, slot: &SeenSlot) -> Option<SlotChange> {
        let conflicts = self.version >= NATIVE_FAILOVER
            && self.running.in_recovery
            && self.led_by_another
            && slot.failover
            && !slot.synced
            && !slot.active
            && self.drops;
        conflicts.then(|| SlotChange::Drop {
            name: slot.name.clone(),
            cause: "it has failover=true and synced=false, which blocks slot synchronization",
        })
    }

    /// A permanent slot lacks the option if it was the agent's own copy, or another tool created it.
    fn enable_failover(&self, slot: &SeenSlot) -> Option<SlotChange> {
        let applies = self.version >= NATIVE_FAILOVER && !self.running.in_recovery && self.drops;
        (applies && !slot.failover && !slot.lost).then(|| SlotChange::EnableFailover {
            name: slot.name.clone(),
        })
    }

    fn wanted(&self, slot: &SeenSlot, wanted: &WantedSlot, target: &mut SlotTarget) {
        let as_configured = match &wanted.kind {
            SlotKind::Physical => slot.physical,
            SlotKind::Logical(decoding) => slot.decodes(decoding),
        };
        if !as_configured {
            return target
                .changes
                .extend(self.drop(slot, "it does not match the configuration"));
        }
        if !slot.managed {
            target.claim.insert(slot.name.clone());
        }
        match &wanted.kind {
            SlotKind::Physical => self.physical(slot, wanted, target),
            SlotKind::Logical(_) => {
                target.changes.extend(
                    self.drop_conflicting(slot)
                        .or_else(|| self.enable_failover(slot))
                        .or_else(|| self.logical(slot, wanted)),
                );
            }
        }
    }

    fn physical(&self, slot: &SeenSlot, wanted: &WantedSlot, target: &mut SlotTarget) {
        let recreate_cause = match () {
            () if slot.lost => Some("the WAL it requires has been removed"),
            () if self.version < CAN_ADVANCE || slot.active || wanted.used_here == Some(true) => {
                None
            }
            () if slot.restart_lsn.is_none() => Some("it does not reserve WAL"),
            () if self.holds_back_vacuum(slot, wanted) => {
                Some("it is unused on this node and holds back vacuum")
            }
            () => None,
        };
        if let Some(cause) = recreate_cause {
            // The slot is created again, so maintenance mode need not prevent this.
            let planner = Self {
                drops: self.view.dcs_lost_since.is_none() && (self.drops || slot.managed),
                ..*self
            };
            if let Some(drop) = planner.drop(slot, cause) {
                target.changes.extend([
                    drop,
                    SlotChange::CreatePhysical {
                        name: slot.name.clone(),
                    },
                ]);
            }
            return;
        }
        let unused = self.version >= CAN_ADVANCE && !slot.active && wanted.used_here != Some(true);
        if let (true, Some(to), Some(from)) = (unused, self.reachable(wanted.at), slot.restart_lsn)
            && to > from
        {
            target.changes.push(SlotChange::Advance {
                name: slot.name.clone(),
                to,
                database: None,
            });
        }
    }

    /// The `xmin` that a standby last reported stays in an unused slot and never advances. A
    /// recreated slot starts at the last checkpoint, so the slot's owner must have passed that
    /// checkpoint first.
    fn holds_back_vacuum(&self, slot: &SeenSlot, wanted: &WantedSlot) -> bool {
        let checkpoint = self.view.control().map(|control| control.checkpoint_lsn);
        let past = wanted
            .at
            .zip(checkpoint)
            .is_some_and(|(at, checkpoint)| at >= checkpoint);
        let unused_here =
            wanted.used_here == Some(false) && (self.led_by_another || !self.running.in_recovery);
        unused_here && (slot.xmin.is_some() || slot.catalog_xmin.is_some()) && past
    }

    /// A standby advances its logical slots to the leader's positions.
    fn logical(&self, slot: &SeenSlot, wanted: &WantedSlot) -> Option<SlotChange> {
        if !self.running.in_recovery
            || !self.on_leaders_branch
            || slot.lost
            || slot.active
            || slot.failover
        {
            return None;
        }
        let (to, from) = (self.reachable(wanted.at)?, slot.confirmed?);
        let (to, database) = (
            to.min(Lsn(from.0 + LOGICAL_STEP_BYTES)),
            slot.database.clone(),
        );
        // An advance raises `catalog_xmin` by one step only. Repeating it applies the other steps.
        let is_repeated = to == from && self.view.slots.readiness.has_old_horizon(slot);
        (to > from || is_repeated).then(|| SlotChange::Advance {
            name: slot.name.clone(),
            to,
            database,
        })
    }

    /// Caps a position at the end of this server's WAL.
    fn reachable(&self, at: Option<Lsn>) -> Option<Lsn> {
        let end = if self.running.in_recovery {
            self.running.replayed
        } else {
            self.running.flushed
        };
        at.map(|at| at.min(end)).filter(|at| !at.is_zero())
    }

    fn create(&self, name: &str, kind: &SlotKind) -> Option<SlotChange> {
        match kind {
            SlotKind::Physical => Some(SlotChange::CreatePhysical {
                name: name.to_owned(),
            }),
            // A standby copies the slot from the leader instead.
            SlotKind::Logical(_) if self.running.in_recovery => None,
            SlotKind::Logical(decoding) => Some(SlotChange::CreateLogical {
                name: name.to_owned(),
                decoding: decoding.clone(),
                failover: self.version >= NATIVE_FAILOVER,
            }),
        }
    }
}

#[cfg(test)]
mod tests;
