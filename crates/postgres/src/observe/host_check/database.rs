//! Tests in a new session what one database needs from the host. Only catalogs are read.

use crate::config_files::preloaded;
use crate::data_dir::cluster_id;
use crate::server::session::{STATEMENT_TIMEOUT, Session};
use crate::settings::options::PostgresOptions;
use crate::settings::results;
use parking_lot::Mutex;
use pgherd_sql_client::connection::Address;
use pgherd_sql_client::error::{SqlError, within};
use pgherd_types::{Error, err};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_postgres::SimpleQueryRow;

/// Together with the last statement's timeout, less than the 5 s that `DROP DATABASE` waits.
const SESSION_TIMEOUT: Duration = Duration::from_millis(2500);
pub(super) const NEEDS: &str = concat!("SET lock_timeout = 100;", include_str!("needs.sql"));
pub(super) const OWN_LIBRARIES: &str =
    concat!("SET lock_timeout = 100;", include_str!("own_libraries.sql"));
/// Includes the sequences that belong to no table.
pub(super) const UNLOGGED_TABLES: &str = "SELECT format('%I.%s', current_database(), oid::regclass) \
    FROM pg_class WHERE relpersistence = 'u' AND (relkind = 'r' OR relkind = 'S' AND NOT EXISTS \
        (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = pg_class.oid \
            AND refclassid = classid)) ORDER BY 1";
/// The default collation (OID 100) has no dependencies. Expressions and predicates use it without
/// `indcollation`, and so does the order of `jsonb` and of composite types.
const INDEXES: &str = "SELECT indexrelid::regclass::text FROM pg_index
WHERE indexrelid >= 16384 AND ($1 = ANY (indcollation)
  OR concat(indexprs, indpred) ~ ':inputcollids? [(o 0-9]*\\m$1\\M'
  OR EXISTS (SELECT FROM pg_attribute JOIN pg_type AS declared ON declared.oid = atttypid
      JOIN pg_type AS t ON t.oid IN (declared.oid, declared.typelem, declared.typbasetype)
    WHERE attrelid = indexrelid AND (t.typtype = 'c' OR $1 = 100 AND t.oid = 'jsonb'::regtype
      OR t.oid IN (SELECT rngtypid FROM pg_range WHERE rngcollation = $1))))
ORDER BY 1";
const INSTALL_HINT: &str = "install and preload the same packages and locales as on the other \
    members, or drop the objects that need them";

/// The kind, name and version of something that a database needs.
pub(super) type Need = [String; 3];

#[derive(Clone, Debug)]
pub(super) struct Defect {
    /// Compared between members.
    pub name: String,
    pub error: Error,
}

#[derive(Debug, Default)]
pub(super) struct Scan {
    pub needs: BTreeMap<Need, Option<Defect>>,
    pub unlogged_tables: Vec<String>,
}

impl Scan {
    pub fn defects(&self) -> impl Iterator<Item = (&Need, &Defect)> {
        let needs = self.needs.iter();
        needs.filter_map(|(need, defect)| Some((need, defect.as_ref()?)))
    }
}

/// Tests each need that the query `needs` returns. An error means that the result is unknown.
///
/// `crashes` counts how often in a row the test of a library has closed the connection. After two
/// it is not repeated, because a crash restarts the whole server.
pub(super) async fn scan(
    database: &str,
    needs: &str,
    (options, address): (&PostgresOptions, &Address),
    crashes: &Mutex<BTreeMap<Need, u32>>,
) -> Result<Scan, SqlError> {
    let mut scan = Scan::default();
    let session = match Session::open_in(database, options, address, STATEMENT_TIMEOUT).await {
        Err(cause) if is_defect("database", &cause) => {
            let need = ["database", database, ""].map(str::to_owned);
            scan.needs
                .insert(need.clone(), Some(unusable(&need, cause)));
            return Ok(scan);
        }
        opened => opened?,
    };
    let work = async {
        scan.unlogged_tables = session.column(UNLOGGED_TABLES).await?;
        for row in session.rows(needs, STATEMENT_TIMEOUT).await? {
            let need =
                ["kind", "name", "version"].map(|it| row.get(it).unwrap_or_default().to_owned());
            if crashes.lock().get(&need) >= Some(&2) {
                let defect = unusable(
                    &need,
                    SqlError::Unreachable(err!("loading it crashes PostgreSQL")),
                );
                scan.needs.insert(need, Some(defect));
                continue;
            }
            let defect = match test(&session, &need, &row).await {
                Ok(defect) => defect,
                Err(cause) if is_disabled_in_copy(options, &need, &cause) => None,
                Err(cause) if is_defect(&need[0], &cause) => Some(unusable(&need, cause)),
                // A thesaurus rejects a single word after it has read its file.
                Err(cause) if need[0] == "dictionary" && is_defect("library", &cause) => None,
                // A library can report its error as FATAL, which ends the session.
                Err(_) if scan.needs.values().any(Option::is_some) => break,
                Err(cause) => {
                    if matches!(cause, SqlError::Unreachable(_)) && need[0] == "library" {
                        *crashes.lock().entry(need).or_default() += 1;
                    }
                    return Err(cause);
                }
            };
            crashes.lock().remove(&need);
            scan.needs.insert(need, defect);
        }
        Ok(scan)
    };
    within(SESSION_TIMEOUT, "result", work).await
}

async fn test(
    session: &Session,
    [_, name, recorded]: &Need,
    row: &SimpleQueryRow,
) -> Result<Option<Defect>, SqlError> {
    let [probe, collation, refresh] =
        ["probe", "collation", "refresh"].map(|it| row.get(it).unwrap_or_default());
    let Some(actual) = session
        .column(probe)
        .await?
        .pop()
        .filter(|_| !recorded.is_empty())
    else {
        return Ok(None);
    };
    let indexes = session.column(&INDEXES.replace("$1", collation)).await?;
    let error = err!(
        "the collation {name} has version {actual} on this host instead of {recorded}, which can \
         corrupt these indexes: {}",
        indexes.join(", "),
        hint = "on a primary with this version, run REINDEX INDEX for each, then {refresh}; \
                pgherd doctor prints the complete list"
    );
    let name = format!("collation {name} {actual}");
    Ok((!indexes.is_empty()).then_some(Defect { name, error }))
}

fn unusable([kind, name, _]: &Need, cause: SqlError) -> Defect {
    let hint = match kind.as_str() {
        "setting" => results::hint(name),
        _ => INSTALL_HINT,
    };
    Defect {
        name: format!("{kind} {name}"),
        error: err!(
            "the {kind} {name} cannot be used",
            source = cause,
            hint = "{hint}"
        ),
    }
}

/// Such a library is installed, but refuses to load because a copy does not preload it.
fn is_disabled_in_copy(
    options: &PostgresOptions,
    [kind, name, _]: &Need,
    error: &SqlError,
) -> bool {
    kind == "library"
        && preloaded::acts_on_other_systems(name)
        && matches!(error, SqlError::Server { code, .. } if ["XX000", "55000"].contains(&code.as_str()))
        && cluster_id::read(&options.data_dir).is_ok_and(|id| id.is_some_and(|it| it.is_copy))
}

/// Timeouts, recovery conflicts, access rules and dropped databases say nothing about the host.
fn is_defect(kind: &str, error: &SqlError) -> bool {
    let classes: &[&str] = match kind {
        // A missing locale is an internal error or an invalid value.
        "database" | "collation" | "setting" => &["XX000", "22023", "0A000"],
        "dictionary" => &["F0000"],
        // A missing or incompatible file, a missing symbol, or a library that must be preloaded.
        _ => &["58", "XX000", "42883", "55000", "0A000"],
    };
    matches!(error, SqlError::Server { code, .. } if classes.iter().any(|it| code.starts_with(it)))
}
