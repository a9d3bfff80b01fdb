//! Timelines and their history.

use crate::Lsn;
use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A timeline number; 1 for a new cluster, larger after every promotion.
#[derive(
    Copy,
    Clone,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Debug,
    Default,
    Serialize,
    Deserialize,
    Display,
)]
#[serde(transparent)]
pub struct Timeline(pub u32);

impl Timeline {
    pub fn history_file(self) -> String {
        format!("{:08X}.history", self.0)
    }

    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// An event after which data from earlier timelines must not become the primary again.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TimelineCause {
    /// A restore in place, or its revert.
    Restore,
    /// The first promotion after `pgherd store recover`.
    StoreRecovery,
}

/// Why a timeline began.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimelineOrigin {
    pub timeline: Timeline,
    pub cause: TimelineCause,
    /// The parent timeline and its switch point, if standbys may continue from there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<(Timeline, Lsn)>,
}

/// A finished timeline: a row of the `history` key or of a timeline history file. Its JSON form is
/// an array of three to five items.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryRow {
    /// The timeline that ended.
    pub timeline: Timeline,
    /// The first position that belongs to the next timeline.
    pub switch_lsn: Lsn,
    /// The reason recorded by PostgreSQL.
    pub reason: String,
    /// The time of the switch in ISO 8601, if known.
    pub at: Option<String>,
    /// The leader that began the next timeline, if known.
    pub new_leader: Option<String>,
}

impl HistoryRow {
    /// A row without reason, time and leader.
    pub fn of_switch(timeline: Timeline, switch_lsn: Lsn) -> Self {
        Self {
            timeline,
            switch_lsn,
            reason: String::new(),
            at: None,
            new_leader: None,
        }
    }
}
