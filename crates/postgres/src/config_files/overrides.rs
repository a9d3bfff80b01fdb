//! The keys of the dynamic configuration that have no effect on this member.

use super::auto_conf;
use crate::conditions::SETTING_OVERRIDDEN;
use crate::settings::controlled::is_controlled;
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::ServerConfig;
use pgherd_conditions::Finding;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_types::err;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const PARAMETERS: &str = "postgresql.parameters.";
const LOCAL_FILE: &str = "its configuration file sets that key";

/// The cause for each dotted key, whether or not the dynamic configuration sets it. Blocks.
pub fn overrides(
    options: &PostgresOptions,
    config: &ServerConfig,
) -> BTreeMap<String, &'static str> {
    let local = options
        .parameters
        .keys()
        .map(|it| it.to_lowercase())
        .filter(|it| it != "wal_keep_size");
    let altered = auto_conf::names(&options.data_dir)
        .into_iter()
        .map(|it| (it, "ALTER SYSTEM has set that parameter"));
    let parameters = local
        .map(|it| (it, LOCAL_FILE))
        .chain(altered)
        .filter(|(name, _)| !is_controlled(name));
    let mut all =
        BTreeMap::from_iter(parameters.map(|(name, cause)| (format!("{PARAMETERS}{name}"), cause)));
    let mut add = |key: &str, cause| all.insert(format!("postgresql.{key}"), cause);
    for key in options.overriding_keys.keys() {
        add(key, LOCAL_FILE);
    }
    if config.pg_hba.is_empty() {
        for key in ["allowed_networks", "denied_networks"] {
            add(key, "postgresql.pg_hba is not set");
        }
    }
    all
}

/// The value of a key of [`overrides`], or null.
pub fn dynamic_value(dynamic: &DynamicConfig, key: &str) -> Value {
    if let Some(name) = key.strip_prefix(PARAMETERS) {
        return json!(dynamic.postgresql.parameters.get(name));
    }
    let tree: Value = dynamic.text.parse().unwrap_or_default();
    key.split('.')
        .fold(&tree, |section, name| &section[name])
        .clone()
}

pub(crate) fn check(
    options: &PostgresOptions,
    config: &ServerConfig,
    dynamic: &DynamicConfig,
) -> Vec<Finding> {
    let local = |key: &str| match key.strip_prefix(PARAMETERS) {
        Some(name) => json!(config.parameters.get(name)),
        None => json!(
            options
                .overriding_keys
                .get(key.trim_start_matches("postgresql."))
        ),
    };
    let finding = |(key, cause): (String, &str)| {
        let value = dynamic_value(dynamic, &key);
        let differs = !value.is_null() && (cause != LOCAL_FILE || value != local(&key));
        differs.then(|| {
            Finding::new(
                &SETTING_OVERRIDDEN,
                &key,
                err!("this member ignores {key} of the dynamic configuration, because {cause}"),
            )
        })
    };
    overrides(options, config)
        .into_iter()
        .filter_map(finding)
        .collect()
}
