//! Compares the recovery parameters of a running standby with those that pgherd would configure for
//! the same upstream. Only differences in meaning are reported, because applying a parameter
//! interrupts replication or restarts the server.

use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::recovery_section::{RESTORE_COMMAND, standby_parameters};
use crate::config_files::{restore_command, tcp_timeouts, users_file, with_usable_recovery};
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::control_data::major_version;
use crate::settings::units;
use pgherd_sql_client::conninfo;
use pgherd_types::{MemberName, Upstream};
use std::collections::BTreeMap;

/// libpq's defaults for the keywords that pgherd may set.
const CONNINFO_DEFAULTS: [(&str, &str); 8] = [
    ("channel_binding", "prefer"),
    ("gssencmode", "prefer"),
    ("krbsrvname", "postgres"),
    ("port", "5432"),
    ("sslcompression", "0"),
    ("sslmode", "prefer"),
    ("sslnegotiation", "postgres"),
    ("target_session_attrs", "any"),
];
/// Only slot synchronization uses the `dbname` in `primary_conninfo`.
const USES_DBNAME_SINCE: u32 = 17;

/// Does a change of this parameter need a restart?
pub(crate) fn needs_restart(name: &str, major_version: u32) -> bool {
    match name {
        "primary_conninfo" | "primary_slot_name" => major_version < 13,
        RESTORE_COMMAND => major_version < 14,
        _ => name.starts_with("recovery_target"),
    }
}

/// The names of the parameters that differ. `in_force` is the result of
/// `sql/recovery_parameters.rs`. May block on disk I/O.
pub(crate) fn find(
    server: &Postgres,
    (host, port): (String, u16),
    in_force: &str,
) -> Outcome<Vec<String>> {
    let in_force: BTreeMap<String, Option<String>> =
        serde_json::from_str(in_force).tried(|| "parse the recovery parameters".to_owned())?;
    let version = major_version(&server.options.data_dir).unwrap_or_default();
    let config = with_usable_recovery(server, &server.config())?;
    let upstream = Upstream {
        member: MemberName::default(),
        host,
        port,
        has_slot: true,
    };
    let mut wanted = users_file::recovery_parameters(server, &ConfigPaths::of(server));
    wanted.extend(standby_parameters(
        server,
        &config,
        Some(&upstream),
        version,
    ));
    let differs = |(name, value): (String, Option<String>)| {
        let wanted = wanted.get(&name).map_or("", String::as_str);
        (!is_equivalent(server, &name, &value?, wanted, version)).then_some(name)
    };
    Ok(in_force.into_iter().filter_map(differs).collect())
}

fn is_equivalent(server: &Postgres, name: &str, value: &str, wanted: &str, version: u32) -> bool {
    // pgherd writes a line break as a space.
    let same = |wanted: &str| value.replace('\n', " ") == wanted.replace('\n', " ");
    let milliseconds = |text| units::parse(text, "ms").unwrap_or(0.0).round_ties_even();
    match name {
        "primary_conninfo" => keywords(value, version) == keywords(wanted, version),
        "recovery_min_apply_delay" => milliseconds(value) == milliseconds(wanted),
        // The script alone, which an upgrade of pgherd may add or change, does not justify an
        // automatic restart. It shows as a pending restart.
        RESTORE_COMMAND if needs_restart(name, version) => {
            same(wanted) || restore_command::wraps(value, wanted)
        }
        RESTORE_COMMAND => same(&restore_command::for_standby(server, wanted)),
        _ => same(wanted),
    }
}

/// The keywords that affect the connection.
fn keywords(text: &str, major_version: u32) -> BTreeMap<String, String> {
    let mut keywords = conninfo::parse(&tcp_timeouts::strip(text));
    keywords.retain(|keyword, value| {
        let is_default = value.is_empty() || CONNINFO_DEFAULTS.contains(&(keyword, value));
        let is_unused = keyword == "dbname" && major_version < USES_DBNAME_SINCE;
        !is_default && !is_unused
    });
    keywords
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::options::PostgresOptions;

    #[test]
    fn a_missing_script_is_applied_only_where_a_reload_suffices() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let options = PostgresOptions::new("a".into(), "s", &dir.join("data"));
        let server = Postgres::open(options).unwrap();
        let command = "cp '/a/%f' %p";
        let wrapped = restore_command::for_standby(&server, command);
        let other = restore_command::for_standby(&server, "cp /b/%f %p");
        let accepted = |version| {
            [&wrapped, command, &format!("{wrapped}; :"), &other, ""]
                .map(|value| is_equivalent(&server, RESTORE_COMMAND, value, command, version))
        };
        assert_eq!(accepted(13), [true, true, true, false, false]);
        assert_eq!(accepted(14), [true, false, false, false, false]);
    }
}
