//! Keeps a former primary whose protected commits the leader lacks, until an operator accepts their
//! loss.
//!
//! The positions in the `status` key ([`super::flushed`]) can be `loop_wait` old, or older after a
//! DCS outage, so a reverted standby can still win an election. The primary therefore records the
//! position that the quorum guarantee covers in its own state directory, after every observation.
//! Every rightful successor has that WAL. If the next timeline begins earlier, only the former
//! primary may have the commits in between.
//!
//! An asynchronous primary protects all its WAL while an operator has stopped every standby. A
//! managed store loses its quorum with them, so they may start first and know nothing of that WAL.
//!
//! A leader that a manual failover has promoted lists the timeline that it has ended in the `status`
//! key. That accepts the loss.

use crate::View;
use crate::state::lineage::{Diverged, Protected};
use alloc::vec::Vec;
use pgherd_types::{
    Cluster, ControlData, Lsn, PostgresState, RunningServer, StandbyNames, SyncMode, SyncName,
    SyncNames, SystemId, Timeline, TimelineCause,
};

impl View {
    /// Must follow [`Self::note_confirmations`].
    pub(crate) fn note_protected(&mut self, state: &PostgresState) {
        let Some((system, timeline, primary)) = primary_in(state).filter(|_| !self.runs_alone())
        else {
            return;
        };
        self.lineage.limit_protected((timeline, primary.flushed));
        if let Some(lsn) = self.protected_lsn(primary) {
            self.lineage.protected_up_to(Protected {
                system,
                timeline,
                lsn,
                is_unreplicated: false,
            });
        }
    }

    /// Follows every observation, because the primary may be stopped before its next health check.
    pub(crate) fn note_lone_primary(&mut self) {
        let primary = self.postgres.get().and_then(|it| primary_in(it));
        if let Some((system, timeline, _)) = primary.filter(|_| self.runs_alone()) {
            self.lineage.protected_up_to(Protected {
                system,
                timeline,
                lsn: Protected::ALL_WAL,
                is_unreplicated: true,
            });
        }
    }

    fn runs_alone(&self) -> bool {
        let mut peers = self.peers.api_urls().peekable();
        self.settings.sync_mode() == SyncMode::Off
            && peers.peek().is_some()
            && peers.all(|(name, _)| self.peers.has_left(name))
    }

    /// The highest position at which PostgreSQL would have acknowledged a commit, and that every
    /// possible winner under the `sync` key has. The two differ while the standbys are changed.
    fn protected_lsn(&self, primary: &RunningServer) -> Option<Lsn> {
        let key = self
            .cluster
            .get()?
            .sync
            .active_in(self.settings.sync_mode());
        let key = key.filter(|key| key.has_standbys_of(&self.me.name))?;
        let confirmed_by = |names: &SyncNames, count: usize| {
            let confirmed = self.lineage.confirmations.of(self.system_id());
            let listed = confirmed.filter(|(name, _)| names.contains(&SyncName::from(*name)));
            let mut positions: Vec<Lsn> = listed.map(|(_, (_, lsn))| *lsn).collect();
            positions.sort_unstable();
            positions.into_iter().nth_back(count.checked_sub(1)?)
        };
        let names = StandbyNames::read(&primary.sync.names);
        let voters = key.standbys.len().saturating_sub(key.quorum as usize);
        confirmed_by(&names.names, names.number as usize).min(confirmed_by(&key.standbys, voters))
    }

    /// Records whether this node requests the free leader lock for a manual failover.
    pub(crate) fn note_manual_failover(&mut self) {
        let request = self.cluster.get().and_then(|it| it.manual());
        let is_forced = request.is_some_and(|key| {
            key.leader.is_none()
                && key.candidate.as_ref() == Some(&self.me.name)
                && !self.is_restored_failover(key)
        });
        let running = self.serving().and_then(|it| it.timeline);
        let timeline = running.or(self.control().map(ControlData::wal_timeline));
        // The timeline of a promotion that has failed is not the one that loses commits.
        let first = self.lineage.forced_on.or(timeline);
        self.lineage.forced_on = first.filter(|_| is_forced);
    }
}

fn primary_in(state: &PostgresState) -> Option<(SystemId, Timeline, &RunningServer)> {
    let primary = state.running().filter(|it| !it.in_recovery)?;
    Some((state.control()?.system_id, primary.timeline?, primary))
}

/// The timelines that this primary has ended in a manual failover.
pub(crate) fn accepted_losses(view: &View, running: &RunningServer) -> Vec<Timeline> {
    let ended = running.history.iter().map(|row| row.timeline);
    ended
        .filter(|it| view.lineage.forced_on.is_some_and(|first| first <= *it))
        .collect()
}

/// Whether the leader lacks protected WAL, and no operator has accepted that.
pub(crate) fn has_unaccepted_loss(view: &View, cluster: &Cluster, found: &Diverged) -> bool {
    let Some(Protected {
        system,
        timeline,
        lsn,
        is_unreplicated,
    }) = view.lineage.protected()
    else {
        return false;
    };
    let mut rows = cluster.current_history().iter();
    let is_continued = rows.any(|row| row.timeline == timeline && lsn <= row.switch_lsn);
    let recovered = cluster.origin(TimelineCause::StoreRecovery);
    let is_accepted = cluster.status.accepted_losses.contains(&timeline)
        || Some(timeline) < cluster.restored_timeline()
        || recovered.is_some_and(|it| timeline < it.timeline)
        || view.settings.standby_cluster.is_some()
        || (view.settings.sync_mode() == SyncMode::Off && !is_unreplicated);
    let is_local = view.system_id() == Some(system) && found.timeline == timeline;
    is_local && !is_continued && !is_accepted
}
