//! Reads all keys of the cluster, linearizably.
//!
//! To save work, later reads request only the keys that have changed since the last read, and the
//! number of all keys. If a key was removed, the number does not match, and all keys are read
//! again.
//!
//! An incremental read is incorrect after etcd has been restored from a backup: the keys have older
//! values, while the revision may be higher than before (`snapshot restore --bump-revision`). All
//! keys are therefore also read after a failed request or watch, after an etcd leader election, and
//! if a comparison of their revisions, every 30 s, finds a difference.
//!
//! Reads do not use transactions, because etcd 3.5.0 to 3.5.6 can crash when the client of a
//! read-only transaction disconnects.

use super::Etcd3;
use super::wire::{RangeReply, key_body, keys_only_body, parse, range_body, range_since_body};
use crate::codec::{self, KeyValue};
use crate::conditional::CurrentKeys;
use crate::etcd::failure::Failure;
use crate::etcd::wire::Header;
use crate::port::Reading;
use pgherd_clock::boottime;
use pgherd_types::{ChangeIndex, DcsResult, Instant, err, log_warning};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Keys that change constantly and whose corruption does little harm. All other keys determine what
/// a member may do. A corrupt response may still be valid JSON, so a change of such a key is
/// accepted only if a second read confirms it.
const UNCRITICAL_KEYS: [&[u8]; 3] = [b"members/", b"status", b"optime/"];
/// The maximum number of reads to obtain two consecutive matching results.
const READINGS_MAX: u32 = 8;

/// The revisions of all keys are compared after this time, even if nothing indicates a restored backup.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(30);
/// The values are read again after this time, in case a response was corrupt.
const FULL_READ_INTERVAL: Duration = Duration::from_secs(600);

/// The keys as they were read last.
#[derive(Default, Clone)]
pub(super) struct KeyCache {
    revision: i64,
    keys: Rc<BTreeMap<Vec<u8>, KeyValue>>,
    conditions: Conditions,
}

/// The cache can be updated incrementally only if etcd has not been replaced or restored, which is
/// certain as long as the incident count and the Raft term are unchanged.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
struct Conditions {
    all_read_at: Instant,
    compared_at: Instant,
    /// The number of failed requests and watches before the full read.
    incidents: u64,
    raft_term: u64,
}

impl KeyCache {
    pub fn get(&self, key: &str) -> Option<KeyValue> {
        self.keys.get(key.as_bytes()).cloned()
    }
    fn complete(revision: i64, keys: Vec<KeyValue>, conditions: Conditions) -> Self {
        let keys = keys.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        Self {
            revision,
            keys: Rc::new(keys),
            conditions,
        }
    }
    /// False if all keys must be read again.
    fn can_be_updated(&self, incidents: u64, now: Instant) -> bool {
        self.revision > 0
            && self.conditions.incidents == incidents
            && now.since(self.conditions.all_read_at) < FULL_READ_INTERVAL
    }
    fn has_revisions_of(&self, keys: &[KeyValue]) -> bool {
        let version = |it: &KeyValue| (it.key.clone(), it.create_revision, it.mod_revision);
        self.keys.values().map(version).eq(keys.iter().map(version))
    }

    fn has_same_critical_keys(&self, other: &Self, prefix: &[u8]) -> bool {
        let is_critical = |kv: &&KeyValue| {
            let name = kv.key.strip_prefix(prefix);
            !name.is_some_and(|name| UNCRITICAL_KEYS.iter().any(|begin| name.starts_with(begin)))
        };
        Rc::ptr_eq(&self.keys, &other.keys)
            || self
                .keys
                .values()
                .filter(is_critical)
                .eq(other.keys.values().filter(is_critical))
    }
    /// True if the revision of etcd or of a key is lower than before.
    fn is_older_than(&self, before: &Self) -> bool {
        let went_back = |kv: &KeyValue| {
            before
                .keys
                .get(&kv.key)
                .is_some_and(|known| kv.mod_revision < known.mod_revision)
        };
        self.revision < before.revision || self.keys.values().any(went_back)
    }
    /// Adds the changed keys. `None` if the number of keys does not match or a revision is too low:
    /// then all keys must be read again.
    fn updated(&self, revision: i64, changed: Vec<KeyValue>, count: i64) -> Option<Self> {
        if revision < self.revision || changed.iter().any(|kv| kv.mod_revision <= self.revision) {
            return None;
        }
        let mut keys = self.keys.clone();
        if !changed.is_empty() {
            Rc::make_mut(&mut keys).extend(changed.into_iter().map(|kv| (kv.key.clone(), kv)));
        }
        let is_complete = usize::try_from(count) == Ok(keys.len());
        is_complete.then_some(Self {
            revision,
            keys,
            conditions: self.conditions,
        })
    }
}

impl Etcd3 {
    pub(super) async fn read_prefix(&self, deadline: Instant) -> DcsResult<Reading> {
        let known = self.cache.borrow().clone();
        let now = self.read_confirmed(&known, deadline).await?;
        if now.is_older_than(&known) {
            log_warning!(
                "etcd's revision decreased to {} from {}: etcd was replaced or restored from a \
                 backup, and recent changes may be lost",
                now.revision,
                known.revision,
                hint = "check with `pgherd list` that the cluster has one leader"
            );
        }
        self.cache.replace(now.clone());
        let keys: Vec<_> = now.keys.values().cloned().collect();
        let changed_at = keys.iter().map(|kv| kv.mod_revision).max().unwrap_or(0);
        let (cluster, complaints) = codec::cluster(&self.layout, now.revision, &keys);
        Ok(Reading {
            cluster,
            changed_at: ChangeIndex(changed_at),
            complaints,
            next_expiry: None,
        })
    }

    async fn read_confirmed(
        &self,
        known: &KeyCache,
        deadline: Instant,
    ) -> Result<KeyCache, Failure> {
        let first = self.read_once(known, deadline).await?;
        let is_first_read = known.revision == 0;
        if is_first_read || first.has_same_critical_keys(known, self.layout.prefix().as_bytes()) {
            return Ok(first);
        }
        self.reread_until_equal(known, first, deadline).await
    }

    /// Reads the key and the leader key for conclusions that would demote the primary: two consecutive responses
    /// must contain the same critical keys.
    pub(super) async fn read_current_confirmed(
        &self,
        key: &str,
        deadline: Instant,
    ) -> Result<CurrentKeys, Failure> {
        let empty = KeyCache::default();
        let first = self.read_once(&empty, deadline).await?;
        let read = self.reread_until_equal(&empty, first, deadline).await?;
        let keys: Vec<_> = read.keys.values().cloned().collect();
        Ok(CurrentKeys::among(&keys, &self.layout, key))
    }

    async fn reread_until_equal(
        &self,
        known: &KeyCache,
        mut last: KeyCache,
        deadline: Instant,
    ) -> Result<KeyCache, Failure> {
        let prefix = self.layout.prefix().as_bytes();
        for _ in 1..READINGS_MAX {
            let next = self.read_once(known, deadline).await?;
            if next.has_same_critical_keys(&last, prefix) {
                return Ok(next);
            }
            last = next;
        }
        Err(Failure::outcome_unknown(err!(
            "etcd returned inconsistent responses",
            hint = "check whether a proxy modifies them"
        )))
    }

    async fn read_once(&self, known: &KeyCache, deadline: Instant) -> Result<KeyCache, Failure> {
        // Both values are sampled before the request, so an incident during the request affects the
        // next read.
        let (incidents, all_read_at) = (self.client.transport.incidents(), boottime());
        if known.can_be_updated(incidents, all_read_at) {
            let body = range_since_body(
                self.layout.prefix(),
                &self.layout.range_end(),
                known.revision,
            );
            let reply = self.range(&body, deadline).await?;
            let (revision, count) = (reply.header.revision, reply.count);
            let same_term = reply.header.raft_term == known.conditions.raft_term;
            if same_term && let Some(mut updated) = known.updated(revision, reply.keys(), count) {
                if all_read_at.since(known.conditions.compared_at) < COMPARISON_INTERVAL {
                    return Ok(updated);
                }
                let body = keys_only_body(self.layout.prefix(), &self.layout.range_end());
                if updated.has_revisions_of(&self.range(&body, deadline).await?.keys()) {
                    updated.conditions.compared_at = all_read_at;
                    return Ok(updated);
                }
            }
        }
        let (header, keys) = self.read_all(deadline).await?;
        let conditions = Conditions {
            all_read_at,
            compared_at: all_read_at,
            incidents,
            raft_term: header.raft_term,
        };
        Ok(KeyCache::complete(header.revision, keys, conditions))
    }

    pub(super) async fn read_all(
        &self,
        deadline: Instant,
    ) -> Result<(Header, Vec<KeyValue>), Failure> {
        let mut reply = self
            .range(
                &range_body(self.layout.prefix(), &self.layout.range_end()),
                deadline,
            )
            .await?;
        let (header, count) = (std::mem::take(&mut reply.header), reply.count);
        let keys = reply.keys();
        if usize::try_from(count) != Ok(keys.len()) {
            return Err(Failure::outcome_unknown(format!(
                "etcd reported a key count of {count} but returned {}",
                keys.len()
            )));
        }
        Ok((header, keys))
    }

    pub(super) async fn read_one(
        &self,
        key: &str,
        deadline: Instant,
    ) -> Result<Option<KeyValue>, Failure> {
        Ok(self.range(&key_body(key), deadline).await?.keys().pop())
    }

    /// etcd reads linearizably by default.
    async fn range(&self, body: &str, deadline: Instant) -> Result<RangeReply, Failure> {
        let reply: RangeReply = parse(&self.client.call("/kv/range", body, deadline).await?)?;
        match reply.header.revision {
            0 => Err(Failure::outcome_unknown(
                "etcd returned a range response without a revision",
            )),
            _ => {
                self.renewals.record_term(reply.header.raft_term);
                Ok(reply)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &str, mod_revision: i64) -> KeyValue {
        KeyValue {
            key: key.into(),
            mod_revision,
            create_revision: mod_revision,
            ..KeyValue::default()
        }
    }

    fn names(known: Option<KeyCache>) -> Option<String> {
        let names = |known: &KeyCache| {
            known
                .keys
                .keys()
                .map(|k| String::from_utf8_lossy(k).into_owned())
                .collect::<String>()
        };
        known.map(|known| names(&known))
    }

    #[test]
    fn an_incremental_update_must_yield_all_keys() {
        let conditions = Conditions {
            all_read_at: Instant::from_millis(5_000),
            compared_at: Instant::from_millis(5_000),
            incidents: 1,
            raft_term: 2,
        };
        let known = KeyCache::complete(10, vec![kv("a", 3), kv("b", 10)], conditions);
        assert!(known.has_revisions_of(&[kv("a", 3), kv("b", 10)]));
        assert!(!known.has_revisions_of(&[kv("a", 2), kv("b", 10)]));
        assert_eq!(
            names(known.updated(10, vec![], 2)),
            Some("ab".into()),
            "nothing changed"
        );
        assert_eq!(
            names(known.updated(12, vec![kv("b", 11), kv("c", 12)], 3)),
            Some("abc".into())
        );
        assert_eq!(
            names(known.updated(12, vec![], 1)),
            None,
            "a key was deleted"
        );
        assert_eq!(
            names(known.updated(12, vec![kv("c", 12)], 2)),
            None,
            "one key was deleted and another created"
        );
        assert_eq!(
            names(known.updated(9, vec![], 2)),
            None,
            "the revision decreased"
        );
        assert_eq!(
            names(known.updated(12, vec![kv("b", 10)], 2)),
            None,
            "the key is older than requested"
        );
        let noise = known
            .updated(12, vec![kv("/x/members/a", 11), kv("/x/status", 12)], 4)
            .unwrap();
        assert!(
            noise.has_same_critical_keys(&known, b"/x/")
                && !noise.has_same_critical_keys(&known, b"/y/")
        );
        assert!(
            !known
                .updated(12, vec![kv("/x/leader", 12)], 3)
                .unwrap()
                .has_same_critical_keys(&known, b"/x/")
        );
        let again = known.updated(12, vec![kv("b", 11)], 2).unwrap();
        assert_eq!(
            (again.revision, again.keys[&b"b"[..]].mod_revision),
            (12, 11)
        );
        let restored = KeyCache::complete(1000, vec![kv("a", 3), kv("b", 9)], conditions);
        assert!(restored.is_older_than(&known) && !again.is_older_than(&known));
        let soon = Instant::from_millis(6_000);
        assert!(
            again.can_be_updated(1, soon) && !again.can_be_updated(2, soon),
            "etcd may have been replaced after a failure"
        );
        assert!(!again.can_be_updated(1, Instant::from_millis(5_000) + FULL_READ_INTERVAL));
    }
}
