//! `pgbouncer`: connection poolers that are paused during a switchover or restart.

use super::error::SettingsError;
use super::paths;
use super::section::Section;
use pgherd_pgbouncer::{NAME_BYTES_MAX, PgbouncerOptions, Pooler, WILDCARD, is_valid_name};
use pgherd_types::{OnPauseTimeout, PoolerSettings, err};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const POOLERS_MAX: usize = 16;
const DATABASES_MAX: usize = 100;

pub fn read(section: Section) -> Result<PgbouncerOptions, SettingsError> {
    if !section.exists() {
        return Ok(PgbouncerOptions::default());
    }
    let poolers = poolers(&section)?;
    let defaults = PoolerSettings::default();
    let databases_file = databases_file(&section)?;
    let options = PgbouncerOptions {
        databases: databases(&section, databases_file.is_some())?,
        databases_file,
        settings: PoolerSettings {
            count: u32::try_from(poolers.len()).unwrap_or(u32::MAX),
            pause_timeout: match section.integer("pause_timeout")? {
                None => defaults.pause_timeout,
                Some(seconds @ 1..=60) => Duration::from_secs(seconds.unsigned_abs()),
                Some(_) => return Err(section.error("pause_timeout", "must be 1 to 60 seconds")),
            },
            on_pause_timeout: match section.text("on_pause_timeout")?.as_deref() {
                None | Some("continue") => OnPauseTimeout::Continue,
                Some("cancel") => OnPauseTimeout::Cancel,
                Some(_) => {
                    return Err(section.error("on_pause_timeout", "must be continue or cancel"));
                }
            },
        },
        poolers,
    };
    section.finish();
    Ok(options)
}

/// Connection strings contain passwords, so errors report only the position in the list.
fn poolers(section: &Section) -> Result<Vec<Pooler>, SettingsError> {
    let texts = section.texts("poolers")?.unwrap_or_default();
    if texts.is_empty() || texts.len() > POOLERS_MAX {
        let message = format!("must list 1 to {POOLERS_MAX} PgBouncer admin consoles");
        return Err(section.error("poolers", message));
    }
    let read = |(at, text): (usize, &String)| {
        let wrong = |cause| section.error("poolers", err!("item {}", at + 1, source = cause));
        Pooler::read(text).map_err(wrong)
    };
    texts.iter().enumerate().map(read).collect()
}

/// Maps each PgBouncer database name to the PostgreSQL database.
fn databases(
    section: &Section,
    are_written: bool,
) -> Result<BTreeMap<String, String>, SettingsError> {
    let names = section.section("databases")?;
    let databases: BTreeMap<String, String> = names
        .entries()
        .map(|(name, value)| Ok((name.clone(), names.scalar(name, value)?)))
        .collect::<Result<_, SettingsError>>()?;
    if databases.is_empty() || databases.len() > DATABASES_MAX {
        let message = format!(
            "must have 1 to {DATABASES_MAX} entries `NAME: DATABASE` that map a PgBouncer database name to a PostgreSQL database"
        );
        return Err(section.error("databases", message));
    }
    let is_usable = |name: &String| {
        let is_invalid = |c: char| c.is_control() || c == '"';
        !name.is_empty() && name.len() <= NAME_BYTES_MAX && !name.contains(is_invalid)
    };
    let wrong = databases
        .iter()
        .flat_map(|(name, database)| [name, database])
        .find(|name| !is_usable(name));
    if let Some(name) = wrong {
        let message = format!(
            "{name:?}: PgBouncer accepts names of at most {NAME_BYTES_MAX} bytes, without quotes"
        );
        return Err(section.error("databases", message));
    }
    for (name, database) in &databases {
        let cause = if name == "pgbouncer" {
            err!("this name is reserved for PgBouncer's admin console")
        } else if database == WILDCARD && name != WILDCARD {
            err!("only the wildcard \"*\" can be mapped to \"*\"")
        } else if are_written && !is_valid_name(name) {
            err!(
                "PgBouncer cannot parse this name in databases_file",
                hint = "use only ASCII letters, digits and _.- or the wildcard \"*\": \"*\""
            )
        } else {
            continue;
        };
        return Err(section.error("databases", err!("{name:?}", source = cause)));
    }
    Ok(databases)
}

fn databases_file(section: &Section) -> Result<Option<PathBuf>, SettingsError> {
    let key = "databases_file";
    if section
        .text(key)?
        .is_some_and(|text| !text.starts_with('/'))
    {
        return Err(section.error(key, "must be an absolute path"));
    }
    paths::read(section, key)
}
