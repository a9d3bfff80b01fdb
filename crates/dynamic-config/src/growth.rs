//! The replication mode of a cluster that grows. `pgherd init` records in two keys which changes
//! are still due, and the leader applies them as ordinary changes of Patroni's keys:
//!
//! | Condition | Change |
//! | --- | --- |
//! | The mode is for one database, and a standby streams. | `synchronous_mode` and `failsafe_mode` are enabled, and strict mode becomes pending. |
//! | Strict mode is pending, and a standby is synchronous. | `synchronous_mode_strict` is enabled. |
//! | The mode is for two databases, and two standbys stream. | `synchronous_mode` becomes `quorum`. |
//!
//! A key that an operator has set is never changed. No change weakens the mode, so the members that
//! are down need not be known. Without the two keys, the configuration is never changed.

use crate::findings::Section;
use crate::values::{is_set, whole};
use pgherd_types::{Cluster, Member, Settings, SyncMode};
use serde_json::{Map, Value, json};

/// The number of databases for which `synchronous_mode` was selected, while it is less than three.
pub const MODE_FOR_DATABASES: &str = "pgherd_mode_for_databases";
/// Strict mode begins with the first synchronous standby, so that its clone blocks no commit.
pub const PENDING_STRICT: &str = "pgherd_pending_strict";
pub const STRICT: &str = "synchronous_mode_strict";
const MODE: &str = "synchronous_mode";
const FAILSAFE: &str = "failsafe_mode";

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct Growth {
    mode_for_databases: Option<u64>,
    is_strict_pending: bool,
}

pub(crate) fn read(document: &Section<'_>, before: Growth) -> Growth {
    Growth {
        mode_for_databases: document.read(
            &[MODE_FOR_DATABASES],
            None,
            before.mode_for_databases,
            "1 or 2",
            |value| whole(value).filter(|it| (1..=2).contains(it)).map(Some),
        ),
        is_strict_pending: document.flag(PENDING_STRICT, false, before.is_strict_pending),
    }
}

/// The standbys that may acknowledge commits.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Standbys {
    streaming: usize,
    has_synchronous: bool,
}

impl Standbys {
    pub fn of(cluster: &Cluster, settings: &Settings) -> Self {
        let streaming = cluster.members.values().filter(|it| {
            let stays = !it.doc.shutting_down && !cluster.terminating.contains(&it.name);
            stays
                && it.doc.is_streaming()
                && it.doc.tags.allows_sync()
                && !cluster.is_led_by(&it.name)
        });
        let key = cluster.sync.active_in(settings.sync_mode());
        let is_synchronous =
            |member: &Member| key.is_some_and(|it| it.standbys.contains(&(&member.name).into()));
        Self {
            streaming: streaming.clone().count(),
            has_synchronous: streaming.into_iter().any(is_synchronous),
        }
    }
}

impl Growth {
    /// Whether a second database will enable a synchronous mode.
    pub fn awaits_second_database(self, text: &str) -> bool {
        let config = crate::object(text).unwrap_or_default();
        self.mode_for_databases == Some(1) && config.get(MODE).and_then(crate::flag) != Some(false)
    }

    pub const fn is_strict_pending(self) -> bool {
        self.is_strict_pending
    }

    /// Whether a second database would get a mode although no operator has chosen its strictness.
    pub fn needs_choice(self, text: &str) -> bool {
        let config = crate::object(text).unwrap_or_default();
        self.awaits_second_database(text) && !self.is_strict_pending && !has(&config, STRICT)
    }

    /// The configuration that replaces `text`, if a change is due. `mode` is the one in `text`.
    pub fn next(self, text: &str, mode: SyncMode, standbys: Standbys) -> Option<String> {
        let due = match self.mode_for_databases {
            Some(1) if standbys.streaming > 0 => enable_synchronous_mode,
            Some(1) => return None,
            _ if self.is_strict_pending && mode == SyncMode::Off => cancel_strict_mode,
            _ if self.is_strict_pending && standbys.has_synchronous => enable_strict_mode,
            Some(2) if standbys.streaming > 1 => enable_quorum,
            _ => return None,
        };
        let mut config = crate::object(text).ok()?;
        due(&mut config);
        Some(Value::Object(config).to_string())
    }
}

fn has(config: &Map<String, Value>, key: &str) -> bool {
    config.get(key).is_some_and(is_set)
}

/// Returns false if an operator has set the key.
fn enable(config: &mut Map<String, Value>, key: &str) -> bool {
    let is_unset = !has(config, key);
    if is_unset {
        config.insert(key.to_owned(), true.into());
    }
    is_unset
}

fn enable_synchronous_mode(config: &mut Map<String, Value>) {
    enable(config, FAILSAFE);
    if !has(config, STRICT) {
        enable(config, PENDING_STRICT);
    }
    match enable(config, MODE) {
        true => config.insert(MODE_FOR_DATABASES.to_owned(), 2.into()),
        false => config.shift_remove(MODE_FOR_DATABASES),
    };
}

fn enable_strict_mode(config: &mut Map<String, Value>) {
    enable(config, STRICT);
    config.shift_remove(PENDING_STRICT);
}

fn cancel_strict_mode(config: &mut Map<String, Value>) {
    config.shift_remove(PENDING_STRICT);
}

fn enable_quorum(config: &mut Map<String, Value>) {
    if config.get(MODE) == Some(&Value::Bool(true)) {
        config.insert(MODE.to_owned(), json!("quorum"));
    }
    config.shift_remove(MODE_FOR_DATABASES);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DynamicConfig;

    /// Applies every change that is due.
    fn grown(config: &Value, streaming: usize, has_synchronous: bool) -> Value {
        let read = DynamicConfig::first(&config.to_string()).unwrap();
        let standbys = Standbys {
            streaming,
            has_synchronous,
        };
        match (read.growth).next(&read.text, read.settings.sync.mode, standbys) {
            Some(text) => grown(&text.parse().unwrap(), streaming, has_synchronous),
            None => config.clone(),
        }
    }

    #[test]
    fn the_mode_follows_the_size_and_becomes_strict_only_with_a_synchronous_standby() {
        let single = json!({MODE_FOR_DATABASES: 1, "ttl": 20});
        assert_eq!(grown(&single, 0, false), single);
        let catching_up = grown(&single, 1, false);
        assert_eq!(
            catching_up,
            json!({MODE_FOR_DATABASES: 2, PENDING_STRICT: true, MODE: true, FAILSAFE: true, "ttl": 20})
        );
        let two = grown(&catching_up, 1, true);
        assert_eq!(
            two,
            json!({MODE_FOR_DATABASES: 2, STRICT: true, MODE: true, FAILSAFE: true, "ttl": 20})
        );
        let three = json!({STRICT: true, MODE: "quorum", FAILSAFE: true, "ttl": 20});
        assert_eq!(grown(&two, 2, true), three);
        assert_eq!(grown(&single, 2, true), three);
        for config in [two, three] {
            assert_eq!(grown(&config, 0, false), config);
        }
    }

    #[test]
    fn a_key_that_an_operator_has_set_is_kept() {
        for (before, after) in [
            (json!({}), json!({})),
            (json!({MODE: true}), json!({MODE: true})),
            (
                json!({MODE_FOR_DATABASES: 1, MODE: "off"}),
                json!({MODE: "off", FAILSAFE: true}),
            ),
            (
                json!({MODE_FOR_DATABASES: 1, MODE: true, FAILSAFE: false}),
                json!({MODE: true, FAILSAFE: false, STRICT: true}),
            ),
            (
                json!({MODE_FOR_DATABASES: 1, STRICT: false}),
                json!({MODE: "quorum", FAILSAFE: true, STRICT: false}),
            ),
            (
                json!({PENDING_STRICT: true, MODE: true, STRICT: false}),
                json!({MODE: true, STRICT: false}),
            ),
            (json!({MODE_FOR_DATABASES: 2}), json!({})),
        ] {
            assert_eq!(grown(&before, 2, true), after, "{before}");
        }
    }

    #[test]
    fn only_a_single_database_without_a_choice_needs_one() {
        for (config, expected) in [
            (json!({MODE_FOR_DATABASES: 1}), true),
            (json!({MODE_FOR_DATABASES: 1, MODE: "quorum"}), true),
            (json!({MODE_FOR_DATABASES: 1, MODE: "off"}), false),
            (json!({MODE_FOR_DATABASES: 1, STRICT: false}), false),
            (json!({MODE_FOR_DATABASES: 1, PENDING_STRICT: true}), false),
            (json!({MODE_FOR_DATABASES: 2}), false),
            (json!({}), false),
        ] {
            let read = DynamicConfig::first(&config.to_string()).unwrap();
            assert_eq!(read.growth.needs_choice(&read.text), expected, "{config}");
        }
    }
}
