//! Restores autovacuum's counters after a promotion, because WAL does not carry them.
//!
//! A table is due if it has not been analyzed since the timeline began. The work therefore needs no
//! record, continues after a restart, and is never done twice for a series of leader changes.

use crate::server::Postgres;
use crate::server::session::{DATABASES, STATEMENT_TIMEOUT, Session, own_address};
use pgherd_sql_client::error::SqlError;
use pgherd_types::log_warning;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(500);
const ROUNDS_MAX: u32 = 5;

/// No row on the first timeline, which has no history file.
const PROMOTED_AT: &str = "SELECT modification FROM pg_stat_file('pg_wal/' \
    || left(pg_walfile_name(pg_current_wal_lsn()), 8) || '.history', true) \
    WHERE current_setting('autovacuum')::bool";
/// The throttling is autovacuum's default.
const PREPARE: &str = "SET vacuum_cost_delay = 2; SET vacuum_cost_limit = 200; \
    SET synchronous_commit = local; SELECT pg_backend_pid()";
/// Statistics of an empty table could make the planner assume that it stays empty. The order
/// is random, so that one table with frequent DDL does not end every round early.
const DUE_TABLES: &str = "SELECT oid::regclass FROM pg_class \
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
        match analyze_all(&server).await {
            Ok(()) => return,
            Err(cause) => failure = Some(cause),
        }
    }
    if let Some(cause) = failure {
        log_warning!(
            "could not analyze every table after the promotion",
            source = cause,
            hint = "run vacuumdb --all --analyze-only"
        );
    }
}

async fn analyze_all(server: &Postgres) -> Result<(), SqlError> {
    let (options, address) = (server.current(), own_address(server));
    let watcher = Session::open(&options, &address, STATEMENT_TIMEOUT).await?;
    let Some(promoted_at) = watcher.column(PROMOTED_AT).await?.pop() else {
        return Ok(());
    };
    let mut result = Ok(());
    for database in watcher.column(DATABASES).await? {
        let work = async {
            let session =
                Session::open_in(&database, &options, &address, STATEMENT_TIMEOUT).await?;
            let pid = session.column(PREPARE).await?.concat();
            tokio::select! {
                result = analyze_tables(&session, &database, &promoted_at) => result,
                result = yield_to_others(&watcher, &pid) => result,
            }
        };
        result = result.and(work.await);
    }
    result
}

/// A table that fails does not prevent the others.
async fn analyze_tables(
    session: &Session,
    database: &str,
    promoted_at: &str,
) -> Result<(), SqlError> {
    let tables = session
        .rows_unless_stalled(&DUE_TABLES.replace("$1", promoted_at), STALL_TIMEOUT)
        .await?;
    if !tables.is_empty() {
        log::info!(
            "analyzing {} tables of database {database} after the promotion",
            tables.len()
        );
    }
    let mut result = Ok(());
    // The output of `regclass` is quoted and qualified.
    for table in tables.iter().filter_map(|it| it.get(0)) {
        let statement = format!("ANALYZE (SKIP_LOCKED) {table}");
        result = result.and(
            session
                .rows_unless_stalled(&statement, STALL_TIMEOUT)
                .await
                .map(drop),
        );
    }
    result
}

async fn yield_to_others(watcher: &Session, pid: &str) -> Result<(), SqlError> {
    loop {
        sleep(LOCK_POLL_INTERVAL).await;
        watcher.column(&YIELD.replace("$1", pid)).await?;
    }
}
