//! Connections to this node's server and to others, by the rules of libpq. `sslmode` decides about
//! TLS. Every address of a name such as `localhost` is tried, because `pg_hba.conf` may accept only
//! one of them. Callers set the deadline.

use crate::credentials::Credentials;
use crate::encryption::{self, TlsMode};
use crate::error::SqlError;
use crate::libpq_defaults::PasswordKey;
use crate::startup::{Encrypted, Startup, Walsender};
use pgherd_types::{Error, Result, err};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::sync::oneshot;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, Connection, NoTls};

/// How long a connection may take.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Where to connect.
#[derive(Clone, Debug)]
pub enum Address {
    /// Host and port of this node's server, and its certificate file.
    Own(String, u16, PathBuf),
    /// One host or several, separated by commas, and the port.
    Tcp(String, u16),
    /// The directory of a Unix socket, or `None` for libpq's default, and the port.
    Socket(Option<PathBuf>, u16),
}

/// Exchanges the messages of a connection. The connection works only while this future is polled.
pub type Driver = Pin<Box<dyn Future<Output = Result<(), tokio_postgres::Error>> + Send>>;

/// An authenticated connection.
pub struct Connected {
    pub client: Client,
    pub driver: Driver,
    /// 0 if the server reports no version.
    pub major_version: u32,
}

/// A connection that a task drives. Dropping it closes it at once, even during a query.
#[derive(Debug)]
pub struct Spawned {
    pub client: Client,
    /// Dropped after `client`.
    _close: oneshot::Sender<()>,
}

impl Connected {
    pub fn spawn(self) -> Spawned {
        let Self { client, driver, .. } = self;
        let (_close, closed) = oneshot::channel();
        tokio::spawn(async move {
            // The driver's last poll terminates an idle session. Over TLS, the server would
            // otherwise log a broken connection.
            tokio::select! {
                biased;
                result = driver => if let Err(e) = result {
                    log::debug!("connection closed: {e}");
                },
                _ = closed => {}
            }
        });
        Spawned { client, _close }
    }

    fn new<S, T>((client, connection): (Client, Connection<S, T>)) -> Self
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let version = connection.parameter("server_version").unwrap_or_default();
        let digits = version.split(|c: char| !c.is_ascii_digit()).next();
        let major_version = digits.and_then(|it| it.parse().ok()).unwrap_or_default();
        Self {
            client,
            driver: Box::pin(connection),
            major_version,
        }
    }
}

/// The message of tokio-postgres when the server requests a password and there is none.
const PASSWORD_MISSING: &str = "password missing";

/// Connects as a client, or to a walsender. `config` has the role and the database.
pub async fn connect(
    config: Config,
    credentials: &Credentials,
    address: &Address,
    walsender: Option<Walsender>,
) -> Result<Connected, SqlError> {
    let mut others = credentials.other_passwords.iter();
    let mut attempt = credentials.clone();
    loop {
        match (
            connect_once(config.clone(), &attempt, address, walsender).await,
            others.next(),
        ) {
            (Err(error), Some(other)) if error.is_wrong_password() => {
                attempt.password = Some(other.clone())
            }
            (result, _) => return result,
        }
    }
}

async fn connect_once(
    mut config: Config,
    credentials: &Credentials,
    address: &Address,
    walsender: Option<Walsender>,
) -> Result<Connected, SqlError> {
    encryption::configure(&mut config, credentials);
    let (hosts, port, certificate) = match address {
        Address::Own(host, port, certificate) => (host, *port, Some(certificate.as_path())),
        Address::Tcp(hosts, port) => (hosts, *port, None),
        Address::Socket(directory, port) => {
            let path = socket_path(directory.clone(), *port);
            let directory = path.parent().unwrap_or(&path).to_string_lossy();
            // libpq uses `localhost` only for its default directory, which depends on its build.
            let names = [&directory, "localhost"];
            let absence = set_password(&mut config, credentials, &names, *port, walsender).err();
            let stream = UnixStream::connect(&path)
                .await
                .map_err(|e| unreachable(&path.display().to_string(), &e))?;
            // As in libpq, a Unix socket needs no TLS.
            config.ssl_mode(SslMode::Disable);
            return config
                .connect_raw(Startup::new(stream, walsender), NoTls)
                .await
                .map(Connected::new)
                .map_err(|e| explain_missing_password(failed(e), absence.as_ref()));
        }
    };
    connect_to_any(&config, credentials, (hosts, port), certificate, walsender).await
}

/// Sets the password for this server, or returns the reason why there is none.
fn set_password(
    config: &mut Config,
    credentials: &Credentials,
    hosts: &[&str],
    port: u16,
    walsender: Option<Walsender>,
) -> Result<()> {
    let database = match walsender {
        Some(Walsender::Physical) => "replication",
        Some(Walsender::Database) | None => config.get_dbname().unwrap_or_default(),
    };
    let user = config.get_user().unwrap_or_default();
    let password = credentials.password_for(&PasswordKey {
        hosts,
        port,
        database,
        user,
    })?;
    config.password(password);
    Ok(())
}

fn explain_missing_password(error: SqlError, absence: Option<&Error>) -> SqlError {
    match (error, absence) {
        (SqlError::Unreachable(message), Some(absence))
            if message.cause().contains(PASSWORD_MISSING) =>
        {
            SqlError::Unreachable(err!("{message} (none is configured, and {absence})"))
        }
        (error, _) => error,
    }
}

/// Tries every address of every host. If all fail, the error of a server that responded is
/// returned, because it explains more than an address where no server listens.
async fn connect_to_any(
    config: &Config,
    credentials: &Credentials,
    (hosts, port): (&str, u16),
    certificate: Option<&Path>,
    walsender: Option<Walsender>,
) -> Result<Connected, SqlError> {
    let tls_modes = encryption::tls_modes(credentials, certificate)?;
    let mut error = None;
    for host in hosts.split(',').map(str::trim) {
        let target = format!("{host}:{port}");
        let addresses = lookup_host((host, port))
            .await
            .map_err(|e| unreachable(&target, &e));
        let addresses = match addresses {
            Ok(addresses) => addresses.collect(),
            Err(unknown) => {
                error = error.or(Some(unknown));
                Vec::new()
            }
        };
        let mut config = config.clone();
        let absence = set_password(&mut config, credentials, &[host], port, walsender).err();
        for address in addresses {
            match connect_at(&config, address, host, &tls_modes, walsender).await {
                Ok(connected) => return Ok(connected),
                Err(e) => {
                    let no_server_responded = match &error {
                        Some(SqlError::Unreachable(message)) => {
                            !message.cause().contains(PASSWORD_MISSING)
                        }
                        other => other.is_none(),
                    };
                    if no_server_responded {
                        error = Some(explain_missing_password(e, absence.as_ref()));
                    }
                }
            }
        }
    }
    Err(error
        .unwrap_or_else(|| SqlError::Unreachable(err!("{hosts} does not resolve to any address"))))
}

async fn connect_at(
    config: &Config,
    address: SocketAddr,
    host: &str,
    tls_modes: &[Result<TlsMode, SqlError>],
    walsender: Option<Walsender>,
) -> Result<Connected, SqlError> {
    let mut earlier: Option<SqlError> = None;
    for tls_mode in tls_modes {
        let tls_mode = match tls_mode {
            Ok(tls_mode) => tls_mode,
            Err(unusable) => {
                earlier = Some(match earlier {
                    Some(response) => with_earlier_error(response, Some(unusable)),
                    None => unusable.clone(),
                });
                continue;
            }
        };
        let stream = TcpStream::connect(address)
            .await
            .map_err(|e| unreachable(&address.to_string(), &e))?;
        let _ = stream.set_nodelay(true);
        let encrypted = Arc::new(AtomicBool::new(false));
        match connect_over(
            config.clone(),
            stream,
            host,
            tls_mode,
            walsender,
            &encrypted,
        )
        .await
        {
            Err(e) if another_mode_may_help(tls_mode, encrypted.load(Ordering::Relaxed), &e) => {
                earlier = Some(with_earlier_error(e, earlier.as_ref()));
            }
            Err(e) => return Err(with_earlier_error(e, earlier.as_ref())),
            connected => return connected,
        }
    }
    Err(earlier.unwrap_or_else(|| SqlError::Unreachable(err!("no connection method is available"))))
}

async fn connect_over(
    mut config: Config,
    stream: TcpStream,
    host: &str,
    tls_mode: &TlsMode,
    walsender: Option<Walsender>,
    encrypted: &Arc<AtomicBool>,
) -> Result<Connected, SqlError> {
    config.ssl_mode(tls_mode.mode());
    let stream = Startup::new(stream, walsender);
    match tls_mode {
        TlsMode::Plain => config
            .connect_raw(stream, NoTls)
            .await
            .map(Connected::new)
            .map_err(failed),
        TlsMode::Preferred(tls) | TlsMode::Required(tls) => {
            let tls = Encrypted::new(tls, host, encrypted.clone());
            config
                .connect_raw(stream, tls)
                .await
                .map(Connected::new)
                .map_err(failed)
        }
    }
}

/// Another mode may help if the TLS handshake failed, or if `pg_hba.conf` has no entry for this
/// kind of connection. Any other error would only be repeated.
fn another_mode_may_help(tls_mode: &TlsMode, encrypted: bool, error: &SqlError) -> bool {
    let no_hba_line = error.has_code(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
    match tls_mode {
        TlsMode::Plain => no_hba_line,
        TlsMode::Preferred(_) | TlsMode::Required(_) => {
            encrypted && (no_hba_line || !error.is_response())
        }
    }
}

/// Joins the errors of two failed attempts, because either may have the reason.
fn with_earlier_error(error: SqlError, earlier: Option<&SqlError>) -> SqlError {
    let Some(earlier) = earlier else { return error };
    match error {
        SqlError::Server { code, message } => SqlError::Server {
            code,
            message: format!("{earlier}; {message}"),
        },
        SqlError::Unreachable(message) => {
            SqlError::Unreachable(message.reword(|message| format!("{earlier}; {message}")))
        }
        SqlError::Timeout(message) => SqlError::Timeout(message),
    }
}

fn unreachable(target: &str, error: &io::Error) -> SqlError {
    SqlError::Unreachable(err!("could not connect to {target}: {error}"))
}

fn failed(error: tokio_postgres::Error) -> SqlError {
    SqlError::new("connection failed", &error)
}

/// The socket of a server in this directory (or libpq's default one).
pub fn socket_path(directory: Option<PathBuf>, port: u16) -> PathBuf {
    directory
        .unwrap_or_else(default_socket_directory)
        .join(format!(".s.PGSQL.{port}"))
}

/// The directory where libpq expects the socket if no host is given.
pub fn default_socket_directory() -> PathBuf {
    let debian = PathBuf::from("/var/run/postgresql");
    if debian.is_dir() {
        debian
    } else {
        PathBuf::from("/tmp")
    }
}
