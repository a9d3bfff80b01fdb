//! Prometheus metrics of a running cluster and during an etcd outage.

use crate::log_messages;
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;
use std::time::Duration;

/// Waits for a new PostgreSQL health check. The agent responds with the previous result if the
/// check is slow.
fn await_health_check(node: &Node) {
    let begun = Instant::now();
    eventually(PATIENCE, "the agent checks PostgreSQL", || {
        let since = begun.elapsed();
        let status = node.get("/patroni?look=now")?.json();
        let age = Duration::from_millis(1 + status["pgherd"]["looked_ms_ago"].as_u64()?);
        (age < since).then_some(())
    });
}

#[test]
fn commits_whose_wait_was_cancelled_are_counted_and_those_that_were_confirmed_are_not() {
    let mut cluster = cluster(2);
    configure(
        &cluster,
        json!({"synchronous_mode": true, "synchronous_mode_strict": true}),
    );
    let primary = cluster.await_complete();
    let standby = 1 - primary;
    let cancelled = |cluster: &Cluster| {
        metric(
            &cluster.nodes[primary],
            "pgherd_sync_waits_cancelled_total",
            "",
        )
    };
    await_metric(&cluster.nodes[primary], "pgherd_sync_standbys", |value| {
        value == 1.0
    });
    await_metric(&cluster.nodes[standby], "patroni_sync_standby", |value| {
        value == 1.0
    });
    cluster.nodes[primary].sql("CREATE TABLE waits (id int)");
    let mark = cluster.nodes[primary].log_mark();
    cluster.nodes[standby].kill_node();
    cluster.nodes[primary].await_log(mark, log_messages::COMMITS_DELAYED);

    let insert = |cluster: &Cluster, id: u32| {
        let node = &cluster.nodes[primary];
        std::thread::scope(|scope| {
            let insert =
                scope.spawn(move || node.try_sql(&format!("INSERT INTO waits VALUES ({id})")));
            await_metric(node, "pgherd_sync_commits_waiting", |value| value == 1.0);
            // Ensure that the wait is not the only change since the previous health check.
            (0..2).for_each(|_| await_health_check(node));
            let cancel =
                "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
            assert_eq!(node.sql(cancel), ["t"]);
            insert
                .join()
                .expect("a thread")
                .expect("PostgreSQL reports the commit as successful");
        });
        await_health_check(node);
    };
    insert(&cluster, 1);
    assert_eq!(cancelled(&cluster), Some(1.0));
    insert(&cluster, 2);
    assert_eq!(cancelled(&cluster), Some(2.0));

    let node = &cluster.nodes[primary];
    let port = node.pg_port;
    let waits = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(pgherd_testkit::postgres::sql(
            port,
            "INSERT INTO waits VALUES (3)",
        ))
    });
    await_metric(node, "pgherd_sync_commits_waiting", |value| value == 1.0);
    cluster.nodes[standby].start();
    waits
        .join()
        .expect("a thread")
        .expect("the standby has confirmed it");
    (0..3).for_each(|_| await_health_check(&cluster.nodes[primary]));
    assert_eq!(
        cancelled(&cluster),
        Some(2.0),
        "a confirmed commit is not counted"
    );
}

#[test]
fn metrics_and_health_checks_of_a_leader_before_and_after_losing_etcd() {
    let cluster = Cluster::start(1, short_lease_options());
    let node = &cluster.nodes[0];
    let text = node.get("/metrics").expect("a response");
    assert_eq!(text.status, 200);
    assert!(
        text.head
            .contains("content-type: text/plain; version=0.0.4"),
        "{}",
        text.head
    );
    for (name, expected) in [
        ("patroni_primary", 1.0),
        ("patroni_postgres_state", 5.0),
        ("pgherd_leader", 1.0),
    ] {
        await_metric(node, name, |value| value == expected);
    }
    let renewals = || metric(node, "pgherd_dcs_seconds_count", "renew").expect("a count");
    let before = renewals();
    eventually(PATIENCE, "renewals are timed", || {
        (renewals() > before).then_some(())
    });
    assert!(metric(node, "pgherd_decision_seconds_count", "").is_some_and(|count| count > 0.0));
    assert!(
        metric(node, "pgherd_lease_remaining_seconds", "")
            .is_some_and(|left| left > 0.0 && left <= 20.0)
    );

    // A slow etcd may already have been counted as a loss.
    let losses = metric(node, "pgherd_dcs_losses_total", "").expect("a count");
    let key = leader_key(&cluster);
    node.stall_etcd();
    await_metric(node, "pgherd_dcs_lost_seconds", |lost| lost > 0.0);
    await_metric(node, "pgherd_dcs_losses_total", |more| more > losses);
    assert_eq!(node.check("/primary"), Some(200), "the lease is valid");
    // etcd reports the remaining TTL in whole seconds, so the latest bound from all responses
    // approximates the expiry.
    let (mut claimed_at, mut expires_at) = (Instant::now(), Instant::now());
    eventually(
        PATIENCE,
        "the node no longer reports itself as the primary",
        || {
            let requested_at = Instant::now();
            if let Some(left) = cluster.keys().seconds_left(key.lease) {
                expires_at =
                    expires_at.max(requested_at + Duration::from_secs(left.unsigned_abs()));
            }
            let requested_at = Instant::now();
            match node.check("/primary") {
                Some(503) => Some(()),
                Some(200) => {
                    claimed_at = requested_at;
                    None
                }
                _ => None,
            }
        },
    );
    assert!(
        claimed_at <= expires_at,
        "the health check fails before the lease expires"
    );
    await_metric(node, "pgherd_lease_remaining_seconds", |left| left == 0.0);
    await_metric(node, "pgherd_fences_total", |fences| fences == 1.0);
    assert_eq!(metric(node, "patroni_cluster_unlocked", ""), Some(1.0));
    node.heal_etcd();
    await_metric(node, "pgherd_leader", |leads| leads == 1.0);
    assert_eq!(node.check("/primary"), Some(200));
    let crash = metric(node, "pgherd_condition", "postgres_crashed");
    assert_eq!(crash, None, "a fence is no crash");
    await_metric(node, "pgherd_dcs_lost_seconds", |lost| lost == 0.0);
    assert_eq!(
        metric(node, "pgherd_failovers_total", ""),
        Some(0.0),
        "the same member is the leader again"
    );
}
