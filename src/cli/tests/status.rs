//! `status` must never exit with 0 or 1 if it could not determine the status. The levels of a real
//! cluster are tested in `tests/it/status.rs`.

use super::stage::*;
use serde_json::{Value, json};

#[test]
fn an_unknown_status_is_critical() {
    let mut stage = Stage::new(&["a"]);
    let patroni = json!({"state": "running", "patroni": {"version": "4.1.4"}});
    stage.members["a"].respond_with("GET /summary", 200, &patroni.to_string());
    let mut outputs = vec![
        stage.run_as("pgherd", &["status"], ""),
        stage.run_as("patronictl", &["status"], ""),
        stage.run_as("pgherd", &["status", "other"], ""),
        stage.run_bare("pgherd", &["status", "-c", "/missing.yml"], "", |_| false),
    ];
    stage.members.clear();
    outputs.push(stage.run_as("pgherd", &["status"], ""));
    stage.etcd.kill();
    outputs.push(stage.run_as("pgherd", &["status"], ""));
    for output in outputs {
        assert_eq!(output.code, 2, "{output:?}");
        assert!(output.out.starts_with("CRITICAL: "), "{output:?}");
        assert_eq!(output.out.lines().count(), 1, "{output:?}");
    }
    let output = stage.run_as("pgherd", &["status", "-f", "json"], "");
    let document: Value = serde_json::from_str(&output.out).unwrap();
    assert_eq!((output.code, &document["level"]), (2, &json!("critical")));
}

#[test]
fn a_read_over_plain_http_has_no_password_unless_a_proxy_demands_it() {
    let stage = Stage::new(&["a"]);
    stage.member("a", json!({"role": "primary", "pgherd": "1.1.0"}));
    let member = &stage.members["a"];
    let (without, with) = ("GET /summary", "GET /summary Basic cjpz");
    for (status, expected) in [(200, &[without][..]), (401, &[without, with])] {
        member.respond_with(without, status, "{}");
        stage.run_as("pgherd", &["status"], "");
        assert_eq!(member.take_requests(), expected);
    }
}
