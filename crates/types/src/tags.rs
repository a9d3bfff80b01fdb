//! Member tags. The configuration, member keys and status documents all store them as a map, and
//! share this parser.

use serde::Serialize;
use serde_json::{Map, Value};

const DRAINED: &str = "drained";

/// The tags that pgherd acts on. All others are kept as text for display.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct Tags {
    /// Never becomes leader.
    pub nofailover: bool,
    /// Tie-breaker among equal positions; 0 or less means never. `None` counts as 1.
    pub failover_priority: Option<i32>,
    /// Replica health checks return 503.
    pub noloadbalance: bool,
    /// Preferred source of clones.
    pub clonefrom: bool,
    /// The member does not use streaming replication.
    pub nostream: bool,
    /// Streams from this member instead of the leader.
    pub replicatefrom: Option<String>,
    /// The member is never a synchronous standby.
    pub nosync: bool,
    /// Members with higher values are preferred as synchronous standbys; 0 or less means never. The
    /// default is 1.
    pub sync_priority: Option<i32>,
    /// All tags as ordered `(name, JSON text)` pairs, for the member key and the REST API.
    pub shown: Vec<(String, String)>,
}

impl Tags {
    /// Parses the tags. Invalid ones are ignored, and a warning is returned for each.
    pub fn read(given: &Map<String, Value>) -> (Self, Vec<String>) {
        let mut tags = TagParser {
            map: given,
            faults: Vec::new(),
        };
        let (nofailover, nosync) = (tags.flag("nofailover"), tags.flag("nosync"));
        let read = Self {
            nofailover: nofailover == Some(true),
            failover_priority: effective_priority(nofailover, tags.priority("failover_priority")),
            noloadbalance: tags.flag("noloadbalance") == Some(true),
            clonefrom: tags.flag("clonefrom") == Some(true),
            nostream: tags.flag("nostream") == Some(true),
            replicatefrom: tags.text("replicatefrom"),
            nosync: nosync == Some(true),
            sync_priority: effective_priority(nosync, tags.priority("sync_priority")),
            shown: given
                .iter()
                .map(|(name, value)| (name.clone(), value.to_string()))
                .collect(),
        };
        (read, tags.faults)
    }
    /// The priority in an election: the tag, 0 with `nofailover`, 1 by default.
    pub fn priority(&self) -> i32 {
        if self.nofailover {
            0
        } else {
            self.failover_priority.unwrap_or(1)
        }
    }
    /// The priority among synchronous standbys: the tag, 0 with `nosync`, 1 by default.
    pub fn sync_rank(&self) -> i32 {
        if self.nosync {
            0
        } else {
            self.sync_priority.unwrap_or(1)
        }
    }
    /// Whether the member may be a synchronous standby. `sync_priority: 0` is the same as `nosync`.
    pub fn allows_sync(&self) -> bool {
        self.sync_rank() > 0
    }
    pub fn allows_promotion(&self) -> bool {
        self.priority() > 0
    }

    /// The tags of a drained member: it takes no role and no clients, but keeps replicating.
    #[must_use]
    pub fn drained(&self) -> Self {
        const SET: [&str; 4] = [DRAINED, "nofailover", "noloadbalance", "nosync"];
        const UNSET: [&str; 3] = ["clonefrom", "failover_priority", "sync_priority"];
        let mut shown = self.shown.clone();
        shown.retain(|(name, _)| !SET.iter().chain(&UNSET).any(|it| it == name));
        shown.extend(SET.map(|name| (name.to_owned(), true.to_string())));
        Self {
            nofailover: true,
            noloadbalance: true,
            nosync: true,
            nostream: self.nostream,
            replicatefrom: self.replicatefrom.clone(),
            shown,
            ..Self::default()
        }
    }

    pub fn is_drained(&self) -> bool {
        self.shown.iter().any(|(name, _)| name == DRAINED)
    }
}

/// `nofailover` takes precedence over `failover_priority`, and `nosync` over `sync_priority`. If
/// the flag is explicitly false, a priority that would exclude the member is replaced by the
/// default.
fn effective_priority(excluded: Option<bool>, priority: Option<i32>) -> Option<i32> {
    let contradicts = excluded == Some(false) && priority.is_some_and(|priority| priority <= 0);
    if contradicts { Some(1) } else { priority }
}

struct TagParser<'a> {
    map: &'a Map<String, Value>,
    faults: Vec<String>,
}

impl TagParser<'_> {
    fn read<T>(&mut self, name: &str, kind: &str, read: impl Fn(&Value) -> Option<T>) -> Option<T> {
        let value = self.map.get(name).filter(|value| !value.is_null())?;
        let read = read(value);
        if read.is_none() {
            self.faults
                .push(format!("tag {name} is not {kind}; ignored"));
        }
        read
    }
    fn flag(&mut self, name: &str) -> Option<bool> {
        self.read(name, "a boolean", parse_bool)
    }
    fn priority(&mut self, name: &str) -> Option<i32> {
        self.read(name, "an integer", parse_integer)
    }
    fn text(&mut self, name: &str) -> Option<String> {
        self.read(name, "a string", |value| match value {
            Value::String(text) => Some(text.clone()),
            Value::Number(number) => Some(number.to_string()),
            _ => None,
        })
    }
}

/// Accepts booleans, and the strings and numbers that operators and other agents use for them.
fn parse_bool(value: &Value) -> Option<bool> {
    match value {
        Value::Bool(flag) => Some(*flag),
        Value::Number(number) => number.as_f64().map(|number| number != 0.0),
        Value::String(word) => match word.trim().to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Some(true),
            "false" | "no" | "off" | "0" | "" => Some(false),
            _ => None,
        },
        _ => None,
    }
}

/// Also accepts a quoted number. Values outside the range of `i32` are clamped.
fn parse_integer(value: &Value) -> Option<i32> {
    let number = match value {
        Value::Number(number) => number.as_i64().or_else(|| integral_float(number.as_f64()?)),
        Value::String(digits) => digits.trim().parse().ok(),
        _ => None,
    };
    number.map(|number| number.clamp(i32::MIN.into(), i32::MAX.into()) as i32)
}

fn integral_float(number: f64) -> Option<i64> {
    (number.fract() == 0.0).then_some(number as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str) -> (Tags, Vec<String>) {
        Tags::read(&serde_json::from_str(json).unwrap())
    }

    #[test]
    fn the_flag_takes_precedence_over_the_priority() {
        for (json, failover, sync) in [
            ("{}", 1, 1),
            (r#"{"failover_priority": 0, "sync_priority": 0}"#, 0, 0),
            (r#"{"failover_priority": "0", "sync_priority": " 0"}"#, 0, 0),
            (r#"{"failover_priority": 3.0, "sync_priority": "5"}"#, 3, 5),
            (
                r#"{"nofailover": false, "failover_priority": 0, "nosync": "no", "sync_priority": -2}"#,
                1,
                1,
            ),
            (
                r#"{"nofailover": false, "failover_priority": 7, "nosync": false, "sync_priority": 7}"#,
                7,
                7,
            ),
            (
                r#"{"nofailover": "true", "failover_priority": 7, "nosync": 1, "sync_priority": 7}"#,
                0,
                0,
            ),
            (
                r#"{"nofailover": null, "failover_priority": 0, "nosync": null, "sync_priority": 0}"#,
                0,
                0,
            ),
        ] {
            let (tags, faults) = read(json);
            assert_eq!(
                (tags.priority(), tags.sync_rank(), faults.len()),
                (failover, sync, 0),
                "{json}: {faults:?}"
            );
        }
    }

    #[test]
    fn invalid_tags_are_reported_and_ignored() {
        let (tags, faults) = read(
            r#"{"nofailover": "maybe", "failover_priority": "high", "replicatefrom": [], "a": {}}"#,
        );
        assert_eq!(
            (
                tags.priority(),
                tags.replicatefrom.as_deref(),
                tags.shown.len()
            ),
            (1, None, 4)
        );
        let all = faults.join("; ");
        assert!(
            ["nofailover", "failover_priority", "replicatefrom"]
                .iter()
                .all(|name| all.contains(name)),
            "{all}"
        );
    }
}
