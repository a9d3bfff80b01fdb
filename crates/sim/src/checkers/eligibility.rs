//! Which members may become the primary, judged from the true state of the cluster. The liveness
//! checkers require a leader only if a member is eligible.

use crate::network::End;
use crate::node::PeerAccess;
use crate::postgres::{Data, Proc};
use crate::world::World;
use pgherd_types::{SyncName, Timeline};
use std::time::Duration;

impl World {
    pub fn is_ineligible(&self, n: usize) -> bool {
        !self.nodes[n].me.tags.allows_promotion() || self.is_temporarily_ineligible(n)
    }

    /// Node `n` has an unusable watchdog, or backs off after a failed promotion. L1 limits the
    /// backoff.
    pub fn is_temporarily_ineligible(&self, n: usize) -> bool {
        self.nodes[n].watchdog_unusable_until > self.now || self.backs_off(n)
    }

    pub(super) fn is_missing_from_failsafe_key(&self, n: usize) -> bool {
        let key = self.etcd.cluster.failsafe.as_ref();
        self.setup.settings.failsafe_mode
            && key.is_some_and(|it| !it.contains_key(&self.nodes[n].me.name))
    }

    /// A member stays out of elections for `ttl` after a veto of `pre_promote`, and for 1, 2, 4 … s,
    /// at most `ttl`, after each term that it ended without a handover.
    pub(super) fn backs_off(&self, n: usize) -> bool {
        let (evidence, local) = (self.evidence(n), self.local(n));
        let was_vetoed = evidence
            .vetoed_at
            .is_some_and(|at| local < at + evidence.ttl);
        let has_failed = evidence.failed_terms.is_some_and(|(count, at)| {
            let delay = Duration::from_secs(2u64.saturating_pow(count - 1));
            evidence.shows_no_leader() && local < at + delay.min(evidence.ttl)
        });
        self.nodes[n].agent.is_some() && (was_vetoed || has_failed)
    }

    /// Do `maximum_lag_on_failover` and `check_timeline` allow the promotion of this data
    /// directory?
    pub fn is_current_enough(&self, data: &Data) -> bool {
        self.is_position_current_enough(data.timeline, data.wal_end)
    }

    pub(super) fn is_position_current_enough(&self, timeline: Timeline, wal_end: u64) -> bool {
        let (settings, cluster) = (&self.setup.settings, &self.etcd.cluster);
        let published = cluster.status.optime.0;
        // Another primary may have written real WAL at the same positions.
        let publisher = cluster.status.published_by.as_ref();
        // A standby leader that has started since the padding was written cannot publish it.
        let is_publisher = |n: usize| match publisher {
            Some((name, _)) => *name == self.nodes[n].me.name,
            None => cluster.status.padding.is_some(),
        };
        let last_padding = self.checks.last_padding.filter(|(n, _)| is_publisher(*n));
        let padding = last_padding.map_or(0, |(_, padding)| {
            let end = padding.end.0.min(published);
            end.saturating_sub(padding.start.0.max(wal_end))
        });
        let lag = published.saturating_sub(wal_end + padding);
        let newest = self.checks.made.keys().next_back().copied();
        lag <= settings.maximum_lag_on_failover
            && (!settings.check_timeline || timeline >= newest.unwrap_or(Timeline(1)))
    }

    /// The disk of node `n` was restored, and the DCS shows that the node had more WAL.
    pub fn lacks_published_wal(&self, n: usize) -> bool {
        let (node, status) = (&self.nodes[n], &self.etcd.cluster.status);
        let publisher = status.published_by.as_ref();
        let as_primary = publisher.filter(|(name, _)| *name == node.me.name);
        let as_primary = as_primary.map(|(_, timeline)| (*timeline, status.optime));
        let flushed = status.flushed.get(&node.me.name).copied().max(as_primary);
        node.lost_by_restore.is_some() && self.held(n) < flushed.map(|(on, lsn)| (on, lsn.0))
    }

    /// The DCS shows WAL that node `n` must have for an automatic promotion, and lacks: WAL that it
    /// had flushed, a later timeline in an asynchronous cluster, or the end of a clean shutdown
    /// that it has not followed as a streaming standby.
    pub fn is_known_to_be_behind(&self, n: usize) -> bool {
        let (cluster, evidence) = (&self.etcd.cluster, self.evidence(n));
        let Some((timeline, end)) = self.held(n) else {
            return false;
        };
        let is_synchronous = cluster.sync.active_in(self.sync.mode).is_some();
        let mut ended = cluster.history.iter().flatten().map(|row| row.timeline);
        let published_on = cluster.last_primary().map(|(_, on)| *on);
        let is_superseded = Some(timeline) < published_on || ended.any(|it| timeline <= it);
        let missed_shutdown = Some(timeline) <= cluster.status.ended_on
            && end < cluster.status.optime.0
            && !(evidence.has_streamed && (is_synchronous || end >= evidence.last_published.0));
        self.lacks_published_wal(n) || (is_superseded && !is_synchronous) || missed_shutdown
    }

    /// The cluster knows of WAL that a member lacks, and no eligible member is known to have
    /// enough of it. Only a manual failover, which accepts the loss, can give this cluster a leader.
    pub fn needs_manual_failover(&self) -> bool {
        let nodes = || 0..self.nodes.len();
        if self.etcd.was_restored && nodes().any(|n| self.nodes[n].pg.data.is_none()) {
            return true;
        }
        let allows_promotion = |n: usize| {
            self.nodes[n].me.tags.allows_promotion() && !self.is_missing_from_failsafe_key(n)
        };
        // The members remember a `sync` key that an operator has removed.
        let keys = [&self.etcd.cluster.sync, &self.checks.guarantee.key];
        let key = keys.iter().find_map(|it| it.active_in(self.sync.mode));
        // It is also needed if every member of the key has lost its data directory.
        let is_listed = |n: &usize| {
            key.is_some_and(|it| it.has_member(&SyncName::from(&self.nodes[*n].me.name)))
        };
        let mut listed = nodes().filter(is_listed).peekable();
        if listed.peek().is_some() && listed.all(|n| self.nodes[n].pg.data.is_none()) {
            return true;
        }
        let is_candidate = |n: usize| match key {
            None => self.nodes[n]
                .pg
                .data
                .as_ref()
                .is_some_and(|it| self.is_current_enough(it)),
            Some(key) => {
                let votes = |m: &usize| {
                    key.has_member(&SyncName::from(&self.nodes[*m].me.name))
                        && self.held(*m).is_some()
                        && !self.lacks_published_wal(*m)
                        && self.held(*m) <= self.held(n)
                };
                nodes().filter(votes).count() > key.quorum as usize
            }
        };
        let lost_its_timeline = |n: usize| {
            let lost = self.nodes[n].lost_by_restore.as_ref();
            lost.map(|it| it.timeline) > self.held(n).map(|(timeline, _)| timeline)
        };
        let is_behind = |n: usize| self.is_known_to_be_behind(n);
        nodes().any(|n| is_behind(n) || lost_its_timeline(n))
            && !nodes().any(|n| allows_promotion(n) && is_candidate(n) && !is_behind(n))
    }

    /// Has node `m` been able to report its position to node `n` for long enough that `n` must know
    /// it?
    pub fn responds_to_probe(&self, m: usize, n: usize) -> bool {
        let (node, settings) = (&self.nodes[m], &self.setup.settings);
        let settled_at = node
            .reachable_since
            .max(node.paused_until)
            .max(node.pg.stalled_until);
        let is_slow = |end: End| self.net.slow.iter().any(|(_, slow, _)| *slow == end);
        node.agent.is_some()
            && node.peer_access == PeerAccess::Normal
            && node.pg.proc == Proc::Running
            && settled_at + self.ms(settings.loop_wait) < self.now
            && self.net.both(End::Node(m), End::Node(n))
            && !is_slow(End::Node(m))
            && !is_slow(End::Node(n))
    }
}
