use super::*;
use crate::testing::*;
use crate::{Observation, decide};
use pgherd_types::{
    DcsWrite, Lsn, Now, OperationId, PermanentSlot, PostgresState, SeenSlot, Server, SlotFault,
    SyncKey, SyncName, SyncSeen,
};

fn case() -> Case {
    replica().with_view(|v| {
        let decoding = Decoding {
            database: "postgres".into(),
            plugin: "test_decoding".into(),
        };
        for name in ["one", "two"] {
            let kind = SlotKind::Logical(decoding.clone());
            v.settings.slots.permanent.insert(
                name.into(),
                PermanentSlot {
                    kind,
                    in_standby_cluster: None,
                },
            );
        }
    })
}
fn known(case: Case, slots: &[&str]) -> Case {
    let slots = slots
        .iter()
        .map(|name| ((*name).to_owned(), Lsn(900)))
        .collect();
    case.with_cluster(|c| c.status.slots = slots)
}
fn seen(name: &str) -> SeenSlot {
    let text = |text: &str| Some(text.to_owned());
    SeenSlot {
        name: name.into(),
        database: text("postgres"),
        plugin: text("test_decoding"),
        managed: true,
        confirmed: Some(Lsn(900)),
        ..SeenSlot::default()
    }
}
fn copied(decision: &crate::Decision) -> String {
    match &decision.role {
        crate::Action::Start {
            operation: Operation::CopySlots { slots, from },
            ..
        } => {
            format!(
                "{} from {}",
                slots.keys().cloned().collect::<Vec<_>>().join(" "),
                from.member
            )
        }
        other => name_of(other),
    }
}

#[test]
fn all_missing_slots_that_the_leader_has_are_copied_at_once() {
    let decision = check(
        known(case(), &["one", "two"]),
        "Start CopySlots",
        "CopyingSlots",
    );
    assert_eq!(copied(&decision), "one two from b");
    assert_eq!(
        decision.reason,
        crate::Reason::CopyingSlots {
            slots: vec!["one".into(), "two".into()]
        }
    );
    check(known(case(), &[]), "Hold", "Following");
    check(
        known(case(), &["one"]).with_server(|s| s.slots = vec![seen("one")]),
        "Hold",
        "Following",
    );
}

/// Only the slot `one` is configured.
fn alone(case: Case) -> Case {
    case.with_view(|v| drop(v.settings.slots.permanent.remove("two")))
}

#[test]
fn a_slot_published_shortly_afterwards_is_copied_with_the_others() {
    let (mut view, decision) = known(case(), &["two"]).decide();
    assert_eq!(
        (copied(&decision).as_str(), decision.reason.id()),
        ("Hold", "AwaitingOtherSlots")
    );
    assert_eq!(
        decision.reason,
        crate::Reason::AwaitingOtherSlots {
            slots: vec!["one".into()]
        }
    );
    let at = |ms: u64| Now {
        mono: Instant::from_millis(60_000 + ms),
        ..Now::default()
    };
    let step = |view: &mut View, ms| {
        let decision = decide(view, at(ms));
        view.dispatched(&decision, at(ms));
        (copied(&decision), decision.decide_again_at)
    };
    let (held, again_at) = step(&mut view, 1);
    assert!(
        held == "Hold" && again_at >= at(5_000).mono,
        "nothing polls"
    );
    let publish = |view: &mut View, slots: &[&str], ms| {
        let mut cluster = view.cluster.get().unwrap().as_ref().clone();
        cluster.status.slots = slots
            .iter()
            .map(|name| ((*name).to_owned(), Lsn(900)))
            .collect();
        view.read(std::sync::Arc::new(cluster), at(ms));
    };
    let mut published = view.clone();
    publish(&mut published, &["one", "two"], 3_000);
    assert_eq!(
        step(&mut published, 3_000).0,
        "one two from b",
        "at once, and both"
    );
    let mut unwanted = view.clone();
    unwanted.settings.slots.permanent.remove("one");
    assert_eq!(step(&mut unwanted, 3_000).0, "two from b");

    // The wait for a slot is bounded. If the slot appears later, it is copied separately.
    assert_eq!(step(&mut view, 9_500), ("Hold".into(), at(10_000).mono));
    assert_eq!(step(&mut view, 10_000).0, "two from b");
    view.apply(
        Observation::OperationFinished {
            id: OperationId(1),
            end: OperationEnd::Done,
        },
        at(12_000),
    );
    let mut server = view.postgres.get().unwrap().running().unwrap().clone();
    server.slots = vec![seen("two")];
    let observed = PostgresState {
        server: Server::Running(server),
        ..view.postgres.get().unwrap().as_ref().clone()
    };
    view.apply(
        Observation::Postgres(std::sync::Arc::new(observed)),
        at(12_000),
    );
    assert_eq!(step(&mut view, 12_000).0, "Hold", "no copy is needed");
    assert_eq!(
        view.slots.copies.others_awaited_since, None,
        "the next wait is a new one"
    );
    publish(&mut view, &["one", "two"], 60_000);
    assert_eq!(step(&mut view, 60_000).0, "one from b");
}

#[test]
fn an_existing_slot_is_not_awaited() {
    let here = known(case(), &["two"]).with_server(|s| s.slots = vec![seen("one")]);
    check(here, "Start CopySlots", "CopyingSlots");
}

#[test]
fn a_permanent_slot_is_copied_if_postgresql_does_not_complete_its_own_copy() {
    let incomplete_for = |duration| {
        let temporary = SeenSlot {
            synced: true,
            ..seen("one")
        };
        let case = known(alone(case()), &["one"]).with_server(|it| {
            (it.server_version, it.retention.temporary_slots) = (170_002, vec![temporary]);
        });
        let since = case.postgres.observed_at;
        let (mut view, now) = case.build();
        let observed = PostgresState {
            observed_at: since + duration,
            ..PostgresState::clone(view.postgres.get().unwrap())
        };
        view.apply(Observation::Postgres(observed.into()), now);
        let (cluster, running) = (view.cluster.get().unwrap(), view.running().unwrap());
        needed_copy(&view, cluster, running, now.mono).map(|it| it.len())
    };
    assert_eq!(incomplete_for(NATIVE_COPY_TIMEOUT / 2), None);
    assert_eq!(incomplete_for(NATIVE_COPY_TIMEOUT), Some(1));
}

#[test]
fn a_cascading_standby_copies_slots_on_every_version_and_replaces_those_of_postgresql() {
    let cascading = |slots| {
        known(alone(case()), &["one"])
            .with_view(|it| it.me.tags.replicatefrom = Some("c".into()))
            .with_server(|it| (it.server_version, it.slots) = (170_002, slots))
    };
    let needs_copy = |slots| {
        let (view, now) = cascading(slots).build();
        let (cluster, running) = (view.cluster.get().unwrap(), view.running().unwrap());
        needed_copy(&view, cluster, running, now.mono).is_some()
    };
    let synced = SeenSlot {
        failover: true,
        synced: true,
        ..seen("one")
    };
    assert!(needs_copy(vec![]));
    assert!(needs_copy(vec![synced]));
    assert!(!needs_copy(vec![seen("one")]));
}

#[test]
fn slots_are_not_copied_where_copying_does_not_apply() {
    for version in [100_020, 170_002] {
        check(
            known(alone(case()), &["one"]).with_server(|s| s.server_version = version),
            "Hold",
            "Following",
        );
    }
    check(
        known(alone(case()), &["one"]).with_view(|v| v.me.tags.nofailover = true),
        "Hold",
        "Following",
    );
    check(
        known(alone(case()), &["one"]).with_view(|v| v.settings.use_slots = false),
        "Hold",
        "Following",
    );
    let mut paused = known(alone(case()), &["one"]);
    paused.view.settings.pause = true;
    assert_eq!(name_of(&paused.decide().1.role), "Hold");
}

#[test]
fn a_slot_is_copied_again_if_lost_or_if_its_wal_was_missing_twice() {
    let lost = |slot: SeenSlot| SeenSlot { lost: true, ..slot };
    check(
        known(alone(case()), &["one"]).with_server(|s| s.slots = vec![lost(seen("one"))]),
        "Start CopySlots",
        "CopyingSlots",
    );
    let missed = |count| {
        known(alone(case()), &["one"])
            .with_server(|s| s.slots = vec![seen("one")])
            .with_view(move |v| {
                let fault = SlotFault {
                    text: "gone".into(),
                    wal_is_gone: true,
                };
                let failing = super::super::memory::Failing {
                    fault,
                    count,
                    until: Instant::default(),
                };
                v.slots.failing.insert("one".into(), failing);
            })
    };
    check(missed(1), "Hold", "Following");
    check(missed(2), "Start CopySlots", "CopyingSlots");
}

#[test]
fn a_clone_or_a_rewind_ends_the_backoff() {
    let case = || known(alone(case()), &["one"]);
    let from = case().cluster.leader_member().unwrap().upstream().unwrap();
    let clone = Operation::Clone {
        from: from.clone(),
        replace: true,
        methods: pgherd_types::CloneMethods::Configured,
    };
    for operation in [clone, Operation::Rewind { from }] {
        let (mut view, now) = case().build();
        view.slots.copy_started(now.mono);
        let mut decision = decide(&view, now);
        assert_eq!(copied(&decision), "Hold");
        let (id, end) = (OperationId(1), OperationEnd::Done);
        decision.role = crate::Action::Start {
            id,
            operation,
            fence: None,
        };
        view.dispatched(&decision, now);
        view.apply(Observation::OperationFinished { id, end }, now);
        view.apply(Observation::Postgres(case().postgres.into()), now);
        assert_eq!(view.slots.next_copy_at(), None);
    }
}

#[test]
fn every_copy_attempt_increases_the_backoff() {
    let (mut view, _) = known(alone(case()), &["one"]).decide();
    let at = |s: u64| Now {
        mono: Instant::from_millis(60_000 + s * 1000),
        ..Now::default()
    };
    let failed = || OperationEnd::Failed("WAL is missing".into());
    view.apply(
        Observation::OperationFinished {
            id: OperationId(1),
            end: failed(),
        },
        at(1),
    );
    assert_eq!(copied(&decide(&view, at(9))), "Hold");
    let again = decide(&view, at(10));
    assert_eq!(copied(&again), "one from b");
    view.dispatched(&again, at(10));
    view.apply(
        Observation::OperationFinished {
            id: OperationId(2),
            end: OperationEnd::Done,
        },
        at(11),
    );
    assert_eq!(
        copied(&decide(&view, at(29))),
        "Hold",
        "even if the copy succeeded but the slot is missing"
    );
    assert_eq!(copied(&decide(&view, at(30))), "one from b");
    let cause = crate::slots::unsafe_slots(
        &view,
        view.cluster.get().unwrap(),
        view.postgres.get().unwrap().running().unwrap(),
        at(11).mono,
    );
    assert_eq!(
        cause["one"].to_string(),
        "the slot does not exist on this node yet"
    );
}

#[test]
fn slots_are_installed_before_the_first_start_after_a_clone_or_rewind() {
    let from = || Upstream {
        member: "b".into(),
        host: "b".into(),
        port: 5432,
        has_slot: true,
    };
    let made = |operation, end| {
        known(alone(case()), &["one"])
            .stopped()
            .ended(operation, end)
    };
    let clone = || Operation::Clone {
        from: from(),
        replace: false,
        methods: pgherd_types::CloneMethods::Configured,
    };
    check(
        made(clone(), OperationEnd::Done),
        "Start CopySlots",
        "CopyingSlots",
    );
    check(
        made(Operation::Rewind { from: from() }, OperationEnd::Done),
        "Start CopySlots",
        "CopyingSlots",
    );
    let copy = || Operation::CopySlots {
        from: from(),
        slots: BTreeMap::new(),
    };
    for end in [OperationEnd::Done, OperationEnd::Failed("no".into())] {
        check(
            made(copy(), end),
            "Start StartReplica",
            "StartingAsSecondary",
        );
    }
    check(
        made(Operation::FAST_STOP, OperationEnd::Done),
        "Start StartReplica",
        "StartingAsSecondary",
    );
}

fn finish_check(view: &mut View, end: OperationEnd) {
    let (id, now) = (OperationId(1), Now::default().at_ms(60_000));
    view.apply(Observation::OperationFinished { id, end }, now);
}

#[test]
fn a_synchronous_standby_restarts_last_and_only_after_its_release() {
    let listed = |names: &[&str]| {
        let standbys = names.iter().map(|name| SyncName::from(*name)).collect();
        SyncSeen::Valid(SyncKey {
            leader: Some("b".into()),
            standbys,
            ..SyncKey::default()
        })
    };
    let synchronous = |names: &[&str]| {
        let key = listed(names);
        known(alone(case()), &["one"])
            .with_cluster(|c| c.sync = key)
            .with_view(|v| v.settings.sync.mode = pgherd_types::SyncMode::On)
    };
    let at_once = check(synchronous(&["c"]), "Start CopySlots", "CopyingSlots");
    let sets_nosync = |write: &DcsWrite| matches!(write, DcsWrite::Member(doc) if doc.tags.nosync);
    assert!(
        at_once.upkeep.writes.iter().any(sets_nosync),
        "the standby is not made synchronous during the copy"
    );
    let (mut view, decision) = synchronous(&["a"]).decide();
    let at = |ms: u64| Now {
        mono: Instant::from_millis(60_000 + ms),
        ..Now::default()
    };
    assert_eq!(
        (copied(&decision).as_str(), decision.reason.id()),
        ("Start CheckSlotCopy", "AwaitingSyncRelease")
    );
    let mut impossible = view.clone();
    finish_check(
        &mut impossible,
        OperationEnd::Failed("WAL is missing".into()),
    );
    assert_eq!(decide(&impossible, at(9_999)).reason.id(), "Following");
    assert_eq!(
        copied(&decide(&impossible, at(10_000))),
        "Start CheckSlotCopy"
    );
    assert!(!crate::report::member::tags(&impossible).nosync);
    finish_check(&mut view, OperationEnd::Done);
    let step = |view: &mut View, ms| {
        let decision = decide(view, at(ms));
        view.dispatched(&decision, at(ms));
        copied(&decision)
    };
    assert!(!crate::report::member::tags(&view).nosync);
    let mut with_replacement = view.clone();
    let mut cluster = view.cluster.get().unwrap().as_ref().clone();
    cluster
        .members
        .get_mut(&"c".into())
        .unwrap()
        .doc
        .replication_state = Some("streaming".into());
    with_replacement.cluster =
        crate::state::view::Seen::At(std::sync::Arc::new(cluster), at(0).mono);
    assert_eq!(step(&mut with_replacement, 3_999), "Hold");
    assert!(
        !crate::report::member::tags(&with_replacement).nosync,
        "asynchronous standbys restart first"
    );
    assert_eq!(step(&mut with_replacement, 4_000), "Hold");
    assert!(
        crate::report::member::tags(&with_replacement).nosync,
        "a replacement is ready"
    );
    assert_eq!(step(&mut view, 7_999), "Hold");
    assert!(
        !crate::report::member::tags(&view).nosync,
        "no replacement is streaming"
    );
    assert_eq!(step(&mut view, 8_000), "Hold");
    assert!(
        crate::report::member::tags(&view).nosync,
        "the standby requests its release"
    );
    assert_eq!(step(&mut view, 8_100), "Hold");
    let mut not_needed = view.clone();
    not_needed.settings.slots.permanent.clear();
    assert_eq!(step(&mut not_needed, 8_200), "Hold");
    assert!(
        !crate::report::member::tags(&not_needed).nosync,
        "no copy is needed any more"
    );
    let mut never = view.clone();
    assert_eq!(step(&mut never, 27_999), "Hold");
    assert_eq!(
        step(&mut never, 28_000),
        "one from b",
        "the wait for a replacement times out"
    );
    let cluster = Cluster {
        sync: listed(&["c"]),
        ..view.cluster.get().unwrap().as_ref().clone()
    };
    view.read(std::sync::Arc::new(cluster), at(8_300));
    assert_eq!(step(&mut view, 8_300), "one from b");
    assert!(
        crate::report::member::tags(&view).nosync,
        "until it is down"
    );
    view.apply(
        Observation::OperationFinished {
            id: OperationId(2),
            end: OperationEnd::Done,
        },
        at(9_000),
    );
    assert!(!crate::report::member::tags(&view).nosync);
}

#[test]
fn release_requests_are_not_staggered_if_the_leader_serializes_them() {
    let key = SyncKey {
        leader: Some("b".into()),
        standbys: ["a".into(), "0".into()].into(),
        ..SyncKey::default()
    };
    let synchronous = known(alone(case()), &["one"]).with_cluster(|c| {
        c.sync = SyncSeen::Valid(key);
        c.members.get_mut(&"b".into()).unwrap().doc.slot = Some("b".into());
    });
    let (mut view, _) = synchronous
        .with_view(|v| v.settings.sync.mode = pgherd_types::SyncMode::On)
        .decide();
    finish_check(&mut view, OperationEnd::Done);
    for (ms, requests_release) in [(999, false), (1_000, true)] {
        let now = Now {
            mono: Instant::from_millis(60_000 + ms),
            ..Now::default()
        };
        let decision = decide(&view, now);
        view.dispatched(&decision, now);
        assert_eq!(
            (
                copied(&decision).as_str(),
                crate::report::member::tags(&view).nosync
            ),
            ("Hold", requests_release),
            "after {ms} ms"
        );
    }
}

#[test]
fn for_a_consumers_slot_a_standby_waits_until_the_leader_has_replaced_it() {
    let key = |standby: &str| {
        SyncSeen::Valid(SyncKey {
            leader: Some("b".into()),
            standbys: [standby.into()].into(),
            ..SyncKey::default()
        })
    };
    let slot = pgherd_types::ConsumerSlot {
        decoding: Decoding {
            database: "shop".into(),
            plugin: "pgoutput".into(),
        },
        failover: false,
        is_idle: false,
    };
    let (mut view, _) = known(replica(), &["cdc"])
        .with_view(|it| (it.settings.slots.adopts, it.settings.sync.mode) = (true, SyncMode::On))
        .with_cluster(|it| {
            (it.sync, it.status.consumer_slots) = (key("a"), [("cdc".into(), slot)].into())
        })
        .decide();
    finish_check(&mut view, OperationEnd::Done);
    let (now, later) = (Now::default().at_ms(60_000), Now::default().at_ms(82_000));
    view.dispatched(&decide(&view, now), now);
    let waiting = decide(&view, later);
    assert_eq!(waiting.reason.id(), "Following");
    let yields =
        |it: &DcsWrite| matches!(it, DcsWrite::Member(doc) if doc.yields_sync && !doc.tags.nosync);
    assert!(waiting.upkeep.writes.iter().any(yields));
    let replaced = Cluster {
        sync: key("c"),
        ..Cluster::clone(view.cluster.get().unwrap())
    };
    view.read(replaced.into(), later);
    assert_eq!(copied(&decide(&view, later)), "cdc from b");
}
