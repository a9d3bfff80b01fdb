//! Without a majority of the members, a challenge in the DCS confirms the failure of the leader.

use super::*;
use std::collections::BTreeSet;

/// Returns the new leader.
fn freeze_leader(cluster: &mut Cluster, old: usize) -> usize {
    let (before, writer) = (leader_key(cluster), cluster.write());
    cluster.nodes[old].freeze_node();
    let later = cluster.write_on(1_000_000);
    let new = await_successor(&later, old);
    assert_eq!(leader_key(cluster).create_revision, before.create_revision);
    cluster.nodes[old].thaw_node();
    assert_nothing_lost(cluster, new, &writer.stop());
    assert_nothing_lost(cluster, new, &later.stop());
    new
}

#[test]
fn the_standby_of_two_members_takes_over_and_continues_alone() {
    let (mut cluster, old) = cluster_of(2, &json!("quorum"), 1);
    let new = freeze_leader(&mut cluster, old);
    assert_eq!(cluster.await_complete(), new);
}

#[test]
fn the_last_of_three_members_takes_over() {
    let (mut cluster, old) = cluster_with(&json!("quorum"), 2);
    let down = cluster.others(old)[0];
    cluster.nodes[down].kill_processes();
    await_voters(&cluster, 1);
    freeze_leader(&mut cluster, old);
}

#[test]
fn a_broken_link_between_two_members_causes_no_failover() {
    let (mut cluster, primary) = cluster_of(2, &json!(true), 1);
    // Otherwise the leader would simply remove the standby from the `sync` key.
    configure(&cluster, json!({"synchronous_mode_strict": true}));
    let (node, before) = (&cluster.nodes[primary], leader_key(&cluster));
    node.pg_link.cut();
    node.rest_link.cut();
    let mut heartbeats = BTreeSet::new();
    eventually(PATIENCE, "the leader has responded eight times", || {
        assert_eq!(leader_key(&cluster).text(), before.text());
        let member = cluster.keys().get(&format!("members/{}", node.name))?;
        heartbeats.extend(member.json()["pgherd_heartbeat"].as_u64());
        (heartbeats.len() >= 8).then_some(())
    });
    node.pg_link.heal();
    node.rest_link.heal();
    assert_eq!(cluster.await_complete(), primary);
}
