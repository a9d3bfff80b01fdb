//! S3 and S5: in a synchronous mode no acknowledged commit is lost, and every node that could win
//! an election under the `sync` key has all acknowledged commits at all times.
//!
//! The quorum guarantee begins when a primary writes the key, and also covers the commits
//! acknowledged before that. It is suspended when an operator disables the mode, converts the
//! cluster to a standby cluster or tampers with the key, until a primary writes the key again.

use crate::checkers::exemptions::Exemption;
use crate::world::World;
use pgherd_types::{SyncKey, SyncMode, SyncName, SyncSeen, Timeline};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct QuorumGuarantee {
    /// The guarantee is in effect.
    pub holds: bool,
    /// The last acknowledged commit that it covers, by timeline.
    covered: BTreeMap<Timeline, u64>,
    /// The `sync` key as a member last wrote it.
    pub key: SyncSeen,
    /// The `sync` key has been rolled back, and no member has written it since.
    pub key_is_restored: bool,
    /// The timelines whose covered WAL a promotion has lost, or may have lost to a restored disk.
    pub truncated: BTreeSet<Timeline>,
    /// The primary on which an operator has waived strict mode, until the key lists a standby again.
    pub waived_on: Option<usize>,
    /// S5 has to be checked again.
    changed: bool,
}

impl World {
    /// Records a commit that was acknowledged to the client.
    pub fn acknowledge(&mut self, n: usize, end: u64) {
        self.checks.acknowledged_at = self.now;
        let Some(timeline) = self.nodes[n].pg.data.as_ref().map(|data| data.timeline) else {
            return;
        };
        let counts = self.ledger.acknowledge(timeline, end);
        // The guarantee excludes a primary that an operator has left running without the leader
        // lock.
        let by_operator = self.split_brain_exemption(n).is_some();
        if by_operator && self.checks.guarantee.holds {
            self.note_exemption(Exemption::UnguaranteedCommit);
        }
        let guarantee = &mut self.checks.guarantee;
        if counts && guarantee.holds && !by_operator {
            let last = guarantee.covered.entry(timeline).or_default();
            *last = end.max(*last);
            guarantee.changed = true;
        }
        // Without a `sync` key, no election can prove that a timeline has no acknowledged commit.
        if counts && !by_operator && (guarantee.holds || guarantee.key == SyncSeen::Absent) {
            self.checks.protected_timelines.insert(timeline);
        }
        if self.checks.guarantee.holds && !by_operator {
            self.check_commit_is_in_two_sites(n, timeline, end);
        }
        if !counts && !by_operator {
            self.check_successor_has_commit(n, timeline, end);
        }
    }

    /// S3: an old primary that is still running acknowledges no commit that its successor lacks.
    fn check_successor_has_commit(&mut self, n: usize, timeline: Timeline, end: u64) {
        let guaranteed = self.checks.guarantee.holds && !self.operator_override();
        // After a restore of etcd, the leader may not be on the newest timeline.
        let leads = self.etcd.leader() == Some(n);
        if !guaranteed || leads || !self.setup.settings.early_failover {
            return;
        }
        let newest = self.nodes.iter().filter_map(|node| node.pg.data.as_ref());
        let newest = newest
            .filter(|data| self.is_in_force(data))
            .max_by_key(|data| data.timeline);
        if newest.is_some_and(|data| data.end_on(timeline) < end) {
            self.fail(format!(
                "S3: n{} acknowledged {end:#x} of timeline {timeline}, which the newest primary does not have",
                n + 1
            ));
        }
    }

    /// S14: a primary releases commits only up to a position that a standby has of its timeline.
    pub fn check_release(&mut self, n: usize, released: u64) {
        let data = |node: usize| self.nodes[node].pg.data.as_ref();
        let Some(timeline) = data(n).map(|primary| primary.timeline) else {
            return;
        };
        let mut standbys = (0..self.nodes.len())
            .filter(|node| *node != n)
            .filter_map(data);
        if !standbys.any(|standby| standby.end_on(timeline) >= released) {
            self.fail(format!(
                "S14: n{} releases commits up to {released:#x} of timeline {timeline}, which no standby has",
                n + 1
            ));
        }
    }

    /// Suspends the quorum guarantee after an operator action.
    pub fn suspend_guarantee(&mut self) {
        self.checks.guarantee.holds = false;
    }

    /// The system identifier has changed, and the `sync` key with it.
    pub fn restart_guarantee(&mut self) {
        let guarantee = &mut self.checks.guarantee;
        guarantee.covered = self.ledger.acknowledged.clone();
        (guarantee.key, guarantee.changed) = (self.etcd.cluster.sync.clone(), true);
    }

    /// Notes that a data directory was cloned, rewound or lost.
    pub fn data_changed(&mut self) {
        self.checks.guarantee.changed = true;
    }

    /// Notes that node `n` wrote or deleted the `sync` key.
    pub fn sync_key_written(&mut self, n: usize) {
        let after = self.etcd.cluster.sync.clone();
        let before = std::mem::replace(&mut self.checks.guarantee.key, after.clone());
        self.note_sync_key(before.active(), after.active());
        let primary = self.nodes[n].pg.writable && self.etcd.leader() == Some(n);
        let guarantee = &mut self.checks.guarantee;
        (guarantee.changed, guarantee.key_is_restored) = (true, false);
        let has_standby = |key: &SyncSeen| key.active().is_some_and(|it| !it.standbys.is_empty());
        if has_standby(&after) && !has_standby(&before) {
            guarantee.waived_on = None;
        }
        match after.active() {
            None => guarantee.holds = false,
            Some(_) if primary && self.sync.mode != SyncMode::Off && !self.remote.wanted => {
                guarantee.holds = true;
                guarantee.covered = self.ledger.acknowledged.clone();
            }
            Some(_) => {}
        }
    }

    fn note_sync_key(&mut self, before: Option<&SyncKey>, after: Option<&SyncKey>) {
        let store = self.setup.store.name();
        let Some(after) = after else {
            self.trace.count("happened:sync key removed");
            return self
                .trace
                .line(self.now, || format!("{store}  sync key: gone"));
        };
        self.trace.count("happened:sync key written");
        self.trace.line(self.now, || {
            let leader = after
                .leader
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default();
            let standbys: Vec<&str> = after.standbys.iter().map(SyncName::as_str).collect();
            format!(
                "{store}  sync key: {leader}, quorum {} of ({})",
                after.quorum,
                standbys.join(",")
            )
        });
        let had = |name: &&SyncName| before.is_some_and(|before| before.standbys.contains(name));
        if after.standbys.iter().any(|name| !had(&name)) {
            self.trace.count("happened:synchronous standby added");
        }
        if before.is_some_and(|before| !before.standbys.is_subset(&after.standbys)) {
            self.trace.count("happened:synchronous standby removed");
        }
    }

    /// Counts promotions under the quorum guarantee.
    pub fn note_promotion(&mut self) {
        match self.sync.mode {
            SyncMode::On if self.checks.guarantee.holds => {
                self.trace.count("happened:promotion in mode on")
            }
            SyncMode::Quorum if self.checks.guarantee.holds => {
                self.trace.count("happened:promotion in mode quorum")
            }
            SyncMode::Off | SyncMode::On | SyncMode::Quorum => {}
        }
    }

    pub(super) fn operator_override(&self) -> bool {
        let ttl = self.ttl_longest();
        let removed_recently = self
            .etcd
            .key_removed_at
            .is_some_and(|at| self.now < at + ttl);
        self.now < self.checks.loss_tolerated_until || removed_recently
    }

    fn uncovered(&self, n: usize) -> Option<(Timeline, u64, u64)> {
        let data = self.nodes[n].pg.data.as_ref()?;
        let lacks = |(timeline, end): (&Timeline, &u64)| {
            let here = data.end_on(*timeline);
            (here < *end).then_some((*timeline, here, *end))
        };
        self.checks.guarantee.covered.iter().find_map(lacks)
    }

    /// Node `n` has lost commits to a snapshot that is newer than its last published position.
    pub(super) fn has_hidden_restore(&self, n: usize) -> bool {
        self.nodes[n].lost_by_restore.is_some()
            && self.uncovered(n).is_some()
            && !self.lacks_published_wal(n)
    }

    /// A disk was restored, and nothing shows node `n` that it lacks commits. Only a former primary
    /// can tell that from a member with more WAL, because one synchronous standby may lag another.
    fn restore_is_undetectable(&self, n: usize) -> bool {
        let was_standby = |m: &usize| {
            let lost = self.nodes[*m].lost_by_restore.as_ref();
            lost.is_some_and(|it| it.standby_signal)
        };
        let mut hidden = (0..self.nodes.len()).filter(|m| self.has_hidden_restore(*m));
        !self.lacks_published_wal(n)
            && hidden.any(|m| was_standby(&m) || !self.reachable_member_is_ahead_of(n))
    }

    /// S3: a new primary has every commit that the guarantee covers.
    pub fn check_quorum_guarantee(&mut self, n: usize) {
        let restored = self
            .nodes
            .iter()
            .filter_map(|it| it.lost_by_restore.as_ref());
        let truncated = restored.map(|it| it.timeline);
        let truncated = Vec::from_iter(truncated.chain(self.uncovered(n).map(|it| it.0)));
        self.checks.guarantee.truncated.extend(truncated);
        if !self.checks.guarantee.holds {
            if self.uncovered(n).is_some() {
                self.note_exemption(Exemption::GuaranteeSuspended);
            }
            return;
        }
        if let Some((timeline, here, end)) = self.uncovered(n) {
            if self.evidence(n).durable.paused && self.etcd.leader().is_some_and(|it| it != n) {
                // An operator has started a former primary. The leader still has the commits.
                return self.note_exemption(Exemption::MaintenanceMode);
            }
            if self.operator_override() {
                self.note_exemption(Exemption::AcceptedDataLoss);
                self.trace
                    .count("happened:synchronous commits lost by an operator");
            } else if self.restore_is_undetectable(n) {
                self.note_exemption(Exemption::UndetectableDiskRestore);
            } else {
                return self.fail(format!(
                    "S3: n{} became primary with {here:#x} of timeline {timeline}, but {end:#x} was acknowledged in a synchronous mode",
                    n + 1
                ));
            }
        }
        if let Some(data) = &self.nodes[n].pg.data {
            self.checks
                .guarantee
                .covered
                .iter_mut()
                .for_each(|(timeline, end)| *end = data.end_on(*timeline).min(*end));
        }
    }

    /// S5: a node with at least as much WAL as a quorum of voters has every commit that the
    /// guarantee covers, regardless of which other members are reachable.
    pub fn check_winner_has_all_commits(&mut self) {
        for n in 0..self.nodes.len() {
            let streams = self.nodes[n].pg.receiver.is_some();
            let has_caught_up = || self.uncovered(n).is_none() && !self.lacks_published_wal(n);
            if self.nodes[n].lost_by_restore.is_some() && streams && has_caught_up() {
                self.nodes[n].lost_by_restore = None;
            }
        }
        let guarantee = &mut self.checks.guarantee;
        if !std::mem::take(&mut guarantee.changed) || !guarantee.holds || self.operator_override() {
            return;
        }
        if self.checks.guarantee.key_is_restored {
            return self.note_exemption(Exemption::RestoredSyncKey);
        }
        if (0..self.nodes.len()).any(|n| self.has_hidden_restore(n)) {
            self.note_exemption(Exemption::RestoredVoter);
        }
        let Some(key) = self.etcd.cluster.sync.active() else {
            return;
        };
        let member = |n: usize| key.has_member(&SyncName::from(&self.nodes[n].me.name));
        let is_leader = |n: usize| key.is_led_by(&SyncName::from(&self.nodes[n].me.name));
        // The key cannot vouch for a restored disk, or for a leader that its vote has elected. S3
        // and S9 check what these members do.
        let is_affected = |n: usize| {
            self.nodes[n].lost_by_restore.is_some()
                || (is_leader(n) && self.restore_is_undetectable(n) && self.uncovered(n).is_some())
        };
        let held = |n: usize| self.held(n).filter(|_| !is_affected(n));
        let ours = |timeline| timeline == Timeline(1) || self.checks.made.contains_key(&timeline);
        for n in 0..self.nodes.len() {
            // Positions on a timeline of the remote cluster are not comparable with those of this
            // cluster.
            let candidate = held(n).is_some_and(|(timeline, _)| ours(timeline));
            if !candidate || (self.sync.mode == SyncMode::On && !member(n)) {
                continue;
            }
            let level =
                |m: &usize| *m != n && member(*m) && held(*m).is_some() && held(*m) <= held(n);
            let votes = (0..self.nodes.len()).filter(level).count() as i64 - i64::from(!member(n));
            if votes < i64::from(key.quorum) && !is_leader(n) {
                continue;
            }
            if let Some((timeline, here, end)) = self.uncovered(n) {
                return self.fail(format!(
                    "S5: n{} could win under the sync key {key:?} with {here:#x} of timeline {timeline}, but {end:#x} was acknowledged",
                    n + 1
                ));
            }
        }
    }
}
