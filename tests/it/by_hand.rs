//! An operator or a package script runs `pg_ctl`, bypassing the agent.

use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::writer::Writer;
use serde_json::json;

/// Asserts that the leader lock and the timeline are unchanged and that no acknowledged row is
/// lost.
fn assert_leader_unchanged(
    cluster: &mut Cluster,
    primary: usize,
    began: (u32, i64),
    writer: Writer,
) {
    cluster.await_acks(&writer, 20);
    assert_eq!(cluster.await_complete(), primary);
    assert_eq!(
        (
            timeline(&cluster.nodes[primary]),
            leader_key(cluster).create_revision
        ),
        began
    );
    assert_nothing_lost(cluster, primary, &writer.stop());
}

/// Two nodes whose agents run `script` before starting PostgreSQL. `pg_ctl` is unaffected.
fn cluster_with_start_script(script: &str) -> Cluster {
    let mut cluster = Cluster::prepare(2, options());
    let script = format!("case \"$*\" in *--port=*) {script};; esac; exec \"$real\" \"$@\"");
    for node in &cluster.nodes {
        replace_program_of(node, "postgres", &script);
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.await_complete();
    cluster
}

/// `pg_ctl` always wins the race against the agent's own start attempt.
#[test]
fn a_manually_restarted_leader_keeps_the_leader_lock() {
    let mut cluster = cluster_with_start_script("while [ -e ../by_hand ]; do sleep 0.05; done");
    let pg_ctl = |node: &Node, order: &str| {
        let by_hand = node.write_file("by_hand", "");
        let done = pg_ctl(node, order);
        std::fs::remove_file(by_hand).expect("unblock the agent");
        done
    };
    let primary = cluster.await_primary();
    let began = (
        timeline(&cluster.nodes[primary]),
        leader_key(&cluster).create_revision,
    );
    let writer = cluster.write();
    assert!(
        pg_ctl(&cluster.nodes[primary], "restart"),
        "pg_ctl is not disturbed"
    );
    cluster.await_acks(&writer, 5);
    assert!(pg_ctl(&cluster.nodes[1 - primary], "restart"));
    assert!(pg_ctl(&cluster.nodes[primary], "stop"));
    assert_leader_unchanged(&mut cluster, primary, began, writer);
}

/// The agent cannot start PostgreSQL and releases the leader lock, just as an operator starts the
/// server.
#[test]
fn a_manually_started_server_accepts_no_writes_after_the_leader_lock_is_released() {
    let mut cluster = cluster_with_start_script("[ ! -e ../broken ] || exit 1");
    let old = cluster.await_primary();
    let writer = cluster.write();
    let broken = cluster.nodes[old].write_file("broken", "");
    let mark = cluster.nodes[old].log_mark();
    assert!(pg_ctl(&cluster.nodes[old], "stop"));
    cluster.nodes[old].await_reason(mark, "StartFailedReleasing");
    pg_ctl(&cluster.nodes[old], "start"); // The start fails or yields a standby.
    eventually(PATIENCE, "another node is the leader", || {
        (cluster.primary()? != old).then_some(())
    });
    std::fs::remove_file(broken).expect("remove the fault");
    cluster.await_acks(&writer, 20);
    let acks = writer.stop();
    assert_eq!(cluster.await_complete(), 1 - old);
    assert_nothing_lost(&cluster, 1 - old, &acks);
}

#[test]
fn a_scripted_pause_restart_and_resume_keeps_the_leader() {
    // The leader lock of a stopped server is kept for one `loop_wait`.
    let mut cluster = Cluster::start(2, options_with(60, 20, 5));
    let primary = cluster.await_primary();
    let began = (
        timeline(&cluster.nodes[primary]),
        leader_key(&cluster).create_revision,
    );
    let writer = cluster.write();
    for _ in 0..2 {
        cluster.run(primary, &["pause", "--wait"]);
        assert!(pg_ctl(&cluster.nodes[primary], "restart"));
        cluster.run(primary, &["resume"]);
        cluster.await_acks(&writer, 5);
    }
    assert_leader_unchanged(&mut cluster, primary, began, writer);
}

/// The leader lock was released, and maintenance mode ends before the agent observes the restarted
/// server.
#[test]
fn a_primary_that_was_down_for_long_in_maintenance_mode_regains_the_leader_lock() {
    let mut cluster = Cluster::prepare(2, options());
    // The replica would not wait long for a frozen agent.
    cluster.nodes[1].add_section("tags: {nofailover: true}");
    cluster.nodes.iter_mut().for_each(Node::start);
    let primary = cluster.await_complete();
    let began_on = timeline(&cluster.nodes[primary]);
    let writer = cluster.write();
    cluster.run(primary, &["pause", "--wait"]);
    assert!(pg_ctl(&cluster.nodes[primary], "stop"));
    eventually(PATIENCE, "the leader lock is released", || {
        cluster.keys().get("leader").is_none().then_some(())
    });
    assert_eq!(cluster.nodes[primary].status()["state"], "stopped");
    cluster.nodes[primary].freeze();
    assert!(pg_ctl(&cluster.nodes[primary], "start"));
    let (code, _) = send(
        &cluster.nodes[1 - primary],
        "PATCH",
        "/config",
        &json!({"pause": null}),
    );
    assert_eq!(code, 200);
    cluster.nodes[primary].thaw();
    cluster.await_acks(&writer, 20);
    assert_eq!(cluster.await_complete(), primary);
    assert_eq!(timeline(&cluster.nodes[primary]), began_on);
    assert_nothing_lost(&cluster, primary, &writer.stop());
}
