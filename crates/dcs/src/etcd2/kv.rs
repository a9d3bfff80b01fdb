//! The writes and their conditions.
//!
//! The v2 API can check only the key being written. A leader therefore reads the leader key first,
//! and then writes on the condition that the target key is unchanged. A delayed duplicate of the
//! write fails if a new leader has written that key.

use super::Etcd2;
use super::request::send;
use super::settle::{CurrentKeys, NextStep};
use super::wire::{Guard, Request};
use crate::etcd::failure::Failure;
use crate::http::retries::Retries;
use crate::{codec, conditional};
use NextStep::{Done, Fail, Try};
use pgherd_types::{DcsError, DcsResult, DcsWrite, Instant, LeaseId, SyncWrite, Timeline};

const CLAIM_UNCONFIRMED: &str =
    "etcd did not confirm this node's claim to bootstrap the cluster; the claim will expire";

/// The conversion is lossless, because the codec writes only JSON and numbers.
fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

impl Etcd2 {
    /// Retries until the outcome is known. The deletion is idempotent.
    pub(super) async fn remove_prefix(&self, deadline: Instant) -> DcsResult<()> {
        let request = Request::delete_all(self.layout.prefix());
        let mut retries = Retries::default();
        loop {
            match send(&self.client, &request, deadline).await {
                Ok(_) => return Ok(()), // even if there were no keys
                Err(Failure::NoResponse { .. }) if retries.wait_within(deadline).await => {}
                Err(failure) => return Err(DcsError::from(failure)),
            }
        }
    }

    pub(super) async fn guarded_write(
        &self,
        lease: Option<LeaseId>,
        write: DcsWrite,
        deadline: Instant,
    ) -> DcsResult<()> {
        match &write {
            DcsWrite::AdoptInitialize(id) => {
                return self.adopt_initialize(&id.to_string(), deadline).await;
            }
            DcsWrite::ReplaceConfig { .. }
            | DcsWrite::SetFailover { .. }
            | DcsWrite::Operation(_)
            | DcsWrite::Records(_)
            | DcsWrite::ClusterId(_)
            | DcsWrite::Site(_)
            | DcsWrite::ConfigHistory { .. }
            | DcsWrite::ClearFailover { .. } => {
                return self.operators_write(&write, deadline).await;
            }
            _ => {}
        }
        let lease = lease.ok_or(DcsError::LeaseExpired)?;
        let ttl_s = self.live_ttl_s(lease, deadline).await?;
        match write {
            DcsWrite::ClaimInitialize => self.claim_initialize(lease, ttl_s, deadline).await,
            DcsWrite::FinishInitialize(id) => {
                self.finish_initialize(lease, &id.to_string(), deadline)
                    .await
            }
            DcsWrite::DropInitialize => self.drop_initialize(lease, deadline).await,
            DcsWrite::Member(doc) => {
                self.put_member(lease, &text(&codec::encode_member(&doc)), deadline)
                    .await
            }
            DcsWrite::Status(_)
            | DcsWrite::LegacyOptime(_)
            | DcsWrite::FailoverHistory(_)
            | DcsWrite::History(_)
            | DcsWrite::Failsafe(_) => {
                let value = |previous: Option<&[u8]>| codec::leaders_value(&write, previous);
                self.put_as_leader(lease, write.key(), value, deadline)
                    .await
            }
            DcsWrite::ChangeSystem(_) => Err(crate::port::no_transactions()),
            DcsWrite::ReserveTimeline { timeline, seen } => {
                self.reserve_timeline(lease, timeline, seen, deadline).await
            }
            DcsWrite::Config(text) => self.put_missing_config(lease, &text, deadline).await,
            DcsWrite::Sync(write) => self.write_sync(lease, &write, deadline).await,
            DcsWrite::DropSync { seen } => self.drop_sync(lease, seen.number(), deadline).await,
            DcsWrite::AdoptInitialize(_)
            | DcsWrite::ReplaceConfig { .. }
            | DcsWrite::SetFailover { .. }
            | DcsWrite::Operation(_)
            | DcsWrite::Records(_)
            | DcsWrite::ClusterId(_)
            | DcsWrite::Site(_)
            | DcsWrite::ConfigHistory { .. }
            | DcsWrite::ClearFailover { .. } => self.operators_write(&write, deadline).await,
        }
    }

    /// Any member may write these keys on behalf of an operator, so the condition is the index of
    /// the key rather than the leader key.
    async fn operators_write(&self, write: &DcsWrite, deadline: Instant) -> DcsResult<()> {
        let key = self.layout.key(write.key());
        let (value, guard) = codec::operators_value(write)?;
        let expected = conditional::compared(guard);
        let value = text(&value);
        let next_step = |current: &CurrentKeys<'_>| {
            let node = current.get(&key);
            match expected {
                _ if current.maybe_written && node.is_some_and(|node| node.value == value) => Done,
                Some(expected) if node.map_or(0, |node| node.modified) != expected => {
                    Fail(DcsError::Conflict)
                }
                _ => Try(Request::put(&key, &value, None, Guard::of(node))),
            }
        };
        self.settle(None, &next_step, deadline).await.map(drop)
    }

    /// All members write the same value. If the response is lost, the owner of the claim cannot be
    /// determined, and the claim must expire.
    async fn claim_initialize(
        &self,
        lease: LeaseId,
        ttl_s: u64,
        deadline: Instant,
    ) -> DcsResult<()> {
        let key = self.layout.key("initialize");
        let claim = Request::put(&key, "", Some(ttl_s), Guard::Absent);
        let next_step = |current: &CurrentKeys<'_>| match current.get(&key) {
            None => Try(claim.clone()),
            Some(node) if self.claimed(lease, node.created) => Done,
            Some(node) if current.maybe_written && node.value.is_empty() => {
                Fail(DcsError::OutcomeUnknown(CLAIM_UNCONFIRMED.into()))
            }
            Some(_) => Fail(DcsError::Conflict),
        };
        let settled = self
            .settle(Some(claim.clone()), &next_step, deadline)
            .await?;
        if let Some(node) = settled.node {
            self.leases
                .with(lease, |state| state.claim = Some(node.created));
        }
        Ok(())
    }

    fn claimed(&self, lease: LeaseId, created: i64) -> bool {
        self.leases
            .with(lease, |state| state.claim == Some(created))
            .unwrap_or(false)
    }

    async fn finish_initialize(
        &self,
        lease: LeaseId,
        id: &str,
        deadline: Instant,
    ) -> DcsResult<()> {
        let key = self.layout.key("initialize");
        let next_step = |current: &CurrentKeys<'_>| match current.get(&key) {
            Some(node) if node.value.is_empty() && self.claimed(lease, node.created) => {
                Try(Request::put(&key, id, None, Guard::At(node.modified)))
            }
            Some(node) if current.maybe_written && node.value == id => Done,
            _ => Fail(DcsError::Conflict),
        };
        self.settle(None, &next_step, deadline).await?;
        self.leases.with(lease, |state| state.claim = None);
        Ok(())
    }

    async fn drop_initialize(&self, lease: LeaseId, deadline: Instant) -> DcsResult<()> {
        let key = self.layout.key("initialize");
        let next_step = |current: &CurrentKeys<'_>| match current.get(&key) {
            Some(node) if node.value.is_empty() && self.claimed(lease, node.created) => {
                Try(Request::delete(&key, node.modified))
            }
            None if current.maybe_written => Done,
            _ => Fail(DcsError::Conflict),
        };
        self.settle(None, &next_step, deadline).await?;
        self.leases.with(lease, |state| state.claim = None);
        Ok(())
    }

    async fn adopt_initialize(&self, id: &str, deadline: Instant) -> DcsResult<()> {
        let key = self.layout.key("initialize");
        let create = Request::put(&key, id, None, Guard::Absent);
        let next_step = |current: &CurrentKeys<'_>| match current.get(&key) {
            None => Try(create.clone()),
            Some(node) if current.maybe_written && node.value == id => Done,
            Some(_) => Fail(DcsError::Conflict),
        };
        self.settle(Some(create.clone()), &next_step, deadline)
            .await
            .map(drop)
    }

    /// `value` computes the new value from the previous one.
    pub(super) async fn put_as_leader(
        &self,
        lease: LeaseId,
        name: &str,
        value: impl Fn(Option<&[u8]>) -> Vec<u8>,
        deadline: Instant,
    ) -> DcsResult<()> {
        let key = self.layout.key(name);
        let next_step = |current: &CurrentKeys<'_>| {
            let node = current.get(&key);
            let value = text(&value(node.map(|node| node.value.as_bytes())));
            match node {
                Some(present) if current.maybe_written && present.value == value => Done,
                _ if current.leader_key_of(lease).is_some() => {
                    Try(Request::put(&key, &value, None, Guard::of(node)))
                }
                _ => Fail(DcsError::Conflict),
            }
        };
        self.settle(None, &next_step, deadline).await.map(drop)
    }

    /// A timeline must never be reserved twice. If the response is lost, the number in the key may
    /// come from a delayed request of a former leader, so it is skipped and the next number is
    /// reserved.
    async fn reserve_timeline(
        &self,
        lease: LeaseId,
        timeline: Timeline,
        expected: Option<Timeline>,
        deadline: Instant,
    ) -> DcsResult<()> {
        let key = self.layout.key("timeline");
        let next_step = |current: &CurrentKeys<'_>| {
            let node = current.get(&key);
            let present = node.and_then(|node| codec::read_timeline(node.value.as_bytes()));
            match current.leader_key_of(lease) {
                Some(_) if present == expected => Try(Request::put(
                    &key,
                    &timeline.to_string(),
                    None,
                    Guard::of(node),
                )),
                _ => Fail(DcsError::Conflict),
            }
        };
        self.settle(None, &next_step, deadline).await.map(drop)
    }

    async fn put_missing_config(
        &self,
        lease: LeaseId,
        value: &str,
        deadline: Instant,
    ) -> DcsResult<()> {
        if !codec::is_config_object(value.as_bytes()) {
            return Err(DcsError::Denied(
                "the configuration to write is not a JSON object".into(),
            ));
        }
        let key = self.layout.key("config");
        let next_step = |current: &CurrentKeys<'_>| match current.get(&key) {
            Some(present) if current.maybe_written && present.value == value => Done,
            Some(present) if codec::is_config_object(present.value.as_bytes()) => {
                Fail(DcsError::Conflict)
            }
            _ if current.leader_key_of(lease).is_none() => Fail(DcsError::Conflict),
            node => Try(Request::put(&key, value, None, Guard::of(node))),
        };
        self.settle(None, &next_step, deadline).await.map(drop)
    }

    /// If the response is lost and the key has the new value, this member wrote it. The value
    /// contains the leader's name, so no other member writes the same one.
    async fn write_sync(
        &self,
        lease: LeaseId,
        write: &SyncWrite,
        deadline: Instant,
    ) -> DcsResult<()> {
        let key = self.layout.key("sync");
        let expected = conditional::mod_revision(write.seen);
        let next_step = |current: &CurrentKeys<'_>| {
            let node = current.get(&key);
            let modified = node.map_or(0, |node| node.modified);
            let previous = node.map(|node| node.value.as_bytes());
            let value = text(&codec::rewrite_sync(write, previous));
            match node {
                _ if current.leader_key_of(lease).is_none() => Fail(DcsError::Conflict),
                Some(present)
                    if current.maybe_written && present.value == value && modified > expected =>
                {
                    Done
                }
                _ if modified == expected => Try(Request::put(&key, &value, None, Guard::of(node))),
                _ => Fail(DcsError::Conflict),
            }
        };
        self.settle(None, &next_step, deadline).await.map(drop)
    }

    async fn drop_sync(&self, lease: LeaseId, expected: i64, deadline: Instant) -> DcsResult<()> {
        let key = self.layout.key("sync");
        let next_step = |current: &CurrentKeys<'_>| match current.get(&key) {
            _ if current.leader_key_of(lease).is_none() => Fail(DcsError::Conflict),
            None if current.maybe_written => Done,
            Some(node) if node.modified == expected => Try(Request::delete(&key, expected)),
            _ => Fail(DcsError::Conflict),
        };
        self.settle(None, &next_step, deadline).await.map(drop)
    }
}
