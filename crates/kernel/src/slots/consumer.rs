//! With `failover_consumer_slots`, the logical slots that consumers create fail over like permanent
//! ones. The primary lists them in the `status` key, and the standbys keep copies of those listed.
//! If the setting is absent, that applies only to the copies which PostgreSQL makes without a restart.
//!
//! On a primary, such a slot belongs to its consumer: the agent neither creates nor drops it. A
//! promoted standby therefore removes its copies from the record of managed slots, and a former
//! primary adds them once another member is the leader.

use super::chain::consumer_slots;
use super::versions::{NATIVE_FAILOVER, major_version};
use crate::View;
use crate::cascade::upstream_chain;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use pgherd_types::{Cluster, ConsumerSlot, Decoding, Member, RunningServer, SeenSlot};

/// A primary's own slots, or else the listed ones.
pub(crate) fn current(view: &View, cluster: &Cluster) -> BTreeMap<String, ConsumerSlot> {
    let settings = &view.settings;
    let Some(primary) = view
        .running()
        .filter(|it| !it.in_recovery && settings.adopts_slot(major_version(it) >= NATIVE_FAILOVER))
    else {
        return consumer_slots(settings, cluster)
            .map(|(name, slot)| (name.clone(), slot.clone()))
            .collect();
    };
    // An older slot that is not listed was removed from `slots`, or dropped on another primary.
    let is_consumers = |slot: &&SeenSlot| {
        let is_new = !slot.managed && !view.slots.activity.is_inherited(&slot.name);
        (is_new || cluster.status.consumer_slots.contains_key(&slot.name))
            && !slot.synchronizes_table()
            && !settings.slots.permanent.contains_key(&slot.name)
            && !settings.slots.ignore.iter().any(|it| it.matches(slot))
    };
    let describe = |slot: &SeenSlot| {
        // A slot has no position until its creation is complete.
        slot.confirmed?;
        let (database, plugin) = slot.database.clone().zip(slot.plugin.clone())?;
        let is_idle = slot.lost
            || view
                .slots
                .activity
                .is_idle(&slot.name, view.postgres.when()?);
        let described = ConsumerSlot {
            decoding: Decoding { database, plugin },
            // Otherwise a standby could restart in order to copy a slot that is being changed.
            failover: slot.failover || gets_failover(view, cluster, primary, slot),
            is_idle,
        };
        (settings.adopts_slot(described.failover)).then(|| (slot.name.clone(), described))
    };
    primary
        .slots
        .iter()
        .filter(is_consumers)
        .filter_map(describe)
        .collect()
}

/// Whether the primary must set `failover` on this slot of a consumer. PostgreSQL synchronizes only
/// failover slots, and holds back only their consumers.
///
/// The standbys replace their copies after this change, and the new ones become safe only when the
/// consumer advances. A slot that was listed without the option is therefore changed only while its
/// consumer is connected.
pub(super) fn gets_failover(
    view: &View,
    cluster: &Cluster,
    primary: &RunningServer,
    slot: &SeenSlot,
) -> bool {
    let settings = &view.settings;
    let needs_native_copies = !settings.adopts_slots() && !settings.pause;
    let listed = cluster.status.consumer_slots.get(&slot.name);
    // The agent's copy on a cascading standby lacks the option.
    let is_promoted_copy = slot.managed || view.slots.activity.is_inherited(&slot.name);
    let had_failover = is_promoted_copy && listed.is_some_and(|it| it.failover);
    let applies = major_version(primary) >= NATIVE_FAILOVER
        && (settings.guards_consumers() || needs_native_copies || had_failover);
    applies && !slot.failover && !slot.lost && (slot.active || listed.is_none_or(|it| it.failover))
}

/// For the member key: the listed slots that exist here. `None` if there are none to copy.
pub(crate) fn present(view: &View) -> Option<Vec<String>> {
    let mut names = consumer_slots(&view.settings, view.cluster.get()?)
        .map(|(name, _)| name)
        .peekable();
    names.peek()?;
    let slots = view.running().map_or(&[][..], |it| &it.slots);
    Some(
        names
            .filter(|name| slots.iter().any(|it| it.name == **name))
            .cloned()
            .collect(),
    )
}

/// Standbys restart for their copies in the order of their names. Returns those before this one,
/// and whether each has finished.
pub(super) fn earlier_standbys<'c>(view: &View, cluster: &'c Cluster) -> Vec<(&'c Member, bool)> {
    let copied =
        Vec::from_iter(consumer_slots(&view.settings, cluster).filter(|(_, it)| !it.failover));
    let is_earlier = |it: &&Member| {
        !copied.is_empty()
            && it.name < view.me.name
            // An older agent reports neither, and makes no copy.
            && (it.doc.host.is_some() || it.doc.consumer_slots.is_some())
            && !cluster.is_led_by(&it.name)
            && it.doc.tags.allows_promotion()
            && upstream_chain(cluster, &it.name, &it.doc.tags).is_some()
    };
    let has_finished = |it: &Member| {
        let present = it.doc.consumer_slots.as_deref().unwrap_or_default();
        it.doc.is_streaming() && copied.iter().all(|(name, _)| present.contains(name))
    };
    cluster
        .members
        .values()
        .filter(is_earlier)
        .map(|it| (it, has_finished(it)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::activity::IDLE_TIMEOUT;
    use crate::slots::{needed, plan};
    use crate::testing::*;
    use pgherd_types::{Lsn, SyncMode};

    fn with_slot(name: &str, managed: bool) -> View {
        let slot = SeenSlot {
            name: name.into(),
            database: Some("shop".into()),
            plugin: Some("pgoutput".into()),
            confirmed: Some(Lsn(500)),
            managed,
            ..SeenSlot::default()
        };
        let case = primary().with_view(|it| it.settings.slots.adopts = true);
        case.with_server(|it| it.slots = vec![slot]).build().0
    }

    #[test]
    fn only_the_slots_of_consumers_are_listed() {
        for (name, managed, count) in [
            ("cdc", false, 1),
            ("cdc", true, 0),
            ("pg_1_sync_2_3", false, 0),
        ] {
            let view = with_slot(name, managed);
            assert_eq!(current(&view, view.cluster.get().unwrap()).len(), count);
        }
    }

    #[test]
    fn a_primary_releases_its_copy_and_does_not_recreate_a_dropped_slot() {
        let former = with_slot("cdc", false);
        let mut cluster = Cluster::clone(former.cluster.get().unwrap());
        cluster.status.consumer_slots = current(&former, &cluster);
        let target =
            |view: View| plan(&view, &cluster, view.running().unwrap(), view.began).unwrap();
        assert!(target(with_slot("cdc", true)).release.contains("cdc"));
        let dropped = target(with_slot("other", false));
        assert!(dropped.changes.iter().all(|it| it.slot() != "cdc"));
        assert!(dropped.claim.is_empty());
    }

    #[test]
    fn a_slot_that_is_about_to_get_failover_is_listed_with_it() {
        let mut view = with_slot("cdc", false);
        (view.settings.sync.mode, view.settings.slots.consumers_wait) = (SyncMode::On, true);
        let mut state = pgherd_types::PostgresState::clone(view.postgres.get().unwrap());
        if let pgherd_types::Server::Running(running) = &mut state.server {
            running.server_version = 170_002;
        }
        view.postgres = crate::Seen::At(state.into(), view.began);
        assert!(current(&view, view.cluster.get().unwrap())["cdc"].failover);
    }

    #[test]
    fn a_promoted_copy_regains_the_failover_option_of_its_original() {
        let view = with_slot("cdc", true);
        let mut running = view.running().unwrap().clone();
        running.server_version = 170_002;
        let gets = |failover| {
            let mut cluster = Cluster::clone(view.cluster.get().unwrap());
            cluster.status.consumer_slots = current(&with_slot("cdc", false), &cluster);
            (cluster.status.consumer_slots.values_mut()).for_each(|it| it.failover = failover);
            gets_failover(&view, &cluster, &running, &running.slots[0])
        };
        assert_eq!([false, true].map(gets), [false, true]);
    }

    #[test]
    fn without_the_setting_only_slots_that_postgresql_can_synchronize_are_listed() {
        for (version, is_unset, expected) in [
            (170_002, true, Some(true)),
            (160_004, true, None),
            (170_002, false, None),
        ] {
            let mut view = with_slot("cdc", false);
            let slots = &mut view.settings.slots;
            (slots.adopts, slots.adopts_natively) = (false, is_unset);
            let mut state = pgherd_types::PostgresState::clone(view.postgres.get().unwrap());
            if let pgherd_types::Server::Running(running) = &mut state.server {
                running.server_version = version;
            }
            view.postgres = crate::Seen::At(state.into(), view.began);
            let listed = current(&view, view.cluster.get().unwrap());
            assert_eq!(listed.get("cdc").map(|it| it.failover), expected);
        }
    }

    #[test]
    fn an_idle_slot_is_not_required_for_a_switchover() {
        let mut view = with_slot("cdc", false);
        let (state, at) = (view.postgres.get().unwrap().clone(), view.began);
        view.slots.activity.observed(state.running().unwrap(), at);
        assert_eq!(needed(&view, view.cluster.get().unwrap()).len(), 1);
        view.postgres = crate::Seen::At(state, at + IDLE_TIMEOUT);
        assert_eq!(needed(&view, view.cluster.get().unwrap()).len(), 0);
    }
}
