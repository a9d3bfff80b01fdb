use super::*;
use crate::Observation;
use crate::slots::notes;
use crate::testing::*;
use core::time::Duration;
use pgherd_types::{Decoding, Disk, DiskSpace, PermanentSlot, SlotKind, SyncMode};

const GB: u64 = 1 << 30;

fn slot(name: &str, held_gb: u64) -> SeenSlot {
    SeenSlot {
        name: name.into(),
        physical: name != "cdc",
        managed: name != "theirs",
        held_bytes: Some(held_gb * GB),
        ..SeenSlot::default()
    }
}

fn disk(free_bytes: u64, wal_bytes: u64) -> Observation {
    let room = DiskSpace {
        free_bytes,
        total_bytes: 500 * GB,
        is_short: false,
    };
    Observation::Disks(vec![Disk {
        room: Some(room),
        wal_bytes: Some(wal_bytes),
        ..Disk::default()
    }])
}

/// WAL can use 100 GB.
fn view(case: Case, slots: &[(&str, u64)]) -> View {
    let slots = Vec::from_iter(slots.iter().map(|(name, held)| slot(name, *held)));
    let (mut view, now) = case.with_server(|it| it.slots = slots).build();
    view.apply(disk(10 * GB, 90 * GB), now);
    view
}

fn target(view: &View) -> SlotTarget {
    let mut target = SlotTarget::default();
    let (cluster, running) = (view.cluster.get().unwrap(), view.running().unwrap());
    enforce(view, cluster, running, &mut target);
    target
}

/// PostgreSQL's limit in GB, and the slots that are advanced or dropped.
fn steps(case: Case, slots: &[(&str, u64)]) -> (Option<u64>, String) {
    let target = target(&view(case, slots));
    assert_eq!(target.needs_checkpoint, !target.changes.is_empty());
    let names = target.changes.iter().map(SlotChange::slot).collect();
    (target.wal_limit.map(|bytes| bytes / GB), names)
}

fn enabled() -> Case {
    primary().with_view(|it| it.settings.slots.invalidates = true)
}

const NOTHING: (Option<u64>, String) = (None, String::new());

#[test]
fn own_slots_and_copies_yield_in_every_cluster() {
    assert_eq!(steps(primary(), &[("b", 59)]), NOTHING);
    assert_eq!(steps(primary(), &[("b", 61), ("c", 0)]).0, Some(52));
    assert_eq!(steps(replica(), &[("cdc", 61)]).0, Some(52));
}

#[test]
fn a_users_slot_is_safe_without_the_setting() {
    assert_eq!(steps(primary(), &[("theirs", 99)]), NOTHING);
    assert_eq!(steps(primary(), &[("cdc", 99)]), NOTHING);
    let beside = |case, name| steps(case, &[(name, 61), ("theirs", 0)]);
    assert_eq!(beside(primary(), "b"), (None, "b".into()));
    assert_eq!(beside(replica(), "cdc"), (None, "cdc".into()));
}

#[test]
fn a_users_slot_yields_last_with_the_setting() {
    assert_eq!(steps(enabled(), &[("cdc", 79)]), NOTHING);
    assert_eq!(steps(enabled(), &[("cdc", 81)]).0, Some(70));
    let both = steps(enabled(), &[("b", 70), ("cdc", 65)]);
    assert_eq!(both, (None, "b".into()));
    let close = steps(enabled(), &[("b", 61), ("cdc", 50)]);
    assert_eq!(
        close,
        (None, "b".into()),
        "it could reach the limit meanwhile"
    );
    let far = target(&view(enabled(), &[("b", 61), ("cdc", 10)]));
    assert!(far.wal_limit > far.spared.get("cdc").copied() && far.spared.len() == 1);
}

#[test]
fn a_slot_does_not_yield_if_that_frees_nothing() {
    assert_eq!(steps(primary(), &[("b", 70), ("theirs", 75)]), NOTHING);
}

#[test]
fn the_slot_of_a_synchronous_standby_yields_last() {
    let synchronous = || {
        let key = pgherd_types::SyncKey {
            leader: Some("a".into()),
            standbys: [SyncName::from(&pgherd_types::MemberName::from("b"))].into(),
            ..Default::default()
        };
        primary()
            .with_view(|it| it.settings.sync.mode = SyncMode::On)
            .with_cluster(|it| it.sync = pgherd_types::SyncSeen::Valid(key))
    };
    assert_eq!(steps(synchronous(), &[("b", 79)]), NOTHING);
    assert_eq!(steps(synchronous(), &[("b", 81)]).0, Some(70));
}

#[test]
fn the_users_limits_and_maintenance_mode_take_precedence() {
    for case in [
        enabled().with_server(|it| it.retention.user_limit = Some(u64::MAX)),
        enabled().with_server(|it| it.retention.keep_bytes = 90 * GB),
        enabled().with_view(|it| it.settings.pause = true),
    ] {
        assert_eq!(steps(case, &[("b", 90), ("cdc", 90)]), NOTHING);
    }
}

#[test]
fn a_temporary_slot_has_a_budget_too() {
    let case = enabled().with_server(|it| it.retention.temporary_slots = vec![slot("theirs", 81)]);
    assert_eq!(steps(case, &[]).0, Some(70));
}

#[test]
fn a_volume_that_other_files_fill_costs_no_slot_with_an_ordinary_lag() {
    let mut view = view(replica(), &[("cdc", 1)]);
    view.apply(disk(0, GB), replica().build().1);
    assert_eq!(target(&view).wal_limit, None);
    assert!(target(&view).frees_wal);
}

#[test]
fn a_standby_reports_a_copy_that_has_yielded() {
    let is_reported = |lag_gb: u64, copy: Option<SeenSlot>| {
        let kind = SlotKind::Logical(Decoding {
            database: "postgres".into(),
            plugin: "test_decoding".into(),
        });
        let permanent = PermanentSlot {
            kind,
            in_standby_cluster: None,
        };
        let (mut view, now) = replica()
            .with_view(|view| {
                _ = view
                    .settings
                    .slots
                    .permanent
                    .insert("cdc".into(), permanent)
            })
            .with_cluster(|cluster| _ = cluster.status.slots.insert("cdc".into(), Lsn(GB)))
            .with_server(|server| server.replayed = Lsn((1 + lag_gb) * GB))
            .with_server(|server| server.slots = Vec::from_iter(copy))
            .build();
        view.apply(disk(10 * GB, 90 * GB), now);
        (notes(&view, now.mono).iter()).any(|note| note.state == "no-copy")
    };
    let lost = SeenSlot {
        lost: true,
        ..slot("cdc", 0)
    };
    assert!(is_reported(70, Some(lost)) && is_reported(70, None));
    assert!(!is_reported(1, None) && !is_reported(55, Some(slot("cdc", 55))));
}

#[test]
fn the_warning_has_the_time_left() {
    let warning = |case: Case| {
        let mut view = view(case, &[("theirs", 35)]);
        view.settings.slots.wal_warning = 200 * GB;
        view.slots.growth = Default::default();
        let mut running = view.running().unwrap().clone();
        for (seconds, held_gb) in [(0, 25), (60, 35)] {
            running.slots = vec![slot("theirs", held_gb)];
            let at = view.began + Duration::from_secs(seconds);
            view.slots.observed(Some(&running), &view.settings, at);
        }
        notes(&view, view.began)[0].text.cause()
    };
    assert!(warning(enabled()).ends_with("will lose its WAL within 5 minutes"));
    assert!(warning(primary()).ends_with("will be full within 15 minutes"));
}
