//! Conventions of all commands: failures name their cause, and output shows what a user needs.

use super::stage::*;
use serde_json::{Value, json};

#[test]
fn a_member_name_in_place_of_the_cluster_name_is_an_error() {
    let stage = Stage::new(&["a", "b"]);
    for arguments in [
        &["flush", "b", "switchover"][..],
        &["history", "b"],
        &["list", "b"],
        &["show-config", "b"],
    ] {
        let output = stage.run_as("pgherd", arguments, "");
        let cause = "cluster b does not exist in the DCS; hint: b is a member of cluster test";
        assert!(output.code == 1 && output.err.contains(cause), "{output:?}");
    }
    assert_eq!(stage.members["b"].take_requests(), [""; 0]);
    let output = stage.run_as("pgherd", &["list", "tset"], "");
    assert!(
        output.code == 1 && output.err.contains("the configured cluster is test"),
        "{output:?}"
    );
}

#[test]
fn the_configured_cluster_is_listed_before_it_is_initialized() {
    let output = Stage::new(&[]).run_as("pgherd", &["list"], "");
    assert_eq!((output.code, output.err.as_str()), (0, ""));
}

#[test]
fn list_fails_with_the_reason_why_it_has_no_cluster() {
    let stage = Stage::new(&[]);
    std::fs::write(stage.settings(), "namespace: /x").unwrap();
    let output = stage.run_as("pgherd", &["list"], "");
    assert!(
        output.code == 1 && output.err.contains("c.yml has no scope"),
        "{output:?}"
    );
    let output = stage.run_bare("pgherd", &["list", "-c", "/nowhere.yml"], "", |_| false);
    let error = "Error: configuration file /nowhere.yml does not exist\n";
    assert_eq!((output.code, output.err.as_str()), (1, error));
    let output = stage.run_bare("pgherd", &["list"], "", |_| false);
    assert!(
        output.code == 1 && output.err.contains("/etc/pgherd/pgherd.yml "),
        "{output:?}"
    );
}

#[test]
fn edit_config_refuses_unknown_keys_and_warns_about_unvalidated_parameters() {
    let stage = Stage::new(&["a"]);
    for (change, code, message) in [
        (
            ["-s", "synchronus_mode=on"],
            1,
            "did you mean synchronous_mode?",
        ),
        (
            ["-s", "synchronus_mode=off"],
            1,
            "did you mean synchronous_mode?",
        ),
        (["-p", "work_mem=16mb"], 0, "parameters were not validated"),
        (["-p", "wal_level=logcal"], 1, "must be replica or logical"),
        (["-s", "ttl=20\u{a0}"], 1, "non-breaking space"),
    ] {
        let output = stage.run_as(
            "pgherd",
            &["edit-config", "--force", change[0], change[1]],
            "",
        );
        assert!(
            output.code == code && output.err.contains(message),
            "{output:?}"
        );
    }
    let output = stage.run_as("pgherd", &["edit-config", "--force", "-s", "ttl=40"], "");
    assert_eq!((output.code, output.err.as_str()), (0, ""));
}

#[test]
fn version_and_the_extended_list_show_which_members_have_migrated() {
    let stage = Stage::new(&["a", "b"]);
    let list = |options: &str| stage.run_as("pgherd", &["list", options], "").out;
    assert!(!list("-efjson").contains("Agent"));
    stage.member("b", json!({"role": "replica", "pgherd": "0.7.0"}));
    assert!(!list("-fjson").contains("Agent"));
    let rows: Value = serde_json::from_str(&list("-efjson")).unwrap();
    assert_eq!(
        [&rows[0]["Agent"], &rows[1]["Agent"]],
        ["Patroni 4.1.4", "pgherd 0.7.0"]
    );

    let mut document = json!({"patroni": {"version": "4.1.4"}});
    stage.members["a"].respond_with("GET /patroni", 200, &document.to_string());
    document["pgherd"] = json!({"version": "0.7.0"});
    stage.members["b"].respond_with("GET /patroni", 200, &document.to_string());
    for (name, agent) in [("pgherd", "pgherd 0.7.0"), ("patronictl", "Patroni 4.1.4")] {
        let out = stage.run_as(name, &["version", "test"], "").out;
        assert!(
            out.ends_with(&format!("a: Patroni 4.1.4\nb: {agent}\n")),
            "{out}"
        );
    }
}

#[test]
fn json_keeps_the_notes_of_the_table() {
    let stage = Stage::new(&["a", "b"]);
    let rows = || -> Value {
        serde_json::from_str(&stage.run_as("pgherd", &["list", "-f", "json"], "").out).unwrap()
    };
    assert!(!rows().to_string().contains("otes"));
    stage.put("config", json!({"pause": true}));
    stage.put(
        "failover",
        json!({"leader": "a", "member": "b", "scheduled_at": "2027-01-01T00:00:00+00:00"}),
    );
    stage.member(
        "b",
        json!({"role": "replica", "pgherd_reason": "the disk is full"}),
    );
    let rows = rows();
    let of_cluster = json!([
        "Maintenance mode: on",
        "Switchover scheduled at: 2027-01-01T00:00:00+00:00, from: a, to: b"
    ]);
    assert_eq!(
        [&rows[0]["Cluster notes"], &rows[1]["Cluster notes"]],
        [&of_cluster; 2]
    );
    assert_eq!(
        json!([rows[0]["Notes"], rows[1]["Notes"]]),
        json!([
            null,
            ["the disk is full; hint: run pgherd doctor on that member, and see its log"]
        ])
    );
}
