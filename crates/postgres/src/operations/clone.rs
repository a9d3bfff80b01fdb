//! Creates a replica by trying the configured methods in order. An existing data directory is
//! removed only if it is to be replaced, and only once the clone is complete. If there is no disk
//! space for both, it is removed first (`data_dir/free_space.rs`).

use crate::config_files::{self, Recovery, config_backup, debian, passfile};
use crate::data_dir::source_query::query_source;
use crate::data_dir::staging::{install, require_replaceable};
use crate::data_dir::tool::{Tool, file_name};
use crate::data_dir::wal::wal_gap;
use crate::data_dir::{
    copy_layout, free_space, in_place, interrupted, mounts, operation_marker, outside, own_files,
};
use crate::operations::replica_plan::{ReplicaPlan, Source};
use crate::operations::resume_restore::{self, Resumption};
use crate::operations::{basebackup, from_repository, source_configuration, unarchived_wal};
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::repository::Repository;
use crate::repository::results::RecordedFailure;
use crate::server::{Postgres, control_data, files};
use crate::settings::methods::{CloneMethod, ReplicaMethod};
use pgherd_sql_client::conninfo::pair;
use pgherd_state_file::names;
use pgherd_types::{Error, Upstream, bail};
use std::path::Path;
use std::time::SystemTime;

/// Clones the member `from`. PostgreSQL is left stopped and configured as its standby. A non-empty
/// data directory is an error unless it is to be replaced, in which case it is kept until the clone
/// is complete, if there is space for both.
pub async fn clone_from(
    server: &Postgres,
    from: &Upstream,
    replace: bool,
    control: &OperationControl,
) -> Outcome<()> {
    let methods = methods(server, replace, false)?;
    create(server, Some(from), methods, replace, control).await
}

/// Like `clone_from`, but restores a fresh backup instead, unless methods are configured.
pub async fn clone_preferring_backup(
    server: &Postgres,
    from: &Upstream,
    replace: bool,
    control: &OperationControl,
) -> Outcome<()> {
    let methods = methods(server, replace, true)?;
    create(server, Some(from), methods, replace, control).await
}

fn methods(server: &Postgres, replace: bool, prefers_backup: bool) -> Outcome<Vec<CloneMethod>> {
    let (mut methods, dynamic) = (server.clone_methods(), server.dynamic());
    let is_default = server.current().create_replica_methods.is_empty()
        && dynamic.postgresql.replica_methods.is_empty()
        && dynamic.standby_cluster.is_none();
    if is_default && server.options.backup.is_some() {
        // Replacing only the files that differ needs neither a second copy nor the primary's disks.
        if replace || control_data::is_incomplete(&server.options)? {
            methods.insert(0, CloneMethod::Repository);
        } else if prefers_backup {
            methods.insert(0, CloneMethod::FreshBackup);
        }
    }
    Ok(methods)
}

/// Clones the member `from` with pg_basebackup instead of the configured methods.
pub async fn clone_by_basebackup(
    server: &Postgres,
    from: &Upstream,
    replace: bool,
    control: &OperationControl,
) -> Outcome<()> {
    create(
        server,
        Some(from),
        vec![CloneMethod::Basebackup],
        replace,
        control,
    )
    .await
}

/// Creates a replica without another member, for example from a backup. PostgreSQL is stopped
/// afterwards and set up as a standby without an upstream.
pub async fn restore(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let methods: Vec<CloneMethod> = server
        .clone_methods()
        .into_iter()
        .filter(CloneMethod::needs_no_source)
        .collect();
    if methods.is_empty() {
        bail!(
            "no method in postgresql.create_replica_methods works without a leader (no_leader: true)"
        );
    }
    create(server, None, methods, false, control).await
}

async fn create(
    server: &Postgres,
    from: Option<&Upstream>,
    methods: Vec<CloneMethod>,
    replace: bool,
    control: &OperationControl,
) -> Outcome<()> {
    require_replaceable(server, replace)?;
    own_files::keep_changed_credentials(server)?;
    own_files::restore_links(server)?;
    interrupted::clear_staging(server)?;
    // After a major upgrade, the source has another version than `bin_dir` or the old data.
    let version = match from {
        Some(from) => source_version(server, from).await,
        None => None,
    };
    let local_version = control_data::major_version(&server.options.data_dir);
    if let Some(version) = version.filter(|it| local_version.is_some_and(|local| local != *it)) {
        debian::require_compatible(server, version)?;
    }
    let _binaries = version.map(|it| server.options.clone_version(it));
    unarchived_wal::save_waiting(server, control)?;
    interrupted::begin(server, "clone")?;
    let created = try_in_order(server, from, &methods, replace, control).await;
    operation_marker::finish(server)?;
    // A delta restore, a lack of disk space or a rewind that failed may have left saved files.
    created.and_then(|()| own_files::restore(server))?;
    RecordedFailure::Checksums.set(&server.options, None)
}

async fn source_version(server: &Postgres, from: &Upstream) -> Option<u32> {
    const VERSION: &str = "SELECT pg_catalog.current_setting('server_version_num')::int / 10000";
    query_source(server, from, &[VERSION]).await?.parse().ok()
}

async fn source_system(server: &Postgres, from: &Upstream) -> Option<u64> {
    const SYSTEM: &str = "SELECT system_identifier FROM pg_catalog.pg_control_system()";
    let text = query_source(server, from, &[SYSTEM]).await?;
    text.parse().ok().map(i64::cast_unsigned)
}

/// The latest backup may predate a major upgrade or a revert. The identifier is the first field of
/// the control file in every version.
fn require_system(server: &Postgres, source: Option<u64>) -> Outcome<()> {
    let file = files::read(&server.options.data_dir.join("global/pg_control"))?;
    let restored = file.and_then(|it| it.first_chunk().copied().map(u64::from_ne_bytes));
    match restored
        .zip(source)
        .filter(|(restored, source)| restored != source)
    {
        Some((restored, source)) => bail!(
            "the backup has the system identifier {restored}, but the source has {source}",
            hint = "after a major upgrade or a revert, take a new backup"
        ),
        None => Ok(()),
    }
}

async fn try_in_order(
    server: &Postgres,
    from: Option<&Upstream>,
    methods: &[CloneMethod],
    replace: bool,
    control: &OperationControl,
) -> Outcome<()> {
    let mut failures = Vec::new();
    for method in methods {
        control.check_cancelled()?;
        // An operator may have moved a cluster in or out while the previous method ran.
        require_replaceable(server, replace)?;
        outside::require_no_unlinked_parts(server, replace)?;
        let created = match (method, from) {
            (CloneMethod::Basebackup, Some(from)) => {
                by_basebackup(server, from, replace, control).await
            }
            (CloneMethod::Repository, Some(from)) => by_repository(server, from, control).await?,
            (CloneMethod::FreshBackup, Some(from)) => {
                match ReplicaPlan::require_fresh(server, from, control).await {
                    Err(OperationError::Failed(cause)) => {
                        log::info!("cloning {} instead of a backup: {cause}", from.member);
                        continue;
                    }
                    checked => checked?,
                }
                by_repository(server, from, control).await?
            }
            (CloneMethod::Tool(tool), from) => by_tool(server, tool, from, control).await,
            (_, None) => continue,
        };
        match created {
            Ok(()) => {
                log::info!("replica has been created using {}", method.name());
                return Ok(());
            }
            Err(OperationError::Failed(cause)) => {
                log::error!(
                    "could not create a replica using {}: {cause}",
                    method.name()
                );
                failures.push(cause);
            }
            Err(cancelled) => return Err(cancelled),
        }
    }
    Err(Error::join(&failures).into())
}

/// pg_basebackup writes to the staging directory, which then replaces the data directory.
async fn by_basebackup(
    server: &Postgres,
    from: &Upstream,
    replace: bool,
    control: &OperationControl,
) -> Outcome<()> {
    mounts::wal_volume(server)?;
    free_space::ensure(server, from).await?;
    free_space::remove_leftovers(server, from).await?;
    let staging = server.staging();
    let layout = copy_layout::plan(server, from).await?;
    layout.clear()?;
    let copied = basebackup::copy(server, from, &staging, &layout.options, control)
        .and_then(|()| set_up(server, &staging, Some(from)))
        .and_then(|()| control.check_cancelled())
        .and_then(|()| install(server, &layout, replace));
    if copied.is_err() {
        interrupted::discard_staging(server)?;
        layout.clear()?;
    }
    copied
}

/// Continues an interrupted restore rather than leaving it to a method that would begin again. The
/// outer error therefore skips the other methods: the next attempt continues with another source.
async fn by_repository(
    server: &Postgres,
    from: &Upstream,
    control: &OperationControl,
) -> Outcome<Outcome<()>> {
    let repository = match Repository::of(server, control) {
        Ok(repository) => repository,
        Err(cause) => return Ok(Err(cause)),
    };
    let mut resumption = Resumption::default();
    loop {
        let began = SystemTime::now();
        let restored = match Source::query(server, from).await {
            Ok(source) => restore_backup(server, (from, source), &repository).await,
            Err(cause) if in_place::has_partial_restore(server)? => return Err(cause),
            Err(cause) => Err(cause),
        };
        match restored {
            Err(OperationError::Failed(cause)) if in_place::has_partial_restore(server)? => {
                let has_progressed =
                    resume_restore::has_progressed(&server.options.data_dir, began);
                if let Err(cause) = resumption.wait(&repository, has_progressed, cause) {
                    return Ok(Err(cause));
                }
                in_place::require_own_contents(server)?;
                server.require_stopped()?;
            }
            result => return Ok(result),
        }
    }
}

async fn restore_backup(
    server: &Postgres,
    (from, source): (&Upstream, Source),
    repository: &Repository<'_>,
) -> Outcome<()> {
    let plan = ReplicaPlan::find(server, source, repository)?;
    plan.require_unrepeated(repository)?;
    if in_place::has_partial_restore(server)? {
        resume_restore::clean_up(server, plan.major_version)?;
    }
    if control_data::is_empty(&server.options.data_dir).unwrap_or(false) {
        source_configuration::inherit(server, from).await?;
    }
    in_place::save_own_files(server)?;
    let parts = outside::known_externals(server, &server.real_data_dir())?;
    let work = in_place::begin_restore(server, true)?;
    let created =
        from_repository::overwrite(server, repository, &plan.backup.label, &parts, "clone")
            .and_then(|()| plan.prepare_recovery(server, repository))
            .and_then(|()| set_up(server, &server.options.data_dir, Some(from)));
    match created {
        Ok(()) => work
            .succeeded(server)
            .and_then(|()| plan.record(server, repository)),
        Err(e) => work.failed(server).and(Err(e)),
    }
}

/// A custom method writes directly to the data directory.
async fn by_tool(
    server: &Postgres,
    method: &ReplicaMethod,
    from: Option<&Upstream>,
    control: &OperationControl,
) -> Outcome<()> {
    if method.keep_data {
        own_files::save(server)?;
    } else {
        mounts::require_none(server)?;
        if let Some(from) = from {
            free_space::ensure(server, from).await?;
        }
    }
    let source = match from {
        Some(from) => source_system(server, from).await,
        None => None,
    };
    let work = in_place::begin(server, method.keep_data, false)?;
    let created = run(server, method, from, control)
        .and_then(|()| in_place::require_data(&server.options.data_dir, &method.name))
        .and_then(|()| require_system(server, source))
        .and_then(|()| set_up(server, &server.options.data_dir, from));
    if let (Ok(()), Some(from)) = (&created, from) {
        wal_gap::warn(server, &server.options.data_dir, from).await;
    }
    match created {
        Ok(()) => work.succeeded(server),
        Err(e) => work.failed(server).and(Err(e)),
    }
}

fn run(
    server: &Postgres,
    method: &ReplicaMethod,
    from: Option<&Upstream>,
    control: &OperationControl,
) -> Outcome<()> {
    let options = &server.current();
    let user = options.user_of(&options.replication);
    let pgpass = server
        .state
        .path()
        .join(names::PGPASS.with(file_name(&method.name)));
    let mut env = Vec::new();
    if let Some(from) = from {
        let has_password = passfile::write(
            &pgpass,
            &from.host,
            from.port,
            &user,
            &options.replication,
            options.run_as,
        )?;
        if has_password {
            env.push(("PGPASSFILE", pgpass.display().to_string()));
        }
    }
    let connstring = from
        .map(|from| connstring(server, from, &user))
        .unwrap_or_default();
    let result = Tool {
        what: format!("replica method {}", method.name),
        command: &method.command,
        arguments: method.all_arguments(options, &connstring),
        env,
        operation: "clone",
        log: names::REPLICA_METHOD_LOG.with(file_name(&method.name)),
    }
    .run(server, control);
    let _ = files::remove(&pgpass);
    result
}

/// The connection string of the source. It contains no secret, because every user of the machine
/// can see the arguments of a process.
fn connstring(server: &Postgres, from: &Upstream, user: &str) -> String {
    let mut parts = vec![
        pair("dbname", &server.options.database),
        pair("user", user),
        pair("host", &from.host),
        pair("port", &from.port.to_string()),
    ];
    let options = server.options_for_source();
    let mut extra = options.replication.extra.clone();
    extra.remove("sslpassword");
    for keyword in ["sslmode", "gssencmode", "channel_binding"] {
        extra
            .entry(keyword.to_owned())
            .or_insert_with(|| "prefer".to_owned());
    }
    parts.extend(extra.iter().map(|(keyword, value)| pair(keyword, value)));
    parts.join(" ")
}

/// Configures the clone as a standby of its source, or as a standby without an upstream.
fn set_up(server: &Postgres, dir: &Path, from: Option<&Upstream>) -> Outcome<()> {
    // These files belong to the source. With `promote` the standby would be promoted at once.
    for leftover in [
        "postmaster.pid",
        "postmaster.opts",
        "recovery.signal",
        "promote",
    ] {
        let _ = files::remove(&dir.join(leftover));
    }
    config_backup::restore(server, dir)?;
    config_files::clean_auto_conf(server, dir)?;
    config_files::set_standby_signal(server, dir, true)?;
    config_files::write_at(server, dir, &server.config(), Recovery::Standby(from)).map(drop)
}
