use crate::cluster_operation;
use crate::cluster_operation::request::plan;
use crate::cluster_operation::testing::{ID, operation_write, reporting};
use crate::testing::*;
use crate::{Decision, Seen, View, decide};
use pgherd_types::Result;
use pgherd_types::postgres::ControlState;
use pgherd_types::*;

const NEW: SystemId = SystemId(42);

pub(crate) fn shutdown() -> ShutdownCheckpoint {
    ShutdownCheckpoint::of(&ControlData {
        state: ControlState::ShutDown,
        ..control()
    })
    .unwrap()
}

fn converted() -> Converted {
    Converted {
        system_id: NEW,
        checkpoint: None,
        bundle_bytes: 1,
        bundle_sha256: "00".into(),
        linked_bytes: 1,
        took_ms: 1,
    }
}

/// The case with an upgrade by `leader` that has converted its data directory.
pub(crate) fn upgrading(
    case: Case,
    leader: &str,
    phase: UpgradePhase,
    change: impl FnOnce(&mut Upgrade),
) -> Case {
    let standbys = ["a", "b", "c"]
        .into_iter()
        .filter(|name| *name != leader)
        .map(MemberName::from);
    let mut upgrade = Upgrade {
        from: 15,
        to: 18,
        leader: leader.into(),
        standbys: standbys.collect(),
        shutdown: Some(shutdown()),
        converted: Some(converted()),
        ..Upgrade::default()
    };
    let operation = |upgrade| ClusterOperation {
        lineage: None,
        restored: None,
        id: ID,
        plan: Plan::Upgrade(upgrade),
        revision: Some(Revision::new(3)),
    };
    let first = operation(upgrade.clone());
    upgrade.phase = phase;
    change(&mut upgrade);
    let case = case.with_view(|v| v.cluster_operation.operation_read(Some(&first), v.began));
    case.with_cluster(|c| {
        if !phase.precedes_commit()
            && !matches!(phase, UpgradePhase::Aborted | UpgradePhase::Reverted)
        {
            c.initialize = Some(Initialize::Done(NEW));
        }
        c.operation = Some(operation(upgrade));
    })
}

fn cleanly_stopped(case: Case) -> Case {
    case.stopped().with_control(|c| {
        c.state = if c.standby_signal {
            ControlState::ShutDownInRecovery
        } else {
            ControlState::ShutDown
        }
    })
}

pub(crate) fn linked(case: Case) -> Case {
    let record = UpgradeRecord {
        id: ID,
        stage: Stage::Linked,
        converted: Some(converted()),
        ..UpgradeRecord::default()
    };
    cleanly_stopped(case).with_view(|v| v.me.upgrade = record)
}

fn written_phase(decision: Decision) -> Option<UpgradePhase> {
    match operation_write(decision)? {
        DcsWrite::Operation(operation) => Some(operation.upgrade()?.phase),
        DcsWrite::ChangeSystem(change) => Some(change.operation.upgrade()?.phase),
        _ => None,
    }
}

#[test]
fn a_standby_links_only_after_a_clean_stop_at_the_shutdown_checkpoint() {
    let standby = || upgrading(replica(), "b", UpgradePhase::Linking, |_| {});
    check(
        standby().with_server(|s| s.replayed = shutdown().lsn),
        "Hold",
        "Upgrading",
    );
    check(
        standby().with_server(|s| s.replayed = Lsn(shutdown().lsn.0 + 120)),
        "Stop Fast",
        "Upgrading",
    );
    check(cleanly_stopped(standby()), "Start Upgrade", "Upgrading");
    check(standby().stopped(), "Start StartReplica", "Upgrading");
    let behind = || cleanly_stopped(standby()).with_control(|c| c.checkpoint_lsn = Lsn(800));
    check(behind(), "Start StartReplica", "Upgrading");
    check(
        behind().with_view(|v| v.cluster_operation.has_restarted_replay = true),
        "Hold",
        "Upgrading",
    );
}

#[test]
fn a_linked_member_switches_only_after_the_commit_and_otherwise_discards() {
    let standby = |phase| linked(upgrading(replica(), "b", phase, |_| {}));
    check(standby(UpgradePhase::Linking), "Hold", "Upgrading");
    check(
        standby(UpgradePhase::Switching),
        "Start Upgrade",
        "Upgrading",
    );
    check(
        standby(UpgradePhase::Switching).with_cluster(|c| c.operation = None),
        "Start Upgrade",
        "Upgrading",
    );
    check(
        standby(UpgradePhase::Aborted),
        "Start StartReplica",
        "StartingAsSecondary",
    );
    let (_, decision) = standby(UpgradePhase::Aborted)
        .running(server(true))
        .decide();
    assert_eq!(
        decision.upkeep.tasks,
        [OperationTask::Upgrade(UpgradeTask::Discard)]
    );
}

#[test]
fn the_commit_needs_the_standbys_that_commits_wait_for() {
    let leader = |quorum| {
        let key = SyncKey {
            mod_revision: Revision::new(2),
            leader: Some("a".into()),
            quorum,
            standbys: ["b".into(), "c".into()].into(),
        };
        let case = linked(upgrading(primary(), "a", UpgradePhase::Linking, |_| {}));
        reporting(case, "b", Stage::Linked, &[]).with_cluster(|c| c.sync = SyncSeen::Valid(key))
    };
    assert_eq!(
        written_phase(leader(1).decide().1),
        None,
        "c may still link"
    );
    let without_c = |quorum| {
        reporting(leader(quorum), "c", Stage::Stopped, &["no space"])
            .decide()
            .1
    };
    assert_eq!(written_phase(without_c(0)), Some(UpgradePhase::Aborted));
    let Some(DcsWrite::ChangeSystem(change)) = operation_write(without_c(1)) else {
        panic!("no commit")
    };
    let sync = change.sync.unwrap();
    assert_eq!(
        (change.system_id, sync.quorum, sync.standbys),
        (NEW, 0, ["b".into()].into())
    );
}

#[test]
fn the_leader_does_not_commit_before_its_first_health_check() {
    let ready = || {
        let case = linked(upgrading(primary(), "a", UpgradePhase::Linking, |_| {}));
        reporting(
            reporting(case, "b", Stage::Linked, &[]),
            "c",
            Stage::Linked,
            &[],
        )
    };
    assert_eq!(
        written_phase(ready().decide().1),
        Some(UpgradePhase::Switching)
    );
    let (mut view, _) = ready().decide();
    view.postgres = Default::default();
    let case = ready();
    let operation = case.cluster.operation.as_ref().unwrap();
    let upgrade = operation.upgrade().unwrap();
    let write = super::phases::advance(&view, &case.cluster, operation, upgrade, case.now.mono);
    assert_eq!(write, None);
}

#[test]
fn any_member_aborts_once_the_leader_is_gone_and_none_starts_before_that_is_read() {
    let standby = linked(upgrading(replica(), "b", UpgradePhase::Linking, |_| {}))
        .with_cluster(|c| c.leader = None);
    assert_eq!(
        written_phase(check(standby, "Hold", "Upgrading")),
        Some(UpgradePhase::Aborted)
    );
    let restarted = linked(upgrading(primary(), "a", UpgradePhase::Linking, |_| {}))
        .with_view(|v| v.cluster_operation = Default::default());
    assert_eq!(
        written_phase(check(restarted, "Hold", "Upgrading")),
        Some(UpgradePhase::Aborted)
    );
}

#[test]
fn the_kept_standby_runs_for_leader_only_to_revert() {
    let kept = |phase| {
        cleanly_stopped(upgrading(replica(), "b", phase, |it| {
            it.kept = Some("a".into())
        }))
        .with_view(|v| v.me.upgrade.archive_pending = Some(shutdown().system_id))
    };
    let leaderless = |phase| kept(phase).with_cluster(|c| c.leader = None);
    check(
        leaderless(UpgradePhase::Unconfirmed),
        "Hold",
        "KeptOnOldVersion",
    );
    check(kept(UpgradePhase::Reverting), "Hold", "Upgrading");
    check(leaderless(UpgradePhase::Reverting), "Acquire", "Upgrading");
    assert_eq!(
        written_phase(kept(UpgradePhase::Reverting).locked().decide().1),
        Some(UpgradePhase::Reverted)
    );
    check(kept(UpgradePhase::Confirming), "Start Upgrade", "Upgrading");
}

#[test]
fn a_member_that_missed_the_upgrade_is_reinitialized_unless_maintenance_mode_is_on() {
    let missed = || upgrading(replica(), "b", UpgradePhase::Done, |_| {}).stopped();
    let (mut view, now) = missed().build();
    view.dispatched(&decide(&view, now), now);
    assert_eq!(name_of(&decide(&view, now).role), "Start Clone");
    let paused = missed().with_view(|v| v.settings.pause = true);
    assert!(check(paused, "Hold", "Upgrading").update.is_none());
}

/// Replaces the `operation` key as an operator's next request does.
fn after_another_operation(case: Case) -> Case {
    case.with_cluster(|c| {
        for member in c.members.values_mut() {
            member.doc.runs_operations = true;
        }
        let request = OperationRequest::RollingRestart {
            pending_only: false,
        };
        let mut next = plan(c, &Settings::default(), &request, WallTime(1)).unwrap();
        if let Plan::Restart(restart) = &mut next.plan {
            restart.phase = RestartPhase::Done;
        }
        c.operation = Some(next);
    })
}

#[test]
fn later_operations_do_not_hide_that_a_member_missed_the_upgrade() {
    let missed = || {
        let case = upgrading(replica(), "b", UpgradePhase::Done, |_| {}).stopped();
        after_another_operation(after_another_operation(case))
    };
    let needs_clone = |case: Case| {
        let (view, now) = case.build();
        decide(&view, now).update == Some(crate::state::update::ViewUpdate::ReinitializationNeeded)
    };
    assert!(needs_clone(missed()));
    let other = SystemId(99);
    assert!(!needs_clone(missed().with_control(|c| c.system_id = other)));
    assert!(!needs_clone(
        missed().with_cluster(|c| c.initialize = Some(Initialize::Done(other)))
    ));
}

fn own_progress(case: Case) -> MemberProgress {
    let (view, now) = case.build();
    cluster_operation::progress(&view, now.mono).expect("a report")
}

#[test]
fn a_failed_start_of_the_new_version_is_reported() {
    let case = linked(upgrading(primary(), "a", UpgradePhase::Switching, |_| {}))
        .with_control(|c| c.system_id = NEW)
        .with_view(|v| v.me.upgrade.stage = Stage::Switched)
        .ended(
            Operation::StartPrimary,
            OperationEnd::Failed("could not load pg_hba.conf".into()),
        );
    for request in [
        OperationRequest::End(OperationKind::Upgrade, Ending::Abort),
        OperationRequest::End(OperationKind::Upgrade, Ending::Revert),
    ] {
        let refusal = plan(&case.cluster, &Settings::default(), &request, WallTime(1));
        assert!(
            refusal
                .unwrap_err()
                .to_string()
                .contains("continues automatically")
        );
    }
    assert!(
        own_progress(case).errors[0]
            .to_string()
            .starts_with("could not load pg_hba.conf")
    );
}

fn planned(mut case: Case, keep: Keep) -> Result<Upgrade> {
    for member in case.cluster.members.values_mut() {
        member.doc.runs_operations = true;
    }
    let request = OperationRequest::Upgrade {
        to: 18,
        keep,
        check_only: false,
        accepted: Default::default(),
    };
    let (view, _) = case.build();
    let operation = plan(
        view.cluster.get().unwrap(),
        &view.settings,
        &request,
        WallTime(1),
    )?;
    Ok(operation.upgrade().unwrap().clone())
}

fn tagged(case: Case, name: &str, change: impl FnOnce(&mut Tags)) -> Case {
    case.with_cluster(|c| change(&mut c.members.get_mut(&name.into()).unwrap().doc.tags))
}

#[test]
fn a_standby_that_the_cluster_needs_is_not_kept() {
    let refusal = |case| planned(case, Keep::Member("c".into())).unwrap_err();
    let cascading = || tagged(primary(), "b", |it| it.replicatefrom = Some("c".into()));
    assert!(
        refusal(cascading())
            .to_string()
            .contains("b replicates from it")
    );
    assert_eq!(
        planned(cascading(), Keep::Default).unwrap().kept,
        Some("b".into())
    );
    let strict = tagged(primary(), "b", |it| it.nosync = true)
        .with_view(|v| (v.settings.sync.mode, v.settings.sync.strict) = (SyncMode::On, true));
    assert!(
        refusal(strict)
            .to_string()
            .contains("synchronous_mode_strict")
    );
    let unpromotable = tagged(primary(), "c", |it| it.nofailover = true);
    assert!(
        refusal(unpromotable)
            .to_string()
            .contains("its tags forbid")
    );
}

/// The leader `a` in the phase `checking`, after every member has passed its check.
pub(crate) fn checked(change: impl FnOnce(&mut Upgrade)) -> Case {
    let case = upgrading(primary(), "a", UpgradePhase::Checking, |it| {
        (it.shutdown, it.converted) = (None, None);
        change(it);
    });
    let case = reporting(
        reporting(case, "b", Stage::Checked, &[]),
        "c",
        Stage::Checked,
        &[],
    );
    let sender = |name: &str| WalSender {
        application_name: name.into(),
        ..WalSender::default()
    };
    case.with_view(|v| (v.me.upgrade.id, v.me.upgrade.stage) = (ID, Stage::Checked))
        .with_view(|v| v.me.transactions = true)
        .with_server(|s| s.walsenders = vec![sender("b"), sender("c")])
        .with_cluster(|c| {
            for member in c.members.values_mut() {
                member.doc.replication_state = Some("streaming".into());
            }
        })
}

fn written_upgrade(case: Case) -> Option<Upgrade> {
    match operation_write(case.decide().1)? {
        DcsWrite::Operation(operation) => operation.upgrade().cloned(),
        _ => None,
    }
}

#[test]
fn the_users_synchronous_standby_names_limit_the_kept_standby() {
    let next = |names: &str, by_default, waited_for| {
        let case = checked(|it| {
            (it.standbys, it.kept) = (vec!["b".into()], Some("c".into()));
            (it.keeps_by_default, it.waited_for) = (by_default, waited_for);
        });
        written_upgrade(case.with_server(|s| s.sync.names = names.into())).unwrap()
    };
    assert_eq!(next("ANY 1 (*)", true, None).kept, Some("c".into()));
    assert_eq!(next("C", true, None).kept, Some("b".into()));
    assert_eq!(next("ANY 2 (*)", true, None).kept, None);
    let refusal = |names| next(names, false, next(names, false, None).waited_for).errors;
    assert!(
        refusal("ANY 2 (*)")[0]
            .to_string()
            .starts_with("cannot keep c")
    );
    assert!(refusal("barman")[0].to_string().contains("not a member"));
}

#[test]
fn the_commit_needs_the_standbys_of_the_users_synchronous_standby_names() {
    let case = linked(upgrading(primary(), "a", UpgradePhase::Linking, |it| {
        it.waited_for = Some(WaitedFor {
            number: 1,
            members: vec!["c".into()],
        });
    }));
    let case = reporting(
        reporting(case, "b", Stage::Linked, &[]),
        "c",
        Stage::Stopped,
        &["no space"],
    );
    assert_eq!(written_phase(case.decide().1), Some(UpgradePhase::Aborted));
}

#[test]
fn clients_are_paused_only_after_every_standby_has_proved_that_it_replays() {
    let first = written_upgrade(checked(|_| {})).unwrap();
    assert_eq!(
        (first.phase, first.position.is_some()),
        (UpgradePhase::Checking, true)
    );
    let phase_after = |seconds, is_ready| {
        let case = checked(|it| it.position = first.position).with_cluster(|c| {
            let member = c.members.get_mut(&"c".into()).unwrap();
            member.doc.operation.as_mut().unwrap().is_ready = is_ready;
        });
        let operation = case.cluster.operation.clone();
        let since = case
            .now
            .mono
            .minus(core::time::Duration::from_secs(seconds));
        let case = case.with_view(|v| {
            v.cluster_operation
                .operation_read(operation.as_ref(), since)
        });
        written_phase(case.decide().1)
    };
    assert_eq!(phase_after(0, Some(true)), Some(UpgradePhase::Stopping));
    assert_eq!(phase_after(0, None), Some(UpgradePhase::Stopping));
    assert_eq!(phase_after(0, Some(false)), None);
    assert_eq!(phase_after(45, Some(false)), Some(UpgradePhase::Aborted));

    let is_ready = |replayed, is_paused| {
        let case = upgrading(replica(), "b", UpgradePhase::Checking, |it| {
            it.position = Some(Lsn(500))
        });
        let (operation, since) = (case.cluster.operation.clone(), Instant::default());
        let case = case
            .with_view(|v| {
                v.cluster_operation
                    .operation_read(operation.as_ref(), since)
            })
            .with_server(|s| (s.replayed, s.replay_paused) = (Lsn(replayed), is_paused));
        own_progress(case).is_ready.unwrap()
    };
    assert!(is_ready(500, false) && !is_ready(499, false) && !is_ready(500, true));
}

#[test]
fn an_older_release_is_an_obstacle_only_with_a_wal_archive() {
    let result = |uses_archive| {
        let case = checked(|it| it.position = Some(Lsn(1))).with_cluster(|c| {
            let member = c.members.get_mut(&"c".into()).unwrap();
            member.doc.operation.as_mut().unwrap().is_ready = None;
        });
        written_upgrade(case.with_view(|v| v.me.upgrade.uses_archive = uses_archive)).unwrap()
    };
    assert!(
        result(true).errors[0]
            .to_string()
            .starts_with("c runs an older release")
    );
    assert_eq!(result(false).phase, UpgradePhase::Stopping);
}

#[test]
fn a_member_that_is_down_is_an_obstacle_only_with_a_wal_archive() {
    let result = |uses_archive| {
        let case = checked(|it| it.position = Some(Lsn(1)))
            .with_cluster(|c| c.status.retain_slots = vec!["d".into()]);
        written_upgrade(case.with_view(|v| v.me.upgrade.uses_archive = uses_archive)).unwrap()
    };
    assert!(
        result(true).errors[0]
            .to_string()
            .contains("slot d is down")
    );
    assert_eq!(result(false).phase, UpgradePhase::Stopping);
}

#[test]
fn the_check_names_the_members_of_each_note_and_those_that_are_down() {
    let note = || vec!["indexes must be rebuilt".into()];
    let case = checked(|it| it.position = Some(Lsn(1)))
        .with_view(|v| v.me.upgrade.notes = note())
        .with_cluster(|c| {
            c.status.retain_slots = vec!["b".into(), "d".into()];
            let member = c.members.get_mut(&"c".into()).unwrap();
            member.doc.operation.as_mut().unwrap().notes = note();
        });
    let notes = written_upgrade(case).unwrap().notes;
    assert_eq!(notes.len(), 2, "{notes:?}");
    assert_eq!(notes[0].to_string(), "a, c: indexes must be rebuilt");
    assert!(notes[1].to_string().contains("slot d is down"));
}

#[test]
fn the_old_version_never_starts_with_the_archive_after_the_commit() {
    let suspends = |case: Case| {
        matches!(
            case.decide().1.role,
            crate::Action::Start {
                operation: Operation::Upgrade(UpgradeStep::SuspendArchive { .. }),
                ..
            }
        )
    };
    let kept = upgrading(replica(), "b", UpgradePhase::Reverting, |it| {
        it.kept = Some("a".into())
    });
    assert!(suspends(
        cleanly_stopped(kept).with_cluster(|c| c.leader = None)
    ));
    let late = || upgrading(replica(), "b", UpgradePhase::Finishing, |_| {}).stopped();
    assert!(suspends(late()));
    assert!(suspends(linked(upgrading(
        replica(),
        "b",
        UpgradePhase::Reverted,
        |_| {}
    ))));
    let suspended = late().with_view(|v| v.me.upgrade.archive_pending = Some(shutdown().system_id));
    check(suspended, "Start StartReplica", "Upgrading");
}

#[test]
fn a_suspended_archive_is_prepared_after_a_revert_or_a_clone() {
    let task = |case: Case| {
        let (view, now) = case
            .with_view(|v| {
                (v.me.upgrade.id, v.me.upgrade.archive_pending) = (ID, Some(shutdown().system_id))
            })
            .build();
        cluster_operation::due(&view, now.mono).tasks.pop()
    };
    let finish = |is_primary| Some(OperationTask::Upgrade(UpgradeTask::Finish { is_primary }));
    assert_eq!(task(primary()), finish(true));
    assert_eq!(task(replica()), finish(false));
    assert_eq!(task(replica().locked()), None, "it is about to be promoted");
    assert_eq!(task(replica().stopped()), None);
}

/// The task of a member that has restored a backup of an upgraded cluster.
fn task_after_restore(case: Case) -> Option<OperationTask> {
    let (view, now) = case.build();
    task_of_restored_view(view, now.mono)
}

fn task_of_restored_view(mut view: View, now: Instant) -> Option<OperationTask> {
    view.me.upgrade = UpgradeRecord {
        id: ID,
        stage: Stage::Checked,
        archive_pending: Some(control().system_id),
        ..UpgradeRecord::default()
    };
    cluster_operation::due(&view, now).tasks.pop()
}

#[test]
fn a_restored_backup_prepares_its_archive_without_the_dcs_keys() {
    let unregistered = || replica().unlocked().with_cluster(|c| c.initialize = None);
    let finish = OperationTask::Upgrade(UpgradeTask::Finish { is_primary: false });
    assert_eq!(task_after_restore(unregistered()), Some(finish));
    assert_eq!(task_after_restore(unregistered().stopped()), None);
}

#[test]
fn the_archive_stays_suspended_until_the_data_directory_is_known_to_be_replaced() {
    let with_data = |data| {
        let mut case = replica().unlocked().stopped();
        case.postgres.data = data;
        case.with_cluster(|c| c.initialize = None)
    };
    let (mut unobserved, now) = with_data(DataDirectory::Empty).build();
    unobserved.postgres = Seen::Never;
    assert_eq!(task_of_restored_view(unobserved, now.mono), None);
    let unusable = DataDirectory::Unusable("permission denied".into());
    assert_eq!(task_after_restore(with_data(unusable)), None);

    let other = DataDirectory::Present(ControlData {
        system_id: NEW,
        ..control()
    });
    for replaced in [DataDirectory::Empty, other] {
        let discard = OperationTask::Upgrade(UpgradeTask::Discard);
        assert_eq!(task_after_restore(with_data(replaced)), Some(discard));
    }
}

#[test]
fn the_archive_stays_suspended_while_a_bootstrap_is_registered() {
    let claimed = Initialize::InProgress { lease: Some(LEASE) };
    let case = primary()
        .stopped()
        .with_cluster(|c| c.initialize = Some(claimed));
    assert_eq!(task_after_restore(case), None);
}

#[test]
fn the_archive_is_prepared_while_a_standby_waits_for_its_wal() {
    let during = |operation, server| {
        let case = replica().unlocked().server(server).with_view(|v| {
            v.operation = Some(crate::state::view::RunningOperation {
                id: OperationId(1),
                operation,
                since: v.began,
                cancelled: false,
            })
        });
        task_after_restore(case)
    };
    let start = || Operation::StartReplica { upstream: None };
    let finish = OperationTask::Upgrade(UpgradeTask::Finish { is_primary: false });
    assert_eq!(during(start(), Server::Starting), Some(finish));
    assert_eq!(during(start(), Server::Stopped), None);
    assert_eq!(during(Operation::Restore, Server::Starting), None);
}
