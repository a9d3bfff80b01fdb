//! Derives a configuration from a running PostgreSQL server.

use super::{host_name, passwords};
use crate::cli::config_change::merge;
use crate::cli::variables;
use pgherd_dcs::is_loopback;
use pgherd_node_config::address::is_wildcard;
use pgherd_postgres::os_user;
use pgherd_sql_client::client::{ClientConnection, ClientLogin};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{HostPort, Result, bail};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use tokio_postgres::config::Host;

/// Parameters that must be the same on all members. They keep the values of the running server, so
/// that no restart is needed.
const SHARED: [&str; 9] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_replication_slots",
    "max_wal_senders",
    "max_worker_processes",
    "track_commit_timestamp",
    "wal_level",
    "wal_log_hints",
];

/// Parameters that describe one machine, or that pgherd sets. Each entry is a prefix.
const NOT_SHARED: &str = "cluster_name config_file data_directory external_pid_file hba_file ident_file \
    listen_addresses port primary_ promote_trigger_file recovery_ stats_temp_directory \
    synchronous_standby_names";

/// The rows of `SETTINGS_QUERY`.
pub type Found = BTreeMap<String, String>;

/// The server's address and credentials.
pub struct Server {
    host: String,
    port: u16,
    login: ClientLogin,
}

impl Server {
    /// Missing parts are taken from the libpq environment variables.
    pub fn from_dsn(dsn: Option<&str>) -> Result<Self> {
        let wrong = |e| format!("invalid --dsn: {e}");
        let config: tokio_postgres::Config = dsn.unwrap_or_default().parse().map_err(wrong)?;
        if config.get_password().is_some() {
            bail!(
                "--dsn must not contain a password, because it is visible in the process list",
                hint = "use PGPASSWORD or ~/.pgpass"
            );
        }
        let variable = |name| {
            std::env::var(name)
                .ok()
                .filter(|text: &String| !text.is_empty())
        };
        let host = config.get_hosts().first().map(|host| match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(directory) => directory.display().to_string(),
        });
        let port = config
            .get_ports()
            .first()
            .copied()
            .or_else(|| variable("PGPORT")?.parse().ok());
        let login = ClientLogin {
            user: config
                .get_user()
                .map(str::to_owned)
                .or_else(|| variable("PGUSER"))
                .unwrap_or_else(os_user),
            password: None,
            database: config.get_dbname().unwrap_or("postgres").to_owned(),
            application_name: "pgherd init",
            keywords: BTreeMap::new(),
        };
        let host = host.or_else(|| variable("PGHOST")).unwrap_or_default();
        Ok(Self {
            host,
            port: port.unwrap_or(5432),
            login,
        })
    }

    /// The server on this machine's default Unix socket, with peer authentication.
    pub fn local(port: u16) -> Result<Self> {
        Self::from_dsn(Some(&format!("port={port}")))
    }

    pub async fn connect(&self) -> Result<ClientConnection, SqlError> {
        ClientConnection::open(&self.host, self.port, &self.login).await
    }

    fn is_socket(&self) -> bool {
        self.host.is_empty() || self.host.starts_with('/')
    }
}

/// Also returns whether the server already belongs to a cluster.
pub async fn settings_of_server(dsn: Option<&str>) -> Result<(Value, bool)> {
    let server = Server::from_dsn(dsn)?;
    let found = survey(&server).await?;
    let mut settings = settings_tree(&server, &found)?;
    let variables = pgherd_node_config::merged_variables(variables())?;
    if ["consul", "kubernetes", "zookeeper"]
        .iter()
        .any(|it| variables.contains_key(*it))
    {
        settings.shift_remove("etcd3");
    }
    merge(&mut settings, &variables);
    Ok((Value::Object(settings), has_cluster(&found)))
}

pub async fn survey(server: &Server) -> Result<Found> {
    let address = if server.host.is_empty() {
        "the local socket"
    } else {
        server.host.as_str()
    };
    let failed = |e| {
        format!(
            "could not read the configuration of PostgreSQL at {address}, port {}: {e}",
            server.port
        )
    };
    let connection = server.connect().await.map_err(failed)?;
    let found = connection.command(SETTINGS_QUERY).await.map_err(failed)?;
    let pair = |row: Vec<Option<String>>| {
        let mut row = row.into_iter();
        Some((row.next()??, row.next()??))
    };
    Ok(found.rows.into_iter().filter_map(pair).collect())
}

/// True if other members already determine the passwords.
pub fn has_cluster(found: &Found) -> bool {
    found.contains_key("managed") || found.contains_key("standby")
}

/// Returns name-value pairs. Requires superuser privileges.
const SETTINGS_QUERY: &str = "\
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
    SELECT name, pg_catalog.current_setting(name) FROM pg_catalog.pg_settings WHERE current_setting(name) <> '' \
    UNION ALL SELECT 'bin_dir', setting FROM pg_catalog.pg_config WHERE name = 'BINDIR' \
    UNION ALL SELECT 'hba', pg_catalog.pg_read_file(pg_catalog.current_setting('hba_file')) \
    UNION ALL SELECT 'ident', pg_catalog.pg_read_file(pg_catalog.current_setting('ident_file'), 0, 1000000, true) \
    UNION ALL (SELECT DISTINCT ON (1) 'file ' || lower(name), setting FROM pg_catalog.pg_file_settings \
        WHERE sourcefile NOT LIKE '%/postgresql.auto.conf' ORDER BY 1, seqno DESC) \
    UNION ALL SELECT 'sockets', 'own' FROM pg_catalog.pg_settings \
        WHERE name = 'unix_socket_directories' AND source <> 'default' \
    UNION ALL SELECT 'without_password', 'yes' FROM pg_catalog.pg_authid \
        WHERE rolname = current_user AND rolpassword IS NULL \
    UNION ALL SELECT 'standby', 'yes' WHERE pg_catalog.pg_is_in_recovery() \
    UNION ALL SELECT 'managed', 'yes' \
        WHERE (pg_catalog.pg_stat_file('patroni.dynamic.json', true)).size IS NOT NULL \
    UNION ALL SELECT 'replication_role', (SELECT rolname FROM pg_catalog.pg_roles \
        WHERE rolreplication AND rolcanlogin \
        ORDER BY rolname NOT LIKE '%replicator%', rolsuper, rolname LIMIT 1) \
    UNION ALL SELECT 'role ' || rolname, 'yes' FROM pg_catalog.pg_roles";

pub fn settings_tree(server: &Server, found: &Found) -> Result<Map<String, Value>> {
    let (host, port) = (host_name(), server.port);
    let text = |name: &str| found.get(name).cloned().unwrap_or_default();
    let (mut api_login, mut superuser) = (
        json!({"username": "admin"}),
        json!({"username": server.login.user}),
    );
    let replication_name = replication_role(found)?;
    let mut replication = json!({"username": replication_name});
    if !has_cluster(found) {
        api_login["password"] = passwords::generate()?.into();
        replication["password"] = passwords::generate()?.into();
        if found.contains_key("without_password") {
            superuser["password"] = passwords::generate()?.into();
        }
    }
    if let Some(password) = server.login.known_password(&server.host, port) {
        superuser["password"] = password.into();
    }
    let listen = found
        .get("listen_addresses")
        .map_or("localhost", String::as_str);
    let connect_address = HostPort {
        host: advertised_host(listen, &host).to_owned(),
        port,
    };
    let mut postgresql = json!({
        "listen": format!("{listen}:{port}"),
        "connect_address": connect_address.to_string(),
        "data_dir": text("data_directory"),
        "bin_dir": text("bin_dir"),
        "authentication": {
            "superuser": superuser,
            "replication": replication,
        },
        "pg_hba": pg_hba(&text("hba"), replication_name, &text("password_encryption")),
        "use_unix_socket": server.is_socket(),
    });
    if let Some(directory) = config_dir(found) {
        postgresql["config_dir"] = directory.display().to_string().into();
    }
    if found.contains_key("sockets") {
        postgresql["parameters"] =
            json!({"unix_socket_directories": text("unix_socket_directories")});
    }
    let shared = parameters(found);
    // Debian names a cluster `15/main`, and spells that `15-main` where a slash is not allowed.
    let scope = found
        .get("cluster_name")
        .map_or_else(|| "main".to_owned(), |name| name.replace('/', "-"));
    let tree = json!({
        "scope": scope,
        "name": host,
        "restapi": {
            "listen": "*:8008",
            "connect_address": format!("{host}:8008"),
            "authentication": api_login,
        },
        "etcd3": {"hosts": [format!("{host}:2379")]},
        "bootstrap": {"dcs": {"postgresql": {"use_pg_rewind": true, "parameters": shared}}},
        "postgresql": postgresql,
    });
    match tree {
        Value::Object(tree) => Ok(tree),
        _ => Ok(Map::new()),
    }
}

/// The parameters for the dynamic configuration. They include those of files outside the data
/// directory, which a clone does not get.
pub fn parameters(found: &Found) -> Map<String, Value> {
    let in_files = found
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix("file ")?, value)));
    let is_shared = |name: &str| {
        config_dir(found).is_some()
            && !has_cluster(found)
            && !NOT_SHARED.split(' ').any(|it| name.starts_with(it))
    };
    let running = SHARED
        .into_iter()
        .filter_map(|name| Some((name, found.get(name)?)));
    let all = in_files.filter(|(name, _)| is_shared(name)).chain(running);
    let mut parameters: Map<_, _> = all
        .map(|(name, value)| (name.to_owned(), json!(value)))
        .collect();
    // pg_rewind requires one of the two.
    if found.get("data_checksums").is_some_and(|it| it == "off") {
        parameters.insert("wal_log_hints".to_owned(), "on".into());
    }
    parameters
}

/// `None` if `postgresql.conf` is in the data directory.
pub fn config_dir(found: &Found) -> Option<&Path> {
    let data_dir = Path::new(found.get("data_directory")?);
    Path::new(found.get("config_file")?)
        .parent()
        .filter(|it| *it != data_dir)
}

/// An existing cluster keeps its role. Otherwise the role is new, so that no password changes.
pub fn replication_role(found: &Found) -> Result<&str, &'static str> {
    if let Some(role) = found.get("replication_role").filter(|_| has_cluster(found)) {
        return Ok(role);
    }
    let names = ["replicator", "pgherd_replicator", "pgherd_replicator_2"];
    let is_free = |name: &&str| !found.contains_key(&format!("role {name}"));
    names
        .into_iter()
        .find(is_free)
        .ok_or("could not choose a name for the replication role: all candidate names are in use")
}

/// An address on which the server listens, if possible one that other hosts can reach. `listen` is
/// never extended, because that would expose the server to the network.
fn advertised_host<'a>(listen: &'a str, host_name: &'a str) -> &'a str {
    let mut hosts = listen.split(',').map(str::trim);
    if hosts.clone().any(is_wildcard) {
        return host_name;
    }
    let reachable = hosts.clone().find(|host| !is_loopback(host));
    reachable.or_else(|| hosts.next()).unwrap_or(listen)
}

/// Returns the existing `pg_hba.conf` entries plus one for replication.
fn pg_hba(file: &str, replication: &str, encryption: &str) -> Vec<String> {
    let lines = rules(file);
    let method = if encryption == "md5" {
        "md5"
    } else {
        "scram-sha-256"
    };
    let replication_line = format!("host replication {replication} all {method}");
    lines.chain([replication_line]).collect()
}

/// The lines of `pg_hba.conf` or `pg_ident.conf`, without comments.
pub fn rules(file: &str) -> impl Iterator<Item = String> {
    file.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(str::to_owned)
}
