//! An unresponsive leader is replaced before its lease expires. The leader key proves this: an
//! expired key is created again, while a takeover keeps its create revision.

mod challenge;
mod former_primary;
mod local_commits;
mod new_connections;
mod resignation;
mod short_outages;
mod under_load;
mod voter_restart;

use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::writer::Writer;
use serde_json::{Value, json};

/// Three nodes in this synchronous mode, which is all that early failover requires. Waits until
/// every member supports it and the leader has `standbys` synchronous standbys.
fn cluster_with(mode: &Value, standbys: usize) -> (Cluster, usize) {
    cluster_of(3, mode, standbys)
}

fn cluster_of(members: usize, mode: &Value, standbys: usize) -> (Cluster, usize) {
    let mut cluster = cluster(members);
    enable_rewind(&cluster);
    configure(&cluster, json!({"synchronous_mode": mode}));
    let primary = cluster.await_complete();
    await_voters(&cluster, standbys);
    for node in &cluster.nodes {
        await_capability(&cluster, node, true);
    }
    (cluster, primary)
}

fn await_voters(cluster: &Cluster, wanted: usize) {
    eventually(PATIENCE, "the key names the synchronous standbys", || {
        let key = cluster.keys().get("sync")?.json();
        let standbys = key["sync_standby"].as_str()?.split(',').count();
        (key["leader"] == leader_key(cluster).text() && standbys == wanted).then_some(())
    });
}

fn await_capability(cluster: &Cluster, node: &Node, wanted: bool) {
    let what = format!("{} publishes its early failover support", node.name);
    let key = format!("members/{}", node.name);
    eventually(PATIENCE, &what, || {
        let shown = cluster.keys().get(&key)?.json()["pgherd_early_failover"] == true;
        (shown == wanted).then_some(())
    });
}

/// Waits until another node accepts writes, and returns its index.
fn await_successor(writer: &Writer, old: usize) -> usize {
    eventually(PATIENCE, "another node accepts writes", || {
        let acks = writer.acks();
        acks.iter().map(|ack| ack.node).find(|node| *node != old)
    })
}

/// Fails the leader with the first callback and recovers it with the second.
fn replaced_early(mode: &Value, standbys: usize, lose: fn(&mut Node), come_back: fn(&mut Node)) {
    let (mut cluster, old) = cluster_with(mode, standbys);
    let before = leader_key(&cluster);
    let writer = cluster.write();
    lose(&mut cluster.nodes[old]);
    // A client of a frozen server blocks until the server resumes.
    let later = cluster.write_on(1_000_000);
    let new = await_successor(&later, old);
    let after = leader_key(&cluster);
    assert_eq!(after.text(), cluster.nodes[new].name);
    assert_eq!(
        after.create_revision, before.create_revision,
        "the leader key was taken over before its lease expired"
    );
    await_metric(
        &cluster.nodes[new],
        "pgherd_early_failovers_total",
        |count| count >= 1.0,
    );
    cluster.await_acks(&later, 20);
    come_back(&mut cluster.nodes[old]);
    assert_eq!(
        cluster.await_complete(),
        new,
        "the old leader follows the new one"
    );
    cluster.await_acks(&later, 20);
    assert_nothing_lost(&cluster, new, &writer.stop());
    assert_nothing_lost(&cluster, new, &later.stop());
}

#[test]
fn a_dead_node_is_replaced_before_its_lease_expires() {
    replaced_early(&json!(true), 1, Node::kill_processes, Node::start);
}

#[test]
fn a_dead_node_is_replaced_early_in_quorum_mode() {
    replaced_early(&json!("quorum"), 2, Node::kill_processes, Node::start);
}

#[test]
fn a_frozen_node_is_replaced_before_its_lease_expires() {
    let thaw = |node: &mut Node| node.thaw_node();
    replaced_early(&json!("quorum"), 2, |node| node.freeze_node(), thaw);
}

#[test]
fn an_isolated_primary_fails_its_health_check_before_its_lease_expires() {
    let (mut cluster, old) = cluster_with(&json!("quorum"), 2);
    let writer = cluster.write();
    let node = &cluster.nodes[old];
    let mark = node.log_mark();
    node.isolate();
    eventually(PATIENCE, "the health check fails", || {
        (node.check("/primary") == Some(503)).then_some(())
    });
    node.await_reason(mark, "CutOff");
    assert_eq!(node.reason_since(mark, "FencedLeaseRanOut"), None);
    let new = await_successor(&writer, old);
    cluster.nodes[old].reconnect();
    assert_eq!(
        cluster.await_complete(),
        new,
        "the old leader follows the new one"
    );
    assert_nothing_lost(&cluster, new, &writer.stop());
}

#[test]
fn failover_waits_for_the_lease_if_a_member_lacks_early_failover_support() {
    let (mut cluster, old) = cluster_with(&json!("quorum"), 2);
    let [unable, other] = cluster.others(old)[..] else {
        panic!("two standbys")
    };
    // As a primary, this member's commits would not wait for any standby.
    let settings =
        std::fs::read_to_string(cluster.nodes[unable].config()).expect("read the configuration");
    let changed = settings.replace(
        "    jit: off\n",
        "    jit: off\n    synchronous_commit: local\n",
    );
    std::fs::write(cluster.nodes[unable].config(), changed).expect("write the configuration");
    let (code, text) = send(&cluster.nodes[unable], "POST", "/reload", &Value::Null);
    assert_eq!(code, 202, "{text}");
    await_capability(&cluster, &cluster.nodes[unable], false);
    await_voters(&cluster, 2);

    let before = leader_key(&cluster);
    let writer = cluster.write();
    eventually(PATIENCE, "pgherd explain names the member", || {
        let explained = cluster.run(other, &["explain", "--if", "leader-lost", "-f", "json"]);
        let explained: Value = serde_json::from_str(&explained).expect("JSON");
        let lease = &explained["lease"];
        let names_member = lease["why"].as_str()?.contains(&cluster.nodes[unable].name);
        (lease["must_expire"] == true && names_member).then_some(())
    });
    cluster.nodes[old].kill_processes();
    cluster.nodes[old].revoke_lease();
    let new = await_successor(&writer, old);
    let after = leader_key(&cluster);
    assert_eq!(after.text(), cluster.nodes[new].name);
    assert!(
        after.create_revision > before.create_revision,
        "the leader key expired and was created again"
    );
    assert_nothing_lost(&cluster, new, &writer.stop());
}
