//! Value parsing: numbers, optionally quoted; Booleans in YAML, JSON and PostgreSQL spelling;
//! durations and sizes with units.

use serde_json::Value;
use std::time::Duration;

/// Longer durations are rejected, which also keeps their sums from overflowing.
const SECONDS_MAX: u64 = 10_000_000;
/// 2^53: above it, a floating-point number has no exact value.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
const TIME: [(&str, f64); 6] = [
    ("us", 1e-6),
    ("ms", 1e-3),
    ("s", 1.0),
    ("min", 60.0),
    ("h", 3600.0),
    ("d", 86_400.0),
];
const MEMORY: [(&str, f64); 5] = [
    ("B", 1.0),
    ("kB", 1024.0),
    ("MB", 1_048_576.0),
    ("GB", 1_073_741_824.0),
    ("TB", 1_099_511_627_776.0),
];

/// False for null and for the empty string, which templates write for unset keys.
pub fn is_set(value: &Value) -> bool {
    !value.is_null() && *value != ""
}

/// True for the values that Patroni treats like an absent one.
pub(crate) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(on) => !on,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}

/// `true`, `on`, `yes`, `1` and their opposites, in any case.
pub fn flag(value: &Value) -> Option<bool> {
    match value {
        Value::Bool(flag) => Some(*flag),
        Value::Number(number) => match number.as_u64()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        },
        Value::String(text) => match text.trim().to_ascii_lowercase().as_str() {
            "on" | "true" | "yes" | "1" => Some(true),
            "off" | "false" | "no" | "0" => Some(false),
            _ => None,
        },
        _ => None,
    }
}

/// Parses a non-negative integer, which may be quoted.
pub(crate) fn whole(value: &Value) -> Option<u64> {
    match value {
        Value::Number(number) => number.as_u64().or_else(|| rounded(number.as_f64()?)),
        Value::String(text) => text.trim().parse().ok(),
        _ => None,
    }
}

fn rounded(number: f64) -> Option<u64> {
    (number.is_finite() && (0.0..EXACT_MAX).contains(&number)).then_some(number.round() as u64)
}

/// Seconds as a number, or a number with a unit: `30min`.
pub fn seconds(value: &Value) -> Option<Duration> {
    let seconds = whole(value).or_else(|| with_unit(value.as_str()?, &TIME))?;
    (seconds <= SECONDS_MAX).then(|| Duration::from_secs(seconds))
}

/// Bytes as a number, or a number with a unit: `512MB`.
pub fn bytes(value: &Value) -> Option<u64> {
    whole(value).or_else(|| with_unit(value.as_str()?, &MEMORY))
}

fn with_unit(text: &str, units: &[(&str, f64)]) -> Option<u64> {
    let text = text.trim();
    let end = text.find(|c: char| c.is_ascii_alphabetic())?;
    let number: f64 = text[..end].trim().parse().ok()?;
    let (_, size) = units.iter().find(|(unit, _)| *unit == &text[end..])?;
    rounded((number * size).floor())
}

/// Formats a scalar as a PostgreSQL parameter value.
pub(crate) fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(true) => Some("on".to_owned()),
        Value::Bool(false) => Some("off".to_owned()),
        Value::Number(number) => Some(number.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_boolean_spelling_is_accepted() {
        for on in [
            json!(true),
            json!(1),
            json!("1"),
            json!("On"),
            json!("yes"),
            json!(" true "),
        ] {
            assert_eq!(flag(&on), Some(true), "{on}");
        }
        for off in [
            json!(false),
            json!(0),
            json!("0"),
            json!("OFF"),
            json!("no"),
            json!("False"),
        ] {
            assert_eq!(flag(&off), Some(false), "{off}");
        }
        for neither in [
            json!(2),
            json!(-1),
            json!(0.5),
            json!("perhaps"),
            json!([]),
            json!({}),
        ] {
            assert_eq!(flag(&neither), None, "{neither}");
        }
    }

    #[test]
    fn times_and_sizes_have_units() {
        for (value, wanted) in [
            (json!(30), 30),
            (json!("30"), 30),
            (json!("10min"), 600),
            (json!("1.5 h"), 5400),
            (json!("1500ms"), 1),
        ] {
            assert_eq!(
                seconds(&value),
                Some(Duration::from_secs(wanted)),
                "{value}"
            );
        }
        for (value, wanted) in [
            (json!(7), 7),
            (json!("16kB"), 16_384),
            (json!("1.5MB"), 1_572_864),
        ] {
            assert_eq!(bytes(&value), Some(wanted), "{value}");
        }
        for wrong in [
            json!("soon"),
            json!("5 minutes"),
            json!(-1),
            json!("-1s"),
            json!("99999d"),
            json!("é1min"),
            json!([1]),
        ] {
            assert_eq!(seconds(&wrong), None, "{wrong}");
        }
    }
}
