//! The summary during a major upgrade.

use super::*;
use pgherd_testkit::status::upgrade;
use pgherd_types::UpgradePhase::{self, *};
use pgherd_types::{MemberProgress, Stage};

/// pg2 is kept on the old version, and has stopped.
fn upgrading(phase: UpgradePhase) -> Case {
    let mut case = Case::new().synchronous(SyncMode::On, 0, &["pg3"]);
    case.cluster().operation = Some(upgrade(phase));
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
fn a_failing_script_is_a_warning() {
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
}
