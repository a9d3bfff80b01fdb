//! `tags`: built-in member tags, such as `nofailover`, and user-defined tags.

use super::error::SettingsError;
use super::section::{Section, boolean};
use pgherd_dynamic_config::{flag, nearest};
use pgherd_types::{Tags, err};
use serde_json::Value;

/// Boolean tags.
const FLAGS: &[&str] = &[
    "clonefrom",
    "nofailover",
    "noloadbalance",
    "nosync",
    "nostream",
];
/// Integer tags, each with the flag that overrides it.
const PRIORITIES: &[(&str, &str)] = &[
    ("failover_priority", "nofailover"),
    ("sync_priority", "nosync"),
];

/// An invalid value is an error here, because other members would silently ignore it.
pub fn read(section: Section) -> Result<Tags, SettingsError> {
    for flag in FLAGS {
        check_flag(&section, flag)?;
    }
    for (priority, flag) in PRIORITIES {
        check_priority(&section, priority, flag)?;
    }
    section.text("replicatefrom")?;
    for (name, value) in section.entries() {
        if let Some(meant) = misspelt(name, value) {
            let warning = format!("is not a built-in tag and has no effect; did you mean {meant}?");
            section.warn(name, &warning);
        }
    }
    // An empty tag names no member.
    let has_no_source = section.is_empty_string("replicatefrom");
    let given = section
        .entries()
        .filter(|(name, _)| !(has_no_source && *name == "replicatefrom"));
    let given = given
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    let (tags, _) = Tags::read(&given);
    let shown = given
        .iter()
        .filter_map(|(name, value)| Some((name.clone(), shown_value(&tags, name, value)?)));
    Ok(Tags {
        shown: shown.collect(),
        ..tags
    })
}

/// The built-in tag that a user-defined one resembles. A flag needs a Boolean value as well, because
/// `upstream: pg1` is not a misspelling of `nostream`.
fn misspelt(name: &str, value: &Value) -> Option<&'static str> {
    let others = PRIORITIES.iter().map(|(priority, _)| *priority);
    let built_in = FLAGS.iter().copied().chain(others).chain(["replicatefrom"]);
    nearest(name, built_in)
        .filter(|meant| *meant != name && (flag(value).is_some() || !FLAGS.contains(meant)))
}

/// Accepts a string such as "false" with a warning. Patroni would silently read it as true.
fn check_flag(section: &Section, flag: &str) -> Result<(), SettingsError> {
    if let Some(Value::String(text)) = section.raw(flag)
        && boolean(text).is_some()
    {
        section.warn(
            flag,
            err!(
                "is a string and was converted to a Boolean",
                hint = "remove the quotes"
            ),
        );
    }
    section.flag(flag).map(drop)
}

fn check_priority(section: &Section, key: &str, flag: &str) -> Result<(), SettingsError> {
    let Some(priority) = section.integer(key)? else {
        return Ok(());
    };
    if i32::try_from(priority).is_err() {
        return Err(section.error(key, "is out of range"));
    }
    if let Some(excluded) = section.flag(flag)?
        && excluded != (priority <= 0)
    {
        let value = if excluded { "True" } else { "False" };
        section.warn_verbatim(err!(
            "Conflicting configuration between {flag}: {value} and {key}: {priority}. Defaulting \
             to {flag}: {value}"
        ));
    }
    Ok(())
}

/// Tags are published as written, as Patroni does. A false flag is omitted unless it overrides a
/// priority, and is then published as a Boolean because Patroni would read `"false"` as true.
fn shown_value(tags: &Tags, name: &str, value: &Value) -> Option<String> {
    let written_if = |is_set: bool| is_set.then(|| value.to_string());
    let flag = |is_set, overrides: bool| {
        written_if(is_set).or_else(|| overrides.then(|| false.to_string()))
    };
    match name {
        "nofailover" => flag(tags.nofailover, tags.failover_priority.is_some()),
        "nosync" => flag(tags.nosync, tags.sync_priority.is_some()),
        "noloadbalance" => written_if(tags.noloadbalance),
        "clonefrom" => written_if(tags.clonefrom),
        "nostream" => written_if(tags.nostream),
        "failover_priority" => written_if(tags.failover_priority.is_some()),
        "sync_priority" => written_if(tags.sync_priority.is_some()),
        _ => Some(value.to_string()),
    }
}
