//! The keys `initialize`, `leader`, `status`, `history`, `timeline` and `config`.

use super::{Faults, TEXT_LIMIT_BYTES, json, unsigned_integer};
use pgherd_types::{
    ConfigKey, Error, HistoryRow, Initialize, LeaseId, Lsn, MemberName, Revision, StatusKey,
    SystemId, Timeline, WalPadding, err,
};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// A field of `status` that only pgherd writes. It is a string, because many JSON parsers convert
/// such a large integer to floating point.
const SYSTEM: &str = "pgherd_system_id";
/// Other fields that only pgherd writes there.
const ENDED_ON: &str = "pgherd_ended_on";
const SHUT_DOWN_ON: &str = "pgherd_shut_down_on";
const PUBLISHED_BY: &str = "pgherd_published_by";
const UNFENCED: &str = "pgherd_unfenced";
const FLUSHED: &str = "pgherd_flushed";
const ACCEPTED_LOSSES: &str = "pgherd_accepted_losses";
const PADDING: &str = "pgherd_padding";
const EARLY_FAILOVERS: &str = "pgherd_early_failovers";
const ORIGINS: &str = "pgherd_origins";
const RECOVERY: &str = "pgherd_recovery";
const CONSUMER_SLOTS: &str = "pgherd_consumer_slots";
const STOPPED_SLOTS: &str = "pgherd_stopped_slots";
const BLOCKED: &str = "pgherd_blocked_ms";
const ABANDONED_TIMELINES: &str = "pgherd_abandoned_timelines";

pub(super) fn initialize(value: &[u8], lease: Option<LeaseId>, faults: &mut Faults) -> Initialize {
    if value.is_empty() {
        return Initialize::InProgress { lease };
    }
    // A shorter number cannot be a system identifier, whose upper half is a timestamp.
    let text = std::str::from_utf8(value).unwrap_or_default();
    let is_long_number = text.len() >= 10 && text.bytes().all(|b| b.is_ascii_digit());
    if is_long_number && let Ok(id) = text.parse() {
        return Initialize::Done(SystemId(id));
    }
    faults.add(err!(
        "neither empty nor a system identifier",
        hint = "remove the key, or set it to the system identifier of the cluster"
    ));
    Initialize::Garbage
}

pub(super) fn status(value: &[u8], faults: &mut Faults) -> StatusKey {
    let document = match json(value) {
        Ok(Value::Object(document)) => document,
        Ok(bare) if unsigned_integer(&bare).is_some() => {
            return optime_only(unsigned_integer(&bare));
        }
        Ok(_) => {
            return invalid_status(
                faults,
                &err!("neither an object nor a number: treated as empty"),
            );
        }
        Err(e) => return invalid_status(faults, &e.reword(|e| format!("{e}: treated as empty"))),
    };
    let optime = document.get("optime").filter(|v| !v.is_null());
    if optime.is_some_and(|v| unsigned_integer(v).is_none()) {
        faults.add("optime is not a WAL position: treated as 0");
    }
    StatusKey {
        optime: Lsn(optime.and_then(unsigned_integer).unwrap_or(0)),
        slots: parse_nested_json(document.get("slots"))
            .map(|v| slot_positions(&v, faults))
            .unwrap_or_default(),
        retain_slots: parse_nested_json(document.get("retain_slots"))
            .map(|v| names(&v, faults))
            .unwrap_or_default(),
        site: super::site(&document, "current_site"),
        system: document
            .get(SYSTEM)
            .and_then(Value::as_str)
            .and_then(|id| id.parse().ok())
            .map(SystemId),
        ended_on: document
            .get(ENDED_ON)
            .and_then(Value::as_u64)
            .and_then(|timeline| u32::try_from(timeline).ok())
            .map(Timeline),
        shut_down_on: own_field(&document, SHUT_DOWN_ON).map(Timeline),
        published_by: own_field::<(String, u32)>(&document, PUBLISHED_BY)
            .map(|(name, timeline)| (MemberName(name), Timeline(timeline))),
        is_unfenced: own_field(&document, UNFENCED).unwrap_or_default(),
        flushed: own_field(&document, FLUSHED).unwrap_or_default(),
        accepted_losses: timelines(&document, ACCEPTED_LOSSES),
        padding: own_field(&document, PADDING).map(|(start, end)| WalPadding { start, end }),
        early_failovers: timelines(&document, EARLY_FAILOVERS),
        consumer_slots: own_field(&document, CONSUMER_SLOTS).unwrap_or_default(),
        stopped_slots: own_field(&document, STOPPED_SLOTS).unwrap_or_default(),
        blocked_ms: own_field(&document, BLOCKED).unwrap_or_default(),
        abandoned_timelines: timelines(&document, ABANDONED_TIMELINES),
        origins: own_field(&document, ORIGINS).unwrap_or_default(),
        recovery: own_field(&document, RECOVERY),
    }
}

fn timelines(document: &Map<String, Value>, name: &str) -> Vec<Timeline> {
    let numbers = own_field::<Vec<u32>>(document, name);
    numbers.into_iter().flatten().map(Timeline).collect()
}

/// A value of another form is treated as absent, because a later release may have written it.
fn own_field<T: DeserializeOwned>(document: &Map<String, Value>, name: &str) -> Option<T> {
    T::deserialize(document.get(name)?).ok()
}

fn optime_only(optime: Option<u64>) -> StatusKey {
    StatusKey {
        optime: Lsn(optime.unwrap_or(0)),
        ..StatusKey::default()
    }
}

fn invalid_status(faults: &mut Faults, what: &Error) -> StatusKey {
    faults.add(what);
    StatusKey::default()
}

/// Old versions of Patroni wrote these fields as JSON text inside a string.
fn parse_nested_json(value: Option<&Value>) -> Option<Value> {
    match value? {
        Value::Null => None,
        Value::String(text) => {
            Some(serde_json::from_str(text).unwrap_or_else(|_| Value::String(String::new())))
        }
        other => Some(other.clone()),
    }
}

fn slot_positions(value: &Value, faults: &mut Faults) -> BTreeMap<String, Lsn> {
    let Value::Object(slots) = value else {
        faults.add("slots is not an object; ignored");
        return BTreeMap::new();
    };
    let mut positions = BTreeMap::new();
    for (name, position) in slots {
        match unsigned_integer(position) {
            Some(position) => drop(positions.insert(name.clone(), Lsn(position))),
            None => faults.add("a slot's position is not a number; the slot is ignored"),
        }
    }
    positions
}

fn names(value: &Value, faults: &mut Faults) -> Vec<String> {
    let Value::Array(items) = value else {
        faults.add("retain_slots is not an array; ignored");
        return Vec::new();
    };
    items
        .iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}

/// Omits empty fields.
pub fn encode_status(status: &StatusKey) -> Vec<u8> {
    let mut document = Map::new();
    if !status.optime.is_zero() {
        document.insert("optime".into(), status.optime.0.into());
    }
    if !status.slots.is_empty() {
        let slots: Map<String, Value> = status
            .slots
            .iter()
            .map(|(name, at)| (name.clone(), at.0.into()))
            .collect();
        document.insert("slots".into(), slots.into());
    }
    if !status.retain_slots.is_empty() {
        let mut names = status.retain_slots.clone();
        names.sort();
        document.insert("retain_slots".into(), names.into());
    }
    if let Some(site) = &status.site {
        document.insert("current_site".into(), site.as_str().into());
    }
    if let Some(system) = status.system {
        document.insert(SYSTEM.into(), system.to_string().into());
    }
    for (name, timeline) in [
        (ENDED_ON, status.ended_on),
        (SHUT_DOWN_ON, status.shut_down_on),
    ] {
        document.extend(timeline.map(|it| (name.into(), it.0.into())));
    }
    if let Some((name, timeline)) = &status.published_by {
        document.insert(PUBLISHED_BY.into(), serde_json::json!([name, timeline.0]));
    }
    if status.is_unfenced {
        document.insert(UNFENCED.into(), true.into());
    }
    if !status.flushed.is_empty() {
        document.insert(FLUSHED.into(), serde_json::json!(status.flushed));
    }
    if let Some(WalPadding { start, end }) = status.padding {
        document.insert(PADDING.into(), serde_json::json!([start, end]));
    }
    if !status.origins.is_empty() {
        document.insert(ORIGINS.into(), serde_json::json!(status.origins));
    }
    if let Some(recovery) = &status.recovery {
        document.insert(RECOVERY.into(), serde_json::json!(recovery));
    }
    if status.blocked_ms > 0 {
        document.insert(BLOCKED.into(), status.blocked_ms.into());
    }
    if !status.stopped_slots.is_empty() {
        document.insert(
            STOPPED_SLOTS.into(),
            serde_json::json!(status.stopped_slots),
        );
    }
    if !status.consumer_slots.is_empty() {
        document.insert(
            CONSUMER_SLOTS.into(),
            serde_json::json!(status.consumer_slots),
        );
    }
    for (name, timelines) in [
        (EARLY_FAILOVERS, &status.early_failovers),
        (ACCEPTED_LOSSES, &status.accepted_losses),
        (ABANDONED_TIMELINES, &status.abandoned_timelines),
    ] {
        if !timelines.is_empty() {
            document.insert(name.into(), timelines.iter().map(|it| it.0).collect());
        }
    }
    Value::Object(document).to_string().into_bytes()
}

pub(super) fn history(value: &[u8], faults: &mut Faults) -> Option<Vec<HistoryRow>> {
    let rows = match json(value) {
        Ok(Value::Array(rows)) => rows,
        Ok(_) => return invalid_history(faults, &err!("not an array: treated as absent")),
        Err(e) => return invalid_history(faults, &e.reword(|e| format!("{e}: treated as absent"))),
    };
    let parsed: Option<Vec<_>> = rows.iter().map(history_row).collect();
    if parsed.is_none() {
        faults.add("a row is not [timeline, position, reason, time, leader]; the whole key is treated as absent");
    }
    parsed
}

fn invalid_history(faults: &mut Faults, what: &Error) -> Option<Vec<HistoryRow>> {
    faults.add(what);
    None
}

fn history_row(row: &Value) -> Option<HistoryRow> {
    let text = |n: usize| row.get(n).and_then(Value::as_str).map(str::to_owned);
    let timeline = unsigned_integer(row.get(0)?)
        .and_then(|n| u32::try_from(n).ok())
        .filter(|n| *n > 0)?;
    Some(HistoryRow {
        timeline: Timeline(timeline),
        switch_lsn: Lsn(unsigned_integer(row.get(1)?)?),
        reason: text(2).unwrap_or_default(),
        at: text(3),
        new_leader: text(4),
    })
}

/// One row is `[timeline, position, reason, time, leader]`. The last two are omitted if unknown.
pub fn encode_history(rows: &[HistoryRow]) -> Vec<u8> {
    let encode = |row: &HistoryRow| {
        let mut items: Vec<Value> = vec![
            row.timeline.0.into(),
            row.switch_lsn.0.into(),
            row.reason.clone().into(),
        ];
        match (&row.at, &row.new_leader) {
            (None, None) => {}
            (at, None) => items.push(at.clone().into()),
            (at, Some(leader)) => items.extend([at.clone().into(), leader.clone().into()]),
        }
        Value::Array(items)
    };
    Value::Array(rows.iter().map(encode).collect())
        .to_string()
        .into_bytes()
}

/// `None` if the value is not a positive decimal number.
pub fn read_timeline(value: &[u8]) -> Option<Timeline> {
    let number: u32 = std::str::from_utf8(value).ok()?.trim().parse().ok()?;
    (number > 0).then_some(Timeline(number))
}

pub(super) fn config(value: &[u8], mod_revision: Revision, faults: &mut Faults) -> ConfigKey {
    let valid = is_config_object(value);
    if !valid {
        faults.add("not a JSON object: keeping the last valid configuration");
    }
    // An invalid value is only shown in messages, so its beginning is enough.
    let shown_part = if valid {
        value
    } else {
        &value[..value.len().min(TEXT_LIMIT_BYTES)]
    };
    ConfigKey {
        mod_revision,
        text: String::from_utf8_lossy(shown_part).into_owned(),
        valid,
    }
}

pub fn is_config_object(value: &[u8]) -> bool {
    matches!(json(value), Ok(Value::Object(_)))
}
