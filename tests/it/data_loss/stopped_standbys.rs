//! An asynchronous cluster is stopped with the primary last, and the standbys start first.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::wal_receiver::WalReceiver;

#[test]
fn standbys_that_stream_from_each_other_still_wait_for_the_primary() {
    let mut cluster = Cluster::prepare(3, options());
    start_with_ledger(&mut cluster);
    cluster.nodes[2].terminate();
    insert_rows(&cluster.nodes[0], 1..=10);
    cluster.await_caught_up(0, 1);
    cluster.nodes[1].terminate();
    insert_rows(&cluster.nodes[0], 11..=20);
    cluster.nodes[0].terminate();

    cluster.nodes[1].start();
    cluster.nodes[2].start();
    await_query(&cluster.nodes[2], "SELECT count(*) = 10 FROM ledger");
    eventually(PATIENCE, "the standby that has caught up waits", || {
        assert!(!is_writable(&cluster.nodes[2]), "it was promoted");
        (cluster.nodes[2].reason() == "BehindShutdown").then_some(())
    });
    cluster.nodes[0].start();
    assert_eq!(cluster.await_complete(), 0);
    assert_rows(&cluster.nodes[0], 1..=20);
}

#[test]
fn a_primary_that_could_not_record_its_shutdown_keeps_its_commits() {
    let mut cluster = Cluster::prepare(2, short_lease_options());
    start_with_ledger(&mut cluster);
    enable_rewind(&cluster);
    let _archiver = WalReceiver::start(&cluster.nodes[0], "archiver", None);
    cluster.nodes[1].terminate();
    eventually(PATIENCE, "the primary has seen its standby leave", || {
        let members = cluster.nodes[0].get("/cluster")?.json();
        (members["members"].as_array()?.len() == 1).then_some(())
    });
    insert_rows(&cluster.nodes[0], 1..=10);
    cluster.nodes[0].cut_etcd();
    cluster.nodes[0].terminate();

    cluster.nodes[1].start();
    await_query(&cluster.nodes[1], "SELECT NOT pg_is_in_recovery()");
    cluster.nodes[0].heal_etcd();
    cluster.nodes[0].start();
    eventually(PATIENCE, "the member key names pgherd reinit", || {
        needs_reinit(&cluster, 0).then_some(())
    });
    cluster.nodes[0].terminate();
    assert_eq!(rows_while_down(&cluster.nodes[0]), Vec::from_iter(1..=10));
}
