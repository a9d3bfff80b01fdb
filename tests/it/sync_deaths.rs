//! The primary's node fails in every synchronous mode while one replica lacks the latest
//! acknowledged rows, so promoting the wrong one would lose data. A control test without
//! synchronous replication shows that the check detects data loss.

use crate::support::*;
use pgherd_testkit::node::Node;
use rustix::process::Signal;
use serde_json::{Value, json};

/// The standbys in the `sync` key, if it names this leader.
fn standbys_in_key(cluster: &Cluster, leader: usize) -> Option<Vec<usize>> {
    let key = cluster.keys().get("sync")?.json();
    let names: Vec<&str> = key["sync_standby"].as_str()?.split(',').collect();
    let is_listed = |node: &usize| names.contains(&cluster.nodes[*node].name.as_str());
    let standbys = cluster.others(leader).into_iter().filter(is_listed);
    (key["leader"] == json!(cluster.nodes[leader].name)).then(|| standbys.collect())
}

/// Waits until the `sync` key lists `wanted` standbys.
fn synchronous(cluster: &Cluster, leader: usize, wanted: usize) -> Vec<usize> {
    eventually(
        PATIENCE,
        "the key names the leader and its synchronous standbys",
        || standbys_in_key(cluster, leader).filter(|standbys| standbys.len() == wanted),
    )
}

/// A standby that has only heard of a rollback trusts the keys again once the leader has published
/// a later position. Needs a writer.
fn await_rollback_repaired(cluster: &Cluster) {
    // A change of the configuration returns when every agent has read it, and all earlier writes.
    configure(cluster, json!({"retry_timeout": 6}));
    eventually(PATIENCE, "no member reports the rollback", || {
        let is_repaired = |node: &Node| {
            let key = cluster.keys().get(&format!("members/{}", node.name));
            key.is_some_and(|it| it.json()["pgherd_dcs_rollback"].is_null())
        };
        cluster.nodes.iter().all(is_repaired).then_some(())
    });
    configure(cluster, json!({"retry_timeout": 7}));
    let position = || cluster.keys().get("status")?.json()["optime"].as_u64();
    let before = position();
    eventually(PATIENCE, "the leader publishes a later position", || {
        (position() > before).then_some(())
    });
}

/// Kills the primary `rounds` times. `make test-long` repeats the whole test.
fn deaths(mode: Value, standbys_wanted: usize, rounds: usize) {
    let mut cluster = cluster(3);
    enable_rewind(&cluster);
    configure(&cluster, mode);
    let primary = cluster.await_complete();
    synchronous(&cluster, primary, standbys_wanted);
    let writer = cluster.write();
    for _ in 0..rounds {
        let primary = cluster.await_complete();
        let listed = synchronous(&cluster, primary, standbys_wanted);
        // In quorum mode either voter is enough. Otherwise the asynchronous replica is the one that
        // commits do not need.
        let spare = cluster
            .others(primary)
            .into_iter()
            .find(|node| standbys_wanted == 2 || !listed.contains(node));
        let spare = spare.expect("a replica that commits do not need");
        let frozen = Frozen::receiver(&cluster.nodes[spare]);
        cluster.await_acks(&writer, 30);
        // A slow standby may have been replaced meanwhile, and the frozen one soon loses its vote.
        eventually(
            PATIENCE,
            "the sync key lists a standby with the latest rows",
            || {
                let named = standbys_in_key(&cluster, primary)?;
                named.iter().any(|node| *node != spare).then_some(())
            },
        );
        cluster.nodes[primary].kill_node();
        let new = eventually(PATIENCE, "another node accepts writes", || {
            let new = cluster.primary().filter(|new| *new != primary)?;
            (cluster.nodes[new]
                .try_sql("SELECT pg_is_in_recovery()")
                .ok()?
                == ["f"])
            .then_some(new)
        });
        assert_ne!(
            new, spare,
            "the replica that lacks the latest rows was promoted"
        );
        drop(frozen);
        cluster.await_acks(&writer, 10);
        cluster.nodes[primary].start();
    }
    let primary = cluster.await_complete();
    let acks = writer.stop();
    let served: std::collections::BTreeSet<usize> = acks.iter().map(|ack| ack.node).collect();
    assert!(served.len() > 1, "the primary changed");
    assert_nothing_lost(&cluster, primary, &acks);
}

#[test]
fn mode_on_loses_nothing() {
    deaths(json!({"synchronous_mode": true}), 1, 2);
}

#[test]
fn strict_mode_loses_nothing() {
    deaths(
        json!({"synchronous_mode": true, "synchronous_mode_strict": true}),
        1,
        1,
    );
}

#[test]
fn quorum_mode_loses_nothing() {
    deaths(json!({"synchronous_mode": "quorum"}), 2, 2);
}

#[test]
fn a_candidate_streams_the_commits_that_only_a_nofailover_member_has() {
    let mut cluster = Cluster::start(3, options_with(90, 1, 5));
    configure(&cluster, json!({"synchronous_mode": "quorum"}));
    let primary = cluster.await_complete();
    let [candidate, voter] = synchronous(&cluster, primary, 2)[..] else {
        panic!("two standbys")
    };
    // The leader's agent would remove both standbys from the key.
    cluster.nodes[primary].signal_agent(Signal::STOP);
    cluster.nodes[voter].add_section("tags: {nofailover: true}");
    cluster.nodes[voter].signal_agent(Signal::HUP);
    eventually(PATIENCE, "the tag applies", || {
        (cluster.nodes[voter].status()["tags"]["nofailover"] == true).then_some(())
    });
    cluster.nodes[candidate].kill_node();
    cluster.nodes[primary].sql("CREATE TABLE acknowledged AS SELECT 1");
    cluster.nodes[primary].kill_node();

    let mark = cluster.nodes[candidate].log_mark();
    cluster.nodes[candidate].start();
    cluster.nodes[candidate].await_reason(mark, "CatchingUp");
    assert_eq!(cluster.await_primary(), candidate);
    assert_eq!(cluster.nodes[candidate].sql("TABLE acknowledged"), ["1"]);
}

/// After a restart PostgreSQL reports its replay position, which is delayed here. Only this standby
/// has the latest commits.
#[test]
fn a_restarted_standby_is_ranked_by_its_received_wal() {
    let mut cluster = cluster(3);
    let late_replay = json!({"recovery_conf": {"recovery_min_apply_delay": "1h"}});
    configure(
        &cluster,
        json!({"synchronous_mode": "quorum", "postgresql": late_replay}),
    );
    let primary = cluster.await_complete();
    let [late, spare] = synchronous(&cluster, primary, 2)[..] else {
        panic!("two standbys")
    };
    let delay = || cluster.nodes[late].sql("SHOW recovery_min_apply_delay");
    eventually(PATIENCE, "replay is delayed", || {
        (delay() == ["1h"]).then_some(())
    });
    let writer = cluster.write();
    let frozen = Frozen::receiver(&cluster.nodes[spare]);
    cluster.await_acks(&writer, 30);
    assert_eq!(
        cluster.nodes[late].sql("SELECT to_regclass('ledger') IS NULL"),
        ["t"],
        "the standby has replayed none of the rows"
    );
    // Freeze the leader's agent, which would remove the restarted standby from the key, as it
    // temporarily does with a slow one.
    eventually(
        PATIENCE,
        "the sync key lists a standby with the latest rows",
        || {
            cluster.nodes[primary].signal_agent(Signal::STOP);
            let named = standbys_in_key(&cluster, primary);
            let is_named = named.is_some_and(|named| named.contains(&late));
            if !is_named {
                cluster.nodes[primary].signal_agent(Signal::CONT);
            }
            is_named.then_some(())
        },
    );
    cluster.nodes[late].kill_postmaster();
    cluster.nodes[primary].kill_node();
    eventually(
        PATIENCE,
        "the standby with the latest commits accepts writes",
        || {
            (cluster.nodes[late]
                .try_sql("SELECT pg_is_in_recovery()")
                .ok()?
                == ["f"])
            .then_some(())
        },
    );
    drop(frozen);
    assert_nothing_lost(&cluster, late, &writer.stop());
}

/// The restored `sync` key names a standby that is no longer synchronous, and the revisions do not
/// reveal the restore.
#[test]
fn a_restored_etcd_names_the_right_standby_before_the_primary_dies() {
    // No lease may expire during the restore.
    let mut cluster = Cluster::start(3, options_with(90, 1, 5));
    configure(&cluster, json!({"synchronous_mode": true}));
    let primary = cluster.await_complete();
    let before = synchronous(&cluster, primary, 1)[0];
    let backup = cluster.etcd[0].backup();
    cluster.nodes[before].kill_node();
    let now = eventually(PATIENCE, "another standby becomes synchronous", || {
        synchronous(&cluster, primary, 1)
            .into_iter()
            .find(|now| *now != before)
    });
    cluster.nodes[before].start();
    cluster.await_complete();
    let frozen = Frozen::receiver(&cluster.nodes[before]);
    cluster.nodes.iter().for_each(Node::cut_etcd);
    cluster.etcd[0].restore_ahead(&backup, 100);
    cluster.nodes.iter().for_each(Node::heal_etcd);
    let writer = cluster.write();
    cluster.await_acks(&writer, 30);
    eventually(PATIENCE, "the key is corrected", || {
        (synchronous(&cluster, primary, 1) == [now]).then_some(())
    });
    await_rollback_repaired(&cluster);
    cluster.nodes[primary].kill_node();
    eventually(PATIENCE, "the synchronous standby accepts writes", || {
        (cluster.nodes[now]
            .try_sql("SELECT pg_is_in_recovery()")
            .ok()?
            == ["f"])
        .then_some(())
    });
    drop(frozen);
    assert_nothing_lost(&cluster, now, &writer.stop());
}

#[test]
fn without_a_synchronous_mode_the_same_check_sees_the_loss() {
    let mut cluster = cluster(2);
    let primary = cluster.await_complete();
    let other = 1 - primary;
    let writer = cluster.write();
    // The replica must have the table.
    cluster.await_caught_up(primary, other);
    cluster.nodes[primary].pg_link.cut();
    cluster.await_acks(&writer, 30);
    let before = writer.acks();
    cluster.nodes[primary].kill_node();
    eventually(PATIENCE, "another node accepts writes", || {
        (cluster.nodes[other]
            .try_sql("SELECT pg_is_in_recovery()")
            .ok()?
            == ["f"])
        .then_some(())
    });
    let rows = cluster.nodes[other].rows().expect("rows");
    let lost = before.iter().filter(|ack| !rows.contains(&ack.id)).count();
    assert!(
        lost > 0,
        "nothing was lost, so the check above proves nothing"
    );
}
