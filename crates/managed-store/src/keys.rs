//! A copy of the keys that `pgherd store recover` needs. Each agent keeps one on disk, because an
//! etcd that starts without a quorum serves no requests at all.

use pgherd_dynamic_config::DynamicConfig;
use pgherd_types::{
    MemberRecords, RecordedState, Settings, StatusKey, StoreRecovery, WallTime, millis,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Without `initialize`, a node with an empty disk would create a new database and become the
/// leader.
const RESTORED: [&str; 8] = [
    "initialize",
    "config",
    "config_history",
    "history",
    "timeline",
    "site_role",
    "cluster_id",
    MemberRecords::KEY,
];
/// Copied only for the names in it. An outdated `sync` key could make a lagging standby look safe.
const SYNC: &str = "sync";
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(60);
/// An unlisted database that has been absent for this long is considered retired.
const UNLISTED_RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);
const MEMBERS: &str = "members/";
/// What a candidate needs in order to probe a member. These fields rarely change.
const MEMBER_FIELDS: [&str; 2] = ["api_url", "pgherd_certificates"];

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyCopy {
    /// The store's generation and revision when the values were read. Higher is newer.
    pub version: (u64, u64),
    /// By name below the cluster's prefix.
    pub values: BTreeMap<String, String>,
    /// When a quorum confirmed the values, in milliseconds since the epoch. An unchanged copy is
    /// written only once in `CONFIRMATION_INTERVAL`.
    #[serde(default)]
    pub confirmed_at_ms: Option<i64>,
    /// The agents that are known to run no database.
    #[serde(default)]
    pub witnesses: BTreeSet<String>,
    /// The databases outside `store.members`, with the time at which each last had a member key. One
    /// that was down at the time of the copy may have become the primary since.
    #[serde(default)]
    pub unlisted: BTreeMap<String, i64>,
    /// The last `api_url` of each of them.
    #[serde(default)]
    pub unlisted_urls: BTreeMap<String, String>,
}

impl KeyCopy {
    /// Selects from all keys of the cluster.
    pub(crate) fn new(version: (u64, u64), all: BTreeMap<String, String>) -> Self {
        let select = |(name, value): (String, String)| {
            let value = match name.starts_with(MEMBERS) {
                true => member_fields(&value)?,
                false if RESTORED.contains(&name.as_str()) || name == SYNC => value,
                false => return None,
            };
            // `initialize` is empty during a bootstrap.
            (!value.is_empty()).then_some((name, value))
        };
        let mut copy = Self {
            version,
            values: all.into_iter().filter_map(select).collect(),
            ..Self::default()
        };
        for name in copy.records().in_state(RecordedState::Removed) {
            copy.values.remove(&format!("{MEMBERS}{name}"));
        }
        copy
    }

    pub(crate) fn confirmed(self, at: WallTime, witnesses: &BTreeSet<String>) -> Self {
        Self {
            confirmed_at_ms: Some(at.0),
            witnesses: witnesses.clone(),
            ..self
        }
    }

    /// Updates the unlisted databases of the previous copy. A database that is removed from the list
    /// while it runs is being retired, and is not added.
    pub(crate) fn after(mut self, previous: &Self, is_listed: impl Fn(&str) -> bool) -> Self {
        let (now, before) = (self.confirmed_at_ms.unwrap_or(0), previous.databases());
        let is_tracked =
            |name: &String| previous.unlisted.contains_key(name) || !before.contains_key(name);
        let present = self.databases().into_keys().filter(is_tracked);
        self.unlisted.clone_from(&previous.unlisted);
        self.unlisted.extend(present.map(|name| (name, now)));
        let records = self.records();
        self.unlisted.retain(|name, seen_at| {
            !is_listed(name)
                && !records.is_removed(name)
                && now.abs_diff(*seen_at) < millis(UNLISTED_RETENTION)
        });
        let urls = previous
            .unlisted_urls
            .clone()
            .into_iter()
            .chain(self.databases());
        self.unlisted_urls = urls
            .filter(|(name, _)| self.unlisted.contains_key(name))
            .collect();
        self
    }

    /// Whether this copy is worth writing to disk.
    pub(crate) fn supersedes(&self, old: &Self) -> bool {
        let times = self.confirmed_at_ms.zip(old.confirmed_at_ms);
        (&self.values, &self.witnesses) != (&old.values, &old.witnesses)
            || times.is_none_or(|(new, old)| new.abs_diff(old) >= millis(CONFIRMATION_INTERVAL))
    }

    /// Makes the first election in the new store wait for these databases.
    pub fn announce(&mut self, recovery: StoreRecovery) {
        for name in &recovery.lost {
            self.values.remove(&format!("{MEMBERS}{name}"));
        }
        let status = pgherd_dcs::codec::encode_status(&StatusKey {
            recovery: Some(Box::new(recovery)),
            ..StatusKey::default()
        });
        let status = String::from_utf8_lossy(&status).into_owned();
        self.values.insert("status".to_owned(), status);
    }

    /// Starts the new store in maintenance mode.
    pub fn pause(&mut self) {
        if let Some(text) = self.values.get_mut("config")
            && let Ok(mut config) = serde_json::from_str::<Map<String, Value>>(text)
        {
            config.insert("pause".to_owned(), true.into());
            *text = Value::Object(config).to_string();
        }
    }

    /// The keys for a new store, each with whether it should expire. The member keys make the first
    /// candidate compare its WAL position with the members that have not registered yet.
    pub(crate) fn to_restore(&self) -> impl Iterator<Item = (&str, &str, bool)> {
        let values = self.values.iter().filter(|(name, _)| *name != SYNC);
        values.map(|(name, value)| (name.as_str(), value.as_str(), name.starts_with(MEMBERS)))
    }

    /// The dynamic configuration, or its defaults.
    pub fn settings(&self) -> Settings {
        let text = self.values.get("config");
        let config = text.and_then(|text| DynamicConfig::first(text).ok());
        config.unwrap_or_default().settings
    }

    pub(crate) fn records(&self) -> MemberRecords {
        let text = self.values.get(MemberRecords::KEY);
        text.and_then(|it| serde_json::from_str(it).ok())
            .unwrap_or_default()
    }

    /// The `api_url` of each database member.
    pub fn databases(&self) -> BTreeMap<String, String> {
        let database = |(key, value): (&String, &String)| {
            let document: Value = serde_json::from_str(value).ok()?;
            let url = document["api_url"].as_str()?;
            Some((key.strip_prefix(MEMBERS)?.to_owned(), url.to_owned()))
        };
        self.values.iter().filter_map(database).collect()
    }

    /// The primary according to the `sync` key, and its synchronous standbys.
    pub fn synchronous(&self) -> Vec<String> {
        let document = self
            .values
            .get(SYNC)
            .and_then(|it| serde_json::from_str(it).ok());
        let document: Value = document.unwrap_or_default();
        let lists =
            ["leader", "sync_standby"].map(|key| document[key].as_str().unwrap_or_default());
        let names = lists.iter().flat_map(|list| list.split(','));
        names
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect()
    }
}

fn member_fields(text: &str) -> Option<String> {
    let mut fields: Map<String, Value> = serde_json::from_str(text).ok()?;
    fields.retain(|name, _| MEMBER_FIELDS.contains(&name.as_str()));
    Some(Value::Object(fields).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_database_is_remembered_for_thirty_days() {
        let copy = |previous: &KeyCopy, day: i64, present: &[&str], listed: &[&str]| {
            let key = |name| (format!("{MEMBERS}{name}"), r#"{"api_url":"u"}"#.to_owned());
            KeyCopy::new((1, 1), present.iter().map(key).collect())
                .confirmed(WallTime(day * 86_400_000), &BTreeSet::new())
                .after(previous, |name| listed.contains(&name))
        };
        let first = copy(&KeyCopy::default(), 0, &["a", "b", "c"], &["a", "b"]);
        let b_is_retired = copy(&first, 1, &["a", "b", "c"], &["a"]);
        let later = copy(&b_is_retired, 30, &["a"], &["a"]);
        assert_eq!(Vec::from_iter(later.unlisted.keys()), ["c"]);
        assert_eq!(later.unlisted_urls, [("c".into(), "u".into())].into());
        assert!(copy(&later, 31, &["a"], &["a"]).unlisted.is_empty());
    }

    #[test]
    fn neither_the_leader_lock_nor_the_sync_key_is_restored() {
        let all = [
            ("initialize", "77"),
            ("config", r#"{"ttl": 45}"#),
            ("leader", "a"),
            ("sync", r#"{"leader":"a","sync_standby":"b,c"}"#),
            ("members/a", r#"{"api_url":"http://a","role":"primary"}"#),
        ];
        let all = all.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let copy = KeyCopy::new((1, 9), all.into());
        let expected = [
            ("config", r#"{"ttl": 45}"#, false),
            ("initialize", "77", false),
            ("members/a", r#"{"api_url":"http://a"}"#, true),
        ];
        assert_eq!(copy.to_restore().collect::<Vec<_>>(), expected);
        let mut announced = copy.clone();
        announced.announce(StoreRecovery {
            databases: vec!["b".into()],
            lost: vec!["a".into()],
        });
        let restored: Vec<_> = announced.to_restore().skip(2).collect();
        let status = r#"{"pgherd_recovery":{"databases":["b"],"lost":["a"]}}"#;
        assert_eq!(restored, [("status", status, false)]);
        assert_eq!(copy.settings().ttl.as_secs(), 45);
        assert_eq!(copy.synchronous(), ["a", "b", "c"]);
    }
}
