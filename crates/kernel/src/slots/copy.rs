//! Decides when a standby installs copies of the leader's logical slots.
//!
//! PostgreSQL 17 and later synchronizes slots natively. The agent creates them with
//! `failover = true` and sets `sync_replication_slots` and `hot_standby_feedback`. It leaves
//! PostgreSQL's copies alone, except for the slots of a former primary, which would make the
//! synchronization fail. PostgreSQL completes its copy only once its consumer has advanced.
//!
//! For older versions, on a cascading standby and for a consumer's slot without `failover`, the agent
//! copies the files and restarts the standby, because slots are read only at startup. It also installs
//! PostgreSQL's copy in this way if the consumer does not advance, and the slot is permanent or the
//! agent's own copy is in the way:
//!
//! - The database, the output plugin and the required WAL are checked before the shutdown.
//! - One restart installs all missing slots. The primary creates slots one at a time, so the
//!   standby waits up to 10 s for the rest.
//! - Every attempt increases the delay before the next one, so no error can cause a restart loop.
//! - After a clone or a rewind, the slots are installed before the first start.
//! - Commits do not wait for these restarts. Asynchronous standbys restart first. Synchronous
//!   standbys request their removal from the synchronous set, and the primary releases them one at
//!   a time, waiting up to 6 s for a replacement. After 10 s or `2 * loop_wait`, whichever is
//!   longer, the standby restarts regardless, because the slot would otherwise never become safe.
//!   For a consumer's slot, it only yields its place, which has no effect without a replacement.

use super::chain::consumer_slots;
use super::memory::Copies;
use super::versions::{CAN_ADVANCE, NATIVE_FAILOVER, major_version};
use super::wanted::WantedSlots;
use super::{budget, consumer, wanted};
use crate::cascade::upstream_chain;
use crate::state::update::ViewUpdate;
use crate::sync::duty::{awaits_sync_release, is_waited_for};
use crate::{Reason, View};
use alloc::collections::BTreeMap;
use alloc::{string::String, vec::Vec};
use core::time::Duration;
use pgherd_types::{
    Cluster, ControlData, Decoding, Instant, Member, MemberName, Operation, OperationEnd,
    RunningServer, SlotKind, SyncMode, SyncName, Upstream,
};

/// A slot is copied again after the WAL that it needs was found missing this many times.
const WAL_MISSED_MAX: u32 = 2;
/// With an active consumer, PostgreSQL completes a copy within a few of its rounds of at most 30 s.
const NATIVE_COPY_TIMEOUT: Duration = Duration::from_secs(120);
/// Asynchronous standbys start copying immediately. This delay lets the leader notice that.
const SYNC_STANDBY_COPY_DELAY: Duration = Duration::from_secs(1);
/// The time that a restarted standby needs to stream again and become synchronous.
const STANDBY_RESTART_ALLOWANCE: Duration = Duration::from_secs(4);
/// The time that the leader may take to create the other configured slots and publish their
/// positions.
const SLOT_CREATION_ALLOWANCE: Duration = Duration::from_secs(10);

/// The time that the leader needs to replace a synchronous standby.
const REPLACEMENT_ALLOWANCE: Duration = Duration::from_secs(10);
/// How long a standby waits for each one that restarts before it.
const TURN_TIMEOUT: Duration = Duration::from_secs(120);

/// The slots that a running standby must copy, unless it is backing off.
pub fn needed_copy(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> Option<BTreeMap<String, Decoding>> {
    if !view.settings.use_slots || view.settings.pause {
        return None;
    }
    let wants = wanted(view, cluster, running, now);
    let slots = missing(view, cluster, running, &wants);

    let waits = view.slots.next_copy_at().is_some_and(|at| now < at);
    (!slots.is_empty() && !waits).then_some(slots)
}

/// An application must not be able to make commits asynchronous. Without a replacement, a standby
/// therefore copies a consumer's slot only after it has been restarted for another reason.
fn needs_replacement(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    wants: &WantedSlots,
) -> bool {
    missing(view, cluster, running, wants).keys().all(|name| {
        wants.of_consumers.contains_key(name) && !view.slots.copies.listed_at_start.contains(name)
    })
}

/// The slots that need an operator, because the leader has found no replacement for this standby.
pub(super) fn awaiting_restart(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    wants: &WantedSlots,
    now: Instant,
) -> Vec<String> {
    let since = view.slots.copies.yields_since;
    let is_overdue = since.is_some_and(|it| now >= it + REPLACEMENT_ALLOWANCE);
    match is_overdue && needs_replacement(view, cluster, running, wants) {
        true => missing(view, cluster, running, wants).into_keys().collect(),
        false => Vec::new(),
    }
}

/// What a standby that needs slot copies does next.
#[derive(Clone, PartialEq, Debug)]
pub enum CopyStep {
    /// Check that the copy can succeed, before commits stop waiting for this standby.
    Check,
    /// Copy the slots now.
    Now,
    /// Keep following the leader until it has chosen another synchronous standby.
    Yield,
    /// Record this update, then wait for the given reason.
    Record(ViewUpdate, Reason),
    /// Wait until this time for other slots, for other members, or for removal from the synchronous
    /// set.
    Wait(Instant, Reason),
}

/// The standby waits briefly for further slots. A synchronous standby then requests its removal
/// from the synchronous set.
pub fn next_step(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> CopyStep {
    waits_for_other_slots(view, cluster, running, now)
        .or_else(|| waits_for_turn(view, cluster, now))
        .unwrap_or_else(|| await_release(view, cluster, running, now))
}

/// No operator chooses when a consumer creates its slot, so the standbys restart one at a time.
fn waits_for_turn(view: &View, cluster: &Cluster, now: Instant) -> Option<CopyStep> {
    let (copies, earlier) = (
        &view.slots.copies,
        consumer::earlier_standbys(view, cluster),
    );
    let (member, _) = earlier
        .iter()
        .find(|(_, has_finished)| !has_finished && copies.needed_since.is_none())?;
    let reason = Reason::AwaitingSlotCopyTurn {
        member: member.name.clone(),
    };
    let Some(since) = copies.others_awaited_since else {
        return Some(CopyStep::Record(ViewUpdate::OtherSlotsAwaited, reason));
    };
    let until = since + TURN_TIMEOUT * earlier.len() as u32;
    (now < until).then_some(CopyStep::Wait(until, reason))
}

/// The leader creates slots one at a time and may publish the first before the last exists, but one
/// restart should install all of them. The wait is bounded, because creating a slot can fail or
/// block on a long transaction.
fn waits_for_other_slots(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> Option<CopyStep> {
    let copies = &view.slots.copies;
    let slots = unpublished(running, &wanted(view, cluster, running, now));
    if slots.is_empty() || copies.needed_since.is_some() {
        return None;
    }
    let reason = Reason::AwaitingOtherSlots { slots };
    match copies
        .others_awaited_since
        .map(|since| since + SLOT_CREATION_ALLOWANCE)
    {
        None => Some(CopyStep::Record(ViewUpdate::OtherSlotsAwaited, reason)),
        Some(until) => (now < until).then_some(CopyStep::Wait(until, reason)),
    }
}

/// A synchronous standby requests its removal from the synchronous set before it stops, so that no
/// commit waits for it. Asynchronous standbys restart immediately. The leader releases one standby
/// at a time, as soon as a replacement is available.
fn await_release(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> CopyStep {
    if view.settings.sync_mode() == SyncMode::Off || !is_waited_for(view) {
        return CopyStep::Now;
    }
    let wait = |until| CopyStep::Wait(until, Reason::AwaitingSyncRelease);
    let record = |update| CopyStep::Record(update, Reason::AwaitingSyncRelease);
    let Copies {
        needed_since,
        release_requested_at,
        yields_since,
        ..
    } = view.slots.copies;
    if let Some(since) = release_requested_at {
        return awaits_sync_release(view, since, now).map_or(CopyStep::Now, wait);
    }
    let Some(needed_since) = needed_since else {
        return CopyStep::Check;
    };
    if needs_replacement(view, cluster, running, &wanted(view, cluster, running, now)) {
        return yields_since.map_or_else(|| record(ViewUpdate::YieldsForCopy), |_| CopyStep::Yield);
    }
    let request_at = if leader_serializes_releases(cluster) {
        needed_since + SYNC_STANDBY_COPY_DELAY
    } else {
        staggered_request_at(view, cluster, needed_since, now)
    };
    if now < request_at {
        wait(request_at)
    } else {
        record(ViewUpdate::LeavesForCopy)
    }
}

/// Does the leader release standbys one at a time? The first pgherd release does not; it is
/// recognized by not publishing its slot name.
fn leader_serializes_releases(cluster: &Cluster) -> bool {
    cluster
        .leader_member()
        .is_some_and(|leader| leader.doc.slot.is_some())
}

/// If the leader would release all standbys at once, they stagger their requests by name, and wait
/// a little longer if no other member is streaming by then.
fn staggered_request_at(
    view: &View,
    cluster: &Cluster,
    needed_since: Instant,
    now: Instant,
) -> Instant {
    let turn_at = needed_since + STANDBY_RESTART_ALLOWANCE * (standbys_ahead(view, cluster) + 1);
    if now < turn_at || has_streaming_replacement(view, cluster) {
        turn_at
    } else {
        turn_at + STANDBY_RESTART_ALLOWANCE
    }
}

/// The number of synchronous standbys that may also need a copy and restart before this one.
fn standbys_ahead(view: &View, cluster: &Cluster) -> u32 {
    let me = SyncName::from(&view.me.name);
    let standbys = cluster
        .sync
        .active()
        .map(|key| key.standbys.iter().filter(|name| **name < me).count());
    u32::try_from(standbys.unwrap_or_default())
        .unwrap_or(u32::MAX)
        .min(100)
}

/// Is there a member that commits could wait for instead?
fn has_streaming_replacement(view: &View, cluster: &Cluster) -> bool {
    let is_leader = |name: &MemberName| cluster.is_led_by(name);
    let mut others = cluster
        .members
        .values()
        .filter(|member| member.name != view.me.name && !is_leader(&member.name));
    others
        .any(|Member { doc, .. }| doc.is_running() && doc.is_streaming() && doc.tags.allows_sync())
}

/// No slots exist after a clone or a rewind, so the leader's slots are installed before the first
/// start.
pub fn before_start(
    view: &View,
    cluster: &Cluster,
    control: &ControlData,
    leader: &Upstream,
) -> Option<Operation> {
    let made = |operation: &Operation| {
        matches!(
            operation,
            Operation::Clone { .. } | Operation::Rewind { .. }
        )
    };
    view.ended
        .as_ref()
        .filter(|last| made(&last.operation) && last.end == OperationEnd::Done)?;
    let applies = view.settings.use_slots
        && view.settings.standby_cluster.is_none()
        && view.me.tags.allows_promotion()
        && upstream_chain(cluster, &view.me.name, &view.me.tags).is_some();
    let known =
        |name: &String| cluster.status_is_leaders && cluster.status.slots.contains_key(name);
    let here = |name: &String| view.settings.slots.permanent[name].in_standby_cluster != Some(true);
    let of_consumers = consumer_slots(&view.settings, cluster).filter(|(_, it)| !it.failover);
    let slots: BTreeMap<String, Decoding> = view
        .settings
        .slots
        .logical()
        .filter(|(name, _)| here(name) && needs_file_copy(control.major_version))
        .chain(of_consumers.map(|(name, it)| (name, &it.decoding)))
        .filter(|(name, _)| known(name))
        .map(|(name, decoding)| (name.clone(), decoding.clone()))
        .collect();
    (applies && !slots.is_empty()).then(|| Operation::CopySlots {
        from: leader.clone(),
        slots,
    })
}

fn needs_file_copy(version: u32) -> bool {
    (CAN_ADVANCE..NATIVE_FAILOVER).contains(&version)
}

/// The leader's logical slots that are missing on this standby, or whose local copy is unusable.
fn missing(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    wants: &WantedSlots,
) -> BTreeMap<String, Decoding> {
    let lacks = |name: &String, decoding: &Decoding| match running
        .slots
        .iter()
        .find(|slot| slot.name == *name)
    {
        None => true,
        Some(slot) if !slot.decodes(decoding) || slot.active => false,
        Some(slot) => {
            slot.lost || wal_is_gone(view, name) || (slot.synced && wants.keeps_own_copies)
        }
    };
    let is_stuck = |name: &String| {
        let since = match running.slots.iter().find(|it| it.name == *name) {
            Some(slot) if wants.is_superseded(cluster, running, slot) => {
                view.slots.activity.advanced_at(name)
            }
            _ if wants.of_consumers.contains_key(name) => None,
            _ => view.slots.copies.incomplete_since.get(name).copied(),
        };
        since.is_some_and(|it| view.postgres.when() >= Some(it + NATIVE_COPY_TIMEOUT))
    };
    let logical = wants
        .slots
        .iter()
        .filter_map(|(name, wanted)| match &wanted.kind {
            SlotKind::Logical(decoding)
                if (wanted.at).is_some_and(|at| !budget::is_too_far_behind(view, running, at))
                    && match wants.is_native(name, major_version(running)) {
                        true => is_stuck(name),
                        false => lacks(name, decoding),
                    } =>
            {
                Some((name.clone(), decoding.clone()))
            }
            SlotKind::Logical(_) | SlotKind::Physical => None,
        });
    if running.in_recovery {
        logical.collect()
    } else {
        BTreeMap::new()
    }
}

/// Desired logical slots that do not exist locally and that the leader has not published yet.
fn unpublished(running: &RunningServer, wants: &WantedSlots) -> Vec<String> {
    let slots = running.slots.iter().filter(|it| !it.stops_consumer);
    let here = |name: &String| slots.clone().any(|it| it.name == *name);
    let unpublished = wants.slots.iter().filter(|(name, wanted)| {
        matches!(wanted.kind, SlotKind::Logical(_))
            && wanted.at.is_none()
            && !here(name)
            && !wants.is_native(name, major_version(running))
    });
    unpublished.map(|(name, _)| name.clone()).collect()
}

fn wal_is_gone(view: &View, slot: &str) -> bool {
    view.slots
        .failing
        .get(slot)
        .is_some_and(|failing| failing.fault.wal_is_gone && failing.count >= WAL_MISSED_MAX)
}

#[cfg(test)]
mod tests;
