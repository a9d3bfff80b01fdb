//! A member wins the election, but its promotion fails.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::Node;

#[test]
fn the_old_primary_is_elected_again_after_a_refused_early_takeover() {
    let mut cluster = Cluster::prepare(3, options());
    for standby in &cluster.nodes[1..] {
        let script = standby.add_script("refuse", "exit 1");
        standby.add_settings(&format!("  pre_promote: {}", script.display()));
    }
    start_for_early_failover(&mut cluster, "on");
    let lease = leader_key(&cluster).lease;
    cluster.nodes[0].freeze_node();
    eventually(PATIENCE, "pre_promote refuses a promotion", || {
        let standbys = cluster.nodes[1..].iter();
        standbys
            .flat_map(|standby| event_data(standby, "operation.failed"))
            .find(|data| data["operation"] == "promote")
    });
    assert!(
        cluster.keys().seconds_left(lease).is_some(),
        "the takeover preceded the expiry of the old lease"
    );

    cluster.nodes[0].thaw_node();
    // The resumed agent reports a primary until it has read the DCS, so the leader key decides.
    eventually(PATIENCE, "the old primary holds the leader lock", || {
        (cluster.keys().get("leader")?.text() == "pg1").then_some(())
    });
    assert_eq!(cluster.await_complete(), 0);
    insert_rows(&cluster.nodes[0], 101..=200);
    assert_rows(&cluster.nodes[0], 1..=200);
}

/// A `pre_promote` script that records the time of each attempt. While the file `disk_full` exists,
/// it limits the file size of the startup process to half a WAL segment. PostgreSQL then fails to
/// create the first segment of the new timeline, as on a full disk.
const LIMIT_FILE_SIZE: &str = r#"cd "$(dirname "$0")" || exit 1
cut -d ' ' -f 1 /proc/uptime >> attempts
test -e disk_full || exit 0
postmaster=$(head -n 1 data/postmaster.pid)
for pid in $(grep -ls "^PPid:[[:space:]]*$postmaster\$" /proc/[0-9]*/status | cut -d / -f 3); do
    if grep -qs startup "/proc/$pid/cmdline"; then
        exec prlimit --pid "$pid" --fsize=524288
    fi
done
exit 1"#;

/// The times of the promotion attempts, in seconds.
fn attempts(node: &Node) -> Vec<f64> {
    let lines = node.lines_of("attempts");
    lines.iter().filter_map(|line| line.parse().ok()).collect()
}

#[test]
fn a_promotion_that_crashes_is_retried_with_backoff_while_the_standby_serves_reads() {
    const MIN_DELAYS_S: [f64; 3] = [1.0, 2.0, 4.0];
    let mut cluster = Cluster::prepare(2, options());
    let script = cluster.nodes[1].add_script("limit_file_size", LIMIT_FILE_SIZE);
    cluster.nodes[1].add_settings(&format!("  pre_promote: {}", script.display()));
    let disk_full = cluster.nodes[1].write_file("disk_full", "");
    start_with_ledger(&mut cluster);
    insert_rows(&cluster.nodes[0], 1..=100);
    cluster.await_caught_up(0, 1);
    let first_postmaster = cluster.nodes[1].postmaster();
    cluster.nodes[0].kill_node();

    let standby = &cluster.nodes[1];
    let times = eventually(PATIENCE, "the promotion is retried three times", || {
        assert!(!is_writable(standby), "the promotion did not crash");
        Some(attempts(standby)).filter(|times| times.len() > MIN_DELAYS_S.len())
    });
    assert_ne!(standby.postmaster(), first_postmaster, "PostgreSQL crashed");
    // Load only lengthens the gaps.
    let gaps: Vec<_> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(
        gaps.iter().zip(MIN_DELAYS_S).all(|(gap, min)| *gap >= min),
        "seconds between the promotions: {gaps:.2?}, expected at least {MIN_DELAYS_S:?}"
    );
    let read = "SELECT pg_is_in_recovery() AND count(*) = 100 FROM ledger";
    eventually(PATIENCE, "the standby serves reads during backoff", || {
        (standby.reason() == "PromotionBackoff" && query_is_true(standby, read)).then_some(())
    });

    std::fs::remove_file(disk_full).expect("remove the fault");
    assert_eq!(cluster.await_primary(), 1);
    assert_rows(standby, 1..=100);
}
