//! Maintenance mode: the agent only monitors PostgreSQL.

use crate::scenario::switched_over_to;
use crate::support::*;
use pgherd_testkit::patroni_strings as patroni;
use serde_json::json;
use std::time::{Duration, Instant};

fn pause(cluster: &Cluster) {
    configure(cluster, json!({"pause": true}));
    for node in cluster
        .nodes
        .iter()
        .filter(|node| node.agent_pid().is_some())
    {
        let key = format!("members/{}", node.name);
        eventually(
            PATIENCE,
            &format!("{} reports that it is paused", node.name),
            || (cluster.keys().get(&key)?.json()["pause"] == true).then_some(()),
        );
    }
}

fn resume(cluster: &Cluster) {
    configure(cluster, json!({"pause": null}));
}

#[test]
fn a_stopped_primary_stays_down_until_the_mode_ends() {
    let mut cluster = cluster(2);
    enable_rewind(&cluster);
    let primary = cluster.await_primary();
    cluster.await_caught_up(primary, 1 - primary);
    pause(&cluster);
    let mark = cluster.nodes[primary].log_mark();
    cluster.nodes[primary].kill_postgres();
    cluster.nodes[primary].await_reason(mark, "ReleasedBecauseStopped");
    eventually(PATIENCE, "the key is deleted", || {
        cluster.keys().get("leader").is_none().then_some(())
    });
    eventually(PATIENCE, "the replica does nothing", || {
        (cluster.nodes[1 - primary].reason() == "Paused").then_some(())
    });
    assert_eq!(
        cluster.nodes[1 - primary].sql("SELECT pg_is_in_recovery()"),
        ["t"]
    );
    assert!(!cluster.nodes[primary].postgres_is_alive());
    resume(&cluster);
    cluster.await_complete();
}

#[test]
fn without_etcd_the_primary_continues_and_reacquires_the_leader_lock() {
    let cluster = Cluster::start(2, short_lease_options());
    let primary = cluster.await_primary();
    let began_on = timeline(&cluster.nodes[primary]);
    let writer = cluster.write();
    pause(&cluster);
    let lease = leader_key(&cluster).lease;
    let mark = cluster.nodes[primary].log_mark();
    cluster.etcd[0].freeze();
    // Wait longer than the `ttl` of 20 seconds, as measured by acknowledged rows.
    let frozen = Instant::now();
    eventually(
        PATIENCE,
        "rows are acknowledged long after the lease has expired",
        || (writer.acks().last()?.at > frozen + Duration::from_secs(23)).then_some(()),
    );
    cluster.nodes[primary].await_reason(mark, "Paused");
    assert_eq!(
        cluster.nodes[primary].reason_since(mark, "LeaderHoldsWithoutDcs"),
        None,
        "no demotion is announced"
    );
    cluster.etcd[0].thaw();
    eventually(
        PATIENCE,
        "the primary holds the leader lock on a new lease",
        || {
            let key = cluster.keys().get("leader")?;
            (key.text() == cluster.nodes[primary].name && key.lease != lease).then_some(())
        },
    );
    resume(&cluster);
    eventually(PATIENCE, "the primary resumes normal operation", || {
        (cluster.nodes[primary].reason() == "LeaderWithLock").then_some(())
    });
    cluster.await_acks(&writer, 20);
    assert_undisturbed(&writer.stop());
    assert_eq!(timeline(&cluster.nodes[primary]), began_on);
}

#[test]
fn an_agent_restart_does_not_affect_clients() {
    let mut cluster = cluster(2);
    let primary = cluster.await_primary();
    let writer = cluster.write();
    pause(&cluster);
    let postmaster = cluster.nodes[primary].postmaster();
    assert!(cluster.nodes[primary].terminate().success());
    cluster.nodes[primary].revoke_lease();
    assert_eq!(cluster.keys().get("leader"), None);
    cluster.await_acks(&writer, 20);
    cluster.nodes[primary].start();
    eventually(PATIENCE, "the primary holds the leader lock", || {
        (cluster.keys().get("leader")?.text() == cluster.nodes[primary].name).then_some(())
    });
    resume(&cluster);
    assert_eq!(cluster.await_complete(), primary);
    cluster.await_acks(&writer, 20);
    assert_undisturbed(&writer.stop());
    assert_eq!(cluster.nodes[primary].postmaster(), postmaster);
}

/// As in a package upgrade, the leader key is still attached to the previous agent's lease.
#[test]
fn a_leader_whose_agent_was_restarted_stays_the_leader_after_resume() {
    let mut cluster = cluster(2);
    let primary = cluster.await_primary();
    let (key, postmaster) = (leader_key(&cluster), cluster.nodes[primary].postmaster());
    let writer = cluster.write();
    pause(&cluster);
    assert!(cluster.nodes[primary].terminate().success());
    cluster.nodes[primary].start();
    resume(&cluster);
    assert_eq!(cluster.await_complete(), primary);
    cluster.await_acks(&writer, 20);
    assert_undisturbed(&writer.stop());
    assert_eq!(cluster.nodes[primary].postmaster(), postmaster);
    assert_eq!(leader_key(&cluster).create_revision, key.create_revision);
}

#[test]
fn operator_requests_run_to_completion() {
    let mut cluster = cluster(2);
    let (primary, replica) = (cluster.await_primary(), 1 - cluster.await_primary());
    let began_on = timeline(&cluster.nodes[primary]);
    let post = |cluster: &Cluster, node: usize, path: &str, body: serde_json::Value| {
        send_when_free(&cluster.nodes[node], "POST", path, &body)
    };
    pause(&cluster);

    // A manually stopped server restarts in its previous role.
    assert!(pg_ctl(&cluster.nodes[primary], "stop"));
    eventually(PATIENCE, "the leader lock is released", || {
        cluster.keys().get("leader").is_none().then_some(())
    });
    let restarted = (200, patroni::RESTARTED.to_owned());
    assert_eq!(
        post(&cluster, primary, "/restart", serde_json::Value::Null),
        restarted
    );
    assert_eq!(cluster.await_complete(), primary);
    assert_eq!(timeline(&cluster.nodes[primary]), began_on);
    assert!(pg_ctl(&cluster.nodes[replica], "stop"));
    assert_eq!(
        post(&cluster, replica, "/restart", serde_json::Value::Null),
        restarted
    );
    assert_eq!(cluster.await_complete(), primary);

    // A reinitialized replica is started.
    let mark = cluster.nodes[replica].log_mark();
    assert_eq!(
        post(&cluster, replica, "/reinitialize", serde_json::Value::Null).0,
        200
    );
    cluster.nodes[replica].await_event_since(mark, "operation.ended", |data| {
        data["operation"] == "bootstrap from"
    });
    cluster.await_streaming(replica);

    // After a switchover the former leader follows its successor.
    let names = [&cluster.nodes[primary], &cluster.nodes[replica]].map(|node| node.name.clone());
    let body = json!({"leader": names[0], "candidate": names[1]});
    assert_eq!(switch_over(&cluster, primary, &body).0, 200);
    assert_eq!(cluster.await_complete(), replica);
    assert!(
        cluster
            .nodes
            .iter()
            .all(|node| node.status()["pause"] == true),
        "maintenance mode is still on"
    );
}

#[test]
fn a_switchover_needs_a_candidate_and_is_done_with_one() {
    let mut cluster = cluster(2);
    let (primary, replica) = (cluster.await_primary(), 1 - cluster.await_primary());
    let (leader, candidate) = (
        cluster.nodes[primary].name.clone(),
        cluster.nodes[replica].name.clone(),
    );
    let writer = cluster.write();
    pause(&cluster);
    let (code, text) = send(
        &cluster.nodes[primary],
        "POST",
        "/switchover",
        &json!({"leader": leader}),
    );
    assert_eq!(
        (code, text.as_str()),
        (400, patroni::CANDIDATE_REQUIRED_IN_PAUSE)
    );
    let body = json!({"leader": leader, "candidate": candidate});
    let (code, text) = switch_over(&cluster, primary, &body);
    assert_eq!((code, text), switched_over_to(&candidate));
    eventually(PATIENCE, "the candidate is the primary", || {
        (cluster.primary()? == replica).then_some(())
    });
    cluster.await_acks(&writer, 20);
    resume(&cluster);
    assert_eq!(cluster.await_complete(), replica);
    assert_nothing_lost(&cluster, replica, &writer.stop());
}
