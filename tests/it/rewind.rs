//! A former primary has WAL that no other member has.

use crate::scenario::{has_reported, is_writable, needs_reinit};
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;

/// Writes rows that no replica receives, then kills the primary's node. Returns the old and the new
/// primary.
fn diverge_primary(cluster: &mut Cluster) -> (usize, usize) {
    let old = cluster.await_primary();
    cluster.nodes[old].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    cluster
        .others(old)
        .into_iter()
        .for_each(|n| cluster.await_caught_up(old, n));
    cluster.nodes[old].pg_link.cut();
    cluster.nodes[old].sql("INSERT INTO ledger SELECT generate_series(1, 10)");
    cluster.nodes[old].kill_node();
    let new = cluster.await_primary();
    assert_ne!(new, old);
    cluster.nodes[new].sql("INSERT INTO ledger VALUES (-1)");
    cluster.nodes[old].pg_link.heal();
    (old, new)
}

#[test]
fn a_diverged_primary_is_rewound_if_configured_and_reports_progress() {
    let mut cluster = Cluster::prepare(2, options());
    let holds: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| hold_program(node, "pg_rewind"))
        .collect();
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.await_complete();
    configure(&cluster, json!({"postgresql": {"use_pg_rewind": true}}));
    let (old, new) = diverge_primary(&mut cluster);
    let mark = cluster.nodes[old].log_mark();
    cluster.nodes[old].start();
    let node = &cluster.nodes[old];
    let progress = eventually(
        PATIENCE,
        "the progress report shows all bytes copied",
        || {
            let reported = node.status()["pgherd"]["progress"].clone();
            (reported["done_bytes"].as_u64()? > 1 << 20
                && reported["done_bytes"] == reported["total_bytes"])
                .then_some(reported)
        },
    );
    let event = await_event(node, "operation.progress", |data| {
        data["total_bytes"] == progress["total_bytes"]
    });
    assert!(
        event["data"]["operation"]
            .as_str()
            .is_some_and(|name| name.contains("pg_rewind")),
        "{event}"
    );
    std::fs::remove_file(&holds[old]).expect("unblock pg_rewind");
    cluster.await_streaming(old);
    cluster.nodes[old].await_reason(mark, "Rewinding");
    assert!(!was_cloned_since(&cluster.nodes[old], mark));
    cluster.await_caught_up(new, old);
    assert_eq!(cluster.nodes[old].rows().expect("rows"), [-1]);
    assert_eq!(cluster.primary(), Some(new));
}

#[test]
fn without_pg_rewind_a_diverged_primary_is_untouched_until_it_is_reinitialized() {
    let mut cluster = cluster(2);
    let (old, new) = diverge_primary(&mut cluster);
    cluster.nodes[old].start();
    eventually(
        PATIENCE,
        "the node is stopped and reports the divergence",
        || {
            let node = &cluster.nodes[old];
            (node.reason() == "Diverged" && !node.postgres_is_alive()).then_some(())
        },
    );
    let before = data_files(&cluster.nodes[old].data_dir());
    eventually(
        PATIENCE,
        "its member key recommends a reinitialization",
        || needs_reinit(&cluster, old).then_some(()),
    );
    let problems = crate::doctor::await_problems(&cluster.nodes[old], &["agent", "failover"]);
    assert!(problems.contains("pgherd reinit"), "{problems}");
    assert_eq!(
        changed_files(&before, &data_files(&cluster.nodes[old].data_dir())),
        Vec::<String>::new()
    );

    assert_eq!(
        send_when_free(
            &cluster.nodes[old],
            "POST",
            "/reinitialize",
            &json!({"from_leader": true})
        )
        .0,
        200
    );
    cluster.await_streaming(old);
    cluster.await_caught_up(new, old);
    assert_eq!(cluster.nodes[old].rows().expect("rows"), [-1]);
}

#[test]
fn a_timeline_is_never_used_by_two_nodes() {
    // The old primary is promoted again while the other member is down, and then fails. Its
    // timeline ID must not be reused.
    let mut cluster = Cluster::start(2, short_lease_options());
    configure(&cluster, json!({"postgresql": {"use_pg_rewind": true}}));
    let first = cluster.await_primary();
    cluster.await_caught_up(first, 1 - first);

    cluster.nodes[1 - first].kill_node();
    cluster.nodes[first].cut_etcd();

    // Until then the node holds the leader lock and would resume on the same timeline.
    eventually(PATIENCE, "the lease expires", || {
        cluster.keys().get("leader").is_none().then_some(())
    });
    assert!(!is_writable(&cluster.nodes[first]), "the primary is fenced");
    cluster.nodes[first].heal_etcd();
    cluster.await_primary();
    eventually(PATIENCE, "the node was promoted again", || {
        (timeline(&cluster.nodes[first]) == 2).then_some(())
    });
    cluster.nodes[first].sql("CREATE TABLE only_here ()");
    eventually(PATIENCE, "the history key records the promotion", || {
        cluster.keys().get("history")?.json().get(0).map(drop)
    });
    cluster.nodes[first].kill_node();
    cluster.nodes[1 - first].start();
    let standby = &cluster.nodes[1 - first];
    eventually(PATIENCE, "the standby reports its timeline", || {
        has_reported(standby, "TimelineBehind").then_some(())
    });
    let failover = ["failover", "test", "--candidate", &standby.name, "--force"];
    cluster.run(1 - first, &failover);
    let second = cluster.await_primary();
    assert_eq!(second, 1 - first);
    assert_eq!(
        timeline(&cluster.nodes[second]),
        3,
        "timeline 2 was reserved"
    );
    cluster.nodes[first].start();
    eventually(PATIENCE, "its timeline is reported as diverged", || {
        needs_reinit(&cluster, first).then_some(())
    });
}
