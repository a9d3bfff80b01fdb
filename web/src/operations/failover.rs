//! `POST /switchover` and `POST /failover`: the checks that need only the request. The texts are
//! Patroni's, because tools search for them.

use super::{body, moment};
use crate::response::Response;
use pgherd_messages::cluster_requests::RequestFailover;
use pgherd_types::{MemberName, WallTime, site};
use serde_json::{Map, Value};

/// Validates the request in the same order as Patroni, because clients depend on the responses.
pub fn read(
    action: &'static str,
    fields: &Map<String, Value>,
    paused: bool,
    now: WallTime,
) -> Result<RequestFailover, Response> {
    let leader = name(fields, "leader")?;
    let candidate = name(fields, "candidate")?.or(name(fields, "member")?);
    let site = site(fields)?.filter(|_| candidate.is_none());
    let schedule = fields
        .get("scheduled_at")
        .filter(|at| !at.is_null() && *at != "");
    match action {
        "failover" if candidate.is_none() => {
            return Err(Response::refused(
                "Failover could be performed only to a specific candidate",
            ));
        }
        "switchover" if leader.is_none() => {
            return Err(Response::refused(
                "Switchover could be performed only from a specific leader",
            ));
        }
        "failover" if schedule.is_some() => {
            return Err(Response::refused("Failover can't be scheduled"));
        }
        _ => {}
    }
    if paused && schedule.is_some() {
        return Err(Response::refused(
            "Can't schedule switchover in the paused state",
        ));
    }
    let scheduled_at = schedule
        .map(|at| moment::read("switchover", at, now))
        .transpose()?;
    if paused && candidate.is_none() {
        return Err(Response::refused(
            "Switchover is possible only to a specific candidate in a paused state",
        ));
    }
    if leader.is_some() && leader == candidate {
        return Err(Response::refused(
            "Switchover target and source are the same",
        ));
    }
    let flag = |name: &str| match fields.get(name) {
        None | Some(Value::Null) => Ok(false),
        Some(Value::Bool(is_set)) => Ok(*is_set),
        Some(_) => Err(body::bad(format!("{name}: must be true or false"))),
    };
    let primary_is_down = flag("primary_is_down")? && leader.is_none();
    let allow_unfit = flag("allow_unfit")? && leader.is_some();
    // a failover that names the leader is a switchover
    let action = if leader.is_some() {
        "switchover"
    } else {
        action
    };
    Ok(RequestFailover {
        action,
        leader,
        candidate,
        site,
        scheduled_at,
        primary_is_down,
        allow_unfit,
    })
}

fn name(fields: &Map<String, Value>, key: &str) -> Result<Option<MemberName>, Response> {
    match fields.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(name)) => Ok(Some(name.as_str())
            .filter(|name| !name.is_empty())
            .map(MemberName::from)),
        Some(_) => Err(body::bad(format!("{key}: must be the name of a member"))),
    }
}

fn site(fields: &Map<String, Value>) -> Result<Option<String>, Response> {
    match fields.get("site") {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(name)) if name.is_empty() => Ok(None),
        Some(Value::String(name)) if site::validate(name).is_ok() => Ok(Some(name.clone())),
        Some(_) => Err(body::bad("site: must be the name of a site")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_messages::cluster_requests::Moment;
    use pgherd_testkit::patroni_strings;
    use serde_json::json;

    const NOW: WallTime = WallTime(1_893_456_000_000);
    const LATER: &str = "2030-01-01T12:00:00+00:00";

    fn asked(
        action: &'static str,
        fields: Value,
        paused: bool,
    ) -> Result<RequestFailover, Response> {
        read(action, fields.as_object().unwrap(), paused, NOW)
    }

    #[test]
    fn invalid_requests_are_rejected_with_patronis_messages() {
        let zone = patroni_strings::SWITCHOVER_TIME_ZONE_REQUIRED;
        let garbage = patroni_strings::INVALID_SCHEDULE;
        for (action, fields, paused, code, text) in [
            (
                "failover",
                json!({}),
                false,
                400,
                patroni_strings::CANDIDATE_REQUIRED,
            ),
            (
                "failover",
                json!({"leader": "a"}),
                true,
                400,
                patroni_strings::CANDIDATE_REQUIRED,
            ),
            (
                "switchover",
                json!({"candidate": "b"}),
                false,
                400,
                patroni_strings::LEADER_REQUIRED,
            ),
            (
                "switchover",
                json!({"leader": ""}),
                false,
                400,
                patroni_strings::LEADER_REQUIRED,
            ),
            (
                "failover",
                json!({"candidate": "b", "scheduled_at": LATER}),
                true,
                400,
                patroni_strings::FAILOVER_NOT_SCHEDULABLE,
            ),
            (
                "switchover",
                json!({"leader": "a", "scheduled_at": "x"}),
                true,
                400,
                patroni_strings::SWITCHOVER_SCHEDULE_IN_PAUSE,
            ),
            (
                "switchover",
                json!({"leader": "a", "scheduled_at": "2030-01-02T00:00"}),
                false,
                400,
                zone,
            ),
            (
                "switchover",
                json!({"leader": "a", "scheduled_at": "2029-01-01T00:00Z"}),
                false,
                422,
                patroni_strings::SWITCHOVER_IN_PAST,
            ),
            (
                "switchover",
                json!({"leader": "a", "candidate": "a", "scheduled_at": "soon"}),
                false,
                422,
                garbage,
            ),
            (
                "switchover",
                json!({"leader": "a"}),
                true,
                400,
                patroni_strings::CANDIDATE_REQUIRED_IN_PAUSE,
            ),
            (
                "switchover",
                json!({"leader": "a", "candidate": "a"}),
                false,
                400,
                patroni_strings::CANDIDATE_IS_LEADER,
            ),
            (
                "failover",
                json!({"leader": "a", "member": "a"}),
                false,
                400,
                patroni_strings::CANDIDATE_IS_LEADER,
            ),
        ] {
            let response = asked(action, fields.clone(), paused).unwrap_err();
            assert_eq!(
                (response.code.as_u16(), response.body.as_deref()),
                (code, Some(text)),
                "{action} {fields}"
            );
        }
        for fields in [
            json!({"leader": 1}),
            json!({"leader": "a", "candidate": ["b"]}),
        ] {
            assert_eq!(asked("switchover", fields, false).unwrap_err().code, 400);
        }
    }

    #[test]
    fn valid_requests_are_accepted() {
        let request =
            |action, leader: Option<&str>, candidate: Option<&str>, scheduled_at| RequestFailover {
                action,
                leader: leader.map(Into::into),
                candidate: candidate.map(Into::into),
                scheduled_at,
                site: None,
                primary_is_down: false,
                allow_unfit: false,
            };
        let later = Moment {
            at: WallTime(NOW.0 + 12 * 3_600_000),
            text: LATER.into(),
        };
        for (action, fields, paused, expected) in [
            (
                "switchover",
                json!({"leader": "a"}),
                false,
                request("switchover", Some("a"), None, None),
            ),
            (
                "switchover",
                json!({"leader": "a", "candidate": "b", "scheduled_at": ""}),
                true,
                request("switchover", Some("a"), Some("b"), None),
            ),
            (
                "switchover",
                json!({"leader": "a", "member": "b", "scheduled_at": null}),
                false,
                request("switchover", Some("a"), Some("b"), None),
            ),
            (
                "switchover",
                json!({"leader": "a", "scheduled_at": LATER}),
                false,
                request("switchover", Some("a"), None, Some(later)),
            ),
            (
                "failover",
                json!({"candidate": "b"}),
                true,
                request("failover", None, Some("b"), None),
            ),
            (
                "failover",
                json!({"leader": null, "candidate": "", "member": "b"}),
                false,
                request("failover", None, Some("b"), None),
            ),
            (
                "failover",
                json!({"leader": "a", "candidate": "b"}),
                false,
                request("switchover", Some("a"), Some("b"), None),
            ),
        ] {
            assert_eq!(
                asked(action, fields.clone(), paused),
                Ok(expected),
                "{fields}"
            );
        }
    }
}
