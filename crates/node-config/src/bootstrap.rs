//! `bootstrap`: how a new cluster is created. It has no effect once the cluster exists.

use super::backup;
use super::commands::{UNUSABLE_COMMAND, options};
use super::error::SettingsError;
use super::secret::Secret;
use super::section::Section;
use pgherd_dynamic_config::{DynamicConfig, oversized_section, read as read_config};
use pgherd_postgres::{BackupSource, BootstrapMethod, INITDB_FORBIDDEN, command_words};
use serde_json::Value;

/// A role to create in a new cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BootstrapUser {
    pub name: String,
    /// `None` if the role has no password.
    pub password: Option<Secret>,
    /// Options for `CREATE ROLE`, such as `createdb`.
    pub options: Vec<String>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Bootstrap {
    /// Whether the section exists. Only then may this node bootstrap a new cluster.
    pub present: bool,
    /// The initial dynamic configuration, as JSON text.
    pub dcs: String,
    /// Options for initdb, as `--name` or `--name=value`.
    pub initdb: Vec<String>,
    /// Lines appended to `pg_hba.conf` after initdb when `postgresql.pg_hba` is not set.
    pub pg_hba: Vec<String>,
    /// The custom bootstrap method. `None` means initdb.
    pub method: Option<BootstrapMethod>,
    /// The repository from which the cluster is created.
    pub from_backup: Option<BackupSource>,
    /// A script that runs after a new cluster was created.
    pub post_bootstrap: Option<String>,
    pub users: Vec<BootstrapUser>,
}

/// Options of initdb that the agent sets itself.
const INITDB_OWN: &[&str] = &["username"];

pub fn read(section: Section, scope: &str) -> Result<Bootstrap, SettingsError> {
    let bootstrap = Bootstrap {
        present: section.exists(),
        dcs: dcs(&section)?,
        initdb: options(&section, "initdb", INITDB_OWN)?,
        pg_hba: section.texts("pg_hba")?.unwrap_or_default(),
        method: method(&section)?,
        from_backup: source(&section, scope)?,
        post_bootstrap: post_bootstrap(&section)?,
        users: users(&section)?,
    };
    if bootstrap.method.is_some() && bootstrap.from_backup.is_some() {
        return Err(section.error("from_backup", "cannot be combined with a custom method"));
    }
    for option in &bootstrap.initdb {
        let name = option
            .trim_start_matches('-')
            .split('=')
            .next()
            .unwrap_or_default();
        if INITDB_FORBIDDEN.contains(&name) {
            section.warn(
                "initdb",
                format!(
                    "option {name} is not allowed, because initdb would not create a usable cluster"
                ),
            );
        }
    }
    section.finish();
    Ok(bootstrap)
}

/// Reads the section that `method` names. Returns `None` for initdb.
fn method(section: &Section) -> Result<Option<BootstrapMethod>, SettingsError> {
    let Some(name) = section.text("method")?.filter(|name| name != "initdb") else {
        return Ok(None);
    };
    let method = match section.raw(&name) {
        None => None,
        Some(Value::Object(map)) => {
            BootstrapMethod::from_section(&name, map).map_err(|e| section.error(&name, e))?
        }
        Some(_) => {
            return Err(section.error(&name, "must be a map that defines a bootstrap method"));
        }
    };
    let method = method.ok_or_else(|| {
        let cause = pgherd_types::err!(
            "bootstrap.{name} has no command, so an empty database would be created instead",
            hint = "define the method, or remove this key"
        );
        section.error("method", cause)
    })?;
    command_words(&method.command).ok_or_else(|| section.error(&name, UNUSABLE_COMMAND))?;
    Ok(Some(method))
}

/// A custom method may have the same name.
fn source(section: &Section, scope: &str) -> Result<Option<BackupSource>, SettingsError> {
    match section.raw("from_backup").and_then(|it| it.get("command")) {
        Some(_) => Ok(None),
        None => backup::read_source(section.section("from_backup")?, scope),
    }
}

fn post_bootstrap(section: &Section) -> Result<Option<String>, SettingsError> {
    let (command, command_of_old_key) =
        (section.text("post_bootstrap")?, section.text("post_init")?);
    let Some(command) = command.or(command_of_old_key) else {
        return Ok(None);
    };
    command_words(&command).ok_or_else(|| section.error("post_bootstrap", UNUSABLE_COMMAND))?;
    Ok(Some(command))
}

fn dcs(section: &Section) -> Result<String, SettingsError> {
    let text = match section.raw("dcs") {
        None => "{}".to_owned(),
        Some(map @ Value::Object(_)) => map.to_string(),
        Some(_) => return Err(section.error("dcs", "must be a map")),
    };
    if let Some(cause) = oversized_section(&text) {
        return Err(section.error("dcs", cause));
    }
    let checked = read_config(&text, &DynamicConfig::default(), true)
        .map_err(|e| section.error("dcs", e.to_string()))?;
    for warning in checked.warnings {
        section.warn_below("dcs", &warning);
    }
    Ok(text)
}

fn users(section: &Section) -> Result<Vec<BootstrapUser>, SettingsError> {
    let all = section.section("users")?;
    let mut users = Vec::new();
    for (name, value) in all.entries() {
        if !value.is_object() {
            return Err(all.error(name, "must be a map with password and options"));
        }
        let user = all.section(name)?;
        let password = user.text("password")?.map(Secret::new);
        let options = user.texts("options")?.unwrap_or_default();
        user.finish();
        users.push(BootstrapUser {
            name: name.clone(),
            password,
            options,
        });
    }
    Ok(users)
}
