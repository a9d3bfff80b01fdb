//! The log, the events and the configuration history name the requester of a change.

use crate::store::{await_all_voters, prepare, start_all};
use crate::support::*;
use pgherd_testkit::http::request_with;
use pgherd_testkit::node::Node;
use serde_json::Value;

fn await_request(node: &Node, operation: &str) -> Value {
    await_event(node, "request", |data| data["operation"] == operation)["data"].clone()
}

/// Returns the user of a command, after checking that the log has it too.
fn await_user(node: &Node, operation: &str) -> String {
    let data = await_request(node, operation);
    let user = data["user"].as_str().unwrap_or_default();
    assert!(user.contains('@') && data["from"] == "127.0.0.1", "{data}");
    node.await_log(
        0,
        &format!("{operation} requested by {user} from 127.0.0.1"),
    );
    user.to_owned()
}

#[test]
fn commands_name_their_user() {
    let mut cluster = prepare(2, 1);
    start_all(&mut cluster, "");
    await_all_voters(&cluster);
    let leader = cluster.await_complete();
    let (primary, standby) = (&cluster.nodes[leader], &cluster.nodes[1 - leader]);

    cluster.run(0, &["edit-config", "--force", "-p", "work_mem=5MB"]);
    cluster.run(0, &["pause"]);
    let user = await_user(primary, "change configuration");
    for author in [user.clone(), format!("{user} from 127.0.0.1")] {
        await_event(standby, "config.recorded", |data| data["author"] == author);
        standby.await_log(0, &format!("was written by {author}"));
    }
    cluster.run(0, &["resume", "--wait"]);
    assert!(
        cluster
            .run(0, &["events", "--type", "config"])
            .contains(&format!("author={user}"))
    );

    cluster.run(0, &["store", "restart", &standby.name]);
    assert_eq!(await_user(standby, "store restart"), user);
}

#[test]
fn the_header_is_optional_and_its_text_is_bounded_and_printable() {
    let cluster = cluster(1);
    let node = &cluster.nodes[cluster.await_primary()];
    let send = |method, path, lines: &str, body| {
        let response = request_with(node.rest_port, method, path, lines, body, PATIENCE);
        response.expect("a response").status
    };
    assert_eq!(send("POST", "/reload", "", ""), 202);
    assert_eq!(await_request(node, "reload")["user"], Value::Null);

    let header = format!("X-Pgherd-User: zoë\t\u{9b}\u{202e}{}\r\n", "x".repeat(500));
    assert_eq!(send("DELETE", "/restart", &header, ""), 404);
    let expected = format!("zoë???{}", "x".repeat(122));
    assert_eq!(await_request(node, "cancel restart")["user"], expected);

    assert_eq!(
        send("POST", "/events", "", r#"{"operation": "other"}"#),
        400
    );
}
