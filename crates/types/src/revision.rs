//! Versions in the DCS: the revision of one key, and the position of a read among all changes.

use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::num::ParseIntError;
use std::str::FromStr;

/// The version of one key: etcd's `mod_revision`, Consul's `ModifyIndex` or the `resourceVersion`
/// of a Kubernetes object. Every write of the key changes it. Revisions of different keys are
/// unrelated.
///
/// The default value is a placeholder for a value that has not been written yet.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct Revision(i64);

impl Revision {
    /// For DCS adapters and tests.
    pub const fn new(number: i64) -> Self {
        Self(number)
    }
    /// For DCS adapters, which send the number back to the DCS.
    pub const fn number(self) -> i64 {
        self.0
    }
    /// Whether this write of a key followed `other`, a write of the same key. Every write follows
    /// the absence of the key. This relies on revisions that grow with every write, so it does not
    /// hold across a restore of the DCS from a backup.
    pub fn is_written_after(self, other: Option<Self>) -> bool {
        other.is_none_or(|other| self.0 > other.0)
    }
}

impl FromStr for Revision {
    type Err = ParseIntError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// The position of a read or a watch event among the changes in the DCS. It grows with every
/// change of the cluster's keys, and possibly of other keys. It decreases only if the DCS is
/// restored from a backup. It cannot be compared with a [`Revision`].
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Display)]
#[serde(transparent)]
pub struct ChangeIndex(pub i64);
