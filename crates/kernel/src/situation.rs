//! Classifies a view into the situation whose rule applies.

use crate::cluster_operation::{self, rolling_restart};
use crate::fencing::resumed;
use crate::operator::validation;
use crate::state::operator_requests::PendingRequest;
use crate::state::view::RunningOperation;
use crate::verdict::Verdict;
use crate::{LeaderLock, View, checkpoint, early};
use alloc::boxed::Box;
use alloc::sync::Arc;
use pgherd_types::{
    Cluster, ControlData, DataDirectory, Error, Initialize, Instant, Now, PostgresState,
    RunningServer, ScheduledRestart, Server, StatusKey, SystemId,
};

/// The situations, in order of precedence.
#[derive(Debug)]
pub enum Situation<'v> {
    /// PostgreSQL is or may become writable and the lock does not allow it.
    Unfenced,
    /// PostgreSQL is or may become writable, and an early failover may have replaced it.
    Isolated,
    /// Maintenance mode has ended, the primary is running without the leader lock, and the lock is
    /// free.
    Resumed(Instant),
    /// The agent is shutting down.
    Leaving,
    /// An operation is running.
    Busy(&'v RunningOperation),
    /// The leader lock is being released, and the outcome is not known yet.
    Releasing(&'v Option<StatusKey>),
    /// PostgreSQL has not been observed yet.
    NothingKnown,
    /// The postmaster has exited, but backends are still running.
    Orphaned,
    /// An operator has removed this member from the cluster.
    Removed,
    /// A reinitialization is pending.
    Reinitialize(&'v Cluster),
    /// A primary that no agent manages yet.
    Unmanaged(&'v RunningServer),
    /// A cluster operation determines the next step.
    ClusterOperation(Box<Verdict>),
    /// The data directory cannot be used.
    Unusable(&'v Error),
    /// The DCS was never read.
    NoCluster,
    /// Another live node has the same name. Holds its API URL.
    NameTaken(&'v str),
    /// This voter has cast a fencing vote, and the old leader may still be running.
    ReplicationSuspended(&'v Cluster, &'v PostgresState),
    /// Maintenance mode.
    Paused(&'v Cluster, &'v PostgresState),
    /// The leader key names this node but is attached to no lease, and this node does not hold the
    /// lock.
    UnleasedLeaderKey,
    /// The data directory is empty.
    Empty(&'v Cluster),
    /// The data directory belongs to another cluster.
    Foreign {
        /// The local system identifier.
        ours: SystemId,
        /// The system identifier in the `initialize` key.
        key: SystemId,
    },
    /// The `initialize` key is absent, or a bootstrap is in progress.
    Unregistered(&'v Cluster, &'v ControlData),
    /// A restart of PostgreSQL is pending.
    Restart,
    /// The scheduled restart is due.
    ScheduledRestart(&'v ScheduledRestart),
    /// It is this member's turn in a rolling restart.
    RollingRestart,
    /// PostgreSQL is down.
    Down(&'v Cluster, &'v ControlData),
    /// A postmaster is running but not serving clients.
    NotServing(&'v Cluster, &'v Server),
    /// The leader key was removed while this node held the lock.
    KeyMissing,
    /// Primary with the lock.
    Leading(&'v Cluster, &'v RunningServer),
    /// Standby with the lock.
    AwaitingPromotion(&'v Cluster, &'v RunningServer),
    /// Primary with the lock, in a standby cluster.
    PrimaryInStandbyCluster,
    /// Standby with the lock, in a standby cluster.
    StandbyLeader(&'v Cluster, &'v RunningServer),
    /// Standby, and the DCS is unreachable.
    ReplicaWithoutDcs(&'v Cluster, &'v RunningServer),
    /// Standby, and there is no leader.
    Race(&'v Cluster, &'v RunningServer),
    /// Standby, and there is a leader.
    Following(&'v Cluster, &'v RunningServer),
}

impl<'v> Situation<'v> {
    pub fn of(view: &'v View, now: Now) -> Self {
        let lock = view.lock(now.mono);
        // In maintenance mode, or before its adoption, a primary keeps running without the lock. A
        // server never becomes a primary without it.
        let runs_without_lock = view.settings.pause || view.is_left_running();
        let must_be_fenced = !runs_without_lock || view.becomes_writable();
        if let Some(until) = resumed::lock_acquire_deadline(view, now.mono) {
            return Self::Resumed(until);
        }
        if view.may_be_writable() && lock == LeaderLock::NotHeld && must_be_fenced {
            return Self::Unfenced;
        }
        if early::must_not_serve(view, now.mono) {
            return Self::Isolated;
        }
        if view.shutdown.is_some() {
            return Self::Leaving;
        }
        if let Some(running) = &view.operation {
            return Self::Busy(running);
        }
        if let (Some(status), LeaderLock::Held { .. }) = (view.leadership.releasing(), lock) {
            return Self::Releasing(status);
        }
        let Some(postgres) = view.postgres.get() else {
            return Self::NothingKnown;
        };
        if postgres.server == Server::Orphaned {
            return Self::Orphaned;
        }
        if let (Some(running), LeaderLock::NotHeld) = (view.unmanaged_primary(), lock) {
            return Self::Unmanaged(running);
        }
        if view.is_removed() {
            return Self::Removed;
        }
        // Without a leader to clone from, the existing data directory is kept.
        let led_by_another = |c: &&Arc<Cluster>| c.other_leader(&view.me.name).is_some();
        if let (Some(PendingRequest::Reinitialize { .. }), Some(cluster)) = (
            view.operator.pending(),
            view.cluster.get().filter(led_by_another),
        ) && !view.replication_suspended()
        {
            return Self::Reinitialize(cluster);
        }
        if let Some(verdict) = cluster_operation::verdict(view, now.mono) {
            return Self::ClusterOperation(Box::new(verdict));
        }
        if let (DataDirectory::Unusable(cause), false) = (&postgres.data, view.settings.pause) {
            return Self::Unusable(cause);
        }
        let Some(cluster) = view.cluster.get() else {
            return Self::NoCluster;
        };
        if let (Some(api_url), false) = (view.namesake(), matches!(lock, LeaderLock::Held { .. })) {
            return Self::NameTaken(api_url);
        }
        if view.replication_suspended()
            && lock == LeaderLock::NotHeld
            && postgres.control().is_some()
        {
            return Self::ReplicationSuspended(cluster, postgres);
        }
        if view.must_stop_to_restart() && !checkpoint::postpones_restart(view, now.mono) {
            return Self::Restart;
        }
        if let Some(restart) =
            validation::due(view, now).filter(|_| view.operator.pending().is_none())
        {
            return Self::ScheduledRestart(restart);
        }
        if view.operator.pending().is_none() && rolling_restart::is_due(view, now.mono) {
            return Self::RollingRestart;
        }
        if view.settings.pause {
            return Self::Paused(cluster, postgres);
        }
        if lock == LeaderLock::NotHeld
            && view.dcs_lost_since.is_none()
            && cluster.has_unleased_leader_key(&view.me.name)
        {
            return Self::UnleasedLeaderKey;
        }
        let Some(control) = postgres.control() else {
            return Self::Empty(cluster);
        };
        Self::with_data(view, cluster, control, &postgres.server, lock)
    }

    fn with_data(
        view: &'v View,
        cluster: &'v Cluster,
        control: &'v ControlData,
        server: &'v Server,
        lock: LeaderLock,
    ) -> Self {
        let held = matches!(lock, LeaderLock::Held { .. });
        match &cluster.initialize {
            // A leader does not step down because of an incorrect value in `initialize`.
            Some(Initialize::Done(key)) if *key != control.system_id && !held => {
                return Self::Foreign {
                    ours: control.system_id,
                    key: *key,
                };
            }
            None | Some(Initialize::InProgress { .. })
                if lock == LeaderLock::NotHeld
                    && (cluster.leader.is_none() || view.unmanaged.is_some())
                    && view.dcs_lost_since.is_none() =>
            {
                return Self::Unregistered(cluster, control);
            }
            _ => {}
        }
        match server {
            Server::Stopped | Server::Orphaned => Self::Down(cluster, control),
            Server::Starting | Server::Stopping | Server::Archiving | Server::Unresponsive(_) => {
                Self::NotServing(cluster, server)
            }
            Server::Running(_) | Server::Refusing(_) | Server::WarmStandby(_)
                if matches!(lock, LeaderLock::KeyMissing { .. }) =>
            {
                Self::KeyMissing
            }
            Server::Running(running) | Server::Refusing(running) | Server::WarmStandby(running) => {
                Self::serving(view, cluster, running, held)
            }
        }
    }

    /// A server that rejects the agent's connections still serves its clients, and its role,
    /// timeline and position are known.
    fn serving(
        view: &'v View,
        cluster: &'v Cluster,
        running: &'v RunningServer,
        held: bool,
    ) -> Self {
        match running {
            running if held && view.settings.standby_cluster.is_some() => match running.in_recovery
            {
                true => Self::StandbyLeader(cluster, running),
                // During a DCS outage, the fence deadline takes precedence.
                false if view.dcs_lost_since.is_some() => Self::Leading(cluster, running),
                false => Self::PrimaryInStandbyCluster,
            },
            running if held && !running.in_recovery => Self::Leading(cluster, running),
            running if held => Self::AwaitingPromotion(cluster, running),
            running if view.dcs_lost_since.is_some() => Self::ReplicaWithoutDcs(cluster, running),
            running if cluster.leader.is_none() => Self::Race(cluster, running),
            running => Self::Following(cluster, running),
        }
    }
}
