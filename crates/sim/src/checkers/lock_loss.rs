//! What members can know when the leader lock disappears without expiring.

use crate::network::End;
use crate::node::PeerAccess;
use crate::world::World;
use pgherd_kernel::Observation;
use std::time::Duration;

/// A reading of a lease proves nothing about its last moments, because clocks drift.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// This long after the expiry that a reading predicted, the lease may have been renewed again.
const READING_LASTS: Duration = Duration::from_secs(2);

/// The leader lock was released, revoked or deleted.
#[derive(Copy, Clone, Debug)]
pub struct EarlyLockLoss {
    /// `None` if the lock was attached to no known lease.
    pub holder: Option<usize>,
}

impl World {
    /// Records whether the observations of node `n` show that the leader lock disappeared before
    /// its lease could expire.
    pub fn note_lease_evidence(&mut self, n: usize, fact: &Observation) {
        let local = self.local(n);
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        match fact {
            Observation::LeaderLeaseRead {
                requested_at,
                remaining: Some(remaining),
                ..
            } => agent.leader_lease_lasts_until = Some(*requested_at + *remaining),
            Observation::Cluster { cluster, .. } => {
                let before = agent
                    .kernel
                    .view()
                    .cluster
                    .get()
                    .and_then(|it| it.leader.as_ref());
                let Some(before) = before else { return };
                let holder = cluster.leader.as_ref().map(|key| &key.name);
                if holder != Some(&before.name) {
                    let lasts_until = agent.leader_lease_lasts_until.take();
                    agent.saw_early_lock_loss =
                        holder.is_none() && Some(local + CLOCK_TOLERANCE) < lasts_until;
                    agent.missed_lease_expiry = holder.is_none()
                        && lasts_until.is_some_and(|at| at + READING_LASTS < local);
                }
            }
            _ => {}
        }
    }

    /// Node `n` requests the leader lock. Without a recent reading of the lease and without a
    /// replication connection it cannot tell a revocation from an expiry, so S1 does not count the
    /// former primary until its fence deadline.
    pub fn exempt_undetectable_revocation(&mut self, n: usize) {
        let node = &self.nodes[n];
        if node.agent.as_ref().is_some_and(|it| it.saw_early_lock_loss) {
            return;
        }
        let receiver = node.pg.receiver;
        for (m, former) in self.nodes.iter_mut().enumerate() {
            let stayed_connected = receiver.is_some_and(|it| {
                it.upstream == m && it.connection <= former.revoked_after_connection
            });
            let shows_primary = stayed_connected && !former.pg.in_recovery;
            if m != n && !shows_primary && former.revoked_lease_until > self.now {
                former.exempt_until = former.exempt_until.max(former.revoked_lease_until);
                self.trace.count("happened:undetectable revocation");
            }
        }
    }

    /// Must node `n` wait for the fence deadline of the last lock holder? Not if it can verify that
    /// the holder has stopped. After an ordinary expiry it must wait only if it could not observe
    /// the expiry and still has a replication connection.
    pub fn must_await_fence(&self, n: usize) -> bool {
        let Some(agent) = self.nodes[n].agent.as_ref() else {
            return false;
        };
        let deadline = agent.kernel.view().former_fence_deadline();
        let noticed_recently = deadline.is_some_and(|deadline| self.local(n) < deadline);
        let is_unknown = agent.missed_lease_expiry && self.nodes[n].pg.receiver.is_some();
        // Node `n` may have missed a brief term, and then waits for the holder before that.
        let lock = agent.kernel.view().leader_lease.vanished();
        let known_holder = lock.and_then(|lock| {
            let (name, _) = lock.holder.as_ref()?;
            self.nodes.iter().position(|node| node.me.name == *name)
        });
        let has_stopped = |holder: usize| self.is_verifiably_stopped(holder, n);
        let may_be_writable = self.checks.early_lock_loss.is_some_and(|loss| {
            !(loss.holder.is_some_and(has_stopped) && known_holder.is_none_or(has_stopped))
        });
        noticed_recently && (may_be_writable || is_unknown)
    }

    fn is_verifiably_stopped(&self, holder: usize, n: usize) -> bool {
        let node = &self.nodes[holder];
        let operation = node.agent.as_ref().and_then(|agent| agent.op.as_ref());
        let publishes = node.paused_until <= self.now
            && operation.is_none_or(|operation| operation.begun)
            && node.pg.stalled_until <= self.now
            && node.operator_slow == 0
            && self.is_well_connected(holder);
        let refuses = !node.pg.alive()
            && node.peer_access == PeerAccess::Normal
            && self.net.both(End::Node(holder), End::Node(n))
            && self.is_well_connected(holder);
        node.up
            && if node.agent.is_some() {
                publishes
            } else {
                refuses
            }
    }
}
