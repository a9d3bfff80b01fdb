//! Replication slot configuration.

use crate::findings::{KEPT, Section};
use crate::values::{bytes, flag, is_empty};
use pgherd_types::{Decoding, Error, PermanentSlot, SlotKind, SlotMatcher, SlotSettings, err};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The names of the key for permanent slots. The first one with a value is used.
const PERMANENT: [&str; 3] = ["permanent_replication_slots", "permanent_slots", "slots"];
const NAME_MAX: usize = 63;
const SLOTS_MAX: usize = 1000;

pub(crate) fn read(document: &Section<'_>, before: &SlotSettings) -> SlotSettings {
    let drops = |value: &Value| match value.as_str() {
        Some("always") => Some(true),
        Some("never") => Some(false),
        _ => flag(value),
    };
    let size = "a number of bytes, or one with kB, MB, GB or TB";
    let adopts = document.read(
        &["failover_consumer_slots"],
        None,
        (!before.adopts_natively).then_some(before.adopts),
        "true or false",
        |value| flag(value).map(Some),
    );
    let guards = document.read(
        &["manage_synchronized_standby_slots"],
        None,
        (before.consumers_wait == before.stops_consumers).then_some(before.consumers_wait),
        "true or false",
        |value| flag(value).map(Some),
    );
    SlotSettings {
        permanent: permanent(document, &before.permanent),
        ignore: ignore(document, &before.ignore),
        drop_unknown: document.read(
            &["drop_unknown_slots"],
            false,
            before.drop_unknown,
            "never or always",
            drops,
        ),
        wal_warning: document.read(
            &["slot_wal_warning"],
            SlotSettings::default().wal_warning,
            before.wal_warning,
            size,
            bytes,
        ),
        invalidates: document.flag("invalidate_lagging_slots", false, before.invalidates),
        adopts: adopts == Some(true),
        adopts_natively: adopts.is_none(),
        consumers_wait: guards == Some(true),
        stops_consumers: guards != Some(false),
    }
}

/// Warns about nonexistent slots that a change sets to null. Null removes a slot, but the user may
/// have intended to create one.
pub fn null_slot_warnings(before: &Map<String, Value>, change: &Map<String, Value>) -> Vec<Error> {
    let slots = |document: &Map<String, Value>, key: &str| {
        document.get(key).and_then(Value::as_object).cloned()
    };
    let mut messages = Vec::new();
    for key in PERMANENT {
        let (there, named) = (
            slots(before, key).unwrap_or_default(),
            slots(change, key).unwrap_or_default(),
        );
        for (name, _) in named
            .iter()
            .filter(|(name, value)| value.is_null() && !there.contains_key(*name))
        {
            messages.push(err!(
                "{key}: slot {name} was not created, because null removes a slot",
                hint = "to create a physical slot, write {name}: {{type: physical}}"
            ));
        }
    }
    messages
}

fn permanent(
    document: &Section<'_>,
    before: &BTreeMap<String, PermanentSlot>,
) -> BTreeMap<String, PermanentSlot> {
    let given: Vec<_> = PERMANENT
        .iter()
        .filter_map(|key| Some((*key, document.get(key)?)))
        .collect();
    let Some((key, value)) = given.into_iter().find(|(_, value)| !is_empty(value)) else {
        return BTreeMap::new();
    };
    let Some(slots) = value.as_object().filter(|slots| slots.len() <= SLOTS_MAX) else {
        document.config_error(
            key,
            format!("must be a map of at most {SLOTS_MAX} slots, keyed by name"),
            KEPT,
        );
        return before.clone();
    };
    let mut all = BTreeMap::new();
    for (name, value) in slots {
        if !is_slot_name(name) {
            let message = format!(
                "Invalid permanent replication slot name '{name}': Slot name may only contain lower case letters, numbers, and \
                 the underscore chars; the slot is not created"
            );
            document.ineffective(key, message);
            continue;
        }
        match permanent_slot(value) {
            Some(slot) => drop(all.insert(name.clone(), slot)),
            None => {
                document.config_error(
                    key,
                    format!("Bad value for slot '{name}' in permanent_slots"),
                    KEPT,
                );
                // A typo must not drop a slot that a consumer needs.
                all.extend(
                    before
                        .get_key_value(name)
                        .map(|(name, slot)| (name.clone(), slot.clone())),
                );
            }
        }
    }
    all
}

fn ignore(document: &Section<'_>, before: &[SlotMatcher]) -> Vec<SlotMatcher> {
    let key = "ignore_slots";
    let Some(value) = document.get(key) else {
        return Vec::new();
    };
    let Some(items) = value.as_array().filter(|items| items.len() <= SLOTS_MAX) else {
        document.config_error(
            key,
            format!("must be a list of at most {SLOTS_MAX} maps"),
            KEPT,
        );
        return before.to_vec();
    };
    let mut matchers = Vec::new();
    for item in items {
        match matcher(item) {
            Some(matcher) if matcher != SlotMatcher::default() => matchers.push(matcher),
            Some(_) => {
                document.config_error(key, "an empty entry would match every slot", "ignoring it")
            }
            None => {
                let expected = "an entry must be a map with name, type (physical, logical), database or plugin";
                document.config_error(key, format!("{expected}, not {item}"), "ignoring it");
            }
        }
    }
    matchers
}

fn is_slot_name(name: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
    !name.is_empty() && name.len() <= NAME_MAX && name.bytes().all(allowed)
}

fn permanent_slot(value: &Value) -> Option<PermanentSlot> {
    if is_empty(value) {
        return Some(PermanentSlot {
            kind: SlotKind::Physical,
            in_standby_cluster: None,
        });
    }
    let map = value.as_object()?;
    let text = |key: &str| {
        map.get(key)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
    };
    let in_standby_cluster = match map.get("cluster_type").filter(|value| !is_empty(value)) {
        None => None,
        Some(Value::String(word)) if word == "primary" => Some(false),
        Some(Value::String(word)) if word == "standby" => Some(true),
        Some(_) => return None,
    };
    let decoding = || {
        Some(Decoding {
            database: text("database")?.to_owned(),
            plugin: text("plugin")?.to_owned(),
        })
    };
    let kind = match (text("type"), decoding()) {
        (Some("physical"), _) => SlotKind::Physical,
        (Some("logical") | None, Some(decoding)) => SlotKind::Logical(decoding),
        (None, None) if map.keys().all(|key| key == "cluster_type") => SlotKind::Physical,
        (Some(_) | None, _) => return None,
    };
    Some(PermanentSlot {
        kind,
        in_standby_cluster,
    })
}

fn matcher(value: &Value) -> Option<SlotMatcher> {
    let map = value.as_object()?;
    let text = |key: &str| {
        map.get(key)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    };
    let physical = match text("type").as_deref() {
        None => None,
        Some("physical") => Some(true),
        Some("logical") => Some(false),
        Some(_) => return None,
    };
    Some(SlotMatcher {
        name: text("name"),
        physical,
        database: text("database"),
        plugin: text("plugin"),
    })
}

#[cfg(test)]
mod tests;
