//! Watches the archiver of the primary.

use crate::process::error::{OperationError, Outcome};
use crate::server::Postgres;
use crate::server::session::STATEMENT_TIMEOUT;
use crate::sql::queries;

/// A working archiver processes a file sooner than this.
const ARCHIVE_DELAY_MAX_S: u64 = 60;
/// It tries a file three times in three seconds.
const ARCHIVE_RETRIES_S: u64 = 10;
const ARCHIVER: &str = "\
    SELECT pg_catalog.current_setting('archive_mode'), pg_catalog.current_setting('archive_command'), \
        COALESCE(pg_catalog.current_setting('archive_library', true), ''), \
        (SELECT extract(epoch FROM pg_catalog.now() - pg_catalog.min(modification))::bigint \
            FROM pg_catalog.pg_ls_archive_statusdir() WHERE name LIKE '%.ready'), \
        CASE WHEN last_failed_time > COALESCE(last_archived_time, '-infinity') THEN last_failed_wal END \
    FROM pg_catalog.pg_stat_archiver";

/// Why the primary's WAL does not reach the repository, if it does not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ArchiverTrouble {
    /// No backup can succeed.
    NotConfigured(String),
    Failing(String),
}

pub async fn archiver_trouble(server: &Postgres) -> Outcome<Option<ArchiverTrouble>> {
    let failed = |e| OperationError::failed(format!("could not query the archiver: {e}"));
    let session = queries::open(server).await.map_err(failed)?;
    let rows = session
        .rows(ARCHIVER, STATEMENT_TIMEOUT)
        .await
        .map_err(failed)?;
    let column = |n| rows.first().and_then(|row| row.get(n));
    let is_own =
        column(1) == server.options.own_archive_command().as_deref() && column(2) == Some("");
    let waited_s = column(3).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
    let not_configured = |text: &str| Some(ArchiverTrouble::NotConfigured(text.to_owned()));
    let failing = |state: String| {
        Some(ArchiverTrouble::Failing(format!(
            "WAL archiving {state}, so WAL accumulates and recent commits cannot be restored; hint: see PostgreSQL's log"
        )))
    };
    Ok(match column(4) {
        _ if server.archive_is_suspended() => not_configured(
            "WAL archiving is suspended until the major upgrade has prepared the repository",
        ),
        _ if column(0) == Some("off") => not_configured(
            "archive_mode is off, so no backup can be taken; hint: remove any setting of it, and run pgherd restart",
        ),
        _ if !is_own => not_configured(
            "the section backup is not in effect, because another archive_command or archive_library is set; hint: remove it from the dynamic configuration, postgresql.base.conf or ALTER SYSTEM",
        ),
        Some(_) if waited_s > ARCHIVE_RETRIES_S => failing("is failing".to_owned()),
        _ if waited_s > ARCHIVE_DELAY_MAX_S => {
            failing(format!("is more than {ARCHIVE_DELAY_MAX_S} s behind"))
        }
        _ => None,
    })
}
