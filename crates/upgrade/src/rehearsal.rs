//! Upgrades a copy of the schema. `pg_upgrade --check` misses what only the restore reveals, such as a
//! view on a column that the new version has removed. The duration is the estimate for the pause.
//!
//! Every member also tries the new version with its own libraries and configuration. Without a
//! library, a standby would stream, but fail after its promotion.

use super::catalog::Catalog;
use super::findings::{Findings, Scope};
use super::places::{Places, create_dir};
use super::record::Record;
use super::tools::{PORT, Sandbox, Tools};
use super::{losses, trial_start};
use pgherd_clock::Stopwatch;
use pgherd_postgres::data_dir::removal::remove_plainly;
use pgherd_postgres::process::error::{OperationError, Outcome, Tried};
use pgherd_postgres::server::KILL_TIMEOUT;
use pgherd_postgres::server::programs::ProgramOutput;
use pgherd_postgres::server::session::literal;
use pgherd_postgres::server::session_defaults::{as_options, of_tools};
use pgherd_postmaster::Killer;
use pgherd_types::{bail, err, millis};
use std::path::Path;

/// Stopping, linking on the standbys, and starting.
const OTHER_STEPS_MS: u64 = 2000;
/// Separates two parts of the output of `psql`.
const LOADED: &str = "libraries-loaded";
const DUMP_OPTIONS: &[&str] = &[
    "--schema-only",
    "--no-tablespaces",
    "--no-subscriptions",
    "--no-role-passwords",
    "--no-sync",
    "--lock-wait-timeout=60s",
];

/// A standby has no schema to upgrade.
pub(super) fn run(
    tools: &Tools<'_>,
    places: &Places,
    catalog: &Catalog,
    scope: Scope,
    findings: &mut Findings,
) -> Outcome<()> {
    let mut record = Record::read(tools.server)?;
    record
        .parameters
        .insert("fsync".to_owned(), "off".to_owned());
    record
        .parameters
        .insert("archive_mode".to_owned(), "off".to_owned());
    let (from, to) = (record.summary.from, record.summary.to);
    let (old, new) = (
        places.rehearsal().join("old"),
        places.rehearsal().join("new"),
    );
    create_dir(tools.server, &places.rehearsal(), 0o700)?;
    let initdb = |version, dir: &Path| {
        tools.require(version, "initdb", |it| {
            _ = it
                .args(catalog.initdb_options(version))
                .arg("--pgdata")
                .arg(dir)
        })
    };
    // `pg_upgrade` needs a cluster in which nothing has been created.
    let tried = places.rehearsal().join("trial");
    initdb(to, &tried)?;
    let loads = catalog
        .libraries
        .iter()
        .map(|it| format!("--command=LOAD {}", literal(it)));
    let commands: Vec<_> = loads
        .chain([format!("--command=\\echo {LOADED}")])
        .chain(losses::collation_commands(&catalog.collations))
        .collect();
    let output = run_psql(tools, &record, to, &tried, "", &commands)?.stderr;
    let (loading, versions) = output.split_once(LOADED).unwrap_or((&output, ""));
    losses::of_collations(&catalog.collations, versions, scope, findings);
    findings.errors.extend(errors_in(loading).map(|it| {
        err!(
            "PostgreSQL {to} lacks a library: {it}",
            hint = "install the extension for that version"
        )
    }));
    findings.check(trial_start::run(tools, places, &record, &tried))?;
    if !scope.is_leader {
        return Ok(());
    }
    initdb(to, &new)?;
    initdb(from, &old)?;
    let schema = format!("--file={}", places.rehearsal().join("schema.sql").display());
    let dump = [DUMP_OPTIONS, &[&schema]].concat();
    tools.require_client(from, "pg_dumpall", &dump)?;
    let existing_role = format!("role \"{}\" already exists", record.install_user);
    let output = run_psql(tools, &record, from, &old, "", &[schema])?.stderr;
    if let Some(error) = errors_in(&output).find(|it| !it.contains(&existing_role)) {
        findings.notes.push(err!(
            "the rehearsal did not cover the whole schema: {error}"
        ));
    }
    let stopwatch = Stopwatch::start();
    let upgraded = tools
        .pg_upgrade(&record, &old, &new)
        .map_err(|error| match error {
            OperationError::Failed(cause) => OperationError::Failed(err!(
                "the rehearsal failed",
                source = cause,
                hint = "{}",
                schema_hint(to)
            )),
            other => other,
        });
    if let Some(warnings) = findings.check(upgraded)? {
        findings.notes.extend(warnings);
        findings.estimate_ms = Some(millis(stopwatch.elapsed()) + OTHER_STEPS_MS);
        remove_plainly(&tried)?;
        initdb(to, &tried)?;
        restore_like_pg_upgrade(tools, &record, &tried)?;
        remove_plainly(&tried)?;
    }
    if places.work.join("update_extensions.sql").exists() {
        findings.notes.push(err!(
            "extensions have newer versions; run ALTER EXTENSION ... UPDATE after the upgrade"
        ));
    }
    Ok(())
}

/// Restores the running server's schema in binary upgrade mode into `dir`, an empty cluster of the
/// new version. An ordinary restore proves neither success nor failure: it runs the scripts of
/// extensions, whereas `pg_upgrade` copies their objects.
fn restore_like_pg_upgrade(tools: &Tools<'_>, record: &Record, dir: &Path) -> Outcome<()> {
    let to = record.summary.to;
    let schema = format!("--file={}", dir.join("schema.sql").display());
    // The dump creates every role except the current one.
    let role = format!("--role={}", record.install_user);
    let mode = [
        "--binary-upgrade",
        "--quote-all-identifiers",
        &role,
        &schema,
    ];
    let dump = [DUMP_OPTIONS, &mode].concat();
    tools.require_client(to, "pg_dumpall", &dump)?;
    let restore = [
        "--set=ON_ERROR_STOP=1",
        "--echo-errors",
        "--output=/dev/null",
        &schema,
    ];
    let output = run_psql(tools, record, to, dir, "-b", &restore.map(str::to_owned))?;
    if output.success {
        return Ok(());
    }
    let error = errors_in(&output.stderr).next();
    let error = error.map_or_else(|| output.quote(), str::to_owned);
    let statement = output
        .stderr
        .lines()
        .find_map(|it| it.split_once("STATEMENT:"));
    let context = statement.map(|(_, it)| format!(" (in {})", it.trim().trim_end_matches(';')));
    let hint = match error.starts_with("role \"") {
        true => {
            "a dropped role may have created an extension; create the extension again, or correct the rows that this query finds in each database: SELECT pg_describe_object(classoid, objoid, objsubid) FROM pg_init_privs WHERE initprivs::text ~ '[{,/][0-9]+[=,}]'".to_owned()
        }
        false => schema_hint(to),
    };
    bail!(
        "pg_upgrade would fail to restore the schema: {error}{}",
        context.unwrap_or_default(),
        hint = "{hint}"
    )
}

/// A minor release can add to the schema what earlier releases of a later major version reject.
fn schema_hint(to: u32) -> String {
    format!(
        "install the latest minor release of PostgreSQL {to}; if the error remains, change or drop the object"
    )
}

/// Starts a scratch cluster, runs `psql` and stops the cluster. Returns the output of `psql`.
fn run_psql(
    tools: &Tools<'_>,
    record: &Record,
    version: u32,
    dir: &Path,
    server_options: &str,
    arguments: &[String],
) -> Outcome<ProgramOutput> {
    let sandbox = Sandbox::new(tools.server, &record.parameters)?;
    let options = format!(
        "{} {server_options} -c listen_addresses= -p {PORT} -k {}",
        sandbox.options(version),
        sandbox.path().display()
    );
    let pg_ctl = |action: &[&str]| {
        tools.require(version, "pg_ctl", |it| {
            _ = it.args(["--silent", "--pgdata"]).arg(dir).args(action)
        })
    };
    pg_ctl(&["start", "--options", &options])?;
    let output = tools.run(version, "psql", |command| {
        command.args([
            "--no-psqlrc",
            "--quiet",
            "--port",
            PORT,
            "--dbname=postgres",
            "--username",
            &record.install_user,
        ]);
        // The schema's own defaults for databases and roles could make its restore fail.
        command.env("PGOPTIONS", as_options(of_tools(Some(version))));
        command.arg("--host").arg(sandbox.path()).args(arguments);
    })?;
    pg_ctl(&["stop"])?;
    Ok(output)
}

fn errors_in(output: &str) -> impl Iterator<Item = &str> {
    let errors = output
        .lines()
        .filter_map(|it| it.split_once("ERROR:").or(it.split_once("error:")));
    errors.map(|(_, message)| message.trim())
}

/// Also kills the scratch servers, which outlive the command that started them.
pub(super) fn remove(places: &Places) -> Outcome<()> {
    for name in ["old", "new", "trial"] {
        let killed = Killer::new(&places.rehearsal().join(name)).kill_all(KILL_TIMEOUT);
        killed.tried(|| "terminate a server of the rehearsal".to_owned())?;
    }
    remove_plainly(&places.rehearsal())
}
