//! Finds the sessions for which WAL replay waits.

use crate::server::session::{STATEMENT_TIMEOUT, Session};
use pgherd_sql_client::error::SqlError;
use pgherd_types::Lsn;

/// What a session holds that replay needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Resource {
    Lock,
    Snapshot,
    BufferPin,
    Tablespace,
}

impl Resource {
    /// `None` if this wait event of the startup process is not a recovery conflict.
    pub fn of(wait_event: &str) -> Option<Self> {
        match wait_event {
            "relation" => Some(Self::Lock),
            "RecoveryConflictSnapshot" => Some(Self::Snapshot),
            "BufferPin" | "BufferCleanup" => Some(Self::BufferPin),
            "RecoveryConflictTablespace" => Some(Self::Tablespace),
            _ => None,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Snapshot => "snapshot",
            Self::BufferPin => "buffer pin",
            Self::Tablespace => "tablespace",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Conflict {
    pub startup_pid: i32,
    pub resource: Resource,
    pub replayed: Lsn,
}

pub(crate) struct Blocker {
    pub pid: i32,
    /// For the log. It omits the statement, which may contain secrets.
    pub description: String,
}

/// The conflict that blocks replay now.
pub(crate) async fn current(session: &Session) -> Result<Option<Conflict>, SqlError> {
    let text = "SELECT pid, wait_event, pg_last_wal_replay_lsn()
                  FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup'";
    let rows = session.rows(text, STATEMENT_TIMEOUT).await?;
    Ok(rows.first().and_then(|row| {
        Some(Conflict {
            startup_pid: row.get(0)?.parse().ok()?,
            resource: Resource::of(row.get(1)?)?,
            replayed: row.get(2)?.parse().ok()?,
        })
    }))
}

/// The `count` sessions that most probably block replay, and those that tie with them. `database`
/// and `relation` are the OIDs that the blocked record concerns, or zero if unknown.
///
/// PostgreSQL shows only the holders of a lock. For a snapshot, replay waits for the whole
/// transaction, even after it has released that snapshot. The oldest transaction therefore comes
/// first, unless it was already idle while replay advanced. A session that pins a buffer also holds
/// a lock on its relation.
pub(crate) async fn blockers(
    session: &Session,
    conflict: Conflict,
    database: u32,
    relation: u32,
    count: usize,
) -> Result<Vec<Blocker>, SqlError> {
    let Conflict {
        startup_pid,
        resource,
        replayed,
    } = conflict;
    let (filter, order) = match resource {
        Resource::Lock => (
            format!(
                "pid IN (SELECT held.pid FROM pg_locks held
                           JOIN pg_locks awaited USING (locktype, database, relation)
                          WHERE held.granted AND NOT awaited.granted AND awaited.pid = {startup_pid})"
            ),
            "datid",
        ),
        Resource::Snapshot => (
            "true".to_owned(),
            "(backend_xmin IS NULL AND state_change < pg_last_xact_replay_timestamp()) IS TRUE,
             xact_start, age(backend_xmin) DESC NULLS LAST",
),
Resource::BufferPin => (
            format!("pid IN (SELECT pid FROM pg_locks WHERE {relation} IN (0, relation::int8))"),
            "xact_start",
        ),
        Resource::Tablespace => ("true".to_owned(), "xact_start"),
    };
    // Every session with a transaction has an entry in pg_locks, even without track_activities.
    let text = format!(
        "SELECT pid, format('user %s, database %s, application %s, in a transaction since %s',
                            to_json(usename), to_json(datname), to_json(application_name), xact_start)
           FROM (SELECT *, rank() OVER (ORDER BY {order}) FROM pg_stat_activity
                  WHERE datid IS NOT NULL AND {database} IN (0, datid::int8)
                    AND pid IN (SELECT pid FROM pg_locks) AND pid <> pg_backend_pid()
                    AND backend_type <> 'parallel worker' AND {filter}) AS sessions
          WHERE rank <= {count} AND pg_last_wal_replay_lsn() = '{replayed}'"
    );
    let rows = session.rows(&text, STATEMENT_TIMEOUT).await?;
    let blockers = rows.iter().filter_map(|row| {
        Some(Blocker {
            pid: row.get(0)?.parse().ok()?,
            description: row.try_get(1).ok().flatten().unwrap_or_default().to_owned(),
        })
    });
    Ok(blockers.collect())
}

pub(crate) async fn terminate(session: &Session, pid: i32) -> Result<(), SqlError> {
    let text = format!("SELECT pg_terminate_backend({pid})");
    session.rows(&text, STATEMENT_TIMEOUT).await.map(drop)
}

pub(crate) async fn database_name(session: &Session, oid: u32) -> Option<String> {
    value(
        session,
        &format!("SELECT datname FROM pg_database WHERE oid = {oid}"),
    )
    .await
}

/// The OID of a relation in the session's database.
pub(crate) async fn relation_oid(session: &Session, filenode: u32) -> Option<u32> {
    let text = format!("SELECT oid FROM pg_class WHERE relfilenode = {filenode}");
    value(session, &text).await?.parse().ok()
}

async fn value(session: &Session, text: &str) -> Option<String> {
    let rows = session.rows(text, STATEMENT_TIMEOUT).await.ok()?;
    rows.first()?.try_get(0).ok()?.map(str::to_owned)
}
