//! Dynamic configuration changes through the REST API, and access control.

use crate::log_messages;
use crate::support::*;
use pgherd_testkit::http::{Response, request, request_with};
use pgherd_testkit::node::Node;
use pgherd_testkit::patroni_strings;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::BTreeMap;

fn send(node: &Node, method: &str, path: &str, body: &Value) -> Response {
    request(node.rest_port, method, path, &body.to_string(), PATIENCE).expect("a response")
}

fn await_applied(cluster: &Cluster, document: &Value, work_mem: &str) {
    for node in &cluster.nodes {
        eventually(
            PATIENCE,
            &format!("{} shows {document} and has {work_mem}", node.name),
            || {
                let shown = node.get("/config")?.json() == *document;
                let used = node.try_sql("SELECT current_setting('work_mem')").ok()?;
                (shown && used == [work_mem]).then_some(())
            },
        );
    }
}

#[test]
fn a_configuration_change_applies_on_all_nodes() {
    let cluster = cluster(2);
    let (primary, replica) = (cluster.await_primary(), 1 - cluster.await_primary());
    let before = cluster.nodes[replica]
        .get("/config")
        .expect("a response")
        .json();
    assert_eq!(before["ttl"], 30, "{before}");

    let patch = json!({"postgresql": {"parameters": {"work_mem": "8MB"}}, "loop_weight": 3, "no_such": null});
    let mark = cluster.nodes[replica].log_mark();
    let response = send(&cluster.nodes[replica], "PATCH", "/config", &patch);
    let mut expected = before.clone();
    expected["postgresql"]["parameters"] = json!({"work_mem": "8MB"});
    expected["loop_weight"] = 3.into();
    assert_eq!((response.status, response.json()), (200, expected.clone()));
    assert_eq!(
        cluster.keys().get("config").expect("a config key").json(),
        expected
    );
    let shown = cluster.nodes[replica]
        .get("/config")
        .expect("a response")
        .json();
    assert_eq!(
        shown, expected,
        "the node returns its own write after responding"
    );
    await_applied(&cluster, &expected, "8MB");
    await_logged(&cluster.nodes[replica], mark, "WARNING", &["loop_weight"]);

    let revision = cluster
        .keys()
        .get("config")
        .expect("a config key")
        .mod_revision;
    let same = send(
        &cluster.nodes[primary],
        "PATCH",
        "/config",
        &json!({"ttl": 30, "absent": null}),
    );
    assert_eq!((same.status, same.json()), (200, expected));
    assert_eq!(
        cluster
            .keys()
            .get("config")
            .expect("a config key")
            .mod_revision,
        revision,
        "nothing was written"
    );

    let response = send(
        &cluster.nodes[primary],
        "PATCH",
        "/config",
        &json!({"postgresql": {"parameters": null}, "loop_weight": null}),
    );
    assert_eq!((response.status, response.json()), (200, before.clone()));
    await_applied(&cluster, &before, "4MB");

    let mut whole = before;
    whole["postgresql"] = json!({"parameters": {"work_mem": "16MB"}});
    let response = send(&cluster.nodes[replica], "PUT", "/config", &whole);
    assert_eq!((response.status, response.json()), (200, whole.clone()));
    await_applied(&cluster, &whole, "16MB");
    for (method, body) in [("PATCH", "{}"), ("PUT", "[1]"), ("PATCH", "{"), ("PUT", "")] {
        let response = request(
            cluster.nodes[primary].rest_port,
            method,
            "/config",
            body,
            PATIENCE,
        );
        assert_eq!(response.expect("a response").status, 400, "{method} {body}");
    }
    assert_eq!(
        cluster.keys().get("config").expect("a config key").json(),
        whole
    );
}

/// Sends these requests concurrently.
fn send_concurrently(cluster: &Cluster, requests: &[(usize, &str, Value)]) -> Vec<Response> {
    let start = std::sync::Barrier::new(requests.len());
    let send = |(node, method, body): &(usize, &str, Value)| {
        let port = cluster.nodes[*node].rest_port;
        start.wait();
        request(port, method, "/config", &body.to_string(), PATIENCE).expect("a response")
    };
    std::thread::scope(|scope| {
        let send = &send;
        let threads: Vec<_> = requests
            .iter()
            .map(|request| scope.spawn(move || send(request)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a response"))
            .collect()
    })
}

#[test]
fn concurrent_changes_are_neither_lost_nor_overwritten() {
    let cluster = cluster(2);
    let stored = || cluster.keys().get("config").expect("a config key").json();
    let mut accepted = BTreeMap::new();
    for round in 0..2 {
        let keys: Vec<_> = (0..6)
            .map(|n| (n % 2, format!("key_{round}_{n}")))
            .collect();
        let requests: Vec<_> = keys
            .iter()
            .map(|(node, key)| {
                (
                    *node,
                    "PATCH",
                    json!({"postgresql": {"custom": {key: round}}}),
                )
            })
            .collect();
        for ((_, key), response) in keys.into_iter().zip(send_concurrently(&cluster, &requests)) {
            assert!(matches!(response.status, 200 | 409), "{response:?}");
            if response.status == 200 {
                accepted.insert(key, json!(round));
            }
        }
    }
    assert!(!accepted.is_empty());
    assert_eq!(
        stored()["postgresql"]["custom"],
        json!(accepted),
        "every accepted change is there, and no other"
    );

    let base = stored();
    let mut round = 0;
    eventually(PATIENCE, "two replacements collide", || {
        round += 1;
        let of = |node: usize| {
            let mut whole = base.clone();
            whole["postgresql"]["custom"] = json!({"round": round, "from": node});
            whole
        };
        let responses = send_concurrently(&cluster, &[(0, "PUT", of(0)), (1, "PUT", of(1))]);
        let codes: Vec<_> = responses.iter().map(|response| response.status).collect();
        assert!(
            codes.iter().all(|code| matches!(code, 200 | 409)),
            "{responses:?}"
        );
        match codes.iter().filter(|code| **code == 200).count() {
            1 => {
                let winner = codes.iter().position(|code| *code == 200).expect("one");
                assert_eq!(stored(), of(winner), "the refused request wrote nothing");
                Some(())
            }
            // The requests were serialized, or both were based on a stale revision.
            _ => None,
        }
    });
}

fn with_restapi(cluster: &Cluster, more: &str) {
    let config = cluster.nodes[0].config();
    let text = std::fs::read_to_string(&config).expect("settings");
    let begin = text.find("restapi:\n").expect("restapi") + "restapi:\n".len();
    let end = begin + text[begin..].find("  listen:").expect("listen");
    let text = format!("{}{more}{}", &text[..begin], &text[end..]);
    std::fs::write(config, text).expect("write the configuration");
}

fn start_with(cluster: &mut Cluster, more: &str) {
    with_restapi(cluster, more);
    cluster.nodes[0].start();
    eventually(PATIENCE, "the REST API responds", || {
        cluster.nodes[0].get("/liveness")
    });
}

fn post_as(node: &Node, path: &str, token: Option<&str>) -> Response {
    let lines = token
        .map(|token| format!("Authorization: Basic {token}\r\n"))
        .unwrap_or_default();
    request_with(node.rest_port, "POST", path, &lines, "", PATIENCE).expect("a response")
}

#[test]
fn changes_require_authentication_and_an_allowlisted_address() {
    let mut cluster = Cluster::prepare(1, options());
    start_with(
        &mut cluster,
        "  authentication: {username: admin, password: secret}\n",
    );
    let node = &cluster.nodes[0];
    let anonymous = post_as(node, "/sigterm", None);
    assert_eq!(
        (anonymous.status, anonymous.body.as_slice()),
        (401, patroni_strings::NO_AUTH_HEADER.as_bytes())
    );
    assert!(
        anonymous
            .head
            .contains("www-authenticate: basic realm=\"patroni\""),
        "{}",
        anonymous.head
    );
    let wrong = post_as(node, "/sigterm", Some("YWRtaW46d3Jvbmc="));
    assert_eq!(
        (wrong.status, wrong.body.as_slice()),
        (401, patroni_strings::NOT_AUTHENTICATED.as_bytes())
    );
    assert_eq!(
        post_as(node, "/sigterm", Some("YWRtaW46c2VjcmV0")).status,
        202
    );
    for path in ["/cluster", "/patroni", "/liveness"] {
        assert!(
            node.check(path).is_some_and(|code| code != 401),
            "{path} is open"
        );
    }
    assert_eq!(
        send(node, "PATCH", "/config", &json!({"ttl": 77})).status,
        401
    );
    assert!(
        !node
            .log()
            .iter()
            .any(|line| line.contains("secret") || line.contains("YWRtaW46"))
    );
    assert_eq!(cluster.nodes[0].terminate().code(), Some(0));

    for (allowlist, status) in [
        ("  allowlist: [10.99.0.0/16]\n", 403),
        ("  allowlist: [10.99.0.0/33]\n", 403),
        ("  allowlist: [10.99.0.0/16, localhost]\n", 202),
        ("  allowlist_include_members: true\n", 202),
    ] {
        start_with(&mut cluster, allowlist);
        let node = &cluster.nodes[0];
        // Host names and member addresses are resolved shortly after startup.
        let response = eventually(PATIENCE, &format!("{status} with {allowlist}"), || {
            Some(post_as(node, "/sigterm", None)).filter(|response| response.status == status)
        });
        assert!(status == 202 || response.body == patroni_strings::ACCESS_DENIED.as_bytes());
        assert_ne!(node.check("/cluster"), Some(403));
        assert_eq!(cluster.nodes[0].terminate().code(), Some(0));
    }
}

#[test]
fn access_control_is_reloadable() {
    let mut cluster = Cluster::prepare(1, options());
    start_with(&mut cluster, "  allowlist: [10.99.0.0/16]\n");
    let node = &cluster.nodes[0];
    let refused_with = |status: u16| {
        eventually(
            PATIENCE,
            &format!("modifying requests return {status}"),
            || (post_as(node, "/sigterm", None).status == status).then_some(()),
        );
    };
    assert_eq!(post_as(node, "/sigterm", None).status, 403);
    with_restapi(
        &cluster,
        "  authentication: {username: admin, password: secret}\n",
    );
    let mark = node.log_mark();
    node.signal_agent(Signal::HUP);
    refused_with(401);
    assert_eq!(
        post_as(node, "/sigterm", Some("YWRtaW46c2VjcmV0")).status,
        202
    );
    with_restapi(&cluster, "  allowlist: [10.99.0.0/16]\n");
    let reload = post_as(node, "/reload", Some("YWRtaW46c2VjcmV0"));
    assert_eq!(
        (reload.status, reload.body.as_slice()),
        (202, patroni_strings::RELOAD_SCHEDULED.as_bytes())
    );
    refused_with(403);
    assert_eq!(
        node.logged_since(mark, log_messages::AGENT_RESTART_REQUIRED),
        None
    );
}

#[test]
fn postgresql_validates_the_parameters_that_a_request_changes() {
    let cluster = cluster(1);
    let node = &cluster.nodes[cluster.await_primary()];
    let stored = || {
        eventually(PATIENCE, "the config key exists", || {
            cluster.keys().get("config")
        })
        .json()
    };
    let patch = |section: Value| send(node, "PATCH", "/config", &json!({"postgresql": section}));
    let before = stored();
    for (section, name, value, cause) in [
        ("parameters", "wal_level", json!(7), "replica or logical"),
        ("parameters", "max_connections", json!("5OO"), "between 25"),
        ("parameters", "work_mem", json!("16mb"), "Valid units"),
        ("parameters", "work_mem", json!("1kB"), "valid range"),
        ("parameters_replica", "jit", json!("perhaps"), "Boolean"),
        (
            "recovery_conf",
            "recovery_min_apply_delay",
            json!("soon"),
            "invalid value",
        ),
    ] {
        let response = patch(json!({section: {name: value, "app.mode": "x"}}));
        let text = String::from_utf8_lossy(&response.body);
        let key = format!("postgresql.{section}.{name}: ");
        assert!(
            response.status == 400 && text.contains(&key) && text.contains(cause),
            "{key}{} {text}",
            response.status
        );
    }
    assert_eq!(stored(), before);

    let mark = node.log_mark();
    let unknown = json!({"parameters": {"work_men": "8MB", "app.mode": "x"}});
    assert_eq!(patch(unknown).status, 200);
    await_logged(
        node,
        mark,
        "WARNING",
        &["work_men", "did you mean work_mem?"],
    );

    // An existing invalid value blocks neither other changes nor its own repair.
    let mut invalid = before;
    invalid["postgresql"]["parameters"] = json!({"work_mem": "16mb"});
    cluster
        .keys()
        .put("config", invalid.to_string().as_bytes(), 0);
    assert_eq!(
        send(node, "PATCH", "/config", &json!({"pause": true})).status,
        200
    );
    assert_eq!(patch(json!({"parameters": {"jit": false}})).status, 200);
    assert_eq!(
        patch(json!({"parameters": {"work_mem": "16MB"}})).status,
        200
    );

    let edit = |change: &str| cluster.try_run(0, &["edit-config", "--force", "-p", change]);
    let before = stored();
    let error = edit("work_mem=8mb").expect_err("an invalid unit");
    assert!(
        error.contains("not applied") && error.contains("Valid units"),
        "{error}"
    );
    assert_eq!(stored(), before);
    let error = edit("shared_bufers=1GB").expect_err("an unknown parameter");
    assert!(error.contains("did you mean shared_buffers?"), "{error}");
    assert_eq!(stored(), before);
    edit("pg_stat_statements.track=all").expect("a parameter of an extension");
}
