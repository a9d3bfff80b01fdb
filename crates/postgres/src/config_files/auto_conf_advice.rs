//! Describes entries of `postgresql.auto.conf`, with the `edit-config` command that shares them.

use crate::conditions::{ALTER_SYSTEM_DIFFERS, ALTER_SYSTEM_IGNORED};
use crate::settings::server_config::is_recovery_parameter;
use pgherd_conditions::{Finding, Kind, TEXT_CHARS_MAX};
use pgherd_types::{Cluster, MemberName, err};
use serde_json::json;

/// Stands for the entries that do not fit into the member key.
pub(crate) const FURTHER_ENTRIES: &str = "~further";
/// Leaves space for the rest of the hint, because a truncated command would be wrong.
const ARGUMENTS_CHARS_MAX: usize = TEXT_CHARS_MAX - 250;

/// The name of a parameter, and its value if that may be shown.
pub(crate) type Entry<'e> = (&'e str, Option<&'e str>);

/// This member's entries that another member lacks, or has with another value.
pub fn differing_entries(me: &MemberName, cluster: &Cluster) -> Vec<Finding> {
    let of_member = |name| {
        let doc = cluster.doc_of(name).filter(|doc| !doc.has_foreign_data)?;
        doc.host.as_ref()?.altered.as_ref()
    };
    let others = Vec::from_iter(cluster.members.keys().filter_map(of_member));
    let differing = of_member(me).into_iter().flatten().filter(|(name, own)| {
        (others.iter()).any(|other| other.get(*name).is_none_or(|it| it.digest != own.digest))
    });
    let (further, entries): (Vec<_>, Vec<_>) = differing
        .map(|(name, value)| (name.as_str(), value.text.as_deref()))
        .partition(|(name, _)| *name == FURTHER_ENTRIES);
    let cause = "a leader change would alter these parameters, because their values from ALTER \
        SYSTEM differ between members";
    let mut findings = with_commands(&ALTER_SYSTEM_DIFFERS, cause, &entries);
    findings.extend(further.iter().map(|(subject, _)| {
        let error = err!(
            "postgresql.auto.conf has too many entries to list, and the last ones differ between \
             members"
        );
        Finding::new(&ALTER_SYSTEM_DIFFERS, subject, error)
    }));
    findings
}

/// `edit-config` accepts the entries of `shareable`, but not those of `fixed`.
pub(crate) fn ignored_entries(shareable: &[Entry], fixed: &[Entry]) -> Vec<Finding> {
    let cause = "ALTER SYSTEM has no effect on these parameters, which pgherd manages";
    let mut findings = with_commands(&ALTER_SYSTEM_IGNORED, cause, shareable);
    if !fixed.is_empty() {
        let error = err!(
            "{cause}: {}",
            names(fixed),
            hint = "run ALTER SYSTEM RESET for each"
        );
        findings.push(Finding::new(&ALTER_SYSTEM_IGNORED, "fixed", error));
    }
    findings
}

/// A kind publishes only a few findings, so each has as many entries as fit into its command.
fn with_commands(kind: &'static Kind, cause: &str, entries: &[Entry]) -> Vec<Finding> {
    let (shown, hidden): (Vec<Entry>, _) = entries.iter().partition(|(_, value)| value.is_some());
    let groups = [
        (
            shown,
            "share them with this command, then run ALTER SYSTEM RESET for each",
        ),
        (
            hidden,
            "their values are in postgresql.auto.conf; put a secret into each member's \
             configuration file, and share any other value with this command, then run ALTER \
             SYSTEM RESET for each",
        ),
    ];
    let mut findings = Vec::new();
    for (entries, hint) in &groups {
        for chunk in chunks(entries) {
            let names = names(&chunk);
            let arguments = String::from_iter(chunk.iter().map(argument));
            let error = err!(
                "{cause}: {names}",
                hint = "{hint}: pgherd edit-config{arguments}"
            );
            findings.push(Finding::new(kind, &names, error));
        }
    }
    findings
}

fn chunks<'e>(entries: &[Entry<'e>]) -> Vec<Vec<Entry<'e>>> {
    let (mut chunks, mut length) = (Vec::<Vec<Entry>>::new(), 0);
    for entry in entries {
        let added = argument(entry).chars().count();
        match chunks.last_mut() {
            Some(last) if length + added <= ARGUMENTS_CHARS_MAX => {
                last.push(*entry);
                length += added;
            }
            _ => {
                chunks.push(vec![*entry]);
                length = added;
            }
        }
    }
    chunks
}

/// Whether a command with this value fits into a condition.
pub(crate) fn fits_into_command(name: &str, value: &str) -> bool {
    argument(&(name, Some(value))).chars().count() <= ARGUMENTS_CHARS_MAX / 2
}

fn names(entries: &[Entry]) -> String {
    Vec::from_iter(entries.iter().map(|(name, _)| *name)).join(", ")
}

/// An option of `edit-config`, quoted first for YAML and then for the shell.
fn argument((name, value): &Entry) -> String {
    let value = value.unwrap_or("VALUE");
    // YAML keeps a decimal number with or without a unit. It may convert any other plain text.
    let number = value.trim_end_matches(|it: char| it.is_ascii_alphabetic());
    let is_plain = number
        .parse::<i32>()
        .is_ok_and(|it| it.to_string() == number);
    let value = if is_plain {
        value.to_owned()
    } else {
        json!(value).to_string()
    };
    let (option, prefix) = match is_recovery_parameter(name) {
        true => ("-s", "postgresql.recovery_conf."),
        false => ("-p", ""),
    };
    let assignment = format!("{prefix}{name}={value}");
    match is_plain {
        true => format!(" {option} {assignment}"),
        false => format!(" {option} '{}'", assignment.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_for_yaml_and_for_the_shell() {
        for (name, value, expected) in [
            ("work_mem", Some("7MB"), " -p work_mem=7MB"),
            ("a", Some("-1"), " -p a=-1"),
            ("a", Some("0600"), r#" -p 'a="0600"'"#),
            ("a", Some("null"), r#" -p 'a="null"'"#),
            ("a", Some(""), r#" -p 'a=""'"#),
            (
                "a",
                Some("\"$user\", it's"),
                r#" -p 'a="\"$user\", it'\''s"'"#,
            ),
            (
                "restore_command",
                None,
                r#" -s 'postgresql.recovery_conf.restore_command="VALUE"'"#,
            ),
        ] {
            assert_eq!(argument(&(name, value)), expected);
        }
    }

    #[test]
    fn no_command_is_truncated() {
        let names = Vec::from_iter((0..60).map(|number| format!("parameter_{number}")));
        for value in [Some("a value"), None] {
            let entries = Vec::from_iter(names.iter().map(|name| (name.as_str(), value)));
            let mut options = 0;
            for Finding { error, .. } in ignored_entries(&entries, &[]) {
                assert_eq!(error.truncated(TEXT_CHARS_MAX), error);
                options += error.to_string().matches(" -p ").count();
            }
            assert_eq!(options, names.len());
        }
    }
}
