//! pgherd adopts a manually built synchronous cluster. The standby already streams from the
//! leader's host and port, but with another `application_name` and without a slot.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::unmanaged;
use serde_json::json;

fn adopt_synchronous_cluster(strict: bool) {
    let mut cluster = Cluster::prepare(2, options());
    bootstrap_with(
        &cluster,
        &json!({"synchronous_mode": true, "synchronous_mode_strict": strict}),
    );
    let primary = &cluster.nodes[0];
    unmanaged::start_primary(primary);
    unmanaged::start_standby(&cluster.nodes[1], primary, "standby1");
    primary.sql("ALTER SYSTEM SET synchronous_standby_names = 'standby1'");
    primary.sql("SELECT pg_reload_conf()");
    await_query(
        primary,
        "SELECT sync_state = 'sync' FROM pg_stat_replication",
    );
    primary.sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    insert_rows(primary, 1..=100);
    let postmaster = primary.postmaster();

    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    cluster.nodes[1].start();
    let (primary, standby) = (&cluster.nodes[0], &cluster.nodes[1]);
    eventually(PATIENCE, "the standby is adopted", || {
        (standby.reason() == "Following").then_some(())
    });
    let what = "the standby streams under its member name";
    eventually(REACTION_TIMEOUT, what, || {
        (cluster.streaming_from(0)? == ["pg2"]).then_some(())
    });
    await_query(
        primary,
        "SELECT sync_state = 'sync' FROM pg_stat_replication JOIN pg_replication_slots ON active_pid = pid \
         WHERE application_name = 'pg2' AND slot_name = 'pg2'",
    );
    await_sync_standbys(&cluster, &["pg2"]);
    let conninfo = standby.sql("SHOW primary_conninfo").remove(0);
    assert!(conninfo.contains("application_name=pg2"), "{conninfo}");

    insert_rows(primary, 101..=200);
    cluster.await_caught_up(0, 1);
    assert_rows(standby, 1..=200);
    assert_eq!(primary.postmaster(), postmaster, "no restart is needed");
}

#[test]
fn an_adopted_standby_uses_its_member_name_and_slot_and_stays_synchronous() {
    adopt_synchronous_cluster(false);
}

#[test]
fn commits_complete_after_an_adoption_in_strict_mode() {
    adopt_synchronous_cluster(true);
}
