//! The effective configuration, merged from defaults, the dynamic configuration and the local one.

use crate::conditions::SETTING_IGNORED;
use crate::settings::controlled::{controlled, is_controlled, wal_keep_size};
use crate::settings::options::PostgresOptions;
use pgherd_conditions::FindingSet;
use pgherd_dynamic_config::{
    DynamicConfig, Networks, Overlay, Parameters, RoleClass, Scripts, StandbySection,
};
use pgherd_types::site_record::SiteRole;
use pgherd_types::{Error, Settings, SyncMode, err};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The configuration that the server must run with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerConfig {
    /// Parameters for the command line, where `ALTER SYSTEM` cannot change them, and for the
    /// configuration file.
    pub controlled: BTreeMap<String, String>,
    /// Parameters for the configuration file only.
    pub parameters: BTreeMap<String, String>,
    /// Lines of `pg_hba.conf`; empty leaves the file alone.
    pub pg_hba: Vec<String>,
    pub networks: Networks,
    /// Lines of `pg_ident.conf`; empty leaves the file alone.
    pub pg_ident: Vec<String>,
    /// Lines of `pg_hosts.conf`; empty leaves the file alone.
    pub pg_hosts: Vec<String>,
    /// Recovery parameters of the user (`restore_command`, …).
    pub recovery: BTreeMap<String, String>,
    /// Overrides that apply only in one role.
    pub overlays: BTreeMap<RoleClass, Overlay>,
    /// Set if this cluster is a standby cluster: its leader streams from another cluster.
    pub standby_cluster: Option<StandbySection>,
    /// A synchronous mode is on.
    pub is_synchronous: bool,
    /// `synchronous_mode_strict`.
    pub is_strict: bool,
    /// `synchronous_mode_strict` applies, because a synchronous mode is on.
    pub requires_standby: bool,
    /// Standbys stream through replication slots.
    pub use_slots: bool,
    /// The configuration has permanent logical slots.
    pub logical_slots: bool,
    /// pgherd sets `synchronized_standby_slots`: consumers of logical slots wait for standbys.
    pub consumers_wait: bool,
    /// How long a primary may take to start, and a `pre_promote` script to finish.
    pub primary_start_timeout: Duration,
    /// Replaces `pg_ctl_timeout` in a synchronous mode: how long the fast shutdown of a primary may
    /// take.
    pub primary_stop_timeout: Option<Duration>,
    /// The user's scripts.
    pub scripts: Scripts,
}

impl ServerConfig {
    /// The `restore_command` in pgherd's configuration, unless it is empty.
    pub fn restore_command(&self) -> Option<&str> {
        let name = "restore_command";
        let command = self.recovery.get(name).or(self.parameters.get(name))?;
        Some(command.as_str()).filter(|it| !it.trim().is_empty())
    }

    /// The configured directories of the Unix sockets, without abstract names.
    pub(crate) fn socket_directories(&self, data_dir: &Path) -> impl Iterator<Item = PathBuf> {
        let directories = self.parameters.get("unix_socket_directories");
        directories
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(|name| name.trim().trim_matches('"'))
            .filter(|name| !name.is_empty() && !name.starts_with('@'))
            .map(|name| data_dir.join(name))
    }

    /// Merges the dynamic configuration with the local one.
    pub fn merge(
        options: &PostgresOptions,
        dynamic: &DynamicConfig,
        findings: &FindingSet,
    ) -> Self {
        let (shared, settings) = (&dynamic.postgresql, &dynamic.settings);
        let mut parameters = lower_case(&options.default_parameters);
        parameters.extend(shared.parameters.clone());
        parameters.extend(lower_case(&options.parameters));
        let mut recovery = options
            .recovery_conf
            .as_ref()
            .map_or_else(|| shared.recovery_conf.clone(), lower_case);
        take_recovery_parameters(&mut parameters, &mut recovery, findings);
        recovery.retain(|name, _| is_user_recovery_parameter(name));
        if let Some(section) = &dynamic.standby_cluster {
            let commands = [
                ("restore_command", &section.restore_command),
                ("archive_cleanup_command", &section.archive_cleanup_command),
            ];
            for (name, command) in commands {
                if let Some(command) = command {
                    recovery.insert(name.to_owned(), command.clone());
                }
            }
        }
        if let Some(command) = options.own_restore_command() {
            recovery
                .entry("restore_command".to_owned())
                .or_insert(command);
            parameters
                .entry("archive_mode".to_owned())
                .or_insert_with(|| "on".to_owned());
        }
        // The agent does not restart a crashed server in maintenance mode.
        if settings.pause
            && let Some(value) = parameters.get_mut("restart_after_crash")
        {
            "on".clone_into(value);
        }
        if let Some(role) = dynamic.site_role {
            parameters.insert(SiteRole::PARAMETER.to_owned(), role.to_string());
        }
        parameters.retain(|name, _| !is_controlled(name));
        parameters.insert(
            "wal_keep_size".to_owned(),
            wal_keep_size(&shared.parameters, findings),
        );
        Self {
            controlled: controlled(options, &shared.parameters, findings),
            parameters,
            pg_hba: local_or(&options.pg_hba, &shared.pg_hba),
            networks: shared.networks.clone(),
            pg_ident: local_or(&options.pg_ident, &shared.pg_ident),
            pg_hosts: local_or(&options.pg_hosts, &shared.pg_hosts),
            recovery,
            overlays: overlays(options, &shared.roles, findings),
            is_synchronous: settings.sync_mode() != pgherd_types::SyncMode::Off,
            is_strict: settings.sync.strict,
            requires_standby: settings.is_strict(),
            use_slots: settings.use_slots,
            logical_slots: settings.slots.logical().next().is_some(),
            consumers_wait: settings.use_slots && settings.slots.consumers_wait,
            standby_cluster: dynamic.standby_cluster.clone(),
            primary_start_timeout: settings.start_timeout(),
            primary_stop_timeout: primary_stop_timeout(settings),
            scripts: options.scripts.over(shared.scripts.clone()),
        }
    }

    /// The value of a parameter for a server in this role.
    pub fn parameter(&self, role: RoleClass, name: &str) -> Option<&str> {
        let overlay = self
            .overlays
            .get(&role)
            .and_then(|overlay| overlay.parameters.as_ref()?.get(name));
        overlay
            .or_else(|| self.parameters.get(name))
            .map(String::as_str)
    }

    /// The configuration of a server in this role.
    pub fn for_role(&self, role: RoleClass) -> Self {
        let mut config = Self {
            overlays: BTreeMap::new(),
            ..self.clone()
        };
        let Some(overlay) = self.overlays.get(&role).cloned() else {
            return config;
        };
        config
            .parameters
            .extend(overlay.parameters.unwrap_or_default());
        config.pg_hba = overlay.pg_hba.unwrap_or(config.pg_hba);
        config.pg_ident = overlay.pg_ident.unwrap_or(config.pg_ident);
        config.pg_hosts = overlay.pg_hosts.unwrap_or(config.pg_hosts);
        config
    }
}

/// A key of the local configuration replaces the same key of the dynamic one; their parameters are
/// not merged.
fn overlays(
    options: &PostgresOptions,
    shared: &BTreeMap<RoleClass, Overlay>,
    findings: &FindingSet,
) -> BTreeMap<RoleClass, Overlay> {
    let (mut merged, mut ignored) = (BTreeMap::new(), Vec::new());
    for role in RoleClass::ALL {
        let local = options.overlays.get(&role).cloned().unwrap_or_default();
        let dynamic = shared.get(&role).cloned().unwrap_or_default();
        let mut overlay = local.over(dynamic);
        let key = format!("parameters_{}", role.suffix());
        overlay.parameters = overlay
            .parameters
            .map(|parameters| usable_in_overlay(&parameters, &key, &mut ignored));
        if !overlay.is_empty() {
            merged.insert(role, overlay);
        }
    }
    findings.set_joined(&SETTING_IGNORED, "role parameters", &ignored);
    merged
}

fn usable_in_overlay(parameters: &Parameters, key: &str, ignored: &mut Vec<Error>) -> Parameters {
    let mut usable = lower_case(parameters);
    usable.retain(|name, _| {
        let refused = is_controlled(name) || is_recovery_parameter(name);
        if refused {
            ignored.push(err!(
                "ignoring parameter {name} in postgresql.{key}: it cannot depend on the role",
                hint = "set it in postgresql.parameters"
            ));
        }
        !refused
    });
    usable
}

/// Moves recovery parameters from `postgresql.parameters` to those of `recovery_conf`, where they
/// belong. They replace the values there.
fn take_recovery_parameters(
    parameters: &mut Parameters,
    recovery: &mut Parameters,
    findings: &FindingSet,
) {
    let names: Vec<String> = parameters
        .keys()
        .filter(|name| is_recovery_parameter(name))
        .cloned()
        .collect();
    let mut ignored = Vec::new();
    for name in names {
        let Some(value) = parameters.remove(&name) else {
            continue;
        };
        if is_user_recovery_parameter(&name) {
            ignored.push(err!(
                "parameter {name} in postgresql.parameters is applied as a recovery parameter",
                hint = "move it to postgresql.recovery_conf"
            ));
            recovery.insert(name, value);
        } else {
            ignored.push(err!(
                "ignoring parameter {name} in postgresql.parameters: it is managed by pgherd",
                hint = "remove it"
            ));
        }
    }
    findings.set_joined(&SETTING_IGNORED, "recovery parameters", &ignored);
}

/// Applies in a synchronous mode only. Zero means that it is not set.
fn primary_stop_timeout(settings: &Settings) -> Option<Duration> {
    let applies = settings.sync.mode != SyncMode::Off && !settings.primary_stop_timeout.is_zero();
    applies.then_some(settings.primary_stop_timeout)
}

/// Does this parameter belong in the recovery section of the configuration file?
pub fn is_recovery_parameter(name: &str) -> bool {
    matches!(
        name,
        "primary_conninfo"
            | "primary_slot_name"
            | "restore_command"
            | "archive_cleanup_command"
            | "recovery_end_command"
            | "recovery_min_apply_delay"
            | "promote_trigger_file"
    ) || name.starts_with("recovery_target")
}

/// Is this a recovery parameter that the user may set?
pub(crate) fn is_user_recovery_parameter(name: &str) -> bool {
    is_recovery_parameter(name)
        && !name.starts_with("recovery_target")
        && !matches!(
            name,
            "primary_conninfo" | "primary_slot_name" | "promote_trigger_file"
        )
}

fn local_or(local: &[String], shared: &[String]) -> Vec<String> {
    if local.is_empty() {
        shared.to_vec()
    } else {
        local.to_vec()
    }
}

fn lower_case(map: &Parameters) -> Parameters {
    map.iter()
        .map(|(name, value)| (name.to_lowercase(), value.clone()))
        .collect()
}

#[cfg(test)]
mod tests;
