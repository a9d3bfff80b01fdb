//! L1 to L3: recovery after all faults have been healed.

use crate::checkers::exemptions::Exemption;
use crate::faults::Fault;
use crate::world::World;
use pgherd_types::{CrossSite, Initialize, SyncKey, SyncMode, SyncName, SyncSeen, Timeline};

/// Allowance beyond `ttl + 2 x loop_wait`: etcd revokes a lease up to 0.5 s late, crash recovery
/// takes up to 2.5 s, and promotion up to 1.5 s.
const WORK_MS: u64 = 5_000;
/// The longest that a commit may have been waiting at the end of a run.
const COMMITS_WAIT_MS: u64 = 5_000;

impl World {
    pub fn serving(&self) -> Option<usize> {
        let leader = self.etcd.leader()?;
        let pg = &self.nodes[leader].pg;
        (pg.writable && pg.admits_sessions()).then_some(leader)
    }

    /// The time allowed between healing all faults and having an available primary.
    pub fn serve_within(&self) -> u64 {
        let s = &self.setup.settings;
        self.ttl_longest() + self.ms(2 * s.loop_wait + s.primary_race_backoff) + WORK_MS
    }

    /// Runs after every event. A member that has started again cannot always report that at once.
    pub(super) fn note_lone_primary(&mut self) {
        let Some(leader) = self.nodes.iter().position(|it| it.pg.writable) else {
            return;
        };
        let timeline = self.nodes[leader].pg.data.as_ref().map(|it| it.timeline);
        self.checks
            .primaries
            .extend(timeline.map(|it| (leader, it)));
        let is_stopped = |n: usize| self.nodes[n].was_shut_down;
        let mut others = (0..self.nodes.len()).filter(|n| *n != leader);
        let is_asynchronous = self.evidence(leader).sync_mode == SyncMode::Off;
        if is_asynchronous && others.all(|n| is_stopped(n) && self.nodes[n].pg.receiver.is_none()) {
            self.checks.timelines_run_alone.extend(timeline);
        }
    }

    /// L1: after the faults are healed, a primary becomes available in time and stays available.
    pub fn check_serving(&mut self) {
        if self.now < self.setup.heal_at {
            return;
        }
        let serving = self.serving();
        let due = self.setup.heal_at.max(self.planned_outage_ends_at()) + self.serve_within();
        match (serving, self.checks.serving_since) {
            (Some(_), None) => {
                self.checks.serving_since = Some(self.now);
                self.checks.healed_after = Some(self.now - self.setup.heal_at);
            }
            (None, Some(_)) => self.checks.serving_since = None,
            _ => {}
        }
        if serving.is_none() && self.now > due {
            if self.setup.cost_limit.is_none() && self.needs_manual_failover() {
                self.incomparable = true;
                self.note_exemption(Exemption::ManualFailoverNeeded);
                return self.trace.count("happened:no member is eligible");
            }
            let what = if self.checks.healed_after.is_some() {
                "the primary is unavailable again"
            } else {
                "no primary is available"
            };
            self.fail(format!(
                "L1: {what} {} s after all faults were healed",
                (self.now - self.setup.heal_at) / 1000
            ));
        }
    }

    /// Can the run end early? That requires every node to have been healthy for long enough that an
    /// abandoned lease would have expired.
    pub fn settled(&mut self) -> bool {
        if self.now < self.setup.heal_at {
            return false;
        }
        let needed = self.ttl_longest() + self.ms(self.setup.settings.loop_wait) + 3000;
        if !self.is_healthy() {
            self.checks.settled_since = None;
            return false;
        }
        self.now >= *self.checks.settled_since.get_or_insert(self.now) + needed
    }

    /// Would the run pass if it ended now?
    pub fn is_healthy(&self) -> bool {
        self.serving().is_some_and(|leader| {
            (0..self.nodes.len()).all(|n| self.recovery_problem(n, leader).is_none())
                && self.commits_wait_for() <= COMMITS_WAIT_MS
                && self.sync_mismatch(leader).is_none()
        })
    }

    /// L2: at the end every standby replicates from the leader, unless it has diverged beyond
    /// repair.
    pub fn check_final_state(&mut self) {
        let Some(leader) = self.serving() else {
            return self.fail("L1: no primary is available at the end".to_owned());
        };
        let waited = self.commits_wait_for();
        if waited > COMMITS_WAIT_MS {
            return self.fail(format!(
                "L1: a commit has waited for {waited} ms at the end"
            ));
        }
        for n in 0..self.nodes.len() {
            let is_comparable = self.held(n).is_some();
            if is_comparable && self.has_diverged(n, leader) && self.stays_diverged(n) {
                self.trace.count("happened:diverged permanently");
            }
            if is_comparable && self.has_unknown_timeline(n, leader) {
                self.trace.count("happened:unknown timeline kept");
            }
            if !self.is_in_place(n, leader)
                && let Some(exemption) = self.recovery_exemption(n, leader)
            {
                self.note_exemption(exemption);
            }
            if let Some(what) = self.recovery_problem(n, leader) {
                return self.fail(format!(
                    "L2: n{} has not recovered at the end: {what}",
                    n + 1
                ));
            }
        }
        if let Some(what) = self.sync_mismatch(leader) {
            self.fail(format!("L3: {what}"));
        }
        self.check_operation_outcome();
    }

    /// The age of the oldest waiting commit, or 0 if no standby could ever acknowledge it.
    fn commits_wait_for(&self) -> u64 {
        let Some(leader) = self.serving() else {
            return 0;
        };
        if self.sync.strict && self.sync_candidates(leader).count() == 0 {
            return 0;
        }
        self.nodes[leader]
            .pg
            .sync
            .waiting
            .iter()
            .map(|it| self.now - it.since)
            .max()
            .unwrap_or(0)
    }

    /// Without `synchronous_mode_strict`, commits complete no matter which standbys are down.
    pub fn check_commits_continue(&mut self) {
        let strict = self.sync.strict && self.sync.mode != SyncMode::Off;
        let since_heal = self.now.saturating_sub(self.setup.heal_at);
        // The last standby may be unresponsive for `early_failover_timeout`, even beyond `ttl`.
        let patience = self.ms(self.setup.settings.early_failover_timeout);
        let limit = self.serve_within() + patience.saturating_sub(self.ttl_longest());
        if strict || since_heal < limit {
            return;
        }
        let waited = self.commits_wait_for();
        if waited > limit {
            self.fail(format!("L1: a commit has waited for {waited} ms"));
        }
    }

    /// Standbys that stream from the leader and whose tags and sites allow them to be synchronous.
    fn sync_candidates(&self, leader: usize) -> impl Iterator<Item = usize> {
        let may = move |n: &usize| {
            let in_place = self.nodes[*n]
                .pg
                .receiver
                .is_some_and(|receiver| receiver.upstream == leader);
            let is_allowed = self
                .sync
                .cross_site
                .allows(self.site(leader), self.site(*n));
            *n != leader && in_place && is_allowed && self.nodes[*n].me.tags.sync_rank() > 0
        };
        (0..self.nodes.len()).filter(may)
    }

    /// L3: at the end the `sync` key and `synchronous_standby_names` match the configuration.
    fn sync_mismatch(&self, leader: usize) -> Option<String> {
        let (sync, key) = (&self.sync, &self.etcd.cluster.sync);
        let names = &self.nodes[leader].pg.sync.shown;
        if sync.mode == SyncMode::Off {
            let clean = *key == SyncSeen::Absent && names.is_none();
            return (!clean).then(|| {
                format!("synchronous mode is off, but found {key:?} and standby names ({names})")
            });
        }
        let there = self.sync_candidates(leader).count();
        let wanted = sync.wanted().min(there);
        let is_preferred = |n: &usize| sync.cross_site.prefers(self.site(leader), self.site(*n));
        let is_listed = |n: &usize| {
            let name = SyncName::from(&self.nodes[*n].me.name);
            key.active().is_some_and(|it| it.standbys.contains(&name))
        };
        let preferred = || self.sync_candidates(leader).filter(is_preferred);
        let is_placed = preferred().filter(is_listed).count() >= preferred().count().min(wanted);
        if !is_placed && sync.cross_site != CrossSite::Any {
            return Some(format!("{key:?} does not follow {:?}", sync.cross_site));
        }
        let (standbys, quorum) = match sync.mode {
            SyncMode::On | SyncMode::Off => (wanted, 0),
            SyncMode::Quorum if sync.cross_site == CrossSite::Balanced => (wanted, 0),
            SyncMode::Quorum => {
                // Members that cannot be promoted only fill up to `synchronous_node_count`.
                // So do those with an unfit host, if the leader and a standby have a better one.
                let is_fit = |n: usize| !self.setup.unfit_hosts.contains(&n);
                let is_better = |n: usize| {
                    let node = &self.nodes[n];
                    is_fit(n)
                        && !self.is_ineligible(n)
                        && node.pg.receiver.is_some()
                        && node.me.tags.sync_rank() > 0
                };
                let has_better = is_fit(leader) && (0..self.nodes.len()).any(is_better);
                let eligible =
                    preferred().filter(|n| !self.is_ineligible(*n) && (is_fit(*n) || !has_better));
                let spares = sync.spare_count.map(|count| count as usize);
                let limit = spares.map_or(usize::MAX, |spares| wanted + spares);
                let voters = eligible.count().min(limit).max(wanted);
                (voters, voters - wanted)
            }
        };
        let ours = |key: &&SyncKey| key.leader.as_ref() == Some(&self.nodes[leader].me.name);
        let found = key
            .active()
            .filter(ours)
            .map(|key| (key.standbys.len(), key.quorum as usize));
        // With `maximum_lag_on_syncnode` the set of standbys fluctuates. In strict mode the key
        // retains the standbys that have the last commits.
        let lenient = sync.maximum_lag.is_some() || (sync.strict && there == 0);
        let right = found == Some((standbys, quorum)) || (found.is_some() && lenient);
        (!right).then(|| {
            format!("expected standby count {standbys} and quorum {quorum}, but found {key:?} and standby names ({names})")
        })
    }

    /// No setting allows the repair of the diverged data directory of node `n`, or
    /// `max_timelines_history` has removed the row that shows whether the leader continued its
    /// timeline.
    fn stays_diverged(&self, n: usize) -> bool {
        let (policy, cluster) = (self.setup.settings.rewind, &self.etcd.cluster);
        let Some((timeline, _)) = self.held(n) else {
            return false;
        };
        let oldest_row = cluster.history.as_ref().and_then(|rows| rows.first());
        let by_default = cluster.status.early_failovers.contains(&timeline)
            || cluster.status.abandoned_timelines.contains(&timeline);
        let is_repaired =
            policy.use_pg_rewind.unwrap_or(by_default) || policy.replace_on_divergence;
        !is_repaired || oldest_row.is_some_and(|row| timeline < row.timeline)
    }

    /// Node `n` was the primary of a timeline that has lost WAL without a manual failover, and
    /// that WAL was covered, or was written after an operator had stopped every standby.
    fn has_unaccepted_loss(&self, n: usize) -> bool {
        self.nodes[n].pg.data.as_ref().is_some_and(|it| {
            self.checks.primaries.contains(&(n, it.timeline))
                && (self.checks.guarantee.truncated.contains(&it.timeline)
                    || self.checks.timelines_run_alone.contains(&it.timeline))
                && !(self.etcd.cluster.status.accepted_losses).contains(&it.timeline)
        })
    }

    /// The timeline of node `n` is not in the leader's history, and may have acknowledged commits.
    /// Only an operator may discard it.
    fn has_unknown_timeline(&self, n: usize, leader: usize) -> bool {
        let data = |n: usize| self.nodes[n].pg.data.as_ref();
        matches!((data(n), data(leader)), (Some(here), Some(there)) if !here.timeline_is_known_to(there) && !self.is_provably_abandoned(here.timeline, there.timeline))
    }

    /// A leader has declared the timeline abandoned, or the current one must have done so: it
    /// skipped the timeline, and no fault can have interfered with its election or its memory.
    fn is_provably_abandoned(&self, timeline: Timeline, leaders: Timeline) -> bool {
        const INTERFERING: [Fault; 11] = [
            Fault::StoreRecovered,
            Fault::AgentDeath,
            Fault::AgentRestart,
            Fault::EtcdRestored,
            Fault::DcsRolledBack,
            Fault::Failover,
            Fault::Pause,
            Fault::StandbyCluster,
            Fault::SyncKeyGarbage,
            Fault::SyncKeyRemoved,
            Fault::SyncSettings,
        ];
        let mut faults = self.setup.faults.iter();
        let must_be_declared = self.checks.skipped_timelines.contains(&timeline)
            && timeline.next() == leaders
            && !faults.any(|planned| INTERFERING.contains(&planned.fault));
        let declared = &self.etcd.cluster.status.abandoned_timelines;
        must_be_declared || declared.contains(&timeline)
    }

    /// Does node `n` receive the leader's WAL in the way that its tags specify?
    fn replicates(&self, n: usize, leader: usize) -> bool {
        let node = &self.nodes[n];
        let is_managed = node
            .pg
            .data
            .as_ref()
            .is_some_and(|it| !it.has_manual_conninfo);
        if !node.pg.admits_sessions() || !is_managed {
            return false;
        }
        let Some(receiver) = node.pg.receiver else {
            return node.me.tags.nostream && !self.has_diverged(n, leader);
        };
        // `replicatefrom` is drawn without cycles, so the recursion ends.
        let source = self
            .nodes
            .get(receiver.upstream)
            .map(|it| it.me.name.as_str());
        let cascades = source.is_some() && source == node.me.tags.replicatefrom.as_deref();
        receiver.upstream == leader || (cascades && self.replicates(receiver.upstream, leader))
    }

    fn has_diverged(&self, n: usize, leader: usize) -> bool {
        let data = |n: usize| self.nodes[n].pg.data.as_ref();
        matches!((data(n), data(leader)), (Some(here), Some(there)) if !here.is_within(there))
    }

    fn is_in_place(&self, n: usize, leader: usize) -> bool {
        n == leader || self.kept_behind() == Some(n) || self.replicates(n, leader)
    }

    /// A bootstrap that was not registered in time leaves a data directory that belongs to no
    /// cluster. The agent reports it and does not remove it.
    fn has_foreign_data(&self, n: usize) -> bool {
        let (node, evidence) = (&self.nodes[n], self.evidence(n));
        let (Some(agent), Some(data), Some(cluster)) =
            (&node.agent, &node.pg.data, &evidence.cluster)
        else {
            return false;
        };
        let is_foreign =
            matches!(cluster.initialize, Some(Initialize::Done(it)) if it != data.system);
        // A major upgrade also changes the system identifier, but every member must follow it.
        is_foreign
            && cluster.upgrade().is_none()
            && evidence.postgres.is_some()
            && agent.op.is_none()
    }

    /// Why node `n` need not replicate from the leader.
    fn recovery_exemption(&self, n: usize, leader: usize) -> Option<Exemption> {
        let is_read_only = !self.nodes[n].pg.may_be_writable();
        if self.setup.cost_limit.is_some() {
            None
        } else if is_read_only && self.has_foreign_data(n) {
            Some(Exemption::ForeignData)
        } else if is_read_only && self.has_unknown_timeline(n, leader) {
            Some(Exemption::UnknownTimeline)
        } else if self.has_diverged(n, leader) && self.stays_diverged(n) {
            Some(Exemption::PermanentDivergence)
        } else if self.has_diverged(n, leader) && self.has_unaccepted_loss(n) {
            Some(Exemption::UnacceptedLoss)
        } else {
            None
        }
    }

    fn recovery_problem(&self, n: usize, leader: usize) -> Option<String> {
        let node = &self.nodes[n];
        let cause = || self.describe_decision(n);
        if !self.etcd.cluster.members.contains_key(&node.me.name) {
            return Some(format!("it has no member key ({})", cause()));
        }
        if let Some(what) = self.operation_problem(n) {
            return Some(format!("O1: {what} ({})", cause()));
        }
        if self.is_in_place(n, leader) || self.recovery_exemption(n, leader).is_some() {
            return None;
        }
        Some(format!("it does not stream from the leader ({})", cause()))
    }
}
