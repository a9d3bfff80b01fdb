//! Upgrades a copy of the schema. `pg_upgrade --check` misses what only the restore reveals, such as a
//! view on a column that the new version has removed. The duration is the estimate for the pause.
//!
//! Every member also tries the new version with its own libraries and configuration. Without a
//! library, a standby would stream, but fail after its promotion.

use super::catalog::Catalog;
use super::findings::Findings;
use super::places::{Places, create_dir};
use super::record::Record;
use super::tools::{PORT, Sandbox, Tools};
use super::{losses, trial_start};
use crate::data_dir::replaced_data::remove_plainly;
use crate::process::error::{Outcome, Tried};
use crate::process::kill::Killer;
use crate::server::KILL_TIMEOUT;
use crate::server::session::literal;
use crate::server::session_defaults::{as_options, of_tools};
use pgherd_clock::Stopwatch;
use pgherd_types::millis;
use std::path::Path;

/// Stopping, linking on the standbys, and starting.
const OTHER_STEPS_MS: u64 = 2000;
/// Separates two parts of the output of `psql`.
const LOADED: &str = "libraries-loaded";

/// A standby has no schema to upgrade.
pub(super) fn run(
    tools: &Tools<'_>,
    places: &Places,
    catalog: &Catalog,
    is_leader: bool,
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
    let output = run_psql(tools, &record, to, &tried, &commands)?;
    let (loading, versions) = output.split_once(LOADED).unwrap_or((&output, ""));
    losses::of_collations(&catalog.collations, versions, findings);
    findings.errors.extend(errors_in(loading).map(|it| {
        format!(
            "PostgreSQL {to} lacks a library: {it}; hint: install the extension for that version"
        )
    }));
    findings.check(trial_start::run(tools, places, &record, &tried))?;
    if !is_leader {
        return Ok(());
    }
    initdb(to, &new)?;
    initdb(from, &old)?;
    let schema = format!("--file={}", places.rehearsal().join("schema.sql").display());
    let dump = [
        "--schema-only",
        "--no-tablespaces",
        "--no-subscriptions",
        "--no-role-passwords",
        "--no-sync",
        "--lock-wait-timeout=60s",
        &schema,
    ];
    tools.require_client(from, "pg_dumpall", "--dbname", &dump, &[])?;
    let existing_role = format!("role \"{}\" already exists", record.install_user);
    let output = run_psql(tools, &record, from, &old, &[schema])?;
    let incomplete = errors_in(&output).find(|it| !it.contains(&existing_role));
    findings
        .notes
        .extend(incomplete.map(|it| format!("the rehearsal did not cover the whole schema: {it}")));
    let stopwatch = Stopwatch::start();
    let upgraded = tools
        .pg_upgrade(&record, &old, &new)
        .map_err(|error| error.with_context("the rehearsal failed"));
    if let Some(warnings) = findings.check(upgraded)? {
        findings.notes.extend(warnings);
        findings.estimate_ms = Some(millis(stopwatch.elapsed()) + OTHER_STEPS_MS);
    }
    if places.work.join("update_extensions.sql").exists() {
        findings.notes.push(
            "extensions have newer versions; run ALTER EXTENSION ... UPDATE after the upgrade"
                .to_owned(),
        );
    }
    Ok(())
}

/// Starts a scratch cluster, runs `psql` and stops the cluster. Returns the output of `psql`.
fn run_psql(
    tools: &Tools<'_>,
    record: &Record,
    version: u32,
    dir: &Path,
    arguments: &[String],
) -> Outcome<String> {
    let sandbox = Sandbox::new(tools.server, &record.parameters)?;
    let options = format!(
        "{} -c listen_addresses= -p {PORT} -k {}",
        sandbox.options(version),
        sandbox.0.display()
    );
    let pg_ctl = |action: &[&str]| {
        tools.require(version, "pg_ctl", |it| {
            _ = it
                .args(["--silent", "--timeout=600", "--pgdata"])
                .arg(dir)
                .args(action)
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
        command.arg("--host").arg(&sandbox.0).args(arguments);
    })?;
    pg_ctl(&["stop"])?;
    Ok(output.stderr)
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
