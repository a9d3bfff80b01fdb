//! The failover test of `demo --once`: kills the primary node under write load, then reports the
//! write downtime and the number of lost rows.

use super::nodes::Cluster;
use super::writer::{self, Ledger, connect, rows};
use pgherd_types::{Result, ResultExt, bail, err};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const ROWS_BEFORE: usize = 200;
const ROWS_AFTER: usize = 20;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fails if no new primary is promoted or an acknowledged row is lost.
pub async fn run(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster
        .primary()
        .await
        .ok_or("the cluster has no primary")?;
    let client = connect(cluster.nodes[primary].pg_port).await?;
    client
        .batch_execute("CREATE TABLE demo (id bigint PRIMARY KEY)")
        .await
        .map_err(|e| err!("could not create the demo table: {e}"))?;
    let ledger = Ledger::default();
    let ports = cluster.nodes.iter().map(|n| n.pg_port).collect();
    let writing = tokio::spawn(writer::write(ports, ledger.clone()));
    let outcome = kill_primary(cluster, primary, &ledger).await;
    writing.abort();
    outcome
}

async fn kill_primary(cluster: &mut Cluster, primary: usize, ledger: &Ledger) -> Result<()> {
    wait_for_rows(ledger, ROWS_BEFORE).await?;
    let replicated = rows_on_replicas(cluster, primary).await?;
    println!(
        "killing the primary {} (agent, PostgreSQL and etcd) under write load",
        cluster.nodes[primary].name
    );
    cluster.nodes[primary].kill()?;
    let old_port = cluster.nodes[primary].pg_port;
    let before = ledger.lock().len();
    wait_for_rows(ledger, before + ROWS_AFTER).await?;
    let entries = ledger.lock().clone();
    let last = entries
        .iter()
        .rfind(|ack| ack.port == old_port)
        .map(|ack| ack.at)
        .ok_or("nothing was written before the kill")?;
    let first = entries
        .iter()
        .find(|ack| ack.port != old_port)
        .map(|ack| ack.at)
        .ok_or("nothing was written after the kill")?;
    let new = cluster
        .primary()
        .await
        .ok_or("writes succeed, but no node reports itself as the primary")?;
    let present: BTreeSet<i64> = rows(cluster.nodes[new].pg_port)
        .await?
        .into_iter()
        .collect();
    cluster.print_members();
    let lost = entries
        .iter()
        .filter(|ack| ack.port == old_port && !present.contains(&ack.id))
        .count();
    let lost_replicated: Vec<_> = replicated.difference(&present).collect();
    println!("new primary: {}", cluster.nodes[new].name);
    println!(
        "writes were down for {:.2} s (ttl is 30 s)",
        (first - last).as_secs_f64()
    );
    println!(
        "{lost} of {} acknowledged rows are missing (synchronous replication)",
        entries.len()
    );
    println!(
        "{} rows had been seen on a replica before, {} of them are missing",
        replicated.len(),
        lost_replicated.len()
    );
    match (lost, lost_replicated.is_empty()) {
        (0, true) => Ok(()),
        _ => bail!(
            "{lost} acknowledged rows are missing; missing rows that were visible on a replica: {lost_replicated:?}"
        ),
    }
}

async fn wait_for_rows(ledger: &Ledger, count: usize) -> Result<()> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while ledger.lock().len() < count {
        if Instant::now() > deadline {
            bail!(
                "fewer than {count} rows were acknowledged within {} s",
                RECOVERY_TIMEOUT.as_secs()
            );
        }
        tokio::time::sleep(RECOVERY_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the rows already visible on replicas. All of them must survive the failover.
async fn rows_on_replicas(cluster: &Cluster, primary: usize) -> Result<BTreeSet<i64>> {
    let mut ids = BTreeSet::new();
    for (_, node) in cluster
        .nodes
        .iter()
        .enumerate()
        .filter(|(n, _)| *n != primary)
    {
        ids.extend(
            rows(node.pg_port)
                .await
                .with_context(|| format!("could not read from {}", node.name))?,
        );
    }
    Ok(ids)
}
