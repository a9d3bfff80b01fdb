//! A member returns with a whole timeline that is not in the leader's history. It has the only copy
//! of those commits, so only an operator may discard them, unless none was acknowledged.

use crate::scenario::*;
use crate::support::*;
use serde_json::json;

fn await_reinit_hint(cluster: &Cluster) {
    let node = &cluster.nodes[1];
    eventually(PATIENCE, "the member key names pgherd reinit", || {
        if let Ok(rows) = node.rows() {
            panic!("the member was started with {} of 1000 rows", rows.len());
        }
        (needs_reinit(cluster, 1) && !node.postgres_is_alive()).then_some(())
    });
}

#[test]
fn a_timeline_unknown_to_the_leader_is_discarded_only_by_reinit() {
    let mut cluster = Cluster::prepare(2, options());
    start_with_ledger(&mut cluster);
    configure(
        &cluster,
        json!({"postgresql": {
            "use_pg_rewind": true,
            "remove_data_directory_on_rewind_failure": true,
            "remove_data_directory_on_diverged_timelines": true,
        }}),
    );
    cluster.nodes[0].kill_node();
    assert_eq!(cluster.await_primary(), 1);
    insert_rows(&cluster.nodes[1], 1..=1_000);
    eventually(PATIENCE, "the history key records the promotion", || {
        let history = cluster.keys().get("history")?.json();
        history.get(0).map(drop)
    });
    cluster.nodes[1].kill_node();
    cluster.nodes[0].start();
    eventually(PATIENCE, "the former primary reports its timeline", || {
        assert!(!is_writable(&cluster.nodes[0]), "it was promoted");
        has_reported(&cluster.nodes[0], "TimelineBehind").then_some(())
    });
    cluster.run(0, &["failover", "test", "--candidate", "pg1", "--force"]);
    assert_eq!(cluster.await_primary(), 0);
    assert_eq!(timeline(&cluster.nodes[0]), 3);
    insert_rows(&cluster.nodes[0], 2_001..=2_010);

    cluster.nodes[1].start();
    await_reinit_hint(&cluster);
    cluster.nodes[1].terminate();
    cluster.nodes[1].revoke_lease();
    assert_eq!(rows_while_down(&cluster.nodes[1]).len(), 1_000);

    // The decision also holds after a restart of the agent.
    cluster.nodes[1].start();
    await_reinit_hint(&cluster);
    cluster.run(0, &["reinit", "test", "pg2", "--force"]);
    cluster.await_streaming(1);
    cluster.await_caught_up(0, 1);
    assert_rows(&cluster.nodes[1], 2_001..=2_010);
}

#[test]
fn a_timeline_without_acknowledged_commits_is_rewound() {
    let mut cluster = Cluster::prepare(2, options());
    let strict = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true});
    bootstrap_with(&cluster, &strict);
    start_with_ledger(&mut cluster);
    enable_rewind(&cluster);
    await_sync_standbys(&cluster, &["pg2"]);
    insert_rows(&cluster.nodes[0], 1..=100);
    cluster.nodes[0].kill_node();
    assert_eq!(cluster.await_primary(), 1);
    cluster.nodes[1].kill_node();
    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    assert_eq!(timeline(&cluster.nodes[0]), 3);

    let mark = cluster.nodes[1].log_mark();
    cluster.nodes[1].start();
    cluster.nodes[1].await_reason(mark, "Rewinding");
    cluster.await_streaming(1);
    insert_rows(&cluster.nodes[0], 101..=110);
    cluster.await_caught_up(0, 1);
    assert_rows(&cluster.nodes[1], 1..=110);
}
