//! Checks the libraries that sessions preload, and the output plugins of permanent logical slots.
//!
//! A standby copies and advances a slot without loading its plugin, and a minor upgrade can disallow
//! the plugin of an existing slot.

use super::{Finding, Inputs, Replication};
use crate::conditions::{FILE_INVALID, OUTPUT_PLUGIN_UNAVAILABLE};
use crate::settings::libraries::{self, ALLOWED_PLUGINS, INSTALL_HINT, allow_hint, library_names};
use crate::sql::server_facts::ServerFacts;
use pgherd_dynamic_config::RoleClass;
use pgherd_types::err;
use std::path::Path;

pub(super) fn check(
    server: &Inputs,
    replication: &Replication,
    facts: &ServerFacts,
) -> Vec<Finding> {
    let (dynamic, config) = (&server.dynamic, &server.config);
    if !config.use_slots {
        return Vec::new();
    }
    let as_primary = config.parameter(RoleClass::Primary, ALLOWED_PLUGINS);
    let is_allowed = |plugin: &str| {
        let Some(in_force) = facts.allowed_plugins.as_deref() else {
            return true;
        };
        let lists = [in_force].into_iter().chain(as_primary);
        lists.flat_map(library_names).any(|name| name == plugin)
    };
    let slots = dynamic.settings.slots.logical();
    // The failed creation of a slot is reported with PostgreSQL's own error.
    let slots = slots.filter(|(name, _)| replication.in_recovery || facts.slots.contains(name));
    let problems = slots.filter_map(|(name, decoding)| {
        let plugin = &decoding.plugin;
        let cause = if !is_installed(plugin, facts, &server.options.data_dir) {
            err!("is not installed", hint = "{INSTALL_HINT}")
        } else if !is_allowed(plugin) {
            err!("is not allowed", hint = "{}", allow_hint(plugin))
        } else {
            return None;
        };
        let text = cause.reword(|cause| {
            format!("the output plugin {plugin} of replication slot {name} {cause}")
        });
        Some(Finding::new(&OUTPUT_PLUGIN_UNAVAILABLE, name, text))
    });
    problems.collect()
}

/// Checks `session_preload_libraries`. The agent's own sessions override the parameter,
/// so they succeed while every other login fails.
pub(super) fn preload_errors(server: &Inputs, list: &str, facts: &ServerFacts) -> Vec<Finding> {
    let missing =
        library_names(list).filter(|it| !is_installed(it, facts, &server.options.data_dir));
    missing
        .map(|name| {
            let text = err!(
                "every login fails, because session_preload_libraries names the missing library \
                 {name}",
                hint = "install it, or correct the parameter"
            );
            Finding::new(&FILE_INVALID, name, text)
        })
        .collect()
}

fn is_installed(name: &str, facts: &ServerFacts, data_dir: &Path) -> bool {
    libraries::is_installed(
        name,
        &facts.library_path,
        &facts.library_directory,
        data_dir,
    )
}
