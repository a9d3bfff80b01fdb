//! Conditions and changes that take effect together or not at all.

use crate::codec::KeyValue;
use pgherd_types::LeaseId;

#[derive(Clone, Default, Debug)]
pub(crate) struct Txn {
    pub conditions: Vec<(String, Precondition)>,
    pub changes: Vec<(String, Change)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Precondition {
    Absent,
    /// The key was last changed at this revision. 0 means that it does not exist.
    Modified(i64),
    /// The key is attached to this lease.
    Lease(LeaseId),
    Value(Vec<u8>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// Fails if the lease does not exist.
    Put(Vec<u8>, Option<LeaseId>),
    Delete,
}

impl Txn {
    pub fn new() -> Self {
        Self::default()
    }
    pub fn if_absent(self, key: &str) -> Self {
        self.only_if(key, Precondition::Absent)
    }
    pub fn if_modified(self, key: &str, revision: i64) -> Self {
        self.only_if(key, Precondition::Modified(revision))
    }
    pub fn if_lease(self, key: &str, lease: LeaseId) -> Self {
        self.only_if(key, Precondition::Lease(lease))
    }
    pub fn if_value(self, key: &str, value: &[u8]) -> Self {
        self.only_if(key, Precondition::Value(value.to_vec()))
    }
    pub fn put(self, key: &str, value: &[u8], lease: Option<LeaseId>) -> Self {
        self.then(key, Change::Put(value.to_vec(), lease))
    }
    pub fn delete(self, key: &str) -> Self {
        self.then(key, Change::Delete)
    }

    /// For a DCS that can compare only versions: the adapter evaluates the conditions on its last
    /// read, and makes the write conditional on the versions in that read.
    pub fn holds_for(&self, keys: &[KeyValue]) -> bool {
        self.conditions.iter().all(|(key, condition)| {
            let kv = keys.iter().find(|kv| kv.key == key.as_bytes());
            match condition {
                Precondition::Absent => kv.is_none(),
                Precondition::Modified(revision) => kv.map_or(0, |kv| kv.mod_revision) == *revision,
                Precondition::Lease(lease) => kv.is_some_and(|kv| kv.lease == Some(*lease)),
                Precondition::Value(value) => kv.is_some_and(|kv| kv.value == *value),
            }
        })
    }

    fn only_if(mut self, key: &str, condition: Precondition) -> Self {
        self.conditions.push((key.to_owned(), condition));
        self
    }
    fn then(mut self, key: &str, change: Change) -> Self {
        self.changes.push((key.to_owned(), change));
        self
    }
}
