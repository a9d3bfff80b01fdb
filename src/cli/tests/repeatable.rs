//! `--if-needed`.

use super::stage::*;
use serde_json::json;

fn run(stage: &Stage, command: &str) -> Output {
    let arguments: Vec<_> = command.split(' ').chain(["--if-needed"]).collect();
    stage.run_as("pgherd", &arguments, "")
}

fn sent_requests(stage: &Stage) -> bool {
    let members = stage.members.values();
    members.flat_map(Member::take_requests).count() > 0
}

#[track_caller]
fn assert_unchanged(stage: &Stage, command: &str) {
    let output = run(stage, command);
    assert!(
        output.code == 0 && output.out.contains("Not changed: ") && !sent_requests(stage),
        "{command}: {output:?}"
    );
}

#[track_caller]
fn assert_requested(stage: &Stage, command: &str) {
    let output = run(stage, command);
    assert!(
        !output.out.contains("Not changed") && sent_requests(stage),
        "{command}: {output:?}"
    );
}

#[test]
fn pause_and_resume_send_only_a_change_but_always_wait() {
    let stage = Stage::new(&["a"]);
    assert_unchanged(&stage, "resume --wait");
    assert_requested(&stage, "pause");
    stage.put("config", json!({"pause": true, "loop_wait": 1}));
    assert_unchanged(&stage, "pause");
    let output = run(&stage, "pause --wait");
    assert!(
        output.code == 1 && output.out.contains("not recognized"),
        "{output:?}"
    );
    assert_requested(&stage, "resume");
}

#[test]
fn a_leader_change_needs_a_target_and_accepts_a_running_leader() {
    let stage = Stage::new(&["a", "b"]);
    stage.member("a", json!({"role": "primary", "site": "east"}));
    assert_unchanged(&stage, "switchover --leader b --candidate a");
    assert_unchanged(&stage, "switchover --site east");
    assert_unchanged(&stage, "failover --candidate a");
    assert_requested(&stage, "switchover --candidate b --force");
    assert_requested(&stage, "failover --candidate b --force");
    stage.member("a", json!({"role": "primary", "state": "stopped"}));
    assert_eq!(run(&stage, "failover --candidate a --force").code, 1);
    for command in [
        "pgherd switchover --if-needed",
        "pgherd failover --if-needed",
        "pgherd switchover --if-needed --candidate a --scheduled now",
    ] {
        let parsed = <crate::cli::Arguments as clap::Parser>::try_parse_from(command.split(' '));
        assert!(parsed.is_err(), "{command}");
    }
}

#[test]
fn a_member_change_is_skipped_only_if_the_member_has_applied_it() {
    let stage = Stage::new(&["a", "b"]);
    assert_unchanged(&stage, "member undrain b");
    assert_requested(&stage, "member undrain mistyped");
    assert_requested(&stage, "member drain b");
    stage.put(
        "member_records",
        json!({"b": {"state": "drained"}, "c": {"state": "drained"}, "d": {"state": "removed"}}),
    );
    assert_requested(&stage, "member drain b");
    assert_unchanged(&stage, "member drain c");
    assert_requested(&stage, "member undrain c");
    assert_requested(&stage, "member remove c --force");
    assert_unchanged(&stage, "member remove d");
}
