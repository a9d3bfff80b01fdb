//! Writes the recovery section of the main configuration file: the upstream of a standby, and the
//! user's recovery parameters. A primary has the latter, too, because it may become a standby.

use crate::config_files::check_link;
use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::format::{RECOVERY_HEAD, render};
use crate::config_files::passfile;
use crate::config_files::restore_command;
use crate::config_files::tcp_timeouts;
use crate::config_files::users_file;
use crate::process::error::Outcome;
use crate::server::Postgres;
use crate::server::control_data::starts_in_recovery;
use crate::server::known_keywords::KNOWN_SINCE;
use crate::server::settings_mark;
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::ServerConfig;
use pgherd_sql_client::conninfo::{host_and_port, pair};
use pgherd_sql_client::credentials::Credentials;
use pgherd_sql_client::libpq_defaults::{default_password_file, variable};
use pgherd_types::{MemberName, Upstream};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;

/// The content of the recovery section.
pub(crate) enum Recovery<'a> {
    /// The current upstream, with the current configuration.
    Keep,
    /// Only the user's parameters, because the server is or becomes the primary.
    Primary,
    /// A standby of this upstream, or a standby without an upstream.
    Standby(Option<&'a Upstream>),
}

pub(crate) const RESTORE_COMMAND: &str = "restore_command";

/// Recovery targets. A standby must not have one, because replay would stop there.
const TARGETS: [&str; 5] = [
    "recovery_target",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
];

/// The keywords that follow host and port in `primary_conninfo`, in this order.
const KEYWORDS: [&str; 15] = [
    "sslmode",
    "sslcompression",
    "sslcert",
    "sslkey",
    "sslpassword",
    "sslrootcert",
    "sslcrl",
    "sslcrldir",
    "application_name",
    "krbsrvname",
    "gssencmode",
    "channel_binding",
    "target_session_attrs",
    "sslnegotiation",
    "options",
];

/// The text of the section for the data directory `dir`; `old` is the contents of the current file.
pub(crate) fn section(
    server: &Postgres,
    dir: &Path,
    config: &ServerConfig,
    recovery: &Recovery<'_>,
    old: &str,
    major_version: u32,
) -> Outcome<String> {
    let upstream = match recovery {
        Recovery::Primary => None,
        Recovery::Standby(upstream) => Some(upstream.cloned()),
        Recovery::Keep => kept_upstream(old),
    };
    // The file of a standby that pgherd has just adopted has no upstream to keep.
    let is_adopted_standby = matches!(recovery, Recovery::Keep) && starts_in_recovery(dir);
    if upstream.is_none() && !is_adopted_standby {
        return Ok(render(&without_cleanup(server, config.recovery.clone())));
    }
    if let Some(Some(upstream)) = &upstream {
        passfile::for_replication(server, &upstream.host, upstream.port)?;
    }
    let users = users_file::recovery_parameters(server, &ConfigPaths::within(server, dir));
    let mut parameters = match upstream {
        Some(upstream) => standby_parameters(server, config, upstream.as_ref(), major_version),
        None => users_parameters(server, config),
    };
    let kept = matches!(recovery, Recovery::Keep).then_some(old);
    tcp_timeouts::add(&mut parameters, config, kept, major_version);
    let command = parameters.get(RESTORE_COMMAND);
    if let Some(command) = command.or(users.get(RESTORE_COMMAND)) {
        check_link::update(server)?;
        let wrapped = restore_command::for_standby(server, command);
        parameters.insert(RESTORE_COMMAND.to_owned(), wrapped);
    }
    Ok(render(&parameters))
}

/// The upstream in the text of a main file; `None` if it is not the file of a standby.
pub(crate) fn kept_upstream(old: &str) -> Option<Option<Upstream>> {
    let (_, section) = old.split_once(RECOVERY_HEAD)?;
    let value = |wanted: &str| section.lines().find_map(|line| value_in(line, wanted));
    value("recovery_target_timeline")?;
    let address = value("primary_conninfo").and_then(|conninfo| host_and_port(&conninfo));
    Some(address.map(|(host, port)| Upstream {
        member: MemberName::default(),
        host,
        port,
        has_slot: value("primary_slot_name").is_none_or(|name| !name.is_empty()),
    }))
}

/// The value of this parameter in a line that pgherd has written.
pub(crate) fn value_in(line: &str, name: &str) -> Option<String> {
    let quoted = line
        .strip_prefix(name)?
        .strip_prefix(" = '")?
        .strip_suffix('\'')?;
    Some(quoted.replace("''", "'").replace("\\\\", "\\"))
}

/// The user's parameters for a standby. While the archive is suspended, empty commands override
/// those of the base configuration too.
fn users_parameters(server: &Postgres, config: &ServerConfig) -> BTreeMap<String, String> {
    let mut parameters = config.recovery.clone();
    if server.archive_is_suspended() {
        parameters.insert(RESTORE_COMMAND.to_owned(), String::new());
    }
    without_cleanup(server, parameters)
}

/// Disables the commands that remove WAL from the archive, while it is suspended.
fn without_cleanup(
    server: &Postgres,
    mut parameters: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    if server.archive_is_suspended() {
        for name in ["archive_cleanup_command", "recovery_end_command"] {
            parameters.insert(name.to_owned(), String::new());
        }
    }
    parameters
}

/// The parameters of a standby, with the user's plain `restore_command`. Writes no file.
pub(crate) fn standby_parameters(
    server: &Postgres,
    config: &ServerConfig,
    upstream: Option<&Upstream>,
    major_version: u32,
) -> BTreeMap<String, String> {
    let mut section = users_parameters(server, config);
    let mut set = |name: &str, value: String| drop(section.insert(name.to_owned(), value));
    set("recovery_target_timeline", "latest".to_owned());
    for name in TARGETS {
        set(name, String::new());
    }
    let Some(upstream) = upstream else {
        // The user's file, which is read first, may name an upstream.
        set("primary_conninfo", String::new());
        // The mark is written only when there is no upstream.
        if let Some(mark) = server.config_writers.settings_mark.get() {
            set(settings_mark::PARAMETER, mark);
        }
        return section;
    };
    let remote = config
        .standby_cluster
        .as_ref()
        .filter(|section| section.remote.is_at(&upstream.host, upstream.port));
    let slot = match remote {
        None => (config.use_slots && upstream.has_slot).then(|| server.slot_name()),
        Some(remote) => remote.slot.clone(),
    };
    // Among the hosts of another cluster only the primary has the slot.
    let needs_primary =
        slot.is_some() && remote.is_some_and(|section| section.remote.has_several_hosts());
    set(
        "primary_conninfo",
        primary_conninfo(server, upstream, needs_primary, major_version),
    );
    // The user's file may name a slot that the upstream does not have.
    set("primary_slot_name", slot.unwrap_or_default());
    if let Some(delay) = remote.and_then(|remote| remote.recovery_min_apply_delay.clone()) {
        set("recovery_min_apply_delay", delay);
    }
    section
}

/// With `needs_primary` the standby connects only to the host that accepts writes.
fn primary_conninfo(
    server: &Postgres,
    upstream: &Upstream,
    needs_primary: bool,
    major_version: u32,
) -> String {
    let options = server.options_for_source();
    let credentials = &options.replication;
    let user = options.user_of(credentials);
    let mut parts = vec![pair("dbname", &options.database), pair("user", &user)];
    let passfile = match &credentials.password {
        Some(_) => Some(passfile::replication_path(server)),
        // libpq finds the default file without the keyword.
        None => credentials
            .password_sources
            .file
            .clone()
            .filter(|file| Some(file) != default_password_file().as_ref()),
    };
    parts.extend(passfile.map(|file| pair("passfile", &file.display().to_string())));
    parts.push(pair("host", &upstream.host));
    parts.push(pair("port", &upstream.port.to_string()));
    let mut keywords = keywords(&options, major_version);
    if needs_primary {
        keywords.insert("target_session_attrs", "read-write".into());
        // Otherwise a primary whose default is read-only would be skipped.
        keywords.insert("options", "-c default_transaction_read_only=off".into());
    }
    for keyword in KEYWORDS {
        if let Some(value) = keywords.get(keyword) {
            parts.push(pair(keyword, value));
        }
    }
    let shadowed = shadowed_keywords(credentials, |name| variable(name).is_some());
    parts.extend(shadowed.map(|keyword| pair(keyword, "")));
    parts.join(" ")
}

/// The WAL receiver inherits the agent's environment, which could redirect it or replace the
/// configured password. libpq ignores the environment for a keyword with an empty value.
fn shadowed_keywords(
    credentials: &Credentials,
    is_set: impl Fn(&str) -> bool,
) -> impl Iterator<Item = &'static str> {
    let is_inherited = |name| is_set(name) || is_set("PGSERVICE");
    let has_password = credentials.password.is_some();
    let address = is_inherited("PGHOSTADDR").then_some("hostaddr");
    let password = (has_password && is_inherited("PGPASSWORD")).then_some("password");
    address.into_iter().chain(password)
}

fn keywords(options: &PostgresOptions, major_version: u32) -> BTreeMap<&str, Cow<'_, str>> {
    let mut all: BTreeMap<&str, Cow<'_, str>> = ["sslmode", "gssencmode", "channel_binding"]
        .map(|keyword| (keyword, "prefer".into()))
        .into();
    if let Some(service) = &options.krbsrvname {
        all.insert("krbsrvname", service.into());
    }
    for (keyword, value) in &options.replication.extra {
        all.insert(keyword, value.into());
    }
    all.insert("application_name", options.name.application_name());
    all.retain(|keyword, _| {
        let is_unknown = KNOWN_SINCE
            .iter()
            .any(|(recent, since)| recent == keyword && major_version < *since);
        !is_unknown
    });
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_does_not_override_the_upstream_or_a_configured_password() {
        let shadowed = |password: Option<&str>, set: &str| {
            let credentials = Credentials {
                password: password.map(str::to_owned),
                ..Credentials::default()
            };
            shadowed_keywords(&credentials, |name| name == set).collect::<Vec<_>>()
        };
        assert_eq!(shadowed(Some("p"), "PGPASSWORD"), ["password"]);
        assert_eq!(shadowed(Some("p"), "PGSERVICE"), ["hostaddr", "password"]);
        assert_eq!(shadowed(None, "PGHOSTADDR"), ["hostaddr"]);
        assert_eq!(shadowed(None, "PGPASSWORD"), [""; 0]);
    }

    #[test]
    fn the_upstream_is_read_from_the_file() {
        let conninfo = pair("passfile", "/a b'c\\d") + " host=10.0.0.1 port=5433";
        let section = BTreeMap::from([
            ("primary_conninfo".to_owned(), conninfo),
            ("recovery_target_timeline".to_owned(), "latest".to_owned()),
        ]);
        let file = |section: &str| format!("work_mem = '1MB'\n\n{RECOVERY_HEAD}{section}");
        let upstream = kept_upstream(&file(&render(&section))).unwrap().unwrap();
        assert_eq!((upstream.host.as_str(), upstream.port), ("10.0.0.1", 5433));
        for (slot, has_slot) in [("pg1", true), ("", false)] {
            let text = format!("{}primary_slot_name = '{slot}'\n", render(&section));
            assert_eq!(
                kept_upstream(&file(&text)).unwrap().unwrap().has_slot,
                has_slot
            );
        }
        assert_eq!(
            kept_upstream(&file("recovery_target_timeline = 'latest'\n")),
            Some(None)
        );
        assert_eq!(kept_upstream(&file("restore_command = 'cp'\n")), None);
        assert_eq!(kept_upstream("recovery_target_timeline = 'latest'\n"), None);
    }

    #[test]
    fn keywords_have_defaults_and_an_order() {
        let mut options = PostgresOptions::new("b.2".into(), "batman", Path::new("/data"));
        let text = |options: &PostgresOptions, version| {
            let all = keywords(options, version);
            KEYWORDS
                .iter()
                .filter_map(|k| Some(pair(k, all.get(k)?)))
                .collect::<Vec<_>>()
                .join(" ")
        };
        let usual = "sslmode=prefer application_name=b.2 gssencmode=prefer channel_binding=prefer";
        assert_eq!(text(&options, 15), usual);
        options.krbsrvname = Some("pg".to_owned());
        options
            .replication
            .extra
            .insert("sslmode".to_owned(), "require".to_owned());
        options
            .replication
            .extra
            .insert("sslcert".to_owned(), "/c".to_owned());
        let more =
            "sslmode=require sslcert=/c application_name=b.2 krbsrvname=pg gssencmode=prefer";
        assert_eq!(text(&options, 12), more);
        options
            .replication
            .extra
            .insert("sslnegotiation".to_owned(), "direct".to_owned());
        assert_eq!(text(&options, 12), more);
        assert!(text(&options, 17).ends_with("channel_binding=prefer sslnegotiation=direct"));
    }
}
