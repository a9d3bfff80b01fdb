use super::timelines::unused_timeline;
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

/// A recovery has continued timeline 1 at 1000 as timeline 34, and `history` no longer shows that.
fn long_after_a_recovery(case: Case) -> Case {
    let (first, _) = primary()
        .with_cluster(|it| it.status.recovery = recovery(&["a", "b"], &["b"]))
        .build();
    let mut case = promoted_elsewhere(case, 1000);
    let promoted = RunningServer {
        timeline: Some(Timeline(34)),
        history: case.cluster.history.clone().unwrap(),
        ..server(false)
    };
    case.cluster.status =
        crate::status::of_running(&first, first.cluster.get().unwrap(), &promoted);
    case.cluster.history.as_mut().unwrap()[0].timeline = Timeline(34);
    case.with_member("b", |doc| doc.timeline = Some(Timeline(35)))
}

#[test]
fn a_lost_database_stays_excluded_after_the_history_was_pruned() {
    let election = |timeline, end| {
        long_after_a_recovery(replica())
            .unlocked()
            .with_sync_standbys(pgherd_types::SyncMode::On, 0, &[])
            .with_server(|it| (it.timeline, it.received) = (Some(Timeline(timeline)), Lsn(end)))
            .peers(vec![("b", silent()), ("c", silent())])
    };
    check(election(2, 1000), "Hold", "TimelineBehind");
    check(election(1, 1001), "Hold", "TimelineBehind");
    check(election(1, 1000), "Acquire", "Acquiring");
    check(election(34, 2000), "Acquire", "Acquiring");
    let stopped = primary()
        .stopped()
        .with_control(|it| it.wal_end = Some(Lsn(1001)));
    let with_commit = compared(long_after_a_recovery(stopped), Default::default());
    check(with_commit, "Hold", "Diverged");
}

#[test]
fn only_wal_past_the_fork_is_abandoned_data() {
    let has_abandoned_data = |case: Case, end| {
        let row = HistoryRow {
            timeline: Timeline(1),
            switch_lsn: Lsn(500),
            reason: String::new(),
            at: None,
            new_leader: None,
        };
        let case = case
            .with_cluster(|cluster| cluster.history = Some(vec![row]))
            .with_member("b", |doc| doc.timeline = Some(Timeline(2)))
            .with_server(|server| {
                (server.timeline, server.streaming) = (Some(Timeline(1)), false);
                (server.received, server.replayed) = (Lsn(end), Lsn(end));
            });
        super::has_abandoned_data(&case.build().0)
    };
    assert!(!has_abandoned_data(replica(), 500));
    assert!(has_abandoned_data(replica(), 501));
    assert!(has_abandoned_data(replica().unlocked(), 501));
}

#[test]
fn a_standby_that_does_not_stream_needs_a_known_system_and_timeline() {
    let is_unverified = |case: Case, streaming| {
        let case = case.with_server(|server| {
            (server.timeline, server.streaming) = (Some(Timeline(1)), streaming)
        });
        super::is_unverified(&case.build().0)
    };
    let led_on = |id| replica().with_member("b", |doc| doc.timeline = Some(Timeline(id)));
    let foreign =
        led_on(1).with_cluster(|cluster| cluster.initialize = Some(Initialize::Done(SystemId(5))));
    assert!(!is_unverified(led_on(1), false) && !is_unverified(led_on(3), true));
    assert!(is_unverified(led_on(3), false) && is_unverified(foreign, false));
}
