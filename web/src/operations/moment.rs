//! Times of scheduled actions: ISO 8601 with a time zone, and in the future. The texts are
//! Patroni's.

use crate::response::Response;
use actix_web::http::StatusCode;
use pgherd_messages::cluster_requests::Moment;
use pgherd_types::WallTime;
use serde_json::Value;

pub fn read(action: &str, value: &Value, now: WallTime) -> Result<Moment, Response> {
    let unparsable = || {
        let text = "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601";
        Response::text(StatusCode::UNPROCESSABLE_ENTITY, text)
    };
    // Not every client understands a time zone name behind the offset, as in
    // `…+01:00[Europe/Paris]`.
    let text = value
        .as_str()
        .map(str::trim)
        .filter(|text| !text.contains('['))
        .ok_or_else(unparsable)?;
    let Ok(at) = text.parse::<jiff::Timestamp>() else {
        return Err(match text.parse::<jiff::civil::DateTime>() {
            Ok(_) => Response::refused(format!(
                "Timezone information is mandatory for the scheduled {action}"
            )),
            Err(_) => unparsable(),
        });
    };
    let at = WallTime(at.as_millisecond());
    if at < now {
        let text = format!("Cannot schedule {action} in the past");
        return Err(Response::text(StatusCode::UNPROCESSABLE_ENTITY, text));
    }
    Ok(Moment {
        at,
        text: text.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::patroni_strings;
    use serde_json::json;

    /// 2030-01-01T00:00:00Z.
    const NOW: WallTime = WallTime(1_893_456_000_000);

    #[test]
    fn times_need_a_zone_and_lie_ahead() {
        let unparsable = patroni_strings::INVALID_SCHEDULE;
        let no_zone = patroni_strings::RESTART_TIME_ZONE_REQUIRED;
        let past = patroni_strings::RESTART_IN_PAST;
        for (value, code, text) in [
            (json!("2030-01-01T00:00:00"), 400, no_zone),
            (json!("2030-01-01 00:00"), 400, no_zone),
            (json!("2030-01-01"), 400, no_zone),
            (json!("2029-12-31T23:59:59Z"), 422, past),
            (json!("2030-01-01T00:59:59+01:00"), 422, past),
            (json!("tomorrow"), 422, unparsable),
            (json!("2030-13-01T00:00:00Z"), 422, unparsable),
            (
                json!("2030-06-01T00:00:00+02:00[Europe/Paris]"),
                422,
                unparsable,
            ),
            (json!(1_893_456_000), 422, unparsable),
            (json!(true), 422, unparsable),
        ] {
            let response = read("restart", &value, NOW).unwrap_err();
            assert_eq!(
                (response.code.as_u16(), response.body.as_deref()),
                (code, Some(text)),
                "{value}"
            );
        }
        for (text, at) in [
            ("2030-01-01T00:00:00Z", NOW.0),
            ("2030-01-01T01:00:00+01:00", NOW.0),
            (" 2030-01-01 02:00+02 ", NOW.0),
            ("2030-01-01T00:00:01.500-00:00", NOW.0 + 1_500),
        ] {
            let moment = read("restart", &json!(text), NOW).unwrap();
            assert_eq!(
                moment,
                Moment {
                    at: WallTime(at),
                    text: text.trim().to_owned()
                }
            );
        }
    }
}
