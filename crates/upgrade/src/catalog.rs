//! What an upgrade needs to know about the running server, and the obstacles that queries reveal.

use pgherd_postgres::process::error::{Outcome, Tried};
use pgherd_postgres::server::Postgres;
use pgherd_postgres::server::session::{Session, own_address};
use pgherd_postgres::settings::libraries::library_names;
use pgherd_sql_client::error::SqlError;
use pgherd_types::err;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// `parameters` has those that the control file records, so that `pg_upgrade` changes none of them,
/// and those that keep the WAL of the old primary.
const SERVER: &str = "SELECT pg_catalog.json_build_object(
    'install_user', (SELECT rolname FROM pg_catalog.pg_roles WHERE oid = 10 AND rolcanlogin),
    'template', (SELECT pg_catalog.to_jsonb(d) || pg_catalog.jsonb_build_object('encoding', pg_catalog.pg_encoding_to_char(encoding))
        FROM pg_catalog.pg_database d WHERE datname = 'template0'),
    'closed_databases', ARRAY(SELECT datname FROM pg_catalog.pg_database
        WHERE (datallowconn AND datconnlimit <> -2) = (datname = 'template0')),
    'prepared_transactions', (SELECT pg_catalog.count(*) FROM pg_catalog.pg_prepared_xacts),
    'subscriptions', ARRAY(SELECT subname FROM pg_catalog.pg_subscription),
    'slots', ARRAY(SELECT pg_catalog.to_json(s) FROM pg_catalog.pg_replication_slots s WHERE NOT temporary),
    'origins', ARRAY(SELECT roname FROM pg_catalog.pg_replication_origin WHERE roname !~ '^pg_[0-9]'),
    'archiver_fails', (SELECT COALESCE(last_failed_time > COALESCE(last_archived_time, '-infinity'), false)
        FROM pg_catalog.pg_stat_archiver),
    'parameters', (SELECT pg_catalog.json_object_agg(name, setting) FROM pg_catalog.pg_settings WHERE name IN (
        'wal_level', 'wal_log_hints', 'track_commit_timestamp', 'max_connections', 'max_worker_processes',
        'max_wal_senders', 'max_prepared_transactions', 'max_locks_per_transaction', 'max_replication_slots',
        'archive_mode', 'wal_keep_size', 'shared_preload_libraries')),
    'role_libraries', ARRAY(SELECT pg_catalog.substr(entry, 27)
        FROM pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) entry
        WHERE pg_catalog.starts_with(entry, 'session_preload_libraries=')),
    'others', (SELECT pg_catalog.json_object_agg(name, setting) FROM pg_catalog.pg_settings WHERE name IN (
        'data_checksums', 'wal_segment_size', 'restore_command', 'recovery_min_apply_delay',
        'session_preload_libraries', 'archive_command', 'archive_library', 'max_active_replication_origins',
        'output_plugin_libraries')))";

pub(super) const DATABASES: &str = "SELECT pg_catalog.to_json(ARRAY(SELECT datname
    FROM pg_catalog.pg_database WHERE datallowconn AND datconnlimit <> -2))";

/// The names of the locale columns depend on the version. The collation with OID 100 stands for the
/// database's own. Before version 15, no version of that is recorded.
const DATABASE: &str = "WITH db AS (
    SELECT pg_catalog.to_jsonb(d) AS j FROM pg_catalog.pg_database d WHERE datname = pg_catalog.current_database()
), collations AS (
    SELECT oid, collprovider::text AS provider, collversion AS version,
        COALESCE(j->>'colllocale', j->>'colliculocale', j->>'collcollate') AS locale
    FROM (SELECT c.*, pg_catalog.to_jsonb(c) AS j FROM pg_catalog.pg_collation c WHERE oid <> 100) c
    UNION ALL
    SELECT 100::oid, j->>'datlocprovider', j->>'datcollversion',
        COALESCE(j->>'datlocale', j->>'daticulocale', j->>'datcollate') FROM db
), indexes AS (
    SELECT pg_catalog.current_database() || '.' || indexrelid::pg_catalog.regclass AS name, indcollation, indclass
    FROM pg_catalog.pg_index WHERE indexrelid >= 16384 AND pg_catalog.pg_relation_filenode(indexrelid) IS NOT NULL
) SELECT pg_catalog.json_build_object(
    'collations', ARRAY(SELECT pg_catalog.json_build_object('provider', provider, 'locale', locale,
            'version', version, 'indexes', pg_catalog.array_agg(DISTINCT name))
        FROM collations c JOIN indexes ON c.oid = ANY (indcollation) WHERE version IS NOT NULL
        GROUP BY provider, locale, version),
    'text_search_indexes', ARRAY(SELECT DISTINCT name FROM db, indexes JOIN pg_catalog.pg_opclass o ON o.oid = ANY (indclass)
        WHERE opcname ~ 'tsvector_ops|trgm_ops' AND j->>'datlocprovider' <> 'c'),
    'nullable_children', ARRAY(SELECT DISTINCT pg_catalog.current_database() || '.' || inhrelid::pg_catalog.regclass || '.' || c.attname
        FROM pg_catalog.pg_inherits JOIN pg_catalog.pg_attribute p ON p.attrelid = inhparent
        JOIN pg_catalog.pg_attribute c ON c.attrelid = inhrelid AND c.attname = p.attname
        WHERE p.attnum > 0 AND p.attnotnull AND NOT c.attnotnull),
    'catalog_functions', ARRAY(SELECT DISTINCT pg_catalog.current_database() || '.pg_catalog.' || proname
        FROM pg_catalog.pg_proc p WHERE pronamespace = 11 AND oid >= 16384 AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend
            WHERE classid = p.tableoid AND objid = p.oid AND deptype IN ('e', 'i'))),
    'unready_subscriptions', ARRAY(SELECT subname FROM pg_catalog.pg_subscription s
        WHERE s.oid IN (SELECT srsubid FROM pg_catalog.pg_subscription_rel WHERE srsubstate NOT IN ('i', 'r'))
            OR 'pg_' || s.oid NOT IN (SELECT roname FROM pg_catalog.pg_replication_origin)
                AND subdbid = (SELECT (j->>'oid')::oid FROM db)),
    'libraries', ARRAY(SELECT DISTINCT probin FROM pg_catalog.pg_proc
        WHERE prolang = 13 AND probin IS NOT NULL AND oid >= 16384),
    'bytes', (SELECT pg_catalog.sum(pg_catalog.pg_total_relation_size(oid))::bigint FROM pg_catalog.pg_class
        WHERE relkind = 'r' AND oid < 16384 AND NOT relisshared AND relname <> 'pg_largeobject'))";

#[derive(Deserialize, Debug)]
struct Database {
    libraries: Vec<String>,
    bytes: u64,
    collations: Vec<Collation>,
    text_search_indexes: Vec<String>,
    nullable_children: Vec<String>,
    catalog_functions: Vec<String>,
    unready_subscriptions: Vec<String>,
}

/// A locale, and the indexes that were built with this version of it.
#[derive(Deserialize, Debug)]
pub(super) struct Collation {
    /// As in `pg_collation.collprovider`.
    pub provider: String,
    pub locale: String,
    pub version: String,
    pub indexes: Vec<String>,
}

impl Collation {
    pub fn provider_name(&self) -> &'static str {
        match self.provider.as_str() {
            "i" => "icu",
            "b" => "builtin",
            _ => "libc",
        }
    }
}

#[derive(Deserialize, Debug)]
pub(super) struct Catalog {
    /// `None` if that role cannot log in.
    pub install_user: Option<String>,
    pub template: Template,
    pub closed_databases: Vec<String>,
    pub prepared_transactions: u64,
    pub subscriptions: Vec<String>,
    pub slots: Vec<Slot>,
    /// Replication origins other than those of subscriptions.
    pub origins: Vec<String>,
    pub archiver_fails: bool,
    pub parameters: BTreeMap<String, String>,
    role_libraries: Vec<String>,
    others: BTreeMap<String, String>,
    /// Those that C functions, logical slots, sessions and the archiver need.
    #[serde(skip)]
    pub libraries: BTreeSet<String>,
    /// The size of the system catalogs of all databases.
    #[serde(skip)]
    pub bytes: u64,
    #[serde(skip)]
    pub collations: Vec<Collation>,
    /// In databases whose collation provider is not libc.
    #[serde(skip)]
    pub text_search_indexes: Vec<String>,
    /// Inherited columns without the `NOT NULL` of their parent. A restored dump has none, so the
    /// rehearsal cannot find them.
    #[serde(skip)]
    pub nullable_children: Vec<String>,
    /// Functions that a user has created in `pg_catalog`, outside any extension.
    #[serde(skip)]
    pub catalog_functions: Vec<String>,
    /// Subscriptions that are synchronizing a table, or have no replication origin.
    #[serde(skip)]
    pub unready_subscriptions: Vec<String>,
}

/// The database `template0`.
#[derive(Deserialize, Debug)]
pub(super) struct Template {
    encoding: String,
    datcollate: String,
    datctype: String,
    datlocprovider: Option<String>,
    #[serde(alias = "daticulocale")]
    datlocale: Option<String>,
}

#[derive(Deserialize, Debug)]
pub(super) struct Slot {
    #[serde(rename = "slot_name")]
    pub name: String,
    /// `None` for a physical slot.
    pub plugin: Option<String>,
    pub active: bool,
    /// PostgreSQL has copied the slot from the primary.
    #[serde(default)]
    pub synced: bool,
}

impl Catalog {
    pub async fn read(server: &Postgres) -> Outcome<Self> {
        let mut catalog: Self = query(server, &server.current().database, SERVER).await?;
        let databases: Vec<String> = query(server, &server.current().database, DATABASES).await?;
        for database in &databases {
            let found: Database = query(server, database, DATABASE).await?;
            catalog.libraries.extend(found.libraries);
            catalog.bytes += found.bytes;
            catalog
                .text_search_indexes
                .extend(found.text_search_indexes);
            catalog.nullable_children.extend(found.nullable_children);
            catalog.catalog_functions.extend(found.catalog_functions);
            catalog
                .unready_subscriptions
                .extend(found.unready_subscriptions);
            found
                .collations
                .into_iter()
                .for_each(|it| catalog.add_collation(it));
        }
        let lists = ["session_preload_libraries", "archive_library"].map(|it| catalog.setting(it));
        let preloaded = lists
            .into_iter()
            .chain(catalog.role_libraries.iter().map(String::as_str))
            .flat_map(library_names)
            .map(str::to_owned);
        let more: Vec<_> = preloaded
            .chain(catalog.slots.iter().filter_map(|it| it.plugin.clone()))
            .collect();
        catalog.libraries.extend(more);
        Ok(catalog)
    }

    fn add_collation(&mut self, new: Collation) {
        let is_same = |it: &&mut Collation| {
            (&it.provider, &it.locale, &it.version) == (&new.provider, &new.locale, &new.version)
        };
        match self.collations.iter_mut().find(is_same) {
            Some(known) => known.indexes.extend(new.indexes),
            None => self.collations.push(new),
        }
    }

    pub fn uses_archive(&self) -> bool {
        self.setting("archive_mode") != "off" || !self.setting("restore_command").is_empty()
    }

    pub fn setting(&self, name: &str) -> &str {
        self.parameters
            .get(name)
            .or(self.others.get(name))
            .map_or("", String::as_str)
    }

    /// The options with which `initdb` of this version creates a matching cluster.
    pub fn initdb_options(&self, version: u32) -> Vec<String> {
        let template = &self.template;
        let segment_mb = self
            .setting("wal_segment_size")
            .parse::<u64>()
            .map_or(16, |bytes| bytes >> 20);
        let mut options = vec![
            "--no-sync".to_owned(),
            "--auth=trust".to_owned(),
            "--locale=C".to_owned(),
            format!(
                "--username={}",
                self.install_user.as_deref().unwrap_or_default()
            ),
            format!("--encoding={}", template.encoding),
            format!("--lc-collate={}", template.datcollate),
            format!("--lc-ctype={}", template.datctype),
            format!("--wal-segsize={segment_mb}"),
        ];
        // Checksums are the default since version 18.
        match self.setting("data_checksums") == "on" {
            true => options.push("--data-checksums".to_owned()),
            false => options.extend((version >= 18).then(|| "--no-data-checksums".to_owned())),
        }
        let provider = match template.datlocprovider.as_deref() {
            Some("i") => Some("icu"),
            Some("b") => Some("builtin"),
            _ => None,
        };
        if let Some((provider, locale)) = provider.zip(template.datlocale.as_ref()) {
            options.extend([
                format!("--locale-provider={provider}"),
                format!("--{provider}-locale={locale}"),
            ]);
        }
        options
    }
}

pub(super) async fn connect(server: &Postgres, database: &str) -> Result<Session, SqlError> {
    Session::open_in(
        database,
        &server.current(),
        &own_address(server),
        STALL_TIMEOUT,
    )
    .await
}

/// The statement must return one JSON value.
pub(super) async fn query<T: serde::de::DeserializeOwned>(
    server: &Postgres,
    database: &str,
    statement: &str,
) -> Outcome<T> {
    let what = || format!("query the database {database}");
    let session = connect(server, database).await.tried(what)?;
    let rows = session
        .rows_unless_stalled(statement, STALL_TIMEOUT)
        .await
        .tried(what)?;
    let text = rows.first().and_then(|row| row.get(0));
    serde_json::from_str(text.ok_or_else(|| err!("a catalog query returned no row"))?).tried(what)
}
