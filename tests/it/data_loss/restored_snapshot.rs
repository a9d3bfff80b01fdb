//! The leader's data and state directories are restored from a snapshot while its lease is valid.
//! Name, lease and timeline still match, but acknowledged commits are missing.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;
use std::fs;
use std::process::Command;

const DIRECTORIES: [&str; 2] = ["data", "data.pgherd"];

/// Takes a crash-consistent snapshot.
fn take_snapshot(node: &Node) {
    let snapshot = node.directory().join("snapshot");
    fs::create_dir(&snapshot).expect("create the snapshot directory");
    node.freeze_node();
    let copied = Command::new("cp")
        .arg("-a")
        .args(DIRECTORIES.map(|name| node.directory().join(name)))
        .arg(snapshot)
        .status();
    node.thaw_node();
    assert!(copied.expect("run cp").success());
}

fn restore_snapshot(node: &Node) {
    for name in DIRECTORIES {
        let target = node.directory().join(name);
        fs::remove_dir_all(&target).expect("remove the current directory");
        fs::rename(node.directory().join("snapshot").join(name), target)
            .expect("restore the directory");
    }
}

/// The leader's snapshot has the rows 1 to 100. Both members have the rows 1 to 1,000.
fn cluster_with_outdated_snapshot() -> Cluster {
    let mut cluster = Cluster::prepare(2, options());
    // The leader must still hold the lock when it returns.
    bootstrap_with(
        &cluster,
        &json!({"synchronous_mode": true, "early_failover": false}),
    );
    start_with_ledger(&mut cluster);
    insert_rows(&cluster.nodes[0], 1..=100);
    take_snapshot(&cluster.nodes[0]);
    await_sync_standbys(&cluster, &["pg2"]);
    insert_rows(&cluster.nodes[0], 101..=1_000);
    cluster
}

fn start_from_snapshot(cluster: &mut Cluster) {
    restore_snapshot(&cluster.nodes[0]);
    assert_eq!(leader_key(cluster).text(), "pg1", "the lease is valid");
    cluster.nodes[0].start();
}

fn assert_not_primary(restored: &Node) {
    assert!(
        !is_writable(restored),
        "the restored member runs as a primary with {:?} of 1000 rows",
        restored.rows().map(|rows| rows.len())
    );
}

fn assert_standby_takes_over(cluster: &mut Cluster) {
    eventually(PATIENCE, "the standby is promoted", || {
        assert_not_primary(&cluster.nodes[0]);
        is_writable(&cluster.nodes[1]).then_some(())
    });
    assert_rows(&cluster.nodes[1], 1..=1_000);
    assert_eq!(cluster.await_complete(), 1);
    cluster.await_caught_up(1, 0);
    assert_rows(&cluster.nodes[0], 1..=1_000);
}

#[test]
fn a_leader_restored_from_a_snapshot_steps_down_and_rejoins_as_a_replica() {
    let mut cluster = cluster_with_outdated_snapshot();
    cluster.nodes[0].kill_processes();
    start_from_snapshot(&mut cluster);
    assert_standby_takes_over(&mut cluster);
}

#[test]
fn a_leader_restored_from_a_snapshot_waits_for_a_synchronous_standby_that_is_down() {
    let mut cluster = cluster_with_outdated_snapshot();
    // With the standby down, the published position is the only evidence of the missing WAL.
    let position = cluster.nodes[0].sql("SELECT pg_current_wal_flush_lsn() - '0/0'");
    let position: u64 = position[0].parse().expect("a WAL position");
    eventually(PATIENCE, "the leader publishes its position", || {
        let published = cluster.keys().get("status")?.json()["optime"].as_u64()?;
        (published >= position).then_some(())
    });
    // The leader crashes first, so the standby stays in the sync key.
    cluster.nodes[0].kill_processes();
    cluster.nodes[1].kill_node();
    start_from_snapshot(&mut cluster);
    eventually(PATIENCE, "the restored member reports WalLost", || {
        let reported = has_reported(&cluster.nodes[0], "WalLost");
        assert_not_primary(&cluster.nodes[0]);
        reported.then_some(())
    });
    assert_eq!(sync_standbys(&cluster), ["pg2"]);

    cluster.nodes[1].start();
    assert_standby_takes_over(&mut cluster);
}
