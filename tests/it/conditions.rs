//! Lasting failures reach the status of the whole cluster, and disappear after their repair.

mod alter_system;
mod dcs;
mod expiry;
mod host;
mod incidents;
mod server;
mod store;

use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::Value;

/// The entries of `problems` and `advice` with this ID in the node's `/summary`.
fn entries(node: &Node, id: &str) -> Option<Vec<Value>> {
    let summary = node.get("/summary")?.json();
    let advice = summary["advice"].as_array().into_iter().flatten();
    let all = summary["problems"].as_array()?.iter().chain(advice);
    Some(all.filter(|it| it["id"] == id).cloned().collect())
}

/// Waits until the node reports this condition of any member, and returns its entry.
pub fn await_condition(node: &Node, id: &str) -> Value {
    let what = format!("{} reports the condition {id}", node.name);
    eventually(PATIENCE, &what, || entries(node, id)?.into_iter().next())
}

pub fn await_cleared(node: &Node, id: &str) {
    let what = format!("{} no longer reports the condition {id}", node.name);
    eventually(PATIENCE, &what, || entries(node, id).filter(Vec::is_empty));
}

/// Waits until a condition of one member is in its metrics, and in all reports of another member.
pub fn await_everywhere(
    cluster: &Cluster,
    (reporter, affected): (usize, usize),
    id: &str,
    text: &str,
) {
    let (node, affected) = (&cluster.nodes[reporter], &cluster.nodes[affected]);
    let problem = await_condition(node, id);
    assert!(
        problem["member"] == affected.name && problem["since"].is_string(),
        "{problem}"
    );
    assert_eq!(metric(affected, "pgherd_condition", id), Some(1.0));
    node.await_event_since(0, "condition.raised", |data| {
        data["id"] == id && data["member"] == affected.name
    });
    crate::status::await_status(cluster, reporter, (1, "WARNING"), text);
    let list = cluster.run(reporter, &["list"]);
    assert!(list.contains(text), "{list}");
    let doctor = node
        .command()
        .arg("doctor")
        .arg(node.config())
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&doctor.stdout);
    assert!(
        !doctor.status.success() && printed.contains(text),
        "{printed}"
    );
}
