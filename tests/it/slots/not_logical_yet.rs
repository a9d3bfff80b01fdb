//! A logical slot is configured before `wal_level` allows it.

use super::*;
use std::time::Duration;

/// The agent tries again after 10 s, 20 s, 40 s, and so on.
const SOON: Duration = Duration::from_secs(30);

#[test]
fn a_logical_slot_is_created_soon_after_the_restart_that_enables_it() {
    let cluster = started(Cluster::prepare(1, options()));
    let node = &cluster.nodes[0];
    assert_eq!(node.sql("SHOW wal_level"), ["replica"]);

    configure(
        &cluster,
        json!({"slots": {"cdc": logical()}, "postgresql": {"parameters": {"wal_level": "logical"}}}),
    );
    let failures = || server_log_count(node, "ERROR:  logical decoding requires");
    if version(&cluster) >= 190_000 {
        // From version 19 on, PostgreSQL can also decode at `wal_level` replica.
        await_slot(&cluster, "cdc", true);
        return assert_eq!(failures(), 0);
    }
    eventually(
        PATIENCE,
        "three attempts have failed, so the retry delay is long",
        || (failures() == 3).then_some(()),
    );
    await_message(node, 0, &["WARNING", "cdc", "wal_level"]);
    assert_eq!(send_when_free(node, "POST", "/restart", &json!({})).0, 200);
    eventually(SOON, "the slot is created", || {
        has_slot(node, "cdc")?.then_some(())
    });
    assert_eq!(failures(), 3);
}
