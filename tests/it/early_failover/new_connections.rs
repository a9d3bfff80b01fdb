//! A primary that accepts no new connections is not replaced while it streams WAL.

use super::*;

#[test]
fn a_primary_that_streams_wal_is_not_replaced_when_new_connections_are_refused() {
    let (mut cluster, primary) = cluster_with(&json!("quorum"), 2);
    let walsenders = "SELECT pid FROM pg_stat_replication ORDER BY pid";
    let node = &cluster.nodes[primary];
    let before = node.sql(walsenders);
    let writer = cluster.write();
    node.pg_link.refuse_new();
    // Every probe of the agent connects to the proxy and fails there, so it can be counted.
    node.rest_link.hang_up();
    let probes = node.rest_link.asked();
    eventually(PATIENCE, "each standby has sent ten probes", || {
        assert_eq!(node.sql(walsenders), before, "replication was interrupted");
        (node.rest_link.asked() >= probes + 20).then_some(())
    });
    cluster.await_acks(&writer, 20);
    assert_eq!(node.sql(walsenders), before, "replication was interrupted");
    // The failure of the node is still detected.
    let key = leader_key(&cluster);
    cluster.nodes[primary].kill_processes();
    let new = await_successor(&writer, primary);
    assert_eq!(leader_key(&cluster).create_revision, key.create_revision);
    assert_nothing_lost(&cluster, new, &writer.stop());
}
