//! Commits wait for a standby only once the checkpointer has reloaded `synchronous_standby_names`.
//! A suspended checkpointer stands for one that is in a long checkpoint or gets no CPU.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;

const IDLE_CHECKPOINTER: &str = "SELECT pid FROM pg_stat_activity \
    WHERE backend_type = 'checkpointer' AND wait_event = 'CheckpointerMain'";

/// Waits for more cycles of the agent than it needs to list a standby.
fn await_observations(primary: &Node) {
    for _ in 0..4 {
        await_renewal(primary);
    }
}

#[test]
fn a_standby_is_not_listed_while_commits_skip_it_even_after_a_restart_of_the_agent() {
    let mut cluster = Cluster::prepare(2, long_lease());
    bootstrap_with(&cluster, &json!({"synchronous_mode": true}));
    start_with_ledger(&mut cluster);
    let standby = cluster.nodes[1].name.clone();
    await_sync_standbys(&cluster, &[&standby]);
    assert!(cluster.nodes[1].terminate().success());
    await_sync_standbys(&cluster, &[]);
    // This completes only after the checkpointer has cleared the flag.
    insert_rows(&cluster.nodes[0], 1..=10);

    let checkpointer = Frozen::process(&cluster.nodes[0], IDLE_CHECKPOINTER);
    cluster.nodes[1].start();
    let is_synchronous = "SELECT sync_state = 'sync' FROM pg_stat_replication";
    await_query(&cluster.nodes[0], is_synchronous);
    await_observations(&cluster.nodes[0]);
    assert_eq!(sync_standbys(&cluster), [""; 0]);

    cluster.nodes[0].kill_agent();
    let mark = cluster.nodes[0].log_mark();
    cluster.nodes[0].start();
    cluster.nodes[0].await_reason(mark, "LeaderWithLock");
    await_observations(&cluster.nodes[0]);
    assert_eq!(sync_standbys(&cluster), [""; 0]);

    let receiver = Frozen::receiver(&cluster.nodes[1]);
    insert_rows(&cluster.nodes[0], 11..=20);
    drop((receiver, checkpointer));
    await_sync_standbys(&cluster, &[&standby]);
    await_query(&cluster.nodes[1], "SELECT count(*) = 20 FROM ledger");
}

#[test]
fn in_strict_mode_a_promotion_does_not_wait_for_the_checkpointer() {
    let mut cluster = Cluster::prepare(3, long_lease());
    let strict = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true});
    bootstrap_with(&cluster, &strict);
    start_with_ledger(&mut cluster);
    let names = [1, 2].map(|node| cluster.nodes[node].name.clone());
    await_sync_standbys(&cluster, &[&names[0], &names[1]]);
    let is_set = "SELECT current_setting('synchronous_standby_names') <> ''";
    assert!(query_is_true(&cluster.nodes[1], is_set));
    insert_rows(&cluster.nodes[0], 1..=10);

    let _checkpointer = Frozen::process(&cluster.nodes[1], IDLE_CHECKPOINTER);
    let request = json!({"leader": cluster.nodes[0].name, "candidate": names[0]});
    let response = send_when_free(&cluster.nodes[0], "POST", "/switchover", &request);
    assert_eq!(response, switched_over_to(&names[0]));
    insert_rows(&cluster.nodes[1], 11..=20);
    assert_rows(&cluster.nodes[1], 1..=20);
}
