//! Writes PostgreSQL's configuration files: `postgresql.conf`, `pg_hba.conf`, `pg_ident.conf` and
//! `standby.signal`.
//!
//! Every file is written under a temporary name, flushed and renamed, so that PostgreSQL never
//! reads a partial file.
//!
//! - Locations and syntax: `config_paths`, `debian`, `format`.
//! - Applying a change: `reload`, `warm_reload`.
//! - The user's parameters: `users_file`, `users_data`, `auto_conf`, `auto_conf_advice`,
//!   `overrides`, `last_options`.
//! - Validation: `parameter_check`, `parameter_validation`, `settings_trial`, `shutdown_timeout`,
//!   `write_check`.
//! - Standby: `recovery_section`, `recovery_drift`, `recovery_target`, `restore_command`,
//!   `check_link`, `hot_standby`, `tcp_timeouts`.
//! - Synchronous replication: `sync_names`, `sync_flag`, `first_commits`, `commit_release`,
//!   `waited_slots`.
//! - Authentication and TLS: `access_files`, `hosts_file`, `certificate`, `passfile`, `tool_login`.
//! - A cluster from a backup: `preloaded`.
//! - Copies to fall back on: `cache_file`, `config_backup`, `settings_that_worked`.

pub(crate) mod access_files;
pub mod auto_conf;
pub(crate) mod auto_conf_advice;
pub mod cache_file;
pub(crate) mod certificate;
pub(crate) mod check_link;
pub(crate) mod commit_release;
pub(crate) mod config_backup;
pub mod config_paths;
pub mod debian;
pub mod first_commits;
pub mod format;
mod hosts_file;
pub(crate) mod hot_standby;
pub(crate) mod last_options;
pub(crate) mod overrides;
pub mod parameter_check;
pub(crate) mod parameter_validation;
pub(crate) mod passfile;
pub mod preloaded;
pub(crate) mod recovery_drift;
pub(crate) mod recovery_section;
pub mod recovery_target;
pub mod reload;
pub mod restore_command;
pub(crate) mod settings_that_worked;
pub mod settings_trial;
pub(crate) mod shutdown_timeout;
pub(crate) mod sync_flag;
pub(crate) mod sync_names;
pub(crate) mod tcp_timeouts;
pub mod tool_login;
pub(crate) mod users_data;
pub(crate) mod users_file;
pub(crate) mod waited_slots;
pub(crate) mod warm_reload;
pub(crate) mod write_check;

use crate::config_files::access_files::Replaced;
use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::format::{HEAD, RECOVERY_HEAD, quoted, render};
pub(crate) use crate::config_files::recovery_section::Recovery;
use crate::config_files::recovery_section::section;
use crate::process::error::Outcome;
use crate::server::file_modes::write_server_file;
use crate::server::standby_names::PARAMETER as STANDBY_NAMES;
use crate::server::{Postgres, archive_status, control_data, files, flush};
use crate::settings::access_file::AccessFile;
use crate::settings::controlled::wal_keep_segments;
use crate::settings::server_config::{ServerConfig, is_recovery_parameter};
use pgherd_dynamic_config::RoleClass;
use pgherd_types::sync::PLACEHOLDER;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;

/// The first version with `wal_keep_size`.
const WAL_KEEP_SIZE_SINCE: u32 = 13;

/// The first version with `archive_library`.
pub const ARCHIVE_LIBRARY_SINCE: u32 = 15;

/// The first version with built-in synchronization of logical slots to standbys.
const COPIES_SLOTS_SINCE: u32 = 17;

#[derive(Debug, Default)]
pub(crate) struct Written {
    /// At least one file has changed.
    pub changed: bool,
    /// The authentication files that changed; a running server must validate them before it
    /// reloads.
    pub replaced: Vec<Replaced>,
}

/// Writes the configuration files. Returns true if one has changed.
pub(crate) fn write(server: &Postgres, recovery: Recovery<'_>) -> Outcome<bool> {
    write_in_place(server, recovery).map(|written| written.changed)
}

/// Writes the configuration files, and also returns the authentication files that a running server
/// must validate.
pub(crate) fn write_in_place(server: &Postgres, recovery: Recovery<'_>) -> Outcome<Written> {
    let dir = &server.options.data_dir;
    let config = server.config();
    let role = server.role_class(dir, &recovery);
    let raised = hot_standby::raise(server, role, config.controlled.clone())?;
    let written = write_files(
        server,
        dir,
        &config.for_role(role),
        raised.parameters,
        &recovery,
    )?;
    cache_file::write(server);
    Ok(written)
}

/// Writes the configuration files into a staged data directory.
pub(crate) fn write_at(
    server: &Postgres,
    dir: &Path,
    config: &ServerConfig,
    recovery: Recovery<'_>,
) -> Outcome<bool> {
    let config = config.for_role(server.role_class(dir, &recovery));
    write_files(server, dir, &config, config.controlled.clone(), &recovery)
        .map(|written| written.changed)
}

/// The parameters that the main file of the data directory would get now.
pub(crate) fn main_parameters(
    server: &Postgres,
    recovery: &Recovery<'_>,
) -> Outcome<BTreeMap<String, String>> {
    let dir = &server.options.data_dir;
    let config = server.config();
    let role = server.role_class(dir, recovery);
    let raised = hot_standby::raise(server, role, config.controlled.clone())?;
    let old = fs::read_to_string(ConfigPaths::of(server).main()).unwrap_or_default();
    parameters(
        server,
        dir,
        &config.for_role(role),
        raised.parameters,
        recovery,
        &old,
    )
}

fn write_files(
    server: &Postgres,
    dir: &Path,
    config: &ServerConfig,
    controlled: BTreeMap<String, String>,
    recovery: &Recovery<'_>,
) -> Outcome<Written> {
    server.renew_certificate();
    let _one_writer = server.config_writers.lock();
    let paths = ConfigPaths::within(server, dir);
    paths.prepare(server)?;
    let major_version = control_data::major_version(dir).unwrap_or(WAL_KEEP_SIZE_SINCE);
    let old = fs::read_to_string(paths.main()).unwrap_or_default();
    let config = &with_usable_recovery(server, config)?;
    let section = section(server, dir, config, recovery, &old, major_version)?;
    let all = parameters(server, dir, config, controlled, recovery, &old)?;
    let text = format!(
        "{HEAD}{}{}{}\n{}\n{RECOVERY_HEAD}{section}",
        render(&defaults(server, dir)),
        include(server, &paths)?,
        certificate::include(server),
        render(&all)
    );
    let mut changed = paths.write_if_changed(server, &paths.main(), &text)?;
    if dir == server.options.data_dir {
        let names = all.get(STANDBY_NAMES).map_or("", String::as_str);
        server.standby_names.configured(names);
    }
    changed |= auto_conf::apply_archive_suspension(server, dir)?;
    let replaced = access_files::write(server, &paths, config)?;
    changed |= !replaced.is_empty();
    changed |= hosts_file::write(server, config, dir)?;
    Ok(Written { changed, replaced })
}

/// The parameters for the main file outside its recovery section; `old` is the current file
/// contents.
pub(crate) fn parameters(
    server: &Postgres,
    dir: &Path,
    config: &ServerConfig,
    controlled: BTreeMap<String, String>,
    recovery: &Recovery<'_>,
    old: &str,
) -> Outcome<BTreeMap<String, String>> {
    let major_version = control_data::major_version(dir).unwrap_or(WAL_KEEP_SIZE_SINCE);
    let mut parameters = config.parameters.clone();
    if major_version < WAL_KEEP_SIZE_SINCE
        && let Some(size) = parameters.remove("wal_keep_size")
    {
        parameters.insert("wal_keep_segments".to_owned(), wal_keep_segments(&size));
    }
    if server.needs_standby_feedback(config) {
        parameters.insert("hot_standby_feedback".to_owned(), "on".to_owned());
        if major_version >= COPIES_SLOTS_SINCE && server.copies_slots() {
            parameters
                .entry("sync_replication_slots".to_owned())
                .or_insert_with(|| "on".to_owned());
        }
    }
    let mut all = server.checked_parameters("parameters", &parameters)?;
    if major_version >= shutdown_timeout::SINCE {
        let value = shutdown_timeout::value(
            server,
            all.get(shutdown_timeout::PARAMETER).map(String::as_str),
        );
        all.insert(shutdown_timeout::PARAMETER.to_owned(), value);
    }
    all.extend(controlled);
    if server.archive_is_suspended() {
        let library = (major_version >= ARCHIVE_LIBRARY_SINCE).then_some("archive_library");
        for name in ["archive_command", "restore_command"]
            .into_iter()
            .chain(library)
        {
            all.insert(name.to_owned(), String::new());
        }
    }
    // Read under the file lock, so that an older value never overwrites a newer one.
    let is_replica = server.role_class(dir, recovery) == RoleClass::Replica;
    let has_flag = config.is_synchronous && server.standby_names.standby_flag() == Some(true);
    if let Some(names) = server.own_standby_names(is_replica) {
        all.insert(STANDBY_NAMES.to_owned(), names);
    } else if is_replica && (config.requires_standby || has_flag) {
        // The checkpointer sets its flag now, so that a promotion need not wait for it.
        let names = all.entry(STANDBY_NAMES.to_owned()).or_default();
        if names.is_empty() {
            PLACEHOLDER.clone_into(names);
        }
    }
    if server
        .config_writers
        .delays_sessions
        .load(Ordering::Relaxed)
    {
        all.insert(first_commits::PARAMETER.to_owned(), "1".to_owned());
    }
    if server.directives.cancels_conflicts.load(Ordering::Relaxed) {
        for name in ["max_standby_archive_delay", "max_standby_streaming_delay"] {
            all.insert(name.to_owned(), "0".to_owned());
        }
    }
    // A standby's file may have been cloned from its source and list slots that do not exist here.
    let is_primary = server.role_class(dir, recovery) == RoleClass::Primary;
    let own_text = if is_primary { old } else { "" };
    if let Some(slots) = server
        .directives
        .waited_slots
        .value(config, major_version, own_text)
    {
        all.insert(waited_slots::PARAMETER.to_owned(), slots);
    }
    let slot_limit = *server.directives.slot_limit.lock();
    if let Some(limit) = slot_limit.filter(|limit| limit.on_primary == is_primary) {
        all.entry("max_slot_wal_keep_size".to_owned())
            .or_insert_with(|| format!("{}MB", limit.bytes >> 20));
    }
    // The waiting segments of a former primary get a second link (`operations/unarchived_wal.rs`).
    let archives_itself =
        is_primary || all.get("archive_mode").is_some_and(|mode| mode == "always");
    if !archives_itself
        && archive_status::ready(dir)
            .iter()
            .any(|name| !name.ends_with(".history"))
    {
        all.insert("wal_recycle".to_owned(), "off".to_owned());
    }
    // A staged directory is configured with the paths it will have once it is installed.
    let final_paths = ConfigPaths::of(server);
    for file in AccessFile::ALL {
        let ours = file.path(&final_paths);
        let path = final_paths
            .users_own(config, file.parameter(), &ours)
            .unwrap_or(ours);
        all.insert(file.parameter().to_owned(), path.display().to_string());
    }
    if let Some(path) = hosts_file::path(&final_paths, config, dir) {
        all.insert(hosts_file::PARAMETER.to_owned(), path.display().to_string());
    }
    if dir == server.options.data_dir && final_paths.is_outside() {
        all.insert("data_directory".to_owned(), dir.display().to_string());
    }
    Ok(all)
}

/// Validates the user's recovery parameters and those of the `standby_cluster` section, because an
/// invalid value would prevent startup.
fn with_usable_recovery(server: &Postgres, config: &ServerConfig) -> Outcome<ServerConfig> {
    let mut config = ServerConfig {
        recovery: server.checked_parameters("recovery_conf", &config.recovery)?,
        ..config.clone()
    };
    let mut configured = BTreeMap::new();
    if let Some(remote) = &config.standby_cluster {
        if let Some(delay) = &remote.recovery_min_apply_delay {
            configured.insert("recovery_min_apply_delay".to_owned(), delay.clone());
        }
        if let Some(slot) = &remote.slot {
            configured.insert("primary_slot_name".to_owned(), slot.clone());
        }
    }
    let mut usable = server.checked_parameters("standby_cluster", &configured)?;
    if let Some(remote) = &mut config.standby_cluster {
        remote.recovery_min_apply_delay = usable.remove("recovery_min_apply_delay");
        remote.slot = usable.remove("primary_slot_name");
    }
    Ok(config)
}

/// These parameters precede all other lines, so that they never override the user's own.
fn defaults(server: &Postgres, dir: &Path) -> BTreeMap<String, String> {
    let mut defaults = BTreeMap::new();
    if let Some(command) = server.options.own_archive_command() {
        defaults.insert("archive_command".to_owned(), command);
        defaults.insert("archive_timeout".to_owned(), "60s".to_owned());
    }
    let has_init_sync =
        control_data::major_version(dir).is_some_and(|version| version >= flush::INIT_SYNC_SINCE);
    if has_init_sync && flush::is_syncfs_sufficient(dir) {
        defaults.insert(flush::INIT_SYNC.to_owned(), "syncfs".to_owned());
    }
    defaults
}

fn include(server: &Postgres, paths: &ConfigPaths) -> Outcome<String> {
    let file = match &server.current().custom_conf {
        Some(custom) => custom.clone(),
        None if files::exists(&paths.base())? => paths.base_name(),
        None => return Ok(String::new()),
    };
    Ok(format!("include '{}'\n", quoted(&file)))
}

/// Creates or removes `standby.signal`, which makes the server start in recovery. A restarting
/// standby already has the file, so no disk write is needed.
pub fn set_standby_signal(server: &Postgres, dir: &Path, wanted: bool) -> Outcome<()> {
    if wanted {
        return write_standby_signal(server, dir, "");
    }
    files::remove(&dir.join("standby.signal"))?;
    files::remove(&dir.join("recovery.signal"))
}

/// Makes the data directory a standby's. Without an upstream, a former primary is recorded as such.
pub(crate) fn signal_standby(server: &Postgres, has_upstream: bool) -> Outcome<()> {
    let dir = &server.options.data_dir;
    let mut content = String::new();
    if !has_upstream && let Some(version) = control_data::major_version(dir) {
        let control = server.known_control.read(&server.options)?;
        let control = control.control_data(dir, version)?;
        if control.was_primary {
            content = control_data::former_primary_signal(control.wal_timeline());
        }
    }
    write_standby_signal(server, dir, &content)
}

fn write_standby_signal(server: &Postgres, dir: &Path, content: &str) -> Outcome<()> {
    let signal = dir.join("standby.signal");
    if fs::read(&signal).is_ok_and(|it| it == content.as_bytes()) {
        return Ok(());
    }
    write_server_file(dir, &signal, content, server.options.run_as)
}

/// Removes the parameters that pgherd sets from `postgresql.auto.conf`.
pub(crate) fn clean_auto_conf(server: &Postgres, dir: &Path) -> Outcome<()> {
    let owns_names = server.standby_names.set_by_agent().is_some();
    let owns_waited = server.config().consumers_wait;
    let is_ours = |name: &str| {
        is_recovery_parameter(name)
            || (owns_names && name == STANDBY_NAMES)
            || (owns_waited && name == waited_slots::PARAMETER)
    };
    auto_conf::remove(server, dir, is_ours)
}

impl Postgres {
    /// The role that the configuration is written for.
    pub(crate) fn role_class(&self, dir: &Path, recovery: &Recovery<'_>) -> RoleClass {
        if matches!(recovery, Recovery::Primary) || !control_data::has_signal_file(dir) {
            return RoleClass::Primary;
        }
        if self.leads_standby_cluster() {
            RoleClass::StandbyLeader
        } else {
            RoleClass::Replica
        }
    }
}
