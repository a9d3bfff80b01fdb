//! The managed store in `status`, `doctor` and the metrics.

use crate::doctor::{await_problems, doctor};
use crate::status::await_status;
use crate::store::{await_all_voters, power_off, prepare};
use crate::support::{PATIENCE, eventually};
use pgherd_testkit::managed_store::{SECRET, listing};
use std::fs;
use std::net::TcpListener;

const CRITICAL: (i32, &str) = (2, "CRITICAL");

#[test]
fn doctor_checks_a_node_before_the_store_exists() {
    let mut cluster = prepare(2, 1);
    let lines = listing(&cluster.nodes);
    cluster
        .nodes
        .iter()
        .for_each(|it| it.configure_store(&lines));
    let read = |node: usize| fs::read_to_string(cluster.nodes[node].config()).expect("read");
    let (settings, of_witness) = (read(0), read(2));
    let (before, after) = of_witness
        .split_once("\npostgresql:\n")
        .expect("a database");
    let of_witness = format!(
        "{before}{}",
        &after[after.find("\nstore:").expect("a store")..]
    );
    for (node, settings, agent) in [(0, &settings, "the agent"), (2, &of_witness, "the witness")] {
        let (code, text) = doctor(&cluster.nodes[node], settings, 0o600);
        assert!(code == Some(0) && text.contains(agent), "{text}");
    }

    cluster.nodes[2].start();
    await_status(&cluster, 2, CRITICAL, "waiting for pg1, pg2");
    let node = &cluster.nodes[0];
    let _occupied = TcpListener::bind(("127.0.0.1", node.store_port())).expect("bind");
    let broken = settings.replace(SECRET, &SECRET.replace('0', "1")) + "  binary: /missing\n";
    eventually(PATIENCE, "doctor reports all three errors", || {
        let (code, text) = doctor(node, &broken, 0o600);
        println!("{text}");
        let keys = ["store.port", "store.binary", "store.secret"];
        (code == Some(1) && keys.iter().all(|key| text.contains(key))).then_some(())
    });
}

#[test]
fn the_health_of_the_store_is_reported_until_its_quorum_is_lost() {
    let mut cluster = prepare(2, 1);
    crate::store::start_all(&mut cluster, "");
    await_all_voters(&cluster);
    cluster.await_complete();
    for (index, node) in cluster.nodes.iter().enumerate() {
        await_status(&cluster, index, (0, "OK"), "3 of 3 voters");
        await_problems(node, &[]);
        eventually(PATIENCE, "the metrics show a spare voter", || {
            let metrics = String::from_utf8(node.get("/metrics")?.body).ok()?;
            let mut series = metrics.lines();
            series
                .any(|it| it.starts_with("pgherd_store_failures_tolerated{") && it.ends_with(" 1"))
                .then_some(())
        });
    }

    power_off(&mut cluster.nodes[2]);
    await_status(&cluster, 0, (1, "WARNING"), "2 of 3 voters");
    await_problems(&cluster.nodes[0], &["store", "store", "failover"]);

    power_off(&mut cluster.nodes[1]);
    // The file of the dead witness still leads to the remaining agent.
    for node in [0, 2] {
        await_status(&cluster, node, CRITICAL, "no quorum");
    }
}
