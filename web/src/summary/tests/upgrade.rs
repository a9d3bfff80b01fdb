//! The summary and the metrics during a major upgrade.

use super::*;
use pgherd_types::UpgradePhase::{self, *};
use pgherd_types::{ClusterOperation, MemberProgress, Plan, Stage, Upgrade};

/// pg2 is kept on the old version, and has stopped.
fn upgrading(phase: UpgradePhase) -> Case {
    let mut case = Case::new().synchronous(SyncMode::On, 0, &["pg3"]);
    case.cluster().operation = Some(ClusterOperation {
        lineage: None,
        restored: None,
        id: 7,
        plan: Plan::Upgrade(Upgrade {
            phase,
            from: 15,
            to: 18,
            leader: "pg1".into(),
            standbys: vec!["pg3".into()],
            kept: Some("pg2".into()),
            estimate_ms: Some(200_000),
            ..Upgrade::default()
        }),
        revision: None,
    });
    case.reports("pg2", json!({"state": "stopped"}))
}

fn paused(phase: UpgradePhase) -> Case {
    let stopped = || json!({"state": "stopped"});
    upgrading(phase)
        .reports("pg1", stopped())
        .reports("pg3", stopped())
}

fn aged(mut case: Case, minutes: u64) -> Summary {
    case.phase_age = Some(Duration::from_secs(minutes * 60));
    case.summary()
}

#[test]
fn the_pause_and_the_kept_standby_are_no_problems() {
    let mut leaderless = paused(Reverting);
    leaderless.cluster().leader = None;
    let pauses = [Stopping, Converting, Linking, Switching, Reverting].map(paused);
    let others = [Finishing, Unconfirmed, Confirming].map(upgrading);
    for case in pauses.into_iter().chain(others).chain([leaderless]) {
        let summary = aged(case, 1);
        assert_eq!(
            (summary.level, ids(&summary)),
            (Level::Ok, vec![]),
            "{summary:?}"
        );
        assert_eq!(
            summary.operation.unwrap().upgrade.unwrap().json()["kept"],
            "pg2"
        );
    }
    assert_eq!(
        paused(Converting).summary().health.text.to_string(),
        "major upgrade to PostgreSQL 18: converting; writes are paused"
    );
}

#[test]
fn failures_during_an_upgrade_remain_visible() {
    let stopped = || json!({"state": "stopped"});
    let mut cannot_start = paused(Switching);
    let leader = cannot_start.cluster().members.get_mut(&"pg1".into());
    leader.unwrap().doc.state = "start failed".into();
    for (summary, level, id) in [
        (
            paused(Converting).unreachable("pg1").summary(),
            Critical,
            "unreachable",
        ),
        (cannot_start.summary(), Critical, "not_running"),
        (
            upgrading(Unconfirmed).reports("pg1", stopped()).summary(),
            Critical,
            "not_running",
        ),
        (
            upgrading(Unconfirmed).reports("pg3", stopped()).summary(),
            Warning,
            "not_running",
        ),
        (
            upgrading(Unconfirmed).unreachable("pg2").summary(),
            Warning,
            "unreachable",
        ),
        (upgrading(Checking).summary(), Warning, "not_running"),
        (upgrading(Done).summary(), Warning, "not_running"),
        (aged(paused(Switching), 6), Critical, "upgrade_stalled"),
        (aged(paused(Converting), 17), Critical, "upgrade_stalled"),
        (
            aged(upgrading(Unconfirmed), 25 * 60),
            Warning,
            "upgrade_unconfirmed",
        ),
    ] {
        assert_eq!(
            (summary.level, ids(&summary)),
            (level, vec![id]),
            "{summary:?}"
        );
    }
    assert_eq!(aged(paused(Converting), 16).level, Level::Ok);
}

#[test]
fn a_failing_script_is_a_warning_and_a_metric() {
    let mut case = upgrading(Finishing);
    let leader = case.cluster().members.get_mut(&"pg1".into());
    leader.unwrap().doc.operation = Some(MemberProgress {
        id: 7,
        stage: Stage::Switched,
        errors: vec!["the after_upgrade script exited with 1".into()],
        ..MemberProgress::default()
    });
    let summary = case.summary();
    assert_eq!(
        (summary.level, ids(&summary)),
        (Warning, vec!["upgrade_failing"])
    );

    let mut series = |name: &str| {
        case.status.name = name.into();
        let text = crate::metrics::text(&case.status, None, None, NOW).unwrap();
        let common = format!("scope=\"{}\",name=\"{name}\"", case.status.scope);
        let lines = text
            .lines()
            .filter_map(|it| it.strip_prefix("pgherd_upgrade_"));
        lines
            .map(|it| it.replace(&common, ""))
            .collect::<Vec<_>>()
            .join("; ")
    };
    assert_eq!(
        series("pg1"),
        r#"phase{,phase="finishing"} 1; planned_stop{} 0; errors{} 1; kept_slot{,slot="pg2"} 1"#
    );
    assert!(series("pg2").contains("planned_stop{} 1; errors{} 0"));
}

#[test]
fn the_age_of_a_phase_comes_from_its_event() {
    let feed = EventFeed::default();
    let event = json!({"time": "1970-01-01T00:00:10.000Z", "data": {"id": 7, "phase": "linking"}});
    feed.push(Event {
        id: EventId { term: 1, seq: 1 },
        kind: "pgherd.upgrade.phase".into(),
        text: event.to_string(),
    });
    let age = |phase| {
        crate::summary::cluster_operation::phase_age(
            &feed,
            paused(phase).cluster(),
            WallTime(70_000),
        )
    };
    assert_eq!(
        (age(Linking), age(Switching)),
        (Some(Duration::from_secs(60)), None)
    );
}
