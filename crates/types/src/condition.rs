//! A lasting failure of a member, as its member key and its REST API report it.

use crate::{Error, WallTime};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "snake_case")]
pub enum Severity {
    /// A recommendation, which affects no exit code and raises no alert.
    Advice,
    /// Clients probably cannot write, or data is in danger.
    Critical,
    /// Also stands for a severity that a later release has added.
    #[serde(other)]
    Warning,
}

impl Severity {
    /// The text on the wire.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The key that sorts the most severe first.
    pub const fn rank(self) -> u8 {
        match self {
            Self::Critical => 0,
            Self::Warning => 1,
            Self::Advice => 2,
        }
    }
}

/// Self-contained, so that an agent can display the conditions of a later release.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Condition {
    /// A member can have several conditions with one ID, for example one for each slot.
    pub id: String,
    pub severity: Severity,
    /// Unknown for a problem of an agent that predates conditions.
    pub since: Option<WallTime>,
    pub cause: String,
    pub remedy: String,
    /// As the primary, the member would not serve clients or standbys properly.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub impairs_primary: bool,
    /// Every member may report it, and it is displayed only once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster_wide: bool,
}

impl Condition {
    /// The ID of the condition of a member on which a backup has found invalid pages.
    pub const BACKUP_DAMAGED: &str = "backup_damaged";
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Error::from(self).fmt(f)
    }
}

impl From<Condition> for Error {
    fn from(condition: Condition) -> Self {
        Self::from(condition.cause).with_hint(condition.remedy)
    }
}
