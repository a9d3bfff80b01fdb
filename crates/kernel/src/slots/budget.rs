//! Keeps slots from filling the WAL volume. The budget is a share of the space that WAL can use on
//! this member: the free space plus the size of `pg_wal`.
//!
//! - The slots of members and a standby's copies yield first.
//! - The slot of a synchronous standby yields last, because commits may wait for that standby.
//! - The user's slots yield last too, and only with `invalidate_lagging_slots`.
//! - The user's own `max_slot_wal_keep_size` replaces the budget.
//!
//! No commit is lost: a standby keeps the WAL that it has confirmed, and the `sync` key is not
//! changed. A standby whose slot has yielded needs the archive or a reinitialization.
//!
//! PostgreSQL invalidates slots only by a limit that applies to all of them. If that limit could
//! affect a slot that must not yield, the agent's own inactive slots are advanced or dropped instead.

use super::retention::{WalVolume, retaining};
use crate::View;
use alloc::vec::Vec;
use pgherd_types::{Cluster, Lsn, RunningServer, SeenSlot, SlotChange, SlotTarget, SyncName};

const FIRST_PERCENT: u64 = 60;
/// The rest is for the WAL that is written until a checkpoint has ended.
const LAST_PERCENT: u64 = 80;
/// A standby with less free space may be unable to receive the next checkpoint.
const FREE_BYTES_MIN: u64 = 32 << 20;
/// The first version with `max_slot_wal_keep_size`.
const LIMIT_SINCE: u32 = 13;

/// The retained WAL at which the agent makes this slot yield; `None` if it never does.
pub(super) fn limit(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    slot: &SeenSlot,
) -> Option<u64> {
    if view.settings.pause || running.retention.user_limit.is_some() {
        return None;
    }
    let percent = match is_own(view, cluster, running, slot) {
        true if is_synchronous(view, cluster, running, slot) => LAST_PERCENT,
        true => FIRST_PERCENT,
        false if view.settings.slots.invalidates && can_invalidate(running) => LAST_PERCENT,
        false => return None,
    };
    // PostgreSQL keeps `wal_keep_size` regardless of slots.
    let useful = running.retention.keep_bytes / 4 * 5;
    Some(view.slots.volume?.share(percent).max(useful))
}

fn can_invalidate(running: &RunningServer) -> bool {
    super::versions::major_version(running) >= LIMIT_SINCE
}

/// Without a leader, a standby's copy may be the last one, and belongs to the user.
fn is_own(view: &View, cluster: &Cluster, running: &RunningServer, slot: &SeenSlot) -> bool {
    let is_permanent = view.settings.slots.permanent.contains_key(&slot.name);
    let is_members = slot.managed && slot.physical && !is_permanent;
    let follows = running.in_recovery && cluster.other_leader(&view.me.name).is_some();
    let has_consumer = (running.walsenders.iter()).any(|it| slot.active_pid == Some(it.pid));
    is_members || (follows && (slot.managed || slot.synced) && !has_consumer)
}

fn is_synchronous(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    slot: &SeenSlot,
) -> bool {
    let slot_of = |name: &SyncName| {
        let known = view.sync.slots.get(name).cloned();
        known.unwrap_or_else(|| view.sync.as_member(name).member().slot_name())
    };
    let key = cluster.sync.active_in(view.settings.sync_mode());
    !running.in_recovery
        && key.is_some_and(|key| key.standbys.iter().any(|name| slot_of(name) == slot.name))
}

/// Whether a copy of a slot at this position would soon exceed the budget.
pub(super) fn is_too_far_behind(view: &View, running: &RunningServer, position: Lsn) -> bool {
    let lag = running.replayed.0.saturating_sub(position.0);
    let volume = view.slots.volume;
    running.retention.user_limit.is_none()
        && volume.is_some_and(|volume| lag > cutoff(volume.share(FIRST_PERCENT)))
}

/// PostgreSQL compares whole segments, so it gets a lower limit than the one that was exceeded.
const fn cutoff(limit: u64) -> u64 {
    limit - limit / 8
}

/// Adds the steps that enforce the budget.
pub(super) fn enforce(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    target: &mut SlotTarget,
) {
    let is_full = |volume: WalVolume| volume.free_bytes < FREE_BYTES_MIN;
    target.frees_wal =
        running.in_recovery && !view.settings.pause && view.slots.volume.is_some_and(is_full);

    let slots: Vec<_> = retaining(running)
        .map(|(slot, held)| (slot, held, limit(view, cluster, running, slot)))
        .collect();
    let exceeded = |held: u64, limit: Option<u64>| limit.filter(|limit| held > *limit);
    // The slots with a higher budget keep growing until the limit takes effect, so they need a margin.
    let spared = |lowest: u64| {
        let others = (slots.iter()).filter(move |(.., limit)| *limit > Some(lowest));
        others.map(move |(slot, held, _)| (&slot.name, *held, cutoff(cutoff(lowest))))
    };
    let all_may_yield = can_invalidate(running) && slots.iter().all(|(.., limit)| limit.is_some());
    let lowest = slots
        .iter()
        .filter_map(|(_, held, limit)| exceeded(*held, *limit))
        .filter(|it| all_may_yield && spared(*it).all(|(_, held, max)| held <= max))
        .min();
    if let Some(lowest) = lowest {
        target.wal_limit = Some(cutoff(lowest));
        target.spared = (spared(lowest).map(|(name, _, max)| (name.clone(), max))).collect();
        return;
    }
    // WAL that another slot retains anyway may as well serve this one.
    let kept_anyway = slots
        .iter()
        .filter(|(_, held, limit)| exceeded(*held, *limit).is_none())
        .map(|(_, held, _)| *held)
        .max();
    for (slot, held, limit) in &slots {
        let is_useful = exceeded(*held, *limit).is_some() && Some(*held) > kept_anyway;
        if is_useful && slot.managed && !slot.active && is_own(view, cluster, running, slot) {
            target.changes.retain(|change| change.slot() != slot.name);
            target.changes.push(release(running, slot));
            target.needs_checkpoint = true;
        }
    }
}

fn release(running: &RunningServer, slot: &SeenSlot) -> SlotChange {
    let name = slot.name.clone();
    match slot.physical {
        true => SlotChange::Advance {
            name,
            to: running.flushed.max(running.replayed),
            database: None,
        },
        false => SlotChange::Drop {
            name,
            cause: "this copy has exceeded the WAL budget",
        },
    }
}

#[cfg(test)]
mod tests;
