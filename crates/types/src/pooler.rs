//! Connection poolers (PgBouncer), which are paused during a switchover or a planned restart.

use crate::{Error, Instant, MemberName};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// What happens to a planned shutdown when transactions outlast `pause_timeout`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum OnPauseTimeout {
    /// The shutdown proceeds and aborts the transactions.
    #[default]
    Continue,
    /// The shutdown is cancelled.
    Cancel,
}

/// The part of the `pgbouncer` section that decisions depend on.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct PoolerSettings {
    /// The number of configured poolers.
    pub count: u32,
    /// How long to wait for running transactions.
    pub pause_timeout: Duration,
    pub on_pause_timeout: OnPauseTimeout,
}

impl Default for PoolerSettings {
    fn default() -> Self {
        Self {
            count: 0,
            pause_timeout: Duration::from_secs(5),
            on_pause_timeout: OnPauseTimeout::default(),
        }
    }
}

/// One pause of all poolers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PauseId {
    /// The leader that requested the pause.
    pub by: MemberName,
    /// Unique among the pauses of that leader.
    pub number: u64,
}

/// Published in the leader's member key to make every member pause its poolers.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PauseRequest {
    pub number: u64,
    /// A heartbeat counter that increases every second. If it stops, the leader is presumed lost.
    pub beat: u64,
}

/// The progress of the pause on one member's poolers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PauseReport {
    /// Every pooler is paused or has failed to pause, so the report is final.
    pub complete: bool,
    /// Poolers that could not be paused.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<String>,
    /// Poolers that still have running transactions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub busy: Vec<String>,
}

/// A member's response to a pause request.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PauseResponse {
    #[serde(flatten)]
    pub pause: PauseId,
    #[serde(flatten)]
    pub report: PauseReport,
}

/// The `pgherd_poolers` field of a member key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberPoolers {
    /// The number of poolers in the member's configuration.
    pub count: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause: Option<PauseRequest>,
    #[serde(rename = "answer", skip_serializing_if = "Option::is_none")]
    pub response: Option<PauseResponse>,
    /// Why the member cannot pause its poolers or point them at the leader.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Error>,
}

/// The server to which poolers route their clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PoolerTarget {
    /// The leader.
    pub member: MemberName,
    /// Host of the leader's `conn_url`.
    pub host: String,
    /// Port of the leader's `conn_url`.
    pub port: u16,
}

/// The desired state of one node's poolers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PoolerOrder {
    /// The leader, if it accepts connections. With `None`, the previous target is kept.
    pub target: Option<PoolerTarget>,
    /// The predecessor of `target`, if it was replaced without having stepped down. Connections to
    /// it may never be closed from its side.
    pub lost: Option<PoolerTarget>,
    /// The active pause, and when it expires unless it is extended.
    pub pause: Option<(PauseId, Instant)>,
}
