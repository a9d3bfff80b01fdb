//! The state that must survive a crash of the agent.

use crate::early::EarlyMemory;
use crate::state::dcs_rollback::DcsProgress;
use crate::state::failsafe::FailsafeAcks;
use crate::state::lineage::Protected;
use crate::state::view::{Unmanaged, View};
use crate::sync::Waiver;
use alloc::sync::Arc;
use pgherd_types::{Instant, KnownCluster, LeaseGrant, MemberName, Revision};

/// What the next agent must know. Each [`super::Command`] states which record has to be durable
/// before it is sent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Records {
    /// The lease grant on which the next agent may rely as the leader.
    pub leader_grant: Option<LeaseGrant>,
    /// Maintenance mode is on.
    pub paused: bool,
    pub protected: Option<Protected>,
    pub unmanaged: Option<Unmanaged>,
    /// An operator has waived strict mode until a standby is synchronous again.
    pub continues_without_standby: bool,
    pub fencing_vote: RecordedVote,
    /// `None` if the previous agent left no record.
    pub failsafe_acks: Option<FailsafeAcks>,
    pub dcs_progress: Option<DcsProgress>,
    pub known_cluster: Option<Arc<KnownCluster>>,
}

impl Records {
    pub(super) fn of(view: &View) -> Self {
        Self {
            leader_grant: view.leader_grant(),
            paused: view.settings.pause,
            protected: view.lineage.protected(),
            unmanaged: view.unmanaged,
            continues_without_standby: view.sync.waiver == Waiver::Granted,
            fencing_vote: RecordedVote::of(&view.early),
            failsafe_acks: Some(view.failsafe.acks().clone()),
            dcs_progress: view.dcs_rollback.progress().cloned(),
            known_cluster: view.known_cluster.clone(),
        }
    }
}

/// This node's fencing vote in an early failover.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum RecordedVote {
    #[default]
    Nothing,
    For {
        /// The revision of the `sync` key.
        revision: Revision,
        leader: MemberName,
    },
    /// The record of an earlier agent is lost.
    Unknown,
}

impl RecordedVote {
    fn of(early: &EarlyMemory) -> Self {
        match &early.fencing_vote {
            _ if early.record_is_missing => Self::Unknown,
            None => Self::Nothing,
            Some(vote) => Self::For {
                revision: vote.revision,
                leader: vote.leader.clone(),
            },
        }
    }

    pub(super) fn restore(&self, early: &mut EarlyMemory, now: Instant) {
        match self {
            Self::Nothing => {}
            Self::For { revision, leader } => early.fencing_vote(*revision, leader, now),
            Self::Unknown => early.record_is_missing = true,
        }
    }
}
