//! A step is bounded by its lack of progress.

use super::rolling_restart::tests::restarting;
use super::testing::{operation_write, reporting};
use super::upgrade::tests::{checked, linked, shutdown, upgrading};
use crate::testing::*;
use crate::{Observation, View};
use core::time::Duration;
use pgherd_types::*;

/// Longer than every limit on a step.
const HOUR_S: u64 = 3600;

/// Reads the keys and observes PostgreSQL every 10 s, after `change` has seen the elapsed seconds.
pub(super) fn after(seconds: u64, mut case: Case, change: impl Fn(&mut Case, u64)) -> (View, Now) {
    let (mut view, began) = (case.view.clone(), case.now.mono);
    for elapsed in (0..=seconds).step_by(10) {
        case.now.mono = began + Duration::from_secs(elapsed);
        case.postgres.observed_at = case.now.mono;
        change(&mut case, elapsed);
        let renewed = Observation::LeaseRenewed {
            grant: LeaseGrant {
                sent_at: case.now.mono,
                ..view.lease.current.unwrap()
            },
            leader_proven: view.key_is_ours(),
        };
        view.apply(renewed, case.now);
        view.read(case.cluster.clone().into(), case.now);
        view.apply(
            Observation::Postgres(case.postgres.clone().into()),
            case.now,
        );
    }
    (view, case.now)
}

/// Whether the leader ends the step after an hour in which `b` has advanced for `advances_s`.
fn is_ended(case: Case, advances_s: u64) -> bool {
    let case = reporting(case, "b", Stage::Waiting, &[]);
    let (view, now) = after(HOUR_S, case, |case, elapsed| {
        let member = case.cluster.members.get_mut(&"b".into()).unwrap();
        member.doc.operation.as_mut().unwrap().advanced_s = Some(elapsed.min(advances_s));
    });
    assert!(view.leads(now.mono));
    operation_write(crate::decide(&view, now)).is_some()
}

#[test]
fn the_leader_waits_for_a_restart_that_advances() {
    let leader = || restarting(primary(), "b");
    assert!(!is_ended(leader(), HOUR_S));
    assert!(!is_ended(leader(), HOUR_S - 590));
    assert!(is_ended(leader(), HOUR_S - 600));
}

#[test]
fn the_leader_waits_for_a_link_that_advances() {
    let leader = || linked(upgrading(primary(), "a", UpgradePhase::Linking, |_| {}));
    assert!(!is_ended(leader(), HOUR_S));
    assert!(is_ended(leader(), HOUR_S - 60));
}

#[test]
fn the_leader_waits_for_the_check_of_a_standby_while_it_runs() {
    assert!(!is_ended(checked(|_| {}), HOUR_S));
    assert!(is_ended(checked(|_| {}), HOUR_S - 600));

    let advanced_s = |task| {
        let standby = upgrading(replica(), "b", UpgradePhase::Checking, |_| {});
        let standby = standby.with_view(|view| view.cluster_operation.task = task);
        published(after(60, standby, |_, _| {})).advanced_s
    };
    let check = UpgradeTask::Check {
        id: 1,
        to: 18,
        is_leader: false,
        accepted: Default::default(),
        source: None,
    };
    assert_eq!(advanced_s(Some(check)), Some(60));
    assert_eq!(advanced_s(None), None);
}

fn replay(case: &mut Case, position: u64) {
    if let Server::Running(standby) = &mut case.postgres.server {
        standby.replayed = Lsn(position);
    }
}

fn published((view, now): (View, Now)) -> MemberProgress {
    super::progress(&view, now.mono).unwrap()
}

#[test]
fn replay_is_progress_only_up_to_the_awaited_position() {
    let case = restarting(replica(), "a").with_cluster(|cluster| {
        if let Plan::Restart(restart) = &mut cluster.operation.as_mut().unwrap().plan {
            restart.position = Lsn(100);
        }
    });
    assert_eq!(published(after(200, case, replay)).advanced_s, Some(100));
}

#[test]
fn the_work_of_a_starting_server_is_progress_and_that_of_an_unresponsive_one_is_not() {
    let advanced_s = |server: Server| {
        let observed = after(60, restarting(replica(), "a"), |case, elapsed| {
            if elapsed > 0 {
                (case.postgres.server, case.postgres.active_at) =
                    (server.clone(), Some(case.now.mono));
            }
        });
        published(observed).advanced_s
    };
    assert_eq!(advanced_s(Server::Starting), Some(60));
    assert_eq!(advanced_s(Server::Unresponsive("timeout".into())), None);
}

#[test]
fn a_standby_misses_the_shutdown_checkpoint_only_if_its_replay_stalls() {
    let has_missed = |advances_s: u64| {
        let standby = upgrading(replica(), "b", UpgradePhase::Linking, |_| {});
        let observed = after(120, standby, |case, elapsed| {
            replay(case, shutdown().lsn.0 - 200 + elapsed.min(advances_s));
        });
        !published(observed).errors.is_empty()
    };
    assert!(!has_missed(100));
    assert!(has_missed(90));
}

#[test]
fn the_leader_waits_for_the_checkpoint_of_a_member() {
    let (view, now) = after(HOUR_S, restarting(primary(), "b"), |case, elapsed_s| {
        let member = case.cluster.members.get_mut(&"b".into()).unwrap();
        member.doc.checkpoint = Some(CheckpointProgress {
            elapsed_s,
            ..CheckpointProgress::default()
        });
    });
    assert!(view.leads(now.mono));
    assert!(operation_write(crate::decide(&view, now)).is_none());
}
