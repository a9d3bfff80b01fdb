//! Set-up and observations shared by the data loss, split-brain and availability scenarios.

use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::patroni_strings as patroni;
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Timeout for a reaction that is specified to take a few seconds. The rest is margin for a loaded
/// machine.
pub const REACTION_TIMEOUT: Duration = Duration::from_secs(30);

/// A `ttl` that outlasts the test, so that lease expiry cannot explain its result.
pub fn long_lease() -> ClusterOptions {
    options_with(600, 1, 5)
}

/// Replaces text in the node's configuration file.
pub fn edit_config_file(node: &Node, from: &str, to: &str) {
    let text = std::fs::read_to_string(node.config()).expect("read the configuration file");
    assert!(text.contains(from), "{from:?} is not in {text}");
    std::fs::write(node.config(), text.replacen(from, to, 1))
        .expect("write the configuration file");
}

/// Adds top-level keys to `bootstrap.dcs` on every node.
pub fn bootstrap_with(cluster: &Cluster, settings: &Value) {
    let settings = settings.as_object().expect("a JSON object").iter();
    let lines: String = settings
        .map(|(name, value)| format!("    {name}: {value}\n"))
        .collect();
    for node in &cluster.nodes {
        edit_config_file(node, "\n  dcs:\n", &format!("\n  dcs:\n{lines}"));
    }
}

/// Starts all nodes with the first one as the primary, and creates the table `ledger` on all of
/// them.
pub fn start_with_ledger(cluster: &mut Cluster) {
    cluster.nodes[0].start();
    cluster.await_primary();
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    assert_eq!(cluster.await_complete(), 0);
    cluster.nodes[0].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    for standby in cluster.others(0) {
        cluster.await_caught_up(0, standby);
    }
}

/// Commits these rows in one transaction.
pub fn insert_rows(node: &Node, ids: RangeInclusive<i64>) {
    let (first, last) = ids.into_inner();
    node.sql(&format!(
        "INSERT INTO ledger SELECT generate_series({first}, {last})"
    ));
}

/// Asserts that `ledger` has exactly these rows.
#[track_caller]
pub fn assert_rows(node: &Node, ids: RangeInclusive<i64>) {
    let rows = node.sql("SELECT id FROM ledger ORDER BY id");
    let expected: Vec<_> = ids.clone().map(|id| id.to_string()).collect();
    assert!(
        rows == expected,
        "{} has {} rows instead of the rows {ids:?}",
        node.name,
        rows.len()
    );
}

/// Does the query return true? False while the server refuses connections.
pub fn query_is_true(node: &Node, query: &str) -> bool {
    node.try_sql(query).is_ok_and(|rows| rows == ["t"])
}

/// Waits until the query returns true.
pub fn await_query(node: &Node, query: &str) {
    let what = format!("{}: {query}", node.name);
    eventually(PATIENCE, &what, || query_is_true(node, query).then_some(()));
}

/// Does PostgreSQL run as a primary, regardless of what the agent reports? Blocks on a frozen
/// server.
pub fn is_writable(node: &Node) -> bool {
    query_is_true(node, "SELECT NOT pg_is_in_recovery()")
}

/// Waits until a commit waits for a synchronous standby, and returns its transaction ID.
pub fn await_waiting_commit(node: &Node) -> String {
    eventually(PATIENCE, "a commit waits for a standby", || {
        waiting_commit(node)
    })
}

/// The transaction ID of an `INSERT` that waits for a synchronous standby.
pub fn waiting_commit(node: &Node) -> Option<String> {
    let query = "SELECT backend_xid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT%'";
    node.try_sql(query).ok()?.pop()
}

/// The node's member key; null if it is absent.
pub fn member_key(cluster: &Cluster, node: usize) -> Value {
    let name = format!("members/{}", cluster.nodes[node].name);
    cluster
        .keys()
        .get(&name)
        .map_or(Value::Null, |key| key.json())
}

/// Does the member key tell the operator to reinitialize the node?
pub fn needs_reinit(cluster: &Cluster, node: usize) -> bool {
    member_key(cluster, node)["pgherd_reason"]
        .as_str()
        .is_some_and(|reason| reason.contains("pgherd reinit"))
}

/// The standbys in the `sync` key, sorted by name.
pub fn sync_standbys(cluster: &Cluster) -> Vec<String> {
    let key = cluster.keys().get("sync");
    let key = key.map_or(Value::Null, |key| key.json());
    let names = key["sync_standby"].as_str().unwrap_or_default().split(',');
    let mut names: Vec<_> = names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect();
    names.sort();
    names
}

/// Waits until the `sync` key lists exactly these standbys.
pub fn await_sync_standbys(cluster: &Cluster, names: &[&str]) {
    eventually(PATIENCE, &format!("the sync key lists {names:?}"), || {
        (sync_standbys(cluster) == names).then_some(())
    });
}

/// The data of the node's events of this type, oldest first.
pub fn event_data(node: &Node, kind: &str) -> Vec<Value> {
    let response = node.get(&format!("/events?limit=1000&type={kind}"));
    let body = response.map_or(Value::Null, |response| response.json());
    let events = body["events"].as_array().into_iter().flatten();
    events.map(|event| event["data"].clone()).collect()
}

/// Is this the node's current reason, or was it a step of an election? Polling alone can miss a
/// short-lived reason.
pub fn has_reported(node: &Node, reason_id: &str) -> bool {
    node.reason() == reason_id
        || event_data(node, "race.step")
            .iter()
            .any(|data| data["reason"]["id"] == reason_id)
}

/// Starts a prepared three-node cluster in which an early failover is possible, with the rows 1 to
/// 100.
pub fn start_for_early_failover(cluster: &mut Cluster, synchronous_mode: &str) {
    bootstrap_with(cluster, &json!({"synchronous_mode": synchronous_mode}));
    start_with_ledger(cluster);
    let voters = if synchronous_mode == "quorum" { 2 } else { 1 };
    eventually(PATIENCE, "an early failover is possible", || {
        let supported = |node| member_key(cluster, node)["pgherd_early_failover"] == true;
        ((0..3).all(supported) && sync_standbys(cluster).len() == voters).then_some(())
    });
    await_early_failover(cluster);
    insert_rows(&cluster.nodes[0], 1..=100);
}

/// Waits for every agent's own view. One that loses the DCS before it has read the keys would take no
/// part in an early failover.
pub fn await_early_failover(cluster: &Cluster) {
    for node in &cluster.nodes {
        eventually(PATIENCE, "early failover is available", || {
            let early = &node.status()["pgherd"]["early_failover"];
            (early.is_object() && early["lease_decides"].is_null()).then_some(())
        });
    }
}

/// Freezes the first node, which is the leader, and returns the node that an early failover has
/// promoted.
pub fn freeze_until_replaced(cluster: &Cluster) -> usize {
    let before = leader_key(cluster);
    cluster.nodes[0].freeze_node();
    let promoted = eventually(PATIENCE, "a standby is promoted", || {
        let mut standbys = cluster.others(0).into_iter();
        standbys.find(|node| is_writable(&cluster.nodes[*node]))
    });
    let after = leader_key(cluster);
    assert_eq!(
        (after.text(), after.create_revision),
        (cluster.nodes[promoted].name.clone(), before.create_revision),
        "an early failover updates the leader key instead of creating it"
    );
    promoted
}

pub fn await_suspension(node: &Node) {
    let postmaster = node.postmaster().expect("a running server");
    pgherd_testkit::process::await_stopped(postmaster.unsigned_abs());
    assert_eq!(node.postmaster(), Some(postmaster), "it has not exited");
}

/// Ends an outage without a failover. A standby that regains the DCS while it still suspects the
/// leader `pg1` may take over, so the DCS returns last.
pub fn reconnect_to_leader(cluster: &Cluster) {
    for node in &cluster.nodes {
        node.rest_link.heal();
        node.pg_link.heal();
    }
    for standby in &cluster.nodes[1..] {
        eventually(PATIENCE, "the standby reaches the leader", || {
            let (_, text) = send(standby, "POST", "/reach", &json!({"leader": "pg1"}));
            let response: serde_json::Value = serde_json::from_str(&text).ok()?;
            (response["reaches_leader"] == true).then_some(())
        });
    }
    cluster.nodes.iter().for_each(Node::heal_etcd);
}

/// Does the text contain this name, path or number as a whole? `pg1` is not found in `pg10`.
pub fn mentions(text: &str, term: &str) -> bool {
    let is_word = |c: Option<char>| c.is_some_and(char::is_alphanumeric);
    text.match_indices(term).any(|(at, _)| {
        let continues_left = is_word(term.chars().next()) && is_word(text[..at].chars().last());
        let continues_right =
            is_word(term.chars().last()) && is_word(text[at + term.len()..].chars().next());
        !continues_left && !continues_right
    })
}

/// The first message from `mark` on, above the debug level, that mentions all terms. A term can be
/// a log level.
pub fn find_message(node: &Node, mark: usize, terms: &[&str]) -> Option<String> {
    let mut lines = node.log().into_iter().skip(mark);
    lines.find(|line| !line.contains(" DEBUG: ") && terms.iter().all(|term| mentions(line, term)))
}

/// Waits until `find_message` finds a message.
pub fn await_message(node: &Node, mark: usize, terms: &[&str]) -> String {
    let what = format!("{} logs a message with {terms:?}", node.name);
    eventually(PATIENCE, &what, || find_message(node, mark, terms))
}

/// Asserts that the node has decided for none of these reasons from `mark` on.
#[track_caller]
pub fn assert_no_reason(node: &Node, mark: usize, ids: &[&str]) {
    for id in ids {
        assert_eq!(node.reason_since(mark, id), None, "{}", node.name);
    }
}

/// How often the node has started this operation from `mark` on.
pub fn operation_count(node: &Node, mark: usize, operation: &str) -> usize {
    let events = node.events_since(mark, "operation.started").into_iter();
    events
        .filter(|(_, data)| data["operation"] == operation)
        .count()
}

/// Writes the `failover` key once, bypassing the REST API. Returns the cause that the leader
/// publishes when it refuses the request.
pub fn await_refusal_by_key(cluster: &Cluster, leader: usize, request: &Value) -> String {
    let (node, keys) = (&cluster.nodes[leader], cluster.keys());
    let mark = node.log_mark();
    keys.put("failover", request.to_string().as_bytes(), 0);
    node.await_reason(mark, "ManualRequestCleared");
    await_failover_key_cleared(cluster);
    eventually(PATIENCE, "the leader publishes its refusal", || {
        let status = node.status();
        Some(
            status["pgherd"]["refused_request"]["why"]
                .as_str()?
                .to_owned(),
        )
    })
}

/// Waits until the leader has removed a switchover or failover request.
pub fn await_failover_key_cleared(cluster: &Cluster) {
    eventually(PATIENCE, "the failover key is cleared", || {
        (cluster.keys().get("failover")?.text() == "{}").then_some(())
    });
}

/// The status code and body of the response to a completed switchover.
pub fn switched_over_to(name: &str) -> (u16, String) {
    (200, format!("{} \"{name}\"", patroni::SWITCHED_OVER))
}
