//! Operator requests (the `failover` key and a member's scheduled restart), and the `failsafe` key.

use super::{Faults, is_config_object, json};
use pgherd_types::{
    DcsError, DcsResult, DcsWrite, FailoverKey, MemberName, RestartFilter, RestartRequest,
    Revision, RevisionGuard, Role, Schedule, ScheduledRestart, WallTime, err,
};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// Repeats the candidate, because on Kubernetes the field outlasts a write by Patroni.
const PRIMARY_IS_DOWN: &str = "pgherd_primary_is_down";
/// Repeats the leader, for the same reason.
const ALLOW_UNFIT: &str = "pgherd_allow_unfit";

/// Accepts an object and the legacy text format `from:to`. Any other value is treated as no
/// request.
pub(super) fn failover(value: &[u8], mod_revision: Revision, faults: &mut Faults) -> FailoverKey {
    let nothing = FailoverKey {
        mod_revision,
        ..FailoverKey::default()
    };
    match json(value) {
        Ok(Value::Object(fields)) => {
            let leader = member_name_field(&fields, "leader", faults);
            let candidate = member_name_field(&fields, "member", faults);
            let stated_for = member_name_field(&fields, PRIMARY_IS_DOWN, faults);
            let primary_is_down = candidate.is_some() && stated_for == candidate;
            let allowed_for = member_name_field(&fields, ALLOW_UNFIT, faults);
            FailoverKey {
                allow_unfit: leader.is_some() && allowed_for == leader,
                leader,
                site: super::site(&fields, "site").filter(|_| candidate.is_none()),
                candidate,
                schedule: fields
                    .get("scheduled_at")
                    .and_then(|at| schedule(at, faults)),
                primary_is_down,
                ..nothing
            }
        }
        Ok(_) => {
            faults.add("not an object: the request is ignored");
            nothing
        }
        Err(cause) => match std::str::from_utf8(value)
            .ok()
            .and_then(|text| text.trim().split_once(':'))
        {
            Some((from, to)) if !from.contains(['{', '"']) => FailoverKey {
                leader: member_name(from),
                candidate: member_name(to),
                ..nothing
            },
            _ => {
                faults.add(cause.reword(|cause| format!("{cause}: the request is ignored")));
                nothing
            }
        },
    }
}

fn member_name_field(
    fields: &Map<String, Value>,
    key: &str,
    faults: &mut Faults,
) -> Option<MemberName> {
    match fields.get(key)? {
        Value::Null => None,
        Value::String(name) => member_name(name),
        _ => {
            faults.add(format!("{key} is not a member name; ignored"));
            None
        }
    }
}

fn member_name(text: &str) -> Option<MemberName> {
    let name = text.trim();
    (!name.is_empty()).then(|| MemberName::from(name))
}

fn schedule(value: &Value, faults: &mut Faults) -> Option<Schedule> {
    let text = match value {
        Value::Null => return None,
        Value::String(text) if text.is_empty() => return None,
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    match parse_timestamp(&text) {
        Some(at) => Some(Schedule::At { at, text }),
        None => {
            faults.add("scheduled_at is not a timestamp with a time zone: the request is ignored");
            Some(Schedule::Garbage(text))
        }
    }
}

/// Accepts only ISO 8601 with a time zone. Without a zone the time would be ambiguous.
pub fn parse_timestamp(text: &str) -> Option<WallTime> {
    text.trim()
        .parse::<jiff::Timestamp>()
        .ok()
        .map(|at| WallTime(at.as_millisecond()))
}

/// The value to write for an operator request, and the revision that the key must still have.
pub fn operators_value(write: &DcsWrite) -> DcsResult<(Vec<u8>, RevisionGuard)> {
    match write {
        DcsWrite::ReplaceConfig { text, .. } if !is_config_object(text.as_bytes()) => Err(
            DcsError::Denied("the configuration to write is not a JSON object".into()),
        ),
        DcsWrite::ReplaceConfig { text, seen } | DcsWrite::ConfigHistory { text, seen } => {
            Ok((text.clone().into_bytes(), RevisionGuard::At(*seen)))
        }
        DcsWrite::SetFailover { request, guard } => Ok((encode_failover(request), *guard)),
        DcsWrite::ClearFailover { seen } => Ok((b"{}".to_vec(), RevisionGuard::At(Some(*seen)))),
        DcsWrite::Records(records) => Ok((
            serde_json::to_vec(records).unwrap_or_default(),
            RevisionGuard::At(records.revision),
        )),
        DcsWrite::ClusterId(id) => Ok((
            serde_json::to_vec(id).unwrap_or_default(),
            RevisionGuard::At(None),
        )),
        DcsWrite::Site(record) => Ok((
            serde_json::to_vec(record).unwrap_or_default(),
            RevisionGuard::At(record.revision),
        )),
        DcsWrite::Operation(operation) => Ok((
            super::encode_operation(operation),
            RevisionGuard::At(operation.revision),
        )),
        other => Err(DcsError::Denied(err!(
            "key {} cannot be written by an operator request",
            other.key()
        ))),
    }
}

/// Omits missing fields. The order is the same as Patroni's.
pub fn encode_failover(request: &FailoverKey) -> Vec<u8> {
    let mut fields = Map::new();
    if let Some(leader) = &request.leader {
        fields.insert("leader".into(), leader.as_str().into());
        if request.allow_unfit {
            fields.insert(ALLOW_UNFIT.into(), leader.as_str().into());
        }
    }
    if let Some(candidate) = &request.candidate {
        fields.insert("member".into(), candidate.as_str().into());
        if request.primary_is_down {
            fields.insert(PRIMARY_IS_DOWN.into(), candidate.as_str().into());
        }
    } else if let Some(site) = &request.site {
        fields.insert("site".into(), site.as_str().into());
    }
    if let Some(Schedule::At { text, .. } | Schedule::Garbage(text)) = &request.schedule {
        fields.insert("scheduled_at".into(), text.clone().into());
    }
    Value::Object(fields).to_string().into_bytes()
}

pub(super) fn failsafe(value: &[u8], faults: &mut Faults) -> Option<BTreeMap<MemberName, String>> {
    let Ok(Value::Object(members)) = json(value) else {
        faults.add("not an object: treated as absent");
        return None;
    };
    let api = |(name, api): (String, Value)| Some((MemberName(name), api.as_str()?.to_owned()));
    Some(members.into_iter().filter_map(api).collect())
}

/// An object with the API URL of each member.
pub fn encode_failsafe(members: &BTreeMap<MemberName, String>) -> Vec<u8> {
    let fields: Map<String, Value> = members
        .iter()
        .map(|(name, api)| (name.0.clone(), api.clone().into()))
        .collect();
    Value::Object(fields).to_string().into_bytes()
}

/// `None` if there is no valid time.
pub(super) fn scheduled_restart(value: &Value) -> Option<ScheduledRestart> {
    let fields = value.as_object()?;
    let text = fields.get("schedule")?.as_str()?.to_owned();
    let at = parse_timestamp(&text)?;
    let mut restart = ScheduledRestart {
        at,
        text,
        request: RestartRequest::default(),
        shown: Vec::new(),
        postmaster_start_time: String::new(),
    };
    for (name, value) in fields {
        match name.as_str() {
            "schedule" => {}
            "postmaster_start_time" => {
                restart.postmaster_start_time = value.as_str().unwrap_or_default().to_owned();
            }
            _ => {
                set_condition(&mut restart.request, name, value);
                restart.shown.push((name.clone(), value.to_string()));
            }
        }
    }
    Some(restart)
}

fn set_condition(request: &mut RestartRequest, name: &str, value: &Value) {
    let RestartFilter {
        role, pending_only, ..
    } = &mut request.filter;
    match name {
        "role" => *role = value.as_str().and_then(Role::parse),
        "restart_pending" => *pending_only = value != &Value::Bool(false),
        "timeout" => request.timeout = value.as_u64().map(Duration::from_secs),
        _ => {} // the node does not read other conditions back
    }
}

pub(super) fn encode_scheduled_restart(restart: &ScheduledRestart) -> Value {
    let mut fields = Map::new();
    fields.insert("schedule".into(), restart.text.clone().into());
    for (name, text) in &restart.shown {
        fields.insert(
            name.clone(),
            serde_json::from_str(text).unwrap_or_else(|_| text.clone().into()),
        );
    }
    fields.insert(
        "postmaster_start_time".into(),
        restart.postmaster_start_time.clone().into(),
    );
    Value::Object(fields)
}
