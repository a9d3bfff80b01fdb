//! Queries the servers of other sites for their role and WAL position.

use crate::data_dir::wal::wal_end;
use crate::server::Postgres;
use crate::server::session::Session;
use crate::sql::replication;
use futures_util::future::join_all;
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::connection::Address;
use pgherd_sql_client::error::{SqlError, within};
use pgherd_types::site_record::{
    SiteQuery, SiteReport, SiteResponse, SiteRole, SiteSample, SiteServer,
};
use pgherd_types::{SystemId, Timeline, err};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

const TIMEOUT: Duration = SiteQuery::STEP_TIMEOUT;
const SAMPLE: &str = "SELECT system_identifier, current_setting('cluster_name') AS name,
  pg_is_in_recovery() AS in_recovery, sender_host, sender_port,
  CASE WHEN pg_is_in_recovery() THEN GREATEST(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
    ELSE pg_current_wal_flush_lsn() END AS position,
  CASE WHEN pg_is_in_recovery() THEN to_hex(GREATEST(timeline_id, min_recovery_end_timeline))
    ELSE left(pg_walfile_name(pg_current_wal_lsn()), 8) END AS timeline";
const SAMPLE_TABLES: &str = "pg_control_system() CROSS JOIN pg_control_checkpoint()
  CROSS JOIN pg_control_recovery() LEFT JOIN pg_stat_wal_receiver ON status = 'streaming'";

type Endpoint = (String, u16);

pub async fn query_sites(server: &Arc<Postgres>, query: &SiteQuery) -> SiteReport {
    let listed = query.servers.iter();
    let responses = join_all(listed.map(|it| query_server(server, it, it))).await;
    let mut senders = BTreeMap::new();
    let mut servers = Vec::new();
    for (response, sender) in responses {
        let unlisted = sender.filter(|it| query.for_promotion && !query.servers.contains(it));
        senders.extend(unlisted.map(|it| (it, response.listed.clone())));
        servers.push(response);
    }
    let upstream = senders.iter();
    let upstream = join_all(upstream.map(|(it, listed)| query_server(server, it, listed))).await;
    servers.extend(upstream.into_iter().map(|(response, _)| response));

    let is_stopped = |it: &SiteServer| match &it.response {
        SiteResponse::Sample(sample) => sample.in_recovery && sample.role.is_none(),
        _ => false,
    };
    let ends_with_shutdown = match query.for_promotion && servers.iter().any(is_stopped) {
        true => ends_with_shutdown(server).await,
        false => Some(false),
    };
    SiteReport {
        servers,
        ends_with_shutdown,
    }
}

async fn ends_with_shutdown(server: &Arc<Postgres>) -> Option<bool> {
    let server = server.clone();
    let read = spawn_blocking(move || wal_end::ends_with_shutdown(&server.options));
    timeout(TIMEOUT, read).await.ok()?.ok()?.ok()
}

/// Also returns the server that this one streams from.
async fn query_server(
    server: &Postgres,
    address: &Endpoint,
    listed: &Endpoint,
) -> (SiteServer, Option<Endpoint>) {
    let (host, port) = (address.0.as_str(), address.1);
    let query = async {
        let error = match sample(server, address).await {
            Ok((sample, sender)) => return Ok((SiteResponse::Sample(sample), sender)),
            Err(error) => error,
        };
        let response = if error.is_cannot_connect_now() {
            SiteResponse::NotReady
        } else if error.is_refusal() {
            // The other site may admit only replication connections.
            let sample = replication::site_sample(server, host, port).await;
            sample.map_or_else(
                |_| SiteResponse::Rejected(error.into()),
                SiteResponse::Sample,
            )
        } else if is_closed(host, port).await {
            SiteResponse::Closed
        } else {
            return Err(error);
        };
        Ok((response, None))
    };
    let (response, sender) = within(TIMEOUT, "response", query)
        .await
        .unwrap_or_else(|error| (SiteResponse::Unreachable(error.into()), None));
    let server = SiteServer {
        host: host.to_owned(),
        listed: listed.clone(),
        response,
    };
    (server, sender)
}

async fn is_closed(host: &str, port: u16) -> bool {
    let connection = TcpStream::connect((host, port)).await;
    connection.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

async fn sample(
    server: &Postgres,
    (host, port): &Endpoint,
) -> Result<(SiteSample, Option<Endpoint>), SqlError> {
    let address = Address::Tcp(host.clone(), *port);
    let session = Session::open(&server.current(), &address, TIMEOUT).await?;
    let role = SiteRole::PARAMETER;
    let query = format!("{SAMPLE}, current_setting('{role}', true) AS role FROM {SAMPLE_TABLES}");
    let rows = session.rows(&query, TIMEOUT).await?;
    let parse = || {
        let row = rows.first()?;
        let system_id: i64 = row.get("system_identifier")?.parse().ok()?;
        let sample = SiteSample {
            system_id: SystemId(system_id.cast_unsigned()),
            cluster_name: row.get("name")?.to_owned(),
            in_recovery: row.get("in_recovery")? == "t",
            timeline: Timeline(u32::from_str_radix(row.get("timeline")?, 16).ok()?),
            position: row.get("position")?.parse().ok()?,
            role: row.get("role").and_then(SiteRole::parse),
        };
        let sender_port = row.get("sender_port").and_then(|it| it.parse().ok());
        let sender = row.get("sender_host").map(str::to_owned).zip(sender_port);
        Some((sample, sender))
    };
    parse().ok_or_else(|| SqlError::Unreachable(err!("could not parse the result of a query")))
}
