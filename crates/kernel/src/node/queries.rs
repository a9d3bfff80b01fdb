//! Read-only questions to a node: for its status, for `explain`, and for requests from operators
//! and other members.

use super::Node;
use crate::election::race;
use crate::explain::{self, Candidate, Prediction};
use crate::leader::failsafe;
use crate::operator::{reinitialization, validation};
use crate::poolers::{self, Change, PauseFailures};
use crate::report::status;
use crate::state::failsafe::FailsafeAcks;
use crate::state::fence_evidence::FenceEvidence;
use crate::state::lease::LeaderLock;
use crate::state::peers::PeerRound;
use crate::state::view::Me;
use crate::sync::duty;
use crate::{Reason, early};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Cluster, Error, FencingVote, Instant, Losses, MemberName, NodeRequest, NodeRequestResult,
    NodeStatus, Now, Operation, PeerStatus, PostgresState, Reach, Reinitialization, Resignation,
    Revision, Settings, SyncNames,
};

/// The facts behind a decision that [`NodeStatus`] does not contain.
#[derive(Debug)]
pub struct Evidence<'n> {
    pub lock: LeaderLock,
    /// When the renewal was sent that last proved leadership.
    pub lock_proven_at: Option<Instant>,
    /// Why the former primary cannot accept writes, and since when that has been known.
    pub fence: Option<(FenceEvidence, Instant)>,
    pub peers: Option<&'n PeerRound>,
    pub operation_since: Option<Instant>,
    /// The error of the last operation, and when it occurred.
    pub last_failure: Option<(&'n Error, Instant)>,
    pub voted_at: Option<Instant>,
}

/// The state of the node.
impl Node {
    pub fn me(&self) -> &Me {
        &self.view.me
    }

    pub fn settings(&self) -> &Settings {
        &self.view.settings
    }

    /// The cluster as last read.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.view.cluster.get().map(AsRef::as_ref)
    }

    /// Whether a read of the cluster that began at this time would be ignored, because a more
    /// recent one is known.
    pub fn is_outdated(&self, read_at: Instant) -> bool {
        self.view.cluster.is_newer_than(read_at)
    }

    pub fn is_dcs_reachable(&self) -> bool {
        self.view.dcs_lost_since.is_none()
    }

    /// PostgreSQL as last observed.
    pub fn postgres(&self) -> Option<&PostgresState> {
        self.view.postgres.get().map(AsRef::as_ref)
    }

    /// The running operation.
    pub fn operation(&self) -> Option<&Operation> {
        self.view.operation.as_ref().map(|it| &it.operation)
    }

    /// The pause of all poolers that this node has requested as the leader, and who did not comply.
    pub fn pooler_pause(&self) -> Option<(&Change, PauseFailures)> {
        let change = self.view.poolers.change.as_ref()?;
        Some((change, poolers::shortcomings(&self.view, change)))
    }

    /// The members whose name another replication client also uses.
    pub fn duplicate_standby_names(&self, now: Instant) -> SyncNames {
        duty::duplicate_names(&self.view, now)
    }

    /// When commits will stop waiting for the last synchronous standby, and why.
    pub fn last_standby_deadline(&self, now: Instant) -> Option<crate::sync::StandbyDeadline> {
        self.view.last_standby_deadline(now)
    }

    /// The status to publish. The driver adds what only it knows: the scope, the health of the DCS
    /// and the counters.
    pub fn status(&self, reason: &Reason, now: Now) -> NodeStatus {
        status::of(&self.view, reason, now)
    }

    /// The text of a reason, as it is logged.
    pub fn message(&self, reason: &Reason) -> Error {
        self.message_about(&self.view.me.name, reason, None)
    }

    /// The text of a reason that is predicted for a member. No hint names one of the `failed`.
    pub fn message_about(
        &self,
        member: &MemberName,
        reason: &Reason,
        failed: Option<&Losses>,
    ) -> Error {
        status::message(&self.view, member, reason, failed)
    }
}

/// Explanations.
impl Node {
    /// What the next step would decide without a new observation.
    pub fn predict(&self, now: Now) -> Prediction {
        explain::current(&self.view, now)
    }

    /// What this node would decide if the leader failed now; `None` if this node is the leader.
    pub fn predict_without_leader(&self, now: Now) -> Option<Prediction> {
        explain::without_leader(&self.view, now).map(Prediction::from)
    }

    /// Every member, and whether it could become the leader.
    pub fn candidates(&self, now: Now) -> Vec<Candidate> {
        explain::candidates(&self.view, now)
    }

    /// Like [`Self::candidates`], without the current leader, and with further losses.
    pub fn successors(&self, losses: &Losses, now: Now) -> Vec<Candidate> {
        explain::successors(&self.view, losses, now)
    }

    /// Why a failover must wait for the lease to expire; `None` if early failover is available.
    pub fn early_failover_obstacle(&self) -> Option<String> {
        early::obstacle(&self.view)
    }

    /// The command or action that removes that obstacle.
    pub fn early_failover_remedy(&self) -> Option<String> {
        early::remedy(&self.view)
    }

    /// The TTL of this member's lease. The DCS may have granted more than `ttl`.
    pub fn granted_ttl_ms(&self) -> Option<u64> {
        self.view.lease.current.map(|grant| grant.ttl_ms)
    }

    pub fn evidence(&self, now: Instant) -> Evidence<'_> {
        let view = &self.view;
        Evidence {
            lock: view.lock(now),
            lock_proven_at: view.lease.leader.map(|proof| proof.grant.sent_at),
            fence: view.leader_lease.fence_evidence(),
            peers: view.peers.round(),
            operation_since: view.operation.as_ref().map(|running| running.since),
            last_failure: view.last_failure().zip(view.ended.as_ref().map(|it| it.at)),
            voted_at: view.early.fencing_vote.as_ref().map(|vote| vote.at),
        }
    }
}

/// Requests from operators.
impl Node {
    /// Checks whether the request is acceptable now. The error is the response to the client.
    pub fn validate(&self, request: &NodeRequest, now: Instant) -> Result<(), NodeRequestResult> {
        validation::validate(&self.view, request, now)
    }

    /// The request that continues a reinitialization of the previous agent, or why it is canceled.
    /// `None` until that can be decided.
    pub fn resume_reinitialization(
        &self,
        inherited: &Reinitialization,
        now: Now,
    ) -> Option<Result<NodeRequest, Error>> {
        reinitialization::resume(&self.view, inherited, now)
    }

    /// Whether a reinitialization was requested and has neither completed nor been canceled.
    pub fn awaits_reinitialization(&self) -> bool {
        crate::report::member::awaits_reinitialization(&self.view)
    }

    /// Whether an operation or another request is in progress.
    pub fn is_busy(&self) -> bool {
        validation::not_busy(&self.view).is_err()
    }

    /// How long a primary may take to start.
    pub fn start_timeout(&self) -> Duration {
        self.view.settings.start_timeout()
    }

    /// Whether the member key shows the current scheduled restart, or its absence.
    pub fn is_schedule_published(&self) -> bool {
        let published = self.view.requests.published_member();
        published.is_some_and(|doc| {
            doc.scheduled_restart.as_ref() == self.view.operator.scheduled_restart()
        })
    }
}

/// Requests from other members.
impl Node {
    /// This node's response to a probe during an election.
    pub fn peer_status(&self, now: Now) -> PeerStatus {
        race::own_status(&self.view, now)
    }

    /// Whether this node may give a failsafe acknowledgement. The driver then reports
    /// [`crate::Observation::FailsafeAcknowledged`], and responds once the record is durable.
    pub fn may_acknowledge_failsafe(&self, now: Instant) -> bool {
        failsafe::may_acknowledge(&self.view, now)
    }

    /// Whether another member has succeeded the one that requests a failsafe acknowledgement.
    pub fn is_deposed(&self, requester: &MemberName) -> bool {
        failsafe::is_deposed(&self.view, requester)
    }

    pub fn failsafe_acks(&self) -> &FailsafeAcks {
        self.view.failsafe.acks()
    }

    /// Whether this node can reach the leader.
    pub fn reach(&self, leader: &MemberName, now: Instant) -> Reach {
        early::reach(&self.view, leader, now)
    }

    /// Why this leader asks its voters to take over, if it does.
    pub fn resignation(&self, now: Instant) -> Option<Resignation> {
        early::resignation(&self.view, now)
    }

    /// Whether this node has decided to vote for this revision of the `sync` key.
    pub fn has_voted(&self, revision: Revision) -> bool {
        let vote = self.view.early.fencing_vote.as_ref();
        vote.is_some_and(|vote| vote.revision == revision)
    }

    /// Whether this node may give its fencing vote. The driver then reports
    /// [`crate::EarlyFact::Voted`].
    pub fn may_vote(&self, revision: Revision, leader: &MemberName, now: Instant) -> bool {
        early::may_vote(&self.view, revision, leader, now)
    }

    /// The vote, once replication is suspended. It may be sent when its record is durable.
    pub fn fencing_vote(&self) -> Option<FencingVote> {
        early::own_fencing_vote(&self.view)
    }

    /// Whether the driver must read the DCS every second, with a short timeout. The next decision
    /// depends on whether the DCS is reachable, and a regular read may take many seconds to fail.
    pub fn needs_dcs_probe(&self) -> bool {
        early::commits_are_blocked(&self.view) || early::awaits_dcs_read(&self.view)
    }
}
