//! Non-default names and locations of PostgreSQL's binaries and configuration files, and
//! role-specific overrides.

use super::error::SettingsError;
use super::paths;
use super::section::Section;
use pgherd_dynamic_config::{Overlay, RoleClass};
use pgherd_postmaster::is_server_name;
use pgherd_types::err;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Binaries whose names can be overridden.
const PROGRAMS: &[&str] = &[
    "pg_ctl",
    "initdb",
    "pg_controldata",
    "pg_basebackup",
    "postgres",
    "pg_isready",
    "pg_receivewal",
    "pg_rewind",
    "pg_waldump",
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerFiles {
    /// Maps the standard name of a binary to its name on this host.
    pub bin_name: BTreeMap<String, String>,
    /// The directory of the configuration files. `None` means the data directory.
    pub config_dir: Option<PathBuf>,
    /// The name of the main configuration file, without `.conf`.
    pub config_base_name: String,
    /// A custom configuration file, included instead of the one that initdb created.
    pub custom_conf: Option<String>,
}

/// Reads these keys of the section `postgresql`.
pub fn read(section: &Section) -> Result<ServerFiles, SettingsError> {
    Ok(ServerFiles {
        bin_name: bin_name(section)?,
        config_dir: paths::read(section, "config_dir")?,
        config_base_name: base_name(section)?,
        custom_conf: section.text("custom_conf")?,
    })
}

fn bin_name(section: &Section) -> Result<BTreeMap<String, String>, SettingsError> {
    let names = section.section("bin_name")?;
    let mut found = BTreeMap::new();
    for program in PROGRAMS {
        let Some(name) = names.text(program)? else {
            continue;
        };
        if name.contains('/') {
            return Err(names.error(
                program,
                err!(
                    "must be a name, not a path",
                    hint = "set bin_dir for the directory"
                ),
            ));
        }
        if *program == "postgres" && !is_server_name(&name) {
            return Err(names.error(
                program,
                "must be postgres with a version suffix, or with a prefix that ends in `-`; otherwise \
                 its processes cannot be identified as PostgreSQL",
            ));
        }
        found.insert((*program).to_owned(), name);
    }
    names.finish();
    Ok(found)
}

fn base_name(section: &Section) -> Result<String, SettingsError> {
    let key = "config_base_name";
    let name = section
        .text(key)?
        .unwrap_or_else(|| "postgresql".to_owned());
    match name.contains('/') {
        true => Err(section.error(
            key,
            err!(
                "must be a name, not a path",
                hint = "set config_dir for the directory"
            ),
        )),
        false => Ok(name),
    }
}

/// Reads `parameters_<role>`, `pg_hba_<role>` and `pg_ident_<role>`.
pub fn overlays(section: &Section) -> Result<BTreeMap<RoleClass, Overlay>, SettingsError> {
    let mut overlays = BTreeMap::new();
    for role in RoleClass::ALL {
        let key = |name: &str| format!("{name}_{}", role.suffix());
        let parameters = match section.raw(&key("parameters")) {
            None => None,
            Some(_) => Some(
                section
                    .parameters(&key("parameters"))?
                    .into_iter()
                    .collect(),
            ),
        };
        let overlay = Overlay {
            parameters,
            pg_hba: section.texts(&key("pg_hba"))?,
            pg_ident: section.texts(&key("pg_ident"))?,
            pg_hosts: section.texts(&key("pg_hosts"))?,
        };
        if overlay != Overlay::default() {
            overlays.insert(role, overlay);
        }
    }
    Ok(overlays)
}
