//! A custom bootstrap method, as described by its section of the configuration.

use crate::settings::methods::{is_true, text};
use crate::settings::options::PostgresOptions;
use pgherd_types::{Result, bail};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// pgherd passes these arguments itself.
const RESERVED: [&str; 2] = ["scope", "datadir"];

/// `bootstrap.<method>`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BootstrapMethod {
    pub name: String,
    /// The command line.
    pub command: String,
    /// The command gets neither scope nor data directory as an argument.
    pub no_params: bool,
    /// The recovery parameters that the command wrote are kept.
    pub keep_existing_recovery_conf: bool,
    /// Recovery parameters for the first start.
    pub recovery_conf: Option<BTreeMap<String, String>>,
    /// The other keys of its section, in their order. The command gets them as `--key=value`.
    pub arguments: Vec<(String, String)>,
}

impl BootstrapMethod {
    /// `None` if the section names no command. An error names the key.
    pub fn from_section(name: &str, section: &Map<String, Value>) -> Result<Option<Self>> {
        let Some(command) = section.get("command").filter(|v| !v.is_null()) else {
            return Ok(None);
        };
        let known = [
            "command",
            "no_params",
            "keep_existing_recovery_conf",
            "recovery_conf",
        ];
        let is_argument = |key: &str| !known.contains(&key) && !RESERVED.contains(&key);
        let recovery_conf = match section.get("recovery_conf") {
            None | Some(Value::Null) => None,
            Some(Value::Object(map)) => Some(
                map.iter()
                    .map(|(k, v)| Ok((k.to_lowercase(), parameter(k, v)?)))
                    .collect::<Result<_>>()?,
            ),
            Some(_) => bail!("recovery_conf must be a map of parameters"),
        };
        Ok(Some(Self {
            name: name.to_owned(),
            command: text("command", command)?,
            no_params: section.get("no_params").is_some_and(is_true),
            keep_existing_recovery_conf: section
                .get("keep_existing_recovery_conf")
                .is_some_and(is_true),
            recovery_conf,
            arguments: section
                .iter()
                .filter(|(key, _)| is_argument(key))
                .map(|(key, value)| Ok((key.clone(), text(key, value)?)))
                .collect::<Result<_>>()?,
        }))
    }

    /// The arguments of a run.
    pub(crate) fn all_arguments(&self, options: &PostgresOptions) -> Vec<String> {
        let mut all = Vec::new();
        if !self.no_params {
            all.push(format!("--scope={}", options.scope));
            all.push(format!("--datadir={}", options.data_dir.display()));
        }
        for (key, value) in &self.arguments {
            all.push(format!("--{key}={value}"));
        }
        all
    }
}

/// The value in PostgreSQL's notation.
fn parameter(key: &str, value: &Value) -> Result<String> {
    match value {
        Value::Bool(flag) => Ok(if *flag { "on" } else { "off" }.to_owned()),
        other => text(key, other),
    }
}
