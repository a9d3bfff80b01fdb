//! Caches the dynamic configuration in the data directory. After startup the cached copy applies
//! until pgherd has read the `config` key. It overrides `bootstrap.dcs`, which may be years old.

use crate::conditions::FILE_NOT_WRITTEN;
use crate::config_files::config_paths::ConfigPaths;
use crate::server::Postgres;
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::ServerConfig;
use pgherd_conditions::FindingSet;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_types::ResultExt;
use std::fs;
use std::path::Path;

const NAME: &str = "patroni.dynamic.json";
/// Upper bound for the size of a plausible configuration.
const BYTES_MAX: u64 = 4 << 20;

/// The dynamic configuration in this data directory, if it is a JSON object.
pub fn cached_dynamic(data_dir: &Path) -> Option<String> {
    let path = data_dir.join(NAME);
    let has_sensible_size = fs::metadata(&path).ok()?.len() <= BYTES_MAX;
    if has_sensible_size
        && let Ok(text) = fs::read_to_string(&path)
        && serde_json::from_str::<serde_json::Map<_, _>>(&text).is_ok()
    {
        return Some(text);
    }
    log::warn!(
        "{} is too large or is not a JSON object; using bootstrap.dcs instead",
        path.display()
    );
    None
}

/// The effective configuration that the agent last applied, for commands.
pub fn cached_config(options: &PostgresOptions) -> ServerConfig {
    ServerConfig::merge(options, &dynamic(options), &FindingSet::default())
}

pub(crate) fn dynamic(options: &PostgresOptions) -> DynamicConfig {
    let cached = cached_dynamic(&options.data_dir);
    DynamicConfig::first(cached.as_ref().unwrap_or(&options.bootstrap_dcs)).unwrap_or_default()
}

/// Writes the current configuration into the data directory, which must exist. A failure is only
/// a condition.
pub(crate) fn write(server: &Postgres) {
    let path = server.options.data_dir.join(NAME);
    let written = ConfigPaths::of(server).write_if_changed(server, &path, &server.dynamic().text);
    let result = written.context("could not cache the dynamic configuration for the next start");
    server.conditions.record(&FILE_NOT_WRITTEN, NAME, result);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_json_object_is_accepted() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let with = |text: &str| {
            fs::write(dir.join(NAME), text).unwrap();
            cached_dynamic(dir)
        };
        assert_eq!(with(r#"{"ttl":7}"#).as_deref(), Some(r#"{"ttl":7}"#));
        assert_eq!(
            (with("[1]"), with(""), with("{\"ttl\":")),
            (None, None, None)
        );
        fs::remove_dir_all(dir).unwrap();
        assert_eq!(cached_dynamic(dir), None);
    }
}
