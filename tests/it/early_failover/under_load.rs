//! Repeated failures under load lose no acknowledged row, and a healthy leader is never replaced.

use super::{await_successor, await_voters, cluster_with};
use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::proxy::Spoil;
use pgherd_testkit::writer::Writer;
use serde_json::{Value, json};
use std::time::Duration;

/// The number of concurrent clients.
const CLIENTS: i64 = 4;
/// The delay of each response on the leader's slow network.
const SLOW: Spoil = Spoil::Late(300);

/// Starts the writers. Each round and client has its own range of row numbers.
fn load(cluster: &Cluster, round: usize) -> Vec<Writer> {
    let round = i64::try_from(round).expect("a small number");
    let first = |client| (round * CLIENTS + client) * 1_000_000;
    let clients = (1..=CLIENTS).map(|client| cluster.write_on(first(client)));
    clients.collect()
}

/// The primary's node dies or freezes while another standby lacks the last rows.
fn deaths(mode: &Value, standbys: usize) {
    let (mut cluster, mut primary) = cluster_with(mode, standbys);
    cluster.nodes[primary].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    let (mut acks, mut early) = (Vec::new(), 0);
    for death in 0..repetitions("PGHERD_TEST_EARLY_DEATHS", 2) {
        await_voters(&cluster, standbys);
        let (old, freezes) = (primary, death % 2 == 1);
        let before = load(&cluster, 2 * death);
        cluster.await_acks(&before[0], 30);
        let lagging = cluster.others(old)[death / 2 % 2];
        let mut lagging = Some(Frozen::receiver(&cluster.nodes[lagging]));
        cluster.await_acks(&before[0], 30);
        if standbys == 1 {
            // No member is eligible while the synchronous standby is being replaced.
            await_voters(&cluster, 1);
        }
        let key = leader_key(&cluster);
        if freezes {
            cluster.nodes[old].freeze_node();
        } else {
            cluster.nodes[old].kill_processes();
        }
        // Both voters must stop their WAL receivers, and a frozen process cannot exit.
        lagging.take_if(|_| standbys == 2);
        let after = load(&cluster, 2 * death + 1);
        primary = await_successor(&after[0], old);
        early += usize::from(leader_key(&cluster).create_revision == key.create_revision);
        drop(lagging);
        if freezes {
            cluster.nodes[old].thaw_node();
        } else {
            cluster.nodes[old].start();
        }
        assert_eq!(
            cluster.await_complete(),
            primary,
            "the old leader follows the new one"
        );
        acks.extend(before.into_iter().chain(after).flat_map(Writer::stop));
        assert_nothing_lost(&cluster, primary, &acks);
        println!("{mode}: {} deaths, {early} early failovers", death + 1);
    }
    assert!(early > 0, "every failover waited for the lease to expire");
}

#[test]
fn failures_in_synchronous_mode_lose_no_data() {
    deaths(&json!(true), 1);
}

#[test]
fn failures_in_quorum_mode_lose_no_data() {
    deaths(&json!("quorum"), 2);
}

/// Causes routine operational disturbances.
fn disturb(cluster: &mut Cluster, leader: usize, client: &Writer) {
    cluster.nodes[leader].sql("CHECKPOINT");
    reinitialize_replica(cluster, leader);
    slow_leader_network(&cluster.nodes[leader]);
    cluster.nodes[leader].freeze();
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(1) {
        cluster.await_acks(client, 1);
    }
    cluster.nodes[leader].thaw();
    for standby in cluster.others(leader) {
        cluster.nodes[standby].freeze_node();
        await_voters(cluster, 1);
        cluster.await_acks(client, 30);
        cluster.nodes[standby].thaw_node();
        cluster.await_complete();
        await_voters(cluster, 2);
    }
}

fn reinitialize_replica(cluster: &mut Cluster, leader: usize) {
    let replica = &cluster.nodes[cluster.others(leader)[0]];
    let mark = replica.log_mark();
    let (code, text) = send_when_free(replica, "POST", "/reinitialize", &json!({}));
    assert_eq!(code, 200, "{text}");
    eventually(PATIENCE, "the replica is reinitialized", || {
        was_cloned_since(replica, mark).then_some(())
    });
    cluster.await_complete();
    await_voters(cluster, 2);
}

fn slow_leader_network(leader: &Node) {
    let links = || {
        leader
            .etcd_links
            .iter()
            .chain([&leader.pg_link, &leader.rest_link])
    };
    links().for_each(|link| link.spoil(SLOW));
    for _ in 0..5 {
        await_renewal(leader);
    }
    links().for_each(|link| link.heal());
}

#[test]
fn a_healthy_leader_is_not_replaced() {
    let (mut cluster, leader) = cluster_with(&json!("quorum"), 2);
    cluster.nodes[leader].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    let before = leader_key(&cluster);
    let clients = load(&cluster, 0);
    let begun = Instant::now();
    let lasts_s = repetitions("PGHERD_TEST_CALM_S", 1);
    while begun.elapsed().as_secs() < lasts_s as u64 {
        disturb(&mut cluster, leader, &clients[0]);
        let now = leader_key(&cluster);
        assert_eq!(
            (now.text(), now.mod_revision),
            (before.text(), before.mod_revision),
            "the leader key was not touched"
        );
        println!("{} s without a failover", begun.elapsed().as_secs());
    }
    let acks: Vec<_> = clients.into_iter().flat_map(Writer::stop).collect();
    assert!(acks.iter().all(|ack| ack.node == leader));
    assert_nothing_lost(&cluster, leader, &acks);
}
