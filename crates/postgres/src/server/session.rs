//! Connections to PostgreSQL. Every step has its own deadline, because a connection attempt hangs
//! forever while the postmaster is suspended by a signal. `connect_timeout` does not help then.

use crate::server::Postgres;
use crate::server::session_defaults::{self, Parameter, SUPERUSER_ONLY};
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::ServerConfig;
use pgherd_sql_client::connection::{self, Address, CONNECT_TIMEOUT, Connected, Spawned};
use pgherd_sql_client::credentials::Credentials;
use pgherd_sql_client::error::{SqlError, within};
use pgherd_sql_client::startup::Walsender;
use std::sync::Arc;
use std::time::Duration;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, SimpleQueryMessage, SimpleQueryRow};

/// How long a statement may take, unless it is known to be long.
pub const STATEMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// The databases that applications can use, including templates.
pub(crate) const DATABASES: &str =
    "SELECT datname, oid FROM pg_database WHERE datallowconn AND datconnlimit <> -2";

/// The address of this node's PostgreSQL.
pub fn own_address(server: &Postgres) -> Address {
    address(
        &server.options,
        &server.config(),
        server.current().use_unix_socket,
    )
}

/// The address of this node's PostgreSQL for replication connections.
pub(crate) fn own_replication_address(server: &Postgres) -> Address {
    address(
        &server.options,
        &server.config(),
        server.current().use_unix_socket_repl,
    )
}

pub(crate) fn address(
    options: &PostgresOptions,
    config: &ServerConfig,
    use_socket: bool,
) -> Address {
    let tcp = || {
        let file = config
            .parameters
            .get("ssl_cert_file")
            .map_or("server.crt", String::as_str);
        Address::Own(
            options.local_tcp_host(),
            options.listen_port,
            options.data_dir.join(file),
        )
    };
    if !use_socket {
        return tcp();
    }
    let Some(directories) = config.parameters.get("unix_socket_directories") else {
        return Address::Socket(None, options.listen_port);
    };
    let first_path = directories
        .split(',')
        .map(str::trim)
        .find(|directory| directory.starts_with('/'));
    match first_path {
        Some(directory) => Address::Socket(Some(directory.into()), options.listen_port),
        None => tcp(),
    }
}

/// A shared connection. It is closed when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Session(Arc<Spawned>);

impl Session {
    /// Connects as superuser. Its statements are not recorded, because they are not the users'
    /// work, and some contain passwords.
    pub async fn open(
        options: &PostgresOptions,
        address: &Address,
        statement_timeout: Duration,
    ) -> Result<Self, SqlError> {
        match Self::log_in(
            options,
            &options.superuser,
            address,
            statement_timeout,
            &SUPERUSER_ONLY,
        )
        .await
        {
            // The role is not a superuser, so it may not change what is recorded.
            Err(refused) if refused.has_code(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                Self::open_as(options, &options.superuser, address, statement_timeout).await
            }
            opened => opened,
        }
    }

    /// Like [`Self::open`], for another database.
    pub async fn open_in(
        database: &str,
        options: &PostgresOptions,
        address: &Address,
        statement_timeout: Duration,
    ) -> Result<Self, SqlError> {
        let mut options = options.clone();
        database.clone_into(&mut options.database);
        Self::open(&options, address, statement_timeout).await
    }

    /// Connects as superuser to a walsender, which also accepts replication commands.
    pub(crate) async fn open_walsender(
        options: &PostgresOptions,
        address: &Address,
    ) -> Result<Self, SqlError> {
        let mut config = login(options, &options.superuser);
        config.dbname(&options.database);
        let walsender = Some(Walsender::Database);
        let connecting = connection::connect(config, &options.superuser, address, walsender);
        let connected = within(CONNECT_TIMEOUT, "connection", connecting).await?;
        Ok(Self::spawn(connected))
    }

    /// The first column of a short query.
    pub async fn column(&self, query: &str) -> Result<Vec<String>, SqlError> {
        let rows = self.rows(query, STATEMENT_TIMEOUT).await?;
        Ok(rows
            .iter()
            .filter_map(|it| it.get(0))
            .map(str::to_owned)
            .collect())
    }

    /// Connects as another role, which may not change what is recorded.
    pub async fn open_as(
        options: &PostgresOptions,
        credentials: &Credentials,
        address: &Address,
        statement_timeout: Duration,
    ) -> Result<Self, SqlError> {
        Self::log_in(options, credentials, address, statement_timeout, &[]).await
    }

    /// If the server has too many clients, pgherd connects to a walsender, because these have their
    /// own connection limit.
    async fn log_in(
        options: &PostgresOptions,
        credentials: &Credentials,
        address: &Address,
        statement_timeout: Duration,
        additional: &[Parameter],
    ) -> Result<Self, SqlError> {
        let mut config = login(options, credentials);
        config.dbname(&options.database);
        config.options(session_defaults::session_options(
            statement_timeout.as_millis(),
            additional,
        ));
        let connect = |walsender| {
            within(
                CONNECT_TIMEOUT,
                "connection",
                connection::connect(config.clone(), credentials, address, walsender),
            )
        };
        let connected = match connect(None).await {
            Err(too_many) if too_many.has_code(&SqlState::TOO_MANY_CONNECTIONS) => {
                connect(Some(Walsender::Database))
                    .await
                    .map_err(|_| too_many)
            }
            other => other,
        }?;
        let statements = session_defaults::statements_after_connecting(connected.major_version);
        let session = Self::spawn(connected);
        if let Some(statements) = statements {
            session.rows(&statements, STATEMENT_TIMEOUT).await?;
        }
        Ok(session)
    }

    fn spawn(connected: Connected) -> Self {
        Self(Arc::new(connected.spawn()))
    }

    pub fn is_closed(&self) -> bool {
        self.0.client.is_closed()
    }

    /// Runs one or several statements and returns all their rows.
    pub async fn rows(
        &self,
        text: &str,
        timeout: Duration,
    ) -> Result<Vec<SimpleQueryRow>, SqlError> {
        // `statement_timeout` cancels the statement. This later timeout covers a server that does
        // not respond at all.
        let response = tokio::time::timeout(
            timeout + Duration::from_secs(1),
            self.rows_without_limit(text),
        )
        .await;
        response.map_err(|_| {
            SqlError::Timeout(format!(
                "no response to a query within {} s",
                timeout.as_secs() + 1
            ))
        })?
    }

    pub(super) async fn rows_without_limit(
        &self,
        text: &str,
    ) -> Result<Vec<SimpleQueryRow>, SqlError> {
        let response = self.0.client.simple_query(text).await;
        let messages = response.map_err(|e| SqlError::new("query failed", &e))?;
        let row = |message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        };
        Ok(messages.into_iter().filter_map(row).collect())
    }
}

/// The role of a connection; the caller adds database and options.
pub(crate) fn login(options: &PostgresOptions, credentials: &Credentials) -> Config {
    let mut config = Config::new();
    config
        .user(options.user_of(credentials))
        .application_name("pgherd heartbeat");
    config
}

/// Quotes a name for SQL.
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes a text for SQL, for every value of `standard_conforming_strings`.
pub fn literal(text: &str) -> String {
    format!(" E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// Reads the result of `encode(…, 'hex')`.
pub(crate) fn from_hex(hex: &str) -> Option<Vec<u8>> {
    let pairs = hex.as_bytes().chunks(2);
    pairs
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_are_doubled() {
        assert_eq!(identifier("a\"b"), "\"a\"\"b\"");
        assert_eq!(literal("a'b\\c"), " E'a''b\\\\c'");
    }
}
