//! The stand-in responds to the primary's health checks while the agent is down.

use crate::log_messages;
use crate::support::*;
use pgherd_testkit::cluster::ClusterOptions;
use pgherd_testkit::node::Node;
use rustix::process::Signal;
use std::net::TcpListener;

/// A lease that does not expire during a test.
fn long_lease_options() -> ClusterOptions {
    options_with(600, 1, 5)
}

/// Kills the agent that started at `mark`, once it has reported a running primary to the guard.
/// `/primary` alone is not enough, because it also succeeds while PostgreSQL is starting.
fn kill_agent(node: &mut Node, mark: usize) {
    node.await_log(mark, log_messages::GUARD_READY);
    node.await_rest_api();
    eventually(PATIENCE, "PostgreSQL runs as the primary", || {
        (node.check("/health")? == 200 && node.check("/primary")? == 200).then_some(())
    });
    await_idle_fence_thread(node);
    node.kill_agent();
}

fn await_idle_fence_thread(node: &Node) {
    let tasks = format!("/proc/{}/task", node.agent_pid().expect("an agent"));
    let is_idle_fence = |task: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        stat.contains("(fence) S ")
    };
    eventually(PATIENCE, "the fence thread is idle", || {
        let mut tasks = std::fs::read_dir(&tasks).ok()?.flatten();
        tasks.any(is_idle_fence).then_some(())
    });
}

/// The stand-in closes its port while PostgreSQL is slow, so this waits for a response.
fn stand_in_status(node: &Node, path: &str) -> u16 {
    let response = eventually(PATIENCE, "the stand-in responds", || node.get(path));
    assert!(response.is_from_stand_in(), "{response:?}");
    response.status
}

fn await_port_closed(node: &Node) {
    eventually(PATIENCE, "the REST port is closed", || {
        TcpListener::bind(("127.0.0.1", node.rest_port)).ok()
    });
}

#[test]
fn the_stand_in_serves_https_between_agents_and_exits_with_the_guard() {
    let options = ClusterOptions {
        https: true,
        ..long_lease_options()
    };
    let mut cluster = Cluster::start(1, options);
    let node = &mut cluster.nodes[0];
    let postmaster = node.postmaster();
    node.add_section("tags:\n  zone: b");
    node.signal_agent(Signal::HUP);
    eventually(PATIENCE, "the tag is reloaded", || {
        (node.check("/health?tag_zone=b")? == 200).then_some(())
    });
    kill_agent(node, 0);
    for (path, status) in [
        ("/primary", 200),
        ("/read-only?tag_zone=b", 200),
        ("/read-only?tag_zone=a", 503),
        ("/liveness", 503),
    ] {
        assert_eq!(stand_in_status(node, path), status, "{path}");
    }

    let mark = node.log_mark();
    node.start();
    kill_agent(node, mark);
    assert_eq!(node.postmaster(), postmaster);
    assert_eq!(stand_in_status(node, "/primary"), 200);
    node.kill_guard();
    await_port_closed(node);
}

#[test]
fn the_stand_in_listens_only_while_postgresql_is_responsive() {
    let mut cluster = Cluster::start(1, long_lease_options());
    let node = &mut cluster.nodes[0];
    kill_agent(node, 0);
    assert_eq!(stand_in_status(node, "/primary"), 200);
    let check = node.command().arg("check").arg(node.config()).output();
    let check = check.expect("run pgherd check");
    assert!(check.status.success(), "the port is not taken: {check:?}");
    node.signal_postgres(Signal::STOP);
    await_port_closed(node);
    node.signal_postgres(Signal::CONT);
    assert_eq!(stand_in_status(node, "/primary"), 200);
    node.kill_postmaster();
    await_port_closed(node);
}
