//! Reads all keys of the cluster, linearizably. The v2 API cannot read only the changed keys.

use super::Etcd2;
use super::lease::foreign_lease;
use super::wire::{Node, Snapshot};
use crate::codec::{self, KeyValue};
use crate::emulated_lease::tag::Tag;
use crate::etcd::failure::Failure;
use crate::port::Reading;
use pgherd_types::{ChangeIndex, DcsResult, Instant, LeaseId, err, log_warning};
use std::collections::BTreeMap;

/// Keys that change constantly and whose corruption does little harm. All other keys determine what
/// a member may do. A corrupt response may still be valid JSON, so a change of such a key is
/// accepted only if a second read confirms it.
const UNCRITICAL_KEYS: [&str; 3] = ["members/", "status", "optime/"];
/// The maximum number of reads to obtain two consecutive matching results.
const READINGS_MAX: u32 = 8;

#[derive(Default)]
pub(super) struct LastReading {
    index: i64,
    keys: BTreeMap<String, KeyState>,
}

#[derive(Clone, PartialEq, Debug)]
struct KeyState {
    value: String,
    created: i64,
    /// The index at which the key first had this value. A renewal raises the key's own index, but
    /// does not change the value.
    changed_at: i64,
}

impl LastReading {
    fn updated(&self, snapshot: &Snapshot) -> Self {
        let key_state = |(key, node): (&String, &Node)| {
            let changed_at = match self.keys.get(key) {
                Some(before) if before.value == node.value && before.created == node.created => {
                    before.changed_at
                }
                _ => node.modified,
            };
            let state = KeyState {
                value: node.value.clone(),
                created: node.created,
                changed_at,
            };
            (key.clone(), state)
        };
        Self {
            index: snapshot.index,
            keys: snapshot.keys.iter().map(key_state).collect(),
        }
    }
    fn has_same_critical_keys(&self, other: &Self, prefix: &str) -> bool {
        let is_critical = |(key, _): &(&String, &KeyState)| {
            let name = key.strip_prefix(prefix);
            !name.is_some_and(|name| UNCRITICAL_KEYS.iter().any(|begin| name.starts_with(begin)))
        };
        self.keys
            .iter()
            .filter(is_critical)
            .eq(other.keys.iter().filter(is_critical))
    }
    fn changed_at(&self) -> i64 {
        self.keys
            .values()
            .map(|state| state.changed_at)
            .max()
            .unwrap_or(0)
    }
}

impl Etcd2 {
    pub(super) async fn read_prefix(&self, deadline: Instant) -> DcsResult<Reading> {
        let (snapshot, now) = self.read_confirmed(deadline).await?;
        let before = self.last_reading.borrow().index;
        if now.index < before {
            log_warning!(
                "etcd's index decreased from {before} to {}: etcd was restored from a backup and \
                 later changes are lost",
                now.index,
                hint = "check with `pgherd list` that the cluster has one leader"
            );
        }
        let keys: Vec<KeyValue> = snapshot
            .keys
            .iter()
            .map(|(key, node)| self.key_value(key, node, &snapshot))
            .collect();
        let (cluster, complaints) = codec::cluster(&self.layout, snapshot.index, &keys);
        let changed_at = now.changed_at();
        self.last_reading.replace(now);
        Ok(Reading {
            cluster,
            changed_at: ChangeIndex(changed_at),
            complaints,
            next_expiry: None,
        })
    }

    async fn read_confirmed(&self, deadline: Instant) -> Result<(Snapshot, LastReading), Failure> {
        let prefix = self.layout.prefix();
        let (snapshot, mut reading) = self.read_once(deadline).await?;
        {
            let before = self.last_reading.borrow();
            let is_first_read = before.index == 0;
            if is_first_read || reading.has_same_critical_keys(&before, prefix) {
                return Ok((snapshot, reading));
            }
        }
        for _ in 1..READINGS_MAX {
            let (next_snapshot, next_reading) = self.read_once(deadline).await?;
            if next_reading.has_same_critical_keys(&reading, prefix) {
                return Ok((next_snapshot, next_reading));
            }
            reading = next_reading;
        }
        Err(Failure::outcome_unknown(err!(
            "etcd returned inconsistent responses",
            hint = "check whether a proxy modifies them"
        )))
    }

    async fn read_once(&self, deadline: Instant) -> Result<(Snapshot, LastReading), Failure> {
        let snapshot = self.read_snapshot(deadline).await?;
        let reading = self.last_reading.borrow().updated(&snapshot);
        Ok((snapshot, reading))
    }

    /// Each renewal of the leader key raises its index. Its owner has not changed since its
    /// creation.
    fn key_value(&self, key: &str, node: &Node, snapshot: &Snapshot) -> KeyValue {
        let is_leader = key == self.layout.key("leader");
        KeyValue {
            key: key.as_bytes().to_vec(),
            value: node.value.as_bytes().to_vec(),
            create_revision: node.created,
            mod_revision: if is_leader {
                node.created
            } else {
                node.modified
            },
            lease: self.lease_of(key, node, snapshot),
        }
    }

    /// The lease of a key. `None` if the key never expires.
    ///
    /// This agent knows its own keys, and the tag in a member key identifies the keys of other
    /// agents. Without a tag, the key gets a synthetic lease that no member owns.
    fn lease_of(&self, key: &str, node: &Node, snapshot: &Snapshot) -> Option<LeaseId> {
        let lease = match key.strip_prefix(self.layout.prefix())? {
            "leader" => self.lease_of_leader(node).or_else(|| {
                let member = snapshot.get(&self.layout.key(&format!("members/{}", node.value)))?;
                let tag = Tag::parse(&member.value)?;
                (tag.leader == Some(node.created)).then_some(tag.lease)
            }),
            "initialize" => self.leases.find(|state| state.claim == Some(node.created)),
            name if name.starts_with("members/") => Tag::parse(&node.value).map(|tag| tag.lease),
            _ => return None,
        };
        node.ttl?; // a key that never expires has no lease
        lease.or_else(|| foreign_lease(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(index: i64, keys: &[(&str, &str, i64, i64)]) -> Snapshot {
        let node = |(key, value, created, modified): &(&str, &str, i64, i64)| {
            let (value, created, modified) = ((*value).to_owned(), *created, *modified);
            (
                (*key).to_owned(),
                Node {
                    value,
                    created,
                    modified,
                    ..Node::default()
                },
            )
        };
        Snapshot {
            index,
            keys: keys.iter().map(node).collect(),
        }
    }

    #[test]
    fn a_renewal_is_not_a_change() {
        let first = LastReading::default().updated(&snapshot(
            9,
            &[("/x/leader", "a", 3, 5), ("/x/config", "{}", 4, 4)],
        ));
        assert_eq!(first.changed_at(), 5);
        let renewed = first.updated(&snapshot(
            12,
            &[("/x/leader", "a", 3, 11), ("/x/config", "{}", 4, 4)],
        ));
        assert_eq!(renewed.changed_at(), 5);
        assert!(renewed.has_same_critical_keys(&first, "/x/"));
        let taken = renewed.updated(&snapshot(
            20,
            &[("/x/leader", "a", 19, 19), ("/x/config", "{}", 4, 4)],
        ));
        assert_eq!(taken.changed_at(), 19, "the key was recreated");
        assert!(!taken.has_same_critical_keys(&renewed, "/x/"));
        let noise = [
            ("/x/leader", "a", 19, 22),
            ("/x/config", "{}", 4, 4),
            ("/x/status", "1", 21, 21),
        ];
        assert!(
            taken
                .updated(&snapshot(22, &noise))
                .has_same_critical_keys(&taken, "/x/")
        );
        assert_eq!(
            LastReading::default()
                .updated(&snapshot(9, &[]))
                .changed_at(),
            0
        );
    }
}
