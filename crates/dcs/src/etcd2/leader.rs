//! Acquires and releases the leader key.
//!
//! The v2 API cannot check other keys when it creates the leader key. After creating the key, this
//! member therefore reads all keys and **confirms** it: the member must still own its name, and the
//! `sync` key must not have changed since it decided to take over.
//!
//! One read is sufficient. A former leader changes the `sync` key only while it holds the leader
//! key, and its key was deleted before ours was created.

use super::Etcd2;
use super::request::send;
use super::settle::{CurrentKeys, NextStep};
use super::wire::{Guard, Node, Request};
use crate::emulated_lease::state::LastWrite;
use crate::port::DcsWrites;
use crate::{codec, conditional};
use async_trait::async_trait;
use pgherd_clock::boottime;
use pgherd_types::{DcsError, DcsResult, DcsWrite, Instant, LeaseId, RevisionGuard, StatusKey};

/// Suppresses the removal of stray leader keys while an acquisition is in progress.
struct Acquiring<'a>(&'a Etcd2);

impl<'a> Acquiring<'a> {
    fn begin(etcd: &'a Etcd2) -> Self {
        etcd.acquiring.set(etcd.acquiring.get() + 1);
        Self(etcd)
    }
}

impl Drop for Acquiring<'_> {
    fn drop(&mut self) {
        self.0.acquiring.set(self.0.acquiring.get() - 1);
    }
}

#[async_trait(?Send)]
impl DcsWrites for Etcd2 {
    async fn acquire(
        &self,
        lease: LeaseId,
        sync: RevisionGuard,
        deadline: Instant,
    ) -> DcsResult<()> {
        let _acquiring = Acquiring::begin(self);
        let response = match self.acquire_and_confirm(lease, sync, deadline).await {
            Err(DcsError::Conflict) if self.remove_own_leader_key_without_ttl(deadline).await? => {
                self.acquire_and_confirm(lease, sync, deadline).await
            }
            response => response,
        };
        let unanswered = matches!(response, Err(DcsError::OutcomeUnknown(_)));
        self.leases
            .with(lease, |state| state.acquire_unconfirmed = unanswered);
        response
    }

    /// Writes the status before removing the key. Otherwise a fast successor would read a stale
    /// status, as after a crash. The two steps are not atomic, so `ended_on` is weakened: the leader
    /// may continue if the second step fails.
    async fn release(
        &self,
        lease: LeaseId,
        status: Option<StatusKey>,
        deadline: Instant,
    ) -> DcsResult<()> {
        if let Some(status) = status {
            let status = StatusKey {
                ended_on: None,
                // This also discards the value that the status has inherited.
                shut_down_on: status.ended_on,
                ..status
            };
            let value = |previous: Option<&[u8]>| codec::rewrite_status(&status, previous);
            self.put_as_leader(lease, "status", value, deadline).await?;
        }
        let key = self.layout.key("leader");
        let next_step = |current: &CurrentKeys<'_>| match current
            .leader_key_of(lease)
            .or(current.own_leader_key_without_ttl())
        {
            Some(node) => NextStep::Try(Request::delete(&key, node.modified)),
            None if current.maybe_written => NextStep::Done,
            None => NextStep::Fail(DcsError::Conflict),
        };
        self.settle(None, &next_step, deadline).await?;
        self.leases.with(lease, |state| state.leader = None);
        Ok(())
    }

    async fn move_keys(
        &self,
        from: LeaseId,
        to: LeaseId,
        prove_leader: bool,
        deadline: Instant,
    ) -> DcsResult<()> {
        self.move_our_keys(from, to, prove_leader, deadline).await
    }

    async fn write(
        &self,
        lease: Option<LeaseId>,
        write: DcsWrite,
        deadline: Instant,
    ) -> DcsResult<()> {
        self.guarded_write(lease, write, deadline).await
    }
}

impl Etcd2 {
    async fn acquire_and_confirm(
        &self,
        lease: LeaseId,
        sync: RevisionGuard,
        deadline: Instant,
    ) -> DcsResult<()> {
        let ttl_s = self.live_ttl_s(lease, deadline).await?;
        let (key, me) = (self.layout.key("leader"), self.layout.me().as_str());
        let create = Request::put(&key, me, Some(ttl_s), Guard::Absent);
        let last_request_unconfirmed = self
            .leases
            .with(lease, |state| state.acquire_unconfirmed)
            .unwrap_or(false);
        self.leases
            .with(lease, |state| state.expect_duplicates(boottime()));
        let is_ours = |current: &CurrentKeys<'_>, node: &Node| {
            let maybe_created_by_us = current.maybe_written || last_request_unconfirmed;
            self.is_leader_key_of(lease, node)
                || (maybe_created_by_us
                    && node.value == me
                    && self.owns_name_since_before(lease, node.created, current))
        };
        let next_step = |current: &CurrentKeys<'_>| match current.leader() {
            None => NextStep::Try(create.clone()),
            // The key predates the caller's lease, so its TTL must be reset.
            Some(node) if is_ours(current, node) => {
                NextStep::Try(Request::refresh(&key, ttl_s, node.modified))
            }
            Some(_) => NextStep::Fail(DcsError::Conflict),
        };
        let settled = self
            .settle(Some(create.clone()), &next_step, deadline)
            .await?;
        let Some(node) = settled.node else {
            return Err(DcsError::Conflict);
        };
        let last_write = LastWrite::of(&node, settled.sent_at);
        if self.is_leader_key_of(lease, &node) {
            self.leases
                .with(lease, |state| state.leader = Some(last_write));
            return Ok(());
        }
        match self.confirm(lease, &node, sync, deadline).await {
            Ok(()) => self
                .leases
                .with(lease, |state| state.leader = Some(last_write))
                .ok_or(DcsError::LeaseExpired),
            Err(cause @ DcsError::OutcomeUnknown(_)) => Err(cause),
            Err(cause) => {
                self.delete_leader_key(&node, deadline).await?;
                Err(cause)
            }
        }
    }

    /// Returns true if such a key was removed. Two agents may have the same name, but only one can
    /// remove the key, and only one can create its replacement.
    async fn remove_own_leader_key_without_ttl(&self, deadline: Instant) -> DcsResult<bool> {
        let key = self.layout.key("leader");
        let next_step = |current: &CurrentKeys<'_>| match current.own_leader_key_without_ttl() {
            Some(node) => NextStep::Try(Request::delete(&key, node.modified)),
            None => NextStep::Fail(DcsError::Conflict),
        };
        match self.settle(None, &next_step, deadline).await {
            Ok(_) => Ok(true),
            Err(DcsError::Conflict) => Ok(false),
            Err(cause) => Err(cause),
        }
    }

    async fn confirm(
        &self,
        lease: LeaseId,
        node: &Node,
        sync: RevisionGuard,
        deadline: Instant,
    ) -> DcsResult<()> {
        let judged_by = conditional::compared(sync);
        let key = self.layout.key("sync");
        let next_step = |current: &CurrentKeys<'_>| {
            let key_exists = current
                .leader()
                .is_some_and(|now| now.created == node.created && now.value == node.value);
            let name_is_ours = current.member().is_none()
                || self.owns_name_since_before(lease, node.created, current);
            let sync_index = current.get(&key).map_or(0, |sync| sync.modified);
            let sync_is_unchanged = judged_by.is_none_or(|index| index == sync_index);
            if key_exists && name_is_ours && sync_is_unchanged {
                NextStep::Done
            } else {
                NextStep::Fail(DcsError::Conflict)
            }
        };
        self.settle(None, &next_step, deadline).await.map(drop)
    }

    /// Removes a leader key that this member created but could not confirm.
    async fn delete_leader_key(&self, node: &Node, deadline: Instant) -> DcsResult<()> {
        let key = self.layout.key("leader");
        let next_step = |current: &CurrentKeys<'_>| match current.leader() {
            Some(now) if now.created == node.created => {
                NextStep::Try(Request::delete(&key, now.modified))
            }
            _ => NextStep::Done,
        };
        self.settle(None, &next_step, deadline).await.map(drop)
    }

    /// Removes an unused leader key with this member's name, which a delayed duplicate request may
    /// have created.
    ///
    /// Makes a single attempt, conditional on the key being unchanged: a new acquisition may have
    /// started in the meantime, and it would modify the key.
    pub(super) async fn remove_stray_leader_key(
        &self,
        lease: LeaseId,
        deadline: Instant,
    ) -> DcsResult<()> {
        let snapshot = self.read_snapshot(deadline).await?;
        let current = CurrentKeys::of(self, &snapshot);
        let stray = current.leader().filter(|node| {
            node.value == self.layout.me().as_str()
                && self.lease_of_leader(node).is_none()
                && self.owns_name_since_before(lease, node.created, &current)
        });
        if self.acquiring.get() > 0 {
            return Ok(());
        }
        if let Some(node) = stray {
            log::info!(
                "removing this node's leader key, because etcd never confirmed that it was created"
            );
            let request = Request::delete(&self.layout.key("leader"), node.modified);
            send(&self.client, &request, deadline).await?;
        }
        let now = boottime();
        self.leases.with(lease, |state| {
            state.duplicates_until = state.duplicates_until.filter(|until| now < *until)
        });
        Ok(())
    }
}
