//! The state of connection pooler pauses on one node.

use alloc::vec::Vec;
use pgherd_types::{Error, Instant, PauseId, PauseResponse, PoolerSettings, PoolerTarget};

/// A switchover or restart for which this node, the leader, requests a pause.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The number of the pause.
    pub number: u64,
    pub since: Instant,
    /// The time of the last decision that needed the pause.
    pub needed_at: Instant,
    /// The shutdown of PostgreSQL has begun.
    pub stops: bool,
}

/// A pause request, as last read from the DCS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Received {
    pub pause: PauseId,
    pub beat: u64,
    /// When this heartbeat was first read.
    pub at: Instant,
}

/// The last leader that accepted connections.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Route {
    pub target: PoolerTarget,
    /// Its member key has since shown that it stopped or stepped down.
    pub stepped_down: bool,
    /// Its predecessor, if that was replaced without having stepped down.
    pub lost: Option<PoolerTarget>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PoolerMemory {
    pub settings: PoolerSettings,
    /// The change for which this node requests a pause, if any.
    pub change: Option<Change>,
    pub heard: Option<Received>,
    /// The number of the last pause that this node requested.
    pub last_number: u64,
    /// The progress of the pause on this node's own poolers.
    pub response: Option<PauseResponse>,
    pub route: Option<Route>,
    /// Why this node's own poolers cannot be paused or pointed at the leader.
    pub problems: Vec<Error>,
}
