//! Facts change the view.

use super::{FinishedOperation, Mutant, PeerRound, Promise, Seen, View};
use crate::asked::Ask;
use crate::early::{EarlyFact, has_older_agent};
use crate::lease_view::Agreement;
use crate::poolers;
use crate::rules::is_same_kind;
use crate::slots::LeaderPositions;
use crate::slow_network;
use crate::sync::duty;
use crate::view::PendingRequest;
use crate::{LeaderLock, Observation};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::{string::String, vec::Vec};
use pgherd_types::{
    Cluster, ControlData, DcsError, DcsWrite, Disk, Instant, LeaderKey, LeaseGrant, MemberName,
    Now, Operation, OperationEnd, OperationId, PeerReport, PostgresState, Promotion, RunningServer,
    Server, ServerPhase, Settings, SlotReport, SyncApply, SyncKey, SyncName, SyncSeen, SyncWrite,
    millis,
};

/// So many crashes are remembered.
const CRASHES_KEPT: usize = 8;

impl View {
    /// The only way a fact changes the view.
    pub fn apply(&mut self, fact: Observation, now: Now) {
        self.take(fact, now.mono);
        if self.unmanaged.is_some() {
            self.join_cluster();
        }
    }

    fn take(&mut self, fact: Observation, now: Instant) {
        match fact {
            Observation::Cluster { cluster, read_at } => {
                self.cluster_read(cluster, read_at, now);
                self.network.etcd_answered(now.since(read_at), now);
                self.network.slow = slow_network::found(self, now);
            }
            Observation::DcsLost { since } => {
                self.dcs_lost_since = Some(self.dcs_lost_since.unwrap_or(since))
            }
            Observation::LeaseRenewed {
                grant,
                leader_proven,
            } => self.lease_renewed(grant, leader_proven, now),
            Observation::LeaseRefused { why } => self.lease_refused(&why, now),
            Observation::LeaderAcquired(grant) => self.leader_acquired(grant, now),
            Observation::AcquireRefused(why) => self.acquire_refused(&why, now),
            Observation::LeaderReleased => {
                answer(&mut self.asked.release, now, true);
                self.released = true;
                self.lose_lock(now);
            }
            Observation::ReleaseRefused(why) => {
                answer(&mut self.asked.release, now, false);
                if matches!(why, DcsError::Denied(_)) {
                    self.releasing = None; // nothing was written
                }
                if matches!(why, DcsError::Conflict | DcsError::LeaseExpired) {
                    self.released = true;
                    self.lose_lock(now);
                }
            }
            Observation::Written(write) => self.written(&write, now),
            Observation::WriteRefused(write, why) => self.write_refused(&write, &why, now),
            Observation::Postgres(state) => self.postgres_observed(state),
            Observation::Promoted(promotion) => self.promoted(promotion),
            Observation::Peers { round, reports } => self.peers_answered(round, reports, now),
            Observation::OperationFinished { id, end } => self.operation_finished(id, end, now),
            Observation::SlotsAligned { round, report } => self.slots_aligned(round, report, now),
            Observation::SyncAligned { round, ok } => {
                if let Some((_, ask)) = self.asked.sync.as_mut().filter(|(r, _)| *r == round) {
                    ask.answered(now, ok);
                    match ask.what {
                        SyncApply::ForceWal if ok => self.sync.wal_forced(),
                        SyncApply::Names(_) | SyncApply::UserNames if ok => {
                            self.sync.names_in_force(now)
                        }
                        _ => {}
                    }
                }
            }
            Observation::Settings(settings) => self.take_settings(settings, now),
            Observation::Tags(tags) => self.me.tags = tags,
            Observation::Certificates(fingerprints) => self.me.certificates = fingerprints,
            Observation::NodeRequested { id, request } => self.requested(id, request, now),
            Observation::FailsafePromised { to, slots } => {
                self.slots.leader_positions =
                    self.postgres
                        .get()
                        .and_then(|p| p.running())
                        .map(|running| LeaderPositions {
                            leader: to.clone(),
                            timeline: running.timeline,
                            slots,
                        });
                self.promises.last = Some(Promise {
                    to,
                    at: now,
                    lasts: self.promise_lasts(),
                });
            }
            Observation::FailsafeAsked {
                round,
                asked_at,
                refused,
                positions,
            } => {
                self.slots.member_positions = positions;
                let refused_by = refused.into_iter().map(|(name, _why)| name).collect();
                self.failsafe_asked(round, asked_at, refused_by, now);
            }
            Observation::PoolerSettings(settings) => self.poolers.settings = settings,
            Observation::PoolersPaused(answer) => self.poolers.answer = Some(answer),
            Observation::Checkpointed => {
                if let Some(checkpoint) = &mut self.poolers.checkpoint {
                    checkpoint.ended_at = Some(now);
                }
            }
            Observation::Early(EarlyFact::TookOver {
                grant,
                write,
                revision,
            }) => self.took_over(grant, &write, revision, now),
            Observation::Early(fact) => self.early.learns(fact, now),
            Observation::WatchdogFailed(failed) => self.watchdog_failed = failed,
            Observation::Disks(found) => self.disks_observed(found, now),
            Observation::VirtualIps(addresses) => self.virtual_ips = addresses,
            Observation::ShutdownRequested => self.shutdown = self.shutdown.or(Some(now)),
        }
    }

    /// This node leads from now on. What was remembered of an earlier lead, or of giving it up, says nothing of this one.
    fn leader_acquired(&mut self, grant: LeaseGrant, now: Instant) {
        answer(&mut self.asked.acquire, now, true);
        self.dcs_lost_since = None;
        self.acquire_unsure = false;
        self.reservation = None;
        self.sync.refused = false;
        self.unmanaged = None;
        (self.releasing, self.released) = (None, false);
        (
            self.stepped_down_at,
            self.could_not_serve_at,
            self.refused_promotion_at,
        ) = (None, None, None);
        self.resumed_at = None;
        self.disks.lets_lease_end = false;
        let replaces_data = matches!(self.pending, Some(PendingRequest::Reinitialize { .. }));
        if replaces_data {
            self.pending = None; // the leader's data are not replaced
        }
        self.ended
            .take_if(|ended| matches!(ended.operation, Operation::Promote { .. }));
        self.lease.prove(grant, now);
    }

    /// The transaction has written both keys: a reading that began before it says nothing of them.
    fn took_over(&mut self, grant: LeaseGrant, write: &SyncWrite, revision: i64, now: Instant) {
        self.leader_acquired(grant, now);
        self.early.over();
        let Some(before) = self.cluster.get() else {
            return;
        };
        let mut cluster = before.as_ref().clone();
        cluster.leader = Some(LeaderKey {
            name: self.me.name.clone(),
            lease: Some(grant.lease),
        });
        cluster.status_is_leaders = false;
        cluster.sync = SyncSeen::Valid(SyncKey {
            mod_revision: revision,
            leader: Some(write.leader.clone()),
            quorum: write.quorum,
            standbys: write.standbys.clone(),
        });
        self.sync.key_read(&cluster.sync, self.settings.sync_mode());
        self.cluster = Seen::At(Arc::new(cluster), now);
    }

    fn acquire_refused(&mut self, why: &DcsError, now: Instant) {
        answer(&mut self.asked.acquire, now, false);
        self.acquire_unsure = matches!(why, DcsError::OutcomeUnknown(_));
        match why {
            DcsError::Conflict => {
                self.resumed_at = None; // somebody else leads
                self.lose_lock(now);
            }
            DcsError::LeaseExpired => {
                self.lease.current = None;
                self.lease_gone(now);
            }
            DcsError::KeyMissing | DcsError::Denied(_) | DcsError::OutcomeUnknown(_) => {}
        }
    }

    fn written(&mut self, write: &DcsWrite, now: Instant) {
        self.asked.write_answered(write, now, true);
        match write {
            DcsWrite::Member(_) => self.named = true,
            DcsWrite::Sync(_) | DcsWrite::DropSync { .. } => self.sync.in_doubt = None,
            DcsWrite::ReserveTimeline { timeline, .. } => {
                // A standby reserves the timeline of its promotion. A primary only has the number of its own one written down.
                let is_primary = self
                    .postgres
                    .get()
                    .and_then(|p| p.serving())
                    .is_some_and(|r| !r.in_recovery);
                self.reservation = if is_primary { None } else { Some(*timeline) };
            }
            _ => {}
        }
    }

    /// A write of the `sync` key without an answer may have taken effect. Until that is known, both values have to hold.
    fn write_refused(&mut self, write: &DcsWrite, why: &DcsError, now: Instant) {
        self.asked.write_answered(write, now, false);
        match (write, why) {
            (DcsWrite::Sync(SyncWrite { seen, .. }), DcsError::OutcomeUnknown(_)) => {
                self.sync.in_doubt = Some(*seen)
            }
            (DcsWrite::DropSync { seen }, DcsError::OutcomeUnknown(_)) => {
                self.sync.in_doubt = Some(Some(*seen))
            }
            (DcsWrite::Sync(_) | DcsWrite::DropSync { .. }, DcsError::Conflict) => {
                self.sync.refused = true
            }
            _ => {}
        }
        if *why == DcsError::LeaseExpired {
            self.lease.current = None;
        }
    }

    /// A leader that did not hear of a shorter `ttl` yet counts on promises for the longer one.
    fn take_settings(&mut self, settings: Settings, now: Instant) {
        let leads_on = self
            .cluster
            .get()
            .and_then(|c| c.leader.as_ref())
            .and_then(|leader| leader.lease);
        if settings.ttl < self.settings.ttl {
            self.ttl_before = Some((self.settings.ttl, leads_on));
        }
        if settings.pause != self.settings.pause {
            self.resumed_at = Some(now).filter(|_| !settings.pause);
        }
        self.was_standby_cluster |= self.settings.standby_cluster.is_some();
        if self.settings.standby_cluster != settings.standby_cluster {
            self.diverged = None; // it was found by the history of an upstream that does not count any more
        }
        self.settings = settings;
    }

    fn lose_lock(&mut self, now: Instant) {
        self.lease.lose(now);
        self.reservation = None;
        self.releasing = None;
        self.handover = None;
        self.should_step_down = false;
    }

    /// The release was sent, and the key is gone: whatever became of the answer, that was it.
    fn key_given_up(&mut self, now: Instant) {
        self.released = true;
        self.lose_lock(now);
    }

    /// The lease lapsed in etcd. A primary that all members agreed to keep may take the key again on a new one.
    fn lease_gone(&mut self, now: Instant) {
        self.lease.gone_at = Some(now);
        if self.lease.agreed(now) {
            (self.lease.vanished, self.lease.lapsed) = (true, true);
        } else {
            self.lose_lock(now);
        }
    }

    fn failsafe_asked(
        &mut self,
        round: u64,
        asked_at: Instant,
        refused_by: Vec<MemberName>,
        now: Instant,
    ) {
        let Some(ask) = self.asked.failsafe.as_mut().filter(|ask| ask.what == round) else {
            return;
        };
        let agreed = refused_by.is_empty();
        ask.answered(now, agreed);
        self.failsafe_refused_by = refused_by;
        // Members promise it for the `ttl` that was in force when they were asked. That prolongs only a lead that still lasts:
        // once it has ended, another node may have taken over.
        let still_leads = self.lease.lock(now) != LeaderLock::NotHeld;
        let is_newer = self
            .lease
            .agreed
            .is_none_or(|agreed| agreed.asked_at <= asked_at);
        if agreed && still_leads && is_newer && self.settings.failsafe_mode {
            self.lease.agreed = Some(Agreement {
                asked_at,
                ttl_ms: millis(self.settings.ttl),
            });
        }
    }

    fn cluster_read(&mut self, cluster: Arc<Cluster>, read_at: Instant, now: Instant) {
        if self.cluster.when().is_some_and(|last| read_at < last) {
            return; // an older reading that was overtaken
        }
        self.dcs_lost_since = None;
        (self.slots.leader_positions, self.slots.member_positions) = (None, BTreeMap::new()); // the keys say it, too
        self.timeline_heard_of = self.timeline_heard_of.max(cluster.latest_timeline());
        self.judge_lock_by(&cluster, read_at, now);
        self.leader_read(&cluster, now);
        self.members_read(&cluster, now);
        self.retain_slots(&cluster, now);
        let request = cluster.failover.as_ref().map(|key| key.mod_revision);
        if request != self.request_seen.map(|(revision, _)| revision) {
            self.request_seen = request.map(|revision| (revision, now));
        }
        // our own lead changes nothing: what was safe under the last leader is what this node is promoted with
        if let Some(leader) = cluster
            .leader
            .as_ref()
            .filter(|leader| leader.name != self.me.name)
        {
            self.slots.readiness.led_by(&leader.name);
        }
        if !self.copies_slots()
            && self
                .cluster
                .get()
                .is_none_or(|before| before.leader != cluster.leader)
        {
            self.slots.copies.over(); // what is waited for is what that leader tells
        }
        duty::key_read(self, &cluster, now);
        self.poolers.heard = poolers::heard(self, &cluster, read_at);
        self.early.cluster_read(&cluster, read_at);
        self.stand_still_without_record(&cluster, now);
        self.upstream_is_back |= self.upstream_came_back(&cluster);
        self.cluster = Seen::At(cluster, read_at);
    }

    /// Whether this voter has pledged is not known: the state directory is new. So it stands still until the `sync` key has
    /// another revision. Beside Patroni nobody pledges, and it follows its leader at once: it may have replaced Patroni itself.
    fn stand_still_without_record(&mut self, cluster: &Cluster, now: Instant) {
        let me = SyncName::from(&self.me.name);
        if !core::mem::take(&mut self.early.record_is_missing) || has_older_agent(cluster) {
            return;
        }
        let leader = cluster
            .leader
            .as_ref()
            .filter(|key| key.name != self.me.name);
        let key = cluster
            .sync
            .active()
            .filter(|key| key.standbys.contains(&me));
        if let (Some(leader), Some(key)) = (leader, key) {
            self.early.pledge(key.mod_revision, &leader.name, now);
        }
    }

    /// What was remembered of an earlier leader, or for the time without one, ends when another one leads.
    fn leader_read(&mut self, cluster: &Cluster, now: Instant) {
        let Some(leader) = &cluster.leader else {
            self.leaderless_since = self.leaderless_since.or(Some(now));
            return;
        };
        self.leaderless_since = None;
        let has_successor = leader.name != self.me.name;
        if has_successor && self.mutant != Some(Mutant::EndlessCourtesy) {
            self.stepped_down_at = None;
        }
        self.promises
            .last
            .take_if(|promise| promise.to != leader.name);
        self.ttl_before
            .take_if(|(_, lease)| leader.lease.is_some() && leader.lease != *lease);
    }

    /// Where the others are stays known when their keys lapse: they may still be alive, and are asked before this node leads.
    fn members_read(&mut self, cluster: &Cluster, now: Instant) {
        for (name, member) in cluster
            .members
            .iter()
            .filter(|(name, _)| **name != self.me.name)
        {
            if let Some(api) = &member.doc.api_url {
                self.known_apis.insert(name.clone(), api.clone());
            }
            if let Some(endpoint) = member.doc.endpoint() {
                self.known_servers
                    .insert(name.clone(), (endpoint, member.doc.role));
            }
            self.member_seen.insert(name.clone(), now);
            self.sync.member_read(member, now);
            if !member.doc.tags.nostream {
                self.slots_wanted.insert(member.slot_name(), now);
            }
        }
    }

    /// Its member key says that it runs, and did not before.
    fn upstream_came_back(&self, cluster: &Cluster) -> bool {
        let running = self
            .postgres
            .get()
            .and_then(|p| p.serving())
            .filter(|running| running.in_recovery);
        let Some(upstream) = running.and_then(|running| running.upstream.as_ref()) else {
            return false;
        };
        let runs = |cluster: &Cluster| {
            let mut members = cluster.members.values().map(|member| &member.doc);
            members.any(|doc| {
                doc.state == ServerPhase::Running.as_str()
                    && doc.endpoint().as_ref() == Some(upstream)
            })
        };
        runs(cluster) && self.cluster.get().is_some_and(|before| !runs(before))
    }

    /// How long the slot of an absent member is kept is the leader's affair. A new leader, and one whose agent was started
    /// again, begin with what was published.
    fn retain_slots(&mut self, cluster: &Cluster, now: Instant) {
        let published = &cluster.status.retain_slots;
        let leads_on = self.leads(now) && self.cluster.get().is_some();
        if leads_on || published.is_empty() {
            return;
        }
        let present = |slot: &String| {
            cluster
                .members
                .values()
                .any(|m| m.name != self.me.name && !m.doc.tags.nostream && m.slot_name() == *slot)
        };
        self.slots_wanted
            .retain(|slot, _| published.contains(slot) || present(slot));
        let own = self.me.slot_name();
        self.slots_wanted.extend(
            published
                .iter()
                .filter(|slot| **slot != own)
                .map(|slot| (slot.clone(), now)),
        );
    }

    fn slots_aligned(&mut self, round: u64, report: Option<SlotReport>, now: Instant) {
        let Some((_, ask)) = self.asked.slots.as_mut().filter(|(r, _)| *r == round) else {
            return;
        };
        ask.answered(now, report.is_some());
        let Some(report) = report else { return };
        self.slots.aligned(&ask.what, &report, now);
        let running = self.postgres.get().and_then(|p| p.running());
        if let (Some(said), Some(asked), Some(running)) =
            (&report.leader, &ask.what.compare, running)
        {
            self.slots
                .readiness
                .answered(said, &asked.through, &running.slots, &report.in_time);
        }
    }

    /// A reading that began after our last proof was complete is newer than the proof.
    fn judge_lock_by(&mut self, cluster: &Cluster, read_at: Instant, now: Instant) {
        let Some(proof) = self.lease.leader.filter(|proof| read_at >= proof.known_at) else {
            return;
        };
        let held = cluster
            .leader
            .as_ref()
            .filter(|_| !cluster.leader_key_is_left_to(&self.me.name));
        match held {
            None if self.releasing.is_some() => self.key_given_up(now),
            None if self.was_succeeded(cluster) => self.lose_lock(now),
            None => self.lease.vanished = true,
            Some(key) if key.name == self.me.name && key.lease == Some(proof.grant.lease) => {
                self.lease.vanished = false
            }
            // on the new lease already, perhaps: the answer to the move will say so, and its promise is not counted yet
            Some(key) if key.name == self.me.name && self.lease.moving.is_some() => {}
            Some(_) => self.lose_lock(now),
        }
    }

    /// The key was removed, and before this node heard of that somebody else took it, reserved a timeline and gave the key
    /// up again: there may be commits on that timeline.
    fn was_succeeded(&self, cluster: &Cluster) -> bool {
        let Some(postgres) = self.postgres.get() else {
            return false;
        };
        // a voter took over early, and gave the key up again
        let names_another = cluster
            .sync
            .active()
            .is_some_and(|key| !key.is_led_by(&SyncName::from(&self.me.name)));
        if self.may_be_succeeded_early() && self.may_be_writable() && names_another {
            return true;
        }
        let ours = match postgres.serving() {
            Some(running) => running.timeline.filter(|_| !running.in_recovery),
            None => postgres
                .control()
                .filter(|control| !control.standby_signal)
                .map(ControlData::wal_timeline),
        };
        self.reservation.is_none()
            && ours.is_some_and(|ours| cluster.timeline_reserved > Some(ours))
    }

    fn lease_renewed(&mut self, grant: LeaseGrant, leader_proven: bool, now: Instant) {
        answer(&mut self.asked.renew, now, true);
        self.move_answered(now, true);
        self.dcs_lost_since = None;
        if self
            .lease
            .current
            .is_some_and(|old| old.lease != grant.lease)
            && !leader_proven
        {
            self.lease_gone(now);
        }
        self.lease.current = Some(grant);
        if leader_proven {
            self.released = false;
            self.unmanaged = None;
            self.lease.prove(grant, now);
        }
    }

    /// A renewal that was to move the keys was answered; later ones say nothing of that.
    fn move_answered(&mut self, now: Instant, yes: bool) {
        if let Some(ask) = self.asked.moved.as_mut().filter(|ask| ask.answer.is_none()) {
            ask.answered(now, yes);
        }
    }

    fn lease_refused(&mut self, why: &DcsError, now: Instant) {
        let proving = self.asked.renew.as_ref().is_some_and(|ask| ask.what);
        answer(&mut self.asked.renew, now, false);
        self.move_answered(now, false);
        match why {
            DcsError::LeaseExpired => {
                self.lease.current = None;
                self.lease_gone(now);
            }
            DcsError::Conflict if proving => self.lose_lock(now),
            // the lease lives and nobody else can have the key: it may be taken back as long as the last proof lasts
            DcsError::KeyMissing if self.releasing.is_some() => self.key_given_up(now),
            DcsError::KeyMissing if self.lease.leader.is_some() => self.lease.vanished = true,
            DcsError::KeyMissing
            | DcsError::Conflict
            | DcsError::Denied(_)
            | DcsError::OutcomeUnknown(_) => {}
        }
    }

    fn postgres_observed(&mut self, state: Arc<PostgresState>) {
        let at = state.observed_at;
        if self.postgres.when().is_some_and(|last| at < last) {
            return;
        }
        match &state.server {
            Server::Running(running) | Server::Refusing(running) => self.server_serves(running, at),
            Server::Stopped | Server::Orphaned => self.server_ended(&state),
            Server::Starting | Server::Stopping | Server::Archiving | Server::Unresponsive(_) => {}
        }
        self.note_how_long(&state);
        if let Some(running) = state.running() {
            self.note_unheard_standbys(running, at);
        }
        let primary = state.serving().filter(|running| !running.in_recovery);
        self.disks
            .wal_observed(primary.map(|running| running.flushed), at);
        self.standbys_answered(&state);
        let position = state.serving().and_then(|running| running.position());
        self.detour.take_if(|detour| position >= Some(detour.until));
        self.sync.observed(state.running(), at);
        let is_another_server = self
            .slots
            .observed(state.running(), &self.settings.slots, at);
        if is_another_server {
            // what the server before it answered says nothing of this one: the same may be ordered at once
            self.asked.slots.take_if(|(_, ask)| ask.answer.is_some());
        }
        let is_standby = state.serving().is_some_and(|running| running.in_recovery);
        let is_promoted = matches!(&self.operation, Some(running) if matches!(running.operation, Operation::Promote { .. }));
        if is_standby && !is_promoted {
            self.slots.unsafe_when_promoted.clear();
        }
        let serves = state.serving().is_some();
        let is_first = self.postgres.get().is_none();
        if is_first && state.serving().is_some_and(|it| it.upstream.is_some()) {
            self.early.has_answered_nobody();
        }
        self.postgres = Seen::At(state, at);
        self.forget_failed_start();
        let is_in_use =
            self.operation.is_some() || self.pending.is_some() || self.handover.is_some();
        if serves && !is_in_use {
            self.runs_again = false;
        }
    }

    /// One standby that is quick shows that the network is.
    fn standbys_answered(&mut self, state: &PostgresState) {
        let standbys = state.running().into_iter().flat_map(|it| &it.walsenders);
        let quickest_ms = standbys.filter_map(|standby| standby.flush_lag_ms).min();
        if let Some(took_ms) = quickest_ms {
            self.network.standbys.came(took_ms, state.observed_at);
        }
    }

    /// A PostgreSQL that hung with its disk has as long as any other to answer, from the moment when the disk is back.
    fn disks_observed(&mut self, found: Vec<Disk>, now: Instant) {
        let timeout = self.settings.disk_stall_timeout;
        let was_silent = self.disks.is_silent(timeout);
        self.disks.observed(found, now);
        let is_back = was_silent && !self.disks.is_silent(timeout);
        if is_back && self.unresponsive_since.is_some() {
            self.unresponsive_since = Some(now);
        }
    }

    /// Clients and other members need not wait until a look is complete. What is remembered of standbys and slots is not touched:
    /// only a look tells of them.
    fn promoted(&mut self, promotion: Promotion) {
        let promote = Operation::Promote {
            timeline: promotion.timeline(),
        };
        let is_under_way = matches!(&self.operation, Some(running) if running.operation == promote);
        let at = promotion.at.mono;
        let is_news = self.postgres.when().is_some_and(|last| last <= at);
        if !is_under_way || !is_news {
            return;
        }
        let Some(state) = self
            .postgres
            .get()
            .and_then(|last| last.promoted(promotion))
        else {
            return; // the last look found no standby that answers
        };
        if let Some(primary) = state.serving() {
            self.server_serves(primary, at);
        }
        self.postgres = Seen::At(Arc::new(state), at);
    }

    fn server_serves(&mut self, running: &RunningServer, at: Instant) {
        self.crashed = false;
        self.served = Some(running.in_recovery);
        self.was_standby_cluster &= running.in_recovery;
        let before = self.postgres.get().and_then(|p| p.serving());
        if before.is_none_or(|before| before.position() != running.position()) {
            self.moved_at = Some(at);
        }
    }

    /// A server that ended without an operation, or after its promotion, has crashed, unless its data say that it was shut down:
    /// then somebody stopped it by hand. The end may be seen in steps: first there is no answer, then no process.
    fn server_ended(&mut self, state: &PostgresState) {
        let served = self.served.take();
        let has_promoted = served == Some(false)
            && matches!(&self.operation, Some(running) if matches!(running.operation, Operation::Promote { .. }));
        let served = served.filter(|_| self.operation.is_none() || has_promoted);
        let was_shut_down = state
            .control()
            .is_some_and(|control| control.state.is_shut_down());
        if served.is_none() || was_shut_down {
            return;
        }
        self.crashed = true;
        let was_primary = served == Some(false);
        if was_primary {
            self.crashes.push(state.observed_at);
            let surplus = self.crashes.len().saturating_sub(CRASHES_KEPT);
            self.crashes.drain(..surplus);
        }
    }

    fn note_how_long(&mut self, state: &PostgresState) {
        let (server, at) = (&state.server, state.observed_at);
        let starts_by_itself = matches!(server, Server::Starting) && self.operation.is_none();
        let replay_is_held_up = state
            .serving()
            .is_some_and(|running| running.replay_held_up.is_some());
        note_since(
            &mut self.unresponsive_since,
            matches!(server, Server::Unresponsive(_)),
            at,
        );
        note_since(&mut self.starting_since, starts_by_itself, at);
        note_since(
            &mut self.stopped_since,
            matches!(server, Server::Stopped),
            at,
        );
        note_since(&mut self.held_up_since, replay_is_held_up, at);
        note_since(
            &mut self.archiving_since,
            matches!(server, Server::Archiving),
            at,
        );
    }

    /// A start failed, and PostgreSQL serves all the same: somebody else has started it. That start says nothing of the next one.
    fn forget_failed_start(&mut self) {
        if self.operation.is_none() && self.postgres.get().is_some_and(|p| p.serving().is_some()) {
            self.ended.take_if(|ended| ended.is_failed_start());
        }
    }

    fn peers_answered(&mut self, round: u64, reports: Vec<PeerReport>, now: Instant) {
        let Some(ask) = self.asked.probe.as_mut().filter(|ask| ask.what == round) else {
            return;
        };
        ask.answered(now, true);
        self.peers = Some(PeerRound {
            asked_at: ask.at,
            reports,
        });
    }

    fn operation_finished(&mut self, id: OperationId, end: OperationEnd, now: Instant) {
        let Some(running) = self.operation.take_if(|running| running.id == id) else {
            return;
        };
        let failures = match &self.ended {
            _ if end.failure().is_none() => 0,
            Some(last) if is_same_kind(&last.operation, &running.operation) => last.failures + 1,
            _ => 1,
        };
        match (&running.operation, &end) {
            (Operation::Rewind { .. } | Operation::Clone { .. }, OperationEnd::Done) => {
                self.diverged = None
            }
            (Operation::CopySlots { .. }, end) => {
                self.slots.copies.over();
                if let OperationEnd::Failed(why) = end {
                    self.slots.copies.failed = Some(why.clone());
                }
            }
            (Operation::Promote { .. }, OperationEnd::Refused(_)) => {
                self.refused_promotion_at = Some(now)
            }
            // what was asked of a server that is gone has no answer worth waiting for
            (
                Operation::Stop { .. } | Operation::StartPrimary | Operation::StartReplica { .. },
                _,
            ) => {
                self.asked.sync.take_if(|(_, ask)| ask.answer.is_none());
            }
            _ => {}
        }
        self.request_goes_on(&running.operation, &end, now);
        self.ended = Some(FinishedOperation {
            operation: running.operation,
            end,
            since: running.since,
            at: now,
            failures,
        });
        self.forget_failed_start();
    }
}

/// When it began, as long as it lasts.
fn note_since(since: &mut Option<Instant>, lasts: bool, at: Instant) {
    *since = if lasts { since.or(Some(at)) } else { None };
}

fn answer<T: PartialEq>(ask: &mut Option<Ask<T>>, now: Instant, yes: bool) {
    if let Some(ask) = ask {
        ask.answered(now, yes);
    }
}
