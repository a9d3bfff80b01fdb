//! Failsafe mode: the primary keeps running during an etcd outage if all members acknowledge it.

use crate::scenario::{
    bootstrap_with, freeze_until_replaced, long_lease, start_for_early_failover,
};
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;
use std::time::{Duration, Instant};

/// Long enough that a member that is busy for a few seconds does not cause a demotion.
const TTL_S: u32 = 20;

/// A cluster in failsafe mode with its topology in the `failsafe` key, and a running writer.
fn prepared(nodes: usize) -> (Cluster, usize, pgherd_testkit::writer::Writer) {
    let options = ClusterOptions {
        mostly_waits: true,
        ..options_with(TTL_S, 2, 5)
    };
    let cluster = Cluster::start(nodes, options);
    let primary = cluster.await_primary();
    let writer = cluster.write();
    configure(&cluster, json!({"failsafe_mode": true}));
    eventually(
        PATIENCE,
        "the primary has read a failsafe key with all members",
        || {
            let members = cluster.nodes[primary].get("/failsafe")?.json();
            (members.as_object()?.len() == nodes).then_some(())
        },
    );
    assert_eq!(
        cluster
            .keys()
            .get("failsafe")
            .expect("a key")
            .json()
            .as_object()
            .map(|members| members.len()),
        Some(nodes)
    );
    (cluster, primary, writer)
}

#[test]
fn the_primary_continues_while_all_members_acknowledge_it() {
    let (mut cluster, primary, writer) = prepared(2);
    let began_on = timeline(&cluster.nodes[primary]);
    cluster.etcd[0].freeze();
    let long_after_the_lease = Instant::now() + Duration::from_secs(u64::from(TTL_S) + 3);
    eventually(
        PATIENCE,
        "rows are acknowledged long after the lease has expired",
        || (writer.acks().last()?.sent > long_after_the_lease).then_some(()),
    );
    eventually(PATIENCE, "the primary reports failsafe mode", || {
        let status = cluster.nodes[primary].status();
        (status["pgherd"]["reason"]["id"] == "FailsafeActive"
            && status["failsafe_mode_is_active"] == true)
            .then_some(())
    });
    assert_eq!(cluster.nodes[primary].check("/primary"), Some(200));
    cluster.etcd[0].thaw();
    eventually(PATIENCE, "the primary holds the leader lock", || {
        (cluster.keys().get("leader")?.text() == cluster.nodes[primary].name).then_some(())
    });
    assert_eq!(cluster.await_complete(), primary);
    assert_undisturbed(&writer.stop());
    assert_eq!(timeline(&cluster.nodes[primary]), began_on);
}

#[test]
fn one_unresponsive_member_stops_writes() {
    let (mut cluster, primary, writer) = prepared(3);
    enable_sync_mode(&cluster, &writer);
    let silent = cluster.others(primary)[0];
    cluster.nodes[silent].freeze();
    cluster.etcd[0].freeze();
    eventually(PATIENCE, "PostgreSQL is read-only", || {
        cluster.nodes[primary]
            .try_sql("SELECT pg_is_in_recovery()")
            .is_ok_and(|t| t == ["t"])
            .then_some(())
    });
    cluster.etcd[0].thaw();
    cluster.nodes[silent].thaw();
    let new = cluster.await_complete();
    cluster.await_acks(&writer, 20);
    assert_nothing_lost(&cluster, new, &writer.stop());
}

#[test]
fn restarted_agents_know_that_no_failsafe_acknowledgement_is_outstanding() {
    let (mut cluster, _, writer) = prepared(2);
    let all_began = Instant::now();
    eventually(
        PATIENCE,
        "any failsafe acknowledgement from before the first start has expired",
        || (all_began.elapsed() > Duration::from_secs(TTL_S.into())).then_some(()),
    );
    let marks: Vec<usize> = cluster.nodes.iter().map(|node| node.log_mark()).collect();
    let mut primary = cluster.await_complete();
    for node in [cluster.others(primary), vec![primary]].concat() {
        assert!(cluster.nodes[node].terminate().success());
        cluster.nodes[node].start();
        primary = cluster.await_complete();
    }
    for (node, mark) in cluster.nodes.iter().zip(marks) {
        assert_eq!(
            node.reason_since(mark, "MayHavePromised"),
            None,
            "{}",
            node.name
        );
    }
    assert_nothing_lost(&cluster, primary, &writer.stop());
}

/// The `ttl` outlasts every wait of the test, and so would a hold that the leader does not release.
#[test]
fn a_new_standby_takes_over_without_waiting_for_the_ttl() {
    let mut cluster = Cluster::prepare(3, long_lease());
    bootstrap_with(&cluster, &json!({"failsafe_mode": true}));
    start_for_early_failover(&mut cluster, "on");
    let is_released = |node: &Node| {
        let listed = node.get("/failsafe").map(|it| it.json());
        listed.is_some_and(|it| it[&node.name].is_string())
            && node.status()["pgherd"]["promised_ms"].is_null()
    };
    eventually(PATIENCE, "all members are listed and released", || {
        cluster.nodes.iter().all(is_released).then_some(())
    });
    let promoted = &cluster.nodes[freeze_until_replaced(&cluster)];
    assert_eq!(promoted.sql("SELECT count(*) FROM ledger"), ["100"]);
}

#[test]
fn a_stopped_standby_is_not_needed_during_a_dcs_outage() {
    let (mut cluster, primary, writer) = prepared(2);
    enable_sync_mode(&cluster, &writer);
    assert!(cluster.nodes[1 - primary].terminate().success());
    let mark = cluster.nodes[primary].log_mark();
    cluster.etcd[0].kill();
    cluster.nodes[primary].await_reason(mark, "FailsafeActive");
    cluster.await_acks(&writer, 20);
    assert_undisturbed(&writer.stop());
}
