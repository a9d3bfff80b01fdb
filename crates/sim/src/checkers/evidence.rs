//! What an agent can know: a record of the observations that the simulator has delivered to it.
//! The checkers use this record instead of the kernel's view, so a kernel that misinterprets an
//! observation cannot justify its own decision. Times are readings of the node's clock.

use super::rollback::RollbackEvidence;
use crate::requests::is_paused;
use crate::world::World;
use pgherd_kernel::{EarlyFact, Observation};
use pgherd_types::{
    Cluster, Initialize, Instant, LeaderKey, LeaseGrant, Lsn, MemberName, NodeRequest,
    OperationEnd, PostgresState, Revision, Server, Settings, SyncMode, SystemId, Timeline,
};
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, Default)]
pub struct Evidence {
    pub durable: DurableEvidence,
    /// The latest read of the DCS.
    pub cluster: Option<Arc<Cluster>>,
    /// A read that began before this time is outdated.
    read_at: Instant,
    /// The leader key, from the latest read or from the node's own early failover.
    pub leader: Option<LeaderKey>,
    /// The revision of the `sync` key, from the same source.
    pub sync_revision: Option<Revision>,
    /// The last other member that a read has shown as the leader.
    pub last_other_leader: Option<MemberName>,
    pub dcs_is_lost: bool,
    pub sync_mode: SyncMode,
    pub ttl: Duration,
    /// A lease or a failsafe acknowledgement may date from before `ttl` was lowered.
    pub longest_ttl: Duration,
    /// The latest health check.
    pub postgres: Option<Arc<PostgresState>>,
    /// `None` unless the server was last reported to be a standby.
    pub standby_position: Option<(Timeline, Lsn)>,
    /// A health check has shown the server streaming, and none has shown it down since.
    pub has_streamed: bool,
    /// The last position of a running primary that a read has shown.
    pub last_published: Lsn,
    /// When a health check last showed a new position, unless that was before the lock was found
    /// free.
    pub wal_arrived_at: Option<Instant>,
    /// The last timeline on which a health check showed the server as the primary with the lock.
    pub primary_on: Option<Timeline>,
    /// When `pre_promote` last failed.
    pub vetoed_at: Option<Instant>,
    /// How often the agent has released the lock without a handover, and when it last did.
    pub failed_terms: Option<(u32, Instant)>,
    /// When the failsafe acknowledgements that this node received from all members expire.
    pub failsafe_until: Option<Instant>,
    pub shutdown_requested: bool,
    pub reinitialization_requested: bool,
}

/// The evidence that an agent is expected to pass on to its successor in state files.
#[derive(Debug, Default)]
pub struct DurableEvidence {
    /// The `config` key last showed maintenance mode.
    pub paused: bool,
    /// The last lease grant that proved leadership.
    pub leader_grant: Option<LeaseGrant>,
    /// When the first agent since the last boot started.
    pub first_started_at: Option<Instant>,
    /// The primary that last got a failsafe acknowledgement from this node, and when.
    pub failsafe_ack: Option<(MemberName, Instant)>,
    /// The system identifier that the DCS last showed.
    system: Option<SystemId>,
    /// The highest timeline that the DCS has shown for that system.
    pub highest_timeline: Option<Timeline>,
    pub rollback: RollbackEvidence,
}

impl Evidence {
    pub fn agent_started(&mut self, settings: &Settings, now: Instant) {
        *self = Self {
            durable: std::mem::take(&mut self.durable),
            ..Self::default()
        };
        self.durable.first_started_at.get_or_insert(now);
        self.settings_changed(settings);
    }

    /// Records that contain clock readings do not survive a reboot.
    pub fn host_stopped(&mut self) {
        self.durable.leader_grant = None;
        self.durable.first_started_at = None;
        self.durable.failsafe_ack = None;
    }

    pub fn settings_changed(&mut self, settings: &Settings) {
        (self.ttl, self.sync_mode) = (settings.ttl, settings.sync.mode);
        self.longest_ttl = self.longest_ttl.max(settings.ttl);
    }

    pub fn term_failed(&mut self, now: Instant) {
        let count = self.failed_terms.map_or(0, |(count, _)| count);
        self.failed_terms = Some((count + 1, now));
    }

    pub fn shows_no_leader(&self) -> bool {
        self.cluster.is_some() && self.leader.is_none()
    }

    fn record(&mut self, fact: &Observation, me: &MemberName, now: Instant) {
        match fact {
            Observation::Cluster { cluster, read_at } if *read_at >= self.read_at => {
                self.cluster_read(cluster, *read_at, me, now);
            }
            Observation::DcsLost { .. } => self.dcs_is_lost = true,
            Observation::LeaseRenewed {
                grant,
                leader_proven,
            } => {
                self.dcs_is_lost = false;
                if *leader_proven {
                    self.durable.leader_grant = Some(*grant);
                }
            }
            Observation::LeaderAcquired(grant) => self.lock_acquired(*grant),
            Observation::Early(EarlyFact::TookOver {
                grant, revision, ..
            }) => {
                self.lock_acquired(*grant);
                (self.read_at, self.sync_revision) = (now, Some(*revision));
                self.leader = Some(LeaderKey {
                    name: me.clone(),
                    lease: Some(grant.lease),
                });
            }
            Observation::Postgres(state) => self.postgres_observed(state),
            Observation::Promoted(_) => self.standby_position = None,
            Observation::OperationFinished {
                end: OperationEnd::Refused(_),
                ..
            } => self.vetoed_at = Some(now),
            Observation::FailsafeAcknowledged { to, .. } => {
                self.durable.failsafe_ack = Some((to.clone(), now));
            }
            Observation::FailsafeAcksReceived {
                requested_at,
                refused,
                ..
            } if refused.is_empty() => self.failsafe_until = Some(*requested_at + self.ttl),
            Observation::NodeRequested {
                request: NodeRequest::Reinitialize { .. },
                ..
            } => self.reinitialization_requested = true,
            Observation::ShutdownRequested => self.shutdown_requested = true,
            _ => {}
        }
    }

    fn cluster_read(
        &mut self,
        cluster: &Arc<Cluster>,
        read_at: Instant,
        me: &MemberName,
        now: Instant,
    ) {
        self.durable.cluster_read(cluster, read_at);
        if !self.shows_no_leader() {
            self.wal_arrived_at.take_if(|at| *at < now);
        }
        if cluster.status.ended_on.is_none() {
            self.last_published = cluster.status.optime;
        }
        self.cluster = Some(Arc::clone(cluster));
        self.leader.clone_from(&cluster.leader);
        if let Some(key) = cluster.other_leader(me) {
            self.last_other_leader = Some(key.name.clone());
        }
        self.sync_revision = cluster.sync.revision();
        (self.read_at, self.dcs_is_lost) = (read_at, false);
    }

    fn lock_acquired(&mut self, grant: LeaseGrant) {
        self.durable.leader_grant = Some(grant);
        self.dcs_is_lost = false;
        self.vetoed_at = None;
        self.reinitialization_requested = false;
    }

    fn postgres_observed(&mut self, state: &Arc<PostgresState>) {
        let standby = state.serving().filter(|it| it.in_recovery);
        let position = standby.and_then(|it| it.timeline.zip(it.position()));
        if position != self.standby_position {
            self.wal_arrived_at = Some(state.observed_at);
        }
        self.standby_position = position;
        self.has_streamed &= !matches!(state.server, Server::Stopped | Server::Starting);
        let has_ended = (self.cluster.as_ref()).is_none_or(|it| it.status.ended_on.is_some());
        self.has_streamed |= !has_ended && standby.is_some_and(|it| it.streaming);
        self.postgres = Some(Arc::clone(state));
    }
}

impl DurableEvidence {
    fn cluster_read(&mut self, cluster: &Cluster, read_at: Instant) {
        if let Some(config) = cluster.config.as_ref().filter(|it| it.valid) {
            self.paused = is_paused(&config.text);
        }
        if let Some(leader) = &cluster.leader {
            self.failsafe_ack.take_if(|(to, _)| *to != leader.name);
        }
        if let Some(Initialize::Done(system)) = cluster.initialize
            && self.system.replace(system) != Some(system)
        {
            self.highest_timeline = None;
        }
        let reported = self.rollback.reported_timeline(cluster);
        self.highest_timeline = self
            .highest_timeline
            .max(cluster.latest_timeline())
            .max(reported);
        self.rollback.cluster_read(cluster, read_at);
    }
}

impl World {
    pub fn evidence(&self, n: usize) -> &Evidence {
        &self.checks.evidence[n]
    }

    /// Records an observation that is about to be delivered to the agent of node `n`.
    pub fn note_evidence(&mut self, n: usize, fact: &Observation) {
        let (local, node) = (self.local(n), &self.nodes[n]);
        if node.agent.is_none() {
            return;
        }
        let evidence = &mut self.checks.evidence[n];
        let was_paused = evidence.durable.paused;
        evidence.record(fact, &node.me.name, local);
        if let Observation::Postgres(state) = fact
            && let Some(primary) = state.serving().filter(|it| !it.in_recovery)
            && self.etcd.leader() == Some(n)
        {
            evidence.primary_on = primary.timeline.or(evidence.primary_on);
        }
        if was_paused && !evidence.durable.paused {
            self.exempt_after_maintenance(n);
        }
    }
}
