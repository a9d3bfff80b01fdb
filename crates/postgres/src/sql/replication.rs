//! Connections to walsenders. Only the replication protocol reports the timeline that a standby
//! without a WAL receiver has replayed. The control file is older, until the next restartpoint.
//! With its timeline a standby with newer data could lose a leader race against one with older
//! data.

use crate::server::Postgres;
use crate::server::session::{STATEMENT_TIMEOUT, login, own_replication_address};
use pgherd_sql_client::connection::{Address, CONNECT_TIMEOUT, Connected, Driver, connect};
use pgherd_sql_client::error::{SqlError, within};
use pgherd_sql_client::startup::Walsender;
use pgherd_types::site_record::{SiteRole, SiteSample};
use pgherd_types::{Lsn, ServerWal, SystemId, Timeline, err};
use std::time::Duration;
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

/// A replication connection to this node's server or to another one. It is closed on drop.
pub(crate) struct Replication {
    client: Client,
    driver: Driver,
}

/// Connects to this node's server.
pub(crate) async fn open(server: &Postgres) -> Result<Replication, SqlError> {
    connect_to(server, &own_replication_address(server)).await
}

async fn connect_to(server: &Postgres, address: &Address) -> Result<Replication, SqlError> {
    let options = match address {
        Address::Tcp(..) => server.options_for_source(),
        Address::Own(..) | Address::Socket(..) => server.current(),
    };
    let credentials = &options.replication;
    let connected = connect(
        login(&options, credentials),
        credentials,
        address,
        Some(Walsender::Physical),
    );
    let Connected { client, driver, .. } =
        within(CONNECT_TIMEOUT, "replication connection", connected).await?;
    Ok(Replication { client, driver })
}

/// The result of `IDENTIFY_SYSTEM`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Identified {
    pub system_id: Option<u64>,
    /// On a standby this is the timeline of the last replayed record.
    pub timeline: Option<u32>,
    /// The end of the flushed WAL. On a standby it is at least the replayed position.
    pub position: Option<Lsn>,
}

impl Replication {
    /// The timeline of the last record that a standby has replayed.
    pub async fn replayed_timeline(self) -> Result<Option<u32>, SqlError> {
        self.identified()
            .await
            .map(|identified| identified.timeline)
    }

    /// Runs `IDENTIFY_SYSTEM`.
    pub async fn identified(mut self) -> Result<Identified, SqlError> {
        within(
            STATEMENT_TIMEOUT,
            "response to IDENTIFY_SYSTEM",
            self.identify(),
        )
        .await
    }

    async fn identify(&mut self) -> Result<Identified, SqlError> {
        let identified = |row: SimpleQueryRow| {
            Some(Identified {
                system_id: row.get("systemid")?.parse().ok(),
                timeline: row.get("timeline")?.parse().ok(),
                position: row.get("xlogpos")?.parse().ok(),
            })
        };
        let row = self.query("IDENTIFY_SYSTEM").await?;
        Ok(row.and_then(identified).unwrap_or_default())
    }

    async fn wal(&mut self) -> Result<ServerWal, SqlError> {
        let identified = self.identify().await?;
        let wal = || {
            Some(ServerWal {
                system_id: SystemId(identified.system_id?),
                timeline: Timeline(identified.timeline?),
                flushed: identified.position?,
            })
        };
        wal().ok_or_else(|| SqlError::Unreachable(err!("invalid response to IDENTIFY_SYSTEM")))
    }

    async fn show(&mut self, parameter: &str) -> Result<String, SqlError> {
        let row = self.query(&format!("SHOW {parameter}")).await?;
        let value = row.as_ref().and_then(|it| it.get(0));
        Ok(value.unwrap_or_default().to_owned())
    }

    /// The first row of the response.
    async fn query(&mut self, command: &str) -> Result<Option<SimpleQueryRow>, SqlError> {
        let messages = tokio::select! {
            response = self.client.simple_query(command) => response.map_err(failed)?,
            ended = &mut self.driver => {
                return Err(SqlError::Unreachable(err!("replication connection closed: {ended:?}")));
            }
        };
        Ok(messages.into_iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        }))
    }
}

/// Checks whether this server accepts a replication connection with this node's credentials.
pub(crate) async fn reach(server: &Postgres, host: &str, port: u16) -> Result<(), SqlError> {
    connect_to(server, &Address::Tcp(host.to_owned(), port))
        .await?
        .identified()
        .await
        .map(drop)
}

/// The end of the WAL on another member's server.
pub async fn wal_of(
    server: &Postgres,
    (host, port): (String, u16),
    timeout: Duration,
) -> Result<ServerWal, SqlError> {
    let address = Address::Tcp(host, port);
    let query = async { connect_to(server, &address).await?.wal().await };
    within(timeout, "response to IDENTIFY_SYSTEM", query).await
}

/// The state of a server at another site that rejects the superuser.
pub(crate) async fn site_sample(
    server: &Postgres,
    host: &str,
    port: u16,
) -> Result<SiteSample, SqlError> {
    let mut connection = connect_to(server, &Address::Tcp(host.to_owned(), port)).await?;
    let wal = connection.wal().await?;
    let in_recovery = match connection.show("in_hot_standby").await {
        // Before PostgreSQL 14.
        Err(error) if error.is_refusal() => connection.show("transaction_read_only").await?,
        shown => shown?,
    };
    let role = match connection.show(SiteRole::PARAMETER).await {
        Err(error) if error.is_refusal() => None,
        shown => SiteRole::parse(&shown?),
    };
    Ok(SiteSample {
        system_id: wal.system_id,
        cluster_name: connection.show("cluster_name").await?,
        in_recovery: in_recovery == "on",
        timeline: wal.timeline,
        position: wal.flushed,
        role,
    })
}

/// The end of the WAL on another member's server, and the history file of its timeline.
pub(crate) async fn wal_and_history(
    server: &Postgres,
    host: &str,
    port: u16,
) -> Result<(ServerWal, String), SqlError> {
    let mut connection = connect_to(server, &Address::Tcp(host.to_owned(), port)).await?;
    let query = async {
        let wal = connection.wal().await?;
        let command = format!("TIMELINE_HISTORY {}", wal.timeline);
        let row = match wal.timeline {
            Timeline(1) => None,
            _ => connection.query(&command).await?,
        };
        let history = row.as_ref().and_then(|it| it.try_get("content").ok()?);
        Ok((wal, history.unwrap_or_default().to_owned()))
    };
    within(STATEMENT_TIMEOUT, "timeline history", query).await
}

fn failed(error: tokio_postgres::Error) -> SqlError {
    SqlError::new("replication connection", &error)
}
