//! Failsafe acknowledgements: those that this node has given, and those that it was refused as the
//! primary. The ones that it has received extend the leader lock and are in [`super::lease`].

use alloc::collections::BTreeMap;
use alloc::{string::String, vec::Vec};
use core::time::Duration;
use pgherd_types::{Instant, LeaderKey, LeaseId, MemberDoc, MemberName};

/// Members and their API URLs, as stored in the `failsafe` key.
pub type Topology = BTreeMap<MemberName, String>;

/// A failsafe acknowledgement by this node, which keeps it out of elections.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailsafeAck {
    /// The primary.
    pub to: MemberName,
    /// When the acknowledgement was given.
    pub at: Instant,
    /// The minimum duration. The acknowledgement lasts longer if `ttl` has been raised since.
    pub lasts: Duration,
}

/// The record of this node's failsafe acknowledgements, which survives a restart of the agent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FailsafeAcks {
    /// Acknowledgements before this time are unknown.
    pub known_since: Instant,
    pub last: Option<FailsafeAck>,
}

#[derive(Clone, Debug, Default)]
pub struct FailsafeMemory {
    acks: FailsafeAcks,
    /// No primary relies on the acknowledgements that this node gave until this time.
    released: Option<Instant>,
    /// When this primary last requested acknowledgements.
    requested_at: Option<Instant>,
    refused_by: Vec<MemberName>,
    /// The TTL before it was lowered, and the lease of the leader key at that time.
    ttl_before: Option<(Duration, Option<LeaseId>)>,
}

impl FailsafeMemory {
    pub fn new(acks: FailsafeAcks) -> Self {
        Self {
            acks,
            ..Self::default()
        }
    }

    /// The acknowledgements that this node has given.
    pub fn acks(&self) -> &FailsafeAcks {
        &self.acks
    }

    /// When this node last gave an acknowledgement, or may have.
    fn latest_at(&self) -> Instant {
        let last = self.acks.last.as_ref();
        last.map_or(self.acks.known_since, |ack| ack.at)
    }

    /// Identifies the latest acknowledgement in the member keys.
    pub fn ack_id(&self) -> u64 {
        self.latest_at().as_millis()
    }

    /// Whether the leader has confirmed that it relies on no acknowledgement of this node.
    pub fn is_released(&self) -> bool {
        self.released >= Some(self.latest_at())
    }

    pub fn release(&mut self) {
        self.released = Some(self.latest_at());
    }

    /// Only the ID of the latest acknowledgement shows that the leader's key was written after it.
    pub fn is_released_by(&self, leader: &MemberDoc, me: &MemberName) -> bool {
        leader.failsafe_releases.get(me) == Some(&self.ack_id())
    }

    /// The members that gave this primary no acknowledgement in the last round.
    pub fn refused_by(&self) -> &[MemberName] {
        &self.refused_by
    }

    /// How long an acknowledgement lasts. A leader that has not yet seen a lowered `ttl` relies on
    /// the previous one.
    pub fn ack_duration(&self, ttl: Duration) -> Duration {
        self.ttl_before.map_or(ttl, |(before, _)| before.max(ttl))
    }

    pub fn acknowledge(&mut self, to: MemberName, ttl: Duration, now: Instant) {
        self.acks.last = Some(FailsafeAck {
            to,
            at: now,
            lasts: self.ack_duration(ttl),
        });
    }

    pub fn requested_at(&self) -> Option<Instant> {
        self.requested_at
    }

    pub fn round_began(&mut self, now: Instant) {
        self.requested_at = Some(now);
    }

    pub fn round_ended(&mut self, refused_by: Vec<MemberName>) {
        self.refused_by = refused_by;
    }

    pub fn ttl_lowered(&mut self, before: Duration, leader_lease: Option<LeaseId>) {
        self.ttl_before = Some((before, leader_lease));
    }

    /// A new leader relies on no earlier acknowledgement, and a new lease has the current `ttl`.
    pub fn leader_read(&mut self, leader: &LeaderKey) {
        self.acks.last.take_if(|ack| ack.to != leader.name);
        self.ttl_before
            .take_if(|(_, lease)| leader.lease.is_some() && leader.lease != *lease);
    }
}
