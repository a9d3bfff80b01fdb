//! The `pgbouncer` section of the configuration.

use pgherd_sql_client::conninfo;
use pgherd_types::{PoolerSettings, Result, bail, err};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use tokio_postgres::config::{Host, SslMode};

/// The entry of PgBouncer's `[databases]` section that matches every other name.
pub const WILDCARD: &str = "*";
/// The longest database name that PgBouncer's admin console accepts.
pub const NAME_BYTES_MAX: usize = 61;

/// PgBouncer's own default.
const PORT: u16 = 6432;
/// The libpq keywords that are accepted in addition to host, port, user and password.
const KEYWORDS: &[&str] = &[
    "application_name",
    "channel_binding",
    "connect_timeout",
    "dbname",
    "sslcert",
    "sslkey",
    "sslmode",
    "sslnegotiation",
    "sslpassword",
    "sslrootcert",
];

#[derive(Clone, PartialEq, Debug, Default)]
pub struct PgbouncerOptions {
    pub poolers: Vec<Pooler>,
    /// Maps PgBouncer's database names to PostgreSQL's.
    pub databases: BTreeMap<String, String>,
    /// The generated file that points PgBouncer at the primary.
    pub databases_file: Option<PathBuf>,
    pub settings: PoolerSettings,
}

impl PgbouncerOptions {
    /// The arguments for `PAUSE`, `RECONNECT` and `RESUME`. A client can create a database from the
    /// wildcard at any time, so with a wildcard these commands apply to the whole PgBouncer.
    pub fn scopes(&self) -> Vec<String> {
        if self.databases.contains_key(WILDCARD) {
            vec![WILDCARD.to_owned()]
        } else {
            self.databases.keys().cloned().collect()
        }
    }
}

/// The admin console of one PgBouncer.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
// Prints the address, for log messages.
#[display("{host}:{port}")]
pub struct Pooler {
    /// A host name, an address, or the directory of a Unix socket.
    pub host: String,
    pub port: u16,
    pub user: String,
    pub(crate) password: Option<String>,
    /// libpq's keywords for TLS.
    pub(crate) keywords: BTreeMap<String, String>,
}

impl Pooler {
    pub fn password(&self) -> Option<&str> {
        self.password.as_deref()
    }

    /// Parses a libpq connection string. Errors never quote the input, because any part of a
    /// malformed string may contain a password.
    pub fn read(text: &str) -> Result<Self> {
        if text.starts_with("postgres://") || text.starts_with("postgresql://") {
            return Self::read_url(text);
        }
        let mut keywords = conninfo::parse(text);
        let mut take = |name: &str| keywords.remove(name).filter(|value| !value.is_empty());
        let (host, port) = (take("host"), take("port"));
        let (user, password) = (take("user"), take("password"));
        let port = port.map_or(Ok(PORT), |port| port.parse());
        if keywords
            .keys()
            .any(|name| !KEYWORDS.contains(&name.as_str()))
        {
            bail!(
                "contains an unknown keyword",
                hint = "quote values that contain spaces, such as password='a b'"
            );
        }
        Ok(Self {
            host: host.ok_or("requires host=…")?,
            port: port.map_err(|_| "requires a number after port=")?,
            user: user.ok_or("requires user=…, which must be listed in PgBouncer's admin_users")?,
            password,
            keywords,
        })
    }

    pub(crate) fn is_unix_socket(&self) -> bool {
        self.host.starts_with('/')
    }

    fn read_url(text: &str) -> Result<Self> {
        let config: tokio_postgres::Config = text.parse().map_err(|_| {
            err!(
                "is not a valid URL",
                hint = "use host=… port=6432 user=… password=…"
            )
        })?;
        let host = match config.get_hosts() {
            [Host::Tcp(name)] => name.clone(),
            [Host::Unix(directory)] => directory.display().to_string(),
            _ => bail!("requires exactly one host"),
        };
        let sslmode = match config.get_ssl_mode() {
            SslMode::Disable => "disable",
            SslMode::Require => "require",
            _ => "prefer",
        };
        let password = config.get_password();
        Ok(Self {
            host,
            port: config.get_ports().first().copied().unwrap_or(PORT),
            user: config.get_user().ok_or("requires a user")?.to_owned(),
            password: password.map(|bytes| String::from_utf8_lossy(bytes).into_owned()),
            keywords: BTreeMap::from([("sslmode".to_owned(), sslmode.to_owned())]),
        })
    }
}

/// Omits the password.
impl fmt::Debug for Pooler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pooler({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_strings_of_libpq_are_read_in_both_forms() {
        let pooler = Pooler::read("host=10.0.0.7 port=6433 user=pgherd password='a b'").unwrap();
        assert_eq!((pooler.host.as_str(), pooler.port), ("10.0.0.7", 6433));
        assert_eq!(pooler.password.as_deref(), Some("a b"));
        assert_eq!(format!("{pooler:?}"), "Pooler(10.0.0.7:6433)");
        let pooler = Pooler::read("postgres://pgherd:a%20b@10.0.0.7:6433/pgbouncer").unwrap();
        assert_eq!(pooler.password.as_deref(), Some("a b"));
        assert_eq!(Pooler::read("host=/run user=a").unwrap().port, PORT);
    }

    #[test]
    fn errors_never_contain_a_password() {
        for text in [
            "10.0.0.7:6432",
            "host=10.0.0.7 password=hunter2",
            "host=10.0.0.7 user=pgherd password=hunter2 swordfish=x",
            "host=10.0.0.7 user=pgherd port=hunter2",
            "postgres://pgherd:hunter2@10.0.0.7:swordfish/",
            "postgres:///",
        ] {
            let cause = Pooler::read(text).unwrap_err();
            assert!(
                !cause.to_string().contains("hunter2") && !cause.to_string().contains("swordfish"),
                "{cause}"
            );
        }
    }
}
