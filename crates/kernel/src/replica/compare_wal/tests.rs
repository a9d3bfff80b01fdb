use crate::Observation;
use crate::testing::*;
use core::time::Duration;
use pgherd_types::{HistoryRow, Instant, Lsn, OperationEnd, Timeline, WalComparison};

const fn result(has_duplicate_id: bool, is_disposable: bool) -> WalComparison {
    WalComparison {
        has_duplicate_id,
        is_disposable,
    }
}

/// A stopped former primary whose WAL ends at `end`. The leader `b` is on timeline 4, and its
/// timeline 2 lasted from 1000 to 2000.
fn former_primary(timeline: u32, end: u64) -> Case {
    let stopped = primary().stopped().with_control(|c| {
        (c.checkpoint_timeline, c.wal_end) = (Timeline(timeline), Some(Lsn(end)));
    });
    promoted_elsewhere(stopped, 1000)
        .with_member("b", |doc| {
            (doc.timeline, doc.xlog_location) = (Some(Timeline(4)), Some(Lsn(2500)))
        })
        .with_cluster(|c| {
            c.history.as_mut().unwrap().push(HistoryRow {
                new_leader: Some("b".into()),
                ..HistoryRow::of_switch(Timeline(2), Lsn(2000))
            })
        })
}

/// The same server on timeline 2, started as a standby without an upstream.
fn standby() -> Case {
    former_primary(2, 1500)
        .with_control(|c| c.standby_signal = true)
        .running(server(true))
        .with_server(|s| (s.timeline, s.streaming, s.upstream) = (Some(Timeline(2)), false, None))
}

fn with_policy(case: Case, use_pg_rewind: Option<bool>, replace: bool) -> Case {
    case.with_view(|v| {
        v.settings.rewind.use_pg_rewind = use_pg_rewind;
        v.settings.rewind.replace_on_divergence = replace;
    })
}

/// The cases in which the leader has a timeline of the same ID.
const SAME_ID: [(u32, u64); 4] = [(2, 1500), (2, 3000), (4, 1500), (4, 3000)];

#[test]
fn a_foreign_timeline_without_a_commit_is_rewound() {
    for timeline in [3, 5] {
        let case = || former_primary(timeline, 1500);
        check(case(), "Start CompareWal", "ComparingWal");
        let disposable = || compared(case(), result(false, true));
        check(disposable(), "Start Rewind", "Rewinding");
        let without_rewind = |replace| with_policy(disposable(), Some(false), replace);
        check(without_rewind(false), "Hold", "Diverged");
        check(without_rewind(true), "Start Clone", "ReplacingDiverged");
    }
}

#[test]
fn a_duplicate_timeline_is_replaced_only_if_it_has_no_commit() {
    for (timeline, end) in SAME_ID {
        let case = || former_primary(timeline, end);
        check(case(), "Start CompareWal", "ComparingWal");
        let with_commit = with_policy(compared(case(), result(true, false)), Some(true), true);
        check(with_commit, "Hold", "Diverged");
        let disposable = || compared(case(), result(true, true));
        check(disposable(), "Start Clone", "ReplacingDiverged");
        let forbidden = with_policy(disposable(), Some(false), false);
        check(forbidden, "Hold", "Diverged");
    }
}

#[test]
fn a_marked_duplicate_is_never_started_by_a_later_agent() {
    let marked = || {
        former_primary(2, 1500)
            .with_control(|c| (c.standby_signal, c.has_duplicate_timeline) = (true, true))
    };
    check(
        marked().with_cluster(|c| c.leader = None),
        "Hold",
        "Diverged",
    );
    check(marked(), "Start CompareWal", "ComparingWal");
    let with_commit = with_policy(compared(marked(), result(true, false)), Some(true), true);
    check(with_commit, "Hold", "Diverged");
    let disposable = compared(marked(), result(true, true));
    check(disposable, "Start Clone", "ReplacingDiverged");
}

#[test]
fn a_result_does_not_apply_once_the_server_has_run_again() {
    let case = compared(former_primary(3, 1500), result(false, true));
    let has_run = case.with_control(|c| c.checkpoint_lsn.0 += 8);
    check(has_run, "Start CompareWal", "ComparingWal");
}

#[test]
fn a_promotion_that_the_history_records_needs_no_comparison() {
    let promoted = |name: &str| {
        former_primary(2, 1500)
            .with_cluster(|c| c.history.as_mut().unwrap()[0].new_leader = Some(name.into()))
    };
    check(promoted("a"), "Start StartReplica", "StartingAsSecondary");
    check(promoted("c"), "Start CompareWal", "ComparingWal");
}

#[test]
fn a_former_primary_that_runs_as_a_standby_is_compared_before_it_streams() {
    let promoting = standby().with_member("b", |doc| doc.timeline = None);
    check(promoting, "Hold", "ComparingWal");
    check(standby(), "Start CompareWal", "ComparingWal");
    let equal = compared(standby(), result(false, false));
    check(equal, "Start Follow", "ChangingUpstream");
    let duplicate = compared(standby(), result(true, false));
    check(duplicate, "Hold", "CheckingDivergence");
}

#[test]
fn a_former_primary_is_neither_started_nor_repaired_while_the_comparison_fails() {
    for end in [1500, 3000] {
        let (mut view, mut now) = with_policy(former_primary(2, end), Some(true), true).build();
        for _ in 0..10 {
            let decision = crate::decide(&view, now);
            assert_eq!(name_of(&decision.role), "Start CompareWal");
            view.dispatched(&decision, now);
            let id = view.operation.as_ref().unwrap().id;
            let end = OperationEnd::Failed("connection refused".into());
            view.apply(Observation::OperationFinished { id, end }, now);
            assert_eq!(crate::decide(&view, now).reason.id(), "WaitingBeforeRetry");
            view.ended.as_mut().unwrap().at = Instant::default();
            now.mono = now.mono + Duration::from_millis(1);
        }
    }
}

#[test]
fn an_unverified_former_primary_gets_no_upstream_without_the_dcs_or_in_maintenance_mode() {
    let without_dcs = |case: Case| {
        let (mut view, now) = case.build();
        view.apply(Observation::DcsLost { since: now.mono }, now);
        name_of(&crate::decide(&view, now).role)
    };
    assert_eq!(without_dcs(standby()), "Hold");
    let verified = compared(standby(), result(false, false));
    assert_eq!(without_dcs(verified), "Start Follow");
    let (view, now) = standby().with_view(|v| v.settings.pause = true).build();
    assert_eq!(name_of(&crate::decide(&view, now).role), "Hold");
}

#[test]
fn a_base_backup_is_started_as_a_standby_without_a_comparison() {
    for wal_end in [None, Some(Lsn(3000))] {
        let backup =
            former_primary(4, 0).with_control(|c| (c.was_primary, c.wal_end) = (false, wal_end));
        check(backup, "Start StartReplica", "StartingAsSecondary");
    }
}

#[test]
fn a_copy_that_is_newer_than_the_leaders_published_position_has_not_diverged() {
    let copy = compared(former_primary(4, 3000), result(false, false));
    check(copy, "Start StartReplica", "StartingAsSecondary");
}
