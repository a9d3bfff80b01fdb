//! A node's disk is full or unwritable. The node reports PostgreSQL's error, steps down, and
//! recovers automatically once the cause is fixed.

use crate::support::*;
use pgherd_testkit::node::{Node, command};
use pgherd_testkit::writer::Writer;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The state and the reason that the node reports.
fn shown(node: &Node) -> (String, String) {
    let status = node.status();
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    (
        text(&status["state"]),
        text(&status["pgherd"]["reason"]["text"]),
    )
}

/// Waits until the node reports this state and this PostgreSQL error.
fn await_shown(node: &Node, state: &str, words: &str) {
    let what = format!("{} shows {state:?} and {words:?}", node.name);
    let mut last = Default::default();
    eventually(PATIENCE, &what, || {
        last = shown(node);
        (last.0 == state && last.1.contains(words)).then_some(())
    });
}

fn permit(node: &Node, directory: &str, mode: u32) {
    let path = node.data_dir().join(directory);
    std::fs::set_permissions(&path, Permissions::from_mode(mode)).expect("change permissions");
}

/// Returns the cluster, its primary, a caught-up replica and a running writer.
fn pair(options: ClusterOptions) -> (Cluster, usize, usize, Writer) {
    let cluster = Cluster::start(2, options);
    enable_rewind(&cluster);
    let old = cluster.await_primary();
    let writer = cluster.write();
    cluster.await_caught_up(old, 1 - old);
    (cluster, old, 1 - old, writer)
}

#[test]
fn a_primary_that_cannot_use_its_wal_directory_steps_down_and_recovers() {
    let (mut cluster, old, new, writer) = pair(options());
    let mark = cluster.nodes[old].log_mark();
    permit(&cluster.nodes[old], "pg_wal", 0o000);
    cluster.nodes[old].kill_postmaster();
    cluster.nodes[old].await_reason(mark, "StartFailedReleasing");
    cluster.nodes[old].await_event_since(mark, "operation.failed", |data| {
        data["why"]
            .as_str()
            .is_some_and(|cause| cause.contains("Permission denied"))
    });
    eventually(PATIENCE, "another node is the leader", || {
        (cluster.primary()? == new).then_some(())
    });
    cluster.await_acks(&writer, 20);
    await_shown(&cluster.nodes[old], "start failed", "Permission denied");
    permit(&cluster.nodes[old], "pg_wal", 0o700);
    assert_eq!(cluster.await_complete(), new);
    await_shown(&cluster.nodes[old], "running", "");
}

#[test]
fn a_replica_with_an_unreadable_data_directory_reports_it_and_recovers() {
    let mut cluster = cluster(2);
    let replica = 1 - cluster.await_primary();
    let mark = cluster.nodes[replica].log_mark();
    permit(&cluster.nodes[replica], "global", 0o000);
    cluster.nodes[replica].kill_postmaster();
    let node = &cluster.nodes[replica];
    eventually(PATIENCE, "the status reports the error", || {
        shown(node).1.contains("Permission denied").then_some(())
    });
    node.await_log(mark, "Permission denied");
    eventually(PATIENCE, "the member key reports the error", || {
        let member = cluster
            .keys()
            .get(&format!("members/{}", node.name))?
            .json();
        member["pgherd_reason"]
            .as_str()?
            .contains("Permission denied")
            .then_some(())
    });
    permit(node, "global", 0o700);
    cluster.await_complete();
}

/// Simulates a full disk by limiting the file size.
fn limit_files(node: &Node, bytes: &str) {
    let limit = |pid: String| {
        let mut limit = command(Path::new("prlimit"), &node.data_dir());
        let done = limit
            .arg(format!("--fsize={bytes}:"))
            .args(["--pid", &pid])
            .status();
        done.expect("run prlimit (util-linux)").success()
    };
    assert!(limit(node.agent_pid().expect("an agent").to_string()));
    if let Some(pid) = node.postmaster() {
        let ended = || node.postmaster() != Some(pid);
        assert!(limit(pid.to_string()) || ended());
    }
}

#[test]
fn a_primary_that_cannot_write_wal_steps_down_and_recovers() {
    let (mut cluster, old, new, writer) = pair(ClusterOptions {
        wal_segment_mb: 16,
        ..options()
    });
    let mark = cluster.nodes[old].log_mark();
    // Smaller than a WAL segment, larger than any other file.
    limit_files(&cluster.nodes[old], "8000000");
    cluster.nodes[old].kill_postmaster();
    let fills = "SELECT pg_switch_wal() FROM generate_series(1, 20)";
    eventually(PATIENCE, "the leader lock is released", || {
        let _ = cluster.nodes[old].try_sql(fills);
        (cluster.keys().get("leader")?.text() == cluster.nodes[new].name).then_some(())
    });
    cluster.await_acks(&writer, 20);
    eventually(PATIENCE, "the agent logs PostgreSQL's error", || {
        ["File too large", "No space left"]
            .iter()
            .find_map(|words| cluster.nodes[old].logged_since(mark, words))
    });
    limit_files(&cluster.nodes[old], "unlimited");
    assert_eq!(cluster.await_complete(), new);
}
