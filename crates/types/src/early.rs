//! What members exchange during an early failover, which replaces an unresponsive leader before its
//! lease expires.

use crate::{Lsn, MemberName, PeerTarget, Revision, SyncName, Timeline};

/// The result of one probe of the leader.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Contact {
    /// The agent responds, or PostgreSQL accepts connections.
    Responded,
    /// Both the agent's and PostgreSQL's port refuse connections.
    Refused,
    /// There was no response.
    Silent,
    /// The agent responds, and asks the voters to take over.
    Resigned,
    /// The probe could not be sent, for example because the host name is unknown or this node has
    /// no free file descriptor. That is no evidence for or against the member.
    Inconclusive,
}

/// The response header of `/liveness` with which a leader resigns. Its value is
/// [`Resignation::id`].
pub const RESIGNATION_HEADER: &str = "x-pgherd-resigned";

/// Why a leader asks its voters for an early failover.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Resignation {
    SlowRecovery,
    HungDisk,
    DcsUnreachable,
}

impl Resignation {
    pub const fn id(self) -> &'static str {
        match self {
            Self::SlowRecovery => "slow_recovery",
            Self::HungDisk => "hung_disk",
            Self::DcsUnreachable => "dcs_unreachable",
        }
    }

    pub const fn text(self) -> &'static str {
        match self {
            Self::SlowRecovery => "crash recovery is expected to take longer than a failover",
            Self::HungDisk => "the disk is hung",
            Self::DcsUnreachable => "the primary has stopped and cannot reach the DCS",
        }
    }
}

/// Whether a member can reach the leader.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Reach {
    /// The leader responds to the member.
    Yes,
    /// The member suspects that the leader has failed.
    No {
        /// It has no safe copy of a permanent logical slot, so deferring to it gains nothing.
        lacks_slots: bool,
    },
    /// The member has no result yet.
    Unknown,
    /// The member does not probe this leader, because the leader key that it last read names
    /// another member or is absent.
    NotLeader,
}

/// The response of a voter after its WAL receiver has exited.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FencingVote {
    pub voter: SyncName,
    /// The revision of the `sync` key for which the voter has suspended replication.
    pub revision: Revision,
    /// With `position`, the end of the voter's flushed WAL.
    pub timeline: Option<Timeline>,
    pub position: Lsn,
}

/// The early failover state of this node, for display.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EarlyReport {
    /// The leader that does not respond to this node.
    pub suspects: Option<MemberName>,
    /// The former leader from which this voter has suspended replication.
    pub voted: Option<MemberName>,
    /// Why a failover would have to wait for the lease to expire; `None` if it would not.
    pub lease_decides: Option<String>,
    /// The command or action that removes that cause.
    pub remedy: Option<String>,
}

/// One round of reachability queries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PollMembers {
    pub round: u64,
    pub leader: MemberName,
    pub members: Vec<PeerTarget>,
}

/// One round of vote requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestFencingVotes {
    pub round: u64,
    /// The revision of the `sync` key.
    pub revision: Revision,
    pub leader: MemberName,
    pub voters: Vec<PeerTarget>,
}

/// The addresses at which a member is probed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContactMember {
    pub member: MemberName,
    pub api_url: Option<String>,
    /// Host and port of the member's PostgreSQL.
    pub server: Option<(String, u16)>,
}
