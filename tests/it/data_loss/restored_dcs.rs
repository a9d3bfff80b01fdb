//! etcd is restored from a backup that names a former leader, which lacks acknowledged commits.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;
use std::path::PathBuf;

/// Takes a backup of etcd while pg1 is the leader, and switches over to pg2.
fn back_up_and_switch_over() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::prepare(3, long_lease());
    bootstrap_with(&cluster, &json!({"synchronous_mode": "quorum"}));
    start_with_ledger(&mut cluster);
    enable_rewind(&cluster);
    await_sync_standbys(&cluster, &["pg2", "pg3"]);
    let backup = cluster.etcd[0].backup();
    let request = json!({"leader": "pg1", "candidate": "pg2"});
    assert_eq!(switch_over(&cluster, 0, &request), switched_over_to("pg2"));
    for standby in [0, 2] {
        cluster.await_streaming(standby);
        cluster.await_caught_up(1, standby);
    }
    await_sync_standbys(&cluster, &["pg1", "pg3"]);
    (cluster, backup)
}

/// Waits for a promotion after the restore, and for all members to have the rows.
fn await_recovery(cluster: &Cluster) -> usize {
    let primary = eventually(PATIENCE, "a member is promoted again", || {
        let is_promoted = |node: &usize| {
            let node = &cluster.nodes[*node];
            is_writable(node) && node.status()["timeline"].as_u64() > Some(2)
        };
        (0..3).find(is_promoted)
    });
    assert_rows(&cluster.nodes[primary], 1..=100);
    for standby in cluster.others(primary) {
        await_query(&cluster.nodes[standby], "SELECT count(*) = 100 FROM ledger");
    }
    primary
}

#[test]
fn a_lagging_former_leader_is_not_promoted_by_its_restored_key() {
    let (mut cluster, backup) = back_up_and_switch_over();
    let walsender = "SELECT pid FROM pg_stat_replication WHERE application_name = 'pg1'";
    let _lagging = Frozen::process(&cluster.nodes[1], walsender);
    insert_rows(&cluster.nodes[1], 1..=100);

    let marks: Vec<usize> = cluster.nodes.iter().map(Node::log_mark).collect();
    cluster.etcd[0].restore_ahead(&backup, 200);
    let primary = await_recovery(&cluster);
    cluster.nodes[0].await_reason(marks[0], "ReleasingOutdatedLock");
    for (node, mark) in cluster.nodes.iter().zip(marks) {
        assert_no_reason(node, mark, &["Rewinding"]);
    }
    let summary = await_event(&cluster.nodes[primary], "failover.completed", |event| {
        event["timeline"] == 3
    });
    assert_eq!(summary["data"]["synchronous"], false, "{summary}");
    assert_eq!(summary["data"]["cause"], "dcs_restored", "{summary}");
}

#[test]
fn agents_that_start_after_the_restore_wait_for_every_member() {
    let (mut cluster, backup) = back_up_and_switch_over();
    cluster.nodes[0].kill_node();
    insert_rows(&cluster.nodes[1], 1..=100);
    cluster.nodes[2].kill_node();
    cluster.nodes[1].kill_node();
    cluster.etcd[0].restore(&backup);
    cluster.nodes.iter().for_each(Node::revoke_lease);

    cluster.nodes[0].start();
    eventually(PATIENCE, "pg1 waits for the other members", || {
        assert!(!is_writable(&cluster.nodes[0]), "pg1 was promoted");
        (cluster.nodes[0].reason() == "DcsRolledBack").then_some(())
    });
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    await_recovery(&cluster);
}
