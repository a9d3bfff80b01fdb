//! Maintains `synchronized_standby_slots` (PostgreSQL 17 and later) if
//! `manage_synchronized_standby_slots` is set.
//!
//! A logical consumer reads whatever the primary has flushed, even in a synchronous mode. After a
//! failover it can be ahead of the new primary, and then skips the changes up to its old position
//! without an error. The parameter prevents this. It is not managed by default because it limits
//! every consumer to the speed of the slowest listed standby.
//!
//! - The list contains the members that could be promoted: in a synchronous mode, the current and
//!   prospective members of the `sync` key, and otherwise all streaming standbys. Listing all
//!   members would be simpler, but one host under repair would block every consumer.
//! - A disconnected standby stays listed while its member key shows `running`, for at most `ttl`,
//!   because it could be promoted during that time.
//! - A standby sets its list before it is promoted, so that no consumer gets ahead on the new
//!   primary. The parameter has no effect during recovery.
//! - Only existing slots are listed. PostgreSQL would reject the value and keep the old list.
//! - Disconnected standbys are removed before a shutdown, which would otherwise wait for them.

use super::memory::streams;
use super::versions::{NATIVE_FAILOVER, major_version};
use crate::View;
use alloc::collections::BTreeSet;
use alloc::string::String;
use pgherd_types::{
    Cluster, Instant, Member, MemberName, RunningServer, SeenSlot, StandbyNames, SyncMode,
    SyncName, SyncNames,
};

/// The slots to list; `None` if the parameter is not managed or the state is unknown.
pub fn waited_for(view: &View, now: Instant) -> Option<BTreeSet<String>> {
    let (cluster, running) = (view.cluster.get()?, view.running()?);
    let settings = &view.settings;
    if !settings.slots.consumers_wait
        || !settings.use_slots
        || major_version(running) < NATIVE_FAILOVER
    {
        return None;
    }
    // PostgreSQL rejects a list that contains an unknown slot.
    let slot_of = |name: &MemberName| {
        let name = view
            .sync
            .slots
            .get(&SyncName::from(name))
            .cloned()
            .unwrap_or_else(|| name.slot_name());
        running
            .slots
            .iter()
            .find(|slot| slot.physical && slot.name == name && !slot.lost)
    };
    let waited = |member: &Member, slot: &SeenSlot| match () {
        () if running.in_recovery => will_stream_from_here(view, cluster, member),
        () if settings.sync_mode() != SyncMode::Off => false,
        () => streams(running, slot) || has_grace(view, member, slot, now),
    };
    let members = cluster
        .members
        .values()
        .filter(|member| allows_promotion(view, cluster, &member.name));
    let slots = members.filter_map(|member| Some((member, slot_of(&member.name)?)));
    let waited = slots
        .filter(|(member, slot)| waited(member, slot))
        .map(|(_, slot)| slot.name.clone());
    let synchronous = synchronous(view, cluster, running)
        .into_iter()
        .map(|name| view.sync.as_member(&name).member().clone());
    let synchronous = synchronous
        .filter(|name| allows_promotion(view, cluster, name))
        .filter_map(|name| slot_of(&name));
    Some(
        waited
            .chain(synchronous.map(|slot| slot.name.clone()))
            .collect(),
    )
}

/// A missing member key does not rule out a promotion: a failed member may return and be promoted
/// with the WAL that it has.
fn allows_promotion(view: &View, cluster: &Cluster, name: &MemberName) -> bool {
    *name != view.me.name
        && cluster
            .doc_of(name)
            .is_none_or(|it| it.tags.allows_promotion())
}

/// Will `member` stream from this standby after its promotion?
fn will_stream_from_here(view: &View, cluster: &Cluster, member: &Member) -> bool {
    let is_leader = cluster.is_led_by(&member.name);
    let elsewhere =
        |from: &str| from != view.me.name.as_str() && cluster.members.contains_key(&from.into());
    !is_leader && member.doc.is_running() && !member.replicates_from().is_some_and(elsewhere)
}

fn has_grace(view: &View, member: &Member, slot: &SeenSlot, now: Instant) -> bool {
    let last_seen = view
        .slots
        .streamed
        .last_seen(&slot.name)
        .is_some_and(|at| now < at + view.settings.ttl);
    let fed_here = member
        .replicates_from()
        .is_none_or(|from| from == view.me.name.as_str());
    last_seen && fed_here && member.doc.is_running()
}

/// The standbys in the `sync` key, in the current `synchronous_standby_names` and in a pending
/// change to it, since any of these may change first. On a standby the set is empty until the key
/// names it as the leader, just before its promotion.
fn synchronous(view: &View, cluster: &Cluster, running: &RunningServer) -> SyncNames {
    let own_key = cluster
        .sync
        .active()
        .is_some_and(|key| key.is_led_by(&SyncName::from(&view.me.name)));
    if view.settings.sync_mode() == SyncMode::Off || (running.in_recovery && !own_key) {
        return SyncNames::new();
    }
    let key = cluster
        .sync
        .active()
        .into_iter()
        .flat_map(|key| key.standbys.iter().cloned());
    let ordered = view
        .sync
        .ordered
        .iter()
        .flat_map(|names| names.names.iter().cloned());
    key.chain(ordered)
        .chain(StandbyNames::read(&running.sync.names).names)
        .collect()
}

#[cfg(test)]
mod tests;
