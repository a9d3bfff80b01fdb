//! A free leader lock does not prove that the primary is fenced: its lease may have expired in
//! maintenance mode, or the lock may be in another DCS.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;

/// Waits until the node has either refused a promotion or been promoted, and requires the former.
fn assert_held_back(node: &Node, mark: usize) {
    eventually(PATIENCE, "the election ends or is held back", || {
        let is_held = node.reason_since(mark, "PrimaryMayBeRunning").is_some();
        (is_held || is_writable(node)).then_some(())
    });
    assert!(!is_writable(node), "split-brain: {} is promoted", node.name);
}

#[test]
fn a_primary_that_is_partitioned_in_maintenance_mode_is_replaced_only_after_a_statement() {
    let mut cluster = Cluster::prepare(2, short_lease_options());
    start_with_ledger(&mut cluster);
    cluster.run(0, &["pause", "--wait"]);
    cluster.nodes[0].isolate();
    eventually(PATIENCE, "the leader lock expires", || {
        cluster.keys().get("leader").is_none().then_some(())
    });
    // The next agent has never seen the lock.
    cluster.nodes[1].kill_agent();
    let mark = cluster.nodes[1].log_mark();
    cluster.nodes[1].start();
    cluster.nodes[1].await_reason(mark, "Paused");
    let resume = json!({"pause": null});
    let (status, text) = send(&cluster.nodes[1], "PATCH", "/config", &resume);
    assert_eq!(status, 200, "{text}");
    assert_held_back(&cluster.nodes[1], mark);
    insert_rows(&cluster.nodes[0], 1..=1);

    let name = cluster.nodes[1].name.clone();
    let command = format!("pgherd failover --candidate {name} --primary-is-down");
    eventually(PATIENCE, "the member key names the primary", || {
        let unfenced = &member_key(&cluster, 1)["pgherd_unfenced_members"];
        (*unfenced == json!([cluster.nodes[0].name])).then_some(())
    });
    let request = json!({"candidate": name});
    let (status, text) = send(&cluster.nodes[1], "POST", "/failover", &request);
    assert!(status == 412 && text.contains(&command), "{status}: {text}");
    let report = cluster.try_run(1, &["status"]).expect_err("not OK");
    assert!(report.contains(&command), "{report}");

    cluster.nodes[0].kill_processes();
    let failover = ["failover", "--candidate", &name, "--primary-is-down"];
    cluster.run(1, &[&failover[..], &["--force"]].concat());
    await_query(&cluster.nodes[1], "SELECT NOT pg_is_in_recovery()");
}

#[test]
fn members_that_move_to_another_dcs_one_at_a_time_never_have_two_primaries() {
    let options = ClusterOptions {
        etcd_v2: true,
        ..short_lease_options()
    };
    let mut cluster = Cluster::prepare(2, options);
    start_with_ledger(&mut cluster);
    let move_to_v3 = |node: &mut Node| {
        node.terminate();
        edit_config_file(node, "\netcd:\n", "\netcd3:\n");
    };
    move_to_v3(&mut cluster.nodes[0]);
    await_query(&cluster.nodes[1], "SELECT NOT pg_is_in_recovery()");
    insert_rows(&cluster.nodes[1], 1..=100);
    let mark = cluster.nodes[0].log_mark();
    cluster.nodes[0].start();
    assert_held_back(&cluster.nodes[0], mark);

    // The new DCS has no history, so only the positions show which member has the rows.
    move_to_v3(&mut cluster.nodes[1]);
    cluster.nodes[1].start();
    assert_eq!(cluster.await_complete(), 1);
    cluster.await_caught_up(1, 0);
    assert_rows(&cluster.nodes[0], 1..=100);
}
