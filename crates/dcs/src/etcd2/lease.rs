//! Renews the keys of an emulated lease. Each renewal rewrites a key with its TTL, on the condition
//! that the key has not changed since the last write.

use super::Etcd2;
use super::request::send;
use super::settle::{CurrentKeys, NextStep, Settled};
use super::wire::{Guard, Node, Request};
use crate::emulated_lease::state::{LastWrite, LeaseState, latest};
use crate::emulated_lease::synthetic_lease;
use crate::emulated_lease::tag::Tag;
use crate::port::DcsLeases;
use async_trait::async_trait;
use futures_util::future::{Either, select};
use pgherd_clock::boottime;
use pgherd_types::{DcsError, DcsResult, Instant, LeaseGrant, LeaseId};
use std::pin::pin;
use std::time::Duration;

/// How long the renewal of the leader key waits for that of the member key.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);
const CONTRADICTION: &str = "etcd returned inconsistent responses about this node's keys";

#[async_trait(?Send)]
impl DcsLeases for Etcd2 {
    /// The lease is granted only after a quorum read has shown that etcd is available.
    async fn grant(&self, ttl: Duration, deadline: Instant) -> DcsResult<LeaseGrant> {
        let ttl_s = u64::try_from(ttl.as_millis().div_ceil(1000).max(1)).unwrap_or(u64::MAX / 2000);
        let read = self.settle(None, &|_| NextStep::Done, deadline).await?;
        let lease = self.leases.grant(ttl_s);
        let requested_ttl_ms = u64::try_from(ttl.as_millis()).ok();
        Ok(LeaseGrant {
            lease,
            sent_at: read.sent_at,
            ttl_ms: ttl_s * 1000,
            requested_ttl_ms,
        })
    }

    async fn renew(
        &self,
        lease: LeaseId,
        prove_leader: bool,
        deadline: Instant,
    ) -> DcsResult<LeaseGrant> {
        if self.key_ttl_s(lease, deadline).await?.is_none() {
            return Err(DcsError::LeaseExpired);
        }
        let sent_at = if prove_leader {
            self.renew_both(lease, deadline).await
        } else {
            self.renew_member_key(lease, deadline).await
        };
        let sent_at = match sent_at {
            Err(DcsError::LeaseExpired) => {
                self.leases.remove(lease);
                return Err(DcsError::LeaseExpired);
            }
            sent_at => sent_at?,
        };
        let ttl_s = self
            .leases
            .with(lease, |state| state.ttl_s)
            .ok_or(DcsError::LeaseExpired)?;
        Ok(LeaseGrant {
            lease,
            sent_at,
            ttl_ms: ttl_s * 1000,
            requested_ttl_ms: None,
        })
    }

    /// The v2 API rounds the remaining seconds of a key up.
    async fn leader_lease_remaining(
        &self,
        _lease: LeaseId,
        deadline: Instant,
    ) -> DcsResult<Option<Duration>> {
        let snapshot = self.read_snapshot(deadline).await;
        let snapshot = snapshot?;
        let ttl_s = snapshot
            .get(&self.layout.key("leader"))
            .and_then(|key| key.ttl);
        Ok(ttl_s.map(|ttl_s| Duration::from_secs(u64::try_from(ttl_s - 1).unwrap_or(0))))
    }

    /// Removes the keys of this lease if they have not changed. A failure is harmless, because the
    /// keys expire.
    async fn revoke(&self, lease: LeaseId, deadline: Instant) {
        let state = self.leases.remove(lease);
        let Some(LeaseState { leader, claim, .. }) = state else {
            return;
        };
        let Ok(snapshot) = self.read_snapshot(deadline).await else {
            return;
        };
        let deletion = |name: &str, created: Option<i64>| {
            let node = snapshot
                .get(&self.layout.key(name))
                .filter(|node| Some(node.created) == created);
            node.map(|node| Request::delete(&self.layout.key(name), node.modified))
        };
        let member = snapshot.get(&self.layout.my_member());
        let member =
            member.filter(|node| Tag::parse(&node.value).is_some_and(|tag| tag.lease == lease));
        let requests = [
            deletion("leader", leader.map(|last_write| last_write.created)),
            deletion("initialize", claim),
            member.map(|node| Request::delete(&self.layout.my_member(), node.modified)),
        ];
        for request in requests.into_iter().flatten() {
            let _ = send(&self.client, &request, deadline).await;
        }
    }
}

impl Etcd2 {
    /// The TTL of the keys of a lease that must still exist.
    pub(super) async fn live_ttl_s(&self, lease: LeaseId, deadline: Instant) -> DcsResult<u64> {
        let ttl_s = self.key_ttl_s(lease, deadline).await?;
        ttl_s.ok_or(DcsError::LeaseExpired)
    }

    /// The leader key alone proves leadership. A slow renewal of the member key is not awaited,
    /// because the kernel detects a missing member key independently.
    async fn renew_both(&self, lease: LeaseId, deadline: Instant) -> DcsResult<Instant> {
        let leader = self.renew_leader_key(lease, deadline);
        let member = self.renew_member_key(lease, deadline);
        let (proven, renewed) = match select(pin!(leader), pin!(member)).await {
            Either::Left((proven, member)) => (
                proven,
                tokio::time::timeout(MEMBER_TIMEOUT, member).await.ok(),
            ),
            Either::Right((renewed, leader)) => (leader.await, Some(renewed)),
        };
        if !matches!(renewed, Some(Ok(_))) {
            log::debug!("the member key was not renewed in time");
        }
        proven
    }

    /// A successful renewal proves that this member holds the leader lock. Returns the time at
    /// which the TTL starts.
    async fn renew_leader_key(&self, lease: LeaseId, deadline: Instant) -> DcsResult<Instant> {
        let Some((last_write, ttl_s)) = self
            .leases
            .with(lease, |state| (state.leader, self.padded_ttl_s(state)))
        else {
            return Err(DcsError::LeaseExpired);
        };
        let key = self.layout.key("leader");
        let first = last_write.map(|last_write| Request::refresh(&key, ttl_s, last_write.modified));
        let next_step = |current: &CurrentKeys<'_>| match current.leader_key_of(lease) {
            Some(node) if !self.taken_by_patroni(current) => {
                NextStep::Try(Request::refresh(&key, ttl_s, node.modified))
            }
            None if current.leader_is_free() => {
                if last_write.is_some() && self.may_have_expired(lease, last_write) {
                    NextStep::Fail(DcsError::LeaseExpired)
                } else {
                    NextStep::Fail(DcsError::KeyMissing)
                }
            }
            _ => NextStep::Fail(DcsError::Conflict),
        };
        let response = self.settle(first, &next_step, deadline).await;
        match response {
            Ok(Settled {
                node: Some(node),
                sent_at,
            }) if self.is_leader_key_of(lease, &node) => {
                self.leases.with(lease, |state| {
                    state.leader = Some(latest(state.leader, LastWrite::of(&node, sent_at)))
                });
                Ok(sent_at)
            }
            Ok(_) => Err(DcsError::OutcomeUnknown(CONTRADICTION.into())),
            Err(cause @ (DcsError::Conflict | DcsError::KeyMissing)) => {
                // A lost leader key cannot reappear, because a new key has a different creation
                // index.
                self.leases.with(lease, |state| {
                    state.leader = state
                        .leader
                        .filter(|now| Some(now.created) != last_write.map(|k| k.created))
                });
                Err(cause)
            }
            Err(cause) => Err(cause),
        }
    }

    fn may_have_expired(&self, lease: LeaseId, last_write: Option<LastWrite>) -> bool {
        self.leases
            .with(lease, |state| {
                state.may_have_expired(last_write, boottime())
            })
            .unwrap_or(true)
    }

    /// A Patroni instance with the same name also renews this leader key, because it compares only
    /// the name. It writes the member key without a tag.
    fn taken_by_patroni(&self, current: &CurrentKeys<'_>) -> bool {
        current
            .member()
            .is_some_and(|member| Tag::parse(&member.value).is_none())
    }

    /// Also renews the bootstrap claim. If there is no member key, a read verifies that etcd is
    /// available.
    async fn renew_member_key(&self, lease: LeaseId, deadline: Instant) -> DcsResult<Instant> {
        self.renew_claim(lease, deadline).await?;
        let may_have_stray_key = self
            .leases
            .with(lease, |state| {
                state.leader.is_none() && state.duplicates_until.is_some()
            })
            .unwrap_or(false);
        if may_have_stray_key {
            self.remove_stray_leader_key(lease, deadline).await?;
        }
        let (state, last_write) = match self
            .leases
            .with(lease, |state| (state.clone(), state.member))
        {
            None => return Err(DcsError::LeaseExpired),
            Some((_, None)) => {
                return Ok(self
                    .settle(None, &|_| NextStep::Done, deadline)
                    .await?
                    .sent_at);
            }
            Some((state, Some(last_write))) => (state, last_write),
        };
        let key = self.layout.my_member();
        let tag = self.leases.tag(lease).ok_or(DcsError::LeaseExpired)?;
        let ttl_s = self.padded_ttl_s(&state);
        // The next agent on this host uses the tag to determine whether it owns the leader key.
        let tag_is_current = state.leader_in_tag == tag.leader;
        let renewal = |document: &str, modified: i64| {
            if tag_is_current {
                return Request::refresh(&key, ttl_s, modified);
            }
            let value = tag.add_to(document);
            Request::put(&key, &value, Some(ttl_s), Guard::At(modified))
        };
        let next_step = |current: &CurrentKeys<'_>| match current.member() {
            Some(node) if Tag::parse(&node.value).is_some_and(|tag| tag.lease == lease) => {
                NextStep::Try(renewal(&node.value, node.modified))
            }
            None if !self.may_have_expired(lease, Some(last_write)) => NextStep::Done,
            _ => NextStep::Fail(DcsError::LeaseExpired),
        };
        let first = renewal(&state.document, last_write.modified);
        let settled = self.settle(Some(first), &next_step, deadline).await?;
        self.leases.with(lease, |state| match &settled.node {
            Some(node) => {
                state.member = Some(latest(state.member, LastWrite::of(node, settled.sent_at)));
                state.leader_in_tag = tag.leader;
            }
            None => state.member = state.member.filter(|now| now.created != last_write.created),
        });
        Ok(settled.sent_at)
    }

    /// Replaces the member key of any earlier agent with this name.
    pub(super) async fn put_member(
        &self,
        lease: LeaseId,
        document: &str,
        deadline: Instant,
    ) -> DcsResult<()> {
        let key = self.layout.my_member();
        let ttl_s = self.live_ttl_s(lease, deadline).await?;
        let tag = self.leases.tag(lease).ok_or(DcsError::LeaseExpired)?;
        let value = tag.add_to(document);
        let put = |modified: i64| Request::put(&key, &value, Some(ttl_s), Guard::At(modified));
        let first = self
            .leases
            .with(lease, |state| state.member)
            .flatten()
            .map(|last_write| put(last_write.modified));
        let next_step = |current: &CurrentKeys<'_>| match current.member() {
            Some(node) if Tag::parse(&node.value).is_some_and(|tag| tag.lease == lease) => {
                NextStep::Try(put(node.modified))
            }
            None => NextStep::Try(Request::put(&key, &value, Some(ttl_s), Guard::Absent)),
            // Recreate the key, so that its creation index records since when this agent has owned
            // the name.
            Some(_) => NextStep::Try(Request::set(&key, &value, ttl_s)),
        };
        let settled = self.settle(first, &next_step, deadline).await?;
        self.leases.with(lease, |state| {
            state.member = settled
                .node
                .as_ref()
                .map(|node| latest(state.member, LastWrite::of(node, settled.sent_at)));
            state.leader_in_tag = tag.leader;
            state.document = document.to_owned();
        });
        Ok(())
    }

    /// The v2 API has no transactions, so the keys are moved one at a time. Each step is
    /// idempotent.
    pub(super) async fn move_our_keys(
        &self,
        from: LeaseId,
        to: LeaseId,
        prove_leader: bool,
        deadline: Instant,
    ) -> DcsResult<()> {
        let ttl_s = self.live_ttl_s(to, deadline).await?;
        let _ = self.key_ttl_s(from, deadline).await?;
        let leader_key = self.layout.key("leader");
        let next_step = |current: &CurrentKeys<'_>| match current
            .leader_key_of(from)
            .or(current.leader_key_of(to))
        {
            Some(node) => NextStep::Try(Request::refresh(&leader_key, ttl_s, node.modified)),
            None if !prove_leader => NextStep::Done,
            None if current.leader_is_free() => NextStep::Fail(DcsError::KeyMissing),
            None => NextStep::Fail(DcsError::Conflict),
        };
        let leader = self.settle(None, &next_step, deadline).await?;
        let leader = leader.node.map(|node| LastWrite::of(&node, leader.sent_at));
        let document_of = |lease| self.leases.with(lease, |state| state.document.clone());
        let document = document_of(from)
            .or_else(|| document_of(to))
            .unwrap_or_default();
        let guaranteed_ttl_s = self.leases.with(to, |state| state.ttl_s).unwrap_or(1);
        let tag = Tag {
            lease: to,
            ttl_s: guaranteed_ttl_s,
            leader: leader.map(|last_write| last_write.created),
        };
        let member_key = self.layout.my_member();
        let next_step = |current: &CurrentKeys<'_>| match current
            .member()
            .map(|node| (node, Tag::parse(&node.value)))
        {
            Some((node, Some(old_tag))) if old_tag.lease == from || old_tag.lease == to => {
                let value = tag.add_to(&node.value);
                NextStep::Try(Request::put(
                    &member_key,
                    &value,
                    Some(ttl_s),
                    Guard::At(node.modified),
                ))
            }
            _ => NextStep::Done,
        };
        let member = self.settle(None, &next_step, deadline).await?;
        let claim = self.leases.with(from, |state| {
            state.leader = None;
            state.member = None;
            state.claim.take()
        });
        self.leases.with(to, |state| {
            state.leader = leader.map(|last_write| latest(state.leader, last_write));
            state.member = member
                .node
                .as_ref()
                .map(|node| latest(state.member, LastWrite::of(node, member.sent_at)));
            state.claim = state.claim.or(claim.flatten());
            state.document = document;
            state.leader_in_tag = tag.leader;
        });
        Ok(())
    }

    /// If this agent exits during bootstrap, the claim expires and another member can try.
    async fn renew_claim(&self, lease: LeaseId, deadline: Instant) -> DcsResult<()> {
        let claim = self.leases.with(lease, |state| {
            state
                .claim
                .map(|created| (created, self.padded_ttl_s(state)))
        });
        let Some((created, ttl_s)) = claim.flatten() else {
            return Ok(());
        };
        let key = self.layout.key("initialize");
        let next_step = |current: &CurrentKeys<'_>| match current.get(&key) {
            Some(node) if node.created == created && node.value.is_empty() => {
                NextStep::Try(Request::refresh(&key, ttl_s, node.modified))
            }
            _ => NextStep::Done,
        };
        if self
            .settle(None, &next_step, deadline)
            .await?
            .node
            .is_none()
        {
            self.leases.with(lease, |state| {
                state.claim = state.claim.filter(|now| *now != created)
            });
        }
        Ok(())
    }
}

/// The lease of a key with an unknown owner; `None` if the key never expires.
pub(super) fn foreign_lease(node: &Node) -> Option<LeaseId> {
    node.ttl.map(|_| synthetic_lease(node.created))
}
