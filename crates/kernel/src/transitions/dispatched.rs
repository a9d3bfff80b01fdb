//! Records the requests of a decision before they are sent, so that the same facts do not cause the
//! same request twice.

use crate::early::{self, EarlyStep};
use crate::election::ballot;
use crate::operator::validation;
use crate::state::leadership::Handover;
use crate::state::requests::TrackedRequest;
use crate::state::unreplicated::UnreplicatedCommits;
use crate::state::update::ViewUpdate;
use crate::state::view::{RunningOperation, View};
use crate::sync::duty;
use crate::{Action, Decision, LeaderLock, checkpoint, poolers};
use pgherd_types::early::{PollMembers, RequestFencingVotes};
use pgherd_types::{DcsWrite, Instant, Now, Operation};

impl View {
    /// Records the requests of a decision. Call this before sending them.
    pub fn dispatched(&mut self, decision: &Decision, now: Now) {
        let now = now.mono;
        match &decision.role {
            Action::Hold | Action::Exit => {}
            Action::Acquire => self.note_lock_request(now),
            Action::Release(status) => {
                self.requests.release = Some(TrackedRequest::new((), now));
                self.leadership.release_sent(status.clone());
            }
            Action::Start { id, operation, .. } => {
                match operation {
                    Operation::CopySlots { .. } => self.slots.copy_started(now),
                    Operation::Promote { .. } => self.note_unsafe_slots(now),
                    _ => {}
                }
                self.requests.last_operation = id.0;
                if operation.needs_lock() {
                    self.leadership.abandon_abort();
                }
                self.operation = Some(RunningOperation {
                    id: *id,
                    operation: operation.clone(),
                    since: now,
                    cancelled: false,
                });
            }
            Action::Cancel(id) => {
                if let Some(running) = self.operation.as_mut().filter(|running| running.id == *id) {
                    running.cancelled = true;
                }
            }
            Action::Probe { round, .. } => {
                self.requests.round_begins(*round);
                self.requests.probe = Some(TrackedRequest::new(*round, now));
            }
            Action::Write(write) => self.note_write(write, now),
        }
        self.update(decision.update.as_ref(), now);
        self.note_poolers(decision, now);
        self.note_upkeep(decision, now);
        self.record_isolation(now);
        if early::resignation(self, now).is_some() {
            self.sync.resigned_at = Some(now);
        }
    }

    /// A pooler pause lasts as long as decisions need it and, once the shutdown has begun, until a
    /// leader accepts connections.
    fn note_poolers(&mut self, decision: &Decision, now: Instant) {
        let stops = matches!(
            &decision.role,
            Action::Start {
                operation: Operation::Stop { .. },
                ..
            }
        );
        match &decision.update {
            Some(ViewUpdate::PausesPoolers) => {
                let change = poolers::needed(self, now);
                self.poolers.last_number = change.number;
                self.poolers.change = Some(change);
            }
            Some(ViewUpdate::RefusesRequest(_) | ViewUpdate::RestartCalledOff(_)) => {
                self.poolers.change.take_if(|change| !change.stops);
            }
            _ => {}
        }
        if let Some(change) = &mut self.poolers.change {
            change.stops |= stops;
        }
        self.poolers.change = poolers::current(self, now).cloned();
        if self.poolers.settings.count > 0 {
            self.poolers.route = poolers::route(self, now);
        } else {
            self.poolers.route = None;
        }
    }

    fn update(&mut self, update: Option<&ViewUpdate>, now: Instant) {
        let suspected = match update {
            Some(ViewUpdate::SuspectsDivergence(found)) => Some(found),
            _ => None,
        };
        self.lineage.suspect(suspected, now);
        let Some(update) = update else { return };
        match update {
            ViewUpdate::Handover(handover) => {
                self.leadership.begin_handover(handover.clone());
                // PostgreSQL is restarted as a standby of the successor.
                self.operator.owe_start();
            }
            ViewUpdate::HandoverAbandoned => {
                if self.leadership.abandon_handover() == Some(Handover::FailedDisk) {
                    self.disks.retained_leadership_at = Some(now);
                }
            }
            ViewUpdate::LetsLeaseExpire(ends) => self.disks.lets_lease_expire = *ends,
            ViewUpdate::Aborts => self.leadership.begin_abort(),
            ViewUpdate::StepsDown => self.leadership.stepped_down(now),
            ViewUpdate::CannotServe => {
                self.leadership.failed_to_serve(now);
                self.promotion.failed(now);
                self.note_failed_promotion();
            }
            ViewUpdate::RestartBegun => self.operator.begin_scheduled_restart(now),
            ViewUpdate::RollingRestartBegun => self.begin_rolling_restart(now),
            ViewUpdate::StopsForOperation => {
                let paused_at = self
                    .poolers
                    .change
                    .as_ref()
                    .map_or(now, |change| change.since);
                self.cluster_operation.paused_at.get_or_insert(paused_at);
                self.operator.owe_start();
            }
            ViewUpdate::RestartsReplay => self.cluster_operation.has_restarted_replay = true,
            ViewUpdate::ScheduleDropped => self.operator.schedule(None),
            ViewUpdate::RestartNeeded => self.operator.begin_restart(None, None, now),
            ViewUpdate::RestartCalledOff(cause) => self.operator.restart_failed(cause),
            ViewUpdate::ReinitializationNeeded => self.operator.begin_reinitialization(false, now),
            ViewUpdate::ReinitializationFromLeader => {
                self.operator.begin_reinitialization(true, now)
            }
            ViewUpdate::RefusesRequest(refused) => self.operator.refuse(refused.clone()),
            ViewUpdate::OtherSlotsAwaited => self.slots.copies.others_awaited_since = Some(now),
            ViewUpdate::YieldsForCopy => self.slots.copies.yields_since = Some(now),
            ViewUpdate::LeavesForCopy => self.slots.copies.release_requested_at = Some(now),
            ViewUpdate::SlotCopyNotNeeded => self.slots.copies.clear_pending(),
            ViewUpdate::Detours(detour) => self.upstream.begin_detour(detour.clone()),
            ViewUpdate::Diverged(found) => self.lineage.divergence_confirmed(found.clone()),
            ViewUpdate::StrandsCommits => self.unreplicated = UnreplicatedCommits::Stranded,
            ViewUpdate::WalLost => self.lineage.primary_checked(false),
            ViewUpdate::SuspectsDivergence(_)
            | ViewUpdate::AwaitsCheckpoint
            | ViewUpdate::PausesPoolers => {}
        }
    }

    /// The response may come after PostgreSQL has restarted, so the position is recorded now.
    fn note_lock_request(&mut self, now: Instant) {
        self.requests.acquire = Some(TrackedRequest::new((), now));
        self.promotion.candidate_lsn = self.standby_position();
        self.leadership.lock_requested();
        if self.lock(now) == LeaderLock::NotHeld {
            self.dcs_rollback.election_entered();
            self.note_manual_failover();
            self.lineage.election_entered(ballot::proof(self));
        } else {
            // The term continues, so a promotion can begin without a response.
            let promotion = &mut self.promotion;
            promotion.elected_at_lsn = promotion.elected_at_lsn.max(promotion.candidate_lsn);
        }
    }

    fn note_upkeep(&mut self, decision: &Decision, now: Instant) {
        let upkeep = &decision.upkeep;
        if let Some(prove) = upkeep.renew {
            // Moving the keys to a new lease also counts as a request about the lock.
            self.requests.renew = Some(TrackedRequest::new(prove || upkeep.new_ttl.is_some(), now));
        }
        if let Some(ttl) = upkeep.new_ttl {
            self.requests.moved = Some(TrackedRequest::new(ttl, now));
            self.lease.begin_move(ttl, now);
        }
        for write in &upkeep.writes {
            self.note_write(write, now);
        }
        if let Some(lease) = upkeep.read_lease {
            self.leader_lease.requested(lease, now);
        }
        if let Some((round, peers)) = &upkeep.verify_standbys {
            for peer in peers {
                self.sync.identities.probe_sent(&(&peer.name).into());
            }
            self.requests.round_begins(*round);
            self.requests.verification = Some(TrackedRequest::new(*round, now));
        }
        for (member, _) in &upkeep.query_standbys {
            self.sync.identities.server_query_sent(&member.into(), now);
        }
        if upkeep.query_sites.is_some() {
            self.remote_site.query_sent_at = Some(now);
        }
        if upkeep.repair_config {
            self.requests.config = Some(TrackedRequest::new((), now));
        }
        if upkeep.observe {
            self.requests.observe = Some(now);
            self.early.observed(now);
        }
        self.checkpoints.is_awaited = checkpoint::is_awaited(self, decision.update.as_ref(), now);
        if upkeep.checkpoint {
            self.checkpoints.requested(now);
        }
        if upkeep.reconnect {
            self.upstream.reconnect_requested();
        }
        if let Some((round, _)) = &upkeep.failsafe {
            self.requests.round_begins(*round);
            self.requests.failsafe = Some(TrackedRequest::new(*round, now));
            self.failsafe.round_began(now);
        }
        for step in &upkeep.early {
            match step {
                EarlyStep::PollMembers(PollMembers { round, .. }) => {
                    self.requests.round_begins(*round);
                    self.contacts.poll_sent(now);
                }
                EarlyStep::RequestFencingVotes(RequestFencingVotes { round, .. }) => {
                    self.requests.round_begins(*round)
                }
                EarlyStep::TakeOver(_) => self.note_lock_request(now),
                EarlyStep::ProbeLeader { .. }
                | EarlyStep::ProbeVoter { .. }
                | EarlyStep::RevokeVote(_) => {}
            }
            self.early.dispatched(step, now);
        }
        for task in &upkeep.tasks {
            self.cluster_operation.task_begun(task);
        }
        if let Some((_, result)) = validation::restart_ended(self, now) {
            self.restart_ended(result);
            // The result is in `upkeep.responses`.
            self.operator.finish();
        }
        if let Some((round, apply)) = &upkeep.sync {
            self.requests.round_begins(*round);
            self.sync.ordered = duty::ordered(apply);
            self.requests.sync = Some((*round, TrackedRequest::new(apply.clone(), now)));
        }
        if let Some((round, target)) = &upkeep.slots {
            self.requests.round_begins(*round);
            if target.compare.is_some() {
                self.slots.readiness.requested(now);
            }
            self.requests.slots = Some((*round, TrackedRequest::new(target.clone(), now)));
        }
    }

    fn note_write(&mut self, write: &DcsWrite, now: Instant) {
        if let DcsWrite::Member(doc) = write {
            // Heartbeats have their own rate, and must not delay the writes of a promotion.
            if doc.heartbeat.is_none() {
                self.requests.member_writes.note(now);
            }
            let challenge = doc.heartbeat.filter(|_| !self.key_is_ours());
            self.early.heartbeat_sent(challenge, &self.settings, now);
        }
        self.requests
            .writes
            .insert(write.key(), TrackedRequest::new(write.clone(), now));
    }
}
