use super::*;
use crate::slots::plan;
use crate::testing::*;
use pgherd_types::{
    Decoding, PermanentSlot, SlotFault, SlotMatcher, SlotReport, StreamedWal, SyncMode, Timeline,
    Xid,
};

fn physical(name: &str) -> SeenSlot {
    let name = name.to_owned();
    SeenSlot {
        name,
        physical: true,
        managed: true,
        restart_lsn: Some(Lsn(500)),
        ..SeenSlot::default()
    }
}
fn cdc(confirmed: u64) -> SeenSlot {
    SeenSlot {
        name: "cdc".into(),
        managed: true,
        database: Some("postgres".into()),
        plugin: Some("test_decoding".into()),
        restart_lsn: Some(Lsn(confirmed - 10)),
        confirmed: Some(Lsn(confirmed)),
        ..SeenSlot::default()
    }
}
fn with_cdc(case: Case) -> Case {
    case.with_view(|v| {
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
fn at(case: Case, name: &'static str, position: u64) -> Case {
    case.with_cluster(|c| _ = c.status.slots.insert(name.into(), Lsn(position)))
}
fn target(case: Case) -> SlotTarget {
    let (view, now) = case.build();
    let running = view.postgres.get().unwrap().running().unwrap().clone();
    plan(&view, view.cluster.get().unwrap(), &running, now.mono).unwrap_or_default()
}
/// The changes for these slots, given that `b` and `c` also have active slots.
fn steps(case: Case, slots: Vec<SeenSlot>) -> Vec<String> {
    let in_use = |name: &str| SeenSlot {
        active: true,
        ..physical(name)
    };
    let mut all: Vec<SeenSlot> = ["b", "c"].into_iter().map(in_use).collect();
    all.retain(|slot| slots.iter().all(|other| other.name != slot.name));
    all.extend(slots);
    let describe = |change: &SlotChange| match change {
        SlotChange::Drop { name, .. } => format!("drop {name}"),
        SlotChange::CreatePhysical { name } => format!("make {name}"),
        SlotChange::CreateLogical { name, failover, .. } => {
            format!("make logical {name} {failover}")
        }
        SlotChange::StopConsumer { name } => format!("stop the consumer of {name}"),
        SlotChange::EnableFailover { name } => format!("enable failover of {name}"),
        SlotChange::Advance {
            name,
            to,
            database: None,
        } => format!("move {name} to {}", to.0),
        SlotChange::Advance {
            name,
            to,
            database: Some(_),
        } => format!("move logical {name} to {}", to.0),
    };
    target(case.with_server(|s| s.slots = all))
        .changes
        .iter()
        .map(describe)
        .collect()
}
const NOTHING: [&str; 0] = [];

#[test]
fn missing_slots_are_created_but_logical_ones_only_on_a_primary() {
    let bare = |case: Case| target(case).changes.len();
    assert_eq!(bare(primary()), 2);
    assert_eq!(
        bare(primary().with_view(|v| v.settings.use_slots = false)),
        0
    );
    assert_eq!(
        steps(with_cdc(primary()), vec![]),
        ["make logical cdc false"]
    );
    assert_eq!(
        steps(
            with_cdc(primary()).with_server(|s| s.server_version = 170_002),
            vec![]
        ),
        ["make logical cdc true"]
    );
    assert_eq!(steps(at(with_cdc(replica()), "cdc", 900), vec![]), NOTHING);
}

#[test]
fn the_agents_copy_is_dropped_for_that_of_postgresql_only_once_the_consumer_advances() {
    let steps_at = |position| {
        let case = at(with_cdc(replica()), "cdc", position)
            .with_member("b", |it| it.pgherd = Some("2.0.0".into()))
            .with_server(|it| it.server_version = 170_002);
        steps(case, vec![cdc(500)]).contains(&"drop cdc".to_owned())
    };
    assert_eq!([500, 600].map(steps_at), [false, true]);
}

#[test]
fn from_17_on_a_primary_sets_failover_on_a_permanent_slot_that_lacks_it() {
    let steps_on = |version| {
        let case = with_cdc(primary()).with_server(|it| it.server_version = version);
        steps(case, vec![cdc(500)])
    };
    assert_eq!(steps_on(160_004), NOTHING);
    assert_eq!(steps_on(170_002), ["enable failover of cdc"]);
}

#[test]
fn the_slot_of_a_member_that_is_being_cloned_follows_its_streamed_wal() {
    let cloning = |case: Case, timeline: Timeline, position| {
        let wal = StreamedWal {
            timeline,
            restart_lsn: Lsn(position),
        };
        case.with_member("c", move |doc| doc.streamed_wal = Some(wal))
    };
    let unused = || vec![physical("c")];
    let own = server(false).timeline.unwrap();
    assert_eq!(steps(primary(), unused()), NOTHING, "a restore");
    for case in [primary, replica] {
        let advanced = steps(cloning(case(), own, 700), unused());
        assert_eq!(advanced, ["move c to 700"]);
    }
    assert_eq!(steps(cloning(primary(), own, 400), unused()), NOTHING);
    assert_eq!(
        steps(cloning(primary(), own, 700), vec![]),
        NOTHING,
        "the slot is active"
    );
    let other = Timeline(own.0 + 1);
    assert_eq!(steps(cloning(primary(), other, 700), unused()), NOTHING);
}

#[test]
fn unmanaged_slots_are_dropped_only_if_configured() {
    let foreign = || SeenSlot {
        managed: false,
        ..physical("x")
    };
    assert_eq!(steps(primary(), vec![physical("x")]), ["drop x"]);
    assert_eq!(
        steps(
            primary(),
            vec![SeenSlot {
                active: true,
                ..physical("x")
            }]
        ),
        NOTHING
    );
    assert_eq!(steps(primary(), vec![foreign()]), NOTHING);
    let drop_unknown = || primary().with_view(|v| v.settings.slots.drop_unknown = true);
    assert_eq!(steps(drop_unknown(), vec![foreign()]), ["drop x"]);
    let ignored = SlotMatcher {
        physical: Some(true),
        ..SlotMatcher::default()
    };
    assert_eq!(
        steps(
            drop_unknown().with_view(|v| v.settings.slots.ignore = vec![ignored]),
            vec![foreign()]
        ),
        NOTHING
    );
    assert_eq!(
        steps(
            drop_unknown().with_view(|v| v.settings.pause = true),
            vec![foreign()]
        ),
        NOTHING
    );
    let lost = |v: &mut View| v.dcs_lost_since = Some(Instant::default());
    let (mut view, now) = drop_unknown()
        .with_server(|s| s.slots = vec![foreign()])
        .build();
    lost(&mut view);
    let running = view.postgres.get().unwrap().running().unwrap().clone();
    let target = plan(&view, view.cluster.get().unwrap(), &running, now.mono).unwrap();
    assert!(
        !target
            .changes
            .iter()
            .any(|change| matches!(change, SlotChange::Drop { .. })),
        "without the DCS"
    );
}

#[test]
fn an_existing_slot_is_adopted() {
    let adopted = SeenSlot {
        managed: false,
        active: true,
        ..physical("b")
    };
    let case = primary().with_server(|s| s.slots = vec![adopted, physical("c")]);
    assert_eq!(target(case).claim.into_iter().collect::<Vec<_>>(), ["b"]);
}

#[test]
fn a_mismatched_slot_is_recreated_only_if_managed_and_inactive() {
    let other = |managed, active| SeenSlot {
        plugin: Some("pgoutput".into()),
        managed,
        active,
        ..cdc(900)
    };
    assert_eq!(
        steps(with_cdc(primary()), vec![other(true, false)]),
        ["drop cdc"]
    );
    assert_eq!(steps(with_cdc(primary()), vec![other(true, true)]), NOTHING);
    assert_eq!(
        steps(with_cdc(primary()), vec![other(false, false)]),
        NOTHING
    );
}

#[test]
fn unused_slots_advance_with_their_owner_up_to_the_local_end_of_wal() {
    let unused = || vec![physical("c")];
    assert_eq!(steps(at(replica(), "c", 700), unused()), ["move c to 700"]);
    assert_eq!(
        steps(at(replica(), "c", 5000), unused()),
        ["move c to 1000"]
    );
    assert_eq!(steps(at(replica(), "c", 500), unused()), NOTHING);
    assert_eq!(
        steps(replica(), unused()),
        NOTHING,
        "the owner's position is unknown"
    );
    assert_eq!(
        steps(at(primary(), "c", 700), unused()),
        NOTHING,
        "the owner advances the slot"
    );
}

#[test]
fn a_standbys_logical_slot_follows_the_leaders() {
    assert_eq!(
        steps(at(with_cdc(replica()), "cdc", 900), vec![cdc(800)]),
        ["move logical cdc to 900"]
    );
    assert_eq!(
        steps(at(with_cdc(replica()), "cdc", 2000), vec![cdc(800)]),
        ["move logical cdc to 1000"]
    );
    assert_eq!(
        steps(at(with_cdc(replica()), "cdc", 700), vec![cdc(800)]),
        NOTHING,
        "never backwards"
    );
    assert_eq!(
        steps(at(with_cdc(primary()), "cdc", 900), vec![cdc(800)]),
        NOTHING
    );
    let lost = SeenSlot {
        lost: true,
        ..cdc(800)
    };
    assert_eq!(
        steps(at(with_cdc(replica()), "cdc", 900), vec![lost]),
        NOTHING
    );
    let leader_on = |timeline: Option<u32>| {
        let timeline = timeline.map(pgherd_types::Timeline);
        let case = replica().with_member("b", |doc| doc.timeline = timeline);
        steps(at(with_cdc(case), "cdc", 900), vec![cdc(800)])
    };
    assert_eq!(
        leader_on(Some(2)),
        NOTHING,
        "the position is on another timeline"
    );
    assert_eq!(leader_on(None), NOTHING);
}

#[test]
fn a_lost_logical_slot_of_a_primary_is_left_for_its_consumer_to_see() {
    assert_eq!(
        steps(
            with_cdc(primary()),
            vec![SeenSlot {
                lost: true,
                ..cdc(800)
            }]
        ),
        NOTHING
    );
    assert_eq!(
        steps(
            primary(),
            vec![SeenSlot {
                lost: true,
                ..physical("c")
            }]
        ),
        ["drop c", "make c"]
    );
}

#[test]
fn a_slot_with_a_stale_xmin_is_recreated_after_its_owner_passes_the_checkpoint() {
    let stale = || {
        vec![SeenSlot {
            catalog_xmin: Some(Xid(7)),
            ..physical("c")
        }]
    };
    assert_eq!(
        steps(at(replica(), "c", 900), stale()),
        ["drop c", "make c"]
    );
    assert_eq!(steps(at(replica(), "c", 899), stale()), ["move c to 899"]);
    assert_eq!(
        steps(at(primary(), "c", 900), stale()),
        NOTHING,
        "its owner will be back"
    );
    let unreserved = vec![SeenSlot {
        restart_lsn: None,
        ..physical("c")
    }];
    assert_eq!(steps(replica(), unreserved), ["drop c", "make c"]);
}

#[test]
fn natively_synchronized_slots_are_not_modified() {
    let newer = |case: Case| case.with_server(|s| s.server_version = 170_002);
    let synced = SeenSlot {
        failover: true,
        synced: true,
        managed: false,
        ..cdc(800)
    };
    assert_eq!(
        steps(
            at(newer(with_cdc(replica())), "cdc", 900),
            vec![synced.clone()]
        ),
        NOTHING
    );
    let drop_unknown = |case: Case| case.with_view(|v| v.settings.slots.drop_unknown = true);
    assert_eq!(steps(drop_unknown(newer(replica())), vec![synced]), NOTHING);
    let users = SeenSlot {
        failover: true,
        managed: false,
        ..cdc(800)
    };
    assert_eq!(steps(drop_unknown(newer(primary())), vec![users]), NOTHING);
    let conflicting = SeenSlot {
        failover: true,
        ..cdc(800)
    };
    assert_eq!(
        steps(
            at(newer(with_cdc(replica())), "cdc", 900),
            vec![conflicting]
        ),
        ["drop cdc"]
    );
}

#[test]
fn a_failed_change_backs_off_exponentially() {
    let case = at(with_cdc(replica()), "cdc", 900)
        .with_server(|s| s.slots = vec![cdc(800), physical("b"), physical("c")]);
    let (mut view, now) = case.build();
    let running = view.postgres.get().unwrap().running().unwrap().clone();
    let cluster = view.cluster.get().unwrap().clone();
    let changes =
        |view: &View, at: Instant| plan(view, &cluster, &running, at).unwrap().changes.len();
    let ordered = plan(&view, &cluster, &running, now.mono).unwrap();
    let fault = SlotFault {
        text: "no".into(),
        wal_is_gone: false,
    };
    let report = SlotReport {
        faults: [("cdc".to_owned(), fault)].into(),
        ..SlotReport::default()
    };
    let after = |s| now.mono + std::time::Duration::from_secs(s);
    view.slots.aligned(&ordered, &report, now.mono);
    assert_eq!(
        (changes(&view, after(9)), changes(&view, after(10))),
        (0, 1)
    );
    view.slots.aligned(&ordered, &report, after(10));
    assert_eq!(
        (changes(&view, after(29)), changes(&view, after(30))),
        (0, 1)
    );
    view.slots
        .aligned(&ordered, &SlotReport::default(), after(30));
    assert_eq!(changes(&view, after(30)), 1);
}

#[test]
fn a_failed_change_is_retried_after_a_postgresql_restart() {
    let (mut view, now) = with_cdc(primary())
        .with_server(|s| s.slots = vec![physical("b"), physical("c")])
        .build();
    let mut running = view.postgres.get().unwrap().running().unwrap().clone();
    let cluster = view.cluster.get().unwrap().clone();
    let ordered = plan(&view, &cluster, &running, now.mono).unwrap();
    let fault = SlotFault {
        text: "logical decoding requires wal_level >= logical".into(),
        wal_is_gone: false,
    };
    let report = SlotReport {
        faults: [("cdc".to_owned(), fault)].into(),
        ..SlotReport::default()
    };
    for started in ["one", "another"] {
        running.postmaster_start_time = started.to_owned();
        let settings = view.settings.clone();
        view.slots.observed(Some(&running), &settings, now.mono);
        assert_eq!(
            plan(&view, &cluster, &running, now.mono)
                .unwrap()
                .changes
                .len(),
            1,
            "{started}"
        );
        view.slots.aligned(&ordered, &report, now.mono);
        view.slots.observed(Some(&running), &settings, now.mono);
        assert_eq!(
            plan(&view, &cluster, &running, now.mono)
                .unwrap()
                .changes
                .len(),
            0,
            "{started}"
        );
    }
}

#[test]
fn a_name_whose_slot_is_gone_is_forgotten_unless_it_is_wanted() {
    let gone = |case: Case| {
        case.with_server(|s| s.slots_gone = ["b", "cdc", "old"].map(str::to_owned).into())
    };
    let forgotten = |case: Case| target(gone(case)).forget.into_iter().collect::<Vec<_>>();
    assert_eq!(forgotten(primary()), ["cdc", "old"]);
    assert_eq!(
        forgotten(replica()),
        ["cdc", "old"],
        "the server itself dropped its copy"
    );
    assert_eq!(
        forgotten(with_cdc(replica())),
        ["old"],
        "a copy may be in progress"
    );
    let (view, now) = gone(primary()).build();
    let mut decided = view;
    let decision = crate::decide(&decided, now);
    assert!(
        decision
            .upkeep
            .slots
            .as_ref()
            .is_some_and(|(_, target)| target.forget.len() == 2)
    );
    decided.dispatched(&decision, now);
    assert!(crate::decide(&decided, now).upkeep.slots.is_none(), "once");
}

#[test]
fn a_synchronous_primary_enables_failover_for_the_slots_of_consumers() {
    let guarded = |version, mode| {
        primary()
            .with_server(move |s| s.server_version = version)
            .with_view(move |v| {
                v.settings.sync.mode = mode;
                (v.settings.slots.adopts, v.settings.slots.consumers_wait) = (true, true);
            })
    };
    let slot = |active, failover| {
        vec![SeenSlot {
            managed: false,
            active,
            failover,
            ..cdc(800)
        }]
    };
    let case = || guarded(170_002, SyncMode::On);
    let listed = || {
        case().with_cluster(|c| {
            let slot = pgherd_types::ConsumerSlot {
                decoding: Decoding {
                    database: "postgres".into(),
                    plugin: "test_decoding".into(),
                },
                failover: false,
                is_idle: false,
            };
            c.status.consumer_slots.insert("cdc".into(), slot);
        })
    };
    let enabled = ["enable failover of cdc"];
    assert_eq!(steps(case(), slot(false, false)), enabled);
    assert_eq!(steps(listed(), slot(true, false)), enabled);
    assert_eq!(steps(listed(), slot(false, false)), NOTHING);
    assert_eq!(steps(case(), slot(true, true)), NOTHING);
    for exempt in [
        guarded(160_004, SyncMode::On),
        guarded(170_002, SyncMode::Off),
        case().with_view(|v| v.settings.slots.consumers_wait = false),
        case().with_view(|v| v.settings.pause = true),
    ] {
        assert_eq!(steps(exempt, slot(true, false)), NOTHING);
    }
}

#[test]
fn only_the_slot_that_stops_a_consumer_is_exempt_from_drop_unknown_slots() {
    let case = || {
        primary().with_view(|v| {
            (
                v.settings.slots.drop_unknown,
                v.settings.slots.consumers_wait,
            ) = (true, true);
        })
    };
    let unreserved = |stops_consumer| {
        vec![SeenSlot {
            name: "feed".into(),
            physical: true,
            stops_consumer,
            ..SeenSlot::default()
        }]
    };
    let is_dropped = |slots| steps(case(), slots).iter().any(|it| it.contains("feed"));
    assert!(is_dropped(unreserved(false)));
    assert!(!is_dropped(unreserved(true)));
}

#[test]
fn a_permanent_slot_that_a_failover_has_lost_is_not_created_again() {
    let lost = |stops_consumers| {
        let case = with_cdc(primary()).with_view(move |v| {
            v.settings.slots.stops_consumers = stops_consumers;
            v.slots.expected.insert("cdc".into());
        });
        steps(case, Vec::new()).contains(&"stop the consumer of cdc".to_owned())
    };
    assert!(lost(true) && !lost(false));
}
