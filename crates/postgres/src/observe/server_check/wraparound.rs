//! Checks the age of the oldest transaction and multixact IDs on a primary.

use crate::conditions::{WRAPAROUND_APPROACHING, WRAPAROUND_IMMINENT};
use crate::server::session::{STATEMENT_TIMEOUT, Session};
use pgherd_conditions::Finding;
use pgherd_sql_client::error::SqlError;
use pgherd_types::err;

/// Autovacuum begins only at its configured age, so a high setting postpones the warning.
const AGES: &str = "SELECT DISTINCT ON (counter) counter, datname, age > 2100000000 AS is_imminent
FROM pg_database, LATERAL (VALUES
    ('transaction', age(datfrozenxid), current_setting('autovacuum_freeze_max_age')::bigint),
    ('multixact', mxid_age(datminmxid), current_setting('autovacuum_multixact_freeze_max_age')::bigint)
  ) AS ages (counter, age, vacuum_age)
WHERE NOT pg_is_in_recovery() AND datconnlimit <> -2
  AND age > least(greatest(1000000000, vacuum_age + 200000000), 2050000000)
ORDER BY counter, age DESC, datname";

/// Every snapshot is as old as the oldest running transaction, so that transaction comes first.
/// Likewise, a consumer's slot precedes pgherd's copy of it.
const HOLDER: &str = "SELECT holder, remedy FROM (
    SELECT age(transaction), 1, format('the prepared transaction %L in database %s', gid, database),
      'run COMMIT PREPARED or ROLLBACK PREPARED' FROM pg_prepared_xacts
  UNION ALL
    SELECT greatest(age(xmin), age(catalog_xmin)), 3 + starts_with(slot_name, '{prefix}')::int,
      'the replication slot ' || slot_name,
      'let the slot''s consumer or standby advance, or drop the slot' FROM pg_replication_slots
  UNION ALL
    SELECT age(backend_xmin), 3, 'the standby ' || application_name,
      'terminate the oldest query or drop the oldest slot on that standby' FROM pg_stat_replication
  UNION ALL
    SELECT age(xid), rank, format('the transaction of process %s in database %s', pid, datname),
      format('run SELECT pg_terminate_backend(%s)', pid)
    FROM pg_stat_activity, LATERAL (VALUES (backend_xid, 2), (backend_xmin, 4)) AS xids (xid, rank)
    WHERE backend_type NOT IN ('autovacuum worker', 'walsender') AND pid <> pg_backend_pid()
      AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
  ) AS holders (age, rank, holder, remedy)
WHERE age > 500000000 ORDER BY age DESC, rank LIMIT 1";

pub(super) async fn check(session: &Session) -> Result<Vec<Finding>, SqlError> {
    let mut findings = Vec::new();
    for row in session.rows(AGES, STATEMENT_TIMEOUT).await? {
        let [counter, database, is_imminent] = [0, 1, 2].map(|it| row.get(it).unwrap_or_default());
        let (kind, state) = match is_imminent {
            "t" => (
                &WRAPAROUND_IMMINENT,
                "PostgreSQL refuses writes, or soon will, to prevent",
            ),
            _ => (
                &WRAPAROUND_APPROACHING,
                "vacuum is not keeping up, which will lead to",
            ),
        };
        let cause = format!("{state} a wraparound of {counter} IDs in database {database}");
        let query = HOLDER.replace("{prefix}", crate::sql::kept_changes::KEPT_COPY_PREFIX);
        let holders = session.rows(&query, STATEMENT_TIMEOUT).await?;
        let error = match holders.first().and_then(|it| it.get(0).zip(it.get(1))) {
            Some((holder, remedy)) => err!(
                "{cause}; {holder} holds back vacuum",
                hint = "{remedy}, then run vacuumdb --all"
            ),
            None => err!(
                "{cause}",
                hint = "run vacuumdb --all, and close sessions that have old temporary tables"
            ),
        };
        findings.push(Finding::new(kind, counter, error));
    }
    Ok(findings)
}
