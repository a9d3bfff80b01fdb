//! L4: the cluster has a leader. Whenever the leader lock is free, etcd is available and a member
//! is eligible, a leader is elected promptly, regardless of earlier requests and faults.
//!
//! Eligibility is judged from the true state of the cluster: a healthy standby that can reach all
//! nodes and has at least as much WAL as any other member that can be probed.

use crate::network::End;
use crate::node::PeerAccess;
use crate::postgres::Proc;
use crate::store::Store;
use crate::world::World;
use pgherd_types::{Initialize, Role, SyncMode, SyncName};

/// How long the leader lock may be free: the election backoff of 4 s, and one probe that times out
/// after 2 s.
const LEADERLESS_MAX_MS: u64 = 6_000;

impl World {
    /// Runs after every event.
    pub fn check_leader_exists(&mut self) {
        if !self.has_eligible_member() {
            self.checks.eligible_since = None;
            return;
        }
        let since = *self.checks.eligible_since.get_or_insert(self.now);
        self.checks.leaderless_max = self.checks.leaderless_max.max(self.now - since);
        if self.now > since + LEADERLESS_MAX_MS {
            let cause = |n: usize| {
                let reason = self.nodes[n]
                    .agent
                    .as_ref()
                    .and_then(|agent| agent.reason.as_ref());
                format!(
                    "n{}: {}",
                    n + 1,
                    reason.map_or_else(|| "no agent".to_owned(), |it| format!("{it:?}"))
                )
            };
            let reasons: Vec<String> = (0..self.nodes.len()).map(cause).collect();
            self.fail(format!(
                "L4: no leader since {} ms although a member is eligible: {}",
                since,
                reasons.join("; ")
            ));
        }
    }

    fn has_eligible_member(&self) -> bool {
        let free = self.lock_is_free() && self.etcd.frozen_until <= self.now;
        let ordinary = !self.config.pause && !self.config.standby_cluster;
        if !free || !ordinary || self.primary_is_alive() {
            return false;
        }
        // After a recovery of the store, a member that cannot be probed may have the most WAL.
        let is_recovered = self.etcd.cluster.status.recovery.is_some();
        if is_recovered && !(0..self.nodes.len()).all(|n| self.can_be_probed(n)) {
            return false;
        }
        let most = (0..self.nodes.len())
            .filter(|n| self.can_be_probed(*n))
            .filter_map(|n| self.held(n))
            .max();
        (0..self.nodes.len())
            .any(|n| self.held(n) == most && self.is_ready_candidate(n) && self.may_win(n))
    }

    fn primary_is_alive(&self) -> bool {
        self.nodes
            .iter()
            .any(|node| node.pg.alive() && !node.pg.in_recovery)
    }

    fn can_be_probed(&self, n: usize) -> bool {
        self.nodes[n].up && self.nodes[n].agent.is_some() && self.nodes[n].pg.alive()
    }

    pub fn held(&self, n: usize) -> Option<(pgherd_types::Timeline, u64)> {
        self.nodes[n]
            .pg
            .data
            .as_ref()
            .filter(|data| self.is_in_force(data))
            .map(|data| (data.timeline, data.wal_end))
    }

    /// Is node `n` a healthy, eligible standby whose agent is free to act, knows that the cluster
    /// has no leader, and has seen its server running?
    fn is_ready_candidate(&self, n: usize) -> bool {
        let (node, now) = (&self.nodes[n], self.now);
        let Some(agent) = node.agent.as_ref() else {
            return false;
        };
        let (view, settings) = (agent.kernel.view(), &agent.kernel.view().settings);
        let runs =
            node.pg.proc == Proc::Running && node.pg.in_recovery && node.pg.stalled_until <= now;
        let runs = runs && node.pg.refuses_until <= now;
        let acts =
            node.up && node.paused_until <= now && node.operator_slow == 0 && agent.op.is_none();
        // The simulator polls a server that was unresponsive only once per `loop_wait`.
        let sees_it = view
            .postgres
            .get()
            .is_some_and(|postgres| postgres.running().is_some());
        let knows = view.history.leaderless_since().is_some()
            && view.dcs_lost_since.is_none()
            && view.shutdown.is_none();
        let registered = node.pg.data.as_ref().is_some_and(|data| {
            self.etcd.cluster.initialize == Some(Initialize::Done(data.system))
                && self.is_current_enough(data)
        });
        // A failsafe acknowledgement keeps a member out of elections until it expires.
        let bound_by_failsafe = view.failsafe.acks().last.is_some()
            || settings.failsafe_mode
                && self.local(n) < view.failsafe.acks().known_since + settings.ttl
            || settings.failsafe_mode
                && self
                    .etcd
                    .cluster
                    .failsafe
                    .as_ref()
                    .is_some_and(|members| !members.contains_key(&node.me.name));
        let backoff_ends_at = view
            .history
            .leaderless_since()
            .map(|it| it + settings.primary_race_backoff);
        let backs_off = node.pg.receiver.is_some() && Some(self.local(n)) < backoff_ends_at;
        let was_last_primary = |timeline| view.leadership.last_primary_on() >= Some(timeline);
        let lacks_positions = view
            .rollback()
            .is_some_and(|it| !was_last_primary(it.timeline))
            && !(0..self.nodes.len()).all(|m| m == n || self.responds_to_probe(m, n));
        runs && acts
            && !lacks_positions
            && knows
            && sees_it
            && registered
            && !bound_by_failsafe
            && !backs_off
            && !self.must_await_fence(n)
            && !self.sees_unverifiable_holder(n)
            && !self.is_ineligible(n)
            && self.is_well_connected(n)
    }

    /// On Kubernetes a member key can outlast the leader lock. If the holder's responses are
    /// unusable, node `n` has to believe a key that shows a primary until it expires.
    fn sees_unverifiable_holder(&self, n: usize) -> bool {
        let holder = self.etcd.leader().map(|holder| &self.nodes[holder]);
        let agent = self.nodes[n].agent.as_ref();
        let cluster = agent.and_then(|agent| agent.kernel.view().cluster.get());
        holder.zip(cluster).is_some_and(|(holder, cluster)| {
            self.setup.store == Store::Kubernetes
                && holder.peer_access != PeerAccess::Normal
                && cluster
                    .members
                    .get(&holder.me.name)
                    .is_some_and(|it| it.doc.role == Some(Role::Primary))
        })
    }

    pub fn is_well_connected(&self, n: usize) -> bool {
        let end = End::Node(n);
        let cut = self
            .net
            .cuts
            .iter()
            .any(|(_, from, to)| *from == end || *to == end);
        let slow = self
            .net
            .slow
            .iter()
            .chain(&self.net.lossy)
            .any(|(_, at, _)| *at == end);
        let blocked = self.net.blocked.iter().any(|(_, at, _)| *at == n);
        !cut && !slow && !blocked && self.nodes[n].etcd_retry_at <= self.now
    }

    /// In a synchronous mode the `sync` key determines who may win, and whose votes are required.
    fn may_win(&self, n: usize) -> bool {
        let agents_mode = self.nodes[n]
            .agent
            .as_ref()
            .map(|agent| agent.kernel.view().settings.sync.mode);
        if agents_mode != Some(self.sync.mode) {
            // The agent has not seen the configuration change yet.
            return false;
        }
        let Some(key) = self.etcd.cluster.sync.active() else {
            return self.sync.mode == SyncMode::Off;
        };
        let member = |n: usize| {
            key.has_member(&SyncName::from(&self.nodes[n].me.name))
                && self.nodes[n].lost_by_restore.is_none()
        };
        let responds = |m: usize| self.nodes[m].peer_access == PeerAccess::Normal;
        let votes = |m: &usize| {
            *m != n
                && member(*m)
                && responds(*m)
                && self.is_ready_candidate(*m)
                && self.held(*m) <= self.held(n)
        };
        let enough = (0..self.nodes.len()).filter(votes).count() >= key.quorum as usize;
        // With a quorum of 0 every member of the key has every commit, and so has any standby with
        // as much WAL.
        let vouches = |m: usize| {
            member(m)
                && self.is_temporarily_ineligible(m)
                && self.nodes[m].pg.in_recovery
                && self.responds_to_probe(m, n)
                && self.held(m) <= self.held(n)
        };
        let is_registered = |m: usize| {
            self.etcd
                .cluster
                .members
                .contains_key(&self.nodes[m].me.name)
        };
        let has_precedence = |m: usize| member(m) && is_registered(m) && !vouches(m);
        let is_vouched_for = key.quorum == 0
            && !(0..self.nodes.len()).any(has_precedence)
            && (0..self.nodes.len()).any(vouches);
        self.sync.mode == SyncMode::Off || (member(n) && enough) || is_vouched_for
    }
}
