//! Failures of a running server that PostgreSQL reports only in its log, or not at all.

use super::server::await_text;
use super::{await_cleared, entries};
use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::writer::connect;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs;

/// A reload also repeats the checks of the server.
fn reload(node: &Node) {
    node.signal_agent(Signal::HUP);
}

#[test]
fn a_crash_and_a_failed_start_are_reported_with_their_cause() {
    let cluster = cluster(1);
    let node = &cluster.nodes[cluster.await_primary()];
    // A start logs to the collector's file from a certain point on.
    node.sql("ALTER SYSTEM SET logging_collector = on");
    assert_eq!(send(node, "POST", "/restart", &json!({})).0, 200);
    cluster.await_primary();
    assert_eq!(node.events_since(0, "condition.raised"), []);

    let writer = node.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'");
    let pid = Pid::from_raw(writer[0].parse().expect("a number")).expect("a pid");
    kill_process(pid, Signal::KILL).expect("kill the WAL writer");
    let cause = format!("(PID {}) was terminated by signal 9", writer[0]);
    await_text(node, "postgres_crashed", &["crash recovery", &cause]);
    cluster.await_primary();
    crate::status::await_status(&cluster, 0, (1, "WARNING"), &cause);
    reload(node);
    await_cleared(node, "postgres_crashed");

    let directory = node.data_dir().join("pg_replslot");
    let aside = directory.with_extension("aside");
    fs::rename(&directory, &aside).expect("move the directory");
    node.kill_postmaster();
    await_text(
        node,
        "postgres_crashed",
        &["exited unexpectedly", "signal 9"],
    );
    let error = "FATAL: could not open directory \"pg_replslot\"";
    crate::status::await_status(&cluster, 0, (2, "CRITICAL"), error);
    fs::rename(&aside, &directory).expect("restore the directory");
    cluster.await_primary();
    assert_eq!(
        entries(node, "postgres_crashed").map(|it| it.len()),
        Some(1)
    );
}

#[test]
fn failing_checkpoints_and_exhausted_connections_are_reported() {
    let cluster = cluster(1);
    let node = &cluster.nodes[cluster.await_primary()];
    let directory = node.data_dir().join("pg_logical/snapshots");
    let aside = directory.with_extension("aside");
    node.sql("CHECKPOINT");
    fs::rename(&directory, &aside).expect("move the directory");
    node.try_sql("CHECKPOINT").expect_err("a failure");
    reload(node);
    await_text(node, "checkpoint_failing", &["pg_logical/snapshots"]);
    fs::rename(&aside, &directory).expect("restore the directory");
    node.sql("CHECKPOINT");
    reload(node);
    await_cleared(node, "checkpoint_failing");

    let max: u64 = node.sql("SHOW max_connections")[0]
        .parse()
        .expect("a number");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    // With the agent's connection, only those of superusers remain.
    let clients: Vec<_> = (0..max - 4)
        .map(|_| runtime.block_on(connect(node.pg_port)).expect("connect"))
        .collect();
    await_text(node, "connections_exhausted", &["max_connections"]);
    let summary = node.get("/summary").expect("a response").json();
    let connections = &summary["members"][0]["connections"];
    assert_eq!(connections["max"], max);
    assert!(connections["used"].as_u64() >= Some(max - 3), "{summary}");
    drop((clients, runtime));
    await_cleared(node, "connections_exhausted");
}
