//! The primary's node fails, killing both the agent and PostgreSQL.

use crate::scenario::mentions;
use crate::support::*;
use pgherd_testkit::writer::Ack;
use std::collections::BTreeSet;

fn ids(acks: &[Ack]) -> BTreeSet<i64> {
    acks.iter().map(|ack| ack.id).collect()
}

#[test]
fn a_replica_is_promoted_after_the_lease_expires_and_the_old_primary_rejoins() {
    let mut cluster = Cluster::start(3, short_lease_options());
    enable_rewind(&cluster);
    let old = cluster.await_primary();
    let old_name = cluster.nodes[old].name.clone();
    let before = leader_key(&cluster);
    let watch = LeaderWatch::start(cluster.keys());
    let writer = cluster.write();

    // What every replica has confirmed must survive.
    let confirmed = ids(&writer.stop());
    cluster
        .others(old)
        .into_iter()
        .for_each(|n| cluster.await_caught_up(old, n));
    cluster.nodes[old].kill_processes();
    let killed = Instant::now();
    let names_old = leader_key(&cluster);
    assert_eq!(
        names_old.create_revision, before.create_revision,
        "the key outlives the node"
    );

    let writer = cluster.write_on(1_000_000);
    cluster.await_acks(&writer, 20);
    let new = cluster.await_primary();
    assert_ne!(new, old);
    assert_expiry_before_promotion(&cluster, &watch, &old_name, &before, killed, &writer.acks());
    timeline_was_reserved_and_recorded(&cluster, new);
    drop(writer);
    let rows: BTreeSet<i64> = cluster.nodes[new]
        .rows()
        .expect("rows")
        .into_iter()
        .collect();
    assert_eq!(
        confirmed.difference(&rows).count(),
        0,
        "rows that replicas had confirmed are missing"
    );

    let mark = cluster.nodes[old].log_mark();
    cluster.nodes[old].start();
    cluster.await_streaming(old);
    assert!(
        !was_cloned_since(&cluster.nodes[old], mark),
        "the data directory is reused"
    );
    cluster.await_caught_up(new, old);
    assert_eq!(cluster.nodes[old].rows(), cluster.nodes[new].rows());
    assert_eq!(cluster.primary(), Some(new), "the leader is unchanged");
}

/// Asserts the order: the leader key outlived the node and expired with its lease, then a new
/// leader was elected, then the first write was acknowledged.
fn assert_expiry_before_promotion(
    cluster: &Cluster,
    watch: &LeaderWatch,
    old: &str,
    before: &pgherd_testkit::keys::Key,
    killed: Instant,
    acks: &[Ack],
) {
    let last_seen = watch.last_naming(old).expect("the old leader was seen");
    assert!(
        last_seen.ended > killed,
        "the key named the old leader after its death"
    );
    assert!(
        acks[0].at > last_seen.begun,
        "nothing is written while the key names the dead node"
    );
    assert_eq!(
        cluster.keys().seconds_left(before.lease),
        None,
        "the lease has expired"
    );
    assert_eq!(
        cluster.keys().get(&format!("members/{old}")),
        None,
        "the member key expired with the lease"
    );
}

fn timeline_was_reserved_and_recorded(cluster: &Cluster, new: usize) {
    assert_eq!(
        cluster
            .keys()
            .get("timeline")
            .expect("a timeline key")
            .text(),
        "2"
    );
    assert_eq!(timeline(&cluster.nodes[new]), 2);
    let history = eventually(PATIENCE, "the history key", || {
        cluster.keys().get("history")
    });
    let rows = history.json();
    assert_eq!(rows.as_array().map(Vec::len), Some(1), "{rows}");
    assert_eq!(
        (&rows[0][0], &rows[0][4]),
        (&1.into(), &cluster.nodes[new].name.as_str().into()),
        "{rows}"
    );
    let on_disk = cluster.nodes[new]
        .sql("SELECT pg_read_file('pg_wal/00000002.history')")
        .remove(0);
    let position: pgherd_types::Lsn = on_disk
        .split('\t')
        .nth(1)
        .expect("a position")
        .parse()
        .expect("a position");
    assert_eq!(rows[0][1], position.0, "{rows} {on_disk}");
    assert_eq!(history.text(), rows.to_string(), "compact");
}

#[test]
fn a_diverged_old_primary_stays_stopped_and_reports_the_reason() {
    let mut cluster = cluster(2);
    let old = cluster.await_primary();

    drop(cluster.write());
    cluster.await_caught_up(old, 1 - old);
    // From here on, acknowledged rows exist only on the primary.
    cluster.nodes[old].pg_link.cut();
    eventually(PATIENCE, "no standby streams", || {
        cluster.streaming_from(old).filter(Vec::is_empty)
    });
    let writer = cluster.write_on(1_000_000);
    cluster.await_acks(&writer, 20);
    let confirmed = BTreeSet::from_iter(cluster.nodes[1 - old].rows().expect("rows"));
    let written = writer.acks().last().expect("an acknowledged row").id;
    let watch = LeaderWatch::start(cluster.keys());
    cluster.nodes[old].kill_node();
    eventually(PATIENCE, "another node accepts writes", || {
        writer
            .acks()
            .iter()
            .any(|ack| ack.node != old)
            .then_some(())
    });
    let new = cluster.await_primary();
    let seen = watch
        .last_naming(&cluster.nodes[old].name)
        .expect("the old leader was seen");
    let acks = writer.stop();
    let (before, after): (Vec<Ack>, Vec<Ack>) = acks.into_iter().partition(|ack| ack.node == old);
    assert!(
        before.iter().all(|ack| ack.at < after[0].at),
        "the order of acknowledgements"
    );
    assert!(
        after[0].at > seen.begun,
        "the new primary wrote while the key named the old one"
    );
    let rows: BTreeSet<i64> = cluster.nodes[new]
        .rows()
        .expect("rows")
        .into_iter()
        .collect();
    assert_eq!(
        confirmed.difference(&rows).count(),
        0,
        "rows that a replica had confirmed are missing"
    );
    assert!(
        !rows.contains(&written),
        "the last row exists only on the old primary"
    );

    cluster.nodes[old].pg_link.heal();
    let mark = cluster.nodes[old].log_mark();
    cluster.nodes[old].start();
    let status = eventually(
        PATIENCE,
        "the node is stopped and reports the divergence",
        || {
            let status = cluster.nodes[old].status();
            (status["state"] == "stopped" && status["pgherd"]["reason"]["id"] == "Diverged")
                .then_some(status)
        },
    );
    let cause = status["pgherd"]["reason"]["text"]
        .as_str()
        .expect("a text")
        .to_owned();
    assert!(mentions(&cause, "timeline 1"), "{cause}");
    let (_, logged) = cluster.nodes[old].await_log(mark, &cause);
    assert!(logged.contains(" ERROR: "), "{logged}");
    let key = format!("members/{}", cluster.nodes[old].name);
    eventually(PATIENCE, "the member key reports the error", || {
        let member = cluster.keys().get(&key)?.json();
        (member["state"] == "stopped" && member["pgherd_reason"] == cause.as_str()).then_some(())
    });
    let list = cluster.run(new, &["list"]);
    assert!(cause.contains("; hint: "), "{cause}");
    assert!(
        list.contains(&cause),
        "pgherd list reports the cause:\n{list}"
    );
    assert_eq!(cluster.nodes[old].postmaster(), None);
    assert!(!was_cloned_since(&cluster.nodes[old], mark));
    assert_eq!(cluster.nodes[old].check("/health"), Some(503));
    assert_eq!(cluster.primary(), Some(new));
    cluster.nodes[old].terminate();
    assert!(
        rows_while_down(&cluster.nodes[old]).contains(&written),
        "the unreplicated row is preserved"
    );
}
