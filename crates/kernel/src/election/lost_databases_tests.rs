use super::lost_databases::{abandoned_for, unused_timeline};
use crate::status;
use crate::testing::*;
use pgherd_types::*;

fn names(names: &[&str]) -> Vec<MemberName> {
    names.iter().map(|name| (*name).into()).collect()
}

fn recovery(databases: &[&str], lost: &[&str]) -> Option<Box<StoreRecovery>> {
    Some(Box::new(StoreRecovery {
        databases: names(databases),
        lost: names(lost),
    }))
}

fn lost(members: &[&str], timeline: u32) -> Option<Box<LostDatabases>> {
    Some(Box::new(LostDatabases {
        members: names(members),
        timeline: Timeline(timeline),
    }))
}

/// What a primary on this timeline publishes, while `b` streams on timeline 1.
fn published(timeline: u32, is_promoted: bool, status: StatusKey) -> Option<Box<LostDatabases>> {
    let (mut view, _) = primary().build();
    view.leadership
        .reserve(is_promoted.then_some(Timeline(timeline)));
    let mut cluster = Cluster::clone(view.cluster.get().unwrap());
    cluster.status = status;
    cluster.members.retain(|name, _| name.as_str() == "b");
    for member in cluster.members.values_mut() {
        (member.doc.role, member.doc.timeline) = (Some(Role::Replica), Some(Timeline(1)));
        member.doc.replication_state = Some("streaming".into());
    }
    let running = RunningServer {
        timeline: Some(Timeline(timeline)),
        ..server(false)
    };
    status::of_running(&view, &cluster, &running).lost
}

#[test]
fn the_first_primary_records_the_databases_that_it_has_left_behind() {
    let after = |databases, named| StatusKey {
        recovery: recovery(databases, named),
        ..StatusKey::default()
    };
    let (all, present) = (&["a", "b", "c"][..], &["a", "b"][..]);
    assert_eq!(published(1, false, after(all, &["c"])), lost(&["c"], 33));
    assert_eq!(published(1, false, after(all, &[])), lost(&["c"], 33));
    assert_eq!(published(34, true, after(all, &[])), lost(&["c"], 34));
    assert_eq!(published(1, false, after(present, &[])), None);
    assert_eq!(published(2, true, after(present, &[])), None);
}

#[test]
fn the_record_lasts_until_the_databases_stream_and_their_timelines_are_skipped() {
    let before = |members| StatusKey {
        lost: lost(members, 33),
        ..StatusKey::default()
    };
    assert_eq!(published(1, false, before(&["b", "c"])), lost(&["c"], 33));
    assert_eq!(published(34, true, before(&["b"])), lost(&["b"], 33));
    assert_eq!(published(1, false, before(&["b"])), lost(&[], 33));
    assert_eq!(published(34, true, before(&["a"])), None);
}

#[test]
fn timelines_that_lost_databases_may_have_used_are_skipped() {
    let (view, _) = replica().build();
    let next = |recovery, lost| {
        let mut cluster = Cluster::default();
        (cluster.status.recovery, cluster.status.lost) = (recovery, lost);
        unused_timeline(&view, &cluster, Timeline(1)).0
    };
    assert_eq!(next(recovery(&["a", "b"], &[]), None), 2);
    assert_eq!(next(recovery(&["a", "b"], &["b"]), None), 34);
    assert_eq!(next(recovery(&["0", "a"], &["0"]), None), 66);
    assert_eq!(next(None, lost(&[], 33)), 34);
}

#[test]
fn a_lost_database_is_promoted_only_on_request() {
    let case = || {
        let case = replica().unlocked();
        case.with_cluster(|it| it.status.lost = lost(&["a"], 33))
    };
    check(case(), "Hold", "LostInRecovery");
    let requested = case().with_cluster(|it| {
        it.failover = Some(FailoverKey {
            candidate: Some("a".into()),
            ..FailoverKey::default()
        });
    });
    check(requested, "Acquire", "Acquiring");
}

#[test]
fn a_synchronous_standby_is_not_lost() {
    let mut cluster = Cluster::default();
    cluster.status.lost = lost(&["b", "c"], 33);
    cluster.sync = SyncSeen::Valid(SyncKey {
        leader: Some("a".into()),
        standbys: ["b".into()].into(),
        ..SyncKey::default()
    });
    assert!(!cluster.is_lost(&"b".into()) && cluster.is_lost(&"c".into()));
}

#[test]
fn only_wal_that_a_recovery_has_abandoned_bars_a_member() {
    let is_barred = |current, timeline, position| {
        let mut cluster = Cluster {
            history: Some(vec![HistoryRow {
                timeline: Timeline(1),
                switch_lsn: Lsn(100),
                reason: "no recovery target specified".into(),
                at: None,
                new_leader: None,
            }]),
            ..Cluster::default()
        };
        cluster.status.published_by = Some(("a".into(), Timeline(current)));
        abandoned_for(&cluster, Timeline(timeline), Lsn(position)).is_some()
    };
    assert!(is_barred(34, 2, 50) && is_barred(34, 1, 101));
    assert!(!is_barred(34, 1, 100) && !is_barred(34, 34, 200));
    assert!(!is_barred(2, 1, 101));
}
