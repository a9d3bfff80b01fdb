//! The status that a node publishes after every iteration of the coordinator. Its claims expire, so
//! a reader must compare their deadlines with the boot-time clock.

use crate::{
    Candidacy, CheckpointProgress, Cluster, CopyProgress, Counts, DcsSurvey, Disk, EarlyReport,
    Error, FailoverSummary, Instant, LeaderLoss, LeaseId, MemberName, PostgresState, Resignation,
    Revision, Role, ScheduledRestart, ServerPhase, Settings, SlotNote, SlowNetwork,
    StoreDescription, SystemId, Tags, Timeline, WallTime,
};
use serde::Serialize;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// The reason for the current decision.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct ReasonText {
    /// A stable identifier, such as `LeaderWithLock`.
    pub id: String,
    /// The log message.
    pub text: Error,
}

/// A switchover or failover request that the leader rejected.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct RefusedRequest {
    /// The revision of the `failover` key that contained the request.
    #[serde(rename = "revision")]
    pub mod_revision: Revision,
    #[serde(rename = "why")]
    pub cause: Error,
}

/// A node's published state.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct NodeStatus {
    pub name: MemberName,
    /// The cluster name.
    pub scope: String,
    pub site: Option<String>,
    pub tags: Tags,
    pub role: Role,
    pub phase: ServerPhase,
    /// A reinitialization was requested and has not completed.
    pub awaits_reinitialization: bool,
    /// The last reinitialization that an operator has requested.
    pub reinitialization: Option<crate::Reinitialization>,
    /// Until when the node may report itself as the leader; `None` if it may not.
    pub leader_until: Option<Instant>,
    /// The highest timeline to which a member was seen to be promoted outside pgherd.
    pub stray_timeline: Option<Timeline>,
    /// This agent's lease in the DCS.
    pub lease: Option<LeaseId>,
    /// This node has bootstrapped the cluster, and PostgreSQL does not accept connections yet.
    pub awaits_first_start: bool,
    /// The time of the coordinator's last iteration.
    pub turned_at: Instant,
    /// The last observation of PostgreSQL.
    pub postgres: Option<Arc<PostgresState>>,
    /// The cluster as last read, and when.
    pub cluster: Option<(Arc<Cluster>, Instant)>,
    /// How messages refer to the DCS.
    pub store: StoreDescription,
    /// Wall time of the last successful DCS read; epoch when never.
    pub dcs_last_seen: WallTime,
    /// Since when the DCS has been unreachable.
    pub dcs_lost_since: Option<Instant>,
    /// The last health check of the DCS.
    pub dcs_survey: DcsSurvey,
    /// The effective dynamic configuration.
    pub settings: Settings,
    /// The system identifier of the local data directory.
    pub system_id: Option<SystemId>,
    pub timeline: Option<Timeline>,
    /// The running operation, as named in status lines.
    pub operation: Option<&'static str>,
    /// The agent is performing a fast shutdown of PostgreSQL.
    pub is_fast_shutdown: bool,
    /// The shutdown is part of a handover to another member.
    pub hands_over: bool,
    /// The agent has suspended the processes of an isolated primary.
    pub is_suspended: bool,
    /// Neither the upstream nor the archive has the WAL that this standby needs.
    pub lacks_wal: bool,
    /// This standby has WAL that is not part of the cluster's history.
    pub has_abandoned_data: bool,
    /// This standby may have such WAL: it is neither streaming nor on a known timeline.
    pub is_unverified: bool,
    /// Until when this standby has shown that its data is recent enough for readers.
    pub current_until: Instant,
    /// A defect of this host changes the results of queries, and the primary does not share it.
    pub computes_other_results: bool,
    /// When a commit that still waits for a synchronous standby was first observed.
    pub commits_wait_since: Option<Instant>,
    pub scheduled_restart: Option<ScheduledRestart>,
    /// The primary is running without the DCS on the failsafe acknowledgements of all members.
    pub failsafe_active: bool,
    /// The watchdog is required and cannot be used.
    pub watchdog_failed: bool,
    /// The virtual IP addresses assigned to this node.
    pub virtual_ips: Vec<IpAddr>,
    /// The file systems of data and WAL.
    pub disks: Vec<Disk>,
    /// Set if this node is the leader, its network is slow and there is a better candidate.
    pub slow_network: Option<SlowNetwork>,
    /// Whether this node would acquire the leader lock if it were free.
    pub candidacy: Candidacy,
    /// Until when a failsafe acknowledgement keeps this node out of elections.
    pub failsafe_ack_until: Option<Instant>,
    /// Warnings about replication slots.
    pub slot_notes: Vec<SlotNote>,
    /// Logical slots that are safe to use after this node is promoted.
    pub safe_slots: BTreeSet<String>,
    /// The last switchover or failover request that this node rejected.
    pub refused_request: Option<RefusedRequest>,
    /// The early failover state, if early failover is enabled.
    pub early: Option<EarlyReport>,
    /// Set while this leader asks its voters to take over.
    pub resignation: Option<Resignation>,
    /// The progress of a running clone or rewind.
    pub progress: Option<CopyProgress>,
    /// The progress of a long fast shutdown, or of the checkpoints before it.
    pub checkpoint: Option<CheckpointProgress>,
    /// The last loss of the leader lock by any member.
    pub leader_loss: Option<LeaderLoss>,
    /// The member that remains the leader in failsafe mode, although its key is gone.
    pub failsafe_leader: Option<MemberName>,
    /// The promotion that began this node's current term as the leader.
    pub own_failover: Option<FailoverSummary>,
    /// The problems that the kernel has found, each with its subject.
    pub troubles: Vec<(&'static str, Error)>,
    /// Why an operation on PostgreSQL keeps failing.
    pub failing_operation: Option<Error>,
    /// The most severe first.
    pub conditions: Vec<crate::Condition>,
    /// The reason for the current decision.
    pub reason: ReasonText,
    pub counts: Counts,
}

impl NodeStatus {
    /// The logical slots of a standby that are safe to use after its promotion. That a slot exists
    /// on the primary shows nothing about a failover.
    pub fn safe_slot_copies(&self) -> BTreeSet<String> {
        match self.running() {
            Some(server) if !server.in_recovery => BTreeSet::new(),
            _ => self.safe_slots.clone(),
        }
    }

    pub fn running(&self) -> Option<&crate::RunningServer> {
        self.postgres.as_ref()?.running()
    }

    pub fn serving(&self) -> Option<&crate::RunningServer> {
        self.postgres.as_ref()?.serving()
    }

    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref().map(|(cluster, _)| &**cluster)
    }

    /// See [`Cluster::leader_change_progress`].
    pub fn leader_change_progress(&self) -> impl PartialEq + use<> {
        self.cluster().map(|it| it.leader_change_progress())
    }

    /// The summary of this node's promotion, until it has been read back from the DCS.
    pub fn unstored_failover(&self) -> Option<&FailoverSummary> {
        let (cluster, _) = self.cluster.as_ref()?;
        let own = self.own_failover.as_ref();
        own.filter(|own| !cluster.failovers.contains(own))
    }

    /// The latest failovers and switchovers, oldest first.
    pub fn failovers(&self) -> impl Iterator<Item = &FailoverSummary> {
        let stored = self.cluster.iter().flat_map(|(it, _)| &it.failovers);
        stored.chain(self.unstored_failover())
    }

    /// The failovers that have completed since an earlier status. The first read of the DCS shows
    /// only past ones.
    pub fn failovers_since<'a>(
        &'a self,
        last: &'a Self,
    ) -> impl Iterator<Item = &'a FailoverSummary> {
        self.failovers()
            .filter(|it| last.cluster.is_some() && !last.failovers().any(|known| known == *it))
    }
}
