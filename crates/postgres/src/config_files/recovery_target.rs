//! Determines the recovery target of a restored cluster. Tools such as pgBackRest write it into the
//! restored configuration, and `recovery_conf` may set one too. A point-in-time recovery must not
//! replay later commits, so both must agree before any WAL is replayed.

use crate::settings::units;
use pgherd_dynamic_config::Parameters;
use pgherd_types::{Error, Result, err};
use std::fs;
use std::path::Path;

/// The parameters that set the end of recovery. PostgreSQL accepts only one of them.
const ENDS: [&str; 5] = [
    "recovery_target",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
];
const INCLUSIVE: &str = "recovery_target_inclusive";
const TIMELINE: &str = "recovery_target_timeline";
/// The default of `recovery_target_timeline`.
const DEFAULT_TIMELINE: &str = "latest";
/// A restore tool may have written the target into these files. The last one takes precedence.
const FILES: [&str; 2] = ["postgresql.conf", "postgresql.auto.conf"];

/// Does this parameter belong to the recovery target?
pub(crate) fn is_target(name: &str) -> bool {
    ENDS.contains(&name) || matches!(name, INCLUSIVE | TIMELINE)
}

/// The target in the restored files.
pub(crate) fn in_files(dir: &Path) -> Parameters {
    let mut found = Parameters::new();
    for file in FILES {
        let text = fs::read(dir.join(file)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        for (name, value) in text.lines().filter_map(setting) {
            if is_target(&name) {
                found.insert(name, value);
            }
        }
    }
    found.retain(|name, value| !value.is_empty() && !is_default(name, value));
    found
}

/// Adds the target of the restored files to `recovery_conf`. An empty value in `recovery_conf`
/// removes a target. Returns an error if the two contradict each other.
pub(crate) fn merged(recovery_conf: &Parameters, files: &Parameters) -> Result<Parameters> {
    let end = |parameters: &Parameters| {
        ENDS.iter().find_map(|name| {
            let value = parameters.get(*name).filter(|value| !value.is_empty())?;
            Some(((*name).to_owned(), value.clone()))
        })
    };
    if let (Some(ours), Some(theirs)) = (end(recovery_conf), end(files))
        && ours != theirs
    {
        return Err(contradiction(&ours, &theirs));
    }
    let mut merged = recovery_conf.clone();
    for (name, value) in files {
        if let Some(ours) = recovery_conf.get(name) {
            let keeps_ours = ours.is_empty() || is_same(name, ours, value);
            if keeps_ours {
                continue;
            }
            if !is_default(name, ours) {
                return Err(contradiction(
                    &(name.clone(), ours.clone()),
                    &(name.clone(), value.clone()),
                ));
            }
        }
        merged.insert(name.clone(), value.clone());
    }
    Ok(merged)
}

/// The text of a target for the log.
pub(crate) fn describe(target: &Parameters) -> String {
    let named: Vec<String> = target
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("{name} = '{value}'"))
        .collect();
    if named.is_empty() {
        "the end of the archived WAL".to_owned()
    } else {
        named.join(" and ")
    }
}

fn contradiction(ours: &(String, String), theirs: &(String, String)) -> Error {
    err!(
        "the restored configuration sets {} = '{}', but recovery_conf sets {} = '{}'",
        theirs.0,
        theirs.1,
        ours.0,
        ours.1
    )
}

fn is_default(name: &str, value: &str) -> bool {
    name == TIMELINE && value == DEFAULT_TIMELINE
}

fn is_same(name: &str, one: &str, other: &str) -> bool {
    one == other
        || (name == INCLUSIVE
            && units::boolean(one).is_some()
            && units::boolean(one) == units::boolean(other))
}

/// The name and the value in a line of a configuration file.
pub fn setting(line: &str) -> Option<(String, String)> {
    let line = line.trim_start();
    let (name, rest) =
        line.split_at(line.find(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '.'))?);
    let rest = rest.trim_start();
    let rest = rest.strip_prefix('=').unwrap_or(rest).trim_start();
    let value = match rest.strip_prefix('\'') {
        Some(quoted) => unquoted(quoted),
        None => rest
            .split([' ', '\t', '#'])
            .next()
            .unwrap_or_default()
            .to_owned(),
    };
    (!name.is_empty()).then(|| (name.to_lowercase(), value))
}

/// The text before the closing quote. The opening quote must be removed already.
fn unquoted(text: &str) -> String {
    let (mut value, mut chars) = (String::new(), text.chars().peekable());
    while let Some(c) = chars.next() {
        match c {
            '\'' if chars.next_if_eq(&'\'').is_none() => break,
            '\\' => value.extend(chars.next()),
            other => value.push(other),
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(pairs: &[(&str, &str)]) -> Parameters {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn lines_are_read_as_postgresql_reads_them() {
        let pair = |name: &str, value: &str| Some((name.to_owned(), value.to_owned()));
        assert_eq!(
            setting("recovery_target_time = '2030-01-01 10:00:00+00'"),
            pair("recovery_target_time", "2030-01-01 10:00:00+00")
        );
        assert_eq!(
            setting("  Recovery_Target_Name 'it''s \\'here\\'' # x"),
            pair("recovery_target_name", "it's 'here'")
        );
        assert_eq!(
            setting("recovery_target_xid=17# x"),
            pair("recovery_target_xid", "17")
        );
        assert_eq!(setting("# recovery_target = 'immediate'"), None);
        assert_eq!(setting(""), None);
    }

    #[test]
    fn the_restored_target_is_merged_with_other_recovery_parameters() {
        let files = parameters(&[
            ("recovery_target_time", "noon"),
            (INCLUSIVE, "off"),
            (TIMELINE, "current"),
        ]);
        let usual = parameters(&[
            ("restore_command", "cp"),
            (TIMELINE, "latest"),
            (INCLUSIVE, "false"),
        ]);
        let merged = merged(&usual, &files).unwrap();
        assert_eq!(
            (&merged["recovery_target_time"], &merged[TIMELINE]),
            (&"noon".to_owned(), &"current".to_owned())
        );
        assert_eq!(merged["restore_command"], "cp");
        let nothing = parameters(&[("recovery_target_time", "")]);
        assert_eq!(
            super::merged(&nothing, &files).unwrap()["recovery_target_time"],
            "",
            "an empty value removes the target"
        );
        let own = parameters(&[("recovery_target_name", "x")]);
        assert_eq!(super::merged(&own, &Parameters::new()), Ok(own));
    }

    #[test]
    fn two_targets_are_an_error() {
        let files = parameters(&[("recovery_target_time", "noon"), (TIMELINE, "3")]);
        for ours in [
            ("recovery_target_time", "one"),
            ("recovery_target", "immediate"),
            (TIMELINE, "4"),
        ] {
            let cause = merged(&parameters(&[ours]), &files).unwrap_err();
            assert!(
                cause
                    .to_string()
                    .contains(&format!("{} = '{}'", ours.0, ours.1)),
                "{cause}"
            );
        }
        assert!(merged(&parameters(&[("recovery_target_time", "noon")]), &files).is_ok());
    }
}
