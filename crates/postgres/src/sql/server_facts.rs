//! The catalog query of `observe/server_check.rs`. Its result contains password hashes, so the types
//! do not implement `Debug`.

use crate::server::session::{STATEMENT_TIMEOUT, Session, literal};
use pgherd_sql_client::error::SqlError;
use pgherd_types::err;
use serde::Deserialize;

/// `pg_stat_archiver` does not count a command that hangs, is missing or is killed, so the age of
/// the waiting files is checked too. `is_stuck` means that the last attempt has failed, or that none
/// has succeeded for a minute.
pub const ARCHIVE_BACKLOG: &str = "\
    SELECT ready.files, ready.age_s, \
        CASE WHEN has_failed THEN last_failed_wal END AS failed_file, \
        has_failed OR ready.age_s > 60 \
            AND (last_archived_time > now() - interval '1 minute') IS NOT TRUE AS is_stuck \
    FROM pg_catalog.pg_stat_archiver, \
        COALESCE(last_failed_time > COALESCE(last_archived_time, '-infinity'), false) AS has_failed, ( \
        SELECT count(*) AS files, extract(epoch FROM now() - min(modification))::bigint AS age_s \
        FROM pg_catalog.pg_ls_archive_statusdir() WHERE name LIKE '%.ready') AS ready \
    WHERE ready.files > 0 AND (current_setting('archive_mode') = 'always' \
        OR current_setting('archive_mode') = 'on' AND NOT pg_catalog.pg_is_in_recovery())";
/// A rule that has an error but also a type, such as `hostssl` without TLS, does not prevent a start.
const QUERY: &str = "WITH rules AS (SELECT * FROM pg_hba_file_rules)
SELECT json_build_object(
  'loaded_at', pg_conf_load_time()::text,
  'access_error', (SELECT concat_ws(': ', 'line ' || line_number, error) FROM rules WHERE type IS NULL LIMIT 1),
  'access_rules', ARRAY(SELECT json_build_object('databases', database, 'users', user_name,
      'address', COALESCE(address, ''), 'netmask', netmask, 'method', auth_method)
    FROM rules WHERE type <> 'local' AND auth_method <> 'reject' AND error IS NULL),
  'roles', ARRAY(SELECT json_build_object('name', rolname, 'has_expired', (rolvaliduntil < now()) IS TRUE,
      'expires_soon_at', CASE WHEN rolvaliduntil BETWEEN now() AND now() + interval '30 days'
        THEN to_char(rolvaliduntil AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS UTC') END,
      'md5', CASE WHEN rolpassword LIKE 'md5%' THEN rolpassword END,
      'scram', CASE WHEN part[1] = 'SCRAM-SHA-256' THEN json_build_object('iterations', part[2],
        'salt', encode(decode(part[3], 'base64'), 'hex'), 'stored_key', encode(decode(part[4], 'base64'), 'hex')) END)
    FROM pg_authid, regexp_split_to_array(rolpassword, '[$:]') AS part WHERE rolname IN ({roles})),
  'archiver_is_stuck', EXISTS (SELECT FROM ({backlog}) AS backlog WHERE is_stuck),
  'slots', ARRAY(SELECT slot_name FROM pg_replication_slots),
  'allowed_plugins', (SELECT current_setting('output_plugin_libraries', true) WHERE NOT EXISTS
    (SELECT FROM pg_db_role_setting WHERE setconfig::text LIKE '%output_plugin_libraries=%')),
  'checkpoint', (SELECT json_build_object('location', checkpoint_lsn,
      'checkpointer', (SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'),
      'timeout_s', extract(epoch FROM current_setting('checkpoint_timeout')::interval)::bigint,
      'next_xid', txid_snapshot_xmax(txid_current_snapshot())) FROM pg_control_checkpoint()),
  'tls', CASE WHEN current_setting('ssl')::bool THEN json_build_object(
      'cert_file', current_setting('ssl_cert_file'), 'ca_file', current_setting('ssl_ca_file'), 'crl_file', current_setting('ssl_crl_file')) END,
  'library_path', current_setting('dynamic_library_path'),
  'library_directory', (SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'))";

#[derive(Deserialize)]
pub(crate) struct ServerFacts {
    /// The time of the last reload.
    pub loaded_at: String,
    /// The first error in `pg_hba.conf`.
    pub access_error: Option<String>,
    /// The rules that admit TCP connections.
    pub access_rules: Vec<AccessRule>,
    pub roles: Vec<Role>,
    /// See [`ARCHIVE_BACKLOG`].
    pub archiver_is_stuck: bool,
    pub slots: Vec<String>,
    /// `None` if this release has no such list, or if the list depends on the role or database.
    pub allowed_plugins: Option<String>,
    pub checkpoint: Checkpoint,
    /// `None` if `ssl` is off.
    pub tls: Option<TlsFiles>,
    pub library_path: String,
    /// The value of `$libdir`.
    pub library_directory: String,
}

#[derive(Deserialize)]
pub(crate) struct Checkpoint {
    /// The LSN of the last completed checkpoint or restartpoint.
    pub location: String,
    pub checkpointer: Option<i32>,
    pub timeout_s: u64,
    /// Advances when a transaction with an ID ends.
    pub next_xid: u64,
}

/// Empty if unset.
#[derive(Deserialize)]
pub(crate) struct TlsFiles {
    pub cert_file: String,
    pub ca_file: String,
    pub crl_file: String,
}

#[derive(Deserialize)]
pub(crate) struct AccessRule {
    pub databases: Vec<String>,
    pub users: Vec<String>,
    pub address: String,
    pub netmask: Option<String>,
    pub method: String,
}

#[derive(Deserialize)]
pub(crate) struct Role {
    pub name: String,
    pub has_expired: bool,
    /// `VALID UNTIL`, if that is within the next 30 days.
    pub expires_soon_at: Option<String>,
    pub md5: Option<String>,
    pub scram: Option<Scram>,
}

/// The salt and the key are hexadecimal.
#[derive(Deserialize)]
pub(crate) struct Scram {
    pub iterations: String,
    pub salt: String,
    pub stored_key: String,
}

/// `None` if the session may not read these catalogs.
pub(crate) async fn read(
    session: &Session,
    roles: &[String],
) -> Result<Option<ServerFacts>, SqlError> {
    let rows = session.rows("SHOW is_superuser", STATEMENT_TIMEOUT).await?;
    if rows.first().and_then(|row| row.get(0)) != Some("on") {
        return Ok(None);
    }
    let roles: Vec<_> = roles.iter().map(|name| literal(name)).collect();
    let query = QUERY
        .replace("{backlog}", ARCHIVE_BACKLOG)
        .replace("{roles}", &roles.join(","));
    let rows = session.rows(&query, STATEMENT_TIMEOUT).await?;
    let text = rows.first().and_then(|row| row.get(0)).unwrap_or_default();
    // The parser's error could quote a hash.
    serde_json::from_str(text)
        .map_err(|_| SqlError::Unreachable(err!("could not parse the result of a query")))
}
