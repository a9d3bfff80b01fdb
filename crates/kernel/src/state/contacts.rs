//! The members that are in contact with this primary while its commits are blocked. A member in
//! contact does not suspect the primary, and so takes no part in an early failover.

use alloc::collections::{BTreeMap, BTreeSet};
use pgherd_types::{Instant, MemberName, Reach, SyncName};

#[derive(Clone, Debug, Default)]
pub struct Contacts {
    polled_at: Option<Instant>,
    poll_completed_at: Option<Instant>,
    /// When each member last responded to a poll or acknowledged WAL.
    last: BTreeMap<SyncName, Instant>,
    /// The members that suspected this primary in the last poll, or had another leader.
    suspecting: BTreeSet<SyncName>,
    isolated_since: Option<Instant>,
}

impl Contacts {
    /// When the last poll was sent.
    pub fn polled_at(&self) -> Option<Instant> {
        self.polled_at
    }

    pub fn poll_completed_at(&self) -> Option<Instant> {
        self.poll_completed_at
    }

    /// `None` if the member suspects this primary.
    pub fn last(&self, member: &SyncName) -> Option<Instant> {
        let last = self.last.get(member).copied();
        last.filter(|_| !self.suspecting.contains(member))
    }

    /// When commits became blocked, while a takeover may have happened since.
    pub fn isolated_since(&self) -> Option<Instant> {
        self.isolated_since
    }

    pub fn set_isolated_since(&mut self, since: Option<Instant>) {
        self.isolated_since = since;
    }

    pub fn poll_sent(&mut self, now: Instant) {
        self.polled_at = Some(now);
    }

    pub fn poll_completed(&mut self, responses: &[(MemberName, Reach)], now: Instant) {
        self.poll_completed_at = Some(now);
        self.suspecting.clear();
        for (member, reach) in responses {
            let member = SyncName::from(member);
            match reach {
                Reach::No { .. } | Reach::NotLeader => {
                    self.last.remove(&member);
                    self.suspecting.insert(member);
                }
                Reach::Yes | Reach::Unknown => self.record(member, now),
            }
        }
    }

    pub fn record(&mut self, member: SyncName, at: Instant) {
        let last = self.last.entry(member).or_insert(at);
        *last = at.max(*last);
    }
}
