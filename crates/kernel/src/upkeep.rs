//! Routine work that accompanies the decision about the role: lease renewal, the member key, the
//! leader's keys, observations of PostgreSQL, slots and synchronous replication.

use crate::election::race;
use crate::leader::failsafe;
use crate::lineage::{flushed, lost_wal, timelines};
use crate::operator::validation;
use crate::replica::replay_priority;
use crate::report::history;
use crate::report::member::{checkpoint_is_needed, member_doc};
use crate::site_role::record;
use crate::state::requests::TrackedRequest;
use crate::state::update::ViewUpdate;
use crate::sync::{SyncStep, Waiting, admission, duty, verification};
use crate::verdict::Verdict;
use crate::{Action, Upkeep, View, checkpoint, cluster_operation, early, poolers, registry, slots};
use alloc::boxed::Box;
use core::time::Duration;
use pgherd_types::{
    Cluster, DcsWrite, Initialize, Instant, Member, MemberDoc, Now, Operation, OperationEnd,
    SlotTarget, StatusKey, SyncMode, Timeline, WallTime,
};

/// The timeout of a command to change slots.
const SLOTS_TIMEOUT: Duration = Duration::from_secs(30);
/// For this long a new standby is observed every second until it streams.
const STREAMING_START_WINDOW: Duration = Duration::from_secs(10);

/// What is due now, and when something will be due next.
pub fn owed(view: &View, now: Now, verdict: &Verdict) -> (Upkeep, Option<Instant>) {
    let mut owed = UpkeepPlanner {
        view,
        now: now.mono,
        wall: now.wall,
        upkeep: Upkeep::default(),
        next: None,
    };
    if verdict.role == Action::Exit {
        return (owed.upkeep, None);
    }
    owed.responses();
    owed.renewal(verdict);
    owed.leader_lease();
    owed.observe(verdict.needs_observation);
    owed.upkeep.checkpoint = checkpoint::is_awaited(view, verdict.update.as_ref(), now.mono)
        && !view.checkpoints.is_running();
    owed.upkeep.reconnect = view.upstream.is_back() && view.operation.is_none();
    if owed.view.lease.current.is_some() && owed.view.cluster.get().is_some() {
        owed.member(verdict);
    }
    // The keys still describe the data that this server has lost, or the lock is not its own.
    if !has_lost_wal(view) && !view.lock_is_outdated() {
        if view.lease.current.is_some() {
            owed.leaders_keys();
        }
        // A new revision of the `sync` key would invalidate the votes that this leader requests.
        if early::resignation(view, now.mono).is_none() {
            owed.sync();
        }
    }
    owed.slots();
    owed.verify_standbys();
    owed.site_role(now);
    owed.cluster_operation(verdict);
    owed.disks();
    let catches_up = view.serving().is_some_and(|it| it.streaming)
        && view.dcs_lost_since.is_none()
        && view.currency.until <= now.mono;
    if catches_up || replay_priority::may_change(view, now.mono) {
        owed.observe_each_second();
    }
    if let Some(at) = poolers::ends_at(view, now.mono) {
        owed.wake(at);
    }
    owed.early(now);
    owed.isolation();
    (owed.upkeep, owed.next)
}

struct UpkeepPlanner<'v> {
    view: &'v View,
    now: Instant,
    wall: WallTime,
    upkeep: Upkeep,
    next: Option<Instant>,
}

impl<'v> UpkeepPlanner<'v> {
    fn wake(&mut self, at: Instant) {
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }

    /// The steps of an early failover.
    fn early(&mut self, now: Now) {
        let early::Due {
            mut steps,
            next,
            observe,
        } = early::due(self.view, now);
        // The leader key would be attached to the lease that this node is about to abandon.
        if self.upkeep.new_ttl.is_some() {
            steps.retain(|step| !matches!(step, early::EarlyStep::TakeOver(_)));
        }
        self.upkeep.early = steps;
        self.upkeep.observe |= observe;
        if let Some(at) = next {
            self.wake(at);
        }
    }

    fn site_role(&mut self, now: Now) {
        if let Some(record) = record::change(self.view, now) {
            self.write(DcsWrite::Site(Box::new(record)));
        }
        match record::query(self.view, self.now) {
            Some((_, at)) if self.now < at => self.wake(at),
            due => self.upkeep.query_sites = due.map(|(query, _)| query),
        }
    }

    /// A primary whose commits are blocked finds out whether it may be replaced.
    fn isolation(&mut self) {
        match early::poll(self.view, self.now) {
            Some((at, _)) if self.now < at => self.wake(at),
            Some((_, step)) => self.upkeep.early.push(step),
            None => {}
        }
        if let Some(at) = early::isolated_at(self.view).filter(|at| self.now < *at) {
            self.wake(at);
        }
    }

    fn cluster_operation(&mut self, verdict: &Verdict) {
        let due = cluster_operation::due(self.view, self.now);
        let is_idle = verdict.role == Action::Hold;
        if let Some(write) = due.write.filter(|_| is_idle) {
            self.write(write);
        }
        if is_idle {
            self.upkeep.tasks = due.tasks;
        }
        let observed_at = self.view.requests.observe;
        self.upkeep.observe |= due.observe
            && observed_at
                .is_none_or(|at| self.now >= at + cluster_operation::steps::CHECK_INTERVAL);
        due.next.into_iter().for_each(|at| self.wake(at));
    }

    fn responses(&mut self) {
        if let Some((id, end)) = validation::restart_ended(self.view, self.now) {
            self.upkeep.responses.extend(id.map(|id| (id, end)));
        }
        if let Some(at) = validation::overdue_at(self.view, self.now) {
            self.wake(at);
        }
        if let Some(ahead_ms) = self
            .view
            .operator
            .scheduled_restart()
            .map(|restart| restart.at.0 - self.wall.0)
            && let Ok(ahead_ms @ 1..) = u64::try_from(ahead_ms)
        {
            self.wake(self.now + Duration::from_millis(ahead_ms));
        }
    }

    /// The lease is renewed periodically, and immediately if ownership of the leader lock is
    /// uncertain or the keys must move to another lease.
    fn renewal(&mut self, verdict: &Verdict) {
        let (view, role) = (self.view, &verdict.role);
        let lets_lease_expire = match verdict.update {
            Some(ViewUpdate::LetsLeaseExpire(ends)) => ends,
            _ => view.lets_lease_expire(self.now),
        };
        if lets_lease_expire {
            return;
        }
        let leads = view.leads(self.now);
        let key_is_unproven = view.may_prove_lock() && !leads;
        let new_ttl = self.changed_ttl(leads);
        let awaits_confirmation = leads && early::awaits_confirmation(view, self.now);
        // The members stay out of elections until a renewal has followed the last failsafe round.
        let holds_members = leads && view.requests.failsafe.is_some();
        let is_urgent = key_is_unproven
            || awaits_confirmation
            || holds_members
            || new_ttl.is_some()
            || view.lease.moving.is_some();
        let in_time = view
            .lease
            .renewal_due_at(view.settings.loop_wait)
            .unwrap_or(self.now);
        let mut due = if is_urgent { self.now } else { in_time };
        if let Some(request) = &view.requests.renew {
            due = due.max(self.renewal_gap(request));
        }
        if self.now < due {
            return self.wake(due);
        }
        let requests_lock = matches!(role, Action::Acquire | Action::Release(_))
            || view
                .requests
                .lock_request_pending(self.now, view.settings.retry_timeout);
        let lets_lease_expire =
            view.leadership.has_released() && view.shutdown.is_some() && view.operation.is_none();
        if !requests_lock && !lets_lease_expire {
            self.upkeep.renew = Some(leads || view.may_prove_lock());
            self.upkeep.new_ttl = new_ttl;
        }
    }

    /// The TTL of a lease cannot be changed, so after a change of `ttl` this node's keys are moved
    /// to a new lease. The move is postponed while the old lease has a key that is not moved
    /// (`initialize` during a bootstrap) or a write to it is outstanding. After a failure, ordinary
    /// renewals continue for `loop_wait`.
    fn changed_ttl(&mut self, leads: bool) -> Option<Duration> {
        let view = self.view;
        let ttl = view.settings.ttl;
        let initialize = view.initialize();
        let is_registered = matches!(initialize, Some(Initialize::Done(_) | Initialize::Garbage));
        let bootstraps =
            matches!(&view.operation, Some(running) if running.operation == Operation::Bootstrap);
        let lock_is_certain = (leads || !view.key_is_ours())
            && !view.lease.vanished
            && view.leadership.releasing().is_none();
        let keys_can_move = view.dcs_lost_since.is_none()
            && view.shutdown.is_none()
            && is_registered
            && !bootstraps
            && lock_is_certain;
        if !view.lease.has_other_ttl(ttl) || !keys_can_move {
            return None;
        }
        if let Some((failed_at, false)) = view
            .requests
            .moved
            .as_ref()
            .and_then(|request| request.response)
        {
            let again_at = failed_at + view.settings.loop_wait;
            if self.now < again_at {
                self.wake(again_at);
                return None;
            }
        }
        let member_write = view.requests.writes.get("members");
        let is_writing = member_write
            .is_some_and(|request| request.pending(self.now, view.settings.retry_timeout));
        if is_writing { None } else { Some(ttl) }
    }

    /// The earliest time for the next renewal: after the pending one has completed or timed out,
    /// with a short delay after a failure.
    fn renewal_gap(&self, request: &TrackedRequest<bool>) -> Instant {
        match request.response {
            None => {
                request.at
                    + self.view.settings.retry_timeout
                    + crate::state::requests::RESPONSE_GRACE
            }
            Some((at, true)) => at,
            Some((at, false)) => {
                at + (self.view.settings.ttl / 15)
                    .clamp(Duration::from_millis(100), Duration::from_secs(1))
            }
        }
    }

    /// The lease of another member's lock is read with the last renewal before it is due, which
    /// saves an idle agent a wake-up.
    fn leader_lease(&mut self) {
        let view = self.view;
        let next = view.leader_lease.next_reading(&view.settings, self.now);
        let Some((lease, due)) = next.filter(|_| view.dcs_lost_since.is_none()) else {
            return;
        };
        let with_renewal = self.upkeep.renew.is_some()
            && !view.leader_lease.is_being_read()
            && due < self.now + view.settings.loop_wait;
        if due <= self.now || with_renewal {
            self.upkeep.read_lease = Some(lease);
        } else {
            self.wake(due);
        }
    }

    /// The result of a verification takes effect with the next observation, which is requested at
    /// once.
    fn verify_standbys(&mut self) {
        let view = self.view;
        let (peers, next) = verification::due(view, self.now);
        if !peers.is_empty() {
            self.upkeep.verify_standbys = Some((view.requests.last_round + 5, peers));
        }
        let (servers, next_query) = verification::due_queries(view, self.now);
        self.upkeep.query_standbys = servers;
        for at in next.into_iter().chain(next_query) {
            self.wake(at);
        }
        let probe = view.requests.verification.as_ref();
        let probed_at = probe.and_then(|it| it.response).map(|(at, _)| at);
        self.upkeep.observe |=
            view.requests.observe < probed_at.max(view.requests.standby_queried_at);
    }

    /// An election needs this node's position from after the loss of the leader.
    fn observe(&mut self, needed: bool) {
        let requested_recently = self
            .view
            .requests
            .observe
            .is_some_and(|at| self.now < at + Duration::from_secs(1));
        if needed {
            self.upkeep.observe = !requested_recently;
            if requested_recently {
                self.wake(self.now + Duration::from_millis(500));
            }
            return;
        }
        // Another member may be waiting: for its rewind, for a switchover, or for its own restart.
        // A long checkpoint before a shutdown is observed because it may block commits.
        if checkpoint_is_needed(self.view, self.now)
            || crate::checkpoint::progress(self.view, self.now).is_some_and(|it| !it.is_shutdown)
            || crate::sync::flag::awaits_proof(self.view)
            || begins_to_stream(self.view, self.now)
        {
            self.upkeep.observe = !requested_recently;
            self.wake(self.now + Duration::from_secs(1));
        }
    }

    /// The member key publishes this node's addresses, state and WAL position.
    fn member(&mut self, verdict: &Verdict) {
        let view = self.view;
        let Some(cluster) = view.cluster.get() else {
            return;
        };
        let move_is_pending = view
            .requests
            .moved
            .as_ref()
            .is_some_and(|request| request.pending(self.now, view.settings.retry_timeout));
        let lease_is_open = move_is_pending || self.upkeep.new_ttl.is_some();
        // Reads do not show the key of a removed member, so it would be rewritten forever.
        let is_final = view.is_removed()
            && view
                .requests
                .published_member()
                .is_some_and(|it| it.is_down());
        if lease_is_open || is_final || view.namesake().is_some() {
            return;
        }
        let Some(doc) = member_doc(view, verdict, self.now) else {
            return;
        };
        let (poolers, next_beat_at) = poolers::published(view, verdict.update.as_ref(), self.now);
        next_beat_at.into_iter().for_each(|at| self.wake(at));
        let operation = cluster_operation::progress(view, self.now);
        let (heartbeat, changes_at) = early::heartbeat(view, self.now);
        changes_at.into_iter().for_each(|at| self.wake(at));
        let is_held = race::failsafe_ack_until(view, self.now).is_some();
        let doc = MemberDoc {
            heartbeat,
            failsafe_hold: is_held && view.may_be_succeeded_early() && !view.key_is_ours(),
            failsafe_ack: is_held.then(|| view.failsafe.ack_id()),
            failsafe_releases: failsafe::releases(view, cluster, self.now),
            poolers,
            operation,
            ..doc
        };
        let own_lease = view.lease.current.map(|grant| grant.lease);
        let mut others_wait = false;
        let is_in_place = cluster
            .members
            .get(&view.me.name)
            .is_some_and(|member| member.lease == own_lease && !self.was_rolled_back(member));
        if is_in_place && let Some((written, written_at)) = self.member_as_written() {
            if *written == doc {
                return;
            }
            let only_positions_changed = written.without_positions() == doc.without_positions();
            others_wait = is_awaited(written, &doc);
            let due = self.positions_due_at(written_at);
            if only_positions_changed && self.now < due {
                return self.wake(due);
            }
        }
        match view.requests.member_writes.blocked_until(self.now) {
            Some(until) if !others_wait => self.wake(until),
            _ => self.write(DcsWrite::Member(Box::new(doc))),
        }
    }

    /// A DCS restored from a backup has an older version of the member key. Other members could
    /// then take a running server for one that is still starting.
    fn was_rolled_back(&self, member: &Member) -> bool {
        let Some(request) = self.view.requests.writes.get("members") else {
            return false;
        };
        match (&request.what, request.response) {
            (DcsWrite::Member(written), Some((responded_at, true))) => {
                self.view.cluster.when() >= Some(responded_at) && member.doc.state != written.state
            }
            _ => false,
        }
    }

    /// The last value of the member key that the DCS accepted, and when it was sent.
    fn member_as_written(&self) -> Option<(&'v MemberDoc, Instant)> {
        let request = self.view.requests.writes.get("members")?;
        match (&request.what, request.response) {
            (DcsWrite::Member(doc), Some((_, true))) => Some((doc.as_ref(), request.at)),
            _ => None,
        }
    }

    /// Positions change constantly, so they are written once per `loop_wait`. After the loss of the
    /// leader they are written immediately, because a member that cannot be probed is ranked by its
    /// key. An election in a new DCS waits for them.
    fn positions_due_at(&self, written_at: Instant) -> Instant {
        let observed_at = self.view.postgres.when();
        match self.view.history.leaderless_since() {
            Some(lost_at) if written_at < lost_at && observed_at >= Some(lost_at) => lost_at,
            Some(_) if self.view.is_in_new_dcs() => written_at,
            _ => written_at + self.view.settings.loop_wait,
        }
    }

    /// Requests a write, unless one is pending, one failed recently, or an identical one has just
    /// succeeded.
    fn write(&mut self, write: DcsWrite) {
        let asked = self.view.requests.writes.get(write.key());
        if let Some(until) = asked
            .and_then(|request| request.blocked_until(self.now, self.view.settings.retry_timeout))
        {
            return self.wake(until);
        }
        if let Some(granted_at) = asked.and_then(|request| request.granted(&write)) {
            let shown_by = granted_at + Duration::from_secs(1);
            if self.now < shown_by
                || self
                    .view
                    .cluster
                    .when()
                    .is_none_or(|read_at| read_at < granted_at)
            {
                return self.wake(shown_by.max(self.now + Duration::from_millis(100)));
            }
        }
        self.upkeep.writes.push(write);
    }

    /// The keys that only a primary with the lock writes.
    fn leaders_keys(&mut self) {
        let view = self.view;
        let (Some(cluster), Some(serving)) = (view.cluster.get(), view.serving()) else {
            return;
        };
        let serves_as_leader = !serving.in_recovery || view.settings.standby_cluster.is_some();
        if !serves_as_leader || !view.leads(self.now) {
            return;
        }
        if !serving.in_recovery {
            // A standby leader needs no failsafe acknowledgements.
            self.poll_members(cluster);
        }
        if view.dcs_lost_since.is_some() {
            return;
        }
        if let Some(members) = registry::update(view, cluster, self.now) {
            self.write(DcsWrite::Failsafe(members));
        }
        // `status` ties the timeline keys to a system identifier, so `timeline` is corrected before
        // it.
        if view.system_id_changed(cluster)
            && let (Some(timeline), seen @ Some(reserved)) =
                (serving.timeline, cluster.timeline_reserved)
            && timeline < reserved
        {
            return self.write(DcsWrite::ReserveTimeline { timeline, seen });
        }
        // Slots are stale until the first observation after a promotion.
        let was_promoted_just_now =
            matches!(&view.operation, Some(running) if validation::has_promoted(view, running));
        let wanted = match view.running() {
            _ if was_promoted_just_now => None,
            Some(running) => Some(slots::status(view, cluster, running, self.now)),
            None => crate::status::of_refusing(view, cluster, serving),
        };
        if let Some(status) = wanted {
            self.status(cluster, status);
        }
        // Until it is promoted, a standby cluster shares the history of its source.
        if let Some(rows) = history::owed(view, cluster, serving).filter(|_| !serving.in_recovery) {
            self.write(DcsWrite::History(rows));
        }
        // The timeline came from a custom bootstrap, from a member that makes no reservations, or
        // from the source of a standby cluster. No later promotion may reuse its number.
        let followed = timelines::of_source(view).filter(|_| serving.in_recovery);
        if let Some(timeline) = serving
            .timeline
            .max(followed)
            .filter(|ours| *ours > cluster.timeline_reserved.unwrap_or(Timeline(1)))
        {
            self.write(DcsWrite::ReserveTimeline {
                timeline,
                seen: cluster.timeline_reserved,
            });
        }
        if let (None, Some(ours)) = (&cluster.initialize, view.system_id()) {
            self.write(DcsWrite::AdoptInitialize(ours));
        }
        if !cluster.config.as_ref().is_some_and(|config| config.valid) {
            self.repair_config();
        }
    }

    /// Requests failsafe acknowledgements during a DCS outage.
    fn poll_members(&mut self, cluster: &Cluster) {
        let Some((due, members)) = failsafe::question(self.view, cluster, self.now) else {
            return;
        };
        if self.now < due {
            return self.wake(due);
        }
        self.upkeep.failsafe = Some((self.view.requests.last_round + 3, members));
    }

    fn repair_config(&mut self) {
        let request = self.view.requests.config.as_ref();
        if let Some(until) = request
            .and_then(|request| request.blocked_until(self.now, self.view.settings.retry_timeout))
        {
            return self.wake(until);
        }
        match request.and_then(|request| request.granted(&())) {
            Some(at) if self.view.cluster.when().is_none_or(|read_at| read_at < at) => {
                self.wake(self.now + Duration::from_millis(100));
            }
            _ => self.upkeep.repair_config = true,
        }
    }

    /// Publishes the position, the slots and the retained slots in one write, if any of them has
    /// changed.
    fn status(&mut self, cluster: &Cluster, status: StatusKey) {
        let request = self.view.requests.writes.get("status");
        let due = request.map_or(self.now, |request| {
            request.at + self.view.settings.loop_wait
        });
        // Other members ignore a status that was written before the leader key was acquired or
        // moved to another lease.
        if status == cluster.status && cluster.status_is_leaders {
            return;
        }
        let is_urgent = status.consumer_slots != cluster.status.consumer_slots
            || status.stopped_slots != cluster.status.stopped_slots
            || status.is_unfenced != cluster.status.is_unfenced
            || flushed::is_urgent(self.view, cluster, &status);
        if self.now < due && !is_urgent {
            return self.wake(due);
        }
        if let Some(optime) = slots::legacy_optime(cluster, status.optime) {
            self.write(DcsWrite::LegacyOptime(optime));
        }
        self.write(DcsWrite::Status(status));
    }

    fn slots(&mut self) {
        let view = self.view;
        let running = view.running();
        let (Some(cluster), Some(running), Some(observed_at)) =
            (view.cluster.get(), running, view.postgres.when())
        else {
            return;
        };
        if view.operation.is_some() || (!running.in_recovery && !view.leads(self.now)) {
            return;
        }
        if view.slots.nears_budget(running) {
            self.observe_each_second();
        }
        let Some(target) = slots::plan(view, cluster, running, self.now) else {
            return;
        };
        if target.is_empty() {
            return;
        }
        if let Some((_, request)) = &view.requests.slots {
            if let Some(until) = request.blocked_until(self.now, SLOTS_TIMEOUT) {
                return self.wake(until);
            }
            // The next observation should show the changes. If it does not, the same command is
            // repeated only after `loop_wait`. A query of the leader has nothing to observe.
            if let Some((done_at, true)) = request.response
                && !request.what.has_same_effect(&SlotTarget::default())
            {
                if observed_at < done_at {
                    return;
                }
                let again_at = done_at + view.settings.loop_wait;
                if request.what.has_same_effect(&target) && self.now < again_at {
                    return self.wake(again_at);
                }
            }
        }
        self.upkeep.slots = Some((self.next_round(), target));
    }

    /// In a synchronous mode, takes the next step and observes PostgreSQL every second, because an
    /// unresponsive standby blocks every commit.
    fn sync(&mut self) {
        let view = self.view;
        let Some(step) = duty::due(view, self.now) else {
            return self.watch_standbys();
        };
        self.upkeep.commits_wait = step == SyncStep::Wait(Waiting::Standby);
        if let Some(write) = duty::dcs_write(&step) {
            self.write(write);
        }
        if let Some(order) = duty::postgres_request(&step) {
            match view
                .requests
                .sync
                .as_ref()
                .and_then(|(_, request)| request.blocked_until(self.now, duty::STEP_TIMEOUT))
            {
                Some(until) => self.wake(until),
                None => self.upkeep.sync = Some((view.requests.last_round + 4, order)),
            }
        }
        self.watch_standbys();
    }

    /// While its disk is stalled, a leader tracks WAL progress and wakes up when the timeout
    /// expires.
    fn disks(&mut self) {
        let view = self.view;
        if !view.leads(self.now) {
            return;
        }
        if let Some(at) = view.disks.changes_at(view.disk_timeouts(), self.now) {
            self.wake(at);
        }
        if view.disks.is_silent(view.settings.disk_stall_timeout) {
            self.observe_each_second();
        }
    }

    fn watch_standbys(&mut self) {
        let view = self.view;
        let primary = view.running().is_some_and(|r| !r.in_recovery);
        if view.settings.sync_mode() == SyncMode::Off
            || !primary
            || !view.leads(self.now)
            || view.operation.is_some()
        {
            return;
        }
        self.observe_each_second();
    }

    fn observe_each_second(&mut self) {
        let view = self.view;
        let seen = view.postgres.when().unwrap_or_default();
        let interval = admission::poll_interval(view, self.now).unwrap_or(duty::SYNC_POLL_INTERVAL);
        let due = view.requests.observe.map_or(seen, |asked| asked.max(seen)) + interval;
        if self.now < due {
            self.wake(due)
        } else {
            self.upkeep.observe = true
        }
    }

    /// Round numbers are unique. `last_round + 1` is reserved for a probe in the same decision.
    fn next_round(&self) -> u64 {
        self.view.requests.last_round + 2
    }
}

fn has_lost_wal(view: &View) -> bool {
    let running = view.serving();
    let known = view.cluster.get().zip(running);
    known.is_some_and(|(cluster, running)| lost_wal::of_leader(view, cluster, running).is_some())
}

/// Whether this standby was just started or given a new upstream, and is not streaming yet.
fn begins_to_stream(view: &View, now: Instant) -> bool {
    let begins = view.ended.as_ref().is_some_and(|ended| {
        let follows = matches!(
            ended.operation,
            Operation::StartReplica { .. } | Operation::Follow { .. }
        );
        follows && ended.end == OperationEnd::Done && now < ended.at + STREAMING_START_WINDOW
    });
    let running = view.running();
    let synchronous = view.settings.sync_mode() != SyncMode::Off;
    synchronous
        && begins
        && view.operation.is_none()
        && running.is_some_and(|r| r.in_recovery && !r.streaming && r.upstream.is_some())
}

/// Whether other members are waiting for this change of the member key. Poolers resume, and a
/// former primary restarts, only when they see the new leader and its timeline. Such a change is
/// exempt from the rate limit, which repeated switchovers would otherwise reach.
fn is_awaited(written: &MemberDoc, doc: &MemberDoc) -> bool {
    written.role != doc.role
        || written.timeline != doc.timeline
        || written.heartbeat != doc.heartbeat
        || written.failsafe_ack != doc.failsafe_ack
        || written.failsafe_releases != doc.failsafe_releases
        || written.shutting_down != doc.shutting_down
        || written.may_be_leader != doc.may_be_leader
        || written.poolers != doc.poolers
        || written.operation != doc.operation
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use crate::{LeaderLock, Observation, decide};
    use pgherd_types::*;
    use std::time::Duration;

    #[test]
    fn a_standby_reconnects_immediately_when_its_upstream_is_back() {
        let (mut view, now) = replica().build();
        let mut see = |ms, state: &str| {
            let now = now.after(Duration::from_millis(ms));
            let mut cluster = view.cluster.get().unwrap().as_ref().clone();
            cluster.members.get_mut(&"b".into()).unwrap().doc.state = state.to_owned();
            view.read(std::sync::Arc::new(cluster), now);
            let decision = decide(&view, now);
            view.dispatched(&decision, now);
            decision.upkeep.reconnect
        };
        see(1, "running");
        let seen = [
            (2, "running"),
            (3, "restarting"),
            (4, "running"),
            (5, "running"),
        ]
        .map(|(ms, state)| see(ms, state));
        assert_eq!(seen, [false, false, true, false]);
    }

    #[test]
    fn a_standby_reconnects_if_its_upstream_came_back_during_its_own_start() {
        let (mut view, now) = replica().stopped().build();
        let start = decide(&view, now);
        view.dispatched(&start, now);
        let id = view.operation.as_ref().unwrap().id;
        for state in ["starting", "running"] {
            let mut cluster = view.cluster.get().unwrap().as_ref().clone();
            cluster.members.get_mut(&"b".into()).unwrap().doc.state = state.to_owned();
            view.read(std::sync::Arc::new(cluster), now);
        }
        assert!(!decide(&view, now).upkeep.reconnect);
        let end = OperationEnd::Done;
        view.apply(Observation::OperationFinished { id, end }, now);
        assert!(decide(&view, now).upkeep.reconnect);
    }

    #[test]
    fn the_member_key_rate_limit_does_not_delay_awaited_changes() {
        let is_member = |write: &DcsWrite| matches!(write, DcsWrite::Member(_));
        let (mut view, now) = replica().build();
        let first = decide(&view, now);
        view.dispatched(&first, now);
        let mut writes = first.upkeep.writes.into_iter();
        let written = writes.find(is_member).expect("the key lacks its version");
        let now = at(60_001);
        view.apply(Observation::Written(written), now);
        (0..100).for_each(|_| view.requests.member_writes.note(now.mono));
        let is_written_after = |change: fn(&mut RunningServer)| {
            let (mut view, postgres) = (view.clone(), view.postgres.get().unwrap());
            let mut state = postgres.as_ref().clone();
            if let Server::Running(server) = &mut state.server {
                change(server);
            }
            view.apply(Observation::Postgres(std::sync::Arc::new(state)), now);
            decide(&view, now).upkeep.writes.iter().any(is_member)
        };
        assert!(!is_written_after(|server| server.pending_restart = true));
        assert!(is_written_after(
            |server| server.timeline = Some(Timeline(2))
        ));
    }

    fn written(case: Case) -> Option<StatusKey> {
        let (_, decision) = case.decide();
        let mut writes = decision.upkeep.writes.into_iter();
        writes.find_map(|write| match write {
            DcsWrite::Status(status) => Some(status),
            _ => None,
        })
    }

    #[test]
    fn a_primary_that_rejects_the_agent_still_publishes_its_position() {
        let published = written(primary()).unwrap();
        let optime = pgherd_types::Lsn(900_000_000);
        let case = primary()
            .with_cluster(|c| (c.status, c.status_is_leaders) = (published.clone(), true))
            .with_server(|server| server.flushed = optime);
        let expected = StatusKey {
            optime,
            ..published
        };
        assert_eq!(written(case.refusing()), Some(expected));
    }

    /// Other members ignore such a status, because the previous leader may have written it.
    #[test]
    fn a_status_that_predates_the_lock_is_rewritten() {
        let ours = written(primary()).expect("the key lacks this node's own slot");
        let with_ours = |status_is_leaders| {
            primary().with_cluster(|c| {
                (c.status, c.status_is_leaders) = (ours.clone(), status_is_leaders);
            })
        };
        assert_eq!(written(with_ours(true)), None);
        assert_eq!(written(with_ours(false)), Some(ours.clone()));
    }

    fn changed(case: Case, ttl_s: u64) -> Case {
        case.with_view(|v| v.settings.ttl = Duration::from_secs(ttl_s))
    }
    fn new_ttl(case: Case) -> Option<u64> {
        case.decide().1.upkeep.new_ttl.map(|ttl| ttl.as_secs())
    }
    fn at(ms: u64) -> Now {
        Now {
            mono: Instant::from_millis(ms),
            ..Now::default()
        }
    }
    fn granted(sent_ms: u64, ttl_s: u64) -> LeaseGrant {
        let ttl_ms = ttl_s * 1000;
        LeaseGrant {
            lease: LeaseId::new(77),
            sent_at: Instant::from_millis(sent_ms),
            ttl_ms,
            requested_ttl_ms: Some(ttl_ms),
        }
    }

    #[test]
    fn a_changed_ttl_immediately_requires_a_new_lease() {
        assert_eq!(new_ttl(primary()), None);
        let (_, decision) = changed(primary(), 20).decide();
        assert_eq!(
            (decision.upkeep.renew, decision.upkeep.new_ttl),
            (Some(true), Some(Duration::from_secs(20)))
        );
        let (_, decision) = changed(replica(), 60).decide();
        assert_eq!(
            (decision.upkeep.renew, decision.upkeep.new_ttl),
            (Some(false), Some(Duration::from_secs(60)))
        );
    }

    #[test]
    fn keys_do_not_move_during_a_bootstrap_or_while_the_lock_is_in_doubt() {
        let claim = Some(Initialize::InProgress { lease: Some(LEASE) });
        assert_eq!(
            new_ttl(
                changed(replica(), 20)
                    .unlocked()
                    .empty()
                    .with_cluster(|c| c.initialize = claim)
            ),
            None
        );
        assert_eq!(
            new_ttl(changed(primary(), 20).unlocked()),
            None,
            "the lock is reacquired first"
        );
        assert_eq!(
            new_ttl(changed(primary(), 20).with_view(|v| v.lease.leader = None)),
            None,
            "the lock is verified first"
        );
        assert_eq!(
            new_ttl(changed(primary(), 20).with_view(|v| v.shutdown = Some(Instant::default()))),
            None
        );
        let (mut view, now) = changed(primary(), 20).build();
        view.apply(Observation::DcsLost { since: now.mono }, now);
        assert_eq!(decide(&view, now).upkeep.new_ttl, None);
    }

    #[test]
    fn the_new_lease_applies_once_verified() {
        let (mut view, _) = changed(primary(), 5).decide();
        assert_eq!(
            view.lock(at(60_000).mono),
            LeaderLock::Held {
                until: Instant::from_millis(64_000)
            },
            "the grant that expires first applies"
        );
        view.apply(
            Observation::LeaseRenewed {
                grant: granted(60_050, 5),
                leader_proven: true,
            },
            at(60_100),
        );
        assert_eq!(
            view.lock(at(60_100).mono),
            LeaderLock::Held {
                until: Instant::from_millis(64_050)
            }
        );
        let decision = decide(&view, at(60_101));
        assert_eq!(
            (decision.reason.id(), decision.upkeep.new_ttl),
            ("LeaderWithLock", None)
        );
    }

    #[test]
    fn seeing_the_key_on_the_new_lease_early_does_not_lose_the_lock() {
        let (mut view, _) = changed(primary(), 60).decide();
        let shows = |view: &crate::View, name: &str| {
            let leader = Some(LeaderKey {
                name: name.into(),
                lease: Some(LeaseId::new(77)),
            });
            std::sync::Arc::new(Cluster {
                leader,
                ..view.cluster.get().unwrap().as_ref().clone()
            })
        };
        let (ours, theirs) = (shows(&view, "a"), shows(&view, "b"));
        view.apply(
            Observation::Cluster {
                cluster: ours,
                read_at: at(60_020).mono,
            },
            at(60_040),
        );
        assert_eq!(
            view.lock(at(60_040).mono),
            LeaderLock::Held {
                until: Instant::from_millis(85_000)
            }
        );
        let mut lost = view.clone();
        view.apply(
            Observation::LeaseRenewed {
                grant: granted(60_010, 60),
                leader_proven: true,
            },
            at(60_050),
        );
        assert_eq!(
            view.lock(at(60_050).mono),
            LeaderLock::Held {
                until: Instant::from_millis(114_010)
            }
        );
        lost.apply(
            Observation::Cluster {
                cluster: theirs,
                read_at: at(60_045).mono,
            },
            at(60_046),
        );
        assert_eq!(lost.lock(at(60_046).mono), LeaderLock::NotHeld);
    }

    #[test]
    fn ineffective_slot_changes_are_not_repeated_immediately() {
        let (mut view, decision) = primary().decide();
        assert_eq!(
            decision
                .upkeep
                .slots
                .map(|(_, target)| target.changes.len()),
            Some(2)
        );
        view.apply(
            Observation::SlotsAligned {
                round: view.requests.last_round,
                report: Some(SlotReport::default()),
            },
            at(60_100),
        );
        assert!(
            decide(&view, at(60_101)).upkeep.slots.is_none(),
            "the next observation should show the slots"
        );
        let mut state = view.postgres.get().unwrap().as_ref().clone();
        state.observed_at = Instant::from_millis(60_200);
        view.apply(
            Observation::Postgres(std::sync::Arc::new(state)),
            at(60_200),
        );
        assert!(
            decide(&view, at(60_201)).upkeep.slots.is_none(),
            "the observation does not show the slots"
        );
        assert!(decide(&view, at(70_100)).upkeep.slots.is_some());
    }

    #[test]
    fn after_a_failed_move_ordinary_renewals_resolve_the_outcome() {
        let (mut view, _) = changed(primary(), 60).decide();
        view.apply(
            Observation::LeaseRefused {
                cause: DcsError::OutcomeUnknown("no answer".into()),
            },
            at(61_000),
        );
        assert!(matches!(
            view.lock(at(61_000).mono),
            LeaderLock::Held { .. }
        ));
        let decision = decide(&view, at(62_100));
        assert_eq!(
            (decision.upkeep.renew, decision.upkeep.new_ttl),
            (Some(true), None)
        );
        view.dispatched(&decision, at(62_100));
        for write in decision.upkeep.writes {
            view.apply(Observation::Written(write), at(62_150));
        }
        let old = LeaseGrant {
            lease: LEASE,
            sent_at: Instant::from_millis(62_100),
            ttl_ms: 30_000,
            requested_ttl_ms: None,
        };
        view.apply(
            Observation::LeaseRenewed {
                grant: old,
                leader_proven: true,
            },
            at(62_200),
        );
        assert_eq!(
            view.lock(at(62_200).mono),
            LeaderLock::Held {
                until: Instant::from_millis(89_100)
            }
        );
        assert_eq!(decide(&view, at(62_201)).upkeep.new_ttl, None);
        assert_eq!(
            decide(&view, at(71_000)).upkeep.new_ttl,
            Some(Duration::from_secs(60)),
            "the move is retried"
        );
    }

    #[test]
    fn member_key_writes_are_rate_limited() {
        let (mut view, _) = replica().build();
        let (mut writes, seconds) = (0, 60);
        for ms in (60_000..60_000 + seconds * 1000).step_by(10) {
            let mut state = view.postgres.get().unwrap().as_ref().clone();
            state.observed_at = Instant::from_millis(ms);
            if let Server::Running(server) = &mut state.server {
                (server.streaming, server.stream_error) =
                    (false, Some(format!("the {ms}th reason").into()));
            }
            view.apply(Observation::Postgres(std::sync::Arc::new(state)), at(ms));
            let decision = decide(&view, at(ms));
            view.dispatched(&decision, at(ms));
            for write in decision.upkeep.writes {
                writes += u64::from(matches!(write, DcsWrite::Member(_)));
                view.apply(Observation::Written(write), at(ms + 1));
            }
        }
        assert!(
            writes > seconds && writes < 3 * seconds,
            "{writes} in {seconds} s"
        );
    }

    #[test]
    fn a_failsafe_acknowledgement_lasts_as_long_as_the_primary_may_rely_on_it() {
        let (mut view, now) = replica().build();
        let shorter = Settings {
            ttl: Duration::from_secs(5),
            ..view.settings.clone()
        };
        view.apply(Observation::Settings(shorter), now);
        assert_eq!(view.failsafe_ack_duration(), Duration::from_secs(30));
        let mut cluster = view.cluster.get().unwrap().as_ref().clone();
        cluster.leader.as_mut().unwrap().lease = Some(LeaseId::new(123));
        let later = at(61_000);
        view.read(std::sync::Arc::new(cluster), later);
        assert_eq!(view.failsafe_ack_duration(), Duration::from_secs(5));
    }
}
