use super::*;
use crate::Observation;
use crate::slots::{notes, plan};
use crate::testing::*;
use pgherd_types::{
    Error, LeaderSlots, Lsn, Now, PermanentSlot, SeenSlot, SlotReport, SlotTarget, Xid,
};
use std::sync::Arc;

fn slot(xmin: u32) -> SeenSlot {
    let text = |text: &str| Some(text.to_owned());
    SeenSlot {
        name: "cdc".into(),
        database: text("postgres"),
        plugin: text("test_decoding"),
        managed: true,
        confirmed: Some(Lsn(900)),
        catalog_xmin: Some(Xid(xmin)),
        ..SeenSlot::default()
    }
}
fn case(base: Case, slots: Vec<SeenSlot>) -> Case {
    let wanted = |v: &mut View| {
        let decoding = Decoding {
            database: "postgres".into(),
            plugin: "test_decoding".into(),
        };
        let kind = SlotKind::Logical(decoding);
        v.settings.slots.permanent.insert(
            "cdc".into(),
            PermanentSlot {
                kind,
                in_standby_cluster: None,
            },
        );
    };
    base.with_view(wanted)
        .with_server(|s| s.slots = slots)
        .with_cluster(|c| _ = c.status.slots.insert("cdc".into(), Lsn(900)))
}
fn at(s: u64) -> Now {
    Now {
        mono: Instant::from_millis(60_000 + s * 1000),
        ..Now::default()
    }
}
fn comparison_at(view: &View, now: Now) -> Option<SlotComparison> {
    let running = view.postgres.get().unwrap().running().unwrap();
    plan(view, view.cluster.get().unwrap(), running, now.mono)
        .unwrap()
        .compare
}
/// Queries the leader, which returns the `catalog_xmin` of the physical slot and of its oldest
/// logical slot.
fn leader_reports(view: &mut View, now: Now, through: Option<Option<u32>>, theirs: u32) {
    leader_reports_with(view, now, through, theirs, &["cdc"]);
}
/// Like `leader_reports`; the copies in `in_time` can be decoded from their consumers' positions.
fn leader_reports_with(
    view: &mut View,
    now: Now,
    through: Option<Option<u32>>,
    theirs: u32,
    in_time: &[&str],
) {
    let mut decision = crate::decide(view, now);
    let running = view.postgres.get().unwrap().running().unwrap().clone();
    let target = plan(view, view.cluster.get().unwrap(), &running, now.mono).unwrap();
    assert!(target.compare.is_some(), "the leader is not queried");
    decision.upkeep.slots = Some((view.requests.last_round + 2, target));
    view.dispatched(&decision, now);
    let leader = LeaderSlots {
        leader: "b".into(),
        through: through.map(|xmin| xmin.map(Xid)),
        oldest_logical: Some(Xid(theirs)),
    };
    let in_time = in_time.iter().map(|name| (*name).to_owned()).collect();
    let report = SlotReport {
        leader: Some(leader),
        in_time,
        ..SlotReport::default()
    };
    view.apply(
        Observation::SlotsAligned {
            round: view.requests.last_round,
            report: Some(report),
        },
        now,
    );
}
fn observed(view: &mut View, now: Now, change: impl FnOnce(&mut RunningServer)) {
    let mut state = view.postgres.get().unwrap().as_ref().clone();
    state.observed_at = now.mono;
    if let pgherd_types::Server::Running(running) = &mut state.server {
        change(running);
    }
    view.apply(Observation::Postgres(Arc::new(state)), now);
}
fn cause(view: &View, now: Now) -> Option<Error> {
    let running = view.postgres.get().unwrap().running().unwrap();
    unsafe_slots(view, view.cluster.get().unwrap(), running, now.mono).remove("cdc")
}

#[test]
fn a_copy_is_safe_once_the_primary_keeps_all_that_it_needs() {
    let (mut view, _) = case(replica(), vec![slot(999)]).build();
    assert_eq!(comparison_at(&view, at(0)).unwrap().through, "a");
    leader_reports(&mut view, at(0), None, 1000);
    assert!(
        cause(&view, at(0))
            .unwrap()
            .to_string()
            .contains("physical slot a")
    );
    leader_reports(&mut view, at(10), Some(None), 1000);
    assert!(
        cause(&view, at(10))
            .unwrap()
            .to_string()
            .contains("hot_standby_feedback")
    );
    leader_reports(&mut view, at(20), Some(Some(999)), 1000);
    assert!(
        cause(&view, at(20)).unwrap().to_string().contains("known"),
        "what lies between 999 and 1000 may be gone"
    );
    observed(&mut view, at(25), |s| s.slots = vec![slot(1002)]);
    leader_reports(&mut view, at(30), Some(Some(999)), 1005);
    assert_eq!(
        cause(&view, at(30)),
        None,
        "H is fixed when the primary first retains rows"
    );
    assert_eq!(
        safe(&view, at(30).mono).into_iter().collect::<Vec<_>>(),
        ["cdc"]
    );
    assert_eq!(
        comparison_at(&view, at(50)),
        None,
        "no further query is needed"
    );
    observed(&mut view, at(55), |s| s.slots = vec![]);
    observed(&mut view, at(60), |s| s.slots = vec![slot(1002)]);
    assert!(
        cause(&view, at(60)).is_some(),
        "another slot of the same name"
    );
}

#[test]
fn a_copy_is_verified_again_when_its_upstream_standby_is_reinitialized() {
    let cascading = replica().with_view(|v| v.me.tags.replicatefrom = Some("c".into()));
    let (mut view, _) = case(cascading, vec![slot(1000)]).build();
    leader_reports(&mut view, at(0), Some(Some(999)), 1000);
    assert_eq!(cause(&view, at(0)), None);
    let mut cluster = view.cluster.get().unwrap().as_ref().clone();
    cluster.members.get_mut(&"c".into()).unwrap().doc.state = "creating replica".into();
    let (cluster, read_at) = (Arc::new(cluster), at(1).mono);
    view.apply(Observation::Cluster { cluster, read_at }, at(1));
    assert!(cause(&view, at(1)).is_some());
}

#[test]
fn only_a_cascading_standby_verifies_its_copy_again_after_a_dcs_outage() {
    for (source, stays_safe) in [(None, true), (Some("b"), true), (Some("c"), false)] {
        let standby = replica().with_view(|v| v.me.tags.replicatefrom = source.map(Into::into));
        let (mut view, _) = case(standby, vec![slot(1000)]).build();
        leader_reports(&mut view, at(0), Some(Some(999)), 1000);
        view.apply(Observation::DcsLost { since: at(1).mono }, at(1));
        assert_eq!(cause(&view, at(1)).is_none(), stays_safe, "{source:?}");
    }
}

#[test]
fn a_copy_that_lacks_its_consistent_point_is_not_safe() {
    let (mut view, _) = case(replica(), vec![slot(1000)]).build();
    leader_reports_with(&mut view, at(0), Some(Some(999)), 1000, &[]);
    assert!(
        cause(&view, at(0))
            .unwrap()
            .to_string()
            .contains("snapshot")
    );
    assert!(safe(&view, at(0).mono).is_empty());
    assert!(
        comparison_at(&view, at(10)).is_some(),
        "the check is repeated"
    );
    leader_reports(&mut view, at(10), Some(Some(999)), 1000);
    assert_eq!(cause(&view, at(10)), None);
}

#[test]
fn an_interruption_of_feedback_restarts_the_safety_check() {
    let (mut view, _) = case(replica(), vec![slot(999)]).build();
    leader_reports(&mut view, at(0), Some(Some(999)), 1000);
    leader_reports(&mut view, at(10), Some(None), 1010);
    observed(&mut view, at(15), |s| s.slots = vec![slot(1005)]);
    leader_reports(&mut view, at(20), Some(Some(1005)), 1010);
    assert!(cause(&view, at(20)).is_some());
    observed(&mut view, at(25), |s| s.slots = vec![slot(1010)]);
    leader_reports(&mut view, at(30), Some(Some(1011)), 1010);
    assert!(
        cause(&view, at(30)).is_some(),
        "required rows may have been removed"
    );
    leader_reports(&mut view, at(40), Some(Some(1010)), 1020);
    assert_eq!(cause(&view, at(40)), None);
}

#[test]
fn queries_to_the_leader_are_rate_limited() {
    let (mut view, _) = case(replica(), vec![slot(5)]).build();
    leader_reports(&mut view, at(0), Some(None), 5);
    assert_eq!(comparison_at(&view, at(9)), None);
    assert!(comparison_at(&view, at(10)).is_some());
    assert_eq!(
        comparison_at(&case(primary(), vec![slot(5)]).build().0, at(0)),
        None
    );
    assert_eq!(
        comparison_at(&case(replica(), vec![]).build().0, at(0)),
        None,
        "the slot does not exist on this node yet"
    );
}

#[test]
fn a_cascading_standby_checks_the_topmost_slot() {
    let fed_by_c =
        case(replica(), vec![slot(5)]).with_view(|v| v.me.tags.replicatefrom = Some("c".into()));
    assert_eq!(
        comparison_at(&fed_by_c.build().0, at(0)).unwrap().through,
        "c"
    );
}

#[test]
fn another_promotion_of_the_same_leader_resets_slot_safety() {
    let (mut view, _) = case(replica(), vec![slot(5)]).build();
    let is_safe_after = |view: &mut View, timeline: Option<u32>| {
        let mut cluster = view.cluster.get().unwrap().as_ref().clone();
        let leader = &mut cluster.members.get_mut(&"b".into()).unwrap().doc;
        leader.timeline = timeline.map(pgherd_types::Timeline);
        let (cluster, read_at) = (Arc::new(cluster), at(5).mono);
        view.apply(Observation::Cluster { cluster, read_at }, at(5));
        cause(view, at(5)).is_none()
    };
    leader_reports(&mut view, at(0), Some(Some(5)), 5);
    assert!(is_safe_after(&mut view, Some(1)));
    assert!(is_safe_after(&mut view, None));
    assert!(!is_safe_after(&mut view, Some(2)));
}

#[test]
fn a_leader_change_or_restart_resets_slot_safety() {
    let ready = || {
        let (mut view, _) = case(replica(), vec![slot(5)]).build();
        leader_reports(&mut view, at(0), Some(Some(5)), 5);
        assert_eq!(cause(&view, at(0)), None);
        view
    };
    let mut restarted = ready();
    observed(&mut restarted, at(5), |s| {
        s.postmaster_start_time = "later".into()
    });
    assert!(cause(&restarted, at(5)).is_some());
    let mut led = ready();
    let mut cluster = led.cluster.get().unwrap().as_ref().clone();
    cluster.leader = None;
    led.read(Arc::new(cluster.clone()), at(5));
    assert_eq!(
        cause(&led, at(5)),
        None,
        "the result stays valid during an election"
    );
    let leader = |name: &str| pgherd_types::LeaderKey {
        name: name.into(),
        lease: Some(pgherd_types::LeaseId::new(3)),
    };
    cluster.leader = Some(leader("a"));
    led.read(Arc::new(cluster.clone()), at(6));
    assert_eq!(cause(&led, at(6)), None, "this node has won the election");
    cluster.leader = Some(leader("c"));
    led.read(Arc::new(cluster), at(6));
    assert!(cause(&led, at(6)).is_some());
}

#[test]
fn postgresql_17_reports_slot_safety_itself() {
    let newer = |slot| {
        case(replica(), vec![slot])
            .with_server(|s| s.server_version = 170_002)
            .build()
            .0
    };
    let of_former_primary = SeenSlot {
        failover: true,
        ..slot(5)
    };
    assert!(
        cause(&newer(of_former_primary), at(0))
            .unwrap()
            .to_string()
            .contains("does not synchronize")
    );
    let synced = newer(SeenSlot {
        failover: true,
        synced: true,
        ..slot(5)
    });
    assert_eq!(
        (cause(&synced, at(0)), comparison_at(&synced, at(0))),
        (None, None)
    );
}

#[test]
fn unsafe_slots_are_reported_before_and_after_a_promotion() {
    let (mut view, now) = case(replica(), vec![slot(5)]).build();
    assert_eq!(notes(&view, now.mono)[0].state, "not-safe-yet");
    let operation = pgherd_types::Operation::Promote {
        timeline: pgherd_types::Timeline(2),
        min_lsn: pgherd_types::Lsn(0),
        switches_wal: false,
        has_all_wal: false,
    };
    let id = pgherd_types::OperationId(1);
    view.note_unsafe_slots(now.mono);
    view.operation = Some(crate::state::view::RunningOperation {
        id,
        operation,
        since: now.mono,
        cancelled: false,
    });
    observed(&mut view, at(1), |s| s.in_recovery = true);
    view.operation = None;
    observed(&mut view, at(1), |s| {
        (s.in_recovery, s.flushed) = (false, Lsn(1000))
    });
    let noted = notes(&view, at(1).mono);
    assert_eq!(
        (noted[0].slot.as_str(), noted[0].state),
        ("cdc", "unsafe"),
        "{noted:?}"
    );
    observed(&mut view, at(2), |s| s.in_recovery = true);
    assert!(
        notes(&view, at(2).mono)
            .iter()
            .all(|note| note.state != "unsafe")
    );
}

#[test]
fn a_demoted_primary_keeps_its_slots_safe_while_it_stays_on_its_timeline() {
    let is_reported = |change: fn(&mut RunningServer)| {
        let (mut view, _) = case(primary(), vec![slot(5)]).build();
        observed(&mut view, at(1), |s| {
            (s.in_recovery, s.postmaster_start_time) = (true, "later".into());
            change(s);
        });
        view.note_unsafe_slots(at(1).mono);
        view.slots.unsafe_when_promoted.contains_key("cdc")
    };
    assert!(!is_reported(|_| {}));
    assert!(is_reported(|s| s.timeline = Some(pgherd_types::Timeline(9))));
    assert!(is_reported(|s| s.slots[0].lost = true));
    assert!(is_reported(|s| s.slots.clear()));
}

#[test]
fn unknown_slots_and_excessive_wal_retention_are_reported() {
    let foreign = SeenSlot {
        name: "x".into(),
        physical: true,
        held_bytes: Some(5 << 30),
        ..SeenSlot::default()
    };
    let (view, now) = primary().with_server(|s| s.slots = vec![foreign]).build();
    let states: Vec<_> = notes(&view, now.mono)
        .iter()
        .map(|note| note.state)
        .collect();
    assert_eq!(states, ["holds-wal", "unknown"]);
}

/// The query and the health check have the same interval, so every check can precede the response.
#[test]
fn a_query_of_the_leader_does_not_postpone_slot_changes() {
    let (mut view, _) = case(replica(), vec![slot(999)]).build();
    let mut decision = crate::decide(&view, at(0));
    let (round, target) = decision.upkeep.slots.take().unwrap();
    assert!(target.compare.is_some() && !target.changes.is_empty());
    let query = SlotTarget {
        compare: target.compare,
        ..SlotTarget::default()
    };
    decision.upkeep.slots = Some((round, query));
    view.dispatched(&decision, at(0));
    let report = Some(SlotReport::default());
    view.apply(Observation::SlotsAligned { round, report }, at(1));

    let next = crate::decide(&view, at(1)).upkeep.slots;
    assert_eq!(next.map(|(_, it)| it.changes), Some(target.changes));
}

#[test]
fn a_copy_with_an_old_horizon_is_advanced_although_its_consumer_is_idle() {
    for (horizon, is_advanced) in [(999, false), (1000, true)] {
        let (mut view, now) = case(replica(), vec![slot(999)]).build();
        leader_reports(&mut view, now, Some(Some(999)), horizon);
        let target = plan(
            &view,
            view.cluster.get().unwrap(),
            view.running().unwrap(),
            now.mono,
        )
        .unwrap();
        assert_eq!(
            target.changes.iter().any(|it| it.slot() == "cdc"),
            is_advanced
        );
    }
}

#[test]
fn a_safe_copy_is_verified_periodically_and_after_a_gap_in_streaming() {
    let (mut view, _) = case(replica(), vec![slot(5)]).build();
    leader_reports(&mut view, at(0), Some(Some(5)), 5);
    for through in [None, Some(None)] {
        let mut unprotected = view.clone();
        leader_reports(&mut unprotected, at(60), through, 5);
        assert!(cause(&unprotected, at(60)).is_some());
    }
    let mut frozen = view.clone();
    observed(&mut frozen, at(31), |_| {});
    assert!(cause(&frozen, at(31)).is_some());
    observed(&mut view, at(40), |it| it.streaming = false);
    assert_eq!(cause(&view, at(40)), None, "no WAL has arrived");
    observed(&mut view, at(41), |it| it.received = Lsn(5000));
    assert!(cause(&view, at(41)).is_some());
}

#[test]
fn only_a_cascading_standby_verifies_its_copy_again_on_a_new_connection() {
    for (source, stays_safe) in [(None, true), (Some("c"), false)] {
        let standby = replica().with_view(|v| v.me.tags.replicatefrom = source.map(Into::into));
        let (mut view, _) = case(standby, vec![slot(1000)]).build();
        observed(&mut view, at(0), |it| it.receiver_pid = Some(1));
        leader_reports(&mut view, at(0), Some(Some(999)), 1000);
        observed(&mut view, at(1), |_| {});
        assert_eq!(cause(&view, at(1)), None);
        observed(&mut view, at(2), |it| it.receiver_pid = Some(2));
        assert_eq!(cause(&view, at(2)).is_none(), stays_safe, "{source:?}");
    }
}
