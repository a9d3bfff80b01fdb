//! A cluster on etcd's v2 API.

use crate::support::*;
use pgherd_testkit::cluster::ClusterOptions;
use pgherd_testkit::patroni_strings;
use serde_json::{Value, json};

/// Reads a key through the v2 API; `None` if it does not exist.
fn key(cluster: &Cluster, name: &str) -> Option<String> {
    // Retry during an etcd leader election.
    let (status, body) = eventually(PATIENCE, "etcd responds", || {
        cluster.etcd[0]
            .v2("GET", &format!("/service/test/{name}"), "quorum=true")
            .filter(|(status, _)| matches!(status, 200 | 404))
    });
    let body: Value = serde_json::from_str(&body).expect("JSON from etcd");
    (status == 200).then(|| body["node"]["value"].as_str().expect("a value").to_owned())
}

fn set(cluster: &Cluster, change: &Value) {
    eventually(PATIENCE, "the config key exists", || {
        (cluster.nodes[0].check("/config")? == 200).then_some(())
    });
    let (code, text) = send(&cluster.nodes[0], "PATCH", "/config", change);
    assert_eq!(code, 200, "{text}");
    let wanted: Value =
        serde_json::from_str(&key(cluster, "config").expect("a config key")).expect("JSON");
    for node in &cluster.nodes {
        let what = format!("{} has applied {wanted}", node.name);
        eventually(PATIENCE, &what, || {
            (node.get("/config")?.json() == wanted).then_some(())
        });
    }
}

fn standby_in_sync(cluster: &Cluster, leader: usize) -> usize {
    eventually(
        PATIENCE,
        "the key names the leader and its synchronous standby",
        || {
            let sync: Value = serde_json::from_str(&key(cluster, "sync")?).ok()?;
            let named = sync["leader"] == json!(cluster.nodes[leader].name);
            cluster
                .others(leader)
                .into_iter()
                .find(|n| named && sync["sync_standby"] == json!(cluster.nodes[*n].name))
        },
    )
}

#[test]
fn a_v2_cluster_survives_a_switchover_a_node_failure_and_an_agent_restart_without_data_loss() {
    let mut cluster = Cluster::start(
        2,
        ClusterOptions {
            etcd_v2: true,
            ..short_lease_options()
        },
    );
    set(
        &cluster,
        &json!({"synchronous_mode": true, "postgresql": {"use_pg_rewind": true}}),
    );
    let first = cluster.await_complete();
    assert_eq!(
        cluster.keys().get("leader"),
        None,
        "nothing is stored through the v3 API"
    );
    assert_eq!(
        key(&cluster, "leader"),
        Some(cluster.nodes[first].name.clone())
    );
    let writer = cluster.write();

    let candidate = standby_in_sync(&cluster, first);
    let name = cluster.nodes[candidate].name.clone();
    let output = switch_over_by_command(&cluster, first, &["--candidate", &name]);
    let success = format!("{} \"{name}\"", patroni_strings::SWITCHED_OVER);
    assert!(output.contains(&success), "{output}");
    assert_eq!(key(&cluster, "leader"), Some(name));
    assert_eq!(cluster.await_complete(), candidate);
    cluster.await_acks(&writer, 30);

    // The primary survives an agent crash, and the next agent resumes its lease.
    let before = key(&cluster, "leader");
    let postmaster = cluster.nodes[candidate].postmaster();
    let mark = cluster.nodes[candidate].log_mark();
    cluster.nodes[candidate].kill_agent();
    cluster.nodes[candidate].start();
    cluster.nodes[candidate].await_reason(mark, "LeaderWithLock");
    assert_eq!(cluster.nodes[candidate].postmaster(), postmaster);
    assert_eq!(
        cluster.await_complete(),
        candidate,
        "the leader is unchanged"
    );
    assert_eq!(key(&cluster, "leader"), before);

    standby_in_sync(&cluster, candidate);
    cluster.await_acks(&writer, 30);
    cluster.nodes[candidate].kill_node();
    let new = eventually(PATIENCE, "another node accepts writes", || {
        let new = cluster.primary().filter(|new| *new != candidate)?;
        (cluster.nodes[new]
            .try_sql("SELECT pg_is_in_recovery()")
            .ok()?
            == ["f"])
        .then_some(new)
    });
    cluster.await_acks(&writer, 10);
    cluster.nodes[candidate].start();
    assert_eq!(cluster.await_complete(), new);
    let reserved: u32 = key(&cluster, "timeline")
        .expect("a timeline key")
        .parse()
        .expect("a number");
    assert!(reserved >= 3, "two promotions");
    assert_eq!(timeline(&cluster.nodes[new]), reserved);
    let acks = writer.stop();
    let served: std::collections::BTreeSet<usize> = acks.iter().map(|ack| ack.node).collect();
    assert!(served.len() > 1, "the primary changed");
    assert_nothing_lost(&cluster, new, &acks);
}

#[test]
fn a_standby_that_missed_the_shutdown_of_the_primary_is_not_promoted() {
    let options = ClusterOptions {
        etcd_v2: true,
        ..short_lease_options()
    };
    let mut cluster = Cluster::start(2, options);
    let primary = cluster.await_complete();
    let standby = 1 - primary;
    cluster.nodes[standby].terminate();
    cluster.nodes[primary].sql("CREATE TABLE last ()");
    cluster.nodes[primary].terminate();

    cluster.nodes[standby].start();
    eventually(PATIENCE, "the standby waits", || {
        let node = &cluster.nodes[standby];
        assert!(!crate::scenario::is_writable(node), "it was promoted");
        (node.reason() == "BehindShutdown").then_some(())
    });
    cluster.nodes[primary].start();
    assert_eq!(cluster.await_complete(), primary);
}
