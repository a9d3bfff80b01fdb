//! One test per row of the table. Each is a sequence of reports and the resulting callbacks.

use super::*;
use Role::{Demoted, Primary, Promoted, Replica, StandbyLeader, Uninitialized};
use ServerPhase::{
    Crashed, CreatingReplica, InitializingNewCluster, RestartFailed, Restarting, Running, Starting,
    Stopped, Stopping,
};

fn up(role: Role, phase: ServerPhase, started: &str) -> ServerReport {
    let server = ServerSeen::Up {
        started: started.to_owned(),
    };
    ServerReport {
        timeline: Some(Timeline(1)),
        ..not_up(role, phase, server)
    }
}

fn not_up(role: Role, phase: ServerPhase, server: ServerSeen) -> ServerReport {
    ServerReport {
        role,
        phase,
        server,
        timeline: None,
        is_fast_shutdown: false,
        hands_over: false,
    }
}

/// Marks the report as a fast shutdown by the agent.
fn fast_shutdown(report: ServerReport) -> ServerReport {
    ServerReport {
        is_fast_shutdown: true,
        ..report
    }
}

fn down(role: Role, phase: ServerPhase) -> ServerReport {
    not_up(role, phase, ServerSeen::Down)
}

fn nothing() -> ServerReport {
    not_up(Uninitialized, Stopped, ServerSeen::Unknown)
}

/// The callbacks as the scripts see them.
fn calls(reports: impl IntoIterator<Item = ServerReport>) -> Vec<String> {
    calls_after(Seen::default(), reports)
}

fn calls_after(mut seen: Seen, reports: impl IntoIterator<Item = ServerReport>) -> Vec<String> {
    let mut calls = Vec::new();
    for report in reports {
        let next = seen.then(&report);
        calls.extend(
            transitions(&seen, &next)
                .into_iter()
                .map(|e| format!("{} {}", e.action.as_str(), e.role.as_str())),
        );
        seen = next;
    }
    calls
}

#[test]
fn a_new_cluster_calls_nothing_before_its_server_serves() {
    let reports = [
        nothing(),
        down(Uninitialized, InitializingNewCluster),
        up(Replica, InitializingNewCluster, "0"),
        down(Primary, Starting),
        up(Primary, Starting, "1"),
        up(Primary, Running, "1"),
    ];
    assert_eq!(calls(reports), ["on_start primary"]);
    let clone = [
        nothing(),
        down(Uninitialized, CreatingReplica),
        down(Replica, Starting),
        up(Replica, Running, "1"),
    ];
    assert_eq!(calls(clone), ["on_start replica"]);
}

#[test]
fn a_server_found_running_is_reported_once() {
    let reports = [
        nothing(),
        up(Primary, Running, "1"),
        up(Primary, Running, "1"),
    ];
    assert_eq!(calls(reports), ["on_start primary"]);
    let hiccup = not_up(Primary, Starting, ServerSeen::Between);
    assert_eq!(
        calls([up(Primary, Running, "1"), hiccup, up(Primary, Running, "1")]),
        ["on_start primary"]
    );
}

#[test]
fn a_stopped_data_directory_calls_nothing() {
    assert_eq!(
        calls([nothing(), down(Demoted, Stopped), down(Replica, Starting)]),
        [""; 0]
    );
}

#[test]
fn a_promotion_is_reported_when_the_server_is_writable() {
    let before = [up(Replica, Running, "1"), up(Promoted, Running, "1")];
    assert_eq!(calls(before.clone()), ["on_start replica"]);
    let reports = before
        .into_iter()
        .chain([up(Primary, Running, "1"), up(Primary, Running, "1")]);
    assert_eq!(
        calls(reports),
        ["on_start replica", "on_role_change primary"]
    );
    assert_eq!(calls([up(Promoted, Running, "1")]), ["on_start replica"]);
}

#[test]
fn a_standby_leader_role_change_is_reported_while_running() {
    let reports = [Replica, StandbyLeader, Replica].map(|role| up(role, Running, "1"));
    assert_eq!(
        calls(reports),
        [
            "on_start replica",
            "on_role_change standby_leader",
            "on_role_change replica"
        ]
    );
}

#[test]
fn a_demotion_is_a_stop_and_a_change_of_role_but_no_start() {
    let reports = [
        up(Primary, Running, "1"),
        fast_shutdown(up(Primary, Stopping, "1")),
        fast_shutdown(not_up(Primary, Stopping, ServerSeen::Stopping)),
        fast_shutdown(down(Primary, Stopping)),
        down(Demoted, Stopped),
        down(Replica, Starting),
        up(Replica, Running, "2"),
    ];
    assert_eq!(
        calls(reports.clone()),
        [
            "on_start primary",
            "on_stop primary",
            "on_role_change replica"
        ]
    );
    let switchover = reports.map(|report| ServerReport {
        hands_over: report.is_fast_shutdown,
        ..report
    });
    assert_eq!(
        calls(switchover),
        [
            "on_start primary",
            "on_stop demoted",
            "on_role_change replica"
        ]
    );
}

#[test]
fn a_primary_that_exits_otherwise_and_loses_leadership_is_reported_as_demoted_once() {
    let begun = || [up(Primary, Running, "1")].into_iter();
    let back = || {
        [
            down(Demoted, Stopped),
            down(Replica, Starting),
            up(Replica, Running, "2"),
        ]
    };
    let wanted = [
        "on_start primary",
        "on_role_change demoted",
        "on_role_change replica",
    ];
    let fenced = [up(Primary, Stopping, "1"), down(Demoted, Stopping)];
    assert_eq!(calls(begun().chain(fenced).chain(back())), wanted);
    let killed = [
        not_up(Primary, Stopping, ServerSeen::Orphaned),
        down(Primary, Crashed),
    ];
    assert_eq!(calls(begun().chain(killed).chain(back())), wanted);
    let manual = [
        not_up(Primary, Stopping, ServerSeen::Stopping),
        down(Primary, Stopped),
    ];
    assert_eq!(calls(begun().chain(manual.clone()).chain(back())), wanted);
    assert_eq!(
        calls(begun().chain([up(Replica, Running, "2")])),
        wanted,
        "the stop was not observed"
    );
    // The node remains the leader, so scripts see another start.
    let again = [down(Primary, Starting), up(Primary, Running, "2")];
    assert_eq!(
        calls(begun().chain(manual).chain(again)),
        ["on_start primary", "on_start primary"]
    );
}

#[test]
fn a_restarted_agent_reports_the_demotion_that_its_predecessor_missed() {
    let wanted = ["on_role_change demoted", "on_start replica"];
    let found = [
        nothing(),
        down(Demoted, Stopped),
        down(Replica, Starting),
        up(Replica, Running, "2"),
    ];
    assert_eq!(calls_after(Seen::after_primary(), found), wanted);
    assert_eq!(
        calls_after(
            Seen::after_primary(),
            [nothing(), up(Replica, Running, "2")]
        ),
        wanted
    );
    assert_eq!(
        calls_after(
            Seen::after_primary(),
            [nothing(), up(Primary, Running, "1")]
        ),
        ["on_start primary"]
    );
}

#[test]
fn a_clean_stop_is_reported_regardless_of_its_origin() {
    let by_agent = [
        up(Replica, Running, "1"),
        up(Replica, Stopping, "1"),
        down(Replica, Stopping),
    ];
    assert_eq!(calls(by_agent), ["on_start replica", "on_stop replica"]);
    let stopping = not_up(Replica, Stopping, ServerSeen::Stopping);
    let manual = [
        up(Replica, Running, "1"),
        stopping,
        down(Replica, Starting),
        up(Replica, Running, "2"),
    ];
    assert_eq!(
        calls(manual),
        ["on_start replica", "on_stop replica", "on_start replica"]
    );
    let given_up = [
        up(Primary, Running, "1"),
        up(Primary, Stopping, "1"),
        up(Primary, Running, "1"),
    ];
    assert_eq!(calls(given_up), ["on_start primary"]);
}

#[test]
fn a_restart_is_reported_as_a_restart() {
    let begun = [
        up(Primary, Running, "1"),
        up(Primary, Restarting, "1"),
        down(Primary, Restarting),
    ];
    let came_back = [up(Primary, Restarting, "2"), up(Primary, Running, "2")];
    let reports = begun.clone().into_iter().chain(came_back);
    assert_eq!(calls(reports), ["on_start primary", "on_restart primary"]);
    let slowly = [
        down(Primary, Starting),
        not_up(Primary, Starting, ServerSeen::Between),
        up(Primary, Running, "2"),
    ];
    assert_eq!(
        calls(begun.clone().into_iter().chain(slowly)),
        ["on_start primary", "on_restart primary"]
    );
    let failed = begun
        .clone()
        .into_iter()
        .chain([down(Primary, RestartFailed), down(Demoted, RestartFailed)]);
    assert_eq!(
        calls(failed),
        ["on_start primary", "on_role_change demoted"]
    );
    let as_another = begun.into_iter().chain([up(Replica, Running, "2")]);
    assert_eq!(
        calls(as_another),
        [
            "on_start primary",
            "on_role_change demoted",
            "on_role_change replica"
        ]
    );
}

#[test]
fn a_restart_without_observed_downtime_is_reported() {
    let reports = [
        up(Replica, Running, "1"),
        up(Replica, Restarting, "1"),
        up(Replica, Running, "2"),
    ];
    assert_eq!(calls(reports), ["on_start replica", "on_restart replica"]);
}

#[test]
fn recovery_from_a_crash_is_reported_as_a_start() {
    let crashed = [
        up(Primary, Running, "1"),
        down(Primary, Starting),
        up(Primary, Running, "2"),
    ];
    assert_eq!(calls(crashed), ["on_start primary", "on_start primary"]);
    let with_orphans = [
        up(Primary, Running, "1"),
        not_up(Primary, Stopping, ServerSeen::Orphaned),
        down(Primary, Stopping),
        down(Primary, Starting),
        up(Primary, Running, "2"),
    ];
    assert_eq!(
        calls(with_orphans),
        ["on_start primary", "on_start primary"]
    );
}

#[test]
fn a_crashed_primary_that_cannot_start_is_reported_as_demoted() {
    let reports = [
        up(Primary, Running, "1"),
        down(Primary, Crashed),
        down(Primary, Starting),
        down(Primary, ServerPhase::StartFailed),
        down(Demoted, ServerPhase::StartFailed),
        down(Demoted, Stopped),
    ];
    assert_eq!(
        calls(reports.clone()),
        ["on_start primary", "on_role_change demoted"]
    );
    let back = reports
        .clone()
        .into_iter()
        .chain([up(Replica, Running, "2")]);
    assert_eq!(
        calls(back),
        [
            "on_start primary",
            "on_role_change demoted",
            "on_role_change replica"
        ]
    );
    let won_again = reports.into_iter().chain([up(Primary, Running, "2")]);
    assert_eq!(
        calls(won_again),
        [
            "on_start primary",
            "on_role_change demoted",
            "on_role_change primary"
        ]
    );
}

#[test]
fn a_crashed_replica_is_not_reported_until_it_is_back() {
    let reports = [
        up(Replica, Running, "1"),
        down(Replica, Crashed),
        down(Replica, Starting),
    ];
    assert_eq!(calls(reports), ["on_start replica"]);
}

#[test]
fn reinitialization_is_a_stop_and_a_start() {
    let reports = [
        up(Replica, Running, "1"),
        up(Replica, Stopping, "1"),
        down(Replica, Stopping),
        down(Uninitialized, CreatingReplica),
        down(Replica, Starting),
        up(Replica, Running, "2"),
    ];
    assert_eq!(
        calls(reports),
        ["on_start replica", "on_stop replica", "on_start replica"]
    );
}

#[test]
fn an_event_has_the_previous_role_and_the_timeline() {
    let before = Seen::default().then(&up(Replica, Running, "1"));
    let promoted = ServerReport {
        timeline: Some(Timeline(2)),
        ..up(Primary, Running, "1")
    };
    let events = transitions(&before, &before.then(&promoted));
    let [
        Event {
            previous: Some(Replica),
            timeline: Some(Timeline(2)),
            role: Primary,
            ..
        },
    ] = events[..]
    else {
        panic!("{events:?}")
    };
}
