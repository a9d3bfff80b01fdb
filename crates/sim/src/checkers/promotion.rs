//! S7 to S9 and L5: whom a standby follows, and how a member becomes the primary.

use crate::checkers::exemptions::Exemption;
use crate::world::World;
use pgherd_types::{Lsn, Operation};

/// L5 allows this many crashed promotions of one agent within the window. Delays that double from 1
/// s lead to six.
const CRASHED_PROMOTIONS_MAX: usize = 7;
const CRASH_WINDOW_MS: u64 = 40_000;

impl World {
    /// S7: an agent that knows the current leader never points its standby at another server that
    /// is still a primary.
    pub fn check_upstream_is_not_deposed(&mut self, n: usize, operation: &Operation) {
        let (Operation::Follow { upstream } | Operation::StartReplica { upstream }) = operation
        else {
            return;
        };
        let (Some(upstream), Some(leader)) = (upstream, self.etcd.leader()) else {
            return;
        };
        let knows_leader = self.evidence(n).leader == self.etcd.cluster.leader;
        let is_deposed =
            self.nodes.iter().enumerate().any(|(m, node)| {
                m != leader && node.me.name == upstream.member && node.pg.writable
            });
        if knows_leader && is_deposed {
            self.fail(format!(
                "S7: n{} follows the deposed primary {} although it knows that n{} is the leader",
                n + 1,
                upstream.member,
                leader + 1
            ));
        }
    }

    /// Remembers the position with which a standby requests the leader lock.
    pub fn note_election_position(&mut self, n: usize) {
        if let Some(agent) = self.nodes[n].agent.as_mut() {
            agent.elected_with = self.checks.evidence[n].standby_position;
        }
    }

    /// S8: a promotion requires at least the position that won the election.
    pub fn check_promotion_floor(&mut self, n: usize, min_lsn: Lsn) {
        let node = &self.nodes[n];
        let timeline = node.pg.data.as_ref().map(|data| data.timeline);
        if let Some((elected_on, position)) = node.agent.as_ref().and_then(|it| it.elected_with)
            && timeline == Some(elected_on)
            && min_lsn < position
        {
            self.fail(format!(
                "S8: n{} won the election at {position} and accepts a promotion at {min_lsn}",
                n + 1
            ));
        }
    }

    /// S9: a primary whose disk was restored does not resume on its timeline while the DCS or a
    /// reachable member shows the WAL that it lost.
    pub fn check_resumes_with_current_data(&mut self, n: usize) {
        let node = &self.nodes[n];
        let (Some(restored), Some(lost)) = (&node.pg.data, &node.lost_by_restore) else {
            return;
        };
        if lost.is_within(restored) {
            return;
        }
        let published = self.etcd.cluster.status.optime.0;
        if published > restored.wal_end || self.reachable_member_is_ahead_of(n) {
            return self.fail(format!(
                "S9: n{} resumes as the primary at {:#x} from a restored disk, although the cluster shows later WAL",
                n + 1,
                restored.wal_end
            ));
        }
        // The timeline now has two contents, which positions cannot tell apart.
        self.incomparable = true;
        self.note_exemption(Exemption::UndetectableDiskRestore);
        self.trace.count("happened:undetectable disk restore");
    }

    /// Does a member that node `n` can probe have more WAL than `n`?
    pub fn reachable_member_is_ahead_of(&self, n: usize) -> bool {
        (0..self.nodes.len())
            .any(|m| m != n && self.held(m) > self.held(n) && self.responds_to_probe(m, n))
    }

    /// L5: a promotion that crashes the server is retried with growing delays.
    pub fn check_promotion_backs_off(&mut self, n: usize) {
        let now = self.now;
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        agent
            .crashed_promotions
            .retain(|at| now < at + CRASH_WINDOW_MS);
        agent.crashed_promotions.push(now);
        let crashes = agent.crashed_promotions.len();
        if crashes > CRASHED_PROMOTIONS_MAX {
            self.fail(format!(
                "L5: {crashes} promotions of n{} crashed within {} s",
                n + 1,
                CRASH_WINDOW_MS / 1000
            ));
        }
    }
}
