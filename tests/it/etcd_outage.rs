//! etcd hangs, or some of its members fail.

use crate::support::*;
use crate::watchdog::{Device, steps};
use std::collections::BTreeSet;
use std::time::Duration;

#[test]
fn a_frozen_etcd_stops_writes_before_the_lease_expires_and_they_resume_afterwards() {
    let cluster = Cluster::start(2, short_lease_options());
    enable_rewind(&cluster);
    let primary = cluster.await_primary();
    let writer = cluster.write();
    enable_sync_mode(&cluster, &writer);
    cluster.etcd[0].freeze();
    let frozen = Instant::now();

    eventually(PATIENCE, "PostgreSQL is read-only", || {
        cluster.nodes[primary]
            .try_sql("SELECT pg_is_in_recovery()")
            .is_ok_and(|t| t == ["t"])
            .then_some(())
    });
    let last = writer.acks().last().expect("an acknowledged row").sent;
    // Whatever etcd granted, it granted before it was frozen.
    assert!(
        last < frozen + Duration::from_secs(20),
        "a row that was sent {:?} after the freeze was acknowledged",
        last - frozen
    );
    assert_eq!(
        cluster.primary(),
        None,
        "no member reports itself as the primary"
    );
    for node in &cluster.nodes {
        assert_eq!(node.sql("SELECT pg_is_in_recovery()"), ["t"]);
    }

    let before = writer.acks().len();
    cluster.etcd[0].thaw();
    eventually(PATIENCE, "the cluster serves again", || {
        (writer.acks().len() > before + 20).then_some(())
    });
    let new = cluster.await_primary();
    let acks = writer.stop();
    let rows: BTreeSet<i64> = cluster.nodes[new]
        .rows()
        .expect("rows")
        .into_iter()
        .collect();
    let lost: Vec<_> = acks.iter().filter(|ack| !rows.contains(&ack.id)).collect();
    assert!(lost.is_empty(), "acknowledged rows are missing: {lost:?}");
    cluster
        .others(new)
        .into_iter()
        .for_each(|n| cluster.await_streaming(n));
}

#[test]
fn a_dead_or_unresponsive_endpoint_does_not_prevent_startup() {
    let mut cluster = Cluster::prepare(
        2,
        pgherd_testkit::cluster::ClusterOptions {
            etcd_members: 3,
            ..options()
        },
    );
    // The first endpoint refuses one node's connections and is unresponsive for the other.
    cluster.nodes[0].etcd_links[0].cut();
    cluster.nodes[1].etcd_links[0].stall();
    cluster.etcd[0].kill();
    cluster
        .nodes
        .iter_mut()
        .for_each(pgherd_testkit::node::Node::start);
    let primary = cluster.await_complete();
    let writer = cluster.write();

    // Another endpoint fails after the first has recovered. Its clients switch endpoints.
    cluster.etcd[0].restart();
    cluster
        .nodes
        .iter()
        .for_each(|node| node.etcd_links[0].heal());
    cluster
        .nodes
        .iter()
        .for_each(|node| node.etcd_links[1].cut());
    cluster.await_acks(&writer, 50);
    cluster.await_complete();
    assert_eq!(cluster.primary(), Some(primary));
    assert_undisturbed(&writer.stop());
}

#[test]
fn an_agent_waits_until_etcd_is_available() {
    let mut cluster = Cluster::prepare(1, options());
    cluster.etcd[0].kill();
    cluster.nodes[0].start();
    await_logged(&cluster.nodes[0], 0, "WARNING", &["etcd"]);
    eventually(PATIENCE, "the REST API responds", || {
        cluster.nodes[0].get("/liveness")
    });
    assert_eq!(cluster.nodes[0].check("/primary"), Some(503));
    assert_eq!(cluster.nodes[0].check("/liveness"), Some(200));
    assert!(
        !cluster.nodes[0].data_dir().exists(),
        "nothing is initialized while the cluster state is unknown"
    );
    cluster.etcd[0].restart();
    cluster.await_complete();
}

#[test]
fn the_watchdog_waits_for_the_fence() {
    let mut cluster = Cluster::prepare(1, short_lease_options());
    let mut device = Device::of(&cluster.nodes[0], "automatic");
    cluster.nodes[0].start();
    cluster.await_complete();
    device.await_output("the watchdog is armed", |output| {
        steps(output).starts_with("C1")
    });
    let before = device.output.len();
    cluster.nodes[0].cut_etcd();
    device.await_output(
        "the watchdog is disarmed after PostgreSQL has stopped",
        |output| output.ends_with('V'),
    );
    let since = &device.output[before..];
    let (_, last) = since
        .rsplit_once("Ctimeout=")
        .expect("the watchdog was set to fire after the fence deadline");
    assert!(
        last.ends_with("\n1V"),
        "the watchdog was set once and did not fire: {since:?}"
    );
    cluster.nodes[0].heal_etcd();
    device.await_output("the watchdog is armed again", |output| {
        steps(output).contains("VC1")
    });
    assert_eq!(cluster.await_primary(), 0);
}

#[test]
fn one_frozen_or_unreachable_etcd_member_does_not_affect_clients() {
    // The remaining etcd members can be slow to elect a leader.
    let options = pgherd_testkit::cluster::ClusterOptions {
        etcd_members: 3,
        ..options_with(60, 1, 5)
    };
    let cluster = Cluster::start(1, options);
    let primary = cluster.await_primary();
    let node = &cluster.nodes[primary];
    let writer = cluster.write();
    for etcd in &cluster.etcd {
        // One of the members is etcd's leader.
        etcd.freeze();
        await_renewal(node);
        await_renewal(node);
        etcd.thaw();
    }
    for member in 0..3 {
        cluster
            .nodes
            .iter()
            .for_each(|node| node.etcd_links[member].stall());
        await_renewal(node);
        await_renewal(node);
        cluster
            .nodes
            .iter()
            .for_each(|node| node.etcd_links[member].heal());
    }
    cluster.await_acks(&writer, 10);
    assert_eq!(cluster.primary(), Some(primary));
    assert_undisturbed(&writer.stop());
}
