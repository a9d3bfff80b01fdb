//! Checks for WAL that a server cannot remove: failing archiving and inactive replication slots.

use super::{Diagnosis, Report};
use pgherd_assessment::operation_progress::kept_standby;
use pgherd_postgres::ARCHIVE_BACKLOG;
use pgherd_postgres::conditions::ARCHIVE_COMMAND_FAILING;
use pgherd_sql_client::client::ClientConnection;
use pgherd_types::{Cluster, Error, MemberName, Result, Stage, bail, err};
use std::time::Duration;

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A working archiver processes a file sooner than this.
const ARCHIVE_DELAY_MAX_S: i64 = 60;

/// A consumer that reconnects is a few segments behind. The copies of slots on a standby are always
/// inactive and are advanced only periodically, so a higher limit applies there.
const SLOTS: &str = "\
    SELECT slot_name, pg_catalog.pg_size_pretty(retained) \
    FROM pg_catalog.pg_replication_slots, pg_catalog.pg_is_in_recovery() AS standby, \
        LATERAL (SELECT CASE WHEN standby THEN pg_catalog.pg_last_wal_replay_lsn() \
            ELSE pg_catalog.pg_current_wal_lsn() END - restart_lsn AS retained) AS wal \
    WHERE NOT active AND retained > CASE \
        WHEN standby THEN pg_catalog.pg_size_bytes(current_setting('max_wal_size')) \
        ELSE 4 * pg_catalog.pg_size_bytes(current_setting('wal_segment_size')) END \
    ORDER BY retained DESC";

/// `member` is the name of the member that `connection` leads to.
pub async fn check(
    connection: &ClientConnection,
    cluster: Option<&Cluster>,
    member: &MemberName,
    report: &mut Report,
) {
    let progress = cluster.and_then(|it| it.progress_of(member));
    let is_suspended = progress.is_some_and(|it| it.stage == Stage::Switched);
    let kept_slot = cluster.and_then(kept_standby).map(MemberName::slot_name);
    let member = member.as_str();
    match rows(connection, ARCHIVE_BACKLOG).await {
        Ok(_) if is_suspended => report.skip(
            "archiving",
            format!("member {member} is still finishing the major upgrade"),
        ),
        Ok(rows) => report.add(
            "archiving",
            rows.iter().filter_map(|it| archiving(member, it)),
        ),
        Err(cause) => report.skip("archiving", err!("member {member}", source = cause)),
    }
    match rows(connection, SLOTS).await {
        Ok(rows) => {
            for row in &rows {
                match row.as_slice() {
                    [name, Some(size)] if *name == kept_slot => report.note("slots", format!("member {member} retains {size} of WAL for the standby that keeps the previous data")),
                    _ => report.add("slots", slot(member, row)),
                }
            }
        }
        Err(cause) => report.skip("slots", err!("member {member}", source = cause)),
    }
}

type Row = Vec<Option<String>>;

pub async fn rows(connection: &ClientConnection, query: &str) -> Result<Vec<Row>> {
    // A standby rejects queries if the default isolation level is serializable.
    let query = format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {query}");
    match tokio::time::timeout(QUERY_TIMEOUT, connection.command(&query)).await {
        Ok(table) => table.map(|table| table.rows).map_err(Error::from),
        Err(_) => bail!("no response within {} s", QUERY_TIMEOUT.as_secs()),
    }
}

fn archiving(member: &str, row: &Row) -> Option<Diagnosis> {
    let [Some(files), Some(age_s), failed, ..] = row.as_slice() else {
        return None;
    };
    let state = match failed {
        Some(file) => format!("is failing on member {member} at file {file}"),
        None if age_s.parse::<i64>().ok()? > ARCHIVE_DELAY_MAX_S => {
            format!("is stalled or lagging on member {member}")
        }
        None => return None,
    };
    let problem = Diagnosis::new(
        format!(
            "WAL archiving {state} (files waiting: {files}, the oldest for {age_s} s); WAL accumulates on disk and is missing from backups"
        ),
        "check archive_command or archive_library, and the archiver's errors in PostgreSQL's log",
    );
    Some(problem.same_as_on(ARCHIVE_COMMAND_FAILING.id, member))
}

fn slot(member: &str, row: &Row) -> Option<Diagnosis> {
    let [Some(name), Some(size)] = row.as_slice() else {
        return None;
    };
    Some(Diagnosis::new(
        format!("inactive replication slot {name} on member {member} retains {size} of WAL"),
        "start its consumer, or drop the slot with pg_drop_replication_slot() and remove it from `slots` in the dynamic configuration; max_slot_wal_keep_size or pgherd's invalidate_lagging_slots keeps it from filling the volume",
    ))
}
