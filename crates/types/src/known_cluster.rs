//! What a member remembers about its cluster independently of the DCS.

use crate::{MemberName, SystemId, Timeline};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// It is stored in the state directory, and applies only to a data directory with this `system`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KnownCluster {
    pub system: SystemId,
    /// The highest timeline that the DCS has shown.
    pub timeline: Timeline,
    /// The kind of DCS and the location of the keys. `None` from the moment that the DCS is found
    /// empty until it has a leader.
    pub dcs: Option<String>,
    /// The other members, and their API URLs.
    pub peers: BTreeMap<MemberName, Option<String>>,
    /// Another member that has held the leader lock in maintenance mode, and is known neither to
    /// have left that mode nor to have stopped.
    pub paused_primary: Option<MemberName>,
    /// [`crate::StatusKey::unfenced_primary`], as last read.
    pub marked_primary: Option<MemberName>,
}
