//! L4: the cluster has a leader. Whenever the leader lock is free, etcd is available and a member
//! is eligible, a leader is elected promptly, regardless of earlier requests and faults.
//!
//! Eligibility is judged from the true state of the cluster: a healthy standby that can reach all
//! nodes and has at least as much WAL as any other member that can be probed.

use crate::checkers::exemptions::Exemption;
use crate::network::End;
use crate::node::PeerAccess;
use crate::postgres::Proc;
use crate::store::Store;
use crate::world::World;
use pgherd_types::{Initialize, Role, Server, SyncMode, SyncName};

/// How long the leader lock may be free: the election backoff of 4 s, and one probe that times out
/// after 2 s.
const LEADERLESS_MAX_MS: u64 = 6_000;

impl World {
    /// Runs after every event.
    pub fn check_leader_exists(&mut self) {
        self.note_interruptions();
        self.note_unfenced_members();
        self.count_election_exemptions();
        let is_ready = |n| self.is_candidate(n) && self.election_exemption(n).is_none();
        if self.checks.candidate_since.is_none() || !self.has_eligible_member(is_ready) {
            self.checks.eligible_since = None;
            return;
        }
        let since = *self.checks.eligible_since.get_or_insert(self.now);
        self.checks.leaderless_max = self.checks.leaderless_max.max(self.now - since);
        if self.now > since + LEADERLESS_MAX_MS {
            let cause = |n: usize| format!("n{}: {}", n + 1, self.describe_decision(n));
            let reasons: Vec<String> = (0..self.nodes.len()).map(cause).collect();
            self.fail(format!(
                "L4: no leader since {} ms although a member is eligible: {}",
                since,
                reasons.join("; ")
            ));
        }
    }

    /// Notes the candidates' exemptions once L4 would be violated without them.
    fn count_election_exemptions(&mut self) {
        if !self.has_eligible_member(|n| self.is_candidate(n)) {
            self.checks.candidate_since = None;
            return;
        }
        if self.now <= *self.checks.candidate_since.get_or_insert(self.now) + LEADERLESS_MAX_MS {
            return;
        }
        for n in 0..self.nodes.len() {
            if self.is_candidate(n)
                && let Some(exemption) = self.election_exemption(n)
            {
                self.note_exemption(exemption);
            }
        }
    }

    fn has_eligible_member(&self, is_ready: impl Fn(usize) -> bool) -> bool {
        let free = self.lock_is_free() && self.etcd.frozen_until <= self.now;
        let ordinary =
            !self.config.pause && !self.config.standby_cluster && !self.awaits_other_site();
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
            .any(|n| self.held(n) == most && is_ready(n) && self.may_win(n, &is_ready))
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

    /// Is node `n` a healthy, eligible standby whose agent is free to act?
    fn is_candidate(&self, n: usize) -> bool {
        let (node, now) = (&self.nodes[n], self.now);
        let Some(agent) = node.agent.as_ref() else {
            return false;
        };
        let runs =
            node.pg.proc == Proc::Running && node.pg.in_recovery && node.pg.stalled_until <= now;
        let runs = runs && node.pg.refuses_until <= now;
        let acts =
            node.up && node.paused_until <= now && node.operator_slow == 0 && agent.op.is_none();
        let registered = node.pg.data.as_ref().is_some_and(|data| {
            self.etcd.cluster.initialize == Some(Initialize::Done(data.system))
                && self.is_current_enough(data)
        });
        runs && acts
            && registered
            && !self.is_known_to_be_behind(n)
            && !self.evidence(n).shutdown_requested
            && node.me.tags.allows_promotion()
            && node.watchdog_unusable_until <= now
            && self.is_well_connected(n)
    }

    /// Why candidate `n` may stay out of the election for now.
    fn election_exemption(&self, n: usize) -> Option<Exemption> {
        let is_unlisted = self.is_missing_from_failsafe_key(n);
        let exemptions = [
            (!self.is_informed(n), Exemption::UninformedAgent),
            (self.sees_stale_candidate(n), Exemption::UninformedAgent),
            (is_unlisted, Exemption::NotInFailsafeKey),
            (self.is_bound_by_failsafe(n), Exemption::FailsafeAck),
            (self.awaits_unfenced_member(n), Exemption::UnfencedMember),
            (self.backs_off(n), Exemption::PromotionBackoff),
            (self.wal_still_arrives(n), Exemption::RaceBackoff),
            (
                self.sees_unverifiable_holder(n),
                Exemption::UnverifiableHolder,
            ),
            (
                self.lacks_positions_after_rollback(n),
                Exemption::PositionsAfterRollback,
            ),
        ];
        exemptions
            .into_iter()
            .find_map(|(applies, exemption)| applies.then_some(exemption))
            .or_else(|| self.fence_exemption(n))
    }

    /// Has the agent observed the free lock, the current synchronous mode and its running server?
    fn is_informed(&self, n: usize) -> bool {
        let evidence = self.evidence(n);
        // The simulator polls a server that was unresponsive or lagging only once per `loop_wait`.
        let server = evidence.postgres.as_ref().and_then(|it| match &it.server {
            Server::Running(server) | Server::WarmStandby(server) => Some(server),
            _ => None,
        });
        let has_caught_up_since = self.nodes[n].pg.receiver.is_some()
            && evidence
                .standby_position
                .is_some_and(|(timeline, lsn)| !self.is_position_current_enough(timeline, lsn.0));
        server.is_some()
            && !has_caught_up_since
            && evidence.shows_no_leader()
            && !evidence.dcs_is_lost
            && evidence.sync_mode == self.sync.mode
    }

    /// In mode `on`, node `n` does not stand in for a member whose key still shows it as eligible.
    fn sees_stale_candidate(&self, n: usize) -> bool {
        let (cluster, name) = (&self.etcd.cluster, |m: usize| &self.nodes[m].me.name);
        let is_listed = |m| {
            cluster
                .sync
                .active()
                .is_some_and(|it| it.has_member(&name(m).into()))
        };
        let is_stale = |m| {
            !self.is_well_connected(m) && cluster.doc_of(name(m)).is_some_and(|it| it.is_eligible())
        };
        self.sync.mode == SyncMode::On
            && !is_listed(n)
            && (0..self.nodes.len()).any(|m| is_listed(m) && is_stale(m))
    }

    /// A failsafe acknowledgement keeps a member out of elections until it expires. After a reboot
    /// the member must assume that it has just given one.
    fn is_bound_by_failsafe(&self, n: usize) -> bool {
        let evidence = self.evidence(n);
        let given = evidence
            .durable
            .failsafe_ack
            .as_ref()
            .map(|(_, at)| *at + evidence.longest_ttl);
        let assumed = evidence
            .durable
            .first_started_at
            .filter(|_| self.setup.settings.failsafe_mode)
            .map(|at| at + evidence.ttl);
        Some(self.local(n)) < given.max(assumed)
    }

    /// New WAL suggests a live primary until the next health check, or `primary_race_backoff` ends.
    fn wal_still_arrives(&self, n: usize) -> bool {
        let settings = &self.setup.settings;
        let lasts = settings.primary_race_backoff.min(settings.loop_wait);
        let ends_at = self.evidence(n).wal_arrived_at.map(|at| at + lasts);
        self.nodes[n].pg.receiver.is_some() && Some(self.local(n)) < ends_at
    }

    /// A member key can outlast the leader lock on Kubernetes, and after an early failover. If the
    /// holder's responses are unusable and a fault keeps it from updating its key, node `n` has to
    /// believe a key that shows a primary until it expires.
    fn sees_unverifiable_holder(&self, n: usize) -> bool {
        let is_kubernetes = self.setup.store == Store::Kubernetes;
        let expired = self.etcd.leader().filter(|_| is_kubernetes);
        let cluster = self.evidence(n).cluster.as_ref();
        expired.iter().chain(&self.etcd.replaced_early).any(|m| {
            let holder = &self.nodes[*m];
            let doc = cluster.and_then(|it| it.doc_of(&holder.me.name));
            holder.peer_access != PeerAccess::Normal
                && !self.reports_its_state(*m)
                && doc.is_some_and(|it| it.role == Some(Role::Primary))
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
    fn may_win(&self, n: usize, is_ready: impl Fn(usize) -> bool) -> bool {
        let Some(key) = self.etcd.cluster.sync.active() else {
            return self.sync.mode == SyncMode::Off;
        };
        let member = |n: usize| {
            key.has_member(&SyncName::from(&self.nodes[n].me.name))
                && self.nodes[n].lost_by_restore.is_none()
        };
        let responds = |m: usize| self.nodes[m].peer_access == PeerAccess::Normal;
        let votes = |m: &usize| {
            let only_votes = !self.nodes[*m].me.tags.allows_promotion()
                && self.nodes[*m].pg.refuses_until <= self.now
                && self.responds_to_probe(*m, n);
            *m != n
                && member(*m)
                && responds(*m)
                && (is_ready(*m) || only_votes)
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
