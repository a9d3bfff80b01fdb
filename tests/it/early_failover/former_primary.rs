//! What is reported about the former primary right after an early failover.

use super::resignation::{BlockedRecovery, await_synchronous_walsender};
use super::*;
use crate::scenario::await_early_failover;
use crate::status::await_status;
use crate::store::{await_all_voters, power_off, prepare, start_all};

/// The scenario of `pgherd demo`.
#[test]
fn a_dead_primary_is_not_reported_as_running_while_its_member_key_remains() {
    let mut cluster = prepare(3, 0);
    start_all(&mut cluster, "");
    await_all_voters(&cluster);
    let old = cluster.await_complete();
    let change = json!({"synchronous_mode": "quorum", "ttl": 300});
    let (code, text) = send(&cluster.nodes[old], "PATCH", "/config", &change);
    assert_eq!(code, 200, "{text}");
    eventually(PATIENCE, "the lease has the new ttl", || {
        lease_left_s(&cluster.nodes[old]).filter(|left| *left > 200.0)
    });
    await_status(&cluster, old, (0, "OK"), "can take over");
    for standby in cluster.others(old) {
        eventually(PATIENCE, "the standby is a voter", || {
            (cluster.nodes[standby].check("/quorum") == Some(200)).then_some(())
        });
    }
    await_early_failover(&cluster);
    power_off(&mut cluster.nodes[old]);
    let new = cluster.await_primary();

    let listed = cluster.run(new, &["list", "-f", "json"]);
    let listed: Value = serde_json::from_str(&listed).expect("JSON");
    assert_eq!(listed[old]["State"], "unknown", "{listed}");
    assert!(listed[old]["Replay Lag"].as_u64().is_none(), "{listed}");
    let document = cluster.nodes[new].get("/cluster").expect("a response");
    let member = &document.json()["members"][old];
    assert_eq!([&member["state"], &member["lag"]], ["unknown"; 2]);

    let lost_quorum = "the store would lose its quorum";
    await_status(&cluster, new, (1, "WARNING"), lost_quorum);
    let explained = cluster.run(new, &["explain", "--if", "leader-lost"]);
    let words: Vec<_> = explained.split_whitespace().collect();
    let explained = words.join(" ");
    assert!(explained.contains(lost_quorum), "{explained}");
    for claim in ["still alive", "would not have to expire"] {
        assert!(!explained.contains(claim), "{explained}");
    }
}

#[test]
fn no_reinitialization_is_recommended_before_the_default_rewind() {
    let mut cluster = cluster(3);
    configure(&cluster, json!({"synchronous_mode": true}));
    let old = cluster.await_complete();
    await_early_failover(&cluster);
    let (writer, node) = (cluster.write(), &cluster.nodes[old]);
    await_synchronous_walsender(node);
    let (mark, blocked) = (node.log_mark(), BlockedRecovery::of(node));
    let walsenders = [0, 1].map(|n| {
        let query = format!("SELECT pid FROM pg_stat_replication ORDER BY pid OFFSET {n}");
        Frozen::process(node, &query)
    });
    node.sql("SET synchronous_commit = local; CREATE TABLE unreplicated ()");
    let kill = "COPY (SELECT pid FROM pg_stat_replication) TO PROGRAM 'xargs kill -KILL'";
    let _ = node.try_sql(kill);
    drop(walsenders);
    await_successor(&writer, old);
    drop(blocked);
    node.await_reason(mark, "Rewinding");
    assert_eq!(node.logged_since(mark, "pgherd reinit"), None);
    cluster.await_complete();
}
