//! Graceful shutdown of an agent.

use crate::scenario::assert_no_reason;
use crate::support::*;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::time::Duration;

#[test]
fn a_replica_takes_over_at_the_release_of_the_key() {
    let mut cluster = Cluster::start(2, options_with(60, 10, 10));
    let old = cluster.await_primary();
    let old_name = cluster.nodes[old].name.clone();
    let before = leader_key(&cluster);
    let writer = cluster.write();
    await_candidate(&cluster, None);
    let requested_at = Instant::now();
    cluster.nodes[old].signal_agent(Signal::TERM);
    let mut statuses = Vec::new();
    eventually(PATIENCE, "the REST API closes", || {
        let status = cluster.nodes[old].check("/leader");
        statuses.extend(status);
        status.is_none().then_some(())
    });
    assert!(
        requested_at.elapsed() >= Duration::from_secs(1),
        "a health check with a one-second interval observes the demotion"
    );
    let since = statuses.iter().position(|code| *code == 503);
    let since = since.expect("/leader returns 503 before the agent exits");
    assert!(
        statuses[since..].iter().all(|code| *code == 503),
        "/leader keeps returning 503: {statuses:?}"
    );
    assert_eq!(cluster.nodes[old].wait_for_agent().code(), Some(0));
    assert_eq!(
        cluster.nodes[old].postmaster(),
        None,
        "PostgreSQL was stopped"
    );
    let lock_file = cluster.nodes[old].data_dir().join("postmaster.pid");
    assert!(!lock_file.exists(), "a clean stop leaves no lock file");

    eventually(PATIENCE, "another node is the leader", || {
        cluster
            .keys()
            .get("leader")
            .filter(|key| key.text() != old_name)
    });
    let member = cluster
        .keys()
        .get(&format!("members/{old_name}"))
        .expect("the old member's key");
    assert_eq!(member.json()["state"], "stopped");
    assert_eq!(member.lease, before.lease);
    assert!(
        cluster.keys().seconds_left(before.lease).is_some(),
        "the leader lock was released before its lease expired"
    );

    let new = cluster.await_primary();
    let summary = &await_event(&cluster.nodes[new], "failover.completed", |_| true)["data"];
    assert_eq!(
        [&summary["cause"], &summary["wal_loss"]],
        ["shutdown", "none"]
    );
    await_metric(
        &cluster.nodes[new],
        "pgherd_planned_leader_changes_total",
        |count| count == 1.0,
    );
    cluster.await_acks(&writer, 20);
    let acks = writer.stop();
    let rows: BTreeSet<i64> = cluster.nodes[new]
        .rows()
        .expect("rows")
        .into_iter()
        .collect();
    let lost: Vec<_> = acks.iter().filter(|ack| !rows.contains(&ack.id)).collect();
    assert!(
        lost.is_empty(),
        "a graceful shutdown loses no data: {lost:?}"
    );

    let mark = cluster.nodes[old].log_mark();
    cluster.nodes[old].start();
    cluster.await_streaming(old);
    assert!(!was_cloned_since(&cluster.nodes[old], mark));
    let divergence = [
        "CheckingDivergence",
        "Diverged",
        "Rewinding",
        "ReplacingDiverged",
    ];
    assert_no_reason(&cluster.nodes[old], mark, &divergence);
    cluster.await_caught_up(new, old);
    assert_eq!(cluster.nodes[old].rows(), cluster.nodes[new].rows());
}

#[test]
fn a_replica_restart_does_not_affect_the_primary() {
    let mut cluster = cluster(2);
    let primary = cluster.await_primary();
    let replica = 1 - primary;
    let before = leader_key(&cluster);
    let writer = cluster.write();
    assert_eq!(cluster.nodes[replica].terminate().code(), Some(0));
    assert_eq!(cluster.nodes[replica].postmaster(), None);
    cluster.await_acks(&writer, 20);
    cluster.nodes[replica].start();
    cluster.await_streaming(replica);
    assert_eq!(leader_key(&cluster).mod_revision, before.mod_revision);
    assert_undisturbed(&writer.stop());
}
