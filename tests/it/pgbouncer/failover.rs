//! A leader that is lost without closing its connections, and a successor that is slow.

use super::*;
use pgherd_testkit::writer::connect;
use rustix::process::Signal;
use std::fs;

/// `default_pool_size` of the test PgBouncer.
const POOL_SIZE: usize = 15;

/// Every server connection is in a transaction when the leader stops responding.
fn lose_leader_with_full_pool(arrange: fn(&Node)) {
    let mut pooled = pooled_as((2, 2), "", arrange);
    let old = pooled.cluster.await_primary();
    let new = 1 - old;
    pooled.cluster.nodes[old].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    pooled.cluster.await_caught_up(old, new);
    let (runtime, port) = (runtime(), pooled.poolers[new].port);
    let begin = async || {
        let client = connect(port).await.expect("a connection through PgBouncer");
        client.batch_execute("BEGIN").await.expect("a transaction");
        client
    };
    let clients: Vec<_> = (0..POOL_SIZE).map(|_| runtime.block_on(begin())).collect();

    pooled.cluster.nodes[old].freeze_node();
    pooled.cluster.nodes[old].revoke_lease();
    eventually(PATIENCE, "the dead connections are closed", || {
        pooled.poolers[new].has_executed("KILL").then_some(())
    });
    pooled.cluster.nodes[old].kill_processes();
    let writer = Writer::start(vec![port], 1);
    pooled.cluster.await_acks(&writer, 20);
    for client in clients {
        assert!(runtime.block_on(client.batch_execute("COMMIT")).is_err());
    }
}

#[test]
fn a_pool_full_of_dead_connections_is_emptied() {
    lose_leader_with_full_pool(|_| {});
}

#[test]
fn a_wildcard_pool_full_of_dead_connections_is_emptied() {
    lose_leader_with_full_pool(use_wildcard);
}

/// PgBouncer does not list the paused database, because the database has no clients.
#[test]
fn the_next_agent_resumes_a_killed_wildcard_database() {
    let mut pooled = pooled_as((1, 1), "", use_wildcard);
    let (node, pooler) = (&mut pooled.cluster.nodes[0], &pooled.poolers[0]);
    node.sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    node.kill_agent();
    eventually(PATIENCE, "the database is paused", || {
        pooler
            .on_console(async |console| console.pause("postgres").await)
            .ok()
    });
    let state_dir = pgherd_postgres::state_dir_for(&node.data_dir(), None);
    let record = state_dir.join(format!("killed-databases-127.0.0.1:{}", pooler.port));
    fs::write(&record, r#"["postgres"]"#).expect("write the record");
    node.start();
    let writer = Writer::start(vec![pooler.port], 1);
    pooled.cluster.await_acks(&writer, 20);
    eventually(PATIENCE, "the record is removed", || {
        (!record.exists()).then_some(())
    });
}

/// The kernel's tests cover the duration of the wait.
#[test]
fn an_exiting_leader_points_its_pooler_at_a_slow_successor() {
    let script = r#"touch "$0.begun"; while [ -e "$0.hold" ]; do sleep 0.05; done"#;
    let mut pooled = pooled_as((2, 2), "", |node| {
        let script = node.add_script("slow", script);
        node.add_settings(&format!("  pre_promote: {}", script.display()));
    });
    let old = pooled.cluster.await_primary();
    let writers = pooled.write_at(&[old]);
    await_candidate(&pooled.cluster, None);
    let successor = &pooled.cluster.nodes[1 - old];
    let hold = successor.write_file("slow.hold", "");
    pooled.cluster.nodes[old].signal_agent(Signal::TERM);
    eventually(PATIENCE, "the promotion has begun", || {
        successor
            .directory()
            .join("slow.begun")
            .exists()
            .then_some(())
    });
    let beat = || {
        let key = format!("members/{}", pooled.cluster.nodes[old].name);
        pooled.cluster.keys().get(&key)?.json()["pgherd_poolers"]["pause"]["beat"].as_u64()
    };
    let first = eventually(PATIENCE, "the pause has a heartbeat", beat);
    eventually(PATIENCE, "the agent extends the pause seven times", || {
        beat().filter(|beat| *beat >= first + 7)
    });
    fs::remove_file(hold).expect("allow the promotion");
    assert!(pooled.cluster.nodes[old].wait_for_agent().success());
    pooled.await_routing(old, 1 - old);
    pooled.await_writes(&writers);
}
