//! Connections to walsenders. Only the replication protocol reports the timeline that a standby
//! without a WAL receiver has replayed. The control file is older, until the next restartpoint.
//! With its timeline a standby with newer data could lose a leader race against one with older
//! data.

use crate::server::Postgres;
use crate::server::session::{STATEMENT_TIMEOUT, login, own_replication_address};
use pgherd_sql_client::connection::{Address, CONNECT_TIMEOUT, Connected, Driver, connect};
use pgherd_sql_client::error::{SqlError, within};
use pgherd_sql_client::startup::Walsender;
use pgherd_types::{Lsn, ServerWal, SystemId, Timeline, err};
use std::time::Duration;
use tokio_postgres::{Client, SimpleQueryMessage};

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
        Address::Tcp(host, port) => server.options_for_source(host, *port),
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
    pub async fn identified(self) -> Result<Identified, SqlError> {
        within(
            STATEMENT_TIMEOUT,
            "response to IDENTIFY_SYSTEM",
            self.identify(),
        )
        .await
    }

    async fn identify(self) -> Result<Identified, SqlError> {
        let query = async {
            self.client
                .simple_query("IDENTIFY_SYSTEM")
                .await
                .map_err(failed)
        };
        let messages = tokio::select! {
            response = query => response?,
            ended = self.driver => {
                return Err(SqlError::Unreachable(err!("replication connection closed: {ended:?}")));
            }
        };
        let identified = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => Some(Identified {
                system_id: row.get("systemid")?.parse().ok(),
                timeline: row.get("timeline")?.parse().ok(),
                position: row.get("xlogpos")?.parse().ok(),
            }),
            _ => None,
        };
        Ok(messages.iter().find_map(identified).unwrap_or_default())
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
    let query = async { connect_to(server, &address).await?.identify().await };
    let identified = within(timeout, "response to IDENTIFY_SYSTEM", query).await?;
    let wal = || {
        Some(ServerWal {
            system_id: SystemId(identified.system_id?),
            timeline: Timeline(identified.timeline?),
            flushed: identified.position?,
        })
    };
    wal().ok_or_else(|| SqlError::Unreachable(err!("invalid response to IDENTIFY_SYSTEM")))
}

fn failed(error: tokio_postgres::Error) -> SqlError {
    SqlError::new("replication connection", &error)
}
