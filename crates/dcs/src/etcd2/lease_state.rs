//! Relates the keys of the v2 API to the emulated leases.

use super::Etcd2;
use super::settle::CurrentKeys;
use super::wire::Node;
use crate::emulated_lease::state::{LastWrite, LeaseState};
use crate::emulated_lease::tag::Tag;
use crate::etcd::failure::Failure;
use pgherd_types::{Instant, LeaseId};

impl LastWrite {
    pub(super) fn of(node: &Node, at: Instant) -> Self {
        Self {
            created: node.created,
            modified: node.modified,
            at: Some(at),
        }
    }
}

impl Etcd2 {
    /// The TTL that the keys get in etcd. It exceeds the one that pgherd relies on, because clock
    /// skew can make a key expire early (`super::survey`).
    pub(super) fn padded_ttl_s(&self, state: &LeaseState) -> u64 {
        state.ttl_s + self.skew_allowance_s.get()
    }

    /// True if the node is the leader key that was confirmed on this lease.
    pub(super) fn is_leader_key_of(&self, lease: LeaseId, node: &Node) -> bool {
        let is_confirmed = self
            .leases
            .with(lease, |state| state.holds_leader_key(node.created));
        is_confirmed == Some(true) && node.value == self.layout.me().as_str()
    }

    pub(super) fn lease_of_leader(&self, node: &Node) -> Option<LeaseId> {
        let has_our_name = node.value == self.layout.me().as_str();
        self.leases
            .find(|state| has_our_name && state.holds_leader_key(node.created))
    }

    /// True if this lease has owned the member key since before this index, without interruption.
    /// Then no other agent with the same name can have confirmed a leader key of this index.
    pub(super) fn owns_name_since_before(
        &self,
        lease: LeaseId,
        index: i64,
        current: &CurrentKeys<'_>,
    ) -> bool {
        current.member().is_some_and(|member| {
            member.created < index
                && Tag::parse(&member.value).is_some_and(|tag| tag.lease == lease)
        })
    }

    /// The TTL that keys of this lease get. `None` if the lease does not exist.
    ///
    /// A previous agent may have created the lease. This agent adopts it if the tag in the member
    /// key has the same ID.
    pub(super) async fn key_ttl_s(
        &self,
        lease: LeaseId,
        deadline: Instant,
    ) -> Result<Option<u64>, Failure> {
        if let Some(ttl_s) = self.leases.with(lease, |state| self.padded_ttl_s(state)) {
            return Ok(Some(ttl_s));
        }
        let snapshot = self.read_snapshot(deadline).await?;
        let Some(node) = snapshot.get(&self.layout.my_member()) else {
            return Ok(None);
        };
        let Some(tag) = Tag::parse(&node.value).filter(|tag| tag.lease == lease) else {
            return Ok(None);
        };
        let old = |node: &Node| LastWrite {
            created: node.created,
            modified: node.modified,
            at: None,
        };
        let leader = snapshot.get(&self.layout.key("leader"));
        let leader = leader
            .filter(|l| Some(l.created) == tag.leader && l.value == self.layout.me().as_str());
        let state = LeaseState {
            leader: leader.map(old),
            member: Some(old(node)),
            document: node.value.clone(),
            leader_in_tag: tag.leader,
            ..LeaseState::new(tag.ttl_s)
        };
        let ttl_s = self.padded_ttl_s(&state);
        self.leases.adopt(lease, state);
        Ok(Some(ttl_s))
    }
}
