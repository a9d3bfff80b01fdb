//! The application's connection in the syntax of each driver. `docs/operate/clients.md` explains
//! the timeouts.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pgherd_sql_client::conninfo::pair;
use pgherd_types::HostPort;
use serde_json::{Value, json};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
/// The keywords of libpq that the other drivers accept too.
const TLS_KEYWORDS: [&str; 4] = ["sslmode", "sslrootcert", "sslcert", "sslkey"];
const JDBC_OPTIONS: &str = "targetServerType=primary&hostRecheckSeconds=1&connectTimeout=3\
    &tcpKeepAlive=true&socketTimeout=60";

#[derive(Copy, Clone, Default, clap::ValueEnum)]
pub enum Driver {
    #[default]
    Libpq,
    Jdbc,
    Sqlalchemy,
    Asyncpg,
    NodePostgres,
}

pub struct Connection<'a> {
    pub endpoints: Vec<HostPort>,
    /// Also the name of the database.
    pub user: &'a str,
    pub password: Option<&'a str>,
    /// Further keywords of libpq, each at most once.
    pub keywords: Vec<(&'a str, &'a str)>,
}

impl Connection<'_> {
    pub fn format(&self, driver: Driver) -> String {
        let (user, route) = (self.user, route(&self.endpoints));
        let route = route
            .iter()
            .map(|(keyword, value)| (*keyword, value.as_str()));
        let login = [("user", user)]
            .into_iter()
            .chain(self.password.map(|it| ("password", it)));
        let keywords = self.keywords.iter().copied();
        match driver {
            Driver::Libpq => {
                keyword_form(route.chain([("dbname", user)]).chain(login).chain(keywords))
            }
            Driver::Sqlalchemy => self.url("postgresql+psycopg", "", &query(route.chain(keywords))),
            Driver::Jdbc => {
                let hosts =
                    Vec::from_iter(self.endpoints.iter().map(HostPort::to_string)).join(",");
                let (database, query) = (encode(user), query(login.chain(self.tls())));
                format!("jdbc:postgresql://{hosts}/{database}?{query}&{JDBC_OPTIONS}")
            }
            // One timeout covers all hosts of a list, so a dead host would hide those after it.
            Driver::Asyncpg => self.for_each_host(|url| {
                json!({
                    "dsn": url,
                    "target_session_attrs": "read-write",
                    "timeout": 3,
                    "command_timeout": 60,
                })
            }),
            // The driver accepts only one host.
            Driver::NodePostgres => self.for_each_host(|url| {
                json!({
                    "connectionString": url,
                    "connectionTimeoutMillis": 3000,
                    "keepAlive": true,
                    "keepAliveInitialDelayMillis": 5000,
                    "query_timeout": 60000,
                })
            }),
        }
    }

    fn tls(&self) -> impl Iterator<Item = (&str, &str)> {
        self.keywords
            .iter()
            .copied()
            .filter(|(keyword, _)| TLS_KEYWORDS.contains(keyword))
    }

    fn url(&self, scheme: &str, host: &str, query: &str) -> String {
        let user = encode(self.user);
        let password = self
            .password
            .map(|it| format!(":{}", encode(it)))
            .unwrap_or_default();
        let separator = if query.is_empty() { "" } else { "?" };
        format!("{scheme}://{user}{password}@{host}/{user}{separator}{query}")
    }

    fn for_each_host(&self, options: fn(String) -> Value) -> String {
        let url = |host: &HostPort| self.url("postgresql", &host.to_string(), &query(self.tls()));
        format!(
            "{:#}",
            Value::from_iter(self.endpoints.iter().map(url).map(options))
        )
    }
}

/// The keywords of libpq that select the primary.
pub fn route(endpoints: &[HostPort]) -> [(&'static str, String); 3] {
    let list = |part: fn(&HostPort) -> String| Vec::from_iter(endpoints.iter().map(part)).join(",");
    [
        ("host", list(|it| it.host.clone())),
        ("port", list(|it| it.port.to_string())),
        ("target_session_attrs", "read-write".to_owned()),
    ]
}

pub fn keyword_form<'a>(pairs: impl IntoIterator<Item = (&'a str, impl AsRef<str>)>) -> String {
    Vec::from_iter(
        pairs
            .into_iter()
            .map(|(keyword, value)| pair(keyword, value.as_ref())),
    )
    .join(" ")
}

fn query<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    Vec::from_iter(pairs.map(|(keyword, value)| format!("{keyword}={}", encode(value)))).join("&")
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}
