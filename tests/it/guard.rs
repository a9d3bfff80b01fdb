//! The guard process fences PostgreSQL at the deadline when the agent cannot.

use crate::log_messages;
use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::writer::Ack;

/// Disables the agent of a leader with one standby, and asserts that PostgreSQL stops before the
/// lease expires.
fn await_fenced(cluster: &mut Cluster, leader: usize, take_agent: fn(&mut Node)) {
    let successor = 1 - leader;
    let mark = cluster.nodes[successor].log_mark();
    take_agent(&mut cluster.nodes[leader]);
    eventually(PATIENCE, "PostgreSQL is terminated", || {
        (!cluster.nodes[leader].postgres_is_alive()).then_some(())
    });
    assert_stopped_before_expiry(&cluster.nodes[leader], &cluster.nodes[successor], mark);
}

/// Waits until the other node accepts writes, then checks the order: all writes on the old primary,
/// the observed expiry of the leader key, the first write on the new primary.
fn assert_no_overlap(
    cluster: &Cluster,
    old: usize,
    watch: &LeaderWatch,
    acks: impl Fn() -> Vec<Ack>,
) {
    let on_new = |acks: &[Ack]| acks.iter().any(|ack| ack.node != old);
    eventually(PATIENCE, "the other node accepts writes", || {
        Some(acks()).filter(|acks| on_new(acks))
    });
    let name = &cluster.nodes[old].name;
    let (seen, gone) = watch.end_of(name);
    let (before, after): (Vec<Ack>, Vec<Ack>) = acks().into_iter().partition(|ack| ack.node == old);
    assert!(
        before.iter().all(|ack| ack.sent < gone.ended),
        "a write was acknowledged after the leader key had expired"
    );
    assert!(
        after[0].at > seen.begun,
        "the new primary wrote while the key named the old one"
    );
}

fn is_writable(node: &Node) -> bool {
    node.try_sql("SELECT pg_is_in_recovery()")
        .is_ok_and(|response| response == ["f"])
}

fn await_guard(node: &Node, mark: usize) -> i32 {
    node.await_log(mark, log_messages::GUARD_READY);
    node.guard().expect("a guard")
}

#[test]
fn a_primary_whose_agent_was_killed_is_fenced_before_its_lease_expires() {
    let mut cluster = Cluster::start(2, short_lease_options());
    enable_rewind(&cluster);
    let old = cluster.await_primary();
    let watch = LeaderWatch::start(cluster.keys());
    let writer = cluster.write();
    await_fenced(&mut cluster, old, |node| {
        node.kill_agent();
        assert!(node.guard().is_some(), "the guard outlives the agent");
    });
    assert_no_overlap(&cluster, old, &watch, || writer.acks());
    drop(writer.stop());
    assert_ne!(cluster.nodes[old].check("/primary"), Some(200));

    // The guard exits once both PostgreSQL and the agent have exited.
    eventually(PATIENCE, "the guard exits", || {
        cluster.nodes[old].guard().is_none().then_some(())
    });
    assert!(!cluster.nodes[old].postgres_is_alive());
    let mark = cluster.nodes[old].log_mark();
    cluster.nodes[old].start();
    cluster.await_streaming(old);
    assert!(!was_cloned_since(&cluster.nodes[old], mark));
}

#[test]
fn a_primary_whose_agent_is_frozen_is_fenced_before_its_lease_expires_and_rejoins() {
    let mut cluster = Cluster::start(2, short_lease_options());
    enable_rewind(&cluster);
    let old = cluster.await_primary();
    let guard = Some(await_guard(&cluster.nodes[old], 0));
    let watch = LeaderWatch::start(cluster.keys());
    let writer = cluster.write();
    await_fenced(&mut cluster, old, |node| node.freeze());
    assert_no_overlap(&cluster, old, &watch, || writer.acks());
    let mark = cluster.nodes[old].log_mark();
    cluster.nodes[old].thaw();
    let new = 1 - old;
    eventually(PATIENCE, "the old primary streams again", || {
        assert!(!is_writable(&cluster.nodes[old]));
        cluster
            .streaming_from(new)?
            .contains(&cluster.nodes[old].name)
            .then_some(())
    });
    drop(writer.stop());
    cluster.await_caught_up(new, old);
    assert_eq!(cluster.nodes[old].rows(), cluster.nodes[new].rows());
    assert!(!was_cloned_since(&cluster.nodes[old], mark));
    let raised = cluster.nodes[old].events_since(mark, "condition.raised");
    assert!(
        raised.iter().all(|(_, it)| it["id"] != "postgres_crashed"),
        "{raised:?}"
    );
    assert_eq!(
        cluster.nodes[old].guard(),
        guard,
        "the guard process is unchanged"
    );
    assert_eq!(cluster.await_complete(), new);
}

#[test]
fn a_guard_that_was_killed_is_replaced_and_the_new_one_is_armed() {
    let mut cluster = Cluster::start(2, short_lease_options());
    let old = cluster.await_primary();
    let first = await_guard(&cluster.nodes[old], 0);
    let writer = cluster.write();
    let mark = cluster.nodes[old].log_mark();
    cluster.nodes[old].kill_guard();
    await_logged(&cluster.nodes[old], mark, "ERROR", &["guard"]);
    assert_ne!(await_guard(&cluster.nodes[old], mark), first);
    cluster.await_acks(&writer, 20);
    assert_undisturbed(&writer.stop());
    assert_eq!(
        cluster.nodes[old].logged_since(mark, "CRITICAL"),
        None,
        "PostgreSQL was not fenced"
    );

    await_fenced(&mut cluster, old, Node::kill_agent);
}

#[test]
fn a_frozen_guard_is_replaced_without_affecting_postgresql() {
    let cluster = cluster(1);
    let node = &cluster.nodes[0];
    let (first, postmaster) = (await_guard(node, 0), node.postmaster());
    let writer = cluster.write();
    let mark = node.log_mark();
    node.freeze_guard();
    let (reported, _) = await_logged(node, mark, "ERROR", &["guard", &first.to_string()]);
    assert_ne!(await_guard(node, reported), first);
    cluster.await_acks(&writer, 20);
    assert_undisturbed(&writer.stop());
    assert_eq!(node.postmaster(), postmaster);
}

#[test]
fn the_guard_survives_an_agent_crash_and_exits_on_a_graceful_shutdown() {
    let mut cluster = cluster(2);
    let primary = cluster.await_primary();
    let guards: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| await_guard(node, 0))
        .collect();
    for (node, guard) in cluster.nodes.iter_mut().zip(&guards) {
        node.kill_agent();
        let mark = node.log_mark();
        node.start();
        assert_eq!(
            await_guard(node, mark),
            *guard,
            "the guard process is unchanged"
        );
    }
    assert_eq!(cluster.await_complete(), primary);
    for node in &mut cluster.nodes {
        assert_eq!(node.terminate().code(), Some(0));
        eventually(PATIENCE, "the guard exits", || {
            node.guard().is_none().then_some(())
        });
    }
}

#[test]
fn without_a_guard_nothing_is_promoted() {
    let mut cluster = cluster(2);
    let old = cluster.await_primary();
    let new = 1 - old;
    await_guard(&cluster.nodes[new], 0);
    let blocked = cluster.nodes[new]
        .data_dir()
        .with_extension("pgherd")
        .join("guard.v1.sock");
    std::fs::remove_file(&blocked)
        .and_then(|()| std::fs::create_dir(&blocked))
        .expect("block the socket");
    let mark = cluster.nodes[new].log_mark();
    cluster.nodes[new].kill_guard();
    let (reported, _) = await_logged(&cluster.nodes[new], mark, "ERROR", &["guard"]);

    cluster.nodes[old].kill_node();
    let (_, failed) = cluster.nodes[new].await_event_since(mark, "operation.failed", |data| {
        data["operation"] == "promote"
    });
    let cause = failed["why"].as_str().expect("a cause");
    assert!(cause.contains("guard"), "{cause}");
    await_logged(&cluster.nodes[new], reported, "ERROR", &[cause]);
    assert!(!is_writable(&cluster.nodes[new]));

    std::fs::remove_dir(&blocked).expect("free the socket");
    await_guard(&cluster.nodes[new], mark);
    assert_eq!(cluster.await_primary(), new);
}
