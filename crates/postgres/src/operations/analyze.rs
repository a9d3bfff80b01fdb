//! Restores autovacuum's counters after a promotion, because WAL does not carry them.
//!
//! A table is due if its files show changes, and it has not been analyzed since the timeline began.
//! The work therefore needs no record and nothing from the former primary, and continues after a
//! restart.

use crate::data_dir::table_changes::Heap;
use crate::server::Postgres;
use crate::server::paced_analysis::PacedAnalysis;
use crate::server::session::{DATABASES, STATEMENT_TIMEOUT, Session, own_address};
use crate::sql::queries::checkpointer_pid;
use pgherd_process::WorkTimer;
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use pgherd_types::log_warning;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_postgres::SimpleQueryRow;

const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_secs(2);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(500);
const ROUNDS_MAX: u32 = 5;
/// Limits the reads that continue after the work has been canceled.
const TABLES_PER_BATCH: usize = 100;

/// No row on the first timeline, which has no history file.
const PROMOTED_AT: &str = "SELECT modification FROM pg_stat_file('pg_wal/' \
    || left(pg_walfile_name(pg_current_wal_lsn()), 8) || '.history', true) \
    WHERE current_setting('autovacuum')::bool";
/// Until this is true, the files may lack changes that the server has replayed.
const HAS_CHECKPOINT: &str =
    "SELECT redo_lsn >= pg_last_wal_replay_lsn() IS NOT FALSE FROM pg_control_checkpoint()";
const PREPARE: &str = "SET synchronous_commit = local; SELECT pg_backend_pid()";
/// Only the files of the access method `heap` (OID 2) can be read. `CREATE INDEX` sets `relpages`
/// too, so all pages of a table without statistics are new; small tables are exempt, because reading
/// `pg_statistic` can log its pages. Statistics of an empty table could make the planner assume that
/// it stays empty. The order is random, so that one table with frequent DDL does not end every round
/// early.
const CANDIDATES: &str = "SELECT oid::regclass AS name, greatest(reltuples, 0)::bigint AS rows, \
        CASE WHEN relam = 2 THEN pg_relation_filepath(oid) END AS path, \
        CASE WHEN relpages > 100 AND (SELECT 1 FROM pg_statistic WHERE starelid = oid LIMIT 1) IS NULL \
            THEN 0 ELSE relpages END AS pages, \
        current_setting('block_size') AS page_bytes, \
        current_setting('server_version_num')::int >= 190000 AS queries_mark_pages \
    FROM pg_class \
    WHERE relkind IN ('r', 'm') AND relpersistence = 'p' AND oid <> 'pg_statistic'::regclass \
    AND (relpages > 0 OR (pg_stat_file(pg_relation_filepath(oid), true)).size > 0) \
    AND NOT EXISTS (SELECT FROM unnest(reloptions) AS it WHERE it ~* '^autovacuum_enabled=(f|of|n|0)') \
    AND (greatest(pg_stat_get_last_analyze_time(oid), pg_stat_get_last_autoanalyze_time(oid)) > '$1') \
        IS NOT TRUE ORDER BY random()";
/// Like autovacuum, the session yields to one that waits for it. `DROP DATABASE` waits for no lock,
/// but holds one on the database.
const YIELD: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity AS own WHERE pid = $1 \
    AND EXISTS (SELECT FROM pg_locks WHERE CASE WHEN granted \
        THEN classid = 'pg_database'::regclass AND objid = own.datid \
            AND mode IN ('ShareLock', 'AccessExclusiveLock') \
        ELSE locktype = 'relation' AND $1 = ANY (pg_blocking_pids(pg_locks.pid)) END)";

/// Call this when the server has become a running primary, and drop the future when it no longer is.
pub async fn analyze_after_promotion(server: Arc<Postgres>) {
    let mut failure = None;
    for round in 0..ROUNDS_MAX {
        // The clients reconnect first, and another leader change may follow.
        sleep(server.dynamic().settings.ttl * 2u32.pow(round)).await;
        if !server.dynamic().analyze_after_promotion {
            return;
        }
        match analyze_changed_tables(&server, STALL_TIMEOUT).await {
            Ok(()) => return,
            Err(cause) => failure = Some(cause),
        }
    }
    if let Some(cause) = failure {
        log_warning!(
            "could not analyze every changed table after the promotion",
            source = cause,
            hint = "run vacuumdb --all --analyze-only"
        );
    }
}

/// One round of [`analyze_after_promotion`].
pub async fn analyze_changed_tables(
    server: &Postgres,
    checkpoint_stall_timeout: Duration,
) -> Result<(), SqlError> {
    let (options, address) = (server.current(), own_address(server));
    let watcher = Session::open(&options, &address, STATEMENT_TIMEOUT).await?;
    let Some(promoted_at) = watcher.column(PROMOTED_AT).await?.pop() else {
        return Ok(());
    };
    let has_checkpoint = await_checkpoint(&watcher, checkpoint_stall_timeout).await?;
    let data_dir = has_checkpoint.then_some(options.data_dir.as_path());
    let mut analysis = PacedAnalysis::open(server).await?;
    let mut result = Ok(());
    for database in watcher.column(DATABASES).await? {
        let work = async {
            let session =
                Session::open_in(&database, &options, &address, STATEMENT_TIMEOUT).await?;
            let pid = session.column(PREPARE).await?.concat();
            let analyze = async {
                let tables = due_tables(&session, data_dir, &promoted_at).await?;
                analyze_tables(&mut analysis, &session, &database, &tables).await
            };
            tokio::select! {
                result = analyze => result,
                result = yield_to_others(&watcher, &pid) => result,
            }
        };
        result = result.and(work.await);
    }
    result.inspect(|()| log::info!("finished the analysis after the promotion"))
}

/// Returns false if the checkpointer stalls before it has completed a checkpoint.
async fn await_checkpoint(session: &Session, stall_timeout: Duration) -> Result<bool, SqlError> {
    let checkpointer = checkpointer_pid(session).await?;
    let mut timer = WorkTimer::start();
    while session.column(HAS_CHECKPOINT).await? != ["t"] {
        if timer.is_stalled(stall_timeout, || Vec::from_iter(checkpointer)) {
            log::warn!(
                "the checkpoint after the promotion has made no progress for {} s; analyzing all \
                 tables, because their files may lack changes",
                stall_timeout.as_secs()
            );
            return Ok(false);
        }
        sleep(CHECKPOINT_POLL_INTERVAL).await;
    }
    Ok(true)
}

/// The names are quoted and qualified. Without a `data_dir` whose files are current, every candidate
/// is due.
async fn due_tables(
    session: &Session,
    data_dir: Option<&Path>,
    promoted_at: &str,
) -> Result<Vec<String>, SqlError> {
    let query = CANDIDATES.replace("$1", promoted_at);
    let mut candidates = session.rows_unless_stalled(&query, STALL_TIMEOUT).await?;
    let mut due = Vec::new();
    while !candidates.is_empty() {
        let batch = candidates.split_off(candidates.len().saturating_sub(TABLES_PER_BATCH));
        let data_dir = data_dir.map(Path::to_owned);
        let read = move || {
            // In doubt, a table is analyzed.
            let changed =
                (batch.iter()).filter(|row| has_changed(row, data_dir.as_deref()) != Some(false));
            Vec::from_iter(changed.filter_map(|row| row.get("name")).map(str::to_owned))
        };
        due.extend(spawn_blocking(read).await.map_err(SqlError::Unreachable)?);
    }
    Ok(due)
}

fn has_changed(candidate: &SimpleQueryRow, data_dir: Option<&Path>) -> Option<bool> {
    let heap = Heap {
        path: data_dir?.join(candidate.get("path")?),
        page_bytes: candidate.get("page_bytes")?.parse().ok()?,
        known_pages: candidate.get("pages")?.parse().ok()?,
        known_rows: candidate.get("rows")?.parse().ok()?,
        queries_mark_pages: candidate.get("queries_mark_pages")? == "t",
    };
    heap.has_changed().ok()
}

/// A table that fails does not prevent the others.
async fn analyze_tables(
    analysis: &mut PacedAnalysis,
    session: &Session,
    database: &str,
    tables: &[String],
) -> Result<(), SqlError> {
    if !tables.is_empty() {
        log::info!(
            "analyzing {} changed tables of database {database} after the promotion",
            tables.len()
        );
    }
    let mut result = Ok(());
    for table in tables {
        let statement = format!("ANALYZE (SKIP_LOCKED) {table}");
        result = result.and(analysis.run(session, &statement, STALL_TIMEOUT).await);
    }
    result
}

async fn yield_to_others(watcher: &Session, pid: &str) -> Result<(), SqlError> {
    loop {
        sleep(LOCK_POLL_INTERVAL).await;
        watcher.column(&YIELD.replace("$1", pid)).await?;
    }
}
