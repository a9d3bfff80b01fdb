//! Connections for commands that an operator runs. The password, TLS files and socket are chosen by
//! libpq's rules.

use crate::connection::{Address, CONNECT_TIMEOUT, Spawned, connect};
use crate::credentials::Credentials;
use crate::error::{SqlError, within};
use crate::libpq_defaults::PasswordKey;
use crate::startup::Walsender;
use std::collections::BTreeMap;
use tokio_postgres::types::Type;
use tokio_postgres::{Config, SimpleQueryMessage};

/// A role, its password, and the database to connect to.
#[derive(Clone)]
pub struct ClientLogin {
    pub user: String,
    /// Without a password `PGPASSWORD` is used, or else the password file.
    pub password: Option<String>,
    pub database: String,
    /// Shown in `pg_stat_activity`.
    pub application_name: &'static str,
    /// libpq's keywords for TLS. They override those of the environment.
    pub keywords: BTreeMap<String, String>,
}

impl ClientLogin {
    /// The password for this server, if there is one.
    pub fn known_password(&self, host: &str, port: u16) -> Option<String> {
        let is_socket = host.is_empty() || host.starts_with('/');
        let key = PasswordKey {
            hosts: &[host, if is_socket { "localhost" } else { host }],
            port,
            database: &self.database,
            user: &self.user,
        };
        String::from_utf8(self.credentials().password_for(&key).ok()?).ok()
    }

    fn credentials(&self) -> Credentials {
        Credentials {
            password: self.password.clone(),
            extra: self.keywords.clone(),
            ..Credentials::default()
        }
        .with_libpq_defaults()
    }
}

/// How the text of a value is to be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueKind {
    Flag,
    Integer,
    /// A floating-point number, but not a `numeric`.
    Float,
    Text,
}

/// The rows of the last statement.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Table {
    pub columns: Vec<(String, ValueKind)>,
    /// The values as PostgreSQL prints them; `None` is NULL.
    pub rows: Vec<Vec<Option<String>>>,
}

/// An open connection.
pub struct ClientConnection(Spawned);

impl ClientConnection {
    /// Connects within a few seconds. `host` may be the directory of a Unix socket, or empty for
    /// the default one.
    pub async fn open(host: &str, port: u16, login: &ClientLogin) -> Result<Self, SqlError> {
        Self::open_as(host, port, login, None).await
    }

    /// Checks whether a replica could connect.
    pub async fn try_replication(
        host: &str,
        port: u16,
        login: &ClientLogin,
    ) -> Result<(), SqlError> {
        Self::open_as(host, port, login, Some(Walsender::Physical))
            .await
            .map(drop)
    }

    async fn open_as(
        host: &str,
        port: u16,
        login: &ClientLogin,
        walsender: Option<Walsender>,
    ) -> Result<Self, SqlError> {
        let mut config = Config::new();
        config
            .user(&login.user)
            .dbname(&login.database)
            .application_name(login.application_name);
        let credentials = login.credentials();
        let address = match host {
            "" => Address::Socket(None, port),
            directory if directory.starts_with('/') => {
                Address::Socket(Some(directory.into()), port)
            }
            name => Address::Tcp(name.to_owned(), port),
        };
        let connected = within(
            CONNECT_TIMEOUT,
            "connection",
            connect(config, &credentials, &address, walsender),
        )
        .await?;
        Ok(Self(connected.spawn()))
    }

    /// Is it a standby?
    pub async fn is_in_recovery(&self) -> Result<bool, SqlError> {
        // A standby refuses the statement if the default isolation level is serializable.
        let text =
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SELECT pg_catalog.pg_is_in_recovery()";
        let response = self.response(text, &[]);
        let table = within(CONNECT_TIMEOUT, "answer", response).await?;
        Ok(table.is_some_and(|table| table.rows == [[Some("t".to_owned())]]))
    }

    /// Runs the statements without a time limit. Returns the rows of the last one, or `None` if it
    /// returns no rows.
    pub async fn query(&self, statements: &str) -> Result<Option<Table>, SqlError> {
        // PostgreSQL cannot prepare several statements at once. Then every value is treated as
        // text.
        let prepared = self.0.client.prepare(statements).await;
        let kinds: Vec<_> = prepared
            .iter()
            .flat_map(|s| s.columns())
            .map(|column| kind(column.type_()))
            .collect();
        self.response(statements, &kinds).await
    }

    /// Runs one command of a console that knows only the simple query protocol, as PgBouncer's
    /// does.
    pub async fn command(&self, command: &str) -> Result<Table, SqlError> {
        Ok(self.response(command, &[]).await?.unwrap_or_default())
    }

    async fn response(
        &self,
        statements: &str,
        kinds: &[ValueKind],
    ) -> Result<Option<Table>, SqlError> {
        let response = self
            .0
            .client
            .simple_query(statements)
            .await
            .map_err(|e| SqlError::new("query failed", &e))?;
        let (mut last, mut current) = (None, None::<Table>);
        for message in response {
            match message {
                SimpleQueryMessage::RowDescription(columns) => {
                    let kind = |at: usize| kinds.get(at).copied().unwrap_or(ValueKind::Text);
                    let named = columns
                        .iter()
                        .enumerate()
                        .map(|(at, column)| (column.name().to_owned(), kind(at)));
                    current = Some(Table {
                        columns: named.collect(),
                        rows: Vec::new(),
                    });
                }
                SimpleQueryMessage::Row(row) => {
                    let values = (0..row.len())
                        .map(|at| row.get(at).map(str::to_owned))
                        .collect();
                    current.get_or_insert_default().rows.push(values);
                }
                _ => last = current.take(),
            }
        }
        Ok(last)
    }
}

fn kind(of: &Type) -> ValueKind {
    match *of {
        Type::BOOL => ValueKind::Flag,
        Type::INT2 | Type::INT4 | Type::INT8 | Type::OID => ValueKind::Integer,
        Type::FLOAT4 | Type::FLOAT8 => ValueKind::Float,
        _ => ValueKind::Text,
    }
}
