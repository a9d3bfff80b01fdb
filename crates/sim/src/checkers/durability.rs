//! Durability under asynchronous replication. An acknowledged commit that no candidate received may
//! be lost, and such losses are counted. A commit that a healthy, reachable candidate received must
//! survive, because the election has to choose the most advanced member.

use crate::checkers::exemptions::Exemption;
use crate::network::End;
use crate::node::PeerAccess;
use crate::postgres::Proc;
use crate::world::World;
use pgherd_types::SyncMode;

impl World {
    /// Records the data of every running standby at the moment the leader lock disappears.
    pub fn leader_expired(&mut self) {
        let held = self.nodes.iter().map(|node| {
            node.pg
                .data
                .clone()
                .filter(|_| node.pg.proc == Proc::Running && node.pg.in_recovery)
        });
        self.checks.at_expiry = Some((self.now, held.collect()));
        self.note_manual_failover();
    }

    /// The named candidate of a pending manual failover may have less WAL than another member.
    pub fn note_manual_failover(&mut self) {
        let request = self.etcd.cluster.failover.as_ref();
        if request.is_some_and(|it| it.leader.is_none() && it.candidate.is_some()) {
            self.checks.loss_tolerated_until = self.now + 3 * self.ms(self.setup.settings.ttl);
        }
    }

    /// A new primary must have every acknowledged commit that a healthy candidate had when the
    /// leader was lost.
    pub fn check_nothing_confirmed_is_lost(&mut self, n: usize) {
        let Some(new) = self.nodes[n].pg.data.clone() else {
            return;
        };
        let (expired_at, mut candidates) = self.checks.at_expiry.take().unwrap_or_default();
        // In a synchronous mode the winner need not be the most advanced member. It must have every
        // acknowledged commit, which S3 checks.
        if self.sync.mode != SyncMode::Off {
            candidates.clear();
        }
        for (c, held) in candidates.iter().enumerate().filter(|(c, _)| *c != n) {
            let Some(held) = held
                .as_ref()
                .filter(|it| self.is_in_force(it) && self.was_candidate(c, n, expired_at))
            else {
                continue;
            };
            if let Some((timeline, here, there)) = self.ledger.missing(held, &new) {
                if self.now < self.checks.loss_tolerated_until {
                    self.note_exemption(Exemption::AcceptedDataLoss);
                    break;
                }
                return self.fail(format!(
                    "durability: n{} was a candidate with commits up to {there:#x} on timeline {timeline}, but n{} became primary with {here:#x}",
                    c + 1,
                    n + 1
                ));
            }
        }
        if self.ledger.continue_from(&new) {
            self.trace.count("happened:unconfirmed commits lost");
        }
    }

    /// Was candidate `c` healthy from well before the loss of the leader until now, and able to
    /// communicate with the winner `n`? After a partition or a stall, a node is a candidate again
    /// only after its next scheduled health check and DCS read.
    fn was_candidate(&self, c: usize, n: usize, expired_at: u64) -> bool {
        let node = &self.nodes[c];
        let back =
            1000 + self.ms(self.setup.settings.loop_wait + self.setup.settings.retry_timeout);
        let undisturbed = |n: usize| self.nodes[n].disturbed_at + back < expired_at;
        let awake =
            node.paused_until + back < expired_at && node.pg.stalled_until + back < expired_at;
        // A member that cannot reach etcd cannot become the leader, so the others wait for it only
        // briefly.
        let connected =
            self.net.both(End::Node(c), End::Node(n)) && self.net.both(End::Node(c), End::Etcd);
        let quick = !self
            .net
            .slow
            .iter()
            .chain(&self.net.lossy)
            .any(|(_, end, _)| *end == End::Node(c) || *end == End::Node(n));
        // A member whose address points to a dead node appears dead to the others.
        let responds = match node.peer_access {
            PeerAccess::Normal | PeerAccess::Refused => true,
            PeerAccess::Misaddressed(other) => {
                self.nodes[other].up && self.nodes[other].agent.is_some()
            }
        };
        let candidate = responds
            && node.agent.is_some()
            && node.pg.proc == Proc::Running
            && node.pg.in_recovery;
        let is_eligible = !self.is_ineligible(c)
            && !self.is_known_to_be_behind(c)
            && node
                .pg
                .data
                .as_ref()
                .is_some_and(|it| self.is_current_enough(it));
        candidate && is_eligible && undisturbed(c) && undisturbed(n) && awake && connected && quick
    }
}
