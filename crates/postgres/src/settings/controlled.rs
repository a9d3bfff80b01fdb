//! The parameters that must be equal on all members. They come from the dynamic configuration only.
//! pgherd passes them on the command line, so that `ALTER SYSTEM` cannot change them.

use crate::conditions::SETTING_REJECTED;
use crate::settings::options::PostgresOptions;
use crate::settings::units;
use pgherd_conditions::FindingSet;
use pgherd_types::err;
use std::collections::BTreeMap;

/// Name and default of a parameter, and the values that pgherd accepts.
type Rule = (&'static str, &'static str, Accepted);

#[derive(Clone, Copy)]
enum Accepted {
    On,
    Boolean,
    WalLevel,
    Between(i64, i64),
}

impl Accepted {
    /// A valid value as PostgreSQL shows it.
    fn normalize(self, value: &str) -> Option<String> {
        match self {
            Self::On => switch(value).filter(|value| value == "on"),
            Self::Boolean => switch(value),
            Self::WalLevel => wal_level(value),
            Self::Between(min, max) => within(value, min, max),
        }
    }

    fn describe(self) -> String {
        match self {
            Self::On => "on".to_owned(),
            Self::Boolean => "on or off".to_owned(),
            Self::WalLevel => "replica or logical".to_owned(),
            Self::Between(min, max) => format!("an integer between {min} and {max}"),
        }
    }
}

/// PostgreSQL numbers its processes with 18 bits.
const PROCESSES_MAX: i64 = 0x3_FFFF;
/// PostgreSQL truncates longer names.
const NAME_BYTES_MAX: usize = 63;
/// The smallest `wal_keep_size`, one segment.
const WAL_KEEP_MIN_MB: f64 = 16.0;
const WAL_KEEP_DEFAULT: &str = "128MB";

const LOCKS: &str = "max_locks_per_transaction";
/// From this version on a lock needs half the memory, and the default is twice as large.
const MORE_LOCKS_SINCE: u32 = 19;

const LOCKS_ACCEPTED: Accepted = Accepted::Between(32, i32::MAX as i64);

const RULES: [Rule; 9] = [
    ("hot_standby", "on", Accepted::On),
    ("max_connections", "100", processes(25)),
    ("max_prepared_transactions", "0", processes(0)),
    ("max_replication_slots", "10", processes(4)),
    ("max_wal_senders", "10", processes(3)),
    ("max_worker_processes", "8", processes(2)),
    ("track_commit_timestamp", "off", Accepted::Boolean),
    ("wal_level", "replica", Accepted::WalLevel),
    ("wal_log_hints", "on", Accepted::Boolean),
];

const fn processes(min: i64) -> Accepted {
    Accepted::Between(min, PROCESSES_MAX)
}

/// Describes the valid values of a parameter, if pgherd would use its default instead of `value`.
pub(crate) fn unmet_requirement(name: &str, value: &str) -> Option<String> {
    let accepted = match name {
        "wal_keep_size" => {
            let requirement = format!("a size of at least {WAL_KEEP_MIN_MB}MB");
            return (!keeps_enough_wal(value)).then_some(requirement);
        }
        LOCKS => LOCKS_ACCEPTED,
        _ => RULES.iter().find(|(known, ..)| *known == name)?.2,
    };
    let is_valid = accepted.normalize(value.trim()).is_some();
    (!is_valid).then(|| accepted.describe())
}

/// Is an invalid value empty or merely too low? Its default then provides all that was requested.
pub(crate) fn default_suffices(name: &str, value: &str) -> bool {
    let value = value.trim();
    let rule = RULES.iter().find(|(known, ..)| *known == name);
    let is_too_low = match rule.map_or(LOCKS_ACCEPTED, |rule| rule.2) {
        _ if name == "wal_keep_size" => units::parse(value, "MB").is_some(),
        Accepted::On => switch(value).is_some(),
        Accepted::Boolean => false,
        Accepted::WalLevel => value.eq_ignore_ascii_case("minimal"),
        Accepted::Between(min, _) => units::integer(value).is_some_and(|it| it < min),
    };
    value.is_empty() || is_too_low
}

fn keeps_enough_wal(size: &str) -> bool {
    units::parse(size, "MB").is_some_and(|mb| mb >= WAL_KEEP_MIN_MB)
}

/// The effective values. `shared` are the parameters of the dynamic configuration.
pub(crate) fn controlled(
    options: &PostgresOptions,
    shared: &BTreeMap<String, String>,
    findings: &FindingSet,
) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for (name, default, accepted) in &RULES {
        let value = configured(shared, name, default, *accepted, findings)
            .unwrap_or_else(|| (*default).to_owned());
        all.insert((*name).to_owned(), value);
    }
    let locks = configured(shared, LOCKS, "its default", LOCKS_ACCEPTED, findings);
    if let Some(locks) = locks {
        all.insert(LOCKS.to_owned(), locks);
    }
    all.insert("listen_addresses".to_owned(), options.listen_hosts.clone());
    all.insert("port".to_owned(), options.listen_port.to_string());
    all.insert("cluster_name".to_owned(), cluster_name(&options.scope));
    all
}

/// The value of the dynamic configuration as PostgreSQL shows it, if there is one and it is valid.
fn configured(
    shared: &BTreeMap<String, String>,
    name: &str,
    default: &str,
    accepted: Accepted,
    findings: &FindingSet,
) -> Option<String> {
    let value = shared.get(name).map(|it| it.trim());
    let normalized = value.and_then(|it| accepted.normalize(it));
    report_invalid(
        name,
        value.is_some() && normalized.is_none(),
        default,
        findings,
    );
    normalized
}

fn report_invalid(name: &str, is_invalid: bool, default: &str, findings: &FindingSet) {
    let text = is_invalid.then(|| {
        err!(
            "invalid value for parameter {name} in the dynamic configuration; using {default}",
            hint = "correct it with pgherd edit-config"
        )
    });
    findings.set(&SETTING_REJECTED, name, text);
}

/// Adds the default that depends on the version of the data directory, if the configuration has no
/// value.
pub(crate) fn add_versions_default(
    controlled: &mut BTreeMap<String, String>,
    major_version: Option<u32>,
) {
    let locks = if major_version.is_some_and(|version| version >= MORE_LOCKS_SINCE) {
        "128"
    } else {
        "64"
    };
    controlled
        .entry(LOCKS.to_owned())
        .or_insert_with(|| locks.to_owned());
}

/// The name as PostgreSQL shows it; any other text would look like a change of the parameter.
/// PostgreSQL replaces each byte that is not printable ASCII by a question mark, and truncates a
/// long name.
fn cluster_name(scope: &str) -> String {
    let shown = |byte: u8| {
        if byte.is_ascii_graphic() || byte == b' ' {
            char::from(byte)
        } else {
            '?'
        }
    };
    scope.bytes().take(NAME_BYTES_MAX).map(shown).collect()
}

/// The value of `wal_keep_size`, or of the older `wal_keep_segments` at 16 MB each.
pub(crate) fn wal_keep_size(shared: &BTreeMap<String, String>, findings: &FindingSet) -> String {
    let size = shared.get("wal_keep_size").map(String::as_str);
    let invalid = size.filter(|it| !keeps_enough_wal(it));
    report_invalid(
        "wal_keep_size",
        invalid.is_some(),
        WAL_KEEP_DEFAULT,
        findings,
    );
    if let Some(size) = size {
        return invalid.map_or(size, |_| WAL_KEEP_DEFAULT).to_owned();
    }
    let segments = shared
        .get("wal_keep_segments")
        .and_then(|text| text.trim().parse::<u64>().ok());
    match segments {
        Some(segments @ 1..) => format!("{}MB", segments.saturating_mul(16)),
        Some(0) | None => WAL_KEEP_DEFAULT.to_owned(),
    }
}

/// The same amount of WAL as `wal_keep_segments`, rounded up, for a server older than 13.
pub(crate) fn wal_keep_segments(size: &str) -> String {
    let mb = units::parse(size, "MB").unwrap_or(128.0);
    format!("{:.0}", (mb / 16.0).ceil())
}

/// Does pgherd ignore this parameter in the local configuration?
pub(crate) fn is_controlled(name: &str) -> bool {
    let fixed = [
        "listen_addresses",
        "port",
        "cluster_name",
        "wal_keep_segments",
        "wal_keep_size",
    ];
    name == LOCKS || fixed.contains(&name) || RULES.iter().any(|(known, ..)| *known == name)
}

/// `hot_standby` and `archive` are older names of `replica`.
fn wal_level(value: &str) -> Option<String> {
    match value.to_lowercase().as_str() {
        "replica" | "hot_standby" | "archive" => Some("replica".to_owned()),
        "logical" => Some("logical".to_owned()),
        _ => None,
    }
}

fn within(value: &str, min: i64, max: i64) -> Option<String> {
    units::integer(value)
        .filter(|n| (min..=max).contains(n))
        .map(|n| n.to_string())
}

fn switch(value: &str) -> Option<String> {
    units::boolean(value).map(|on| if on { "on" } else { "off" }.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_name_matches_what_postgresql_shows() {
        assert_eq!(cluster_name("my cluster~1"), "my cluster~1");
        assert_eq!(cluster_name("münchen"), "m??nchen");
        assert_eq!(cluster_name(&"x".repeat(70)), "x".repeat(63));
    }

    #[test]
    fn values_are_normalized_as_in_postgresql() {
        let options = PostgresOptions::new("a".into(), "demo", std::path::Path::new("/data"));
        let of = |name: &str, value: &str| {
            controlled(
                &options,
                &[(name.to_owned(), value.to_owned())].into(),
                &FindingSet::default(),
            )
            .remove(name)
            .unwrap()
        };
        for (name, value, taken) in [
            ("wal_level", "LOGICAL", "logical"),
            ("wal_level", "Hot_Standby", "replica"),
            ("wal_level", "minimal", "replica"),
            ("wal_log_hints", "0", "off"),
            ("wal_log_hints", "1", "on"),
            ("wal_log_hints", "F", "off"),
            ("wal_log_hints", "Of", "off"),
            ("track_commit_timestamp", "Tru", "on"),
            ("hot_standby", "off", "on"),
            ("max_connections", "0x64", "100"),
            ("max_connections", "1.2e2", "120"),
            ("max_connections", "0170", "120"),
            ("max_connections", "24", "100"),
            ("max_connections", "many", "100"),
            ("max_locks_per_transaction", "64.0", "64"),
        ] {
            assert_eq!(of(name, value), taken, "{name} = {value}");
        }
    }

    #[test]
    fn max_locks_defaults_by_version_unless_configured() {
        let options = PostgresOptions::new("a".into(), "demo", std::path::Path::new("/data"));
        let of = |configured: &[(&str, &str)], version: Option<u32>| {
            let shared = configured
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect();
            let mut all = controlled(&options, &shared, &FindingSet::default());
            add_versions_default(&mut all, version);
            all.remove(LOCKS).unwrap()
        };
        assert_eq!(
            [None, Some(18), Some(19)].map(|version| of(&[], version)),
            ["64", "64", "128"]
        );
        assert_eq!(of(&[(LOCKS, "300")], Some(19)), "300");
        assert_eq!(of(&[(LOCKS, "few")], Some(19)), "128");
    }

    #[test]
    fn wal_to_keep_is_a_size_or_a_number_of_segments() {
        let of = |name: &str, value: &str| {
            wal_keep_size(
                &[(name.to_owned(), value.to_owned())].into(),
                &FindingSet::default(),
            )
        };
        for (name, value, size) in [
            ("wal_keep_size", "1GB", "1GB"),
            ("wal_keep_size", "32", "32"),
            ("wal_keep_size", "1MB", "128MB"),
            ("wal_keep_size", "much", "128MB"),
            ("wal_keep_segments", "10", "160MB"),
            ("wal_keep_segments", "0", "128MB"),
        ] {
            assert_eq!(of(name, value), size, "{name} = {value}");
        }
        assert_eq!(
            (wal_keep_segments("160MB"), wal_keep_segments("17")),
            ("10".to_owned(), "2".to_owned())
        );
    }
}
