//! Reads what `ALTER SYSTEM` has set on this member, for the comparison with the other members.
//!
//! The result reaches the DCS, the log and unauthenticated responses. It therefore has the text of
//! a value only if the parameter cannot hold a secret.

use crate::config_files::auto_conf::SUSPENDED;
use crate::config_files::auto_conf_advice::{FURTHER_ENTRIES, fits_into_command, ignored_entries};
use crate::config_files::users_file::altered_parameters;
use crate::server::control_data::ControlFile;
use crate::server::session::{STATEMENT_TIMEOUT, Session};
use crate::settings::controlled::{is_controlled, unmet_requirement};
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::{
    ServerConfig, is_recovery_parameter, is_user_recovery_parameter,
};
use crate::settings::units;
use pgherd_conditions::Finding;
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use pgherd_types::AlteredValue;
use ring::hmac;
use std::collections::BTreeMap;

/// Every member reads every member key. Further entries share one digest.
const PUBLISHED_BYTES_MAX: usize = 6000;
/// The digest and the JSON around one entry.
const ENTRY_OVERHEAD_BYTES: usize = 42;
const SECRET_NAMES: [&str; 5] = ["command", "conninfo", "passw", "secret", "token"];
const TYPES: &str = "SELECT lower(name), vartype, array_to_string(enumvals, ',') FROM pg_settings";
/// These come from other keys of the member's configuration file.
const LOCAL: [&str; 3] = ["listen_addresses", "port", "cluster_name"];

#[derive(Debug, Default)]
pub(super) struct Altered {
    pub published: Option<BTreeMap<String, AlteredValue>>,
    /// About the entries that have no effect.
    pub findings: Vec<Finding>,
}

pub(super) async fn read(
    session: &Session,
    options: &PostgresOptions,
    config: &ServerConfig,
) -> Result<Altered, SqlError> {
    let data_dir = options.data_dir.clone();
    let mut values = spawn_blocking(move || altered_parameters(&data_dir))
        .await
        .map_err(SqlError::Unreachable)?;
    values.retain(|name, value| {
        let sources = [&config.controlled, &config.parameters, &config.recovery];
        !name.starts_with(SUSPENDED) && !sources.iter().any(|it| it.get(name) == Some(value))
    });
    if values.is_empty() {
        return Ok(Altered {
            published: Some(BTreeMap::new()),
            findings: Vec::new(),
        });
    }
    let types = session.rows(TYPES, STATEMENT_TIMEOUT).await?;
    let (mut effective, mut shareable, mut fixed) = (Vec::new(), Vec::new(), Vec::new());
    for (name, value) in &values {
        let row = types.iter().find(|row| row.get(0) == Some(name));
        let is_shown = fits_into_command(name, value)
            && row.is_some_and(|row| is_public(name, value, row.get(1), row.get(2)));
        let entry = (name.as_str(), is_shown.then_some(value.as_str()));
        // `wal_keep_size` is not on the command line.
        let is_overridden = is_controlled(name) && !name.starts_with("wal_keep_");
        if !is_overridden && !is_recovery_parameter(name) {
            effective.push((name.as_str(), value.as_str(), is_shown));
        } else if is_user_recovery_parameter(name)
            || is_overridden
                && !LOCAL.contains(&name.as_str())
                && unmet_requirement(name, value).is_none()
        {
            shareable.push(entry);
        } else {
            fixed.push(entry);
        }
    }
    let key = digest_key(options).await;
    Ok(Altered {
        published: key.map(|key| published(&effective, &key)),
        findings: ignored_entries(&shareable, &fixed),
    })
}

/// An extension can use its strings for anything, and an invalid value may be a misplaced secret.
fn is_public(name: &str, value: &str, kind: Option<&str>, choices: Option<&str>) -> bool {
    if kind == Some("string") {
        return !name.contains('.') && !SECRET_NAMES.iter().any(|part| name.contains(part));
    }
    let number = value.trim_end_matches(|it: char| it.is_ascii_alphabetic());
    let is_number = number.trim().parse::<f64>().is_ok() && value.len() - number.len() <= 3;
    let mut choices = choices.into_iter().flat_map(|list| list.split(','));
    is_number || units::boolean(value).is_some() || choices.any(|it| it.eq_ignore_ascii_case(value))
}

/// `initdb` draws this random value, and every clone inherits it. SQL cannot display it.
async fn digest_key(options: &PostgresOptions) -> Option<hmac::Key> {
    let options = options.clone();
    let control = spawn_blocking(move || ControlFile::read(&options)).await;
    let control = control.ok()?.ok()?;
    let nonce = control.text("Mock authentication nonce").ok()?;
    Some(hmac::Key::new(hmac::HMAC_SHA256, nonce.as_bytes()))
}

/// Each entry has a name, a value, and whether the value may be shown.
fn published(entries: &[(&str, &str, bool)], key: &hmac::Key) -> BTreeMap<String, AlteredValue> {
    let digest = |text: &str| {
        let tag = hmac::sign(key, text.as_bytes());
        String::from_iter(
            tag.as_ref()
                .iter()
                .take(6)
                .map(|byte| format!("{byte:02x}")),
        )
    };
    let (mut published, mut further, mut bytes) = (BTreeMap::new(), String::new(), 0);
    for (name, value, is_shown) in entries {
        let (line, text) = (
            format!("{name}={value}\n"),
            is_shown.then(|| (*value).to_owned()),
        );
        bytes += ENTRY_OVERHEAD_BYTES + name.len() + text.as_ref().map_or(0, String::len);
        if bytes > PUBLISHED_BYTES_MAX {
            further += &line;
        } else {
            let digest = digest(&line);
            published.insert((*name).to_owned(), AlteredValue { digest, text });
        }
    }
    if !further.is_empty() {
        let (digest, text) = (digest(&further), None);
        published.insert(FURTHER_ENTRIES.to_owned(), AlteredValue { digest, text });
    }
    published
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_value_that_cannot_be_a_secret_is_public() {
        for (name, value, kind, expected) in [
            ("work_mem", "7MB", "integer", true),
            ("work_mem", "s3cret", "integer", false),
            ("work_mem", "1secret", "integer", false),
            ("jit", "off", "bool", true),
            ("log_statement", "DDL", "enum", true),
            ("search_path", "a, b", "string", true),
            ("archive_command", "true", "string", false),
            ("primary_conninfo", "", "string", false),
            ("cron.host", "db", "string", false),
        ] {
            let is_public = is_public(name, value, Some(kind), Some("none,ddl"));
            assert_eq!(is_public, expected, "{name} = {value}");
        }
    }

    #[test]
    fn entries_beyond_the_size_limit_are_still_compared() {
        let names = Vec::from_iter((0..1000).map(|number| format!("app.parameter_{number}")));
        let with_last = |last| {
            let mut entries = Vec::from_iter(names.iter().map(|it| (it.as_str(), "value", true)));
            entries.push(("work_mem", last, true));
            published(&entries, &hmac::Key::new(hmac::HMAC_SHA256, b"key"))
        };
        assert!(serde_json::json!(with_last("1MB")).to_string().len() < PUBLISHED_BYTES_MAX + 100);
        assert_ne!(with_last("1MB"), with_last("2MB"));
    }
}
