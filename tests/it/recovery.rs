//! A crashed primary that must not or cannot be restarted.

use crate::support::*;
use serde_json::json;

/// Kills the postmaster once a standby is eligible, and waits until the agent decides to fail over.
fn crash_and_await_step_down(cluster: &Cluster, primary: usize) {
    await_candidate(cluster, None);
    let node = &cluster.nodes[primary];
    let mark = node.log_mark();
    node.kill_postmaster();
    node.await_reason(mark, "StoppedToFailOver");
}

#[test]
fn a_crashed_primary_fails_over_if_primary_start_timeout_is_zero() {
    let mut cluster = cluster(2);
    configure(
        &cluster,
        json!({"primary_start_timeout": 0, "postgresql": {"use_pg_rewind": true}}),
    );
    let old = cluster.await_primary();
    cluster.nodes[old].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    cluster.await_caught_up(old, 1 - old);
    crash_and_await_step_down(&cluster, old);
    eventually(PATIENCE, "another node is the leader", || {
        (cluster.primary()? == 1 - old).then_some(())
    });
    assert_eq!(cluster.await_complete(), 1 - old);
}

#[test]
fn a_crashed_primary_without_a_candidate_is_restarted_anyway() {
    let cluster = cluster(1);
    configure(&cluster, json!({"primary_start_timeout": 0}));
    let (postmaster, began_on) = (cluster.nodes[0].postmaster(), timeline(&cluster.nodes[0]));
    cluster.nodes[0].kill_postmaster();
    eventually(PATIENCE, "the primary is running again", || {
        let responses = cluster.nodes[0]
            .try_sql("SELECT pg_is_in_recovery()")
            .is_ok_and(|response| response == ["f"]);
        (responses && cluster.nodes[0].postmaster() != postmaster).then_some(())
    });
    assert_eq!(timeline(&cluster.nodes[0]), began_on);
}

#[test]
fn a_primary_in_a_crash_loop_steps_down() {
    let mut cluster = cluster(2);
    configure(&cluster, json!({"postgresql": {"use_pg_rewind": true}}));
    let old = cluster.await_primary();
    let began_on = timeline(&cluster.nodes[old]);
    for _ in 0..2 {
        let mark = cluster.nodes[old].log_mark();
        let postmaster = cluster.nodes[old].postmaster();
        cluster.nodes[old].kill_postmaster();
        let (restarted, _) = cluster.nodes[old].await_reason(mark, "StartingPrimaryAfterFailure");
        eventually(PATIENCE, "another postmaster runs", || {
            let running = cluster.nodes[old].postmaster()?;
            (Some(running) != postmaster).then_some(())
        });
        // Until then the agent would treat another crash as a failed start.
        cluster.nodes[old].await_reason(restarted, "LeaderWithLock");
        assert_eq!(timeline(&cluster.nodes[old]), began_on);
        cluster.await_caught_up(old, 1 - old);
    }
    crash_and_await_step_down(&cluster, old);
    eventually(PATIENCE, "another node is the leader", || {
        (cluster.primary()? == 1 - old).then_some(())
    });
    assert_eq!(cluster.await_complete(), 1 - old);
}

#[test]
fn a_primary_whose_start_hangs_steps_down() {
    let mut cluster = cluster(2);
    configure(
        &cluster,
        json!({"primary_start_timeout": 3, "postgresql": {"use_pg_rewind": true}}),
    );
    let old = cluster.await_primary();
    cluster.nodes[old].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    cluster.await_caught_up(old, 1 - old);
    // Opening the FIFO for reading blocks forever, because it has no writer.
    let segment = cluster.nodes[old]
        .sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
        .remove(0);
    let place = cluster.nodes[old].data_dir().join("pg_wal").join(segment);
    let (aside, pipe) = (place.with_extension("aside"), place.with_extension("pipe"));
    let made = std::process::Command::new("mkfifo")
        .args(["-m", "666"])
        .arg(&pipe)
        .status();
    assert!(made.expect("mkfifo").success());
    let mark = cluster.nodes[old].log_mark();
    // Swap the files quickly: the running server must not write to the FIFO.
    std::fs::rename(&place, &aside).expect("move a segment");
    std::fs::rename(&pipe, &place).expect("put the pipe in its place");
    cluster.nodes[old].kill_postmaster();
    cluster.nodes[old].await_reason(mark, "StartTimedOut");
    eventually(PATIENCE, "another node is the leader", || {
        (cluster.primary()? == 1 - old).then_some(())
    });
    // The agent may already be waiting for the segment's header, and a rename would not wake it.
    std::fs::hard_link(&place, &pipe).expect("keep the pipe");
    let contents = std::fs::read(&aside).expect("read the segment");
    std::fs::rename(&aside, &place).expect("put the segment back");
    let writer = std::fs::File::options().read(true).write(true).open(&pipe);
    let mut writer = writer.expect("open the pipe");
    std::fs::remove_file(&pipe).expect("remove the pipe");
    std::io::Write::write_all(&mut writer, &contents[..4096]).expect("write the header");
    assert_eq!(cluster.await_complete(), 1 - old);
}
