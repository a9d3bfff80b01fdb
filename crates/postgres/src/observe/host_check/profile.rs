//! The parameters and certificate names that members compare, and the files that packages change.

use crate::server::session::{STATEMENT_TIMEOUT, Session};
use crate::settings::options::PostgresOptions;
use crate::settings::results;
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use std::collections::BTreeMap;
use std::path::PathBuf;

const NAMES_MAX: usize = 50;
const VALUE_CHARS_MAX: usize = 200;
const CERTIFICATE: &str =
    "SELECT current_setting('ssl_cert_file') WHERE current_setting('ssl')::bool";
const REJECTED: &str = "SELECT DISTINCT lower(name) FROM pg_file_settings WHERE error IS NOT NULL";
const DIRECTORIES: &str = "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR' \
    UNION SELECT setting || '/tsearch_data' FROM pg_config WHERE name = 'SHAREDIR' \
    UNION SELECT unnest(string_to_array(current_setting('dynamic_library_path'), ':')) ORDER BY 1";
const OTHER_PATHS: [&str; 4] = [
    "/etc/ld.so.cache",
    "/usr/lib/locale",
    "/usr/lib/locale/locale-archive",
    "postgresql.auto.conf",
];

#[derive(Debug, Default)]
pub(super) struct Profile {
    loaded_at: Vec<String>,
    pub parameters: BTreeMap<String, String>,
    /// The parameters that change results, and whose configured value the server has not applied.
    pub rejected: Vec<String>,
    pub certificate_names: BTreeMap<String, bool>,
    /// A change of one of these repeats the check.
    pub watched: Vec<PathBuf>,
}

impl Profile {
    /// Reads once per reload, because PostgreSQL logs each missing `include_if_exists` file every time.
    pub async fn update(
        &mut self,
        session: &Session,
        options: &PostgresOptions,
    ) -> Result<(), SqlError> {
        let loaded_at = session.column("SELECT pg_conf_load_time()").await?;
        if loaded_at == self.loaded_at {
            return Ok(());
        }
        self.parameters = parameters(session).await?;
        self.rejected = session.column(REJECTED).await?;
        (self.rejected).retain(|it| results::PARAMETERS.contains(&it.as_str()));
        let directories = session.column(DIRECTORIES).await?;
        let paths = directories.iter().map(String::as_str).chain(OTHER_PATHS);
        self.watched = paths.map(|it| options.data_dir.join(it)).collect();
        let file = session
            .column(CERTIFICATE)
            .await?
            .pop()
            .map(|it| options.data_dir.join(it));
        let names = spawn_blocking(move || pgherd_tls::host_names_in(&file?)).await;
        let names = names
            .unwrap_or_default()
            .into_iter()
            .flatten()
            .filter(|it| !["localhost", "127.0.0.1", "::1"].contains(&it.as_str()));
        self.certificate_names = names
            .take(NAMES_MAX)
            .map(|name| (name.clone(), !is_own(&name, options)))
            .collect();
        self.loaded_at = loaded_at;
        Ok(())
    }
}

/// The parameters that affect applications and do not have their default value.
pub(super) async fn parameters(session: &Session) -> Result<BTreeMap<String, String>, SqlError> {
    let query = include_str!("parameters.sql").replace("$1", &results::PARAMETERS.join(","));
    let rows = session.rows(&query, STATEMENT_TIMEOUT).await?;
    let values = rows.iter().filter_map(|it| it.get(0).zip(it.get(1)));
    let shortened = |value: &str| value.chars().take(VALUE_CHARS_MAX).collect();
    Ok(values
        .map(|(name, value)| (name.to_owned(), shortened(value)))
        .collect())
}

fn is_own(name: &str, options: &PostgresOptions) -> bool {
    let system = rustix::system::uname();
    let (host, member) = (
        system.nodename().to_string_lossy(),
        options.name.to_string(),
    );
    let short_names = [
        host.split('.').next().unwrap_or_default(),
        &member,
        &options.connect_host,
    ];
    let mut own = options
        .listen_hosts
        .split(',')
        .chain(short_names)
        .map(|it| it.trim().to_ascii_lowercase());
    own.any(|own| name == own || name.starts_with(&format!("{own}.")))
}
