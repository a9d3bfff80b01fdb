//! A changed path of the managed store is not lost data.

use crate::store::{await_all_voters, prepare, start_all};
use pgherd_managed_store::find_etcd;
use pgherd_process::PidFd;
use pgherd_testkit::node::Node;
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A value for `store.data_dir`. A node kills only the etcd at its default path when it is dropped.
struct Disk(PathBuf);

impl Disk {
    fn of(node: &Node, name: &str) -> Self {
        Self(node.directory().join(name))
    }

    fn data(&self) -> PathBuf {
        self.0.join("pgherd-etcd")
    }

    fn key(&self) -> String {
        format!("  data_dir: {}\n", self.0.display())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Some(etcd) = find_etcd(&self.data()).and_then(|pid| PidFd::open(pid).ok()) {
            let _ = etcd.signal(Signal::KILL);
        }
    }
}

fn replace_path(node: &Node, old: &Path, new: &Path) {
    let line = |path: &Path| format!("data_dir: {}\n", path.display());
    let text = fs::read_to_string(node.config()).unwrap();
    fs::write(node.config(), text.replace(&line(old), &line(new))).unwrap();
}

/// Whether `pgherd check` succeeds, and its diagnostics.
fn check(node: &Node) -> (bool, String) {
    let output = node
        .command()
        .args(["check", "-i"])
        .arg(node.config())
        .output()
        .unwrap();
    (
        output.status.success(),
        String::from_utf8_lossy(&output.stderr).into_owned(),
    )
}

fn member_ids(node: &Node) -> Vec<Value> {
    let store = node.await_voters(3);
    let members = store["members"].as_array().unwrap();
    members.iter().map(|it| it["id"].clone()).collect()
}

#[test]
fn all_members_move_in_maintenance_mode_and_a_lost_disk_still_rejoins() {
    // Dropped after the agents, which would restart etcd.
    let mut disks = Vec::new();
    let mut cluster = prepare(1, 2);
    disks.extend(cluster.nodes.iter().map(|it| Disk::of(it, "disk")));
    start_all(&mut cluster, "");
    await_all_voters(&cluster);
    cluster.await_primary();
    let before = (member_ids(&cluster.nodes[0]), cluster.nodes[0].postmaster());
    cluster.run(0, &["pause", "--wait"]);
    for (node, disk) in cluster.nodes.iter_mut().zip(&disks) {
        match node.is_witness {
            true => replace_path(node, &node.store_directory(), &disk.0),
            false => node.add_section(&disk.key()),
        }
        let (is_valid, text) = check(node);
        assert!(node.terminate().success());
        node.start();
        node.await_voters(3);
        assert!(node.etcd_pid().is_none() && find_etcd(&disk.data()).is_some());
        assert!(is_valid && text.contains("disk/pgherd-etcd"), "{text}");
    }
    cluster.run(0, &["resume", "--wait"]);
    let node = &mut cluster.nodes[0];
    assert_eq!((member_ids(node), node.postmaster()), before);

    assert!(node.terminate().success());
    fs::remove_dir_all(&disks[0].0).unwrap();
    node.start();
    assert_ne!(member_ids(node), before.0);
}

/// A single node cannot rejoin, so its store survives only with its data.
#[test]
fn a_single_node_keeps_its_store_through_every_change_of_a_path() {
    let (a, b, link, beside_moved);
    let mut cluster = prepare(1, 0);
    [a, b, link, beside_moved] =
        ["a", "b", "link", "moved.pgherd/store"].map(|it| Disk::of(&cluster.nodes[0], it));
    cluster.nodes[0].configure_store(&a.key());
    cluster.nodes[0].start();
    cluster.await_primary();
    let node = &mut cluster.nodes[0];
    let id = node.await_voters(1)["id"].clone();
    let start = |node: &mut Node, key: &str| {
        node.configure_store(key);
        node.start();
        assert_eq!(node.await_voters(1)["id"], id);
    };

    // An earlier release has left no record.
    node.terminate();
    fs::remove_file(node.store_directory().join("location.json")).unwrap();
    start(node, &b.key());
    assert!(!a.data().exists());

    // The operator has moved the directory under the running etcd.
    node.kill_agent();
    fs::rename(b.data(), a.data()).unwrap();
    start(node, &a.key());
    assert_eq!(find_etcd(&b.data()), None);

    // An unusable destination is refused before etcd is stopped.
    node.kill_agent();
    node.configure_store("  data_dir: /proc/none\n");
    assert!(!check(node).0);
    node.start();
    assert!(!node.wait_for_agent().success() && find_etcd(&a.data()).is_some());

    // The operator's copy is outdated.
    let copy = Command::new("cp")
        .arg("-a")
        .args([a.data(), b.data()])
        .status();
    assert!(copy.unwrap().success());
    node.etcdctl(&["put", "key", "after the copy"]).unwrap();
    start(node, &b.key());
    assert!(
        node.etcdctl(&["get", "key"])
            .unwrap()
            .contains("after the copy")
    );

    // Another name for the same directory, and then the default.
    node.kill_agent();
    symlink(&b.0, &link.0).unwrap();
    start(node, &link.key());
    node.terminate();
    start(node, "");

    // The data directory has moved without the state directory, and moves back.
    let (data, moved) = (node.data_dir(), node.directory().join("moved"));
    for (old, new) in [(&data, &moved), (&moved, &data)] {
        node.terminate();
        fs::rename(old, new).unwrap();
        replace_path(node, old, new);
        start(node, "");
        assert_eq!(beside_moved.data().exists(), *new == moved);
    }
}
