//! `GET /cluster`, `GET /history` and `GET /failsafe`.

use crate::lenient::indivisible;
use crate::status::{ParameterChange, PendingParameters};
use crate::{Verbatim, schemas};
use pgherd_types::{
    CopyProgress, FailoverCause, FailoverSummary, HistoryRow, MemberName, Timeline, WalLoss,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The value of a WAL position or a lag that is not known.
pub const UNKNOWN: &str = "unknown";

document! {
    /// The cluster as last read from the DCS.
    pub struct ClusterStatus {
        /// Ordered by name.
        members: Vec<ClusterMember>,
        /// Maintenance mode is on.
        pause?: bool,
        scheduled_switchover?: Option<ScheduledSwitchover>,
        scope: String,
        pgherd: ClusterExtension,
    }

    pub struct ScheduledSwitchover {
        at: String,
        #[schema(value_type = String)]
        from?: Option<MemberName>,
        /// A member, or `site NAME`.
        to?: Option<String>,
    }

    pub struct ClusterExtension {
        /// The time since the cluster was read.
        age_ms: u64,
        /// The absent members of the `sync` key that block an election.
        waiting_for?: Option<Vec<String>>,
        /// The latest failovers and switchovers, oldest first.
        #[schema(value_type = Vec<Failover>)]
        failovers?: Vec<Verbatim<Failover>>,
    }

    /// A member as its key describes it. The leader has no WAL positions and no lag.
    pub struct ClusterMember {
        #[schema(value_type = String)]
        name: Option<String>,
        /// `leader`, `standby_leader`, `sync_standby`, `quorum_standby` or `replica`.
        #[schema(value_type = String)]
        role: Option<String>,
        /// The state of the leader, or the replication state of a replica.
        #[schema(value_type = String)]
        state: Option<String>,
        #[schema(required)]
        api_url: Option<String>,
        host?: Option<String>,
        port?: Option<u16>,
        site?: Option<String>,
        #[schema(value_type = u64)]
        timeline?: Option<Timeline>,
        pending_restart?: bool,
        #[schema(value_type = BTreeMap<String, ParameterChange>)]
        pending_restart_reason?: PendingParameters,
        /// `schedule` and the conditions as requested, and `postmaster_start_time`.
        #[schema(value_type = Object)]
        scheduled_restart?: Option<Map<String, Value>>,
        #[schema(value_type = Object)]
        tags?: Map<String, Value>,
        receive_lag?: Option<Lag>,
        receive_lsn?: Option<String>,
        replay_lag?: Option<Lag>,
        replay_lsn?: Option<String>,
        lag?: Option<Lag>,
        lsn?: Option<String>,
        pgherd?: MemberExtension,
    }

    pub struct MemberExtension {
        /// The replay lag, as measured by the member's upstream.
        lag_ms?: Option<u64>,
        #[schema(value_type = schemas::CopyProgress)]
        progress?: Option<CopyProgress>,
    }
}

/// A replication lag in bytes, or `unknown`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum Lag {
    Bytes(u64),
    Unknown(String),
}

indivisible!(Lag);

impl Lag {
    pub fn new(bytes: Option<u64>) -> Self {
        bytes.map_or_else(|| Self::Unknown(UNKNOWN.to_owned()), Self::Bytes)
    }

    pub const fn bytes(&self) -> Option<u64> {
        match self {
            Self::Bytes(bytes) => Some(*bytes),
            Self::Unknown(_) => None,
        }
    }
}

/// A completed failover or switchover. A duration is null if it was not measured.
#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct Failover {
    pub former: String,
    pub leader: String,
    #[schema(value_type = u64)]
    pub timeline: Timeline,
    #[schema(value_type = String)]
    pub cause: FailoverCause,
    pub cause_text: String,
    pub detection_ms: Option<u64>,
    pub election_ms: Option<u64>,
    pub promotion_ms: Option<u64>,
    pub total_ms: Option<u64>,
    /// `none`, `possible` or `certain`.
    #[schema(value_type = String)]
    pub wal_loss: WalLoss,
    /// A lower bound.
    pub lost_bytes: Option<u64>,
    /// No synchronously replicated commit was lost.
    pub synchronous: bool,
    pub text: String,
    /// When the new primary began to accept writes. Absent in the event `failover.completed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub at: Option<String>,
}

impl Failover {
    pub fn new(summary: &FailoverSummary, at: Option<String>) -> Self {
        Self {
            former: summary.former.to_string(),
            leader: summary.leader.to_string(),
            timeline: summary.timeline,
            cause: summary.cause,
            cause_text: summary.cause.text().to_owned(),
            detection_ms: summary.detection_ms,
            election_ms: summary.election_ms,
            promotion_ms: summary.promotion_ms,
            total_ms: summary.total_ms(),
            wal_loss: summary.wal_loss,
            lost_bytes: summary.lost_bytes,
            synchronous: summary.synchronous,
            text: summary.to_string(),
            at,
        }
    }
}

/// One row for each former timeline: its number, the WAL position of its end and the reason,
/// followed by the time and the new leader if they are known.
#[derive(Serialize, ToSchema)]
pub struct History(Vec<Vec<Value>>);

impl History {
    pub fn new(rows: &[HistoryRow]) -> Self {
        let cells = |row: &HistoryRow| {
            let mut cells = vec![
                json!(row.timeline),
                json!(row.switch_lsn),
                json!(row.reason),
            ];
            if let Some(at) = &row.at {
                cells.push(json!(at));
                cells.extend(row.new_leader.as_ref().map(|name| json!(name)));
            }
            cells
        };
        Self(rows.iter().map(cells).collect())
    }
}

/// The `api_url` of each member, by name.
#[derive(Serialize, ToSchema)]
#[schema(value_type = BTreeMap<String, String>)]
pub struct FailsafeMembers(pub BTreeMap<MemberName, String>);
