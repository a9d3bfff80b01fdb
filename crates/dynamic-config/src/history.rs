//! The `config_history` key: the latest configuration, and the changes that led to it.

use pgherd_types::{Cluster, DcsWrite, Result, WallTime, bail};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

const VERSIONS_MAX: usize = 50;
/// Kubernetes allows 256 kB for this key, `config` and `history` together.
const BYTES_MAX: usize = 96 << 10;
/// These keys describe the cluster's present role. Reverting them could promote a standby cluster.
const NEVER_REVERTED: [&str; 3] = ["pause", "standby_cluster", "remote_site"];

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct History {
    /// Null if the configuration is too large.
    latest: Value,
    /// Oldest first.
    pub versions: Vec<Version>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Version {
    pub version: u64,
    /// In RFC 3339 format.
    pub time: String,
    pub author: Option<String>,
    /// From the previous version; empty if that is unknown.
    pub changes: Vec<Change>,
}

/// Null stands for a missing key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Change {
    pub path: Vec<String>,
    pub old: Value,
    pub new: Value,
}

impl History {
    pub fn of(cluster: &Cluster) -> Self {
        let key = cluster.config_history.as_ref();
        key.and_then(|it| serde_json::from_str(&it.text).ok())
            .unwrap_or_default()
    }

    /// The write that adds the cluster's configuration, if that is new. `written` is a configuration
    /// that the caller has just written, and its author.
    pub fn update(
        cluster: &Cluster,
        now: WallTime,
        written: Option<(&str, &str)>,
    ) -> Option<DcsWrite> {
        let key = cluster.config.as_ref().filter(|it| it.valid)?;
        let author = written
            .filter(|(text, _)| *text == key.text)
            .map(|(_, author)| author);
        let (before, time) = (
            Self::of(cluster),
            jiff::Timestamp::from_second(now.0 / 1000).ok()?,
        );
        let after = before.clone().with(
            serde_json::from_str(&key.text).ok()?,
            time.to_string(),
            author,
        );
        (after != before).then(|| DcsWrite::ConfigHistory {
            text: json!(after).to_string(),
            seen: cluster.config_history.as_ref().map(|it| it.mod_revision),
        })
    }

    fn with(mut self, config: Value, time: String, author: Option<&str>) -> Self {
        if config != self.latest {
            let version = self
                .versions
                .last()
                .map_or(1, |it| it.version.saturating_add(1));
            let changes = if self.latest.is_null() {
                Vec::new()
            } else {
                changes(&self.latest, &config)
            };
            self.versions.push(Version {
                version,
                time,
                author: None,
                changes,
            });
            self.latest = config;
        }
        // The leader may have recorded the change before its author could.
        if let Some(last) = self.versions.last_mut().filter(|it| it.author.is_none()) {
            last.author = author.map(str::to_owned);
        }
        while self.versions.len() > VERSIONS_MAX || json!(self).to_string().len() > BYTES_MAX {
            if self.versions.len() <= 1 {
                return Self::default();
            }
            self.versions.remove(0);
        }
        self
    }

    /// The configuration that restores this version.
    pub fn reverted(
        &self,
        version: u64,
        current: &Map<String, Value>,
    ) -> Result<Map<String, Value>> {
        let Some(index) = self.versions.iter().position(|it| it.version == version) else {
            bail!(
                "the configuration history has no version {version}",
                hint = "see pgherd config-history"
            );
        };
        let mut config = self.latest.as_object().cloned().unwrap_or_default();
        for change in self.versions[index + 1..]
            .iter()
            .rev()
            .flat_map(|it| &it.changes)
        {
            assign(&mut config, &change.path, &change.old);
        }
        for key in NEVER_REVERTED {
            assign(
                &mut config,
                &[key.to_owned()],
                current.get(key).unwrap_or(&Value::Null),
            );
        }
        Ok(config)
    }
}

/// The differences between two configurations. A section that only one has is a single change.
fn changes(old: &Value, new: &Value) -> Vec<Change> {
    let (Value::Object(before), Value::Object(after)) = (old, new) else {
        return Vec::from_iter((old != new).then(|| Change {
            path: Vec::new(),
            old: old.clone(),
            new: new.clone(),
        }));
    };
    let mut all = Vec::new();
    for key in BTreeSet::from_iter(before.keys().chain(after.keys())) {
        for mut change in changes(&old[key], &new[key]) {
            change.path.insert(0, key.clone());
            all.push(change);
        }
    }
    all
}

fn assign(config: &mut Map<String, Value>, path: &[String], value: &Value) {
    match path {
        [key] if value.is_null() => _ = config.shift_remove(key),
        [key] => _ = config.insert(key.clone(), value.clone()),
        [key, rest @ ..] => {
            if let Some(Value::Object(section)) = config.get_mut(key) {
                assign(section, rest, value);
            }
        }
        [] => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(configs: impl IntoIterator<Item = Value>) -> History {
        configs.into_iter().fold(History::default(), |it, config| {
            it.with(config, String::new(), None)
        })
    }

    #[test]
    fn every_kept_version_can_be_restored() {
        let config = |n: u64| match n % 4 {
            0 => json!({"ttl": n}),
            1 => json!({"a": [n]}),
            _ => json!({"a": {"b.c": n, "d": {}}}),
        };
        let history = history((1..=60).map(config));
        assert!(history.reverted(10, &Map::new()).is_err());
        for n in 11..=60 {
            assert_eq!(json!(history.reverted(n, &Map::new()).unwrap()), config(n));
        }
    }

    #[test]
    fn a_revert_neither_promotes_nor_pauses_the_cluster() {
        let current = json!({"standby_cluster": {"host": "a"}});
        let history = history([json!({"pause": true}), current.clone()]);
        assert_eq!(
            json!(history.reverted(1, current.as_object().unwrap()).unwrap()),
            current
        );
    }

    #[test]
    fn large_changes_shorten_the_history() {
        let with_size = |bytes| history((0..9).map(|n| json!({"a": n.to_string().repeat(bytes)})));
        assert_eq!(with_size(10_000).versions.len(), 4);
        assert_eq!(with_size(BYTES_MAX), History::default());
    }
}
