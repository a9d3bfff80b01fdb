//! The REST API of a running cluster.

use crate::scenario::switched_over_to;
use crate::support::*;
use pgherd_testkit::http::request;
use pgherd_testkit::node::Node;

/// The path, the status on the primary, the status on a replica, and whether there is a body.
const TABLE: &[(&str, u16, u16, bool)] = &[
    ("/", 200, 503, true),
    ("/primary", 200, 503, true),
    ("/master", 200, 503, true),
    ("/read-write", 200, 503, true),
    ("/leader", 200, 503, true),
    ("/replica", 503, 200, true),
    ("/replica?replication_state=streaming", 503, 200, true),
    ("/replica?lag=1MB", 503, 200, true),
    ("/read-only", 200, 200, true),
    ("/health", 200, 200, true),
    ("/liveness", 200, 200, false),
    ("/readiness", 200, 200, false),
    ("/patroni", 200, 200, true),
    ("/cluster", 200, 200, true),
    ("/history", 200, 200, true),
    ("/no-such-check", 503, 503, true),
];

fn call(node: &Node, method: &str, path: &str) -> pgherd_testkit::http::Response {
    request(node.rest_port, method, path, "", PATIENCE).expect("a response")
}

/// Sends the request once and asserts the status code.
fn assert_status(
    node: &Node,
    method: &str,
    path: &str,
    status: u16,
) -> pgherd_testkit::http::Response {
    let response = call(node, method, path);
    assert_eq!(response.status, status, "{method} {path} of {}", node.name);
    response
}

#[test]
fn health_checks_and_documents_of_leader_and_replica() {
    let cluster = cluster(2);
    let primary = cluster.await_primary();
    let replica = 1 - primary;
    eventually(PATIENCE, "the replica reports streaming", || {
        (cluster.nodes[replica].check("/replica?replication_state=streaming") == Some(200))
            .then_some(())
    });
    await_candidate(&cluster, None);
    for (path, on_primary, on_replica, has_body) in TABLE {
        for (n, code) in [(primary, on_primary), (replica, on_replica)] {
            let node = &cluster.nodes[n];
            let response = assert_status(node, "GET", path, *code);
            assert_eq!(
                response.body.is_empty(),
                !has_body,
                "GET {path} of {}",
                node.name
            );
            assert!(!has_body || !response.json().is_null(), "{path} is JSON");
            for method in ["HEAD", "OPTIONS"] {
                let response = assert_status(node, method, path, *code);
                assert_eq!(response.body.len(), 0, "{method} {path} of {}", node.name);
            }
        }
    }
    assert_eq!(
        call(&cluster.nodes[primary], "POST", "/switchover").status,
        400
    );
    assert_eq!(
        call(&cluster.nodes[primary], "POST", "/primary").status,
        501
    );
    assert_documents(&cluster, primary, replica);
}

fn assert_documents(cluster: &Cluster, primary: usize, replica: usize) {
    // The latest health check may still show the base backup's connection.
    let standby_name = cluster.nodes[replica].name.as_str();
    let leader = eventually(PATIENCE, "the primary has seen its standby", || {
        let shown = |doc: &serde_json::Value| {
            let standby = &doc["replication"][0];
            standby["application_name"] == standby_name && standby["state"] == "streaming"
        };
        Some(cluster.nodes[primary].status()).filter(shown)
    });
    let standby = eventually(PATIENCE, "the replica's status shows streaming", || {
        Some(cluster.nodes[replica].status()).filter(|doc| doc["replication_state"] == "streaming")
    });
    let system_id = cluster
        .keys()
        .get("initialize")
        .expect("an initialize key")
        .text();
    for (doc, node, role) in [
        (&leader, primary, "primary"),
        (&standby, replica, "replica"),
    ] {
        assert_eq!(
            (&doc["state"], &doc["role"]),
            (&"running".into(), &role.into()),
            "{doc}"
        );
        assert_eq!(doc["patroni"]["name"], cluster.nodes[node].name.as_str());
        assert_eq!(
            (&doc["patroni"]["scope"], &doc["timeline"]),
            (&"test".into(), &1.into())
        );
        assert_eq!(doc["database_system_identifier"], system_id.as_str());
        assert!(
            doc["server_version"].as_i64().is_some_and(|v| v >= 100_000)
                && doc["dcs_last_seen"].as_i64() > Some(0)
        );
    }
    assert!(leader["xlog"]["location"].is_u64(), "{leader}");
    assert!(
        standby["xlog"]["received_location"].is_u64()
            && standby["replication_state"] == "streaming",
        "{standby}"
    );
    let members = cluster.nodes[replica]
        .get("/cluster")
        .expect("a response")
        .json();
    let shown: Vec<_> = members["members"]
        .as_array()
        .expect("members")
        .iter()
        .map(|m| (&m["name"], &m["role"]))
        .collect();
    for (n, role) in [(primary, "leader"), (replica, "replica")] {
        assert!(
            shown.contains(&(&cluster.nodes[n].name.as_str().into(), &role.into())),
            "{members}"
        );
    }
    assert_eq!(
        cluster.nodes[primary]
            .get("/history")
            .expect("a response")
            .json(),
        serde_json::json!([])
    );
}

#[test]
fn asynchronous_operations_can_be_polled_until_they_complete() {
    // The REST API waits twice `loop_wait` for a switchover to complete.
    let mut cluster = Cluster::start(2, options_with(60, 20, 5));
    let primary = cluster.await_complete();
    let replica = 1 - primary;
    let names: Vec<_> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    let call = |node: &Node, path: &str, body: serde_json::Value| {
        let lines = "Prefer: respond-async\r\n";
        let body = body.to_string();
        pgherd_testkit::http::request_with(node.rest_port, "POST", path, lines, &body, PATIENCE)
            .expect("a response")
    };
    let begin = |node: &Node, path: &str, body: serde_json::Value| {
        let response = call(node, path, body);
        assert_eq!(response.status, 202, "{response:?}");
        assert!(
            response.head.contains("preference-applied: respond-async"),
            "{}",
            response.head
        );
        response.json()["href"].as_str().expect("a path").to_owned()
    };
    let end = |node: &Node, path: &str| {
        eventually(PATIENCE, &format!("{path} completes"), || {
            let document = node.get(path)?.json();
            (document["state"] != "running" && !document.is_null()).then_some(document)
        })
    };
    let types = |document: &serde_json::Value| -> Vec<String> {
        let phases = document["phases"].as_array().expect("phases");
        phases
            .iter()
            .filter_map(|phase| phase["type"].as_str().map(str::to_owned))
            .collect()
    };

    let node = &cluster.nodes[replica];
    await_idle(node);
    let copied = end(node, &begin(node, "/reinitialize", serde_json::json!({})));
    assert_eq!(
        (&copied["state"], &copied["operation"]),
        (&"done".into(), &"reinitialize".into()),
        "{copied}"
    );
    assert!(
        types(&copied).contains(&"pgherd.operation.started".to_owned()),
        "{copied}"
    );
    cluster.await_streaming(replica);

    let node = &cluster.nodes[primary];
    let wanted = serde_json::json!({"leader": names[primary], "candidate": names[replica]});
    await_candidate(&cluster, Some(&names[replica]));
    let switched = end(node, &begin(node, "/switchover", wanted.clone()));
    let (status, text) = switched_over_to(&names[replica]);
    assert_eq!(
        (&switched["status"], &switched["text"]),
        (&status.into(), &text.as_str().into()),
        "{switched}"
    );
    assert!(
        types(&switched).contains(&"pgherd.leader.lost".to_owned()),
        "{switched}"
    );
    // The named leader is no longer the leader.
    let failed = end(node, &begin(node, "/switchover", wanted));
    assert_eq!(
        (&failed["state"], &failed["status"]),
        (&"failed".into(), &412.into()),
        "{failed}"
    );
    assert_eq!(
        call(node, "/switchover", serde_json::json!({})).status,
        400,
        "an invalid request is rejected synchronously"
    );
    assert_eq!(
        node.get("/operations").expect("a response").json()["operations"]
            .as_array()
            .map(Vec::len),
        Some(2)
    );
    assert_eq!(node.check("/operations/1-1"), Some(404));

    // A restarted agent recovers the operations from its event log.
    let href = format!("/operations/{}", switched["id"].as_str().expect("an id"));
    await_event(node, "request.ended", |data| data["id"] == switched["id"]);
    cluster.nodes[primary].kill_agent();
    cluster.nodes[primary].start();
    cluster.nodes[primary].await_rest_api();
    let remembered = end(&cluster.nodes[primary], &href);
    assert_eq!(
        (&remembered["state"], &remembered["text"]),
        (&switched["state"], &switched["text"]),
        "{remembered}"
    );
}

#[test]
fn tags_are_published_as_written() {
    let mut cluster = Cluster::prepare(1, options());
    let tags =
        serde_json::json!({"failover_priority": "1", "sync_priority": "2", "clonefrom": "yes"});
    cluster.nodes[0].add_section(&format!("tags: {tags}"));
    cluster.nodes[0].start();
    cluster.await_complete();
    let key = eventually(PATIENCE, "the member key exists", || {
        cluster.keys().get("members/pg1")
    });
    assert_eq!(key.json()["tags"], tags);
    assert_eq!(cluster.nodes[0].status()["tags"], tags);
}
