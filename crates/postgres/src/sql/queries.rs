//! Every statement except those that create roles (`operations/roles.rs`) and those about slots
//! (`slot_queries.rs`).

use crate::server::Postgres;
use crate::server::session::{STATEMENT_TIMEOUT, Session, literal, own_address};
use crate::settings::access_file::AccessFile;
use crate::sql::{pending_restart, recovery_parameters};
use pgherd_sql_client::error::SqlError;
use pgherd_types::err;
use std::collections::BTreeMap;
use std::path::Path;
use tokio_postgres::SimpleQueryRow;

/// Everything that an observation of a running server needs. `{written}` is the position up to
/// which the WAL receiver has written. `{settings}` has the parameters that are pending a restart.
/// `{reply_time}` is the time of a standby's last reply by its own clock.
///
/// PostgreSQL evaluates the columns in their order, and the order matters:
/// - The timeline of a standby comes after its position, so it is never older than the position.
/// - The flushed position comes after `synchronous_standby_names` and the standbys, so it includes
///   every commit that was acknowledged before.
const MONITORING_QUERY: &str = "
SELECT pg_is_in_recovery() AS in_recovery,
  CASE WHEN pg_is_in_recovery() THEN GREATEST(pg_last_wal_receive_lsn(), {written}) END AS received,
  CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() END AS replayed,
  CASE WHEN NOT pg_is_in_recovery() THEN ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int
    ELSE (SELECT CASE WHEN latest_end_lsn IS NOT NULL THEN received_tli END FROM pg_stat_get_wal_receiver()) END AS timeline,
  CASE WHEN pg_is_in_recovery() THEN pg_last_xact_replay_timestamp() END AS replayed_timestamp,
  CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END AS replay_paused,
  current_setting('recovery_min_apply_delay') <> '0' AS delays_replay,
  COALESCE(r.status = 'streaming', false) AS streaming,
  r.latest_end_lsn AS latest_end,
  r.pid AS receiver,
  current_setting('restore_command') <> '' AS restore_command,
  CASE WHEN pg_is_in_recovery() THEN current_setting('primary_conninfo') END AS conninfo,
  CASE WHEN pg_is_in_recovery() THEN {recovery_parameters} END AS recovery_parameters,
  pg_postmaster_start_time() AS start_time,
  pg_backend_pid() AS backend,
  current_setting('server_version_num') AS version,
{settings},
  {slots} AS slots,
  (SELECT json_agg(w) FROM (SELECT pid, backend_type, wait_event FROM pg_stat_get_activity(NULL) WHERE wait_event_type = 'IO'
     AND wait_event ~* '^(WAL|DataFile|ControlFile|SLRU).*(Write|Sync|Flush|Extend)' ORDER BY pid LIMIT 20) AS w) AS writes,
  a.connections,
  current_setting('max_connections') AS max_connections,
  current_setting('superuser_reserved_connections')::int
    + COALESCE(current_setting('reserved_connections', true)::int, 0) AS reserved_connections,
  current_setting('synchronous_standby_names') AS sync_names,
  current_setting('synchronous_commit') AS sync_commit,
  CASE WHEN current_setting('synchronous_standby_names') <> '' THEN
    (SELECT json_agg(json_build_object('pid', w.pid, 'since', w.query_start::text)) FROM
      (SELECT pid, query_start FROM pg_stat_activity WHERE wait_event = 'SyncRep' ORDER BY query_start LIMIT 100) AS w)
    END AS sync_waiting,
  a.waits_for_standby AND current_setting('synchronous_standby_names') = '' AS waits_without_names,
  a.awaits_disk, a.checkpointer,
  (SELECT json_agg(json_build_object('usename', usename, 'application_name', application_name, 'client_addr', client_addr,
     'state', state, 'sync_state', sync_state, 'sync_priority', sync_priority, 'pid', pid, 'sent', sent_lsn,
     'written', write_lsn, 'flushed', flush_lsn, 'replayed', replay_lsn, 'replied', {reply_time},
     'flush_lag_ms', round(extract(epoch FROM flush_lag) * 1000),
     'replay_lag_ms', round(extract(epoch FROM replay_lag) * 1000))) FROM pg_stat_replication
     WHERE pid <> pg_backend_pid()) AS walsenders,
  CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() END AS flushed
FROM pg_stat_get_wal_receiver() AS r,
  (SELECT bool_or(wait_event = 'SyncRep') AS waits_for_standby,
     count(*) FILTER (WHERE backend_type = 'client backend') AS connections,
     bool_or(backend_type = 'client backend' AND wait_event ~* '^WAL(Write|Sync)') AS awaits_disk,
     max(pid || ' ' || COALESCE(wait_event, '')) FILTER (WHERE backend_type = 'checkpointer') AS checkpointer
   FROM pg_stat_get_activity(NULL)) AS a";

/// The column with the position up to which the WAL receiver has written.
fn written_column(major_version: u32) -> &'static str {
    if major_version >= 13 {
        "r.written_lsn"
    } else {
        "r.received_lsn"
    }
}

/// The column with the time of a standby's last reply.
fn reply_column(major_version: u32) -> &'static str {
    if major_version >= 12 {
        "reply_time::text"
    } else {
        "NULL"
    }
}

/// Runs the monitoring query and returns its row.
pub(crate) async fn monitoring_row(
    session: &Session,
    major_version: u32,
    controlled: &BTreeMap<String, String>,
) -> Result<SimpleQueryRow, SqlError> {
    let text = MONITORING_QUERY.replace("{written}", written_column(major_version));
    let text = text.replace("{reply_time}", reply_column(major_version));
    let text = text.replace("{slots}", &crate::sql::slot_queries::column(major_version));
    let text = text.replace("{recovery_parameters}", &recovery_parameters::column());
    let text = text.replace("{settings}", pending_restart::column(controlled).trim_end());
    let rows = session.rows(&text, STATEMENT_TIMEOUT).await?;
    rows.into_iter()
        .next()
        .ok_or_else(|| SqlError::Unreachable(err!("the monitoring query returned no row")))
}

/// A session for short statements on this node's server. If the server refuses a new connection,
/// the monitoring connection is shared.
pub async fn open(server: &Postgres) -> Result<Session, SqlError> {
    match open_new(server).await {
        Err(refused) if refused.is_refusal() => server.monitoring.session().ok_or(refused),
        opened => opened,
    }
}

/// The monitoring connection, if it responds. It is meant for read-only statements that clients
/// wait for: a new backend has to authenticate and load its caches first.
pub(crate) async fn monitoring_session(server: &Postgres) -> Option<Session> {
    let session = server.monitoring.session()?;
    session.rows("", STATEMENT_TIMEOUT).await.ok()?;
    Some(session)
}

/// The monitoring connection if it responds, and otherwise a new session.
pub(crate) async fn reuse_or_open(server: &Postgres) -> Result<Session, SqlError> {
    match monitoring_session(server).await {
        Some(session) => Ok(session),
        None => open(server).await,
    }
}

/// Whether the server rejects or blocks every session, as a warm standby does.
pub(crate) async fn accepts_no_sessions(server: &Postgres) -> bool {
    if server.findings.catalog_lock.get().is_some() {
        return true;
    }
    server.monitoring.session().is_none()
        && open_new(server)
            .await
            .is_err_and(|e| e.is_cannot_connect_now())
}

/// A new session for short statements on this node's server.
pub(crate) async fn open_new(server: &Postgres) -> Result<Session, SqlError> {
    Session::open(&server.current(), &own_address(server), STATEMENT_TIMEOUT).await
}

pub(crate) async fn switch_wal(server: &Postgres) -> Result<(), SqlError> {
    let session = open(server).await?;
    first_text(&session, "SELECT pg_catalog.pg_switch_wal()")
        .await
        .map(drop)
}

pub(crate) async fn resume_replay(server: &Postgres) -> Result<(), SqlError> {
    let session = open(server).await?;
    first_text(&session, "SELECT pg_wal_replay_resume()")
        .await
        .map(drop)
}

pub(crate) async fn in_recovery(session: &Session) -> Result<bool, SqlError> {
    is_true(session, "SELECT pg_is_in_recovery()").await
}

/// The current value of `primary_conninfo`.
pub(crate) async fn conninfo(session: &Session) -> Result<String, SqlError> {
    Ok(
        first_text(session, "SELECT current_setting('primary_conninfo')")
            .await?
            .unwrap_or_default(),
    )
}

/// The process that replays WAL, as `pg_stat_activity` shows it.
pub(crate) struct StartupProcess {
    pub application_name: String,
    /// Its wait event.
    pub waits_for: Option<String>,
}

pub(crate) async fn startup_process(session: &Session) -> Result<StartupProcess, SqlError> {
    let text =
        "SELECT application_name, wait_event FROM pg_stat_activity WHERE backend_type = 'startup'";
    let rows = session.rows(text, STATEMENT_TIMEOUT).await?;
    let column = |n| Some(rows.first()?.get(n)?.to_owned());
    Ok(StartupProcess {
        application_name: column(0).unwrap_or_default(),
        waits_for: column(1),
    })
}

/// The value of `synchronous_standby_names`, and the file that sets it.
pub(crate) async fn standby_names(session: &Session) -> Result<(String, String), SqlError> {
    let text = "SELECT setting, COALESCE(sourcefile, '') FROM pg_settings WHERE name = 'synchronous_standby_names'";
    let rows = session.rows(text, STATEMENT_TIMEOUT).await?;
    let column = |n| {
        rows.first()
            .and_then(|r| r.get(n))
            .unwrap_or_default()
            .to_owned()
    };
    Ok((column(0), column(1)))
}

/// Removes `synchronous_standby_names` from `postgresql.auto.conf`.
pub(crate) async fn reset_standby_names(session: &Session) -> Result<(), SqlError> {
    session
        .rows(
            "ALTER SYSTEM RESET synchronous_standby_names",
            STATEMENT_TIMEOUT,
        )
        .await
        .map(drop)
}

/// The current values of the parameters that only a restart can change, and of others that can
/// prevent startup.
pub(crate) async fn settings_of_the_start(
    session: &Session,
) -> Result<BTreeMap<String, String>, SqlError> {
    // The parameters of extensions may contain secrets, and do not prevent a start.
    let text =
        "SELECT name, setting FROM pg_settings WHERE strpos(name, '.') = 0 AND (context = 'postmaster' OR name IN
        ('ssl', 'ssl_ca_file', 'ssl_cert_file', 'ssl_crl_dir', 'ssl_crl_file', 'ssl_dh_params_file', 'ssl_key_file'))";
    let rows = session.rows(text, STATEMENT_TIMEOUT).await?;
    Ok(rows
        .iter()
        .filter_map(|row| Some((row.get(0)?.to_owned(), row.get(1)?.to_owned())))
        .collect())
}

/// A connection through which a server sends WAL.
pub(crate) struct WalConnection {
    /// The pid of the walsender.
    pub pid: i32,
    /// Its `application_name`.
    pub name: String,
    /// The receiver replays the WAL, so it may be the next primary.
    pub is_standby: bool,
}

/// The connections through which this server sends WAL. Other receivers than standbys do not replay
/// it. A logical subscriber reports a replay position, too, but it does not have the data of this
/// server.
pub(crate) async fn wal_connections(session: &Session) -> Result<Vec<WalConnection>, SqlError> {
    let text = "SELECT r.pid, r.application_name, r.replay_lsn IS NOT NULL AND s.slot_type IS DISTINCT FROM 'logical'
        FROM pg_stat_replication r LEFT JOIN pg_replication_slots s ON s.active_pid = r.pid";
    let rows = session.rows(text, STATEMENT_TIMEOUT).await?;
    let connection = |row: &SimpleQueryRow| {
        let (pid, name) = (
            row.get(0)?.parse().ok()?,
            row.get(1).unwrap_or_default().to_owned(),
        );
        Some(WalConnection {
            pid,
            name,
            is_standby: row.get(2) == Some("t"),
        })
    };
    Ok(rows.iter().filter_map(connection).collect())
}

/// The wait event of the checkpointer.
pub(crate) async fn checkpointer_waits_for(session: &Session) -> Result<Option<String>, SqlError> {
    first_text(
        session,
        "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'checkpointer'",
    )
    .await
}

/// The pid of the checkpointer.
pub(crate) async fn checkpointer_pid(session: &Session) -> Result<Option<i32>, SqlError> {
    let text = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let pid = first_text(session, text).await?;
    Ok(pid.and_then(|pid| pid.parse().ok()))
}

/// Does a commit wait for standbys?
pub(crate) async fn commits_wait(session: &Session) -> Result<bool, SqlError> {
    let text = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')";
    is_true(session, text).await
}

/// Writes and flushes a commit record that waits for no standby, and returns the WAL position after
/// it.
///
/// The transaction locks one row. Without any change PostgreSQL would flush the commit only after
/// `wal_writer_delay`. Other sessions do not wait for this lock, and logical decoding ignores it.
pub(crate) async fn force_wal(session: &Session) -> Result<Option<String>, SqlError> {
    let text = "BEGIN READ WRITE; SET LOCAL synchronous_commit = local; \
        SELECT FROM pg_catalog.pg_tablespace WHERE spcname = 'pg_default' FOR KEY SHARE; \
        COMMIT; SELECT pg_current_wal_insert_lsn()";
    let rows = session.rows(text, STATEMENT_TIMEOUT).await;
    if rows.as_ref().is_err_and(SqlError::is_refusal) {
        // Other queries may share the connection.
        session.rows("ROLLBACK", STATEMENT_TIMEOUT).await?;
    }
    let rows = rows?;
    Ok(rows.last().and_then(|r| r.get(0)).map(str::to_owned))
}

/// Has every streaming standby flushed the WAL up to this position?
pub(crate) async fn standbys_have(session: &Session, position: &str) -> Result<bool, SqlError> {
    let position = literal(position);
    let text = format!(
        "SELECT pg_current_wal_flush_lsn() >= {position} AND NOT EXISTS
          (SELECT FROM pg_stat_replication WHERE state = 'streaming' AND flush_lsn < {position})"
    );
    is_true(session, &text).await
}

/// The time at which the server process of this connection last read the configuration files.
pub(crate) async fn config_load_time(session: &Session) -> Result<String, SqlError> {
    first_text(session, "SELECT pg_conf_load_time()")
        .await
        .map(Option::unwrap_or_default)
}

/// The errors in an authentication file that was just written: file and line, and the message. The
/// error may be in an included file. Returns nothing if the server uses another file, or if its
/// version cannot report errors.
pub(crate) async fn config_errors(
    session: &Session,
    file: AccessFile,
    path: &Path,
) -> Result<Vec<(String, String)>, SqlError> {
    let (view, since) = file.view();
    let version_num = first_text(session, "SELECT current_setting('server_version_num')").await?;
    let version = version_num
        .and_then(|version| version.parse::<u32>().ok())
        .unwrap_or_default();
    if version < since {
        return Ok(Vec::new());
    }
    let used = first_text(
        session,
        &format!("SELECT current_setting('{}')", file.parameter()),
    )
    .await?;
    if used.is_none_or(|used| Path::new(&used) != path) {
        return Ok(Vec::new());
    }
    pairs(session, &errors_in(view, version, path)).await
}

/// From this version on an authentication file can include others, and the view has the name of the
/// file with the error.
const INCLUDES_SINCE: u32 = 160_000;

fn errors_in(view: &str, version: u32, path: &Path) -> String {
    let name = if version >= INCLUDES_SINCE {
        "file_name".to_owned()
    } else {
        literal(&path.display().to_string())
    };
    format!(
        "SELECT {name} || ' line ' || line_number, error FROM {view} WHERE error IS NOT NULL ORDER BY line_number"
    )
}

/// The lines of the configuration files that the server rejects, each with its error. Parameters
/// that are pending a restart, or may name an object of another database, are not included.
pub(crate) async fn refused_settings(session: &Session) -> Result<Vec<(String, String)>, SqlError> {
    let text = "SELECT DISTINCT COALESCE('parameter ' || f.name, 'line ' || f.sourceline) || ' in ' || f.sourcefile, f.error
        FROM pg_file_settings f WHERE f.error IS NOT NULL AND f.sourcefile IS NOT NULL
        AND lower(COALESCE(f.name, '')) NOT IN ('default_text_search_config', 'default_table_access_method')
        AND NOT EXISTS (SELECT FROM pg_settings s WHERE lower(s.name) = lower(f.name) AND s.context IN ('postmaster', 'internal'))";
    pairs(session, text).await
}

/// The value of `session_preload_libraries` in the configuration files.
pub(crate) async fn preloaded_libraries(session: &Session) -> Result<String, SqlError> {
    let text =
        "SELECT setting FROM pg_file_settings WHERE lower(name) = 'session_preload_libraries'
                ORDER BY seqno DESC LIMIT 1";
    first_text(session, text)
        .await
        .map(Option::unwrap_or_default)
}

async fn pairs(session: &Session, query: &str) -> Result<Vec<(String, String)>, SqlError> {
    let rows = session.rows(query, STATEMENT_TIMEOUT).await?;
    let column = |r: &SimpleQueryRow, n| r.get(n).unwrap_or_default().to_owned();
    Ok(rows.iter().map(|r| (column(r, 0), column(r, 1))).collect())
}

async fn is_true(session: &Session, query: &str) -> Result<bool, SqlError> {
    let text = first_text(session, query).await?;
    Ok(text.as_deref() == Some("t"))
}

async fn first_text(session: &Session, query: &str) -> Result<Option<String>, SqlError> {
    let rows = session.rows(query, STATEMENT_TIMEOUT).await?;
    Ok(rows.first().and_then(|r| r.get(0)).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_file_that_contains_it() {
        let text =
            |version| errors_in("pg_hba_file_rules", version, Path::new("/data/pg_hba.conf"));
        assert!(text(150_000).starts_with(
            "SELECT  E'/data/pg_hba.conf' || ' line ' || line_number, error FROM pg_hba_file_rules"
        ));
        assert!(text(160_000).starts_with("SELECT file_name || ' line '"));
    }
}
