//! Fills the data directory from a pgBackRest repository: for a replica, for a restore of the
//! cluster, and for the bootstrap of a copy.

use crate::config_files::ARCHIVE_LIBRARY_SINCE;
use crate::config_files::config_paths::is_generated;
use crate::config_files::preloaded;
use crate::config_files::recovery_target::setting;
use crate::data_dir::disabled::{Disabled, Subscription};
use crate::data_dir::outside::{External, known_externals};
use crate::data_dir::replaced_data::clear;
use crate::data_dir::tool::Tool;
use crate::data_dir::{copy_layout, own_files};
use crate::operations::private_server::PrivateServer;
use crate::operations::restored;
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome, Tried};
use crate::repository::Repository;
use crate::repository::catalog::Tablespace;
use crate::repository::copy_plan::CopyPlan;
use crate::repository::resolve::Contents;
use crate::repository::results::RecordedFailure;
use crate::server::control_data::major_version;
use crate::server::entries::Entry;
use crate::server::file_modes::write_server_file;
use crate::server::session::{DATABASES, STATEMENT_TIMEOUT, Session};
use crate::server::time_limit::LONG_LIMIT;
use crate::server::tree::Tree;
use crate::server::{Postgres, files};
use crate::settings::backup::{BackupSource, PROGRAM};
use crate::settings::options::PostgresOptions;
use pgherd_dynamic_config::Parameters;
use pgherd_sql_client::credentials::Credentials;
use pgherd_state_file::names;
use pgherd_types::{BackupKind, Bound, RestorePoint, bail, err, log_warning};
use std::path::{Path, PathBuf};

const RESTORE_LOG: &str = "restore.log";
/// The parameters with which a copy would use the archive of its source.
const ARCHIVE_PARAMETERS: [&str; 6] = [
    "archive_cleanup_command",
    "archive_command",
    "archive_library",
    "archive_mode",
    "recovery_end_command",
    "restore_command",
];
const FOREIGN_SERVERS: &str = "SELECT quote_ident(srvname) FROM pg_foreign_server ORDER BY 1";
const DETACH_SUBSCRIPTIONS: &str = "UPDATE pg_subscription s SET subenabled = false, subslotname = NULL \
    FROM pg_subscription former, pg_database d WHERE former.oid = s.oid AND d.oid = s.subdbid AND former.subslotname IS NOT NULL \
    RETURNING d.datname, s.subname, former.subslotname, former.subenabled";

/// Replaces the files that differ from the backup. The member's own files must have been saved, and
/// the directory marked as incomplete. `parts` are the member's WAL directory and tablespaces.
pub(crate) fn overwrite(
    server: &Postgres,
    repository: &Repository<'_>,
    label: &str,
    parts: &[External],
    operation: &'static str,
) -> Outcome<()> {
    let dir = &server.options.data_dir;
    // The replay of `CREATE TABLESPACE` would adopt the files that are there now.
    let in_backup = repository.tablespaces(label)?;
    for part in parts {
        if !part.is_wal() && !in_backup.iter().any(|it| it.has_link(&part.link)) {
            clear(&part.place, false)?;
        }
    }
    let located = |it: &Tablespace| (it.oid, own_location(server, parts, it));
    let tablespaces: Vec<_> = in_backup.iter().map(located).collect();
    let mut arguments = repository.options.arguments(&repository.work);
    let logging = ["--log-level-console=warn", "--no-log-timestamp"];
    arguments.extend(logging.map(str::to_owned));
    arguments.extend(["restore", "--delta", "--reset-tablespace-map-all"].map(str::to_owned));
    arguments.extend(repository.restore_arguments(label, dir, &tablespaces)?);
    let tool = Tool {
        what: format!("the restore of the backup {label}"),
        command: PROGRAM,
        arguments,
        env: Vec::new(),
        operation,
        log: format!("{}/{RESTORE_LOG}", names::BACKUP_DIR),
    };
    tool.run_within(LONG_LIMIT, server, repository.control)?;
    let log = files::read(&server.options.backup_dir().join(RESTORE_LOG))?.unwrap_or_default();
    repository.parse(&String::from_utf8_lossy(&log));
    RecordedFailure::Checksums.set(&server.options, None)?;
    own_files::restore_with_configuration(server)
}

/// Like `overwrite`, for a recovery to `point`. A damaged file in the repository is noticed only now,
/// so the earlier full backups with complete WAL are tried, too.
pub fn overwrite_for(
    server: &Postgres,
    contents: &Contents<'_>,
    point: &RestorePoint,
    parts: &[External],
    operation: &'static str,
) -> Outcome<()> {
    let attempt = |label: &str| {
        log::info!("restoring the backup {label}");
        overwrite(server, contents.repository, label, parts, operation)
    };
    let history = contents.archive.history(point.timeline);
    let mut backups = history.backups(&contents.catalog).into_iter().rev();
    let needed = backups
        .find(|it| it.label == point.backup)
        .map(|it| history.first_missing(it.start_lsn));
    let mut earlier = backups.filter(|it| {
        it.kind == BackupKind::Full
            && !it.is_damaged
            && Some(history.first_missing(it.start_lsn)) >= needed
    });
    let mut result = attempt(&point.backup);
    while let (Err(OperationError::Failed(cause)), Some(next)) = (&result, earlier.next()) {
        log::warn!("{cause}; trying an earlier backup");
        result = attempt(&next.label);
    }
    result
}

/// Members can have a tablespace in different locations: the present one, or else the one that
/// `tablespace-mapping` gives to a clone.
pub(super) fn own_location(
    server: &Postgres,
    parts: &[External],
    tablespace: &Tablespace,
) -> PathBuf {
    let present = parts.iter().find(|it| tablespace.has_link(&it.link));
    let present = present.and_then(|it| it.place.parent()).map(Path::to_owned);
    let mapped = || {
        let options = server.current().basebackup.clone();
        let mut mappings = options.iter().filter_map(copy_layout::mapping);
        mappings.find_map(|(from, to)| (from == tablespace.destination).then_some(to))
    };
    present
        .or_else(mapped)
        .unwrap_or_else(|| tablespace.destination.clone())
}

/// pgBackRest would back up the state directory, and remove it in a restore.
pub fn require_separate_state(server: &Postgres) -> Outcome<()> {
    require_outside(server.state.path(), &server.real_data_dir())
}

/// Like [`require_separate_state`], outside the agent. `data_dir` must be canonical.
pub fn require_outside(state_dir: &Path, data_dir: &Path) -> Outcome<()> {
    match state_dir
        .canonicalize()
        .is_ok_and(|state| state.starts_with(data_dir))
    {
        true => bail!(
            "a restore would remove the state directory, which is inside the data directory",
            hint = "set postgresql.state_dir"
        ),
        false => Ok(()),
    }
}

/// The parameters that recover a restored backup to this point.
pub fn recovery_parameters(
    repository: &Repository<'_>,
    point: &RestorePoint,
    dir: &Path,
) -> Outcome<Parameters> {
    let mut parameters = Parameters::new();
    let mut set = |name: &str, value: String| drop(parameters.insert(name.to_owned(), value));
    set(
        "restore_command",
        repository.options.restore_command(&repository.work, dir),
    );
    set("recovery_target_timeline", point.timeline.to_string());
    if point.bound != Bound::ArchiveEnd {
        set("recovery_target_lsn", point.lsn.to_string());
        set(
            "recovery_target_inclusive",
            (point.bound == Bound::After).to_string(),
        );
    }
    if let Some((archived, name)) = &point.substitute {
        let wal = dir.join("pg_wal");
        repository.fetch(archived, &wal.join(name), dir)?;
        let done = wal.join(format!("archive_status/{name}.done"));
        write_server_file(dir, &done, "", repository.postgres.run_as)?;
        // Reading ahead would find the pages of the next timeline, and end the recovery.
        if major_version(dir) >= Some(ARCHIVE_LIBRARY_SINCE) {
            set("recovery_prefetch", "off".to_owned());
        }
    }
    Ok(parameters)
}

/// Restores and recovers the backup of another cluster in the empty data directory.
pub(crate) fn bootstrap(
    server: &Postgres,
    source: &BackupSource,
    control: &OperationControl,
) -> Outcome<()> {
    let (dir, work) = (
        &server.options.data_dir,
        server.options.backup_dir().join("source"),
    );
    require_unused_repository(&server.options, server.options.backup_dir(), control)?;
    let repository = Repository::open(&source.repository, &server.options, work, control)?;
    let plan = CopyPlan::find(&repository, dir, &source.target, None)?;
    let (resolved, point) = (&plan.resolved, &plan.resolved.point);
    for warning in &plan.warnings {
        log::warn!("{warning}");
    }
    let parts = known_externals(server, &server.real_data_dir())?;
    let restored = repository.tablespaces(&point.backup)?;
    let restored = restored
        .iter()
        .map(|tablespace| own_location(server, &parts, tablespace));
    let locations = restored.chain(plan.replayed_tablespaces()?);
    require_unused_tablespaces(locations, plan.contents.catalog.major_version)?;
    overwrite_for(server, &plan.contents, point, &parts, "bootstrap")?;
    detach(server, dir)?;
    log::info!("replaying WAL up to {resolved}");
    restored::replay(
        server,
        recovery_parameters(&repository, point, dir)?,
        None,
        control,
    )?;
    let prepared = files::entries(&dir.join("pg_twophase"))?.len();
    let limit = server
        .config()
        .controlled
        .get("max_prepared_transactions")
        .and_then(|it| it.parse().ok());
    match prepared > limit.unwrap_or(0) {
        true => bail!(
            "the recovered data has {prepared} prepared transactions",
            hint = "raise max_prepared_transactions in bootstrap.dcs.postgresql.parameters, and restart the agent"
        ),
        false => Ok(()),
    }
}

/// The source may be running on this machine.
pub(super) fn require_unused_tablespaces(
    locations: impl Iterator<Item = PathBuf>,
    major_version: u32,
) -> Outcome<()> {
    let prefix = format!("PG_{major_version}_");
    for location in locations {
        for entry in files::entries(&location)? {
            if entry.file_name().to_string_lossy().starts_with(&prefix)
                && !files::entries(&entry.path())?.is_empty()
            {
                bail!(
                    "the recovery would overwrite the tablespace {}",
                    entry.path().display(),
                    hint = "use another machine, or remove it if no cluster uses it"
                );
            }
        }
    }
    Ok(())
}

/// The publisher cannot tell a copy from its source. Without the name of the slot, even
/// `DROP SUBSCRIPTION` leaves that alone.
pub(crate) async fn detach_subscriptions(
    server: &Postgres,
    dir: &Path,
    session: &Session,
) -> Outcome<()> {
    let rows = session.rows(DETACH_SUBSCRIPTIONS, STATEMENT_TIMEOUT).await;
    for row in rows.tried(|| "disable the subscriptions".to_owned())? {
        let [database, name, slot, enabled] =
            [0, 1, 2, 3].map(|it| row.get(it).unwrap_or_default().to_owned());
        log_warning!(
            "the subscription {name:?} in the database {database:?} was disabled, because the source cluster may still use its slot {slot}",
            hint = "if this cluster replaces the source, run pgherd release-copy"
        );
        Disabled::update(server, dir, |record| {
            (record.subscriptions).retain(|it| it.database != database || it.name != name);
            record.subscriptions.push(Subscription {
                database,
                name,
                slot,
                was_enabled: enabled == "t",
            });
        })?;
    }
    Ok(())
}

/// Queries of the copy can reach these servers with the credentials of the source.
pub(crate) async fn log_foreign_servers(
    private: &PrivateServer<'_>,
    session: &Session,
    login: &Credentials,
) {
    for database in session.column(DATABASES).await.unwrap_or_default() {
        let names = async {
            let session = private.session_in(&database, login).await?;
            let names = session.column(FOREIGN_SERVERS).await;
            names.tried(|| "query them".to_owned())
        };
        match names.await {
            Ok(names) if names.is_empty() => {}
            Ok(names) => log_warning!(
                "the database {database:?} has foreign servers, which this copy can reach with the source's credentials: {}",
                names.join(", "),
                hint = "unless this cluster replaces the source, change or drop them"
            ),
            Err(cause) => {
                log::warn!(
                    "could not list the foreign servers of the database {database:?}: {cause}"
                );
            }
        }
    }
}

/// All copies have the system identifier of their source, so pgBackRest would let them share a stanza.
pub fn require_unused_repository(
    options: &PostgresOptions,
    work: PathBuf,
    control: &OperationControl,
) -> Outcome<()> {
    stanza_conflict(options, work, control)?.map_or(Ok(()), Err)
}

/// The refusal of a new cluster, if its stanza exists. Fails if the repository cannot be read.
pub(crate) fn stanza_conflict(
    options: &PostgresOptions,
    work: PathBuf,
    control: &OperationControl,
) -> Outcome<Option<OperationError>> {
    let Some(own) = &options.backup else {
        return Ok(None);
    };
    let catalog = Repository::open(own, options, work, control)?.catalog()?;
    Ok(catalog.map(|_| {
        OperationError::failed(err!(
            "cannot create a cluster: the repository {} already has the stanza {}",
            own.location,
            own.stanza,
            hint = "if it has a lost cluster's latest backups, restore from it; in either case, \
                    give the new cluster an unused repository"
        ))
    }))
}

/// Removes everything with which the restored configuration refers to the archive or to the
/// machine of its source, or would act on its behalf.
fn detach(server: &Postgres, dir: &Path) -> Outcome<()> {
    let cache = dir.join("patroni.dynamic.json");
    files::remove(&cache)?;
    let tree = Tree::read(dir, |it| Entry::of(it.as_os_str()) != Entry::Data)?;
    for (path, kind) in tree.files {
        if kind.is_file() && path.to_string_lossy().contains(".conf") {
            let file = dir.join(path);
            let missing = with_missing_paths(&file)?;
            let is_unwanted = |name: &str| {
                missing
                    .iter()
                    .any(|it| it == name || (name == "ssl" && it.starts_with("ssl_")))
                    || ARCHIVE_PARAMETERS
                        .contains(&name.strip_prefix("pgherd.suspended_").unwrap_or(name))
            };
            crate::config_files::auto_conf::remove_from(server, dir, &file, is_unwanted)?;
            for (parameter, removed) in preloaded::remove_outward(server, dir, &file)? {
                Disabled::update(server, dir, |record| {
                    record
                        .libraries
                        .entry(parameter)
                        .or_default()
                        .extend(removed);
                })?;
            }
        }
    }
    Ok(())
}

/// The parameters in a configuration file whose files or directories do not exist on this machine.
fn with_missing_paths(file: &Path) -> Outcome<Vec<String>> {
    let text = files::read(file)?.unwrap_or_default();
    let is_users = file.ends_with("postgresql.auto.conf") || !is_generated(&text);
    let mut missing = Vec::new();
    for (name, value) in String::from_utf8_lossy(&text).lines().filter_map(setting) {
        let is_path = ["_file", "_dir", "_directory"]
            .iter()
            .any(|it| name.ends_with(it));
        if is_path && value.starts_with('/') && !Path::new(&value).exists() && is_users {
            log::warn!(
                "{name} is not carried over from the backup, because {value} does not exist"
            );
            missing.push(name);
        }
    }
    Ok(missing)
}
