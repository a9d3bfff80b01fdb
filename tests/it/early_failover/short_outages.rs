//! Outages that end without a failure: nothing irreversible happens on suspicion alone.

use crate::doctor::doctor;
use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;

/// A cluster whose primary is suspended. Without the DCS no standby takes over.
fn with_suspended_primary(options: ClusterOptions) -> Cluster {
    let mut cluster = Cluster::prepare(3, options);
    start_for_early_failover(&mut cluster, "quorum");
    cluster.nodes[0].sql("CREATE UNLOGGED TABLE cache AS SELECT 1");
    cluster.nodes.iter().for_each(Node::cut_etcd);
    cluster.nodes.iter().for_each(Node::isolate);
    await_suspension(&cluster.nodes[0]);
    cluster
}

#[test]
fn a_restarted_agent_resumes_a_suspended_primary() {
    let mut cluster = with_suspended_primary(long_lease());
    let primary = &mut cluster.nodes[0];
    assert_eq!(primary.check("/health"), Some(503));
    primary.kill_agent();
    primary.reconnect();
    primary.start();
    await_query(primary, "SELECT count(*) = 1 FROM cache");
    reconnect_to_leader(&cluster);
    assert_eq!(cluster.await_complete(), 0);
    insert_rows(&cluster.nodes[0], 101..=110);
}

#[test]
fn the_guard_process_kills_a_suspended_primary_whose_agent_has_died() {
    let mut cluster = with_suspended_primary(short_lease_options());
    cluster.nodes[0].kill_agent();
    eventually(PATIENCE, "PostgreSQL has exited", || {
        (!cluster.nodes[0].postgres_is_alive()).then_some(())
    });
}

#[test]
fn a_replaced_primary_reports_its_stall() {
    let mut cluster = Cluster::prepare(3, long_lease());
    start_for_early_failover(&mut cluster, "quorum");
    freeze_until_replaced(&cluster);
    let former = &cluster.nodes[0];
    former.thaw_node();
    let event = await_event(former, "leader.lost", |it| it["leader"] == "pg1");
    assert!(event["data"]["stall_ms"].as_u64() > Some(1500), "{event}");
    let setting = event["data"]["tolerated_by"].as_str().unwrap();
    let configuration = std::fs::read_to_string(former.config()).unwrap();
    eventually(PATIENCE, "doctor names the setting", || {
        let (_, report) = doctor(former, &configuration, 0o600);
        report.contains(setting).then_some(())
    });
}

/// The standbys reach the DCS first, and find the lock of a leader that has resigned.
#[test]
fn a_dcs_outage_ends_with_one_promotion_of_the_same_member() {
    let mut cluster = Cluster::prepare(3, short_lease_options());
    bootstrap_with(&cluster, &json!({"synchronous_mode_strict": true}));
    start_for_early_failover(&mut cluster, "on");
    cluster.etcd[0].kill();
    await_query(&cluster.nodes[0], "SELECT pg_is_in_recovery()");
    cluster.nodes[0].cut_etcd();
    let marks: Vec<_> = cluster.nodes.iter().map(Node::log_mark).collect();
    cluster.etcd[0].restart();
    for (standby, mark) in cluster.nodes.iter().zip(marks).skip(1) {
        standby.await_reason(mark, "Following");
    }
    cluster.nodes[0].heal_etcd();
    assert_eq!(cluster.await_complete(), 0);
    assert_eq!(timeline(&cluster.nodes[0]), 2);
    assert_rows(&cluster.nodes[0], 1..=100);
}
