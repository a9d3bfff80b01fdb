//! Writes are reported to fail only if no primary can be running.

use super::*;

fn writes_fail(case: &Case) -> Option<Answer> {
    case.summary().no_primary.map(|it| it.writes_fail)
}

fn without_leader() -> Case {
    let mut case = Case::new().unreachable("pg1");
    case.cluster().leader = None;
    case
}

#[test]
fn writes_fail_without_a_leader_and_while_it_is_not_a_primary() {
    assert_eq!(writes_fail(&Case::new()), None);
    assert_eq!(writes_fail(&without_leader()), Some(Yes));
    for fields in [json!({}), json!({"state": "stopped", "role": "primary"})] {
        assert_eq!(writes_fail(&Case::new().reports("pg1", fields)), Some(Yes));
    }
}

#[test]
fn a_primary_that_does_not_respond_may_still_accept_writes() {
    let mut paused = without_leader();
    paused.status.settings.pause = true;
    let mut outdated = without_leader();
    outdated.status.dcs_lost_since = Some(NOW);
    for case in [
        Case::new().unreachable("pg1"),
        Case::new().reports("pg1", json!({"state": "unknown", "role": "primary"})),
        without_leader().reports("pg3", json!({"pgherd": {"promised_ms": 5}})),
        paused,
        outdated,
    ] {
        assert_eq!(writes_fail(&case), Some(Unknown));
    }
}
