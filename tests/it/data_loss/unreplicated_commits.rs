//! A client that repeats `INSERT ... ON CONFLICT DO NOTHING` succeeds without waiting for a standby
//! if it can see its first attempt. That row must then survive any automatic failover.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::writer::connect;
use serde_json::json;
use std::io::Write;
use std::sync::mpsc::{Sender, channel};
use std::thread::{Scope, ScopedJoinHandle};

fn insert(id: i64) -> String {
    format!("INSERT INTO ledger VALUES ({id}) ON CONFLICT DO NOTHING")
}

/// Waits until a commit has been waiting for a standby for this many seconds.
fn await_blocked_commit(node: &Node, seconds: u32) {
    let query = format!(
        "SELECT true FROM pg_stat_activity WHERE wait_event = 'SyncRep' \
         AND query LIKE 'INSERT%' AND now() - query_start > interval '{seconds} s'"
    );
    await_query(node, &query);
}

/// Repeats the statement until it succeeds, and asserts that no standby can be promoted then.
fn assert_repeated_safely(cluster: &Cluster, id: i64) {
    eventually(PATIENCE, "the repeated statement succeeds", || {
        cluster.nodes[0].try_sql(&insert(id)).ok()
    });
    assert_eq!(sync_standbys(cluster), [""; 0], "they lack row {id}");
}

fn strict_cluster(nodes: usize) -> Cluster {
    let cluster = Cluster::prepare(nodes, long_lease());
    bootstrap_with(&cluster, &json!({"synchronous_mode_strict": true}));
    cluster
}

#[test]
fn an_isolated_primary_shows_no_commit_that_a_failover_could_lose() {
    let mut cluster = strict_cluster(3);
    start_for_early_failover(&mut cluster, "quorum");
    let primary = &cluster.nodes[0];
    primary.sql("CREATE UNLOGGED TABLE cache AS SELECT 1");
    std::thread::scope(|scope| {
        primary.pg_link.cut();
        let first_attempt = scope.spawn(|| primary.try_sql(&insert(101)));
        await_waiting_commit(primary);
        // Without the DCS no standby takes over, which the primary cannot know.
        cluster.nodes.iter().for_each(Node::cut_etcd);
        primary.rest_link.cut();
        await_suspension(primary);

        primary.heal_etcd();
        assert_rows(primary, 1..=100);
        assert!(!first_attempt.is_finished(), "no standby has the commit");
        reconnect_to_leader(&cluster);
        assert_eq!(first_attempt.join().unwrap(), Ok(Vec::new()));
    });
    assert_eq!(primary.sql("TABLE cache"), ["1"]);
    await_sync_standbys(&cluster, &["pg2", "pg3"]);
    assert_eq!(cluster.await_complete(), 0);
    for standby in cluster.others(0) {
        cluster.await_caught_up(0, standby);
        assert_rows(&cluster.nodes[standby], 1..=101);
    }
}

#[test]
fn a_primary_that_crashes_with_blocked_commits_makes_its_standby_catch_up() {
    let mut cluster = strict_cluster(2);
    bootstrap_with(&cluster, &json!({"synchronous_mode": true}));
    start_with_ledger(&mut cluster);
    await_sync_standbys(&cluster, &["pg2"]);
    let primary = &cluster.nodes[0];
    primary.pg_link.cut();
    std::thread::scope(|scope| {
        let first_attempt = scope.spawn(|| primary.try_sql(&insert(1)));
        await_blocked_commit(primary, 5);
        primary.kill_postgres();
        first_attempt.join().unwrap().expect_err("no standby");
    });
    assert_repeated_safely(&cluster, 1);
    primary.pg_link.heal();
    await_sync_standbys(&cluster, &["pg2"]);
    cluster.await_caught_up(0, 1);
    assert_rows(&cluster.nodes[1], 1..=1);
}

#[test]
fn a_restart_with_blocked_commits_clears_the_sync_key_and_keeps_unlogged_tables() {
    let mut cluster = strict_cluster(2);
    bootstrap_with(&cluster, &json!({"synchronous_mode": true}));
    start_with_ledger(&mut cluster);
    let primary = &cluster.nodes[0];
    primary.sql("CREATE UNLOGGED TABLE cache AS SELECT 1");
    for (id, pause) in [(1, false), (2, true)] {
        await_sync_standbys(&cluster, &["pg2"]);
        configure(&cluster, json!({"pause": pause}));
        eventually(PATIENCE, "the primary has read the mode", || {
            ((primary.status()["pause"] == true) == pause).then_some(())
        });
        primary.pg_link.cut();
        std::thread::scope(|scope| {
            let first_attempt = scope.spawn(|| primary.try_sql(&insert(id)));
            await_blocked_commit(primary, 3);
            let (code, text) = send(primary, "POST", "/restart", &json!({}));
            assert_eq!(code, 200, "{text}");
            first_attempt.join().unwrap().expect_err("no standby");
        });
        assert_repeated_safely(&cluster, id);
        await_query(primary, "SELECT count(*) = 1 FROM cache");
        primary.pg_link.heal();
    }
}

#[test]
fn a_fast_shutdown_acknowledges_no_statement_that_waits_behind_a_blocked_commit() {
    const ROWS: i64 = 8;
    let mut cluster = Cluster::prepare(1, long_lease());
    start_with_ledger(&mut cluster);
    let strict = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    configure(&cluster, strict);
    let node = &cluster.nodes[0];
    await_query(
        node,
        "SELECT current_setting('synchronous_standby_names') <> ''",
    );
    let port = node.pg_port;
    let acknowledged = std::thread::scope(|scope| {
        let mut statements = Vec::new();
        // The postmaster terminates the newest session first, so the retries use the oldest ones.
        let mut sessions =
            || Vec::from_iter((0..ROWS).map(|_| session(scope, port, &mut statements)));
        let (retries, first_attempts) = (sessions(), sessions());
        for (sessions, wait) in [(first_attempts, "SyncRep"), (retries, "transactionid")] {
            for (id, session) in (0..).zip(sessions) {
                session.send(insert(id)).unwrap();
            }
            let waiting = format!(
                "SELECT count(*) = {ROWS} FROM pg_stat_activity \
                 WHERE wait_event = '{wait}' AND query LIKE 'INSERT%'"
            );
            await_query(&cluster.nodes[0], &waiting);
        }
        assert!(cluster.nodes[0].terminate().success());
        let results = statements.into_iter().map(|it| it.join().unwrap());
        results.filter(|succeeded| *succeeded).count()
    });
    assert_eq!(acknowledged, 0);
}

#[test]
fn a_fast_shutdown_is_clean_while_the_logging_collector_is_busy() {
    let mut cluster = strict_cluster(1);
    bootstrap_with(&cluster, &json!({"synchronous_mode": true}));
    let parameters = "    jit: off\n    logging_collector: on\n    log_filename: server.log\n";
    edit_config_file(&cluster.nodes[0], "    jit: off\n", parameters);
    cluster.nodes[0].start();
    cluster.await_primary();
    let node = &mut cluster.nodes[0];
    await_query(
        node,
        "SELECT current_setting('synchronous_standby_names') <> ''",
    );
    let (port, log) = (node.pg_port, node.data_dir().join("log/server.log"));
    let flood = "DO $$ BEGIN LOOP RAISE LOG '%', repeat('x', 1000000); PERFORM pg_sleep(0.01); END LOOP; END $$";
    std::thread::scope(|scope| {
        for _ in 0..3 {
            session(scope, port, &mut Vec::new())
                .send(flood.into())
                .unwrap();
        }
        eventually(PATIENCE, "the sessions fill the log", || {
            (log.metadata().ok()?.len() > 3_000_000).then_some(())
        });
        assert!(node.terminate().success());
    });
    let text = std::fs::read_to_string(log).unwrap();
    assert!(text.contains("database system is shut down"));
}

/// Opens a session that runs the statement sent to it. Its thread returns whether that succeeded.
fn session<'s>(
    scope: &'s Scope<'s, '_>,
    port: u16,
    threads: &mut Vec<ScopedJoinHandle<'s, bool>>,
) -> Sender<String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().unwrap();
    let client = runtime.block_on(connect(port)).expect("a session");
    let (sender, statement) = channel::<String>();
    threads.push(scope.spawn(move || {
        let text = statement.recv().unwrap();
        runtime.block_on(client.batch_execute(&text)).is_ok()
    }));
    sender
}

#[test]
fn a_stalled_standby_during_a_dcs_outage_terminates_no_session() {
    let mut cluster = Cluster::prepare(3, long_lease());
    bootstrap_with(&cluster, &json!({"failsafe_mode": true}));
    start_for_early_failover(&mut cluster, "on");
    let names = sync_standbys(&cluster);
    let standby = cluster.nodes.iter().find(|it| it.name == names[0]).unwrap();
    let primary = &cluster.nodes[0];
    let await_check = |status| {
        eventually(PATIENCE, &format!("/primary returns {status}"), || {
            (primary.check("/primary") == Some(status)).then_some(())
        })
    };
    // A failsafe acknowledgement from its agent would rule out a takeover.
    standby.freeze();
    cluster.nodes.iter().for_each(Node::cut_etcd);
    standby.freeze_node();
    std::thread::scope(|scope| {
        let commit = scope.spawn(|| primary.try_sql(&insert(101)));
        // The standby could be taking over on the other side of a partition.
        await_check(503);
        standby.thaw_node();
        assert_eq!(commit.join().unwrap(), Ok(Vec::new()));
        await_check(200);
    });
}

/// A cluster whose first node is the primary, and a server to which it subscribes with the defaults.
fn subscribed_cluster() -> (Cluster, Node) {
    let mut cluster = Cluster::prepare(4, long_lease());
    // The fourth node is a cluster of its own.
    let mut publisher = cluster.nodes.pop().unwrap();
    edit_config_file(&publisher, "scope: ", "scope: publisher-");
    let logical = "      use_slots: true\n      parameters: {wal_level: logical}\n";
    edit_config_file(&publisher, "      use_slots: true\n", logical);
    publisher.start();
    start_for_early_failover(&mut cluster, "quorum");
    await_query(&publisher, "SELECT NOT pg_is_in_recovery()");
    publisher.sql(
        "CREATE TABLE ledger (id bigint PRIMARY KEY); CREATE PUBLICATION everything FOR ALL TABLES",
    );
    let old = &cluster.nodes[0];
    let password = pgherd_testkit::postgres::PASSWORD
        .replace('\\', r"\\")
        .replace('\'', r"\'");
    old.sql(&format!(
        "CREATE SUBSCRIPTION orders \
         CONNECTION $$host=127.0.0.1 port={} user=postgres password='{password}'$$ \
         PUBLICATION everything WITH (copy_data = false)",
        publisher.pg_port,
    ));
    await_query(&publisher, "SELECT active FROM pg_replication_slots");
    (cluster, publisher)
}

#[test]
fn a_subscription_confirms_only_the_rows_that_a_standby_has() {
    let (mut cluster, publisher) = subscribed_cluster();
    configure(&cluster, json!({"synchronous_mode_strict": true}));
    let old = &cluster.nodes[0];
    old.await_log(0, r#"ran ALTER SUBSCRIPTION "orders""#);

    old.pg_link.cut();
    insert_rows(&publisher, 101..=200);
    await_query(
        old,
        "SELECT true FROM pg_stat_activity \
         WHERE wait_event = 'SyncRep' AND backend_type LIKE 'logical replication%'",
    );
    cluster.nodes[0].kill_node();
    let new = &cluster.nodes[cluster.await_primary()];
    await_query(new, "SELECT count(*) = 200 FROM ledger");
}

/// An apply worker that keeps running would confirm rows to its publisher that no successor has.
#[test]
fn the_subscription_of_an_isolated_primary_moves_to_its_successor() {
    let (cluster, publisher) = subscribed_cluster();
    let old = &cluster.nodes[0];
    old.isolate();
    let new = eventually(PATIENCE, "a standby is promoted", || {
        cluster.nodes[1..].iter().find(|node| is_writable(node))
    });
    await_suspension(old);
    insert_rows(&publisher, 101..=200);
    old.reconnect();
    await_query(new, "SELECT count(*) = 200 FROM ledger");
}

/// An earlier release rejected clients with this parameter, and could die before it reset it.
#[test]
fn a_configuration_file_that_rejects_every_session_is_repaired() {
    let mut cluster = Cluster::prepare(1, long_lease());
    start_with_ledger(&mut cluster);
    let node = &mut cluster.nodes[0];
    node.kill_agent();
    let path = node.data_dir().join("postgresql.conf");
    let mut file = std::fs::File::options().append(true).open(path).unwrap();
    let library = "\"pgherd: this primary is isolated and rejects connections\"";
    writeln!(file, "session_preload_libraries = '{library}'").unwrap();
    node.sql("SELECT pg_reload_conf()");
    eventually(PATIENCE, "sessions are rejected", || {
        node.try_sql("SELECT 1").err()
    });
    node.start();
    await_query(node, "SELECT true");
}
