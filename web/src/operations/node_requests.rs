//! `/restart` and `/reinitialize`: parses requests and formats their results. The messages are
//! Patroni's, because tools match them.

use super::{body, moment};
use crate::response::Response;
use actix_web::http::StatusCode;
use pgherd_types::{
    NodeRequest, NodeRequestResult, RestartRequest, Role, ScheduledRestart, WallTime, err,
};
use serde_json::{Map, Value};
use std::time::Duration;

const SECONDS_MAX: f64 = 10_000_000.0;

/// Parses the conditions in order and returns the first error.
pub fn restart(
    fields: &Map<String, Value>,
    now: WallTime,
    postmaster_start_time: &str,
) -> Result<NodeRequest, Response> {
    let (mut request, mut schedule, mut shown) = (RestartRequest::default(), None, Vec::new());
    for (key, value) in fields {
        match key.as_str() {
            "schedule" => schedule = Some(moment::read("restart", value, now)?),
            "role" => request.filter.role = Some(role(value)?),
            "postgres_version" => request.filter.below_version = Some(version(value)?),
            "timeout" => request.timeout = Some(timeout(value)?),
            "restart_pending" => request.filter.pending_only = flag(key, value)?,
            other => {
                return Err(Response::refused(format!(
                    "Unknown filter for the scheduled restart: {other}"
                )));
            }
        }
        if key != "schedule" && (key != "restart_pending" || request.filter.pending_only) {
            shown.push((key.clone(), value.to_string()));
        }
    }
    let Some(moment) = schedule else {
        return Ok(NodeRequest::Restart(request));
    };
    let postmaster_start_time = postmaster_start_time.to_owned();
    Ok(NodeRequest::ScheduleRestart(ScheduledRestart {
        at: moment.at,
        text: moment.text,
        request,
        shown,
        postmaster_start_time,
    }))
}

fn role(value: &Value) -> Result<Role, Response> {
    match value.as_str() {
        Some("primary") => Ok(Role::Primary),
        Some("standby_leader") => Ok(Role::StandbyLeader),
        Some("replica") => Ok(Role::Replica),
        _ => Err(Response::refused(
            "PostgreSQL role should be either primary, standby_leader, or replica",
        )),
    }
}

/// As `server_version_num`: `9.6.3` is 90603, `15.4` is 150004.
fn version(value: &Value) -> Result<u32, Response> {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    let parts: Vec<&str> = text.split('.').collect();
    let parts = match parts[..] {
        [major, minor] => [major, "0", minor],
        [major, minor, patch] => [major, minor, patch],
        _ => {
            let text =
                format!("Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: {text}");
            return Err(Response::refused(text));
        }
    };
    let part = |part: &str| {
        part.parse::<u8>()
            .ok()
            .filter(|n| *n < 100 && !part.starts_with('+'))
    };
    match parts.map(part) {
        [Some(a), Some(b), Some(c)] => {
            Ok(u32::from(a) * 10_000 + u32::from(b) * 100 + u32::from(c))
        }
        _ => Err(Response::refused(format!(
            "Invalid PostgreSQL version: {text}"
        ))),
    }
}

/// Seconds, or with a unit: `500ms`, `30s`, `5min`, `1h`, `1d`.
fn timeout(value: &Value) -> Result<Duration, Response> {
    let seconds = match value {
        Value::Number(number) => number.as_f64(),
        Value::String(text) => seconds(text.trim()),
        _ => None,
    };
    match seconds {
        Some(seconds) if seconds > 0.0 && seconds <= SECONDS_MAX => {
            Ok(Duration::from_secs_f64(seconds))
        }
        _ => Err(Response::refused(
            "Timeout should be a positive number of seconds",
        )),
    }
}

fn seconds(text: &str) -> Option<f64> {
    let end = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let number: f64 = text[..end].parse().ok()?;
    let factor = match text[end..].trim() {
        "" | "s" => 1.0,
        "ms" => 0.001,
        "min" => 60.0,
        "h" => 3_600.0,
        "d" => 86_400.0,
        _ => return None,
    };
    Some(number * factor)
}

pub fn reinitialize(fields: &Map<String, Value>) -> Result<NodeRequest, Response> {
    let read = |key: &str| fields.get(key).map_or(Ok(false), |value| flag(key, value));
    Ok(NodeRequest::Reinitialize {
        force: read("force")?,
        from_leader: read("from_leader")?,
    })
}

fn flag(key: &str, value: &Value) -> Result<bool, Response> {
    let flag = match value {
        Value::Null => Some(false),
        Value::Bool(flag) => Some(*flag),
        Value::Number(number) => number.as_u64().filter(|n| *n < 2).map(|n| n == 1),
        Value::String(text) => match text.to_ascii_lowercase().as_str() {
            "on" | "true" | "yes" | "1" => Some(true),
            "off" | "false" | "no" | "0" => Some(false),
            _ => None,
        },
        Value::Array(_) | Value::Object(_) => None,
    };
    flag.ok_or_else(|| body::bad(format!("{key}: must be true or false")))
}

/// Builds the response to `POST /restart`.
pub fn restart_response(end: NodeRequestResult) -> Response {
    use StatusCode as Code;
    match end {
        NodeRequestResult::Done => Response::text(Code::OK, "restarted successfully"),
        NodeRequestResult::Scheduled => Response::text(Code::ACCEPTED, "Restart scheduled"),
        NodeRequestResult::AlreadyScheduled => {
            Response::text(Code::CONFLICT, "Another restart is already scheduled")
        }
        NodeRequestResult::Paused => Response::text(
            Code::INTERNAL_SERVER_ERROR,
            "Can't schedule restart in the paused state",
        ),
        NodeRequestResult::ConditionsNotMet => Response::text(
            Code::SERVICE_UNAVAILABLE,
            "restart conditions are not satisfied",
        ),
        NodeRequestResult::Busy(action) => busy(&action),
        NodeRequestResult::StillStarting => {
            Response::text(Code::SERVICE_UNAVAILABLE, "postgres is still starting")
        }
        NodeRequestResult::SettingsRefused(cause) => Response::text(
            Code::SERVICE_UNAVAILABLE,
            format!("restart failed: {cause}"),
        ),
        NodeRequestResult::Failed(_)
        | NodeRequestResult::NoLeader
        | NodeRequestResult::IsLeader
        | NodeRequestResult::NothingScheduled => {
            Response::text(Code::SERVICE_UNAVAILABLE, "restart failed")
        }
    }
}

/// Builds the response to `DELETE /restart`.
pub fn cancel_response(end: NodeRequestResult) -> Response {
    match end {
        NodeRequestResult::Done => Response::text(StatusCode::OK, "scheduled restart deleted"),
        NodeRequestResult::NothingScheduled => {
            Response::text(StatusCode::NOT_FOUND, "no restarts are scheduled")
        }
        NodeRequestResult::Busy(action) => busy(&action),
        NodeRequestResult::Failed(cause) => Response::text(StatusCode::SERVICE_UNAVAILABLE, cause),
        NodeRequestResult::Scheduled
        | NodeRequestResult::ConditionsNotMet
        | NodeRequestResult::AlreadyScheduled
        | NodeRequestResult::Paused
        | NodeRequestResult::NoLeader
        | NodeRequestResult::IsLeader
        | NodeRequestResult::SettingsRefused(_)
        | NodeRequestResult::StillStarting => unexpected_result(),
    }
}

/// Builds the response to `POST /reinitialize`.
pub fn reinitialize_response(end: NodeRequestResult) -> Response {
    use StatusCode as Code;
    let refused = |cause: &str| {
        Response::text(
            Code::SERVICE_UNAVAILABLE,
            format!("{cause}, can not reinitialize"),
        )
    };
    match end {
        NodeRequestResult::Done => Response::text(Code::OK, "reinitialize started"),
        NodeRequestResult::NoLeader => refused("Cluster has no leader"),
        NodeRequestResult::IsLeader => refused("I am the leader"),
        NodeRequestResult::Busy(action) => busy(&action),
        NodeRequestResult::Failed(cause) => Response::text(Code::SERVICE_UNAVAILABLE, cause),
        NodeRequestResult::Scheduled
        | NodeRequestResult::ConditionsNotMet
        | NodeRequestResult::AlreadyScheduled
        | NodeRequestResult::NothingScheduled
        | NodeRequestResult::Paused
        | NodeRequestResult::SettingsRefused(_)
        | NodeRequestResult::StillStarting => unexpected_result(),
    }
}

/// Builds the response to `DELETE /reinitialize`.
pub fn cancel_reinitialization_response(end: NodeRequestResult) -> Response {
    match end {
        NodeRequestResult::Done => Response::text(StatusCode::OK, "reinitialization canceled"),
        NodeRequestResult::NothingScheduled => Response::text(
            StatusCode::NOT_FOUND,
            "no requested reinitialization is in progress",
        ),
        other => cancel_response(other),
    }
}

fn busy(action: &str) -> Response {
    Response::text(
        StatusCode::SERVICE_UNAVAILABLE,
        format!("{action} already in progress"),
    )
}

/// The response to a result that this request cannot have.
fn unexpected_result() -> Response {
    Response::error(
        StatusCode::INTERNAL_SERVER_ERROR,
        err!(
            "the request returned an unexpected result",
            hint = "please report this as a bug"
        ),
    )
}

#[cfg(test)]
mod tests;
