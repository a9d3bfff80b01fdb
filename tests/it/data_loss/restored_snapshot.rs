//! A member's data and state directories are restored from a snapshot. Name and timeline still
//! match, and so may the leader's lease, but acknowledged commits are missing.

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

/// The standby's snapshot has the rows 1 to 100. Both members have the rows 1 to 1,000.
fn cluster_with_standby_snapshot() -> Cluster {
    let mut cluster = Cluster::prepare(2, options());
    let settings = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    bootstrap_with(&cluster, &settings);
    start_with_ledger(&mut cluster);
    enable_rewind(&cluster);
    await_sync_standbys(&cluster, &["pg2"]);
    insert_rows(&cluster.nodes[0], 1..=100);
    take_snapshot(&cluster.nodes[1]);
    insert_rows(&cluster.nodes[0], 101..=1_000);
    cluster
}

/// Returns when the primary has observed the failure, and has completed two DCS requests since.
fn revert_standby(cluster: &mut Cluster) {
    cluster.nodes[1].kill_node();
    restore_snapshot(&cluster.nodes[1]);
    let primary = &cluster.nodes[0];
    eventually(PATIENCE, "the primary notices the failure", || {
        let status = primary.status();
        (status["state"] == "running" && status["replication"].get(0).is_none()).then_some(())
    });
    (0..2).for_each(|_| await_renewal(primary));
}

#[test]
fn a_standby_reverted_to_a_snapshot_is_promoted_only_by_a_manual_failover() {
    let mut cluster = cluster_with_standby_snapshot();
    revert_standby(&mut cluster);
    cluster.nodes[0].kill_node();
    cluster.nodes[1].start();
    eventually(PATIENCE, "the reverted standby reports WalLost", || {
        let reported = has_reported(&cluster.nodes[1], "WalLost");
        assert_not_primary(&cluster.nodes[1]);
        reported.then_some(())
    });
    eventually(PATIENCE, "pgherd list names the override", || {
        let list = cluster.run(1, &["list"]);
        list.contains("recovered: pgherd failover --candidate pg2")
            .then_some(())
    });

    cluster.run(1, &["failover", "test", "--candidate", "pg2", "--force"]);
    assert_eq!(cluster.await_primary(), 1);
    eventually(PATIENCE, "the leader publishes the accepted loss", || {
        let status = cluster.keys().get("status")?.json();
        (status["pgherd_accepted_losses"] == json!([1])).then_some(())
    });
    cluster.nodes[0].start();
    cluster.await_streaming(0);
    assert_rows(&cluster.nodes[0], 1..=100);
}

#[test]
fn a_former_primary_keeps_the_commits_that_a_reverted_standby_has_lost() {
    let mut cluster = cluster_with_standby_snapshot();
    revert_standby(&mut cluster);
    cluster.nodes[0].kill_node();
    // As if the primary had failed before it could publish the standby's position.
    let mut status = cluster.keys().get("status").expect("a status key").json();
    status["pgherd_flushed"] = json!({});
    cluster
        .keys()
        .put("status", status.to_string().as_bytes(), 0);
    cluster.nodes[1].start();
    assert_eq!(cluster.await_primary(), 1);

    let mark = cluster.nodes[0].log_mark();
    cluster.nodes[0].start();
    eventually(PATIENCE, "the member key names pgherd reinit", || {
        assert_no_reason(&cluster.nodes[0], mark, &["Rewinding"]);
        needs_reinit(&cluster, 0).then_some(())
    });
    assert!(cluster.try_run(1, &["status"]).is_err(), "the status is OK");
    cluster.nodes[0].terminate();
    cluster.nodes[0].revoke_lease();
    assert_eq!(rows_while_down(&cluster.nodes[0]).len(), 1_000);
}
