//! S1, S2, S4 and S6: split-brain, promotion without the leader lock, timelines, and protection of
//! data directories.

use crate::checkers::exemptions::Exemption;
use crate::postgres::Data;
use crate::remote::REMOTE;
use crate::sync_rep::Sender;
use crate::world::World;
use pgherd_types::{HistoryRow, Initialize, Operation, SyncName, Timeline};
use std::time::Duration;

/// After maintenance mode, a primary has this long to acquire the leader lock before it must stop.
const REACQUIRE_MS: u64 = 2_000;

/// The margin between the fence deadline and the expiry, as `docs/concepts/fencing.md` states it.
fn fence_margin_ms(ttl_ms: u64) -> u64 {
    (ttl_ms / 10).max(1_000)
}

impl World {
    /// Runs the checkers. Called after every event.
    pub fn check(&mut self) {
        self.check_one_writable();
        self.check_one_address();
        self.check_timelines_grow();
        self.check_winner_has_all_commits();
        self.note_lone_primary();
        self.check_serving();
        self.check_leader_exists();
        self.check_commits_continue();
        self.check_poolers();
        self.check_operation();
        self.check_cost();
        self.check_planned_pause();
        self.check_slow_standby();
        self.check_write_pause();
        self.check_deadlines();
    }

    /// S1: at most one server can acknowledge a commit.
    fn check_one_writable(&mut self) {
        self.check_at_most_one("can both acknowledge commits", |world, n| {
            world.nodes[n].pg.writable
        });
    }

    /// S1: at most one node has the leader's virtual IP address.
    fn check_one_address(&mut self) {
        self.check_at_most_one(
            "both have the virtual IP address of the leader",
            |world, n| world.nodes[n].has_address(world.local(n)),
        );
    }

    fn check_at_most_one(
        &mut self,
        violation: &str,
        acts_as_primary: impl Fn(&Self, usize) -> bool,
    ) {
        let primaries = (0..self.nodes.len())
            .filter(|n| acts_as_primary(self, *n) && !self.commits_are_blocked(*n));
        if primaries.clone().count() < 2 {
            return;
        }
        let mut first = None;
        for n in primaries.collect::<Vec<_>>() {
            if let Some(exemption) = self.split_brain_exemption(n) {
                self.note_exemption(exemption);
            } else if let Some(other) = first.replace(n) {
                return self.fail(format!("S1: n{} and n{} {violation}", other + 1, n + 1));
            }
        }
    }

    /// Why node `n` may be a primary beside another one.
    pub(super) fn split_brain_exemption(&self, n: usize) -> Option<Exemption> {
        // In maintenance mode an operator can start a primary without the leader lock. On Consul
        // and Kubernetes, an expired lock still names its holder.
        let holds_lock = self.etcd.leader() == Some(n) && !self.lock_is_free();
        if self.evidence(n).durable.paused && !holds_lock && self.was_started_manually(n) {
            return Some(Exemption::MaintenanceMode);
        }
        if self.is_unseen_standby_leader(n) {
            return Some(Exemption::UnseenStandbyLeader);
        }
        let (until, cause) = self.nodes[n].exempt_until?;
        (self.now < until).then_some(cause)
    }

    fn was_started_manually(&self, n: usize) -> bool {
        self.nodes[n].manual_pid == Some(self.nodes[n].pg.pid)
    }

    /// The lease of the standby leader `n` was revoked, and its successor has not seen that term.
    fn is_unseen_standby_leader(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        let has_seen = |m| self.evidence(m).last_other_leader.as_ref() == Some(&node.me.name);
        self.config.standby_cluster
            && !node.pg.may_be_writable()
            && self.now < node.revoked_lease_until
            && self.etcd.leader().is_some_and(|m| m != n && !has_seen(m))
    }

    /// When maintenance mode ends, a primary without a valid leader lock needs time to acquire the
    /// lock or to stop.
    pub(super) fn exempt_after_maintenance(&mut self, n: usize) {
        let holds_lock = self.evidence(n).durable.leader_grant.is_some_and(|grant| {
            let lasts = Duration::from_millis(grant.ttl_ms - fence_margin_ms(grant.ttl_ms));
            self.etcd.leader_on(grant.lease) && self.local(n) < grant.sent_at + lasts
        });
        if !holds_lock && self.was_started_manually(n) {
            let until = self.now + REACQUIRE_MS + fence_margin_ms(self.ttl_longest());
            self.nodes[n].exempt(until, Exemption::MaintenanceMode);
        }
    }

    /// After an early failover the old primary may keep running, and keep its address, for some
    /// time. That is harmless while it cannot acknowledge synchronous commits, because the new
    /// primary announces the address repeatedly.
    pub fn commits_are_blocked(&self, n: usize) -> bool {
        let acknowledges = || self.nodes[n].pg.writable && self.could_acknowledge(n);
        self.etcd.replaced_early.contains(&n) && !acknowledges()
    }

    /// Do enough standbys stream from node `n` to acknowledge a new commit?
    fn could_acknowledge(&self, n: usize) -> bool {
        let sync = &self.nodes[n].pg.sync;
        let names = self.names();
        let is_connected = |sender: &&Sender| {
            let receiver = self.nodes[sender.standby].pg.receiver;
            receiver.is_some_and(|receiver| receiver.connection == sender.pid)
                && sender.names.admits(&SyncName::from(&names[sender.standby]))
        };
        let connected = sync.senders.iter().filter(is_connected).count();
        let least = sync
            .senders
            .iter()
            .filter(is_connected)
            .map(|it| it.names.number);
        sync.in_force.is_none() || least.min().is_some_and(|least| connected >= least as usize)
    }

    /// S4: the timeline of a data directory never decreases.
    fn check_timelines_grow(&mut self) {
        for n in 0..self.nodes.len() {
            let now = self.nodes[n]
                .pg
                .data
                .as_ref()
                .map(|d| (d.system.0, d.timeline));
            let before = std::mem::replace(&mut self.checks.timelines[n], now);
            // The remote cluster numbers its timelines independently, so a node that followed it
            // may return to a lower ID.
            let ours =
                |timeline| timeline == Timeline(1) || self.checks.made.contains_key(&timeline);
            if let (Some((system, before)), Some((same, now))) = (before, now)
                && system == same
                && now < before
                && ours(before)
            {
                self.fail(format!(
                    "S4: the data directory of n{} went back from timeline {before} to {now}",
                    n + 1
                ));
            }
        }
    }

    /// S2: a promotion or a start as primary begins only while the leader key is attached to the
    /// node's lease.
    pub fn check_promotion_has_lock(&mut self, n: usize, operation: &Operation) {
        let moving = self.nodes[n]
            .agent
            .as_ref()
            .and_then(|agent| agent.moving)
            .map(|(lease, _)| lease);
        let held = self
            .lease_of(n)
            .into_iter()
            .chain(moving)
            .any(|lease| self.etcd.leader_on(lease));
        if held {
            return;
        }
        let ttl = self.ttl_longest();
        let removed_recently = self
            .etcd
            .key_removed_at
            .is_some_and(|at| self.now < at + ttl);
        let data = self.nodes[n].pg.data.as_ref();
        let names = data.and_then(|data| data.names.as_ref());
        if removed_recently {
            self.note_exemption(Exemption::LeaderKeyRemoved);
        } else if Some(self.local(n)) < self.evidence(n).failsafe_until {
            self.note_exemption(Exemption::FailsafePrimary);
        } else if self.now < self.nodes[n].revoked_lease_until {
            // No agent can know that etcd has just revoked its lease. S1 and S3 still apply.
            self.note_exemption(Exemption::LeaseJustRevoked);
        } else if names.is_some_and(|it| !it.is_none()) && self.etcd.replaced_early.contains(&n) {
            // The takeover can overtake a proof of the lock. No standby acknowledges these commits.
            self.note_exemption(Exemption::LateCommand);
        } else {
            self.fail(format!(
                "S2: n{} begins {} without holding the leader lock",
                n + 1,
                operation.name()
            ));
        }
    }

    /// S4: a new timeline has a higher ID than its parent, and no ID is used twice.
    pub fn timeline_created(&mut self, n: usize, from: Timeline, timeline: Timeline) {
        if timeline <= from {
            self.fail(format!(
                "S4: n{} went from timeline {from} to {timeline}",
                n + 1
            ));
        }
        let previous = Timeline(timeline.0.saturating_sub(1));
        if from < previous && self.checks.guarantee.holds && !self.operator_override() {
            self.checks.skipped_timelines.insert(previous);
        }
        if let Some((other, _)) = self.checks.made.insert(timeline, (n, from)) {
            self.fail(format!(
                "S4: timeline {timeline} was created by n{} and again by n{}",
                other + 1,
                n + 1
            ));
        }
    }

    /// Checks a server that has left recovery. S6: its system identifier is the registered one.
    pub fn became_writable(&mut self, n: usize) {
        let Some(data) = &self.nodes[n].pg.data else {
            return;
        };
        let registered = match self.etcd.cluster.initialize {
            Some(Initialize::Done(system)) => system == data.system,
            _ => false,
        };
        if !registered {
            self.fail(format!(
                "S6: n{} is writable with a system identifier that is not registered",
                n + 1
            ));
        }
        if self.was_replaced_early(n) {
            return self
                .trace
                .count("happened:former leader became a primary with blocked commits");
        }
        self.check_quorum_guarantee(n);
        self.check_rollback_loses_nothing(n);
        self.check_nothing_confirmed_is_lost(n);
        self.nodes[n].lost_by_restore = None;
    }

    /// Was node `n` replaced in an early failover, so that its commits wait for standbys that will
    /// not reconnect?
    fn was_replaced_early(&self, n: usize) -> bool {
        let waits = !self.nodes[n].pg.sync.in_force.is_none();
        // A restore of etcd can return the leader lock to it.
        let is_replaced = self.etcd.replaced_early.contains(&n) && self.etcd.leader() != Some(n);
        is_replaced && waits && !self.could_acknowledge(n)
    }

    /// S4: the `history` key matches the actual timeline history.
    pub fn history_written(&mut self, n: usize, rows: &[HistoryRow]) {
        // The write may have been sent before the disk was restored.
        if self.nodes[n].lost_by_restore.is_some() {
            return;
        }
        let Some(data) = &self.nodes[n].pg.data else {
            return;
        };
        let agrees = rows.iter().all(|row| {
            data.history
                .iter()
                .any(|real| real.timeline == row.timeline && real.switch_lsn == row.switch_lsn)
        });
        if !agrees {
            self.fail(format!(
                "S4: n{} wrote a history that does not match its data directory: {rows:?}",
                n + 1
            ));
        }
    }

    /// S6: the data directory of the leader or of a running server is never reinitialized.
    pub fn check_replacement(&mut self, n: usize) {
        if self.nodes[n].pg.alive() || self.etcd.leader() == Some(n) {
            self.fail(format!(
                "S6: n{} reinitializes a running server or the leader",
                n + 1
            ));
        }
    }

    /// S6: a data directory is rewound only if it has diverged and its server is stopped.
    pub fn check_rewind(&mut self, n: usize, source: usize, theirs: &Data) {
        let here = &self.nodes[n].pg;
        // With a remote primary the divergence check is left to pg_rewind, which changes nothing if
        // there is no divergence.
        let diverged = source == REMOTE
            || here
                .data
                .as_ref()
                .is_some_and(|ours| !ours.is_within(theirs));
        if here.alive() || !diverged {
            self.fail(format!(
                "S6: n{} rewinds a data directory that is in use or has not diverged",
                n + 1
            ));
        }
        if source != REMOTE {
            self.check_no_timeline_is_discarded(n, theirs);
        }
        let timeline = self.held(n).map(|(timeline, _)| timeline);
        let after_early_failover =
            timeline.is_some_and(|it| self.checks.early_failovers.contains(&it));
        let abandoned = &self.etcd.cluster.status.abandoned_timelines;
        let is_disposable = (self.nodes[n].pg.data.as_ref()).is_some_and(|ours| {
            !ours.timeline_is_known_to(theirs) && !self.has_commit_beyond(ours, theirs)
        });
        match self.setup.settings.rewind.use_pg_rewind {
            Some(true) => {}
            None if is_disposable => {}
            // The check above has verified that it has no acknowledged commit.
            None if timeline.is_some_and(|it| abandoned.contains(&it)) => {}
            None if after_early_failover => self.trace.count("happened:rewind by default"),
            None | Some(false) => self.fail(format!(
                "S6: n{} rewinds although use_pg_rewind does not allow it",
                n + 1
            )),
        }
    }

    /// S6: a timeline of this cluster that is not in the leader's history is never rewound or
    /// replaced automatically, unless the leader lacks none of its commit records, or it is declared
    /// abandoned and has no acknowledged commit.
    pub fn check_no_timeline_is_discarded(&mut self, n: usize, leader: &Data) {
        if let Some(ours) = &self.nodes[n].pg.data
            && self.is_in_force(ours)
            && self.checks.made.contains_key(&ours.timeline)
            && !ours.timeline_is_known_to(leader)
        {
            let abandoned = &self.etcd.cluster.status.abandoned_timelines;
            if abandoned.contains(&ours.timeline)
                && !self.checks.protected_timelines.contains(&ours.timeline)
            {
                self.note_exemption(Exemption::AbandonedTimeline);
                return self.trace.count("happened:abandoned timeline discarded");
            }
            if !self.has_commit_beyond(ours, leader) {
                return self
                    .trace
                    .count("happened:timeline without commits discarded");
            }
            self.fail(format!(
                "S6: n{} discards timeline {}, which is not in the leader's history",
                n + 1,
                ours.timeline
            ));
        }
    }

    /// S6: a data directory that is not empty, or is in use, is never overwritten.
    pub fn check_directory_is_empty(&mut self, n: usize) {
        let pg = &self.nodes[n].pg;
        if pg.data.is_some() || pg.alive() {
            self.fail(format!(
                "S6: n{} overwrites a data directory that is not empty",
                n + 1
            ));
        }
    }
}
