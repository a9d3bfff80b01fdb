//! A restart of PostgreSQL causes no false warning about a logical slot.

use super::*;
use crate::scenario::await_query;

fn with_safe_slot(cluster: Cluster) -> Cluster {
    let cluster = started(cluster);
    configure(&cluster, json!({"slots": {"cdc": logical()}}));
    cluster.nodes.iter().for_each(await_safe);
    cluster
}

#[test]
fn a_primary_that_is_promoted_again_after_a_dcs_outage_keeps_a_safe_slot() {
    let mut cluster = with_safe_slot(prepared_with(1, short_lease_options()));
    cluster.nodes[0].cut_etcd();
    await_query(&cluster.nodes[0], "SELECT pg_is_in_recovery()");
    cluster.nodes[0].heal_etcd();
    cluster.await_complete();
    await_safe(&cluster.nodes[0]);
    assert_never_unsafe(&cluster.nodes[0]);
}

#[test]
fn a_rolling_restart_requests_the_switchover_when_the_slot_is_safe() {
    let mut cluster = with_safe_slot(prepared(2));
    let former = cluster.await_complete();
    await_candidate(&cluster, None);
    cluster.run(former, &["restart", "test", "--rolling", "--force"]);
    assert_ne!(cluster.await_complete(), former);
    let log = cluster.nodes[former].lines_of("agent.log");
    assert_eq!(log.iter().find(|it| it.contains("has no safe copy")), None);
    cluster.nodes.iter().for_each(assert_never_unsafe);
}
