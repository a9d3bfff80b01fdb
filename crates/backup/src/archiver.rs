//! Watches the archiver of the primary.

use pgherd_postgres::process::error::{OperationError, Outcome};
use pgherd_postgres::server::Postgres;
use pgherd_postgres::server::session::STATEMENT_TIMEOUT;
use pgherd_postgres::sql::queries;
use pgherd_types::{Error, err};

/// A working archiver processes a file sooner than this.
const ARCHIVE_DELAY_MAX_S: u64 = 60;
/// It tries a file three times in three seconds.
const ARCHIVE_RETRIES_S: u64 = 10;
const ARCHIVER: &str = "\
    SELECT pg_catalog.current_setting('archive_mode'), pg_catalog.current_setting('archive_command'), \
        COALESCE(pg_catalog.current_setting('archive_library', true), ''), \
        (SELECT extract(epoch FROM pg_catalog.now() - pg_catalog.min(modification))::bigint \
            FROM pg_catalog.pg_ls_archive_statusdir() WHERE name LIKE '%.ready'), \
        CASE WHEN last_failed_time > COALESCE(last_archived_time, '-infinity') THEN last_failed_wal END, \
        (SELECT pg_catalog.count(*) FROM pg_catalog.pg_ls_archive_statusdir() WHERE name ~ '^[0-9A-F]+.ready$') \
            * pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size')) \
    FROM pg_catalog.pg_stat_archiver";

/// Why the primary's WAL does not reach the repository, if it does not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ArchiverTrouble {
    /// No backup can succeed.
    NotConfigured(Error),
    Failing(Error),
}

pub async fn archiver_trouble(server: &Postgres) -> Outcome<Option<ArchiverTrouble>> {
    let failed = |e| OperationError::Failed(err!("could not query the archiver", source = e));
    let session = queries::open(server).await.map_err(failed)?;
    let rows = session
        .rows(ARCHIVER, STATEMENT_TIMEOUT)
        .await
        .map_err(failed)?;
    let column = |n| rows.first().and_then(|row| row.get(n));
    let is_own =
        column(1) == server.options.own_archive_command().as_deref() && column(2) == Some("");
    let waited_s = column(3).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
    let not_configured = |text: &Error| Some(ArchiverTrouble::NotConfigured(text.to_owned()));
    let failing = |state: String| {
        let outlook = outlook(
            server,
            column(5).and_then(|it| it.parse().ok()).unwrap_or(0),
            waited_s,
        );
        Some(ArchiverTrouble::Failing(err!(
            "WAL archiving {state}, so recent commits cannot be restored, and {outlook}",
            hint = "see PostgreSQL's log"
        )))
    };
    Ok(match column(4) {
        _ if server.archive_is_suspended() => not_configured(&err!(
            "WAL archiving is suspended until the major upgrade has prepared the repository"
        )),
        _ if column(0) == Some("off") => not_configured(&err!(
            "archive_mode is off, so no backup can be taken",
            hint = "remove any setting of it, and run pgherd restart"
        )),
        _ if !is_own => not_configured(&err!(
            "the section backup is not in effect, because another archive_command or archive_library is set",
            hint = "remove it from the dynamic configuration, postgresql.base.conf or ALTER SYSTEM"
        )),
        Some(_) if waited_s > ARCHIVE_RETRIES_S => failing("is failing".to_owned()),
        _ if waited_s > ARCHIVE_DELAY_MAX_S => {
            failing(format!("is more than {ARCHIVE_DELAY_MAX_S} s behind"))
        }
        _ => None,
    })
}

/// Assumes that WAL keeps arriving at the rate at which the waiting bytes have.
fn outlook(server: &Postgres, waiting_bytes: u64, waited_s: u64) -> String {
    let options = &server.options;
    let free = (options.free_bytes)(&options.data_dir.join("pg_wal")).ok();
    let limit = options.backup.as_ref().and_then(|it| it.queue_limit());
    let until_limit = limit.map(|it| {
        (
            it.saturating_sub(waiting_bytes),
            "WAL is dropped whenever it exceeds archive-push-queue-max, next",
        )
    });
    let first = free
        .map(|it| (it, "the WAL volume will be full"))
        .into_iter()
        .chain(until_limit)
        .min();
    let Some((bytes, event)) = first.filter(|_| waiting_bytes > 0) else {
        return "WAL accumulates".to_owned();
    };
    match bytes.saturating_mul(waited_s) / waiting_bytes / 60 {
        0..2 => format!("{event} in less than 2 minutes"),
        minutes @ 2..120 => format!("{event} in about {minutes} minutes"),
        minutes @ 120..2880 => format!("{event} in about {} hours", minutes / 60),
        minutes => format!("{event} in about {} days", minutes / 1440),
    }
}
