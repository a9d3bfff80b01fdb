//! An operator's request to reinitialize a member, and its result. Both outlive the agent.

use crate::{Cluster, Error, Initialize, MemberName, SystemId, Timeline, WallTime};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reinitialization {
    /// Also identifies the request.
    pub requested_at: WallTime,
    /// Clone only from the leader.
    pub from_leader: bool,
    /// The leadership under which the operator has given up this member's data.
    pub term: Option<LeaderTerm>,
    pub result: ReinitializationResult,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReinitializationResult {
    Running,
    /// A clone has replaced the data directory.
    Done,
    Canceled(Error),
}

impl ReinitializationResult {
    /// The text on the wire.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Canceled(_) => "canceled",
        }
    }

    pub const fn cause(&self) -> Option<&Error> {
        match self {
            Self::Canceled(cause) => Some(cause),
            Self::Running | Self::Done => None,
        }
    }
}

/// Changes with every failover, switchover, restore and major upgrade.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeaderTerm {
    pub leader: MemberName,
    pub timeline: Timeline,
    pub system_id: SystemId,
}

impl Cluster {
    /// `None` until a leader has published its timeline.
    pub fn leader_term(&self) -> Option<LeaderTerm> {
        let (leader, Some(Initialize::Done(system_id))) = (self.leader_member()?, &self.initialize)
        else {
            return None;
        };
        Some(LeaderTerm {
            leader: leader.name.clone(),
            timeline: leader.doc.timeline?,
            system_id: *system_id,
        })
    }
}
