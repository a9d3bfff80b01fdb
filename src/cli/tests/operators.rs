//! The command lines that Kubernetes operators run, and the output that they search.

use super::stage::*;
use serde_json::{Value, json};

/// The configuration is a directory, which `PATRONICTL_CONFIG_FILE` names.
fn stage() -> Stage {
    let mut stage = Stage::new(&["a", "b"]);
    let directory = stage.directory.path().display().to_string();
    stage.variables = vec![("PATRONICTL_CONFIG_FILE".into(), directory)];
    stage
}

fn patronictl(stage: &Stage, line: &str, input: &str) -> String {
    let arguments: Vec<_> = line.split(' ').collect();
    let output = stage.run_bare("patronictl", &arguments, input, |_| false);
    assert_eq!(output.code, 0, "{line}: {output:?}");
    output.out
}

#[test]
fn leader_changes_print_the_expected_words() {
    let stage = stage();
    let a = &stage.members["a"];
    a.respond_with(
        "POST /switchover",
        200,
        "Successfully switched over to \"b\"",
    );
    a.respond_with("POST /failover", 200, "Successfully failed over to \"b\"");
    for (line, words) in [
        (
            "switchover --scheduled=now --force --candidate=b",
            "switched over",
        ),
        (
            "switchover --scheduled=now --force --primary=a --candidate=",
            "switched over",
        ),
        ("failover --force --candidate=b", "failed over"),
    ] {
        let out = patronictl(&stage, line, "");
        assert!(out.contains(words), "{line}: {out}");
    }
}

#[test]
fn pending_restarts_are_selected_by_role() {
    let stage = stage();
    let roles = [("a", "primary"), ("b", "replica")];
    for (name, role) in roles {
        stage.member(name, json!({"role": role, "pending_restart": true}));
        stage.members[name].respond_with("POST /restart", 200, "restarted successfully");
    }
    for (name, role) in roles {
        patronictl(
            &stage,
            &format!("restart --pending --force --role={role} test"),
            "",
        );
        for (other, member) in &stage.members {
            let requests = member.take_requests();
            let restarts = requests.iter().filter(|it| it.starts_with("POST /restart"));
            assert_eq!(
                restarts.count(),
                usize::from(other == name),
                "{role}: {other}"
            );
        }
    }
}

#[test]
fn the_configuration_is_replaced_and_the_timeline_is_listed() {
    let stage = stage();
    patronictl(&stage, "edit-config --replace=- --force", "{\"ttl\": 40}\n");
    assert_eq!(patronictl(&stage, "show-config", "").trim(), "ttl: 40");
    let members: Value =
        serde_json::from_str(&patronictl(&stage, "list --format json", "")).unwrap();
    let leader = ["Role", "State", "TL"].map(|field| members[0][field].clone());
    assert_eq!(leader, [json!("Leader"), json!("running"), json!(1)]);
}
