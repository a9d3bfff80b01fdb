use crate::state::leadership::Handover;
use crate::state::view::RunningOperation;
use crate::testing::*;
use pgherd_types::{Instant, Lsn, Operation, OperationId, Server, Timeline};

fn with_successor(case: Case) -> Case {
    case.peers(vec![("b", responded(1000)), ("c", silent())])
}

fn alone(case: Case) -> Case {
    case.peers(vec![("b", silent()), ("c", silent())])
}

fn active(mut case: Case) -> Case {
    case.postgres.active_at = Some(Instant::from_millis(59_000));
    case
}

fn hung() -> Case {
    primary().server(Server::Unresponsive("timeout".into()))
}

fn broken(case: Case) -> Case {
    case.with_server(|s| s.is_broken = true).refusing()
}

#[test]
fn a_hung_primary_without_a_successor_is_restarted_unless_it_is_busy() {
    check(alone(hung().since(30_001)), "Hold", "Unresponsive");
    let overdue = || hung().since(30_000);
    check(alone(overdue()), "Stop Immediate", "RestartingStalled");
    check(alone(active(overdue())), "Hold", "Unresponsive");
    check(
        with_successor(overdue()),
        "Stop Immediate",
        "UnresponsiveMakesRoom",
    );
}

#[test]
fn a_hung_primary_with_active_sessions_is_shut_down_cleanly() {
    let case = with_successor(active(hung().since(30_000)));
    check(case, "Stop Fast", "UnresponsiveMakesRoom");
}

#[test]
fn if_that_shutdown_is_killed_the_lag_is_measured_against_the_end_of_the_wal() {
    let killed = |wal_end: Option<u64>| {
        with_successor(primary().stopped())
            .ended(Operation::FAST_STOP, pgherd_types::OperationEnd::Done)
            .with_view(|view| view.leadership.begin_handover(Handover::Unresponsive))
            .with_control(|control| {
                control.state = pgherd_types::postgres::ControlState::InProduction;
                control.wal_end = wal_end.map(Lsn);
            })
    };
    check(killed(None), "Hold", "VerifyingWal");
    check(
        killed(Some(54 << 20)),
        "Start StartPrimary",
        "HandoverGivenUp",
    );
    let release = check(killed(Some(5000)), "Release", "StoppedToFailOver").role;
    assert!(matches!(release, crate::Action::Release(Some(status)) if status.optime == Lsn(5000)));
}

#[test]
fn a_recovery_continues_while_it_makes_progress() {
    let starting = || primary().server(Server::Starting).since(30_000);
    check(with_successor(active(starting())), "Hold", "StartingUntil");
    check(
        with_successor(starting()),
        "Stop Immediate",
        "SteppingDownStalled",
    );
    check(alone(starting()), "Stop Immediate", "RestartingStalled");
}

#[test]
fn a_promotion_continues_while_it_makes_progress() {
    let promoting = || {
        let running = RunningOperation {
            id: OperationId(2),
            operation: Operation::Promote {
                timeline: Timeline(2),
                min_lsn: Lsn(1000),
                switches_wal: false,
                has_all_wal: false,
            },
            since: Instant::from_millis(30_000),
            cancelled: false,
        };
        replica()
            .locked()
            .with_view(|v| v.operation = Some(running))
    };
    check(active(promoting()), "Hold", "OperationInProgress");
    check(with_successor(promoting()), "Cancel", "SteppingDownStalled");
    check(alone(promoting()), "Cancel", "RestartingStalled");
}

#[test]
fn a_smart_shutdown_is_completed() {
    let stopping = with_successor(primary().server(Server::Stopping));
    check(
        with_request(stopping, None, Some("b")),
        "Hold",
        "StillStopping",
    );
    check(
        primary().server(Server::Stopping).since(30_000),
        "Stop Fast",
        "RestartingStalled",
    );
}

#[test]
fn a_broken_server_is_restarted_once() {
    check(primary().refusing().since(0), "Hold", "LeaderWithLock");
    check(broken(primary()).since(30_001), "Hold", "LeaderWithLock");
    for case in [primary(), replica()] {
        check(broken(case).since(30_000), "Stop Fast", "RestartingStalled");
    }
    let again = || {
        let restarted = broken(primary()).since(0).stopped().since(1);
        broken(restarted.running(server(false))).since(2)
    };
    check(alone(again()), "Hold", "LeaderWithLock");
    check(with_successor(again()), "Stop Fast", "SteppingDownStalled");
}

#[test]
fn a_leader_that_does_not_serve_obeys_a_manual_failover_at_once() {
    let lagging =
        |case: Case| with_successor(case).with_cluster(|c| c.status.optime = Lsn(50 << 20));
    let request = |leader, to| with_request(lagging(hung().since(59_000)), leader, Some(to));
    check(request(None, "b"), "Stop Immediate", "HandingOver");
    check(
        request(None, "b")
            .stopped()
            .with_view(|v| v.leadership.begin_abort()),
        "Release",
        "HandingOver",
    );
    check(request(None, "c"), "Hold", "Unresponsive");
    check(request(Some("a"), "b"), "Hold", "Unresponsive");
}

#[test]
fn a_manual_failover_first_checks_whether_the_primary_hangs() {
    let mut case = with_request(with_successor(primary()), None, Some("b"));
    case.postgres.observed_at = Instant::from_millis(59_000);
    assert!(check(case, "Hold", "LookingForSuccessor").upkeep.observe);
    let found_later = with_request(with_successor(hung().since(60_001)), None, Some("b"));
    check(found_later, "Stop Immediate", "HandingOver");
}

#[test]
fn maintenance_mode_suspends_the_deadline_but_not_a_manual_failover() {
    let paused = || with_successor(hung().since(0)).with_view(|v| v.settings.pause = true);
    check(paused(), "Hold", "Paused");
    check(
        with_request(paused(), None, Some("b")),
        "Stop Immediate",
        "HandingOver",
    );
}
