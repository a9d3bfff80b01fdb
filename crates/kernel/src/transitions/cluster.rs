//! Reads and writes of the cluster's keys, and changes of the dynamic configuration.

use crate::early::has_older_agent;
use crate::poolers;
use crate::slots::upstream_is_cloned;
use crate::state::fence_evidence::FenceEvidence;
use crate::state::view::{Seen, View};
use crate::sync::duty;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use core::time::Duration;
use pgherd_types::{
    Cluster, DcsError, DcsWrite, Instant, LeaderKey, MemberRecords, Operation, RecordedState, Role,
    Settings, SyncMode, SyncName, SyncWrite, Tags,
};

impl View {
    pub(super) fn cluster_read(&mut self, cluster: Arc<Cluster>, read_at: Instant, now: Instant) {
        if self.cluster.is_newer_than(read_at) {
            // A more recent read has already been applied.
            return;
        }
        self.dcs_responded(now);
        // The DCS supersedes the positions exchanged in failsafe mode.
        (self.slots.leader_positions, self.slots.member_positions) = (None, BTreeMap::new());
        self.operation_read(&cluster, now);
        self.history
            .cluster_read(self.cluster.get().map(Arc::as_ref), &cluster, now);

        self.check_rollback(&cluster, now);
        self.check_lock_against(&cluster, read_at, now);
        if let Some(leader) = &cluster.leader {
            self.leader_read(leader, now);
        }
        if let Some(leader) = cluster.leader_member()
            && self.failsafe.is_released_by(&leader.doc, &self.me.name)
        {
            self.failsafe.release();
        }
        self.lock_read(&cluster, now);
        self.records_read(&cluster.records);
        self.site_read(&cluster, now);
        self.members_read(&cluster, now);
        self.replica_address
            .cluster_read(&cluster, &self.me.replica_ips, now);
        self.retain_slots(&cluster, now);
        // This node's own election resets nothing: it is promoted with the slots that were safe
        // under the previous leader.
        if let Some(leader) = cluster.other_leader(&self.me.name) {
            self.slots.readiness.set_leader(&leader.name);
            self.slots.served.clear();
            let published = cluster
                .leader_member()
                .map(|it| (it.doc.role, it.doc.timeline));
            if let Some((Some(Role::Primary), Some(timeline))) = published {
                self.slots.readiness.set_primary_timeline(timeline);
            }
        }
        if upstream_is_cloned(self, &cluster) {
            self.slots.readiness.forget();
        }
        if !self.copies_slots()
            && self
                .cluster
                .get()
                .is_none_or(|before| before.leader != cluster.leader)
        {
            // The awaited slots were those that the previous leader published.
            self.slots.copies.clear_pending();
        }
        duty::key_read(self, &cluster, now);
        self.poolers.heard = poolers::heard(self, &cluster, read_at);
        self.early.cluster_read(&cluster, read_at);
        if self
            .cluster
            .get()
            .is_some_and(|before| before.sync.revision() != cluster.sync.revision())
        {
            self.early.forget_resignation();
        }
        self.heartbeats_read(&cluster, now);
        self.suspend_if_vote_unknown(&cluster, now);
        if self.upstream_came_back(&cluster) {
            self.upstream.came_back();
        }
        self.cluster = Seen::At(cluster, read_at);
    }

    /// With a new state directory, it is unknown whether this voter has cast a fencing vote. It
    /// therefore suspends replication until the revision of the `sync` key changes. No votes are
    /// cast in a cluster with Patroni members, so there it follows the leader immediately; it may
    /// just have replaced Patroni on this node.
    fn suspend_if_vote_unknown(&mut self, cluster: &Cluster, now: Instant) {
        let me = SyncName::from(&self.me.name);
        if !core::mem::take(&mut self.early.record_is_missing) || has_older_agent(cluster) {
            return;
        }
        let leader = cluster.other_leader(&self.me.name);
        let key = cluster
            .sync
            .active()
            .filter(|key| key.standbys.contains(&me));
        if let (Some(leader), Some(key)) = (leader, key) {
            self.early.fencing_vote(key.mod_revision, &leader.name, now);
        }
    }

    fn lock_read(&mut self, cluster: &Cluster, now: Instant) {
        let me = &self.me.name;
        let before = self.cluster.get();
        // Only an early failover gives a member both keys at once. Its votes are the fence.
        let took_over = before.is_some_and(|it| it.other_leader(me).is_some())
            && cluster.is_led_by(me)
            && (cluster.sync.active()).is_some_and(|it| it.is_led_by(&me.into()));
        if took_over {
            self.leader_lease.fenced(FenceEvidence::FencingVotes, now);
        } else if before.is_some_and(|it| self.has_missed_term(it, cluster)) {
            self.leader_lease.term_missed(now);
        }
        self.leader_lease.cluster_read(cluster, me, now);
    }

    /// Whether another member was promoted and has lost the lock since `before`. That need not be
    /// the leader in `before`, so the end of that leader's term proves nothing.
    fn has_missed_term(&self, before: &Cluster, cluster: &Cluster) -> bool {
        let other_lease = cluster.other_leader(&self.me.name).and_then(|it| it.lease);
        // A standby leader only records the timelines of the remote cluster.
        if other_lease.is_some() || self.settings.standby_cluster.is_some() {
            return false;
        }
        let holds_lock = cluster.is_led_by(&self.me.name);
        // A read can show this node's reservation before the response does.
        let own = self.requests.writes.values().find_map(|it| match it.what {
            DcsWrite::ReserveTimeline { timeline, .. }
                if it.response.map_or(holds_lock, |(_, is_granted)| is_granted) =>
            {
                Some(timeline)
            }
            _ => None,
        });
        let known = before.latest_timeline().max(own);
        match holds_lock {
            true => cluster.timeline_reserved > known.max(cluster.restored_timeline()),
            false => cluster.latest_timeline() > known,
        }
    }

    fn check_rollback(&mut self, cluster: &Cluster, now: Instant) {
        let before = self.cluster.get().map(Arc::as_ref);
        self.dcs_rollback
            .cluster_read(before, cluster, &self.me.name, now);
        let is_standby_cluster = self.settings.standby_cluster.is_some();
        self.dcs_rollback
            .role_read(is_standby_cluster, cluster.running_primary().is_some());
        let Some(rollback) = self.dcs_rollback.current() else {
            return;
        };
        self.history.timeline_seen(Some(rollback.timeline));
        let Some(server) = self.serving() else {
            return;
        };
        let leader = cluster.leader_member();
        let keeps_lock = self.leads(now) && leader.is_some_and(|it| it.name == self.me.name);
        if keeps_lock && !server.in_recovery && self.settings.sync_mode() == SyncMode::Off {
            // Without a `sync` key, the primary's routine writes repair everything.
            self.dcs_rollback.repaired(now, Duration::ZERO);
        } else if let Some(leader) = leader.filter(|it| it.doc.role == Some(Role::Primary))
            && server.streaming
            && server.upstream == leader.doc.endpoint()
        {
            // An idle primary may have nothing to rewrite, but it has had time to do so.
            self.dcs_rollback.repaired(now, self.settings.ttl * 2);
        }
    }

    fn leader_read(&mut self, leader: &LeaderKey, now: Instant) {
        let before = self.leader_key();
        let is_new = before.is_none_or(|before| before.name != leader.name);
        if is_new && leader.name != self.me.name && self.lease.leader.is_none() {
            self.leadership.term_ended(now);
        }
        if leader.name != self.me.name {
            self.leadership.succeeded();
            self.lineage.forced_on = None;
        }
        self.failsafe.leader_read(leader);
    }

    fn records_read(&mut self, records: &MemberRecords) {
        let is_drained = !records.is_active(self.me.name.as_str());
        if is_drained != self.undrained_tags.is_some() {
            let configured = self.undrained_tags.as_ref().unwrap_or(&self.me.tags);
            self.take_tags(configured.clone(), is_drained);
        }
        for name in records.in_state(RecordedState::Removed) {
            self.peers.forget(name);
            for slot in [name.slot_name(), name.unique_slot_name()] {
                self.slots.wanted_at.remove(&slot);
            }
        }
    }

    pub(super) fn take_tags(&mut self, configured: Tags, is_drained: bool) {
        (self.me.tags, self.undrained_tags) = match is_drained {
            true => (configured.drained(), Some(configured)),
            false => (configured, None),
        };
    }

    fn members_read(&mut self, cluster: &Cluster, now: Instant) {
        for member in cluster.other_members(&self.me.name) {
            self.peers.member_read(member, now);
            self.sync.member_read(member, now);
            if !member.doc.tags.nostream {
                self.slots.wanted_at.insert(member.slot_name(), now);
            }
        }
    }

    /// Whether the member key of the upstream has just changed to `running`.
    fn upstream_came_back(&self, cluster: &Cluster) -> bool {
        let running = self.serving().filter(|running| running.in_recovery);
        let upstream = match self.operation.as_ref().map(|it| &it.operation) {
            // PostgreSQL tries to connect before a health check shows that it has started.
            Some(Operation::StartReplica { upstream: Some(it) }) => {
                Some((it.host.clone(), it.port))
            }
            _ => running.and_then(|running| running.upstream.clone()),
        };
        let Some(upstream) = &upstream else {
            return false;
        };
        let runs = |cluster: &Cluster| {
            let mut members = cluster.members.values().map(|member| &member.doc);
            members.any(|doc| doc.is_running() && doc.endpoint().as_ref() == Some(upstream))
        };
        runs(cluster) && self.cluster.get().is_some_and(|before| !runs(before))
    }

    /// The leader decides how long the slot of an absent member is retained. A new leader, or a
    /// restarted agent, starts from the published list.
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
        self.slots
            .wanted_at
            .retain(|slot, _| published.contains(slot) || present(slot));
        let own = self.me.slot_name();
        self.slots.wanted_at.extend(
            published
                .iter()
                .filter(|slot| **slot != own)
                .map(|slot| (slot.clone(), now)),
        );
    }

    pub(super) fn written(&mut self, write: &DcsWrite, now: Instant) {
        self.requests.write_completed(write, now, true);
        self.requests.note_outcome(write.key(), None, now);
        match write {
            DcsWrite::Member(_) => self.requests.has_written_member_key = true,
            DcsWrite::Sync(_) | DcsWrite::DropSync { .. } => {
                self.sync.in_doubt = None;
                if let Some(request) = self.requests.writes.get(write.key()) {
                    self.sync.resigned_at.take_if(|at| *at <= request.at);
                    self.dcs_rollback.repaired(request.at, Duration::ZERO);
                }
            }
            DcsWrite::SetFailover { .. } => self.cluster_operation.switchover_at = Some(now),
            DcsWrite::ReserveTimeline { timeline, seen } => {
                let took_over = self.leadership.took_over_on().is_some();
                self.lineage.reserved_after(*seen, took_over);
                if self.server.commits_wait() {
                    self.lineage.verify_skipped(true);
                }
                // A primary or a standby leader only records a timeline that is in use.
                let is_record = self.serving().is_some_and(|it| !it.in_recovery)
                    || self.settings.standby_cluster.is_some();
                self.leadership.reserve((!is_record).then_some(*timeline));
            }
            _ => {}
        }
    }

    /// A write of the `sync` key may have taken effect although it failed: its response was lost,
    /// and the key was changed again before it was read back. Until a reading shows the key's
    /// present revision, both values have to hold.
    pub(super) fn write_refused(&mut self, write: &DcsWrite, cause: &DcsError, now: Instant) {
        self.requests.write_completed(write, now, false);
        self.requests.note_outcome(write.key(), Some(cause), now);
        self.requests.history_write_failed |= matches!(write, DcsWrite::History(_));
        self.requests.history_was_refused |=
            matches!((write, cause), (DcsWrite::History(_), DcsError::Denied(_)));
        // The conflicting reservation may be for the same ID, so a read would not reveal it.
        if let (DcsWrite::ReserveTimeline { .. }, DcsError::Conflict) = (write, cause) {
            self.leader_lease.reservation_refused(now);
        }
        let compared = match write {
            DcsWrite::Sync(SyncWrite { seen, .. }) => Some(*seen),
            DcsWrite::DropSync { seen } => Some(Some(*seen)),
            _ => None,
        };
        if compared.is_some() && !matches!(cause, DcsError::Denied(_)) {
            self.sync.in_doubt = compared;
            self.sync.refused |= *cause == DcsError::Conflict;
        }
        if *cause == DcsError::LeaseExpired {
            self.lease.current = None;
        }
    }

    pub(super) fn take_settings(&mut self, settings: Settings, now: Instant) {
        let leader_lease = self.leader_key().and_then(|leader| leader.lease);
        if settings.ttl < self.settings.ttl {
            self.failsafe.ttl_lowered(self.settings.ttl, leader_lease);
        }
        self.history
            .settings_changed(&self.settings, &settings, now);
        if self.settings.standby_cluster != settings.standby_cluster {
            // The divergence was relative to an upstream that no longer applies.
            self.lineage.divergence_resolved();
        }
        self.settings = settings;
    }
}
