//! Observations of PostgreSQL and its disks, and the results of operations.

use crate::cascade::direct_sources;
use crate::lineage::lost_wal;
use crate::state::bypassed_sources::{BypassedSources, Source};
use crate::state::server_history::ServedAs;
use crate::state::unreplicated::UnreplicatedCommits;
use crate::state::view::{FinishedOperation, Seen, View};
use crate::steps::is_same_kind;
use alloc::sync::Arc;
use alloc::vec::Vec;
use pgherd_types::{
    Disk, Instant, MemberName, Operation, OperationEnd, OperationId, PostgresState, Promotion,
    RunningServer, Server, SlotReport, StandbyNames, SyncName,
};

impl View {
    /// Several tasks observe PostgreSQL. If two observations overlap, the one that began later may
    /// have queried first, and its lower position would look like a loss of WAL.
    fn keep_flush_position(&self, state: &mut Arc<PostgresState>) {
        let overlaps = Some(state.observed_at) < self.server.observation_ended_at;
        let Some(known) = self.serving().filter(|it| overlaps && !it.in_recovery) else {
            return;
        };
        let is_behind = |it: &RunningServer| {
            !it.in_recovery && it.position().is_some_and(|end| end < known.flushed)
        };
        if state.serving().is_some_and(is_behind)
            && let Server::Running(primary) | Server::Refusing(primary) =
                &mut Arc::make_mut(state).server
        {
            primary.flushed = known.flushed;
        }
    }

    pub(super) fn postgres_observed(&mut self, mut state: Arc<PostgresState>, now: Instant) {
        let at = state.observed_at;
        if self.postgres.is_newer_than(at)
            || self.shows_private_server(&state)
            || self.server.is_masked_by_suspension(&state)
        {
            return;
        }
        self.keep_flush_position(&mut state);
        self.server.observation_ended_at = Some(now);
        match &state.server {
            Server::Running(running) | Server::Refusing(running) | Server::WarmStandby(running) => {
                self.server_serves(running, at)
            }
            Server::Stopped | Server::Orphaned => self.server_exited(&state),
            Server::Starting | Server::Stopping | Server::Archiving | Server::Unresponsive(_) => {}
        }
        self.server.observed(&state, self.operation.is_some());
        if matches!(state.server, Server::Running(_) | Server::Stopped) {
            self.lineage.verify_skipped(self.server.commits_wait());
        }
        self.service.observed(&state);
        self.crash_recovery.observed(&state);
        match state.serving() {
            Some(running) => self.cluster_operation.has_streamed |= running.streaming,
            None => self.cluster_operation.has_streamed &= state.server != Server::Stopped,
        }
        let primary = state.serving().filter(|running| !running.in_recovery);
        let leader = self.cluster.get().and_then(|it| it.leader_member());
        if let Some((primary, leader)) = primary.zip(leader.filter(|it| it.name != self.me.name)) {
            self.history.primary_beside_leader(primary.timeline, leader);
        }
        self.disks
            .wal_observed(primary.map(|running| running.flushed), at);
        self.checkpoints.observed(primary, at);
        self.record_standby_latency(&state);
        self.standby_lags
            .observed(&state, self.cluster.get().map(Arc::as_ref));
        let position = state.serving().and_then(|running| running.position());
        self.upstream.position_observed(position, state.observed_at);
        let source = self.settings.standby_cluster.as_ref();
        self.remote_hosts
            .observed(source, &state, self.settings.pause);
        self.outages.postgres_observed(at);
        match state.server {
            Server::Unresponsive(_) => self.sync.observation_failed(),
            _ => self.sync.observed(state.controllable(), at),
        }
        self.note_confirmations(&state);
        self.note_protected(&state);
        self.unreplicated
            .observed(&state, self.sync.commits_wait_since());
        if let Some(running) = state.running() {
            self.record_unreachable_voters(running, at);
            self.sync.record_progress(running, &self.settings.sync, at);
            self.record_unresponsive_standbys(running, at);
            self.record_cascade_sources(running, at);
        }
        // An upstream standby may have been reinitialized in between, and have lost its slots.
        if let Some(pid) = state
            .running()
            .filter(|it| it.streaming)
            .and_then(|it| it.receiver_pid)
            && self.slots.readiness.set_receiver(pid)
            && crate::slots::has_upstream_standby(self)
        {
            self.slots.readiness.forget();
        }
        let is_another_server = self.slots.observed(state.running(), &self.settings, at);
        if let Some(cluster) = self.cluster.get() {
            self.slots
                .copies
                .observed(&state, &cluster.status, self.settings.ttl);
        }
        if is_another_server {
            // Results from the previous postmaster do not apply, so the same command may be sent
            // again immediately.
            self.requests
                .slots
                .take_if(|(_, request)| request.response.is_some());
        }
        let is_standby = state.serving().is_some_and(|running| running.in_recovery);
        let is_promoted = matches!(&self.operation, Some(running) if matches!(running.operation, Operation::Promote { .. }));
        if is_standby && !is_promoted {
            self.slots.unsafe_when_promoted.clear();
            self.slots.expected.clear();
        }
        let serves = state.serving().is_some();
        let is_first = self.postgres.get().is_none();
        if is_first && state.serving().is_some_and(|it| it.upstream.is_some()) {
            self.early.forget_unsent_vote();
        }
        let streams = |state: &PostgresState| state.controllable().is_some_and(|it| it.streaming);
        if self.postgres.get().is_some_and(|last| streams(last)) && !streams(&state) {
            self.early.replication_lost();
        }
        self.record_replication_traffic(&state);
        self.postgres = Seen::At(state, at);
        self.forget_failed_start();
        if serves && self.operation.is_none() && self.leadership.handover().is_none() {
            self.operator.server_is_idle();
        }
    }

    fn record_cascade_sources(&mut self, running: &RunningServer, at: Instant) {
        let Some(cluster) = self.cluster.get() else {
            return;
        };
        let mut sources = direct_sources(cluster, &self.me.name).peekable();
        if running.in_recovery || sources.peek().is_none() {
            self.bypassed_sources = BypassedSources::default();
            return;
        }
        let names = StandbyNames::read(&running.sync.names).names;
        let synchronous = || {
            let members = cluster.other_members(&self.me.name);
            members.filter(|it| names.contains(&SyncName::from(&it.name)))
        };
        let source = |name: MemberName| Source {
            rejects_connections: cluster.doc_of(&name).is_some_and(|it| !it.is_running()),
            is_substituted: synchronous().any(|it| it.replicates_from() == Some(name.as_str())),
            is_leaving: synchronous().any(|it| it.name == name && !it.doc.tags.allows_sync()),
            name,
        };
        let rows = self.sync.streaming_standbys(running, at);
        self.bypassed_sources
            .observed(sources.map(source), &rows, at);
    }

    /// One fast standby is enough to show that the network is fast.
    fn record_standby_latency(&mut self, state: &PostgresState) {
        let standbys = state.running().into_iter().flat_map(|it| &it.walsenders);
        let min_lag_ms = standbys.filter_map(|standby| standby.flush_lag_ms).min();
        if let Some(took_ms) = min_lag_ms {
            self.network.standbys.record(took_ms, state.observed_at);
        }
    }

    /// When a stalled disk recovers, the timeout for an unresponsive PostgreSQL starts again.
    pub(super) fn disks_observed(&mut self, found: Vec<Disk>, now: Instant) {
        let timeout = self.settings.disk_stall_timeout;
        let was_stalled = self.disks.is_silent(timeout);
        self.slots.volume = crate::slots::WalVolume::among(&found);
        self.disks.observed(found, now);
        let is_back = was_stalled && !self.disks.is_silent(timeout);
        if is_back {
            self.service.restart_clock(now);
        }
    }

    /// Applies a promotion early, so that clients and other members need not wait for a full
    /// observation. The state of standbys and slots is unchanged, because only a full observation
    /// reports it.
    pub(super) fn promoted(&mut self, promotion: Promotion) {
        let is_under_way = self.operation.as_ref().is_some_and(|running| {
            matches!(running.operation, Operation::Promote { timeline, .. } if timeline == promotion.timeline())
        });
        let at = promotion.at.mono;
        let is_newer = self.postgres.when().is_some_and(|last| last <= at);
        if !is_under_way || !is_newer {
            return;
        }
        let Some(state) = self
            .postgres
            .get()
            .and_then(|last| last.promoted(promotion))
        else {
            // The last observation did not show a running standby.
            return;
        };
        if let Some(primary) = state.serving() {
            self.server_serves(primary, at);
        }
        self.postgres = Seen::At(Arc::new(state), at);
    }

    fn server_serves(&mut self, running: &RunningServer, at: Instant) {
        self.server.serves(running);
        self.server.wal_source_observed(running, at);
        if !running.in_recovery {
            self.history.local_primary_seen();
            if self.leads(at) {
                self.leadership.serves_as_primary(running.timeline);
            }
        }
        let cluster = self.cluster.get();
        let is_verified = !running.in_recovery
            && cluster.is_some_and(|it| lost_wal::of_running(self, it, running).is_none());
        // An unknown position neither verifies a primary nor shows a loss.
        if running.in_recovery || running.position().is_some() {
            self.lineage.primary_checked(is_verified);
        }
        let before = self.serving();
        if before.is_none_or(|before| before.position() != running.position()) {
            self.server.moved(at);
        }
    }

    /// A server that exits outside an operation, or after its promotion, has crashed. If the
    /// control file shows a clean shutdown, it was stopped manually instead. The exit may be
    /// observed in stages: first no response, then no process.
    fn server_exited(&mut self, state: &PostgresState) {
        self.checkpoints.server_stopped();
        let served = self.server.exited();
        let has_promoted = served == Some(ServedAs::Primary)
            && matches!(&self.operation, Some(running) if matches!(running.operation, Operation::Promote { .. }));
        let served = served.filter(|_| self.operation.is_none() || has_promoted);
        let was_shut_down = state
            .control()
            .is_some_and(|control| control.state.is_shut_down());
        if let Some(role) = served.filter(|_| !was_shut_down) {
            self.server.crashed(role, state.observed_at);
        }
    }

    /// If PostgreSQL is serving after a failed start, it was started manually. The failure must not
    /// affect the next start.
    fn forget_failed_start(&mut self) {
        if self.operation.is_none() && self.serving().is_some() {
            self.ended.take_if(|ended| ended.is_failed_start());
        }
    }

    pub(super) fn operation_finished(&mut self, id: OperationId, end: OperationEnd, now: Instant) {
        let Some(running) = self.operation.take_if(|running| running.id == id) else {
            return;
        };
        let failures = match &self.ended {
            _ if end.failure().is_none() => 0,
            Some(last) if is_same_kind(&last.operation, &running.operation) => last.failures + 1,
            _ => 1,
        };
        if end == OperationEnd::Done {
            self.data_copied(&running.operation, running.since);
        }
        if running.operation == Operation::FAST_STOP {
            self.crash_recovery.fast_shutdown_ended();
        }
        match (&running.operation, &end) {
            (Operation::Rewind { .. } | Operation::Clone { .. }, OperationEnd::Done) => {
                self.lineage.divergence_resolved();
                self.lineage.data_replaced();
                self.unreplicated = UnreplicatedCommits::Absent;
                self.slots.copies_removed();
            }
            (operation, OperationEnd::Compared(result)) => {
                self.lineage.compared(operation.clone(), *result)
            }
            (Operation::Upgrade(step), end) => self.upgrade_step_finished(step, end, now),
            (Operation::CheckSlotCopy { .. }, end) => self.slots.copy_checked(end, now),
            (Operation::CopySlots { .. }, end) => self.slots.copy_ended(end),
            (Operation::PrePromote, OperationEnd::Done) => {
                self.promotion.approved = !running.cancelled && self.leads(now)
            }
            (Operation::PrePromote, OperationEnd::Refused(_)) => {
                self.leadership.promotion_vetoed(now)
            }
            (Operation::PrePromote | Operation::Promote { .. }, end) => {
                self.promotion.attempt_ended(end.failure(), now)
            }
            // A command sent to the previous postmaster will get no useful response.
            (
                Operation::Stop { .. } | Operation::StartPrimary | Operation::StartReplica { .. },
                _,
            ) => {
                self.requests
                    .sync
                    .take_if(|(_, request)| request.response.is_none());
            }
            _ => {}
        }
        self.operator
            .operation_finished(&running.operation, &end, now);
        self.ended = Some(FinishedOperation {
            operation: running.operation,
            end,
            since: running.since,
            at: now,
            failures,
        });
        self.forget_failed_start();
    }

    pub(super) fn slots_aligned(&mut self, round: u64, report: Option<SlotReport>, now: Instant) {
        let Some((_, request)) = self.requests.slots.as_mut().filter(|(r, _)| *r == round) else {
            return;
        };
        request.responded(now, report.is_some());
        let Some(report) = report else { return };
        self.slots.aligned(&request.what, &report, now);
        let running = self.postgres.get().and_then(|p| p.running());
        if let (Some(leader_slots), Some(asked), Some(running)) =
            (&report.leader, &request.what.compare, running)
        {
            self.slots.readiness.apply_response(
                leader_slots,
                &asked.through,
                &running.slots,
                &report.in_time,
            );
        }
    }
}
