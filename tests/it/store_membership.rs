//! Membership and maintenance of the managed store. Every node is a witness.

use crate::store::{await_all_voters, power_off, prepare, start_all};
use pgherd_testkit::cluster::{Cluster, PATIENCE};
use pgherd_testkit::eventually::eventually_blocking;
use pgherd_testkit::managed_store::{SECRET, listing};
use pgherd_testkit::node::Node;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::net::TcpListener;
use std::time::Duration;

/// The time that an operator takes to start the last member.
const LATE_START: Duration = Duration::from_secs(7);

fn three_members() -> Cluster {
    let mut cluster = prepare(0, 3);
    start_all(&mut cluster, "");
    await_all_voters(&cluster);
    cluster
}

fn await_problem(node: &Node, id: &str, text: &str) -> Value {
    node.await_store(&format!("{id} with {text:?}"), |store| {
        let mut problems = store["problems"].as_array().into_iter().flatten();
        problems.any(|it| it["id"] == id && it["text"].as_str().is_some_and(|it| it.contains(text)))
    })
}

/// A write can time out while etcd elects a leader. Repeating it has no further effect.
fn put(node: &Node, key: &str, value: &str) {
    eventually_blocking(PATIENCE, "etcd accepts a write", || {
        node.etcdctl(&["put", key, value]).ok()
    });
}

#[test]
fn a_wiped_member_makes_no_quorum_with_an_outdated_one_and_rejoins_under_a_new_id() {
    let mut cluster = three_members();
    let before = cluster.nodes[1].await_voters(3);
    power_off(&mut cluster.nodes[2]);
    put(&cluster.nodes[0], "acknowledged", "yes");
    cluster.nodes[..2].iter_mut().for_each(power_off);

    // The first member of the list would found a store if it forgot the old one.
    fs::remove_dir_all(cluster.nodes[0].store_directory()).unwrap();
    cluster.nodes[0].start();
    await_problem(&cluster.nodes[0], "store_waiting", "pg2, pg3");
    cluster.nodes[2].start();
    let waiting = await_problem(&cluster.nodes[0], "store_no_quorum", "");
    assert_eq!(waiting["id"], before["id"]);
    assert_eq!(cluster.nodes[0].etcd_pid(), None);

    cluster.nodes[1].start();
    await_all_voters(&cluster);
    let after = cluster.nodes[0].await_voters(3);
    assert_eq!(after["id"], before["id"]);
    assert_ne!(after["members"][0]["id"], before["members"][0]["id"]);
    let read = cluster.nodes[0].etcdctl(&["get", "--print-value-only", "acknowledged"]);
    assert_eq!(read.as_deref(), Ok("yes"));
}

#[test]
fn a_lost_member_is_replaced_after_the_list_has_changed() {
    let mut cluster = three_members();
    power_off(&mut cluster.nodes[2]);
    for node in &cluster.nodes[..2] {
        await_problem(node, "store_member_down", "pg3");
    }
    let refusal = cluster
        .try_run(0, &["store", "restart", "pg1"])
        .unwrap_err();
    assert!(refusal.contains("quorum"), "{refusal}");
    let remove_if_needed = ["store", "remove", "pg3", "--if-needed"];
    assert!(cluster.try_run(0, &remove_if_needed).is_err());

    let new = cluster.add_node();
    cluster.nodes[new].is_witness = true;
    let lines = listing([0, 1, new].map(|node| &cluster.nodes[node]));
    for node in [0, 1, new] {
        cluster.nodes[node].configure_store(&lines);
    }
    cluster.nodes[new].start();
    for node in &cluster.nodes[..2] {
        node.signal_agent(Signal::HUP);
        await_problem(node, "store_member_unlisted", "pg3");
    }
    await_problem(&cluster.nodes[new], "store_waiting", "pg3");
    cluster.run(0, &["store", "remove", "pg3"]);
    let store = cluster.nodes[new].await_voters(3);
    assert_eq!(store["members"][2]["name"], "pg4");
    assert!(cluster.try_run(0, &["store", "remove", "pg3"]).is_err());
    assert!(cluster.run(0, &remove_if_needed).starts_with("Not changed"));
}

#[test]
fn a_rolling_restart_replaces_every_etcd_process_and_keeps_the_members() {
    let mut cluster = prepare(0, 3);
    let lines = listing(&cluster.nodes);
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        if index == 2 {
            std::thread::sleep(LATE_START);
        }
        node.configure_store(&lines);
        node.start();
    }
    await_all_voters(&cluster);
    let pids = || cluster.nodes.iter().map(Node::etcd_pid).collect::<Vec<_>>();
    let (old_pids, before) = (pids(), cluster.nodes[0].await_voters(3));
    cluster.run(0, &["store", "restart"]);
    for (old, new) in old_pids.iter().zip(pids()) {
        assert!(new.is_some() && new != *old);
    }
    assert_eq!(
        cluster.nodes[0].await_voters(3)["members"],
        before["members"]
    );
    let log = cluster.nodes.iter().flat_map(Node::log);
    let warnings: Vec<_> = log
        .filter(|it| it.contains("WARNING") || it.contains("ERROR"))
        .collect();
    assert!(warnings.is_empty(), "{warnings:#?}");
}

#[test]
fn a_frozen_etcd_is_restarted_but_not_one_without_a_quorum() {
    let mut cluster = three_members();
    let before = cluster.nodes[0].await_voters(3);
    let freeze = |node: &Node| {
        let pid = node.etcd_pid().unwrap();
        kill_process(Pid::from_raw(pid).unwrap(), Signal::STOP).unwrap();
        pid
    };
    let await_restart = |node: &Node, old| {
        eventually_blocking(PATIENCE, "etcd is restarted", || {
            node.etcd_pid().filter(|it| Some(*it) != old)
        })
    };
    // The agent of the frozen etcd starts last, so the other agent would kill its etcd first.
    power_off(&mut cluster.nodes[2]);
    cluster.nodes[1].kill_agent();
    let frozen = freeze(&cluster.nodes[1]);
    // An etcd that starts without a quorum does not respond either.
    power_off(&mut cluster.nodes[0]);
    cluster.nodes[0].start();
    let waiting = await_restart(&cluster.nodes[0], None);
    cluster.nodes[0].await_log(0, "ERROR");
    cluster.nodes[1].start();
    await_restart(&cluster.nodes[1], Some(frozen));

    cluster.nodes[2].start();
    assert_eq!(
        cluster.nodes[0].await_voters(3)["members"],
        before["members"]
    );
    assert_eq!(cluster.nodes[0].etcd_pid(), Some(waiting));
}

#[test]
fn a_damaged_record_is_rebuilt_and_never_causes_a_second_store() {
    let mut cluster = prepare(0, 1);
    start_all(&mut cluster, "");
    let node = &mut cluster.nodes[0];
    let (before, directory) = (node.await_voters(1), node.store_directory());
    let record = || fs::read_to_string(directory.join("store.json")).ok();
    let files = ["store.json", "store.copy.json"];
    let damage = |node: &mut Node, count| {
        eventually_blocking(PATIENCE, "a complete record", || {
            record().filter(|it| it.contains("pg1"))
        });
        power_off(node);
        for name in files.iter().take(count) {
            fs::write(directory.join(name), "{\"rec\0").unwrap();
        }
    };
    for count in [1, 2] {
        damage(node, count);
        node.start();
        assert_eq!(node.await_voters(1), before);
    }

    // In addition, the disk with etcd's data directory is not mounted.
    damage(node, 2);
    let (data, unmounted) = (directory.join("pgherd-etcd"), directory.join("unmounted"));
    fs::rename(&data, &unmounted).unwrap();
    node.start();
    await_problem(node, "store_waiting", "store.json");
    fs::rename(&unmounted, &data).unwrap();
    assert_eq!(node.await_voters(1), before);
}

/// The wrapper lowers etcd's quota, so that a few writes fill it.
#[test]
fn writes_resume_after_etcd_has_reached_its_quota() {
    let mut cluster = prepare(0, 1);
    let node = &mut cluster.nodes[0];
    let wrapper = node.add_script(
        "small-etcd",
        r#"exec etcd "$@" --quota-backend-bytes=1000000"#,
    );
    node.configure_store(&format!(
        "{}  binary: {}\n",
        listing([&*node]),
        wrapper.display()
    ));
    node.start();
    node.await_voters(1);
    let value = "x".repeat(100_000);
    let write = || node.etcdctl(&["put", "large", &value]).err();
    eventually_blocking(PATIENCE, "etcd rejects a write", || {
        write().filter(|error| error.contains("space exceeded"))
    });
    put(node, "large", "small");
    node.await_voters(1);
}

#[test]
fn a_wrong_secret_a_busy_port_and_a_missing_binary_are_named() {
    let mut cluster = prepare(0, 3);
    let lines = listing(&cluster.nodes);
    let other_secret = lines.replace(SECRET, &format!("{SECRET}0"));
    cluster.nodes[0].configure_store(&format!("{lines}  binary: /nonexistent/etcd\n"));
    cluster.nodes[1].configure_store(&other_secret);
    cluster.nodes[2].configure_store(&lines);
    cluster.nodes.iter_mut().for_each(Node::start);
    let (founder, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    await_problem(founder, "store_agent_down", "store.secret");
    let refusal = cluster.try_run(0, &["store", "recover", "--force"]);
    assert!(refusal.unwrap_err().contains("store.secret"));

    second.configure_store(&lines);
    second.signal_agent(Signal::HUP);
    await_problem(founder, "store_etcd_failed", "/nonexistent/etcd");

    let busy = TcpListener::bind(("127.0.0.1", founder.store_port())).unwrap();
    founder.configure_store(&lines);
    founder.signal_agent(Signal::HUP);
    await_problem(founder, "store_etcd_failed", "store.port");
    drop(busy);
    await_all_voters(&cluster);
    assert!(
        !cluster
            .nodes
            .iter()
            .flat_map(Node::log)
            .any(|line| line.contains(SECRET))
    );
}
