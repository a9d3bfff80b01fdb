//! Additional replicas do not reduce availability.

use crate::scenario::*;
use crate::support::*;
use serde_json::json;
use std::time::{Duration, Instant};

/// Without the probes, a failed voter of an idle primary is removed after 20 s.
const REMOVAL_TIME_MAX: Duration = Duration::from_secs(12);

/// Starts a cluster with two voters, and the rows 1 to 100.
fn with_two_voters(nodes: usize) -> Cluster {
    let mut cluster = Cluster::prepare(nodes, long_lease());
    let settings = json!({"synchronous_mode": "quorum", "synchronous_spare_count": 1});
    bootstrap_with(&cluster, &settings);
    start_with_ledger(&mut cluster);
    eventually(PATIENCE, "an early failover is possible", || {
        let supported = |node| member_key(&cluster, node)["pgherd_early_failover"] == true;
        (0..nodes).all(supported).then_some(())
    });
    await_voters(&cluster, &[]);
    insert_rows(&cluster.nodes[0], 1..=100);
    cluster
}

/// Waits until the `sync` key and PostgreSQL agree on two voters, none of which has failed.
fn await_voters(cluster: &Cluster, failed: &[usize]) -> Vec<usize> {
    eventually(PATIENCE, "two running voters", || {
        let names = sync_standbys(cluster);
        let is_voter = |node: &usize| names.contains(&cluster.nodes[*node].name);
        let voters: Vec<_> = cluster.others(0).into_iter().filter(is_voter).collect();
        let shown = cluster.nodes[0].try_sql("SHOW synchronous_standby_names");
        let agree = shown.ok()? == [format!("ANY 1 ({})", names.join(","))];
        (agree && voters.len() == 2 && !failed.iter().any(is_voter)).then_some(voters)
    })
}

fn any_standby_except(cluster: &Cluster, except: &[usize]) -> usize {
    let mut standbys = cluster.others(0).into_iter();
    standbys
        .find(|node| !except.contains(node))
        .expect("a standby")
}

/// A frozen node keeps its connections open, as after a power loss.
#[test]
fn six_members_fail_over_after_the_loss_of_a_voter_and_together_with_a_reader() {
    let cluster = with_two_voters(6);
    let voter = await_voters(&cluster, &[])[0];
    cluster.await_caught_up(0, voter);
    cluster.nodes[voter].freeze_node();
    let failed_at = Instant::now();
    let voters = await_voters(&cluster, &[voter]);
    let took = failed_at.elapsed();
    eprintln!("the voter was replaced after {took:.1?}");
    assert!(took < REMOVAL_TIME_MAX, "{took:?}");

    insert_rows(&cluster.nodes[0], 101..=200);
    let reader = any_standby_except(&cluster, &[voter, voters[0], voters[1]]);
    cluster.nodes[reader].freeze_node();
    cluster.nodes[0].freeze_node();
    let successor = eventually(PATIENCE, "a promotion", || {
        let mut running = (1..6).filter(|node| ![voter, reader].contains(node));
        running.find(|node| is_writable(&cluster.nodes[*node]))
    });
    insert_rows(&cluster.nodes[successor], 201..=210);
    assert_rows(&cluster.nodes[successor], 1..=210);
}

#[test]
fn a_switchover_makes_its_candidate_a_voter() {
    let cluster = with_two_voters(4);
    let reader = any_standby_except(&cluster, &await_voters(&cluster, &[]));
    let name = &cluster.nodes[reader].name;
    cluster.await_caught_up(0, reader);
    eventually(PATIENCE, "the leader knows that the reader streams", || {
        let members = cluster.nodes[0].get("/cluster")?.json()["members"].take();
        (members[reader]["state"] == "streaming").then_some(())
    });
    let request = json!({"leader": "pg1", "candidate": name});
    let response = send(&cluster.nodes[0], "POST", "/switchover", &request);
    assert_eq!(response, switched_over_to(name));
    assert_rows(&cluster.nodes[reader], 1..=100);
}

#[test]
fn a_member_beyond_the_limits_joins_after_they_were_raised() {
    let mut cluster = Cluster::prepare(4, long_lease());
    cluster.nodes[0].start();
    cluster.await_primary();
    let limits = json!({"max_wal_senders": 3, "max_replication_slots": 4});
    configure(&cluster, json!({"postgresql": {"parameters": limits}}));
    let restart = ["restart", "--rolling", "--pending", "--force"];
    let await_pending = |cluster: &Cluster, nodes| {
        eventually(PATIENCE, "a restart is pending", || {
            let is_pending = |node| member_key(cluster, node)["pending_restart"] == true;
            (0..nodes).all(is_pending).then_some(())
        });
    };
    await_pending(&cluster, 1);
    cluster.run(0, &restart);
    for node in 1..3 {
        cluster.nodes[node].start();
        cluster.await_streaming(node);
    }

    cluster.nodes[3].start();
    cluster.nodes[3].await_reason(0, "ReplicationLimitReached");
    let command = "edit-config -p max_wal_senders=8 -p max_replication_slots=8";
    eventually(PATIENCE, "the member key has the remedy", || {
        let reason = member_key(&cluster, 3)["pgherd_reason"].to_string();
        reason.contains(command).then_some(())
    });
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'pg4'";
    assert_eq!(cluster.nodes[0].sql(slots), ["0"]);

    cluster.run(
        0,
        &command.split(' ').chain(["--force"]).collect::<Vec<_>>(),
    );
    await_pending(&cluster, 3);
    cluster.run(0, &restart);
    cluster.await_streaming(3);
}
