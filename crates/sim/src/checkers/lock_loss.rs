//! What members can know when the leader lock disappears without expiring.

use crate::checkers::exemptions::Exemption;
use crate::postgres::Proc;
use crate::store::Store;
use crate::world::World;
use pgherd_types::{Cluster, Instant, MemberName, Role, Server, ServerPhase, Timeline};
use std::time::Duration;

/// A reading of a lease proves nothing about its last moments, because clocks drift.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// An older reading does not prove an expiry, because the lease may have been renewed since.
const READING_MAX_AGE: Duration = Duration::from_secs(3);

/// The leader lock was released, revoked or deleted.
#[derive(Copy, Clone, Debug)]
pub struct EarlyLockLoss {
    /// `None` if the lock was attached to no known lease.
    pub holder: Option<usize>,
}

/// What the observations of an agent show about another member's leader lock.
#[derive(Debug, Default)]
pub struct LockEvidence {
    /// The last holder that the agent has seen, unless that was the node itself.
    holder: Option<MemberName>,
    /// By the last reading, the holder's lease does not expire before this time.
    lasts_until: Option<Instant>,
    /// When the last reading was requested.
    read_at: Instant,
    /// The agent lost the DCS between the last reading and the end of the lock.
    has_lost_dcs: bool,
    /// When the agent found the lock free.
    vanished_at: Option<Instant>,
    /// The keys have since shown that the holder accepts no writes.
    stop_was_published: bool,
    /// The agent did not see the lock expire, and a member key showed the last primary afterwards.
    primary_key_remained: bool,
    /// The agent started while the key named its node, so it has not seen the previous term end.
    has_inherited_key: bool,
    /// The latest timeline in the last read.
    latest_timeline: Option<Timeline>,
}

impl LockEvidence {
    pub fn acquired(&mut self) {
        *self = Self {
            latest_timeline: self.latest_timeline,
            ..Self::default()
        };
    }

    pub fn dcs_lost(&mut self) {
        self.has_lost_dcs |= self.vanished_at.is_none();
    }

    pub fn lease_read(&mut self, requested_at: Instant, remaining: Duration) {
        if self.holder.is_some() && self.vanished_at.is_none() {
            (self.read_at, self.lasts_until) = (requested_at, Some(requested_at + remaining));
            self.has_lost_dcs = false;
        }
    }

    pub fn cluster_read(
        &mut self,
        cluster: &Cluster,
        is_first: bool,
        me: &MemberName,
        now: Instant,
    ) {
        let latest = cluster.latest_timeline();
        let lock = cluster.leader.as_ref().filter(|key| key.lease.is_some());
        let has_missed_term = lock.is_none() && self.latest_timeline < latest;
        if has_missed_term {
            *self = Self::default();
        }
        if let Some(key) = lock {
            let holder = Some(&key.name).filter(|name| *name != me);
            if holder.is_none() && (is_first || self.has_inherited_key) {
                self.has_inherited_key = true;
                self.vanished_at.get_or_insert(now);
            } else if self.vanished_at.is_some() || self.holder.as_ref() != holder {
                *self = Self {
                    holder: holder.cloned(),
                    ..Self::default()
                };
            }
        } else if is_first || has_missed_term || self.holder.is_some() || self.vanished_at.is_some()
        {
            let is_new = self.vanished_at.is_none();
            self.vanished_at.get_or_insert(now);
            let primary = cluster.other_members(me).find(|it| {
                let is_replaced =
                    it.doc.timeline.is_some() && it.doc.timeline < cluster.latest_timeline();
                it.doc.role == Some(Role::Primary) && !it.doc.is_down() && !is_replaced
            });
            if let Some(primary) = primary
                && is_new
                && (self.lasts_until.is_none() || self.missed_expiry())
            {
                (self.holder, self.primary_key_remained) = (Some(primary.name.clone()), true);
            }
            self.stop_was_published |= self.shows_stop(cluster);
        }
        self.latest_timeline = latest;
    }

    fn shows_stop(&self, cluster: &Cluster) -> bool {
        let ended_on = cluster.status.ended_on;
        let was_handed_over = ended_on.is_some() && cluster.latest_timeline() <= ended_on;
        let down = [
            ServerPhase::Stopped,
            ServerPhase::StartFailed,
            ServerPhase::Crashed,
        ];
        let member = self.holder.as_ref().and_then(|it| cluster.members.get(it));
        was_handed_over
            || member.filter(|it| !it.doc.may_be_leader).is_some_and(|it| {
                it.doc.role == Some(Role::Replica)
                    || down.iter().any(|phase| it.doc.state == phase.as_str())
            })
    }

    /// The lock disappeared before its lease could expire.
    fn shows_early_loss(&self) -> bool {
        let times = self.vanished_at.zip(self.lasts_until);
        self.primary_key_remained || times.is_some_and(|(at, until)| at + CLOCK_TOLERANCE < until)
    }

    /// The last reading of the lease was outdated when the lock disappeared.
    fn missed_expiry(&self) -> bool {
        let times = self.vanished_at.zip(self.lasts_until);
        times.is_some_and(|(at, until)| {
            until <= at + CLOCK_TOLERANCE
                && (self.has_lost_dcs || self.read_at + READING_MAX_AGE < at)
        })
    }
}

impl World {
    /// Must node `n` wait for the fence deadline of the last lock holder? Not if it can verify that
    /// the holder has stopped. After an ordinary expiry it must wait only if it could not observe
    /// the expiry and another member cannot publish its state.
    pub(super) fn fence_exemption(&self, n: usize) -> Option<Exemption> {
        let evidence = self.evidence(n);
        let lock = &evidence.lock;
        if lock.vanished_at? + evidence.longest_ttl <= self.local(n) {
            return None;
        }
        let is_unknown = |m: usize| m != n && !self.publishes_its_state(m);
        if (lock.lasts_until.is_none() || lock.missed_expiry())
            && (0..self.nodes.len()).any(is_unknown)
        {
            return Some(Exemption::MissedExpiry);
        }
        if lock.stop_was_published {
            return None;
        }
        let Some(loss) = self.checks.early_lock_loss else {
            return match self.setup.store {
                Store::ZooKeeper if lock.shows_early_loss() => Some(Exemption::LateHeartbeat),
                // The heartbeat has expired, but the holder's member key has outlasted its lock.
                Store::Consul | Store::Kubernetes if lock.primary_key_remained => {
                    Some(Exemption::AwaitedFence)
                }
                _ => None,
            };
        };
        let server = evidence.postgres.as_ref().and_then(|it| it.serving());
        let has_no_reading = lock.holder.is_some() && lock.lasts_until.is_none();
        if !lock.shows_early_loss() && !has_no_reading && !server.is_some_and(|it| it.streaming) {
            // To node `n` this is an ordinary expiry.
            return None;
        }
        let has_stopped = |holder| self.publishes_its_state(holder);
        (!loss.holder.is_some_and(has_stopped)).then_some(Exemption::AwaitedFence)
    }

    /// The server of the former holder `n` is starting, and its member key cannot show that it will
    /// be read-only.
    fn hides_its_role(&self, n: usize) -> bool {
        let evidence = self.evidence(n);
        // The monitor polls a stopped server every second, but the simulator once per `loop_wait`.
        let is_unobserved =
            (evidence.postgres.as_ref()).is_some_and(|it| it.server == Server::Stopped);
        // The holder of a deleted key may acquire it again until its fence deadline.
        let may_reacquire =
            (self.etcd.key_removed_at).is_some_and(|at| self.now < at + self.ttl_longest());
        self.nodes[n].pg.proc == Proc::Starting && (is_unobserved || may_reacquire)
    }

    fn publishes_its_state(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        let is_active = node
            .agent
            .as_ref()
            .is_some_and(|it| it.op.as_ref().is_none_or(|operation| operation.begun));
        node.up
            && is_active
            && node.paused_until <= self.now
            && node.pg.stalled_until <= self.now
            && node.operator_slow == 0
            && !self.etcd.cluster.records.is_removed(node.me.name.as_str())
            && self.is_well_connected(n)
            && !self.hides_its_role(n)
    }
}
