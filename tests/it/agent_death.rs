//! Only the agent crashes, and PostgreSQL keeps running.

use crate::log_messages;
use crate::support::*;

#[test]
fn a_new_agent_adopts_a_running_primary() {
    let mut cluster = cluster(1);
    let primary = cluster.await_primary();
    let (key, postmaster) = (leader_key(&cluster), cluster.nodes[primary].postmaster());
    let started = cluster.nodes[primary].sql("SELECT pg_postmaster_start_time()");
    let writer = cluster.write();

    cluster.nodes[primary].kill_agent();
    let mark = cluster.nodes[primary].log_mark();
    cluster.nodes[primary].start();
    cluster.nodes[primary].await_reason(mark, "LeaderWithLock");
    assert_eq!(cluster.await_primary(), primary);
    cluster.await_acks(&writer, 20);

    // The new agent has renewed the existing lease.
    let now = leader_key(&cluster);
    assert_eq!(
        (now.create_revision, now.lease),
        (key.create_revision, key.lease),
        "the leader lock was never released"
    );
    assert_eq!(cluster.nodes[primary].postmaster(), postmaster);
    assert_eq!(
        cluster.nodes[primary].sql("SELECT pg_postmaster_start_time()"),
        started
    );
    assert_undisturbed(&writer.stop());
    cluster.await_complete();
}

#[test]
fn a_new_agent_adopts_a_running_replica() {
    let mut cluster = cluster(2);
    let replica = 1 - cluster.await_primary();
    let postmaster = cluster.nodes[replica].postmaster();
    cluster.nodes[replica].kill_agent();
    let mark = cluster.nodes[replica].log_mark();
    cluster.nodes[replica].start();
    cluster.nodes[replica].await_reason(mark, "Following");
    assert_eq!(cluster.nodes[replica].postmaster(), postmaster);
    cluster.await_complete();
}

#[test]
fn a_new_agent_without_etcd_fences_at_the_recorded_deadline() {
    let mut cluster = Cluster::start(2, short_lease_options());
    enable_rewind(&cluster);
    let primary = cluster.await_primary();
    let replica = 1 - primary;
    cluster.await_caught_up(primary, replica);
    let postmaster = cluster.nodes[primary].postmaster();
    let before = cluster.nodes[replica].log_mark();
    cluster.nodes[primary].kill_agent();
    cluster.nodes[primary].cut_etcd();
    let mark = cluster.nodes[primary].log_mark();
    cluster.nodes[primary].start();
    cluster.nodes[primary].await_rest_api();
    assert_eq!(
        cluster.nodes[primary].postmaster(),
        postmaster,
        "PostgreSQL is adopted while the recorded lease is valid"
    );

    eventually(PATIENCE, "PostgreSQL is terminated", || {
        (cluster.nodes[primary].postmaster() != postmaster).then_some(())
    });
    let writable = || {
        cluster.nodes[primary]
            .try_sql("SELECT pg_is_in_recovery()")
            .is_ok_and(|t| t == ["f"])
    };
    assert!(!writable());
    eventually(PATIENCE, "the replica is promoted", || {
        (cluster.primary() == Some(replica)).then_some(())
    });
    assert_stopped_before_expiry(&cluster.nodes[primary], &cluster.nodes[replica], before);
    assert!(!writable());

    cluster.nodes[primary].heal_etcd();
    cluster.await_streaming(primary);
    assert!(!was_cloned_since(&cluster.nodes[primary], mark));
}

#[test]
fn a_new_agent_with_an_expired_lease_fences_first() {
    let mut cluster = Cluster::start(2, short_lease_options());
    // Without its agent, the old primary can write WAL that the new one lacks.
    enable_rewind(&cluster);
    let old = cluster.await_primary();
    let new = 1 - old;
    cluster.nodes[old].kill_agent();
    cluster.nodes[old].kill_guard();
    eventually(PATIENCE, "another node is the leader", || {
        (cluster.primary() == Some(new)).then_some(())
    });
    let postmaster = cluster.nodes[old].postmaster();
    assert!(
        postmaster.is_some(),
        "PostgreSQL keeps running without its agent and guard"
    );
    // The new agent cannot renew the lease either.
    cluster.nodes[old].cut_etcd();
    let mark = cluster.nodes[old].log_mark();
    cluster.nodes[old].start();
    let (fenced, _) = cluster.nodes[old].await_log(mark, log_messages::FENCED_AT_STARTUP);
    let (served, _) = cluster.nodes[old].await_log(mark, log_messages::REST_API_LISTENING);
    assert!(
        fenced < served,
        "fencing precedes the start of the REST API"
    );
    assert_ne!(cluster.nodes[old].postmaster(), postmaster);
    let writable = cluster.nodes[old]
        .try_sql("SELECT pg_is_in_recovery()")
        .is_ok_and(|response| response == ["f"]);
    assert!(!writable);
    cluster.nodes[old].heal_etcd();
    cluster.await_streaming(old);
    assert_eq!(cluster.primary(), Some(new));
}

#[test]
fn a_second_agent_on_the_same_data_is_refused() {
    let mut cluster = cluster(1);
    let node = &cluster.nodes[0];
    let member = || {
        cluster
            .keys()
            .get("members/pg1")
            .expect("a member key")
            .create_revision
    };
    let now = || {
        (
            leader_key(&cluster).mod_revision,
            member(),
            node.postmaster(),
            node.guard(),
            node.agent_pid(),
        )
    };
    let before = now();
    let output = node
        .command()
        .arg("run")
        .arg(node.config())
        .output()
        .expect("run pgherd");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(
        errors.contains(" CRITICAL: ") && errors.contains("data.pgherd/lock"),
        "{errors}"
    );
    assert_eq!(now(), before);
    cluster.await_complete();
}
