//! Probes the standby clusters in `remote_site` from the primary.
//!
//! The primary's own walsenders would not suffice: a standby leader may stream from any member, or
//! restore from the archive, and a site that was promoted simply disconnects.

use crate::conditions::{STANDBY_CLUSTER_FAILING, STANDBY_CLUSTER_PROMOTED};
use crate::server::Postgres;
use crate::server::session::Session;
use crate::sql::queries;
use futures_util::future::join_all;
use pgherd_conditions::Finding;
use pgherd_sql_client::connection::Address;
use pgherd_sql_client::error::{SqlError, within};
use pgherd_types::{Lsn, StandbyCluster, StandbyClusterReport, StandbyClusterState as State, err};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// PostgreSQL logs each rejected connection.
const REJECTED_PROBE_INTERVAL: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Four WAL segments, because an archive delivers only whole ones.
const LAG_MB_MAX: u64 = 64;
const QUERY: &str = "SELECT system_identifier, current_setting('cluster_name') AS name,
  pg_is_in_recovery() AS in_recovery, current_setting('restore_command') <> '' AS restores,
  CASE WHEN pg_is_in_recovery() THEN GREATEST(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
    ELSE pg_current_wal_flush_lsn() END AS position, sender_host, sender_port
FROM pg_control_system() LEFT JOIN pg_stat_wal_receiver ON status = 'streaming'";

/// What a server reports about itself.
#[derive(Clone, Debug, Default)]
struct Sample {
    system_id: String,
    cluster_name: String,
    in_recovery: bool,
    has_restore_command: bool,
    position: Lsn,
    /// The server from which it is streaming.
    sender: Option<(String, u16)>,
}

type Probe<'a> = (&'a str, Result<Sample, SqlError>);

/// Runs for the lifetime of the agent.
pub async fn watch_standby_clusters(server: Arc<Postgres>) {
    let mut names = BTreeMap::new();
    loop {
        let reports = probe_site(&server, &mut names).await.unwrap_or_default();
        let findings: Vec<_> = reports.iter().filter_map(finding).collect();
        let kinds = [&STANDBY_CLUSTER_FAILING, &STANDBY_CLUSTER_PROMOTED];
        (server.conditions).replace(&|it| kinds.contains(&it.kind), &findings);
        let interval = match reports.iter().any(|it| it.state == State::Unknown) {
            true => REJECTED_PROBE_INTERVAL,
            false => PROBE_INTERVAL,
        };
        *server.findings.standby_clusters.lock() = reports;
        tokio::time::sleep(interval).await;
    }
}

fn finding(report: &StandbyClusterReport) -> Option<Finding> {
    report.state.severity()?;
    let kind = match report.state {
        State::Promoted => &STANDBY_CLUSTER_PROMOTED,
        _ => &STANDBY_CLUSTER_FAILING,
    };
    let text = err!("the standby cluster {} {}", report.name, report.text);
    Some(Finding::new(kind, &report.name, text))
}

/// `None` unless this server is a primary with a `remote_site`. `names` remembers the cluster of
/// each host, because the list may have the hosts of several sites.
async fn probe_site(
    server: &Postgres,
    names: &mut BTreeMap<String, String>,
) -> Option<Vec<StandbyClusterReport>> {
    let dynamic = server.dynamic();
    let settings = &dynamic.settings;
    let site = (settings.remote_site.as_ref()).filter(|_| settings.standby_cluster.is_none())?;
    // The local position is read first, so that the duration of the probes adds no lag.
    let own = sample(&queries::monitoring_session(server).await?).await;
    let own = own.ok().filter(|it| !it.in_recovery)?;
    let probe = async |host| {
        let address = Address::Tcp(str::to_owned(host), site.port);
        let query = async {
            sample(&Session::open(&server.current(), &address, PROBE_TIMEOUT).await?).await
        };
        (host, within(PROBE_TIMEOUT, "response", query).await)
    };
    let probes = join_all(site.hosts().map(str::trim).map(probe)).await;
    let reports = by_cluster(probes, names).into_iter();
    let report = |(name, probes): (String, Vec<Probe>)| {
        let (state, lag_bytes, text) = assess(&own, site, &probes);
        StandbyClusterReport {
            name,
            state,
            lag_bytes,
            text,
        }
    };
    Some(reports.map(report).collect())
}

async fn sample(session: &Session) -> Result<Sample, SqlError> {
    let rows = session.rows(QUERY, PROBE_TIMEOUT).await?;
    let parse = || {
        let row = rows.first()?;
        let sender_port = row.get("sender_port").and_then(|it| it.parse().ok());
        Some(Sample {
            system_id: row.get("system_identifier")?.to_owned(),
            cluster_name: row.get("name")?.to_owned(),
            in_recovery: row.get("in_recovery")? == "t",
            has_restore_command: row.get("restores")? == "t",
            position: row.get("position")?.parse().ok()?,
            sender: row.get("sender_host").map(str::to_owned).zip(sender_port),
        })
    };
    parse().ok_or_else(|| SqlError::Unreachable(err!("could not parse the result of a query")))
}

/// A host that has never responded is taken for a failed member of one of the known clusters.
fn by_cluster<'a>(
    probes: Vec<Probe<'a>>,
    names: &mut BTreeMap<String, String>,
) -> BTreeMap<String, Vec<Probe<'a>>> {
    names.retain(|known, _| probes.iter().any(|(host, _)| host == known));
    for (host, result) in &probes {
        if let Ok(sample) = result {
            let name = Some(sample.cluster_name.as_str()).filter(|it| !it.is_empty());
            names.insert((*host).to_owned(), name.unwrap_or(host).to_owned());
        }
    }
    let hosts = Vec::from_iter(probes.iter().map(|(host, _)| *host)).join(",");
    let unnamed = names.is_empty().then_some(&hosts);
    let mut clusters: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for probe in probes {
        if let Some(name) = names.get(probe.0).or(unnamed) {
            clusters.entry(name.clone()).or_default().push(probe);
        }
    }
    clusters
}

/// The state of one cluster, its lag, and the rest of a sentence that begins with its name.
fn assess(own: &Sample, site: &StandbyCluster, probes: &[Probe]) -> (State, Option<u64>, String) {
    let responses = probes.iter();
    let members: Vec<_> = responses
        .filter_map(|(host, result)| Some((host, result.as_ref().ok()?)))
        .filter(|(_, it)| it.system_id == own.system_id)
        .collect();
    if let Some((host, _)) = members.iter().find(|(_, it)| !it.in_recovery) {
        let text = format!("has been promoted: {host} is a primary too, which is split-brain");
        return (State::Promoted, None, text);
    }
    let Some(position) = members.iter().map(|(_, it)| it.position).max() else {
        let (state, text) = without_members(probes);
        return (state, None, text);
    };
    let lag = own.position.0.saturating_sub(position.0);
    // The other members keep streaming from a standby leader that receives nothing.
    let mut senders = members.iter().filter_map(|(_, it)| it.sender.as_ref());
    let is_streaming = senders.any(|(host, port)| !site.is_at(host, *port));
    let can_restore = members.iter().any(|(_, it)| it.has_restore_command);
    let (state, text) = if !is_streaming && !can_restore {
        (State::NotStreaming, "receives no WAL".to_owned())
    } else if lag > LAG_MB_MAX << 20 {
        let text = format!("exceeds the lag limit of {LAG_MB_MAX} MB");
        (State::Lagging, text)
    } else if is_streaming {
        (State::Streaming, "is streaming".to_owned())
    } else {
        (State::ArchiveRecovery, "is in archive recovery".to_owned())
    };
    (state, Some(lag), text)
}

fn without_members(probes: &[Probe]) -> (State, String) {
    let describe = |(host, result): &Probe| match result {
        Ok(_) => (
            State::Unknown,
            format!("cannot be checked: {host} belongs to another database system"),
        ),
        Err(error @ SqlError::Server { .. }) if !error.is_cannot_connect_now() => (
            State::Unknown,
            format!("cannot be checked: {host}: {error}"),
        ),
        Err(error) => (
            State::Unreachable,
            format!("is unreachable: {host}: {error}"),
        ),
    };
    let described = probes.iter().map(describe);
    let best = described.min_by_key(|(state, _)| *state != State::Unknown);
    best.unwrap_or((State::Unreachable, "is unreachable".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standby(name: &str, sender: Option<&str>, position: u64) -> Result<Sample, SqlError> {
        Ok(Sample {
            cluster_name: name.to_owned(),
            in_recovery: true,
            position: Lsn(position),
            sender: sender.map(|host| (host.to_owned(), 5432)),
            ..Sample::default()
        })
    }

    fn down() -> Result<Sample, SqlError> {
        Err(SqlError::Unreachable(err!("refused")))
    }

    #[test]
    fn a_cluster_streams_only_if_a_member_streams_from_another_site() {
        let site = StandbyCluster {
            host: Some("a,b".to_owned()),
            port: 5432,
        };
        let end = 1 << 30;
        let own = Sample {
            position: Lsn(end),
            ..Sample::default()
        };
        let state = |leader| {
            let probes = [("a", leader), ("b", standby("dr", Some("a"), 0))];
            assess(&own, &site, &probes).0
        };
        assert_eq!(state(standby("dr", Some("pg1"), end)), State::Streaming);
        assert_eq!(state(standby("dr", Some("pg1"), 0)), State::Lagging);
        assert_eq!(state(standby("dr", None, end)), State::NotStreaming);
        assert_eq!(state(down()), State::NotStreaming);
        assert_eq!(state(Ok(Sample::default())), State::Promoted);
    }

    #[test]
    fn a_site_that_fails_is_not_hidden_by_another_one() {
        let mut names = BTreeMap::new();
        let mut clusters = |a, b| {
            let clusters = by_cluster(vec![("a", a), ("b", b)], &mut names);
            Vec::from_iter(clusters.into_keys())
        };
        assert_eq!(clusters(down(), down()), ["a,b"]);
        assert_eq!(clusters(standby("east", None, 0), down()), ["east"]);
        assert_eq!(clusters(down(), standby("west", None, 0)), ["east", "west"]);
    }
}
