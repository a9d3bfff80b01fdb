use crate::cluster_operation;
use crate::cluster_operation::request::plan;
use crate::testing::*;
use pgherd_types::cluster_operation::TaskEnd;
use pgherd_types::postgres::ControlState;
use pgherd_types::{Ending, OperationKind, Result, *};

const ID: u64 = 7;
const RESTORED: Timeline = Timeline(5);

fn shutdown() -> ShutdownCheckpoint {
    let state = ControlState::ShutDown;
    ShutdownCheckpoint::of(&ControlData { state, ..control() }).unwrap()
}

/// The case with a restore by `leader` that keeps `kept`.
fn restoring(case: Case, (leader, kept): (&str, &str), phase: RestorePhase) -> Case {
    let restore = Restore {
        phase,
        leader: leader.into(),
        kept: Some(kept.into()),
        findings: Some(RestoreFindings::default()),
        shutdown: Some(shutdown()),
        timeline: Some(RESTORED),
        ..Restore::default()
    };
    let is_committed = matches!(phase, RestorePhase::Unconfirmed | RestorePhase::Done);
    let operation = ClusterOperation {
        id: ID,
        plan: Plan::Restore(restore),
        lineage: None,
        restored: is_committed.then_some(RestoredTimeline {
            system_id: SYSTEM,
            timeline: RESTORED,
            compared: Vec::new(),
        }),
        revision: Some(Revision::new(3)),
    };
    case.with_view(|v| v.me.transactions = true)
        .with_cluster(|c| c.operation = Some(operation))
}

fn cleanly_stopped(case: Case) -> Case {
    case.stopped()
        .with_control(|c| c.state = ControlState::ShutDown)
}

fn operation_write(case: Case) -> Option<DcsWrite> {
    let mut writes = case.decide().1.upkeep.writes.into_iter();
    writes.find(|it| it.key() == "operation")
}

#[test]
fn the_data_is_overwritten_only_after_the_kept_standby_has_stopped() {
    let next = |stage| {
        let case = restoring(
            cleanly_stopped(primary()),
            ("a", "b"),
            RestorePhase::Keeping,
        )
        .ended(
            Operation::PointInTime(RestoreStep::ArchiveTail),
            OperationEnd::Done,
        )
        .with_cluster(|c| {
            let progress = MemberProgress {
                id: ID,
                stage,
                ..MemberProgress::default()
            };
            c.members.get_mut(&"b".into()).unwrap().doc.operation = Some(progress);
        })
        .with_view(|v| v.ended.as_mut().unwrap().since = Instant::from_millis(60_000));
        match operation_write(case)? {
            DcsWrite::Operation(operation) => Some(operation.restore()?.phase),
            _ => None,
        }
    };
    assert_eq!(next(Stage::Waiting), None);
    assert_eq!(next(Stage::Stopped), Some(RestorePhase::Restoring));
}

#[test]
fn only_a_clean_shutdown_on_the_new_timeline_is_committed() {
    let commits = |timeline, state| {
        let case = primary().stopped();
        let case = case.with_control(|c| (c.checkpoint_timeline, c.state) = (timeline, state));
        let write = operation_write(restoring(case, ("a", "b"), RestorePhase::Restoring));
        matches!(write, Some(DcsWrite::ChangeSystem(it)) if it.operation.restored.is_some())
    };
    assert!(commits(RESTORED, ControlState::ShutDown));
    assert!(!commits(RESTORED, ControlState::InProduction));
    assert!(!commits(Timeline(1), ControlState::ShutDown));
}

#[test]
fn a_member_with_the_previous_data_never_runs_for_leader() {
    use RestorePhase::{Done, Restoring, Unconfirmed};
    let waiting = |roles, phase| restoring(replica().unlocked().stopped(), roles, phase);
    check(
        waiting(("b", "c"), Restoring),
        "Hold",
        "PointInTimeRecovery",
    );
    check(
        waiting(("b", "a"), Unconfirmed),
        "Hold",
        "KeepsPreviousData",
    );
    check(waiting(("b", "a"), Done), "Hold", "PointInTimeRecovery");
}

#[test]
fn a_clone_of_an_older_backup_runs_but_is_not_promoted() {
    let (mut view, now) = restoring(replica().unlocked(), ("b", "c"), RestorePhase::Done).build();
    view.lineage.restore_read(Some(RESTORED), now.mono);
    view.lineage.cloned(now.mono);
    let decision = crate::decide(&view, now);
    assert_eq!(decision.role, crate::Action::Hold);
    assert!(matches!(
        decision.reason,
        crate::Reason::PointInTimeRecovery { .. }
    ));
}

#[test]
fn the_next_operation_inherits_the_restored_timeline() {
    let case = restoring(primary(), ("a", "b"), RestorePhase::Done).with_cluster(|c| {
        for member in c.members.values_mut() {
            (member.doc.runs_operations, member.doc.state) = (true, "running".into());
        }
    });
    let (view, now) = case.build();
    let request = OperationRequest::RollingRestart {
        pending_only: false,
    };
    let next = plan(
        view.cluster.get().unwrap(),
        &view.settings,
        &request,
        now.wall,
    )
    .unwrap();
    assert_eq!(next.restored.map(|it| it.timeline), Some(RESTORED));
}

fn in_maintenance_mode(case: Case) -> Case {
    case.with_view(|v| v.settings.pause = true)
}

fn with_stopped(case: Case, name: &str) -> Case {
    let progress = MemberProgress {
        id: ID,
        stage: Stage::Stopped,
        ..MemberProgress::default()
    };
    case.with_cluster(|c| c.members.get_mut(&name.into()).unwrap().doc.operation = Some(progress))
}

fn reverted(case: Case) -> Result<Restore> {
    let ((view, now), request) = (
        case.build(),
        OperationRequest::End(OperationKind::Restore, Ending::Revert),
    );
    let next = plan(
        view.cluster.get().unwrap(),
        &view.settings,
        &request,
        now.wall,
    )?;
    Ok(next.restore().unwrap().clone())
}

#[test]
fn a_revert_takes_no_lock_in_maintenance_mode() {
    let kept = || {
        restoring(
            cleanly_stopped(replica().unlocked()),
            ("a", "a"),
            RestorePhase::Reverting,
        )
    };
    assert_ne!(kept().decide().1.role, crate::Action::Hold);
    check(in_maintenance_mode(kept()), "Hold", "PointInTimeRecovery");
    let restored = || {
        with_stopped(
            restoring(primary(), ("a", "b"), RestorePhase::Unconfirmed),
            "b",
        )
    };
    assert!(reverted(restored()).is_ok());
    assert!(reverted(in_maintenance_mode(restored())).is_err());
}

#[test]
fn until_the_commit_a_revert_uses_a_standby_that_was_not_to_be_kept() {
    let worker = |phase| {
        let case = restoring(primary(), ("a", "b"), phase).with_cluster(|c| {
            if let Some(Plan::Restore(restore)) = c.operation.as_mut().map(|it| &mut it.plan) {
                restore.kept = None;
            }
        });
        reverted(with_stopped(case, "b"))
            .ok()
            .and_then(|it| it.kept)
    };
    assert_eq!(worker(RestorePhase::Restoring), Some("b".into()));
    assert_eq!(worker(RestorePhase::Unconfirmed), None);
}

fn changed(case: Case, change: impl FnOnce(&mut Restore)) -> Case {
    case.with_cluster(|c| {
        if let Some(Plan::Restore(restore)) = c.operation.as_mut().map(|it| &mut it.plan) {
            change(restore);
        }
    })
}

fn without_primary(case: Case, phase: RestorePhase) -> Case {
    changed(restoring(case, ("b", "c"), phase), |it| {
        (it.kept, it.without_primary, it.keeps_all) = (None, true, true)
    })
}

#[test]
fn without_a_primary_the_member_with_the_most_wal_does_the_work() {
    let worker = |others: Option<u64>| {
        let case = without_primary(replica().unlocked().stopped(), RestorePhase::Stopping)
            .with_cluster(|c| {
                for member in c.members.values_mut() {
                    let end = if member.name.as_str() == "a" {
                        Some(5)
                    } else {
                        others
                    };
                    let wal_end = end.map(|it| (Timeline(1), Lsn(it)));
                    member.doc.operation = Some(MemberProgress {
                        id: ID,
                        wal_end,
                        ..MemberProgress::default()
                    });
                }
            });
        let findings = RestoreFindings {
            wal_end: Some(shutdown()),
            ..RestoreFindings::default()
        };
        let (mut view, now) = case.build();
        let end = TaskEnd::CheckRestore(ID, Ok(Box::new(findings)));
        view.cluster_operation.task_ended(end, now.mono);
        match cluster_operation::due(&view, now.mono).write? {
            DcsWrite::Operation(it) => it.restore().map(|it| (it.leader.clone(), it.phase)),
            _ => None,
        }
    };
    assert_eq!(worker(Some(4)), Some(("a".into(), RestorePhase::Restoring)));
    assert_eq!((worker(Some(6)), worker(None)), (None, None));
}

#[test]
fn damage_after_a_finished_restore_is_left_to_the_operator() {
    let damaged = |phase| {
        let mut case = without_primary(replica().stopped(), phase);
        case.postgres.data = DataDirectory::Unusable("damaged".into());
        case
    };
    check(
        damaged(RestorePhase::Unconfirmed),
        "Hold",
        "KeepsPreviousData",
    );
    check(damaged(RestorePhase::Done), "Hold", "DataUnusable");
}

#[test]
fn a_member_whose_wal_was_not_compared_keeps_its_data_after_a_restore_of_all_commits() {
    let is_kept = |phase, compared: &'static str| {
        let case = without_primary(replica().stopped(), RestorePhase::Done).with_cluster(|c| {
            let restored = c.operation.as_mut().unwrap().restored.as_mut().unwrap();
            restored.compared = vec![compared.into()];
        });
        let (view, now) = changed(case, |it| it.phase = phase).build();
        crate::decide(&view, now).reason == crate::Reason::DataPrecedesRestore
    };
    assert!(is_kept(RestorePhase::Done, "b"));
    assert!(is_kept(RestorePhase::Checked, "b"), "a later operation");
    assert!(!is_kept(RestorePhase::Done, "a"));
}

#[test]
fn an_aborted_correction_leaves_the_restore_unconfirmed() {
    let correcting = |case| {
        changed(
            restoring(case, ("b", "a"), RestorePhase::Unconfirmed),
            |it| {
                (it.corrected, it.phase) = (Some(it.clone().into()), RestorePhase::Checking);
            },
        )
    };
    check(correcting(replica().stopped()), "Hold", "KeepsPreviousData");
    assert_eq!(
        reverted(correcting(replica())).unwrap().phase,
        RestorePhase::Unconfirmed
    );
}

#[test]
fn data_from_before_a_restore_stays_excluded_and_intact_without_the_operation_key() {
    let (leader, _) = restoring(primary(), ("a", "b"), RestorePhase::Done).build();
    let status = crate::status::of_running(&leader, leader.cluster.get().unwrap(), &server(false));
    let returned = || replica().with_cluster(|it| it.status = status.clone());
    check(returned().unlocked(), "Stop Fast", "PointInTimeRecovery");
    let stopped = check(returned().stopped(), "Hold", "DataPrecedesRestore");
    assert_eq!(stopped.update, None);
}

#[test]
fn an_uncommitted_restore_leaves_data_from_before_a_forgotten_one_intact() {
    let (leader, _) = restoring(primary(), ("a", "b"), RestorePhase::Done).build();
    let status = crate::status::of_running(&leader, leader.cluster.get().unwrap(), &server(false));
    let kept = replica().stopped().with_cluster(|it| it.status = status);
    let checking = restoring(kept, ("b", "c"), RestorePhase::Checking);
    assert_eq!(check(checking, "Hold", "DataPrecedesRestore").update, None);
}

#[test]
fn a_delayed_standby_is_not_kept() {
    let mut cluster = primary().cluster;
    for Member { name, doc, .. } in cluster.members.values_mut() {
        doc.backup = Some(Default::default());
        doc.replication_state = Some("streaming".into());
        doc.role = Some(if name.as_str() == "a" {
            Role::Primary
        } else {
            Role::Replica
        });
        doc.delays_replay = name.as_str() == "c";
        doc.runs_operations = true;
    }
    let target = RestoreTarget {
        end: RecoveryEnd::Lsn(Lsn(1)),
        timeline: None,
    };
    let begin =
        |keep| super::request::begin(&cluster, &Settings::default(), (&target, &keep, false));
    assert_eq!(begin(Keep::Default).unwrap().kept, Some("b".into()));
    begin(Keep::Member("c".into())).unwrap_err();
}
