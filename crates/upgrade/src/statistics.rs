//! Collects planner statistics after the switch. The upgrade does not depend on them, so whatever
//! cannot be analyzed is only reported.

use super::catalog::{self, DATABASES};
use super::findings::{WARNING_BYTES_MAX, shortened};
use super::places::{create_dir, work_dir};
use super::record::Record;
use super::tools::Tools;
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::{OperationError, Outcome, Tried};
use pgherd_postgres::server::Postgres;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Error, err};

/// From this version on, `pg_upgrade` keeps the column statistics, which the first stages of
/// `--analyze-in-stages` would replace with worse ones.
const KEPT_SINCE: u32 = 18;
/// An attempt fails if the server stops, but also if `ANALYZE` crashes it.
const ATTEMPTS_MAX: u32 = 3;
/// A table may stay locked for hours by the application or its migrations.
const LOCK_TIMEOUT: &str = "lock_timeout=30s";
const TABLES: &str = "SELECT oid::pg_catalog.regclass FROM pg_catalog.pg_class
    WHERE relkind IN ('r', 'm', 'p') AND relpersistence <> 't' ORDER BY relpages";

pub(super) async fn collect(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    Record::update(server, |record| record.statistics_attempts += 1)?;
    let record = Record::read(server)?;
    let failures = match analyze(server, record.summary.to, control).await {
        Err(OperationError::Failed(cause)) if record.statistics_attempts >= ATTEMPTS_MAX => {
            vec![err!(
                "could not collect statistics",
                source = cause,
                hint = "run vacuumdb --all --analyze-only"
            )]
        }
        result => result?,
    };
    for failure in &failures {
        log::warn!("major upgrade: {failure}");
    }
    Record::update(server, |record| {
        record.has_statistics = true;
        record.summary.warnings = shortened(failures, WARNING_BYTES_MAX);
    })
}

/// Returns the failures. `vacuumdb` stops at the first one, so each table is then tried separately.
async fn analyze(
    server: &Postgres,
    version: u32,
    control: &OperationControl,
) -> Outcome<Vec<Error>> {
    let mode = match version >= KEPT_SINCE {
        true => "--analyze-only",
        false => "--analyze-in-stages",
    };
    create_dir(server, &work_dir(server), 0o700)?;
    let (tools, arguments) = (Tools { server, control }, ["--all", mode]);
    match tools.require_client(
        version,
        "vacuumdb",
        "--maintenance-db",
        &arguments,
        &[LOCK_TIMEOUT],
    ) {
        Err(OperationError::Failed(cause)) => {
            log::warn!("major upgrade: {cause}; analyzing each table separately");
        }
        result => return result.map(|_| Vec::new()),
    }
    let databases: Vec<String> =
        catalog::query(server, &server.current().database, DATABASES).await?;
    let mut failures = Vec::new();
    for database in databases {
        match analyze_tables(server, &database, &mut failures).await {
            Err(cause) if is_permanent(&cause) => {
                failures.push(err!(
                    "could not analyze the database {database}",
                    source = cause
                ));
            }
            result => result.tried(|| format!("analyze the database {database}"))?,
        }
    }
    Ok(failures)
}

async fn analyze_tables(
    server: &Postgres,
    database: &str,
    failures: &mut Vec<Error>,
) -> Result<(), SqlError> {
    let session = catalog::connect(server, database).await?;
    let (name, value) = LOCK_TIMEOUT.split_once('=').unwrap_or_default();
    let rows = session
        .rows_unless_stalled(
            &format!("SET {name} = '{value}'; {TABLES}"),
            catalog::STALL_TIMEOUT,
        )
        .await?;
    // The output of `regclass` is quoted and qualified.
    for table in rows.iter().filter_map(|row| row.get(0)) {
        match session
            .rows_unless_stalled(&format!("ANALYZE {table}"), catalog::STALL_TIMEOUT)
            .await
        {
            Err(cause) if is_permanent(&cause) => failures.push(err!(
                "could not analyze {table} in the database {database}",
                source = cause,
                hint = "correct the cause, and run ANALYZE"
            )),
            result => drop(result?),
        }
    }
    Ok(())
}

/// The SQLSTATEs 57P01 to 57P05 report that the server or the session is ending.
fn is_permanent(error: &SqlError) -> bool {
    matches!(error, SqlError::Server { code, .. } if !code.starts_with("57P"))
}
