//! The leader's lease is revoked before it expires. The old primary accepts writes until its fence
//! deadline, so a standby may be promoted earlier only if the old primary is known to have stopped.

use crate::scenario::*;
use crate::support::*;

/// Waits until the second node is promoted, and asserts that the first one no longer accepts writes
/// by then.
fn await_promotion_without_split_brain(cluster: &Cluster) {
    await_query(&cluster.nodes[1], "SELECT NOT pg_is_in_recovery()");
    insert_rows(&cluster.nodes[1], 1..=1);
    let write = cluster.nodes[0].try_sql("INSERT INTO ledger VALUES (2)");
    assert!(write.is_err(), "split-brain: both servers accept writes");
}

#[test]
fn a_revoked_lease_promotes_no_standby_before_the_old_primary_is_fenced() {
    let mut cluster = Cluster::prepare(2, short_lease_options());
    start_with_ledger(&mut cluster);
    enable_rewind(&cluster);
    cluster.nodes[0].freeze();
    cluster.nodes[0].revoke_lease();
    await_promotion_without_split_brain(&cluster);
    assert!(has_reported(&cluster.nodes[1], "AwaitingFence"));

    cluster.nodes[0].thaw();
    assert_eq!(cluster.await_complete(), 1);
    cluster.await_caught_up(1, 0);
    assert_rows(&cluster.nodes[0], 1..=1);
}

#[test]
fn a_revoked_lease_does_not_delay_the_failover_once_the_old_primary_has_stopped() {
    // Waiting for the fence deadline of this lease would exceed the timeout of the test.
    let mut cluster = Cluster::prepare(2, long_lease());
    start_with_ledger(&mut cluster);
    // An agent that still relies on its lease, running or recorded, may acquire the lock again with
    // a new one. Any other joins the election, which the tag prevents.
    cluster.nodes[0].kill_processes();
    let record = cluster.nodes[0].directory().join("data.pgherd/lease");
    std::fs::remove_file(record).expect("remove the record of the lease");
    cluster.nodes[0].add_section("tags:\n  nofailover: true");
    cluster.nodes[0].revoke_lease();
    cluster.nodes[0].start();
    await_promotion_without_split_brain(&cluster);
}

#[test]
fn a_lease_that_expires_is_followed_by_the_election_at_once() {
    // A frozen machine neither refuses connections nor closes the replication stream, so only the
    // reading of the lease shows that the primary is fenced.
    let mut cluster = Cluster::prepare(2, short_lease_options());
    start_with_ledger(&mut cluster);
    cluster.nodes[0].freeze_node();
    await_query(&cluster.nodes[1], "SELECT NOT pg_is_in_recovery()");
    assert!(has_reported(&cluster.nodes[1], "Acquiring"));
    assert!(!has_reported(&cluster.nodes[1], "AwaitingFence"));
    cluster.nodes[0].kill_processes();
}
