use super::timelines::{abandoned_for, unused_timeline};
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

#[test]
fn timelines_that_lost_databases_may_have_used_are_skipped() {
    let (view, _) = replica().build();
    let next = |recovery| {
        let mut cluster = Cluster::default();
        cluster.status.recovery = recovery;
        unused_timeline(&view, &cluster, Timeline(1)).0
    };
    assert_eq!(next(recovery(&["a", "b"], &[])), 2);
    assert_eq!(next(recovery(&["a", "b"], &["b"])), 34);
    assert_eq!(next(recovery(&["0", "a"], &["0"])), 66);
}

#[test]
fn a_paused_primary_takes_the_lock_after_a_recovery_only_if_no_database_can_be_ahead() {
    let case = |databases: &[&str], timeline_of_b| {
        let case = primary().unlocked().with_view(|view| {
            view.lease.leader = None;
            view.settings.pause = true;
        });
        case.with_cluster(|cluster| {
            cluster.status.recovery = recovery(databases, &[]);
            for member in cluster.members.values_mut() {
                member.doc.timeline = Some(Timeline(timeline_of_b));
            }
        })
    };
    check(case(&["a", "b"], 1), "Acquire", "Acquiring");
    check(case(&["a", "b"], 2), "Hold", "Paused");
    check(case(&["a", "b", "absent"], 1), "Hold", "Paused");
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
