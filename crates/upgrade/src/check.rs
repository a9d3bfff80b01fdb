//! Finds what would make the upgrade fail on this member, while PostgreSQL is running.

use super::catalog::Catalog;
use super::findings::{ERROR_BYTES_MAX, Findings, NOTE_BYTES_MAX, Scope, listed, shortened};
use super::places::{Places, create_dir};
use super::record::Record;
use super::tools::Tools;
use super::{bundle, cleanup, layout, losses, output_plugins, rehearsal, subscriptions};
use pgherd_postgres::config_files::{auto_conf, debian};
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::repository::version::require_support;
use pgherd_postgres::server::Postgres;
use pgherd_types::{Error, Stage, bail, err};

pub(super) async fn run(
    server: &Postgres,
    id: u64,
    scope: Scope,
    download_error: Option<Error>,
    control: &OperationControl,
) -> Outcome<()> {
    let from = Record::begin(server, id, scope.to)?.summary.from;
    let mut findings = Findings::default();
    findings.errors.extend(download_error);
    let result = find(&Tools { server, control }, from, scope, &mut findings).await;
    findings.check(result)?;
    for finding in findings.errors.iter().chain(&findings.notes) {
        log::info!("check of the major upgrade: {finding}");
    }
    Record::update(server, |record| {
        record.summary.stage = Stage::Checked;
        record.summary.errors = shortened(findings.errors, ERROR_BYTES_MAX);
        record.summary.notes = shortened(findings.notes, NOTE_BYTES_MAX);
        record.summary.estimate_ms = findings.estimate_ms;
    })
}

async fn find(tools: &Tools<'_>, from: u32, scope: Scope, findings: &mut Findings) -> Outcome<()> {
    let (server, to) = (tools.server, scope.to);
    if to <= from {
        bail!("PostgreSQL {from} is running, so it cannot be upgraded to {to}");
    }
    let (places, catalog) = (Places::of(server)?, Catalog::read(server).await?);
    create_dir(server, &places.work, 0o700)?;
    Record::update(server, |it| {
        it.summary.uses_archive = catalog.uses_archive()
    })?;
    of_member(server, &catalog, findings);
    if scope.is_leader {
        of_primary(&catalog, (from, to), findings);
        losses::of_cluster(&catalog, from, scope, findings);
    }
    losses::of_replication(server, &catalog, from, scope, findings);
    subscriptions::check(server, &catalog, from, scope, findings);
    findings.check(debian::require_compatible(server, to))?;
    if let Some(repository) = &server.options.backup {
        findings.check(require_support(repository, to))?;
    }
    layout::check(server, &places, catalog.bytes, findings)?;
    for version in [from, to] {
        binaries(server, version)?;
    }
    let Some(install_user) = catalog.install_user.clone() else {
        bail!(
            "the bootstrap superuser cannot log in, which pg_upgrade requires",
            hint = "grant it LOGIN"
        );
    };
    let allowed_plugins = match scope.is_leader {
        true => output_plugins::check(server, &catalog, (from, to), findings)?,
        false => None,
    };
    Record::update(server, |record| {
        record.allowed_plugins = allowed_plugins;
        record.origin_limit = Some(subscriptions::origin_limit(server, &catalog));
        (record.install_user, record.parameters) = (install_user, catalog.parameters.clone())
    })?;
    let rehearsed = rehearsal::run(tools, &places, &catalog, scope, findings);
    rehearsal::remove(&places)?;
    rehearsed?;
    if scope.is_leader && findings.errors.is_empty() {
        initialize(tools, &places, &catalog, to)?;
    }
    Ok(())
}

fn of_member(server: &Postgres, catalog: &Catalog, findings: &mut Findings) {
    let options = server.current();
    findings.refuse_if(
        bundle::key(&options).is_none(),
        err!("postgresql.authentication.replication.password is not set", hint = "set the same value on every member, because it protects the transfer of the new catalog"),
    );
    let has_archive = catalog.uses_archive();
    findings.refuse_if(
        has_archive && options.after_upgrade.is_empty() && options.backup.is_none(),
        err!("a WAL archive is in use, but postgresql.after_upgrade is not set", hint = "set it to a script that prepares the archive for the new cluster, for example with pgbackrest stanza-upgrade"),
    );
    // A name without a directory is looked up when the script runs.
    if let Some(script) = options
        .after_upgrade
        .first()
        .filter(|it| it.starts_with('/'))
    {
        findings.refuse_if(
            rustix::fs::access(script.as_str(), rustix::fs::Access::EXEC_OK).is_err(),
            err!(
                "the after_upgrade script {script} cannot be run",
                hint = "install it, and make it executable"
            ),
        );
    }
    let archiving = ["archive_command", "archive_library"];
    findings.refuse_if(
        archiving.iter().all(|it| !matches!(catalog.setting(it), "" | "(disabled)")),
        err!("both archive_command and archive_library are set, and PostgreSQL 16 and later then archive nothing", hint = "remove archive_command, which has no effect"),
    );
    for name in archiving {
        findings.refuse_if(
            has_archive && auto_conf::sets(&options.data_dir, name),
            err!("{name} was set with ALTER SYSTEM, so it would override a new value for the new version", hint = "move it to postgresql.parameters"),
        );
    }
    findings.refuse_if(
        !matches!(catalog.setting("recovery_min_apply_delay"), "" | "0"),
        err!(
            "recovery_min_apply_delay is set",
            hint = "remove it for the upgrade"
        ),
    );
}

fn of_primary(catalog: &Catalog, (from, to): (u32, u32), findings: &mut Findings) {
    findings.refuse_if(
        from < 18 && to >= 18 && !catalog.nullable_children.is_empty(),
        err!(
            "inherited columns lack the NOT NULL of their parent, which PostgreSQL {to} requires: {}",
            listed(&catalog.nullable_children),
            hint = "run ALTER TABLE ... SET NOT NULL"
        ),
    );
    findings.refuse_if(
        !catalog.catalog_functions.is_empty(),
        err!(
            "pg_upgrade would omit user-defined functions in pg_catalog: {}",
            listed(&catalog.catalog_functions),
            hint = "run ALTER FUNCTION ... SET SCHEMA"
        ),
    );
    let archives = catalog.setting("archive_mode") != "off";
    findings.refuse_if(
        catalog.prepared_transactions > 0,
        err!(
            "there are prepared transactions",
            hint = "commit or roll back those in pg_prepared_xacts"
        ),
    );
    findings.refuse_if(
        archives && catalog.archiver_fails,
        err!(
            "WAL archiving is failing, and the old WAL would be removed",
            hint = "see pg_stat_archiver"
        ),
    );
    for name in &catalog.closed_databases {
        findings.errors.push(err!(
            "pg_upgrade requires that every database except template0 accepts connections",
            hint = "alter or drop {name}"
        ));
    }
}

fn binaries(server: &Postgres, version: u32) -> Outcome<()> {
    let options = server.current().for_version(version);
    if options.binary_major_version() == Some(version) && options.current_bin_dir().is_some() {
        return Ok(());
    }
    let place = options
        .bin_dir_for(version)
        .map(|dir| format!(" in {}", dir.display()));
    bail!(
        "PostgreSQL {version} is not installed{}",
        place.unwrap_or_default(),
        hint = "install it, or set postgresql.bin_dir_template"
    )
}

/// Creates the new cluster now, so that clients do not wait for `initdb`.
fn initialize(tools: &Tools<'_>, places: &Places, catalog: &Catalog, to: u32) -> Outcome<()> {
    cleanup::claim_staging(tools.server, places)?;
    let allows_group = places.mode()? & 0o050 != 0;
    let initialized = tools.require(to, "initdb", |command| {
        command
            .args(catalog.initdb_options(to))
            .arg("--pgdata")
            .arg(&places.new);
        command.args(allows_group.then_some("--allow-group-access"));
        if let Some(wal) = places.new_wal() {
            command.arg("--waldir").arg(wal);
        }
    });
    initialized.map(drop)
}
