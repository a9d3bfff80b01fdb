//! Checks that the new version allows the output plugins of the logical slots that `pg_upgrade`
//! preserves, which the rehearsal omits.

use super::catalog::Catalog;
use super::findings::Findings;
use super::losses::LOGICAL_STATE_SINCE;
use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::server::Postgres;
use pgherd_postgres::settings::libraries::{ALLOWED_PLUGINS, library_names};
use pgherd_types::err;
use std::process::Command;
use std::time::Duration;

const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The column of `postgres --describe-config` that has the default value.
const DEFAULT_COLUMN: usize = 4;

/// Returns the list with which this member will run the new version; `None` if `pg_upgrade` needs
/// none.
pub(super) fn check(
    server: &Postgres,
    catalog: &Catalog,
    (from, to): (u32, u32),
    findings: &mut Findings,
) -> Outcome<Option<String>> {
    if from < LOGICAL_STATE_SINCE {
        return Ok(None);
    }
    let Some(default) = default_list(server, to)? else {
        return Ok(None);
    };
    let running = Some(catalog.setting(ALLOWED_PLUGINS).to_owned()).filter(|it| !it.is_empty());
    let configured = || server.config().parameters.get(ALLOWED_PLUGINS).cloned();
    let allowed = running.or_else(configured).unwrap_or(default);
    for slot in &catalog.slots {
        let Some(plugin) = &slot.plugin else { continue };
        findings.refuse_if(
            !library_names(&allowed).any(|name| name == plugin),
            err!(
                "logical slot {} uses the output plugin {plugin}, which PostgreSQL {to} would not allow",
                slot.name,
                hint = "add it to {ALLOWED_PLUGINS} in postgresql.parameters"
            ),
        );
    }
    Ok(Some(allowed))
}

/// `None` if the installed release of this version lacks the parameter.
fn default_list(server: &Postgres, version: u32) -> Outcome<Option<String>> {
    let describe = |command: &mut Command| _ = command.arg("--describe-config");
    let options = server.current().for_version(version);
    let output = options.run_short("postgres", describe, DESCRIBE_TIMEOUT)?;
    let mut rows = output.stdout.lines();
    let row = rows.find(|row| row.split('\t').next() == Some(ALLOWED_PLUGINS));
    Ok(row.and_then(|row| Some(row.split('\t').nth(DEFAULT_COLUMN)?.to_owned())))
}
