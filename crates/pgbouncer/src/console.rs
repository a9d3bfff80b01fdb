//! Client for the admin console, which supports only the simple query protocol.
//!
//! According to PgBouncer's source, `PAUSE db` waits for running transactions to finish, closes the
//! server connections, and responds when none is left. The pause lasts until `RESUME db`, even if
//! the requesting connection is closed. A `PAUSE` that is overtaken by `RESUME` never gets a
//! response, so its connection must be closed. Without a database, both commands apply to the whole
//! PgBouncer, independently of the pauses of single databases.
//!
//! `KILL db` closes all client and server connections of a database, and leaves it paused.
//!
//! A database that was created from the wildcard is missing from `SHOW DATABASES` while it has no
//! clients, even if it is paused.

use crate::options::{Pooler, WILDCARD};
use pgherd_sql_client::client::{ClientConnection, ClientLogin};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Error, err};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

/// A healthy PgBouncer responds immediately.
const CONSOLE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The virtual database of the admin console.
const DATABASE: &str = "pgbouncer";

/// A missing database has no clients, so only `PAUSE` reports this error to the caller.
const NO_DATABASE: &str = "no such database";
/// The SQLSTATE of a `RELOAD` that found an error in PgBouncer's files, from version 1.25.
const CONFIG_FILE_ERROR: &str = "F0000";
/// A name that only the wildcard matches.
const WILDCARD_PROBE: &str = "pgherd_wildcard_probe";
/// PgBouncer hides the probe at its next maintenance, which runs three times per second.
const WILDCARD_PROBE_ATTEMPTS: usize = 3;

/// An open connection to the admin console.
pub struct Console(ClientConnection);

/// A row of `SHOW DATABASES`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Database {
    pub name: String,
    /// The target server. `None` means a Unix socket.
    pub host: Option<String>,
    pub port: u16,
    pub paused: bool,
}

/// A row of `SHOW SERVERS`: a connection to PostgreSQL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Server {
    pub database: String,
    /// `None` means a Unix socket.
    pub address: Option<IpAddr>,
    pub port: u16,
    /// The connection is assigned to a client or waits for a response.
    pub is_busy: bool,
    /// PgBouncer closes the connection as soon as it is idle.
    pub is_obsolete: bool,
}

impl Console {
    pub async fn open(pooler: &Pooler) -> Result<Self, SqlError> {
        let login = ClientLogin {
            user: pooler.user.clone(),
            password: pooler.password.clone(),
            database: DATABASE.to_owned(),
            application_name: "pgherd",
            keywords: pooler.keywords.clone(),
        };
        let connection = ClientConnection::open(&pooler.host, pooler.port, &login);
        with_timeout(connection).await.map(Self)
    }

    /// The values of these columns in each row.
    async fn show<const N: usize>(
        &self,
        subject: &str,
        columns: [&str; N],
    ) -> Result<Vec<[Option<String>; N]>, SqlError> {
        let table = with_timeout(self.0.command(&format!("SHOW {subject}"))).await?;
        let places = columns.map(|name| table.columns.iter().position(|(it, _)| it == name));
        let values = |row: &Vec<Option<String>>| places.map(|at| row.get(at?)?.clone());
        Ok(table.rows.iter().map(values).collect())
    }

    pub async fn databases(&self) -> Result<Vec<Database>, SqlError> {
        let rows = self
            .show("DATABASES", ["name", "host", "port", "paused"])
            .await?;
        let database = |[name, host, port, paused]: [Option<String>; 4]| {
            Some(Database {
                name: name?,
                host,
                port: port?.parse().ok()?,
                paused: paused.as_deref() == Some("1"),
            })
        };
        Ok(rows.into_iter().filter_map(database).collect())
    }

    /// The wildcard entry, if there is one. PgBouncer does not list it, so this makes PgBouncer
    /// create a database from it. No connection to PostgreSQL is opened.
    pub async fn wildcard(&self) -> Result<Option<Database>, SqlError> {
        for _ in 0..WILDCARD_PROBE_ATTEMPTS {
            if !self.reconnect(WILDCARD_PROBE).await? {
                break;
            }
            let mut databases = self.databases().await?.into_iter();
            if let Some(probe) = databases.find(|it| it.name == WILDCARD_PROBE) {
                let name = WILDCARD.to_owned();
                return Ok(Some(Database { name, ..probe }));
            }
        }
        Ok(None)
    }

    pub async fn servers(&self) -> Result<Vec<Server>, SqlError> {
        let columns = ["database", "addr", "port", "state", "close_needed"];
        let server = |[database, address, port, state, close_needed]: [Option<String>; 5]| {
            Some(Server {
                database: database?,
                address: address.and_then(|text| text.parse().ok()),
                port: port?.parse().ok()?,
                is_busy: !["idle", "used", "new"].contains(&state?.as_str()),
                is_obsolete: close_needed.as_deref() == Some("1"),
            })
        };
        let rows = self.show("SERVERS", columns).await?;
        Ok(rows.into_iter().filter_map(server).collect())
    }

    /// Why pgherd must not pause this PgBouncer: with `so_reuseport`, each TCP connection reaches an
    /// arbitrary process, so `RESUME` may miss the process that was paused.
    pub async fn why_ambiguous(&self, pooler: &Pooler) -> Result<Option<Error>, SqlError> {
        if pooler.is_unix_socket() {
            return Ok(None);
        }
        let rows = self.show("CONFIG", ["key", "value"]).await?;
        let is_shared = rows.iter().any(|[key, value]| {
            key.as_deref() == Some("so_reuseport") && value.as_deref() == Some("1")
        });
        Ok(is_shared.then(|| {
            err!(
                "PgBouncer {pooler} uses so_reuseport, so pgherd cannot reach each of its \
                 processes",
                hint = "give each process its own unix_socket_dir, and list these directories in \
                        pgbouncer.poolers"
            )
        }))
    }

    /// Returns when all running transactions have finished. There is no timeout.
    pub async fn pause(&self, database: &str) -> Result<(), SqlError> {
        let result = self.0.command(&command("PAUSE", database)).await;
        // An operator or another member may have paused the whole pooler.
        ignore_errors(result, &["already suspended/paused"]).map(drop)
    }

    /// Returns true if the database was paused.
    pub async fn resume(&self, database: &str) -> Result<bool, SqlError> {
        let result = with_timeout(self.0.command(&command("RESUME", database))).await;
        // Another member may have resumed the database.
        ignore_errors(result, &["is not paused", NO_DATABASE])
    }

    /// Tries every database, even after an error. Returns true if any was paused.
    pub async fn resume_all(&self, databases: &[String]) -> Result<bool, SqlError> {
        let mut outcome = Ok(false);
        for database in databases {
            match self.resume(database).await {
                Ok(was_paused) => outcome = outcome.map(|any| any || was_paused),
                Err(cause @ SqlError::Server { .. }) => outcome = Err(cause),
                Err(cause) => return Err(cause),
            }
        }
        outcome
    }

    /// Closes all client and server connections of the database. `RESUME` is sent without waiting
    /// for the response, so that it also follows a `KILL` that times out and is executed later.
    pub async fn kill(&self, database: &str) -> Result<(), SqlError> {
        let kill = command("KILL", database);
        let (killed, resumed) = tokio::join!(
            biased;
            with_timeout(self.0.command(&kill)),
            self.resume(database)
        );
        killed.and(resumed).map(drop)
    }

    /// Reloads PgBouncer's configuration files. Returns false if PgBouncer reports an error in
    /// them; it has then applied the lines before the error.
    pub async fn reload(&self) -> Result<bool, SqlError> {
        match with_timeout(self.0.command("RELOAD")).await {
            Err(SqlError::Server { code, .. }) if code == CONFIG_FILE_ERROR => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Connections to the server are replaced as soon as no transaction uses them. Returns false if
    /// there is no such database.
    pub async fn reconnect(&self, database: &str) -> Result<bool, SqlError> {
        let result = with_timeout(self.0.command(&command("RECONNECT", database))).await;
        ignore_errors(result, &[NO_DATABASE])
    }
}

/// True if no process listens on the pooler's address. A pause does not survive a pooler restart.
pub async fn has_ended(pooler: &Pooler) -> bool {
    let result = async {
        if pooler.is_unix_socket() {
            let path = format!("{}/.s.PGSQL.{}", pooler.host, pooler.port);
            UnixStream::connect(path).await.map(drop)
        } else {
            TcpStream::connect((pooler.host.as_str(), pooler.port))
                .await
                .map(drop)
        }
    };
    let refused = |kind| matches!(kind, ErrorKind::ConnectionRefused | ErrorKind::NotFound);
    matches!(timeout(CONSOLE_RESPONSE_TIMEOUT, result).await, Ok(Err(e)) if refused(e.kind()))
}

/// Quotes the name, as PgBouncer requires for characters other than `a-z0-9_`.
fn command(command: &str, database: &str) -> String {
    if database == WILDCARD {
        return command.to_owned();
    }
    format!("{command} \"{}\"", database.replace('"', "\"\""))
}

/// Returns false if the command had no effect, for one of the harmless causes.
fn ignore_errors<T>(result: Result<T, SqlError>, harmless: &[&str]) -> Result<bool, SqlError> {
    let is_harmless = |message: &String| harmless.iter().any(|text| message.contains(text));
    match result {
        Err(SqlError::Server { message, .. }) if is_harmless(&message) => Ok(false),
        result => result.map(|_| true),
    }
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, SqlError>>) -> Result<T, SqlError> {
    let cause = || {
        SqlError::Timeout(format!(
            "no response within {} s",
            CONSOLE_RESPONSE_TIMEOUT.as_secs()
        ))
    };
    timeout(CONSOLE_RESPONSE_TIMEOUT, work)
        .await
        .unwrap_or_else(|_| Err(cause()))
}
