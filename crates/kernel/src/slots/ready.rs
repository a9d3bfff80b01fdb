//! Decides whether a standby's logical slot is safe to use after a promotion. The catalog rows
//! needed to decode from the slot's position must still exist, but a standby replays the primary's
//! vacuum. The primary must therefore retain those rows, through `hot_standby_feedback` and the
//! physical slot from which this standby receives WAL.
//!
//! Vacuum never removes rows at or after the oldest `catalog_xmin` of the primary's own logical
//! slots. Let H be that value when the physical slot is first seen to have a `catalog_xmin`. From
//! then on, vacuum removes no rows at or after P, the physical slot's `catalog_xmin`, which also
//! only advances. The local slot needs the rows at or after L, its own `catalog_xmin`. It is
//! therefore safe once H <= L and P <= L.
//!
//! Decoding must also emit every change from the slot's position, which it does only after reaching
//! a consistent point. If transactions were running where decoding starts, that requires a snapshot
//! serialized at that position. The slot manager checks that the snapshot exists locally.
//! (PostgreSQL 17 and later reports the state of natively synchronized slots itself.)
//!
//! Without that snapshot, PostgreSQL waits for the running transactions to finish and skips
//! whatever commits in the meantime. The agent therefore copies the snapshot with the slot, and
//! fetches it without a restart for a copy that another tool made. If the primary no longer has it,
//! the copy becomes safe when the consumer has advanced.

use super::chain::{consumer_slots, permanent_logical_slots};
use super::wanted::WantedSlots;
use super::{consumer, wanted};
use crate::View;
use crate::cascade::upstream_chain;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use core::time::Duration;
use pgherd_types::{
    Cluster, Decoding, Error, Instant, RunningServer, Settings, SlotComparison, SlotKind, err,
};

/// While any copy is unsafe, the leader is queried at this interval or every `loop_wait`, whichever
/// is longer.
const SLOT_SAFETY_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The interval for safe copies, which a change of `hot_standby_feedback` can make unsafe.
const SAFE_SLOT_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The query to send to the leader now, if any.
pub(super) fn comparison(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    wants: &WantedSlots,
    now: Instant,
) -> Option<SlotComparison> {
    let readiness = &view.slots.readiness;
    let every = SLOT_SAFETY_CHECK_INTERVAL.max(view.settings.loop_wait);
    if !running.in_recovery
        || view.dcs_lost_since.is_some()
        || readiness.requested_at.is_some_and(|at| now < at + every)
    {
        return None;
    }
    let leader = cluster
        .leader_member()
        .filter(|leader| leader.name != view.me.name)?;
    let is_outdated = running.streaming
        && readiness
            .requested_at
            .is_none_or(|at| now >= at + SAFE_SLOT_CHECK_INTERVAL);
    let open = |(name, decoding): &(&String, &Decoding)| {
        (is_outdated || !readiness.is_safe(name))
            && running
                .slots
                .iter()
                .any(|slot| slot.name == **name && slot.decodes(decoding) && !slot.failover)
    };
    if !logical(wants).any(|slot| open(&slot)) {
        return None;
    }
    let chain = upstream_chain(cluster, &view.me.name, &view.me.tags)?;
    let through = chain
        .last()
        .map_or_else(|| view.me.slot_name(), |top| top.slot_name());
    Some(SlotComparison {
        leader: leader.upstream()?,
        through,
    })
}

fn logical(wants: &WantedSlots) -> impl Iterator<Item = (&String, &Decoding)> {
    wants
        .slots
        .iter()
        .filter_map(|(name, wanted)| match &wanted.kind {
            SlotKind::Logical(decoding) => Some((name, decoding)),
            SlotKind::Physical => None,
        })
}

/// The logical slots that are known to exist: the next leader must have them.
pub fn required_slots(settings: &Settings, cluster: &Cluster) -> BTreeSet<String> {
    let known = |name: &String| cluster.status.slots.contains_key(name);
    permanent_logical_slots(settings)
        .chain(
            consumer_slots(settings, cluster)
                .filter(|(_, it)| !it.is_idle)
                .map(|(name, _)| name),
        )
        .filter(|name| known(name))
        .cloned()
        .collect()
}

/// Like `required_slots`, but includes the local slots if this node is the primary.
pub fn needed(view: &View, cluster: &Cluster) -> BTreeSet<String> {
    let mut slots = required_slots(&view.settings, cluster);
    let ours = view.running().filter(|r| !r.in_recovery);
    let has = |name: &String| {
        ours.is_some_and(|r| {
            r.slots
                .iter()
                .any(|slot| !slot.physical && !slot.lost && slot.name == *name)
        })
    };
    slots.extend(
        permanent_logical_slots(&view.settings)
            .filter(|name| has(name))
            .cloned(),
    );
    let of_consumers = consumer::current(view, cluster).into_iter();
    slots.extend(
        of_consumers
            .filter(|(_, it)| !it.is_idle)
            .map(|(name, _)| name),
    );
    slots
}

/// Why a logical slot of this standby is unsafe, if it is.
fn obstacle(
    view: &View,
    running: &RunningServer,
    name: &str,
    decoding: &Decoding,
) -> Option<Error> {
    let Some(slot) = running.slots.iter().find(|slot| slot.name == name) else {
        let failed = view.slots.copies.failed.as_ref();
        return Some(failed.map_or_else(
            || err!("the slot does not exist on this node yet"),
            |cause| err!("could not copy the slot", source = cause),
        ));
    };
    if !slot.decodes(decoding) {
        return Some(err!(
            "a slot with this name has a different type, database or plugin"
        ));
    }
    if slot.lost {
        return Some(err!("required WAL or rows have been removed"));
    }
    if slot.failover {
        return (!slot.synced)
            .then(|| err!("PostgreSQL does not synchronize the slot with the primary"));
    }
    if let Some(failing) = view.slots.failing.get(name) {
        return Some(err!(
            "could not advance the slot",
            source = &failing.fault.text
        ));
    }
    if view.slots.readiness.is_safe(name) {
        return None;
    }
    let late = || {
        let text = "the snapshot of the transactions running at the slot's restart position is \
            missing, so decoding would skip rows; the slot becomes safe when they have \
            finished and its consumer has advanced";
        view.slots
            .readiness
            .late
            .contains(name)
            .then(|| text.into())
    };
    let cause = view.slots.readiness.obstacle.clone().or_else(late);
    Some(cause.unwrap_or_else(|| {
        err!("it is not known yet whether all required catalog rows are retained")
    }))
}

/// The logical slots of this standby that would be unsafe after a promotion, with the cause. A slot
/// that is neither published nor present locally is omitted, because it may not exist yet.
pub fn unsafe_slots(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> BTreeMap<String, Error> {
    let there = |name: &String| {
        cluster.status.slots.contains_key(name)
            || running.slots.iter().any(|slot| slot.name == *name)
    };
    let mut all = unsafe_in_promotion(view, cluster, running, now);
    all.retain(|name, _| there(name));
    all
}

/// Like `unsafe_slots`, but includes unpublished slots: the leader may have created a slot and
/// failed before publishing it.
pub(super) fn unsafe_in_promotion(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> BTreeMap<String, Error> {
    if !running.in_recovery || !view.settings.use_slots {
        return BTreeMap::new();
    }
    let wants = wanted(view, cluster, running, now);
    logical(&wants)
        .filter_map(|(name, decoding)| {
            Some((name.clone(), obstacle(view, running, name, decoding)?))
        })
        .collect()
}

/// The logical slots that are safe to use when this node is the primary.
pub fn safe(view: &View, now: Instant) -> BTreeSet<String> {
    let running = view.running();
    let (Some(cluster), Some(running)) = (view.cluster.get(), running) else {
        return BTreeSet::new();
    };
    let wants = wanted(view, cluster, running, now);
    let usable = |(name, decoding): &(&String, &Decoding)| match running.in_recovery {
        true => obstacle(view, running, name, decoding).is_none(),
        false => running
            .slots
            .iter()
            // A slot is visible without a position while it is being created, which can still fail.
            .filter(|slot| slot.confirmed.is_some())
            .any(|slot| slot.name == **name && slot.decodes(decoding) && !slot.lost),
    };
    logical(&wants)
        .filter(usable)
        .map(|(name, _)| name.clone())
        .collect()
}

impl View {
    /// Records which slots are unsafe just before the promotion, so that they can be reported
    /// later.
    pub(crate) fn note_unsafe_slots(&mut self, now: Instant) {
        // A server that rejects the agent's connection reports no slots, so none is considered
        // safe.
        let serving = self.serving();
        let (Some(cluster), Some(serving)) = (self.cluster.get(), serving) else {
            return;
        };
        let mut slots = unsafe_in_promotion(self, cluster, serving, now);
        let served = &self.slots.served;
        slots.retain(|name, _| {
            served
                .get(name)
                .is_none_or(|it| serving.timeline != Some(*it))
        });
        // A restore begins a new history, and so do its slots.
        let expected = permanent_logical_slots(&self.settings)
            .filter(|it| cluster.status.slots.contains_key(*it) && !cluster.has_active_operation());
        self.slots.expected = expected.cloned().collect();
        self.slots.unsafe_when_promoted = slots;
    }
}

#[cfg(test)]
mod tests;
