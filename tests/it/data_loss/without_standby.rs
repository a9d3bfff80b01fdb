//! `pgherd continue-without-standby` waives strict mode for one outage only.

use crate::scenario::*;
use crate::status::await_status;
use crate::support::*;
use serde_json::json;

const COMMAND: [&str; 1] = ["continue-without-standby"];

#[test]
fn commits_continue_on_request_until_a_standby_is_synchronous_again() {
    let mut cluster = Cluster::prepare(2, long_lease());
    let strict = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    bootstrap_with(&cluster, &strict);
    start_with_ledger(&mut cluster);
    let standby = cluster.nodes[1].name.clone();
    await_sync_standbys(&cluster, &[&standby]);
    let config = cluster.keys().get("config").expect("a key").json();
    let refusal = cluster.try_run(0, &COMMAND).expect_err("nothing waits");
    assert!(refusal.contains("not waiting"), "{refusal}");

    let await_blocked = |cluster: &Cluster| {
        await_waiting_commit(&cluster.nodes[0]);
        await_status(cluster, 0, (2, "CRITICAL"), COMMAND[0]);
    };
    let writer = cluster.write_on(1);
    cluster.await_acks(&writer, 20);
    cluster.nodes[1].kill_node();
    await_blocked(&cluster);
    cluster.run(0, &COMMAND);
    assert_eq!(sync_standbys(&cluster), [""; 0]);
    cluster.await_acks(&writer, 20);
    await_status(&cluster, 0, (1, "WARNING"), "despite strict mode");
    await_event(&cluster.nodes[0], "sync.waived", |_| true);

    cluster.nodes[0].kill_agent();
    let mark = cluster.nodes[0].log_mark();
    cluster.nodes[0].start();
    cluster.nodes[0].await_reason(mark, "LeaderWithLock");
    await_renewal(&cluster.nodes[0]);
    cluster.await_acks(&writer, 20);

    cluster.nodes[0].kill_node();
    cluster.nodes[0].start();
    cluster.await_primary();
    cluster.await_acks(&writer, 20);

    cluster.nodes[1].start();
    await_sync_standbys(&cluster, &[&standby]);
    cluster.nodes[1].kill_node();
    await_blocked(&cluster);
    assert_eq!(sync_standbys(&cluster), [standby]);
    assert_eq!(cluster.keys().get("config").expect("a key").json(), config);
    cluster.nodes[1].start();
    cluster.await_acks(&writer, 20);
    assert_nothing_lost(&cluster, 0, &writer.stop());
}
