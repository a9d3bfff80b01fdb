//! A leader whose agent responds, but whose primary cannot serve, is replaced too.

use super::*;
use std::path::PathBuf;

/// Crash recovery blocks until this value is dropped, because a file that it reads is a FIFO.
pub struct BlockedRecovery(PathBuf);

impl BlockedRecovery {
    pub fn of(node: &Node) -> Self {
        // A checkpoint would replace the file, and a promotion leaves one running.
        node.sql("CHECKPOINT");
        let path = node.data_dir().join("pg_logical/replorigin_checkpoint");
        std::fs::remove_file(&path).expect("remove the file");
        let mut mkfifo = std::process::Command::new("mkfifo");
        let made = mkfifo.args(["-m", "666"]).arg(&path).status();
        assert!(made.expect("mkfifo").success());
        Self(path)
    }
}

impl Drop for BlockedRecovery {
    fn drop(&mut self) {
        let _writer = std::fs::File::options()
            .read(true)
            .write(true)
            .open(&self.0);
        let _ = std::fs::remove_file(&self.0);
    }
}

pub fn kill_backend(node: &Node) {
    let _ = node.try_sql("COPY (SELECT) TO PROGRAM 'kill -KILL $PPID'");
}

/// Waits until the leader's agent has observed its synchronous standby.
pub fn await_synchronous_walsender(leader: &Node) {
    eventually(PATIENCE, "the leader reports a synchronous standby", || {
        let status = leader.status();
        let mut standbys = status["replication"].as_array()?.iter();
        standbys.any(|it| it["sync_state"] == "sync").then_some(())
    });
}

fn slow_recovery_fails_over(mut cluster: Cluster, old: usize, cause: &str) {
    let writer = cluster.write();
    await_synchronous_walsender(&cluster.nodes[old]);
    let blocked = BlockedRecovery::of(&cluster.nodes[old]);
    kill_backend(&cluster.nodes[old]);
    let new = await_successor(&writer, old);
    drop(blocked);
    assert_eq!(cluster.nodes[old].reason_since(0, "WalLost"), None);
    let stopped = cluster.nodes[old].reason_since(0, "RecoveryTooSlow");
    assert!(stopped.is_some(), "the recovery could have completed");
    await_event(&cluster.nodes[new], "failover.completed", |event| {
        event["cause"] == cause
    });
    assert_eq!(cluster.await_complete(), new);
    assert_nothing_lost(&cluster, new, &writer.stop());
}

#[test]
fn a_voter_takes_over_during_the_recovery_from_a_backend_crash() {
    let (cluster, old) = cluster_with(&json!(true), 1);
    slow_recovery_fails_over(cluster, old, "early_failover");
}

#[test]
fn a_leader_without_early_failover_releases_the_lock_during_a_slow_recovery() {
    let mut cluster = cluster(2);
    enable_rewind(&cluster);
    configure(
        &cluster,
        json!({"synchronous_mode": true, "early_failover": false}),
    );
    let old = cluster.await_complete();
    await_voters(&cluster, 1);
    slow_recovery_fails_over(cluster, old, "stepped_down");
}

#[test]
fn a_primary_that_was_demoted_without_the_dcs_is_replaced_before_its_lease_expires() {
    let (mut cluster, old) = cluster_with(&json!(true), 1);
    configure(&cluster, json!({"dcs_outage_demote": "retry_timeout"}));
    let before = leader_key(&cluster);
    let writer = cluster.write();
    cluster.nodes[old].cut_etcd();
    let new = await_successor(&writer, old);
    assert_eq!(leader_key(&cluster).create_revision, before.create_revision);
    cluster.nodes[old].heal_etcd();
    assert_eq!(cluster.await_complete(), new);
    assert_nothing_lost(&cluster, new, &writer.stop());
}
