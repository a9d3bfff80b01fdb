//! The leader's machine stalls, as during a snapshot or a live migration.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::{Node, command};
use pgherd_testkit::postgres::server_programs;
use pgherd_testkit::writer::Writer;
use rustix::process::Signal;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// A commit that only the deposed primary has. It was never acknowledged.
struct DivergedCommit {
    xid: String,
    segment: String,
}

impl DivergedCommit {
    /// Does `pg_waldump` find the commit record in this directory?
    fn is_in(&self, node: &Node, directory: &Path) -> bool {
        let output = command(&server_programs().join("pg_waldump"), node.directory())
            .args(["--rmgr=Transaction", "--xid", &self.xid])
            .arg(directory.join(&self.segment))
            .output()
            .expect("run pg_waldump");
        // The exit status is ignored, because pg_waldump reports the end of WAL as an error.
        String::from_utf8_lossy(&output.stdout).contains("COMMIT")
    }
}

/// Replaces the first node by an early failover, and resumes it with diverged WAL. Returns the new
/// primary.
fn diverge_during_stall(cluster: &Cluster) -> (usize, DivergedCommit) {
    let new = freeze_until_replaced(cluster);
    let old = &cluster.nodes[0];
    old.signal_postgres(Signal::CONT);
    let writer = Writer::start(vec![old.pg_port], 1_000);
    let xid = await_waiting_commit(old);
    let segment = old
        .sql("SELECT pg_walfile_name(pg_current_wal_flush_lsn())")
        .remove(0);
    old.thaw_node();
    assert_eq!(writer.stop(), []);
    (new, DivergedCommit { xid, segment })
}

#[test]
fn a_primary_replaced_by_an_early_failover_is_rewound_by_default() {
    let mut cluster = Cluster::prepare(3, long_lease());
    start_for_early_failover(&mut cluster, "on");
    let config = cluster.keys().get("config").expect("a config key").json();
    assert!(config["postgresql"]["use_pg_rewind"].is_null(), "{config}");
    let mark = cluster.nodes[0].log_mark();
    let (new, commit) = diverge_during_stall(&cluster);

    let old = &cluster.nodes[0];
    eventually(PATIENCE, "the old primary streams again", || {
        assert!(
            !needs_reinit(&cluster, 0),
            "the old primary waits for an operator: {}",
            member_key(&cluster, 0)["pgherd_reason"]
        );
        let standbys = cluster.streaming_from(new)?;
        standbys.contains(&old.name).then_some(())
    });
    assert!(!was_cloned_since(old, mark));
    insert_rows(&cluster.nodes[new], 101..=200);
    cluster.await_caught_up(new, 0);
    assert_rows(old, 1..=200);

    let saved = std::fs::read_dir(old.directory().join("data.pgherd/diverged_wal"));
    let saved = saved.expect("read diverged_wal").flatten();
    let saved: Vec<_> = saved.map(|entry| entry.path()).collect();
    assert!(
        saved.iter().any(|directory| commit.is_in(old, directory)),
        "transaction {} of segment {} is not in {saved:?}",
        commit.xid,
        commit.segment
    );
}

#[test]
fn a_primary_replaced_by_an_early_failover_stays_diverged_if_use_pg_rewind_is_false() {
    let mut cluster = Cluster::prepare(3, long_lease());
    start_for_early_failover(&mut cluster, "on");
    configure(&cluster, json!({"postgresql": {"use_pg_rewind": false}}));
    let (new, commit) = diverge_during_stall(&cluster);

    let old = &cluster.nodes[0];
    eventually(PATIENCE, "the old primary waits for an operator", || {
        let standbys = cluster.streaming_from(new)?;
        assert!(!standbys.contains(&old.name), "the old primary was rewound");
        (needs_reinit(&cluster, 0) && old.reason() == "Diverged" && !old.postgres_is_alive())
            .then_some(())
    });
    assert!(commit.is_in(old, &old.data_dir().join("pg_wal")));
}

#[test]
fn only_a_stall_longer_than_early_failover_timeout_causes_a_failover() {
    const TIMEOUT: Duration = Duration::from_secs(20);
    // More than twice as long as an early failover takes with the default timeout.
    const SHORT_STALL: Duration = Duration::from_secs(7);
    // The timeout may count from the last successful probe, which precedes the stall.
    const PROBE_MARGIN: Duration = Duration::from_secs(5);
    let mut cluster = Cluster::prepare(3, long_lease());
    bootstrap_with(
        &cluster,
        &json!({"early_failover_timeout": TIMEOUT.as_secs()}),
    );
    start_for_early_failover(&mut cluster, "on");

    let before = leader_key(&cluster);
    cluster.nodes[0].freeze_node();
    std::thread::sleep(SHORT_STALL);
    cluster.nodes[0].thaw_node();
    assert_eq!(
        leader_key(&cluster).text(),
        before.text(),
        "the short stall caused a failover"
    );
    insert_rows(&cluster.nodes[0], 101..=200);
    for standby in cluster.others(0) {
        cluster.await_caught_up(0, standby);
        let votes = event_data(&cluster.nodes[standby], "leader.pledged");
        assert!(
            votes.iter().all(|vote| vote["leader"].is_null()),
            "{votes:?}"
        );
    }
    // A renewal takes long enough for the standbys to have probed the resumed leader.
    await_renewal(&cluster.nodes[0]);
    assert_eq!(leader_key(&cluster), before);

    let stalled_at = Instant::now();
    let new = freeze_until_replaced(&cluster);
    let stall = stalled_at.elapsed();
    assert!(stall >= TIMEOUT - PROBE_MARGIN, "failover after {stall:?}");
    assert_rows(&cluster.nodes[new], 1..=200);
    cluster.nodes[0].thaw_node();
}
