//! The managed store with databases. `store_membership` tests it without them.

use crate::support::{assert_nothing_lost, options};
use pgherd_testkit::cluster::{Cluster, ClusterOptions, PATIENCE};
use pgherd_testkit::eventually::eventually_blocking;
use pgherd_testkit::managed_store::listing;
use pgherd_testkit::node::Node;
use pgherd_tls::{ClientFiles, IdentityFiles};
use rustix::process::Signal;
use std::fs;

/// Nodes without a `store` section yet. The last ones are witnesses.
pub fn prepare(databases: usize, witnesses: usize) -> Cluster {
    let options = ClusterOptions {
        etcd_members: 0,
        ..options()
    };
    let mut cluster = Cluster::prepare(databases + witnesses, options);
    for node in &mut cluster.nodes[databases..] {
        node.is_witness = true;
    }
    cluster
}

/// Starts all nodes as members of one store. `more` is added to the `store` section.
pub fn start_all(cluster: &mut Cluster, more: &str) {
    let lines = listing(&cluster.nodes) + more;
    for node in &mut cluster.nodes {
        node.configure_store(&lines);
        node.start();
    }
}

pub fn await_all_voters(cluster: &Cluster) {
    for node in &cluster.nodes {
        node.await_voters(cluster.nodes.len());
    }
}

/// The lease remains valid.
pub fn power_off(node: &mut Node) {
    node.kill_processes();
    node.kill_etcd();
}

fn two_databases_and_a_witness() -> Cluster {
    let mut cluster = prepare(2, 1);
    start_all(&mut cluster, "");
    await_all_voters(&cluster);
    cluster.await_complete();
    cluster
}

#[test]
fn a_single_node_grows_to_two_databases_and_a_witness_without_a_restart_of_postgresql() {
    let mut cluster = prepare(2, 1);
    cluster.nodes[0].configure_store("");
    cluster.nodes[0].start();
    let writer = cluster.write();
    let (postmaster, single) = (
        cluster.nodes[0].postmaster(),
        cluster.nodes[0].await_voters(1),
    );
    assert!(cluster.run(0, &["list"]).contains("Leader"));

    let lines = listing(&cluster.nodes);
    cluster
        .nodes
        .iter()
        .for_each(|it| it.configure_store(&lines));
    cluster.nodes[0].signal_agent(Signal::HUP);
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    await_all_voters(&cluster);
    assert_eq!(cluster.await_complete(), 0);
    cluster.await_acks(&writer, 20);

    let grown = cluster.nodes[2].await_voters(3);
    assert_eq!(grown["id"], single["id"]);
    assert_eq!(grown["failures_tolerated"], 1);
    assert_eq!(grown["members"][2]["role"], "witness");
    assert_eq!(cluster.nodes[0].postmaster(), postmaster);
    assert_eq!(cluster.nodes[2].check("/replica"), Some(503));
    assert!(
        cluster.run(2, &["list"]).contains("pg2"),
        "from the witness"
    );
    assert_nothing_lost(&cluster, 0, &writer.stop());

    cluster.run(0, &["pause", "--wait"]);
    assert!(cluster.nodes[2].terminate().success());
    assert!(cluster.nodes[2].etcd_pid().is_some(), "in maintenance mode");
}

#[test]
fn etcd_outlives_a_crashed_agent_is_restarted_and_stops_with_the_agent() {
    let mut cluster = prepare(1, 0);
    cluster.nodes[0].configure_store("");
    cluster.nodes[0].start();
    cluster.await_primary();
    let node = &mut cluster.nodes[0];
    let (etcd, store) = (node.etcd_pid().unwrap(), node.await_voters(1));

    node.kill_agent();
    let listed = cluster.run(0, &["list"]);
    assert!(
        listed.contains("pg1"),
        "found in the node's files: {listed}"
    );
    let node = &mut cluster.nodes[0];
    node.start();
    node.await_voters(1);
    assert_eq!(node.etcd_pid(), Some(etcd));

    node.kill_etcd();
    eventually_blocking(PATIENCE, "etcd is restarted", || node.etcd_pid());
    assert_eq!(node.await_voters(1)["id"], store["id"]);
    assert!(node.terminate().success());
    assert_eq!(node.etcd_pid(), None);

    node.start();
    cluster.await_primary();
    cluster.run(0, &["pause", "--wait"]);
    assert!(cluster.nodes[0].terminate().success());
    assert!(cluster.nodes[0].etcd_pid().is_some(), "in maintenance mode");
}

#[test]
fn one_survivor_recovers_the_store_and_the_old_members_follow_when_they_return() {
    let mut cluster = two_databases_and_a_witness();
    let writer = cluster.write();
    let (primary, old) = (cluster.await_primary(), cluster.nodes[0].await_voters(3));
    let (survivor, acks) = (1 - primary, writer.stop());
    cluster.await_caught_up(primary, survivor);
    let refusal = cluster.try_run(survivor, &["store", "recover", "--force"]);
    assert!(refusal.unwrap_err().contains("has a quorum"));

    // The survivor restarts too, so its etcd serves no requests at all.
    cluster.nodes.iter_mut().for_each(power_off);
    cluster.nodes[survivor].start();
    cluster.nodes[survivor].await_store("no quorum", |it| {
        it["id"] == old["id"] && it["quorum"] == false
    });
    let node = &cluster.nodes[survivor];
    let mut recover = node.command();
    let recover = recover
        .args(["store", "recover", "--force", "--accept-loss"])
        .args([&cluster.nodes[primary].name, "-c"])
        .arg(node.config());
    let output = recover.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(cluster.await_primary(), survivor);
    assert_nothing_lost(&cluster, survivor, &acks);
    cluster.nodes[survivor].sql("CREATE TABLE after_recovery ()");

    // The old members are a majority of the old store. One of them has lost its database.
    fs::remove_dir_all(cluster.nodes[primary].data_dir()).unwrap();
    for node in cluster.others(survivor) {
        cluster.nodes[node].start();
    }
    await_all_voters(&cluster);
    assert_eq!(cluster.await_complete(), survivor);
    let new = cluster.nodes[primary].await_voters(3);
    assert!(new["id"] != old["id"] && new["generation"] == 2, "{new}");
    cluster.nodes[primary].sql("SELECT FROM after_recovery");
}

#[test]
fn the_secret_secures_the_rest_api() {
    let mut cluster = prepare(2, 1);
    start_all(&mut cluster, "  secure_restapi: true\n");
    let is_complete = |list: &String| list.contains("Leader") && list.contains("streaming");
    eventually_blocking(PATIENCE, "a primary and a standby", || {
        cluster.try_run(2, &["list"]).ok().filter(is_complete)
    });
    cluster.run(2, &["pause", "--wait"]);

    let node = &mut cluster.nodes[0];
    let directory = node.store_directory();
    let mut reload_with = |certificate: Option<&str>| {
        let files = ClientFiles {
            authorities: Some(directory.join("restapi-ca.crt")),
            identity: certificate.map(|name| IdentityFiles {
                certificate: directory.join(name),
                key: None,
                password: None,
            }),
            ..ClientFiles::default()
        };
        node.rest_tls = Some(files.read().unwrap().config().unwrap());
        let response = node.request("POST", "/reload", "", PATIENCE);
        response.map(|response| response.status)
    };
    assert_eq!(reload_with(None), Some(403));
    assert_eq!(
        reload_with(Some("member.pem")),
        None,
        "the store has another CA"
    );
    assert_eq!(reload_with(Some("restapi-client.pem")), Some(202));
}
