//! A WAL receiver that is not a member streams under a member's `application_name`. PostgreSQL
//! cannot tell their acknowledgements apart, so the name must not be synchronous while the foreign
//! receiver is connected.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::postgres::end_server;
use pgherd_testkit::unmanaged;
use pgherd_testkit::wal_receiver::WalReceiver;
use pgherd_testkit::writer::Writer;
use serde_json::{Value, json};

/// The member whose name the foreign receiver uses. It is also the name of that member's slot.
const MEMBER: &str = "pg2";

fn start_cluster(nodes: usize, settings: &Value, use_slots: bool) -> Cluster {
    let mut cluster = Cluster::prepare(nodes, options());
    bootstrap_with(&cluster, settings);
    for node in &cluster.nodes {
        edit_config_file(node, "use_slots: true", &format!("use_slots: {use_slots}"));
    }
    start_with_ledger(&mut cluster);
    await_synchronous(&cluster);
    cluster
}

fn strict_pair(mode: &str, use_slots: bool) -> Cluster {
    let settings = json!({"synchronous_mode": mode, "synchronous_mode_strict": true});
    start_cluster(2, &settings, use_slots)
}

/// Is the name in the `sync` key, and is it in `synchronous_standby_names`?
fn listed(cluster: &Cluster) -> (bool, bool) {
    let in_key = sync_standbys(cluster).iter().any(|name| name == MEMBER);
    let names = cluster.nodes[0].sql("SHOW synchronous_standby_names");
    (in_key, names[0].contains(MEMBER))
}

fn await_synchronous(cluster: &Cluster) {
    eventually(PATIENCE, "the member is a synchronous standby", || {
        (listed(cluster) == (true, true)).then_some(())
    });
}

fn await_walsenders(cluster: &Cluster, count: usize) {
    let query = format!(
        "SELECT count(*) = {count} FROM pg_stat_replication WHERE application_name = '{MEMBER}' AND state = 'streaming'"
    );
    await_query(&cluster.nodes[0], &query);
}

fn await_name_removed(cluster: &Cluster) {
    let what = "the name is removed from the sync key and from synchronous_standby_names";
    eventually(REACTION_TIMEOUT, what, || {
        (listed(cluster) == (false, false)).then_some(())
    });
}

/// Starts a commit, and asserts that it still waits after every receiver with the member's name has
/// flushed it.
fn start_blocked_commit(cluster: &Cluster) -> Writer {
    let primary = &cluster.nodes[0];
    // Each walsender reloads the parameter separately.
    await_query(
        primary,
        &format!(
            "SELECT bool_and(sync_state = 'async') FROM pg_stat_replication WHERE application_name = '{MEMBER}'"
        ),
    );
    let writer = Writer::start(vec![primary.pg_port], 1);
    let assert_no_ack = || {
        let acknowledged = writer.acks().len();
        assert_eq!(acknowledged, 0, "commits were acknowledged in strict mode");
    };
    let xid = eventually(PATIENCE, "a commit waits for a standby", || {
        assert_no_ack();
        waiting_commit(primary)
    });
    let lsn = primary.sql("SELECT pg_current_wal_flush_lsn()").remove(0);
    await_query(
        primary,
        &format!(
            "SELECT bool_and(coalesce(flush_lsn >= '{lsn}', false)) FROM pg_stat_replication WHERE application_name = '{MEMBER}'"
        ),
    );
    assert_eq!(waiting_commit(primary), Some(xid));
    assert_no_ack();
    assert_eq!(listed(cluster), (false, false));
    writer
}

fn assert_commits_resume(cluster: &Cluster, writer: Writer) {
    await_synchronous(cluster);
    cluster.await_acks(&writer, 20);
    let acks = writer.stop();
    cluster.await_caught_up(0, 1);
    assert_nothing_lost(cluster, 1, &acks);
}

fn assert_pg_receivewal_blocks_commits(cluster: &Cluster) {
    let foreign = WalReceiver::start(&cluster.nodes[0], MEMBER, None);
    await_walsenders(cluster, 2);
    await_name_removed(cluster);
    let writer = start_blocked_commit(cluster);
    drop(foreign);
    assert_commits_resume(cluster, writer);
}

#[test]
fn pg_receivewal_cannot_acknowledge_for_a_member() {
    assert_pg_receivewal_blocks_commits(&strict_pair("on", true));
}

#[test]
fn pg_receivewal_cannot_acknowledge_for_a_member_without_slots() {
    assert_pg_receivewal_blocks_commits(&strict_pair("on", false));
}

#[test]
fn pg_receivewal_cannot_acknowledge_for_a_member_in_quorum_mode() {
    assert_pg_receivewal_blocks_commits(&strict_pair("quorum", true));
}

#[test]
fn pg_receivewal_cannot_acknowledge_through_the_slot_of_a_member_that_is_down() {
    let mut cluster = strict_pair("on", true);
    // The member key outlives the crash and still reports a streaming replica.
    cluster.nodes[1].kill_processes();
    await_query(
        &cluster.nodes[0],
        &format!("SELECT NOT active FROM pg_replication_slots WHERE slot_name = '{MEMBER}'"),
    );
    let foreign = WalReceiver::start(&cluster.nodes[0], MEMBER, Some(MEMBER));
    await_walsenders(&cluster, 1);
    await_name_removed(&cluster);
    let writer = start_blocked_commit(&cluster);
    drop(foreign);
    cluster.nodes[1].start();
    assert_commits_resume(&cluster, writer);
}

/// Unlike `pg_receivewal`, a standby reports a replay position, so `pg_stat_replication` does not
/// distinguish it from the member.
#[test]
fn a_foreign_standby_cannot_acknowledge_for_a_member_without_slots() {
    let mut cluster = strict_pair("on", false);
    let foreign = cluster.add_node();
    unmanaged::start_standby(&cluster.nodes[foreign], &cluster.nodes[0], MEMBER);
    await_walsenders(&cluster, 2);
    await_name_removed(&cluster);
    let writer = start_blocked_commit(&cluster);
    end_server(&cluster.nodes[foreign].data_dir());
    assert_commits_resume(&cluster, writer);
}

#[test]
fn the_quorum_continues_without_the_duplicated_name() {
    let cluster = start_cluster(3, &json!({"synchronous_mode": "quorum"}), false);
    await_sync_standbys(&cluster, &[MEMBER, "pg3"]);
    let foreign = WalReceiver::start(&cluster.nodes[0], MEMBER, None);
    await_walsenders(&cluster, 2);
    await_name_removed(&cluster);
    insert_rows(&cluster.nodes[0], 1..=50);
    await_sync_standbys(&cluster, &["pg3"]);
    drop(foreign);
    await_sync_standbys(&cluster, &[MEMBER, "pg3"]);
}

/// Waits until the member streams on a new connection, which the leader has to verify.
fn reconnect(cluster: &Cluster) {
    let primary = &cluster.nodes[0];
    let pid = primary.sql("SELECT pid FROM pg_stat_replication").remove(0);
    primary.sql(&format!("SELECT pg_terminate_backend({pid})"));
    await_query(
        primary,
        &format!(
            "SELECT count(*) = 1 FROM pg_stat_replication WHERE pid <> {pid} AND state = 'streaming'"
        ),
    );
}

#[test]
fn a_member_whose_agent_is_down_acknowledges_commits_but_no_other_receiver_does() {
    let mut cluster = strict_pair("on", false);
    cluster.nodes[1].kill_agent();
    let mark = cluster.nodes[0].log_mark();
    reconnect(&cluster);
    cluster.nodes[0].await_log(mark, &format!("could not get the status of {MEMBER}"));
    // Each renewal takes a `loop_wait`, in which the leader would have removed the name.
    for _ in 0..3 {
        await_renewal(&cluster.nodes[0]);
    }
    await_synchronous(&cluster);
    insert_rows(&cluster.nodes[0], 1..=50);
    assert_eq!(
        find_message(&cluster.nodes[0], mark, &["another client"]),
        None
    );

    // The member's PostgreSQL keeps responding, but another receiver takes its place.
    cluster.nodes[1].sql("ALTER SYSTEM SET primary_conninfo = ''");
    cluster.nodes[1].sql("SELECT pg_reload_conf()");
    await_walsenders(&cluster, 0);
    let _foreign = WalReceiver::start(&cluster.nodes[0], MEMBER, None);
    await_walsenders(&cluster, 1);
    cluster.nodes[0].sql("SET synchronous_commit = local; CREATE TABLE unreplicated ()");
    await_name_removed(&cluster);
    let writer = start_blocked_commit(&cluster);
    // The blocked commit must end before the writer can stop.
    cluster.nodes[0].kill_processes();
    assert_eq!(writer.stop().len(), 0);
}
