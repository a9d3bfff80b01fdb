//! Every statement about replication slots.

use crate::server::session::{STATEMENT_TIMEOUT, Session, identifier, literal};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Decoding, Lsn};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio_postgres::SimpleQueryRow;

/// To create a logical slot, the server waits for the end of running transactions.
pub(crate) const CREATE_TIMEOUT: Duration = Duration::from_secs(10);
/// To advance a logical slot, the server decodes all WAL up to the new position. The limit
/// is then on the time without progress.
pub(crate) const ADVANCE_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a change of a slot waits for its consumer before that is disconnected.
const DISCONNECT_INTERVAL: Duration = Duration::from_millis(100);
/// The directory of the snapshots for logical decoding, inside the data directory.
pub(crate) const DIRECTORY: &str = "pg_logical/snapshots";
/// The first versions with `wal_status`, with `conflicting`, and with failover slots.
const WAL_STATUS_SINCE: u32 = 13;
const CONFLICTING_SINCE: u32 = 16;
const FAILOVER_SINCE: u32 = 17;

/// A logical slot on a standby, and its positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotCopy {
    pub name: String,
    pub restart: Lsn,
    pub confirmed: Lsn,
}

/// The column of the monitoring query with all slots.
pub(crate) fn column(major_version: u32) -> String {
    let mut reasons = Vec::new();
    if major_version >= WAL_STATUS_SINCE {
        reasons.push("COALESCE(wal_status = 'lost', false)");
    }
    if major_version >= CONFLICTING_SINCE {
        reasons.push("COALESCE(conflicting, false)");
    }
    if major_version >= FAILOVER_SINCE {
        reasons.push("invalidation_reason IS NOT NULL");
    }
    let lost = if reasons.is_empty() {
        "false".to_owned()
    } else {
        reasons.join(" OR ")
    };
    // On a primary `synced` only means that the slot was copied while the server was a standby.
    let failover = if major_version >= FAILOVER_SINCE {
        ", 'failover', failover, 'synced', synced AND pg_is_in_recovery()"
    } else {
        ""
    };
    format!(
        "(SELECT json_agg(json_build_object('name', slot_name, 'physical', slot_type = 'physical', 'active', active,
     'active_pid', active_pid, 'restart_lsn', restart_lsn, 'database', database, 'plugin', plugin,
     'confirmed', confirmed_flush_lsn, 'xmin', xmin::text::bigint, 'catalog_xmin', catalog_xmin::text::bigint,
     'held', GREATEST(0, pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
       ELSE pg_current_wal_lsn() END, restart_lsn))::bigint, 'temporary', temporary,
     'lost', {lost}{failover}))
     FROM pg_replication_slots)"
    )
}

fn text(row: &SimpleQueryRow, column: usize) -> String {
    row.get(column).unwrap_or_default().to_owned()
}

/// The names of all slots.
pub(crate) async fn names(session: &Session) -> Result<BTreeSet<String>, SqlError> {
    let rows = session
        .rows(
            "SELECT slot_name FROM pg_replication_slots",
            STATEMENT_TIMEOUT,
        )
        .await?;
    Ok(rows.iter().map(|row| text(row, 0)).collect())
}

/// Describes an inactive slot for the log; `None` if there is no inactive slot of this name.
pub(crate) async fn describe_unused(
    session: &Session,
    name: &str,
) -> Result<Option<String>, SqlError> {
    let query = format!(
        "SELECT concat_ws(' ', slot_type, plugin, 'of database ' || database, 'at ' || COALESCE(confirmed_flush_lsn, restart_lsn)::text)
         FROM pg_replication_slots WHERE slot_name = {} AND NOT active",
        literal(name)
    );
    Ok(session
        .rows(&query, STATEMENT_TIMEOUT)
        .await?
        .first()
        .map(|row| text(row, 0)))
}

/// Drops an inactive slot.
pub(crate) async fn drop_unused(session: &Session, name: &str) -> Result<(), SqlError> {
    let query = format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = {} AND NOT active",
        literal(name)
    );
    session.rows(&query, STATEMENT_TIMEOUT).await.map(drop)
}

/// The command waits while the slot is in use, so `session` terminates the consumer's walsender.
pub(crate) async fn enable_failover(
    walsender: &Session,
    session: &Session,
    name: &str,
) -> Result<(), SqlError> {
    let own_pid = walsender.column("SELECT pg_backend_pid()").await?.concat();
    let terminate = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_replication_slots JOIN pg_stat_replication \
         ON pid = active_pid WHERE slot_name = {} AND pid <> {}",
        literal(name),
        literal(&own_pid)
    );
    let command = format!(
        "ALTER_REPLICATION_SLOT {} (FAILOVER true)",
        identifier(name)
    );
    let mut altered = std::pin::pin!(walsender.rows(&command, CREATE_TIMEOUT));
    loop {
        if let Ok(result) = tokio::time::timeout(DISCONNECT_INTERVAL, &mut altered).await {
            return result.map(drop);
        }
        session.rows(&terminate, STATEMENT_TIMEOUT).await?;
    }
}

/// Creates a physical slot that retains WAL from now on. On a standby it retains WAL from the last
/// restartpoint on.
pub(crate) async fn create_physical(session: &Session, name: &str) -> Result<(), SqlError> {
    let query = format!(
        "SELECT pg_create_physical_replication_slot({}, true)",
        literal(name)
    );
    session.rows(&query, STATEMENT_TIMEOUT).await.map(drop)
}

/// Creates a logical slot. The session must be connected to its database.
pub(crate) async fn create_logical(
    session: &Session,
    name: &str,
    decoding: &Decoding,
    failover: bool,
) -> Result<(), SqlError> {
    let failover_arguments = if failover { ", false, false, true" } else { "" };
    let query = format!(
        "SELECT pg_create_logical_replication_slot({name}, {}{failover_arguments})
         WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = {name})",
        literal(&decoding.plugin),
        name = literal(name),
    );
    session.rows(&query, CREATE_TIMEOUT).await.map(drop)
}

/// Advances an inactive slot, but never moves it back.
fn advance_query(name: &str, to: Lsn) -> String {
    let to = literal(&to.to_string());
    format!(
        "SELECT pg_replication_slot_advance(slot_name, {to}) FROM pg_replication_slots
         WHERE slot_name = {} AND NOT active AND COALESCE(confirmed_flush_lsn, restart_lsn) <= {to}",
        literal(name)
    )
}

pub(crate) async fn advance_physical(
    session: &Session,
    name: &str,
    to: Lsn,
) -> Result<(), SqlError> {
    session
        .rows(&advance_query(name, to), ADVANCE_TIMEOUT)
        .await
        .map(drop)
}

/// The session must be connected to the slot's database, and must not be shared.
pub(crate) async fn advance_logical(
    session: &Session,
    name: &str,
    to: Lsn,
) -> Result<(), SqlError> {
    let query = advance_query(name, to);
    session
        .rows_unless_stalled(&query, ADVANCE_TIMEOUT)
        .await
        .map(drop)
}

/// How much WAL each valid slot retains.
pub(crate) async fn retained_bytes(session: &Session) -> Result<BTreeMap<String, u64>, SqlError> {
    let query = "SELECT slot_name, pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery()
        THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, restart_lsn)
        FROM pg_replication_slots WHERE wal_status <> 'lost'";
    let rows = session.rows(query, STATEMENT_TIMEOUT).await?;
    let pairs = (rows.iter()).filter_map(|row| Some((text(row, 0), row.get(1)?.parse().ok()?)));
    Ok(pairs.collect())
}

/// The physical slots that are in use.
pub(crate) async fn connected(session: &Session) -> Result<BTreeSet<String>, SqlError> {
    let query =
        "SELECT slot_name FROM pg_replication_slots WHERE active AND slot_type = 'physical'";
    let rows = session.rows(query, STATEMENT_TIMEOUT).await?;
    Ok(rows.iter().map(|row| text(row, 0)).collect())
}

/// A query for psql on the leader. It returns a line for this physical slot and for each logical
/// one, with the `catalog_xmin`.
pub(crate) fn marks_query(physical: &str) -> String {
    format!(
        "SELECT 'slot', slot_name, slot_type, COALESCE(catalog_xmin::text, '') FROM pg_get_replication_slots()
         WHERE NOT pg_is_in_recovery() AND (slot_type = 'logical' OR slot_name = {})",
        literal(physical)
    )
}

/// The logical slots that can be decoded.
pub(crate) async fn logical_slots(session: &Session) -> Result<Vec<SlotCopy>, SqlError> {
    let query = "SELECT slot_name, restart_lsn, confirmed_flush_lsn FROM pg_replication_slots
        WHERE slot_type = 'logical' AND NOT temporary";
    let rows = session.rows(query, STATEMENT_TIMEOUT).await?;
    let lsn = |row: &SimpleQueryRow, column| row.get(column)?.parse().ok();
    let copy = |row| {
        Some(SlotCopy {
            name: text(row, 0),
            restart: lsn(row, 1)?,
            confirmed: lsn(row, 2)?,
        })
    };
    Ok(rows.iter().filter_map(copy).collect())
}

/// pgherd does not copy a larger snapshot.
pub(crate) const SNAPSHOT_BYTES_MAX: usize = 64 << 20;

/// A query for the first snapshot that was saved at or after a position. It returns the name of the
/// file and its content.
fn first_snapshot(from: &str) -> String {
    let at = "replace(left(file, -5), '-', '/')::pg_lsn";
    format!(
        "SELECT file, encode(pg_read_binary_file('{DIRECTORY}/' || file, 0, {SNAPSHOT_BYTES_MAX}, true), 'hex') AS content
         FROM (SELECT file FROM pg_ls_dir('{DIRECTORY}', true, false) AS file
               WHERE CASE WHEN file ~ '^[0-9A-F]+-[0-9A-F]+[.]snap$' THEN {at} >= {from} END ORDER BY {at} LIMIT 1) AS first"
    )
}

/// A query for psql on the leader. For each of these slots it returns whether the slot is as
/// configured, and its state file. It also returns the snapshot with which decoding begins, if one
/// was saved. It returns nothing on a standby.
pub(crate) fn states_query(slots: &BTreeMap<String, Decoding>) -> String {
    let rows = slots.iter().map(|(name, decoding)| {
        format!(
            "({}, {}, {})",
            literal(name),
            literal(&decoding.database),
            literal(&decoding.plugin)
        )
    });
    format!(
        "SELECT 'slot', s.slot_name, s.slot_type = 'logical' AND d.datname::text = w.db AND s.plugin::text = w.plugin,
           encode(pg_read_binary_file('pg_replslot/' || s.slot_name || '/state'), 'hex'), saved.file, saved.content
         FROM (VALUES {}) AS w(name, db, plugin)
         JOIN pg_get_replication_slots() AS s ON s.slot_name::text = w.name
         LEFT JOIN pg_database AS d ON d.oid = s.datoid
         LEFT JOIN LATERAL ({}) AS saved ON true
         WHERE NOT pg_is_in_recovery() AND NOT s.temporary",
        rows.collect::<Vec<_>>().join(", "),
        first_snapshot("s.restart_lsn")
    )
}

/// A query for psql on the leader. It returns the first snapshot for each of these copies of its
/// slots.
pub(crate) fn snapshots_query(copies: &[SlotCopy]) -> String {
    let rows = copies
        .iter()
        .map(|copy| format!("({}, '{}'::pg_lsn)", literal(&copy.name), copy.restart));
    format!(
        "SELECT 'slot', w.name, saved.file, saved.content FROM (VALUES {}) AS w(name, restart)
         CROSS JOIN LATERAL ({}) AS saved WHERE NOT pg_is_in_recovery()",
        rows.collect::<Vec<_>>().join(", "),
        first_snapshot("w.restart")
    )
}
