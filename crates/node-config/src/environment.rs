//! `PATRONI_*` environment variables, which override the files. Their names cannot be split by a
//! rule (`DATA_DIR` is one key, whereas `SUPERUSER_PASSWORD` spans three levels), so a table lists
//! them.

use super::environment_table::Kind::{self, Text};
use super::environment_table::{OLD_NAMES, OPEN_SECTIONS, TABLE};
use super::error::SettingsError;
use super::yaml;
use config::{ConfigError, Map, Source, Value, ValueKind};
use pgherd_types::{Error, err};

/// The configuration layer from environment variables.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub entries: Map<String, Value>,
}

impl Environment {
    /// The maps that replace those of the files instead of being merged with them, with their
    /// sections and keys. Merged labels would select other objects than Patroni's, and merged
    /// ACLs would grant more.
    pub fn whole_maps(&self) -> Vec<(&'static str, &'static str, Value)> {
        let map = |(section, key)| match &self.entries.get(section)?.kind {
            ValueKind::Table(keys) => Some((section, key, keys.get(key)?.clone())),
            _ => None,
        };
        let maps = [
            ("kubernetes", "labels"),
            ("kubernetes", "bootstrap_labels"),
            ("zookeeper", "set_acls"),
            ("zookeeper", "auth_data"),
        ];
        maps.into_iter().filter_map(map).collect()
    }
}

impl Source for Environment {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }
    fn collect(&self) -> Result<Map<String, Value>, ConfigError> {
        Ok(self.entries.clone())
    }
}

/// The variable that holds a whole configuration file.
pub const CONFIGURATION: &str = "PATRONI_CONFIGURATION";

/// The text of `PATRONI_CONFIGURATION`, if it is set.
pub fn configuration(variables: &[(String, String)]) -> Option<&str> {
    variables
        .iter()
        .find(|(name, text)| name == CONFIGURATION && !text.is_empty())
        .map(|(_, text)| text.as_str())
}

/// If `PATRONI_CONFIGURATION` is set, the other variables have no effect, as with Patroni. This
/// warns about them.
pub fn ignored(variables: &[(String, String)], warnings: &mut Vec<Error>) -> Environment {
    let set = variables
        .iter()
        .filter(|(name, text)| name.starts_with("PATRONI_") && !text.is_empty());
    let others = set.filter(|(name, _)| name != CONFIGURATION);
    warnings.extend(others.map(|(name, _)| {
        err!("{name} has no effect: the configuration is read from {CONFIGURATION}")
    }));
    Environment::default()
}

/// Reads the `PATRONI_*` variables. An empty variable is treated as unset.
pub fn read(
    variables: impl IntoIterator<Item = (String, String)>,
    warnings: &mut Vec<Error>,
) -> Result<Environment, SettingsError> {
    let mut environment = Environment::default();
    let mut settings: Vec<_> = variables
        .into_iter()
        .filter(|(name, text)| name.starts_with("PATRONI_") && !text.is_empty())
        .collect();
    remove_service_links(&mut settings);
    settings.sort();
    for (name, text) in settings {
        match target(&name) {
            Some((path, kind)) => {
                let value = Value::new(Some(&name), read_text(&name, &text, kind)?);
                put(&mut environment.entries, &path, value);
            }
            None if name == CONFIGURATION => {
                warnings.push(err!(
                    "{name} has no effect: the configuration is read from the specified file"
                ));
            }
            // The unit of Patroni's RPM passes this variable as the argument.
            None if name == "PATRONI_CONFIG_LOCATION" => {}
            None => warnings.push(err!("{name}: unknown environment variable, ignored")),
        }
    }
    Ok(environment)
}

/// Kubernetes describes each Service in variables that begin with its name. For a Service named
/// `patroni-consul`, they look like the section `consul`.
fn remove_service_links(variables: &mut Vec<(String, String)>) {
    let is_link = |text: &str| {
        ["tcp://", "udp://", "sctp://"]
            .iter()
            .any(|it| text.starts_with(it))
    };
    let links = variables.iter().filter(|(_, text)| is_link(text));
    let services: Vec<_> = links
        .filter_map(|(name, _)| Some(name.strip_suffix("_PORT")?.to_owned()))
        .collect();
    let describes = |name: &str, service: &String| {
        name.strip_prefix(service).is_some_and(|rest| {
            let is_numbered = |it: &str| it.starts_with(|c: char| c.is_ascii_digit());
            matches!(rest, "_PORT" | "_SERVICE_HOST")
                || rest.starts_with("_SERVICE_PORT")
                || rest.strip_prefix("_PORT_").is_some_and(is_numbered)
        })
    };
    variables.retain(|(name, _)| !services.iter().any(|service| describes(name, service)));
}

fn target(name: &str) -> Option<(Vec<String>, Kind)> {
    if let Some((_, key)) = OLD_NAMES.iter().find(|(old, _)| *old == name) {
        return Some((vec!["log".into(), (*key).into()], Text));
    }
    for group in TABLE {
        let Some(rest) = name.strip_prefix(group.prefix) else {
            continue;
        };
        if let Some((_, kind)) = group.names.iter().find(|(n, _)| *n == rest) {
            let path = group
                .path
                .iter()
                .map(|p| (*p).to_owned())
                .chain([rest.to_lowercase()])
                .collect();
            return Some((path, *kind));
        }
    }
    let rest = name.strip_prefix("PATRONI_")?.to_lowercase();
    let (section, key) = rest.split_once('_')?;
    OPEN_SECTIONS
        .contains(&section)
        .then(|| (vec![section.to_owned(), key.to_owned()], Text))
}

fn put(map: &mut Map<String, Value>, path: &[String], value: Value) {
    match path {
        [] => {}
        [key] => {
            map.insert(key.clone(), value);
        }
        [key, rest @ ..] => {
            let child = map
                .entry(key.clone())
                .or_insert_with(|| Value::new(None, ValueKind::Table(Map::new())));
            if let ValueKind::Table(child) = &mut child.kind {
                put(child, rest, value);
            }
        }
    }
}

fn read_text(name: &str, text: &str, kind: Kind) -> Result<ValueKind, SettingsError> {
    let trimmed = text.trim();
    match kind {
        Kind::Text => Ok(ValueKind::String(text.to_owned())),
        Kind::Int => trimmed
            .parse()
            .map(ValueKind::I64)
            .map_err(|_| SettingsError::at(name, format!("must be an integer, not {trimmed}"))),
        Kind::Bool => super::section::boolean(trimmed)
            .map(ValueKind::Boolean)
            .ok_or_else(|| {
                SettingsError::at(name, format!("must be true or false, not {trimmed}"))
            }),
        Kind::List if trimmed.starts_with('{') => parse_yaml(name, &format!("[{trimmed}]")),
        Kind::List if !trimmed.starts_with('-') && !trimmed.contains('[') => {
            Ok(ValueKind::Array(comma_list(name, trimmed)))
        }
        Kind::List => match parse_yaml(name, text)? {
            list @ ValueKind::Array(_) => Ok(list),
            _ => Err(SettingsError::at(name, "must be a list: `a,b` or `[a, b]`")),
        },
        Kind::Map => {
            let braced = if trimmed.starts_with('{') {
                trimmed.to_owned()
            } else {
                format!("{{{trimmed}}}")
            };
            match parse_yaml(name, &braced)? {
                map @ ValueKind::Table(_) => Ok(map),
                _ => Err(SettingsError::at(name, "must be a map: `k: v` or `{k: v}`")),
            }
        }
    }
}

fn comma_list(name: &str, text: &str) -> Vec<Value> {
    let unquoted = |item: &str| item.trim().trim_matches(['\'', '"']).to_owned();
    let items = text
        .split(',')
        .map(unquoted)
        .filter(|item| !item.is_empty());
    items
        .map(|item| Value::new(Some(&name.to_owned()), ValueKind::String(item)))
        .collect()
}

fn parse_yaml(name: &str, text: &str) -> Result<ValueKind, SettingsError> {
    let document = yaml::parse(name, text)
        .map_err(|cause| SettingsError::at(name, err!("not valid YAML", source = cause)))?;
    Ok(document.root.kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(variables: &[(&str, &str)]) -> (String, Vec<String>) {
        let mut warnings = Vec::new();
        let variables = variables
            .iter()
            .map(|(n, t)| ((*n).to_owned(), (*t).to_owned()));
        let environment = read(variables, &mut warnings).unwrap();
        let built = config::Config::builder()
            .add_source(environment)
            .build()
            .unwrap();
        (
            built
                .try_deserialize::<serde_json::Value>()
                .unwrap()
                .to_string(),
            warnings.iter().map(ToString::to_string).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn variable_names_map_to_keys() {
        let (tree, warnings) = json(&[
            ("PATRONI_POSTGRESQL_DATA_DIR", "/data"),
            ("PATRONI_RESTAPI_CONNECT_ADDRESS", "h:8008"),
            ("PATRONI_REPLICATION_PASSWORD", "0123"),
            ("PATRONI_ETCD3_HOSTS", "'a:2379', b:2379"),
            ("PATRONI_LOGLEVEL", "DEBUG"),
            ("PATRONI_SCOPE", ""),
            ("HOME", "/root"),
        ]);
        assert_eq!(
            tree,
            r#"{"etcd3":{"hosts":["a:2379","b:2379"]},"log":{"level":"DEBUG"},"#.to_owned()
                + r#""postgresql":{"data_dir":"/data","authentication":{"replication":{"password":"0123"}}},"#
                + r#""restapi":{"connect_address":"h:8008"}}"#
        );
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn unknown_names_are_reported_and_bad_values_refused() {
        let (tree, warnings) = json(&[
            ("PATRONI_SCOEP", "x"),
            ("PATRONI_CONFIGURATION", "scope: x"),
        ]);
        assert_eq!(tree, "{}");
        assert!(
            warnings.iter().any(|w| w.starts_with("PATRONI_SCOEP: ")),
            "{warnings:?}"
        );
        let bad = read(
            [("PATRONI_LOG_FILE_NUM".to_owned(), "x".to_owned())],
            &mut Vec::new(),
        )
        .unwrap_err();
        let error = bad.to_string();
        assert!(
            error.starts_with("PATRONI_LOG_FILE_NUM: ") && error.contains("integer"),
            "{error}"
        );
    }

    #[test]
    fn lists_and_maps_may_be_yaml() {
        let (tree, _) = json(&[
            ("PATRONI_ETCD3_HOSTS", "['a:1', 'b:2']"),
            ("PATRONI_LOG_LOGGERS", "a: INFO, b: DEBUG"),
        ]);
        assert_eq!(
            tree,
            r#"{"etcd3":{"hosts":["a:1","b:2"]},"log":{"loggers":{"a":"INFO","b":"DEBUG"}}}"#
        );
    }

    #[test]
    fn the_variables_of_a_kubernetes_service_are_ignored() {
        let (tree, warnings) = json(&[
            ("PATRONI_CONSUL_PORT", "tcp://192.0.2.1:8500"),
            ("PATRONI_CONSUL_PORT_8500_TCP", "tcp://192.0.2.1:8500"),
            ("PATRONI_CONSUL_PORT_8500_TCP_PORT", "8500"),
            ("PATRONI_CONSUL_SERVICE_HOST", "192.0.2.1"),
            ("PATRONI_CONSUL_SERVICE_PORT_HTTP", "8500"),
            ("PATRONI_CONSUL_HOST", "consul"),
            ("PATRONI_ETCD_PORT", "tcp://192.0.2.2:2379"),
            ("PATRONI_PORT", "tcp://192.0.2.3:5432"),
            ("PATRONI_SERVICE_HOST", "192.0.2.3"),
        ]);
        assert_eq!(tree, r#"{"consul":{"host":"consul"}}"#);
        assert_eq!(warnings, [""; 0]);
    }
}
