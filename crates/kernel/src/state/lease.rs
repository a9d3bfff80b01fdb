//! This node's knowledge of its own lease. **All lease arithmetic is in this module.**
//!
//! A lease grant guarantees that the lease lasts until `sent_at + ttl`, where `sent_at` is read
//! before the renewal is sent. The node relies on it until `stop_at = sent_at + ttl - margin`, when
//! PostgreSQL gets an immediate shutdown. At `kill_at = stop_at + margin / 2` every server process
//! is killed. The other half of the margin covers the kill itself, scheduling delays and clock
//! drift. The margin is always less than half of `ttl`.

use core::time::Duration;
use pgherd_types::{FenceOrder, Instant, LeaseGrant, millis};

/// The default margin: a tenth of the TTL and at least one second, but always less than half of the
/// TTL.
pub fn margin_ms(ttl_ms: u64) -> u64 {
    (ttl_ms / 10).max(1000).min(ttl_ms.saturating_sub(1) / 2)
}

/// Proof that the leader key was attached to this node's lease.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Proof {
    pub grant: LeaseGrant,
    /// When the proof was complete. Only a cluster read that began later can refute it.
    pub known_at: Instant,
}

/// A complete round of failsafe acknowledgements.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct AcknowledgedRound {
    /// The time before the first request was sent.
    pub requested_at: Instant,
    /// How long after that the members stay out of elections, as far as this node knows.
    pub ttl_ms: u64,
}

/// The state of the leader lock.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum LeaderLock {
    /// This node holds the lock and may rely on it until the deadline.
    Held {
        /// The fence deadline.
        until: Instant,
    },
    /// The key was removed while this node held the lock. It may be reacquired until the deadline.
    KeyMissing {
        /// The fence deadline of the last proof.
        until: Instant,
    },
    /// This node does not hold the lock, or may no longer rely on it.
    NotHeld,
}

/// The lease as this node knows it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LeaseView {
    /// The last lease grant; `None` if this node has no lease.
    pub current: Option<LeaseGrant>,
    /// The last proof of leadership; cleared when it is refuted.
    pub leader: Option<Proof>,
    /// The key was seen to be absent since the last proof.
    pub vanished: bool,
    /// The key is absent because its lease expired during a DCS outage, not because it was deleted.
    pub expired: bool,
    /// When this node's lease was last found to have expired.
    pub gone_at: Option<Instant>,
    /// When a proof of leadership was refuted.
    pub lost_at: Option<Instant>,
    /// The last complete round of failsafe acknowledgements. It extends a proof and has no effect
    /// without one.
    pub agreed: Option<AcknowledgedRound>,
    /// The leader key may be moving to a new lease. Until the next proof it could be attached to
    /// either, so the grant that expires first applies. The new grant is dated from before it was
    /// requested.
    pub moving: Option<LeaseGrant>,
}

fn expires_at(grant: &LeaseGrant) -> Instant {
    grant.sent_at + Duration::from_millis(grant.ttl_ms)
}

fn margin(grant: &LeaseGrant) -> Duration {
    Duration::from_millis(margin_ms(grant.ttl_ms))
}

impl LeaseView {
    /// Whether this node's lease has expired, now or within the last `ttl`. In a DCS outage the
    /// leases of all members expire, so a missing member key does not imply a failed member.
    pub fn expired_recently(&self, ttl: Duration, now: Instant) -> bool {
        let has_expired = self
            .current
            .is_some_and(|current| expires_at(&current) <= now);
        has_expired || self.gone_at.is_some_and(|gone_at| now < gone_at + ttl)
    }
    /// The fence deadline of a lease grant.
    pub fn stop_at(&self, grant: &LeaseGrant) -> Instant {
        (grant.sent_at + Duration::from_millis(grant.ttl_ms)).minus(margin(grant))
    }
    /// The most conservative lease grant for the leader key.
    pub fn leader_grant(&self) -> Option<LeaseGrant> {
        let grant = self.leader?.grant;
        let sooner = self
            .moving
            .filter(|moving| expires_at(moving) < expires_at(&grant));
        Some(sooner.map_or(grant, |moving| LeaseGrant {
            lease: grant.lease,
            ..moving
        }))
    }
    /// The fence deadline of the leader: that of the lease grant, or that of the failsafe
    /// acknowledgements if it is later.
    fn until(&self, proof: &Proof) -> Instant {
        let grants = [Some(proof.grant), self.moving];
        let lease_deadline = grants
            .iter()
            .flatten()
            .map(|grant| self.stop_at(grant))
            .min()
            .unwrap_or_default();
        self.ack_deadline(proof)
            .map_or(lease_deadline, |agreed| agreed.max(lease_deadline))
    }
    fn ack_deadline(&self, proof: &Proof) -> Option<Instant> {
        let AcknowledgedRound {
            requested_at,
            ttl_ms,
        } = self.agreed?;
        let ttl_ms = ttl_ms.min(proof.grant.ttl_ms);
        Some(self.stop_at(&LeaseGrant {
            sent_at: requested_at,
            ttl_ms,
            ..proof.grant
        }))
    }
    /// Whether the failsafe acknowledgements of all members are still valid.
    pub fn agreed(&self, now: Instant) -> bool {
        self.kept_until().is_some_and(|until| now < until)
    }
    /// The fence deadline that follows from the failsafe acknowledgements.
    pub fn kept_until(&self) -> Option<Instant> {
        self.ack_deadline(&self.leader?)
    }
    /// Whether the lease was requested with a different TTL. The DCS may have granted more than was
    /// requested.
    pub fn has_other_ttl(&self, ttl: Duration) -> bool {
        let requested = self
            .current
            .map(|grant| grant.requested_ttl_ms.unwrap_or(grant.ttl_ms));
        requested.is_some_and(|requested| u128::from(requested) != ttl.as_millis())
    }
    /// Records that the keys are about to be moved to a new lease with this TTL.
    pub fn begin_move(&mut self, ttl: Duration, now: Instant) {
        let Some(current) = self.current.filter(|_| self.leader.is_some()) else {
            return;
        };
        let ttl_ms = millis(ttl);
        let new = LeaseGrant {
            lease: current.lease,
            sent_at: now,
            ttl_ms,
            requested_ttl_ms: Some(ttl_ms),
        };
        let sooner = self
            .moving
            .filter(|moving| expires_at(moving) < expires_at(&new));
        self.moving = Some(sooner.unwrap_or(new));
    }
    pub fn lock(&self, now: Instant) -> LeaderLock {
        match self.leader {
            Some(proof) if now < self.until(&proof) => {
                let until = self.until(&proof);
                if self.vanished {
                    LeaderLock::KeyMissing { until }
                } else {
                    LeaderLock::Held { until }
                }
            }
            _ => LeaderLock::NotHeld,
        }
    }
    /// How long a fresh lease grant may be relied on.
    pub fn usable(&self) -> Option<Duration> {
        let grant = self.leader.map(|proof| proof.grant).or(self.current)?;
        Some(Duration::from_millis(grant.ttl_ms).saturating_sub(margin(&grant)))
    }
    /// The interval between renewals of the leader lock.
    pub fn renewal_interval(&self, loop_wait: Duration) -> Option<Duration> {
        Some(loop_wait.min(self.usable()? * 2 / 5))
    }
    /// When the next renewal is due: early enough for two more attempts before the deadline, and
    /// after `loop_wait` at the latest.
    pub fn renewal_due_at(&self, loop_wait: Duration) -> Option<Instant> {
        let grant = self.current?;
        let usable = Duration::from_millis(grant.ttl_ms).saturating_sub(margin(&grant));
        Some(grant.sent_at + loop_wait.min(usable * 2 / 5))
    }
    /// Records that this node is certainly not the leader.
    pub fn lose(&mut self, now: Instant) {
        if self.leader.is_some() {
            self.lost_at = Some(now);
        }
        self.leader = None;
        self.agreed = None;
        self.moving = None;
        (self.vanished, self.expired) = (false, false);
    }
    /// Records a proof of leadership.
    pub fn prove(&mut self, grant: LeaseGrant, now: Instant) {
        self.current = Some(grant);
        self.leader = Some(Proof {
            grant,
            known_at: now,
        });
        self.agreed = None;
        self.moving = None;
        (self.vanished, self.expired) = (false, false);
        self.lost_at = None;
    }
    /// The fence order for this lease grant alone.
    pub fn order_on(&self, grant: &LeaseGrant) -> FenceOrder {
        let stop_at = self.stop_at(grant);
        FenceOrder::Armed {
            lease: grant.lease,
            stop_at,
            kill_at: stop_at + margin(grant) / 2,
        }
    }
    /// The fence order while PostgreSQL is or may become writable. Without a proof, fencing is
    /// immediate.
    pub fn fence_order(&self, now: Instant) -> FenceOrder {
        let Some(grant) = self.leader.map(|p| p.grant).or(self.current) else {
            let at = self.lost_at.unwrap_or(now);
            return FenceOrder::Armed {
                lease: pgherd_types::LeaseId::new(0),
                stop_at: at,
                kill_at: at + Duration::from_millis(500),
            };
        };
        let stop_at = match &self.leader {
            Some(proof) => self.until(proof),
            None => self.lost_at.unwrap_or(now),
        };
        let margins = [Some(grant), self.moving]
            .into_iter()
            .flatten()
            .map(|grant| margin(&grant));
        FenceOrder::Armed {
            lease: grant.lease,
            stop_at,
            kill_at: stop_at + margins.min().unwrap_or_default() / 2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::LeaseId;

    fn grant(sent_ms: u64, ttl_ms: u64) -> LeaseGrant {
        LeaseGrant {
            lease: LeaseId::new(7),
            sent_at: Instant::from_millis(sent_ms),
            ttl_ms,
            requested_ttl_ms: None,
        }
    }

    #[test]
    fn the_margin_is_a_tenth_at_least_a_second_and_less_than_half() {
        for (ttl, margin) in [
            (30_000, 3_000),
            (20_000, 2_000),
            (10_000, 1_000),
            (3_000, 1_000),
            (2_000, 999),
            (1_000, 499),
        ] {
            assert_eq!(margin_ms(ttl), margin, "ttl {ttl}");
        }
    }

    #[test]
    fn the_lock_is_held_exactly_until_the_margin() {
        let mut lease = LeaseView::default();
        lease.prove(grant(1_000, 30_000), Instant::from_millis(1_400));
        let until = Instant::from_millis(28_000);
        assert_eq!(
            lease.lock(Instant::from_millis(27_999)),
            LeaderLock::Held { until }
        );
        assert_eq!(lease.lock(until), LeaderLock::NotHeld);
        lease.vanished = true;
        assert_eq!(
            lease.lock(Instant::from_millis(5_000)),
            LeaderLock::KeyMissing { until }
        );
    }

    #[test]
    fn the_kill_follows_half_a_margin_after_the_stop_and_precedes_expiry() {
        let mut lease = LeaseView::default();
        lease.prove(grant(0, 3_000), Instant::from_millis(10));
        let FenceOrder::Armed {
            stop_at, kill_at, ..
        } = lease.fence_order(Instant::from_millis(20))
        else {
            panic!()
        };
        assert_eq!(
            (stop_at, kill_at),
            (Instant::from_millis(2_000), Instant::from_millis(2_500))
        );
    }

    #[test]
    fn a_deposed_leader_is_fenced_immediately() {
        let mut lease = LeaseView::default();
        lease.prove(grant(0, 30_000), Instant::from_millis(10));
        lease.lose(Instant::from_millis(5_000));
        let FenceOrder::Armed { stop_at, .. } = lease.fence_order(Instant::from_millis(6_000))
        else {
            panic!()
        };
        assert_eq!(stop_at, Instant::from_millis(5_000));
        assert_eq!(lease.lock(Instant::from_millis(5_000)), LeaderLock::NotHeld);
    }

    #[test]
    fn during_a_move_the_grant_that_expires_first_applies() {
        let mut lease = LeaseView::default();
        lease.prove(grant(0, 30_000), Instant::from_millis(10));
        assert!(!lease.has_other_ttl(Duration::from_secs(30)));
        lease.begin_move(Duration::from_secs(3), Instant::from_millis(5_000));
        let until = Instant::from_millis(7_000);
        assert_eq!(
            lease.lock(Instant::from_millis(5_000)),
            LeaderLock::Held { until }
        );
        let FenceOrder::Armed {
            stop_at, kill_at, ..
        } = lease.fence_order(Instant::from_millis(5_000))
        else {
            panic!()
        };
        assert_eq!((stop_at, kill_at), (until, Instant::from_millis(7_500)));
        let leader_grant = lease.leader_grant().unwrap();
        assert_eq!(
            (
                leader_grant.lease,
                leader_grant.sent_at.as_millis(),
                leader_grant.ttl_ms
            ),
            (LeaseId::new(7), 5_000, 3_000)
        );
        lease.begin_move(Duration::from_secs(60), Instant::from_millis(6_000));
        assert_eq!(
            lease.lock(Instant::from_millis(6_000)),
            LeaderLock::Held { until },
            "a second attempt extends nothing"
        );
        lease.prove(grant(6_500, 60_000), Instant::from_millis(6_600));
        assert_eq!(
            lease.lock(Instant::from_millis(6_600)),
            LeaderLock::Held {
                until: Instant::from_millis(60_500)
            }
        );
    }

    #[test]
    fn a_longer_ttl_applies_only_after_the_proof() {
        let mut lease = LeaseView::default();
        lease.prove(grant(0, 10_000), Instant::from_millis(10));
        lease.begin_move(Duration::from_secs(60), Instant::from_millis(1_000));
        assert_eq!(
            lease.lock(Instant::from_millis(1_000)),
            LeaderLock::Held {
                until: Instant::from_millis(9_000)
            }
        );
        assert_eq!(lease.leader_grant(), Some(grant(0, 10_000)));
    }

    #[test]
    fn a_ttl_longer_than_requested_does_not_cause_a_move() {
        let granted = LeaseGrant {
            requested_ttl_ms: Some(3_000),
            ..grant(0, 8_000)
        };
        let lease = LeaseView {
            current: Some(granted),
            ..LeaseView::default()
        };
        assert!(
            !lease.has_other_ttl(Duration::from_secs(3))
                && lease.has_other_ttl(Duration::from_secs(8))
        );
    }

    #[test]
    fn renewals_leave_time_for_two_retries() {
        let mut lease = LeaseView {
            current: Some(grant(0, 30_000)),
            ..LeaseView::default()
        };
        assert_eq!(
            lease.renewal_due_at(Duration::from_secs(10)),
            Some(Instant::from_millis(10_000))
        );
        lease.current = Some(grant(0, 3_000));
        assert_eq!(
            lease.renewal_due_at(Duration::from_secs(1)),
            Some(Instant::from_millis(800))
        );
    }
}
