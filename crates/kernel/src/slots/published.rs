//! The WAL and slot positions that the leader publishes.

use super::versions::{CAN_ADVANCE, major_version};
use super::wanted;
use crate::View;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::{string::String, vec::Vec};
use pgherd_types::{Cluster, Instant, Lsn, RunningServer, SlotKind, StatusKey};

/// The first Patroni version that reads the `status` key.
const STATUS_KEY_SINCE: (u32, u32, u32) = (2, 1, 0);

/// The value of the `status` key.
pub fn status(view: &View, cluster: &Cluster, running: &RunningServer, now: Instant) -> StatusKey {
    let status = crate::status::of_running(view, cluster, running);
    if !view.settings.use_slots || major_version(running) < CAN_ADVANCE {
        return status;
    }
    let kept_for_later = !view.settings.member_slots_ttl.is_zero();
    let wants = wanted(view, cluster, running, now);
    let permanent = &view.settings.slots.permanent;
    let position = |slot: &pgherd_types::SeenSlot| {
        let wanted = wants.slots.get(&slot.name)?;
        let published = kept_for_later
            || permanent.contains_key(&slot.name)
            || wants.of_consumers.contains_key(&slot.name);
        let same_kind = slot.physical == (wanted.kind == SlotKind::Physical);
        (published && same_kind && !slot.lost).then_some((slot.name.clone(), slot.position()?))
    };
    let mut slots: BTreeMap<String, Lsn> = running.slots.iter().filter_map(position).collect();
    if kept_for_later {
        slots.insert(view.me.slot_name(), status.optime);
    }
    let retain_slots = if kept_for_later {
        retained(view, now)
    } else {
        Vec::new()
    };
    StatusKey {
        slots,
        retain_slots,
        consumer_slots: super::consumer::current(view, cluster),
        stopped_slots: super::stopped::published(view, cluster, running),
        ..status
    }
}

/// The slot positions that this primary includes in its failsafe requests.
pub fn positions_for_failsafe(view: &View, now: Instant) -> BTreeMap<String, Lsn> {
    let running = view.running().filter(|running| !running.in_recovery);
    let known = view.cluster.get().zip(running);
    known
        .map(|(cluster, running)| status(view, cluster, running, now).slots)
        .unwrap_or_default()
}

/// The slots of current and recently departed members. Permanent slots are omitted because they are
/// always kept.
fn retained(view: &View, now: Instant) -> Vec<String> {
    let kept = |seen_at: &Instant| now.since(*seen_at) <= view.settings.member_slots_ttl;
    let mut names: BTreeSet<String> = view
        .slots
        .wanted_at
        .iter()
        .filter(|(_, at)| kept(at))
        .map(|(slot, _)| slot.clone())
        .collect();
    if !view.me.tags.nostream {
        names.insert(view.me.slot_name());
    }
    names.retain(|name| !view.settings.slots.permanent.contains_key(name));
    names.into_iter().collect()
}

/// The position for the legacy optime key, if any member is too old to read `status`.
pub fn legacy_optime(cluster: &Cluster, optime: Lsn) -> Option<Lsn> {
    cluster
        .members
        .values()
        .any(|member| member.doc.predates(STATUS_KEY_SINCE))
        .then_some(optime)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;
    use pgherd_types::{Decoding, PermanentSlot, SeenSlot};

    fn of(case: Case) -> StatusKey {
        let (view, now) = case.build();
        let cluster = view.cluster.get().unwrap();
        let running = view.postgres.get().unwrap().running().unwrap();
        status(&view, cluster, running, now.mono)
    }
    fn slot(name: &str, physical: bool, at: u64) -> SeenSlot {
        let (name, at) = (name.to_owned(), Some(Lsn(at)));
        SeenSlot {
            name,
            physical,
            restart_lsn: at,
            confirmed: at.filter(|_| !physical),
            ..SeenSlot::default()
        }
    }
    fn leader() -> Case {
        let slots = vec![
            slot("b", true, 900),
            slot("cdc", false, 950),
            slot("foreign", true, 5),
        ];
        primary().with_server(|s| s.slots = slots).with_view(|v| {
            let decoding = Decoding {
                database: "postgres".into(),
                plugin: "test_decoding".into(),
            };
            let slot = PermanentSlot {
                kind: SlotKind::Logical(decoding),
                in_standby_cluster: None,
            };
            v.settings.slots.permanent.insert("cdc".into(), slot);
        })
    }

    #[test]
    fn the_leader_publishes_its_managed_slots_and_its_own_position() {
        let status = of(leader());
        let positions: Vec<_> = status
            .slots
            .iter()
            .map(|(name, at)| (name.as_str(), at.0))
            .collect();
        assert_eq!(positions, [("a", 1000), ("b", 900), ("cdc", 950)]);
        assert_eq!(status.retain_slots, ["a", "b", "c"]);
        let status =
            of(leader().with_view(|v| v.settings.member_slots_ttl = std::time::Duration::ZERO));
        assert_eq!(status.slots.keys().collect::<Vec<_>>(), ["cdc"]);
        assert!(status.retain_slots.is_empty());
        assert_eq!(
            of(leader().with_server(|s| s.server_version = 100_020)).slots,
            BTreeMap::new()
        );
        assert_eq!(
            status.system,
            Some(control().system_id),
            "the system identifier is published too"
        );
    }

    #[test]
    fn a_departed_members_slot_is_retained_across_an_agent_restart() {
        let gone = || leader().with_cluster(|c| c.status.retain_slots = vec!["gone".into()]);
        assert_eq!(of(gone()).retain_slots, ["a", "b", "c", "gone"]);
        let (mut view, now) = gone().build();
        view.settings.member_slots_ttl = std::time::Duration::from_secs(30);
        view.slots
            .wanted_at
            .insert("gone".into(), Instant::from_millis(29_999));
        let cluster = view.cluster.get().unwrap().clone();
        view.read(cluster.clone(), now);
        let retained = status(&view, &cluster, &server(false), now.mono).retain_slots;
        assert_eq!(
            retained,
            ["a", "b", "c"],
            "a read does not restart the retention period"
        );
    }

    #[test]
    fn the_legacy_optime_key_is_written_only_for_old_members() {
        let with = |version: &str| {
            let (version, (view, _)) = (version.to_owned(), replica().build());
            let mut cluster = view.cluster.get().unwrap().as_ref().clone();
            cluster.members.get_mut(&"c".into()).unwrap().doc.version = Some(version);
            legacy_optime(&cluster, Lsn(7))
        };
        assert_eq!(
            (with("4.1.4"), with("2.1.0"), with("2.0.2"), with("1.6")),
            (None, None, Some(Lsn(7)), Some(Lsn(7)))
        );
        assert_eq!(with("garbage"), None);
    }
}
