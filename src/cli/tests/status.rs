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

#[test]
fn the_url_of_a_patroni_member_provides_the_list_and_the_status() {
    let stage = Stage::new(&["a"]);
    let member = &stage.members["a"];
    let url = format!("http://127.0.0.1:{}", member.port);
    let status = json!({"state": "running", "role": "primary", "timeline": 1,
        "xlog": {"location": 64}, "database_system_identifier": "7300000000000000001",
        "patroni": {"version": "4.1.4", "scope": "test", "name": "a"}});
    let cluster = json!({"members": [{"name": "a", "role": "leader", "state": "running",
        "host": "db1", "port": 5432, "timeline": 1}]});
    for (route, document) in [
        ("GET /patroni", &status),
        ("GET /summary", &status),
        ("GET /explain", &status),
        ("GET /cluster", &cluster),
        ("GET /history", &json!([])),
        ("GET /config", &json!({"ttl": 30})),
    ] {
        member.respond_with(route, 200, &document.to_string());
    }
    for (command, code, part) in [
        ("list", 0, "Cluster: test (7300000000000000001)"),
        ("history", 0, "New Leader"),
        ("status", 1, "a (leader, running)"),
        ("explain", 1, "a runs Patroni"),
    ] {
        let output = stage.run_bare("pgherd", &[command, "--url", &url], "", |_| false);
        let text = format!("{}{}", output.out, output.err);
        assert!(output.code == code && text.contains(part), "{output:?}");
    }
}
