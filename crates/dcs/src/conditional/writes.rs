//! The writes and their conditions. Each condition makes a write fail if the key, or the leader
//! key, has changed in the meantime.

use super::settle::{CurrentKeys, NextStep};
use super::{KeyStore, Txn, Writer, compared, mod_revision};
use crate::codec::{self, KeyValue};
use NextStep::{Done, Fail, Try};
use pgherd_types::{DcsError, DcsResult, DcsWrite, Instant, LeaseId, SyncWrite, Timeline};

impl<S: KeyStore> Writer<'_, S> {
    /// The write has two conditions: this member holds the leader lock, and the key still has the
    /// revision from which the new value was derived.
    ///
    /// If the response was lost and the key has the new value, this member wrote it. The value
    /// contains the leader's name, so no other member writes the same one.
    async fn write_sync(
        &self,
        lease: LeaseId,
        write: &SyncWrite,
        deadline: Instant,
    ) -> DcsResult<()> {
        let (key, leader) = (self.layout.key("sync"), self.layout.key("leader"));
        let expected = mod_revision(write.seen);
        let put = |previous: Option<&[u8]>| {
            Txn::new()
                .if_lease(&leader, lease)
                .if_modified(&key, expected)
                .put(&key, &codec::rewrite_sync(write, previous), None)
        };
        let next_step = |current: &CurrentKeys| match current.value() {
            _ if !current.leader_has_lease(lease) => Fail(DcsError::Conflict),
            Some(present)
                if current.maybe_written
                    && present == codec::rewrite_sync(write, Some(present))
                    && current.mod_revision() > expected =>
            {
                Done
            }
            previous if current.mod_revision() == expected => Try(put(previous)),
            _ => Fail(DcsError::Conflict),
        };
        let first = self.txn_from_cache(&key, expected, put);
        self.settle(&key, first, &next_step, deadline).await
    }

    /// Builds a transaction from the value that the key had at this revision, which saves a read
    /// before the write. `None` if the last read returned another revision.
    pub(super) fn txn_from_cache(
        &self,
        key: &str,
        mod_revision: i64,
        txn: impl Fn(Option<&[u8]>) -> Txn,
    ) -> Option<Txn> {
        if mod_revision == 0 {
            return Some(txn(None));
        }
        let cached = self.store.cached(key)?;
        (cached.mod_revision == mod_revision).then(|| txn(Some(&cached.value)))
    }

    async fn drop_sync(&self, lease: LeaseId, expected: i64, deadline: Instant) -> DcsResult<()> {
        let (key, leader) = (self.layout.key("sync"), self.layout.key("leader"));
        let delete = Txn::new()
            .if_lease(&leader, lease)
            .if_modified(&key, expected)
            .delete(&key);
        let next_step = |current: &CurrentKeys| match current.mod_revision() {
            _ if !current.leader_has_lease(lease) => Fail(DcsError::Conflict),
            0 if current.maybe_written => Done,
            revision if revision == expected => Try(delete.clone()),
            _ => Fail(DcsError::Conflict),
        };
        self.settle(&key, Some(delete.clone()), &next_step, deadline)
            .await
    }

    pub async fn guarded_write(
        &self,
        lease: Option<LeaseId>,
        write: DcsWrite,
        deadline: Instant,
    ) -> DcsResult<()> {
        // An operator's write and an adoption need no lease.
        let lease = lease.ok_or(DcsError::LeaseExpired);
        match write {
            DcsWrite::ClaimInitialize => self.claim_initialize(lease?, deadline).await,
            DcsWrite::FinishInitialize(id) => {
                self.finish_initialize(lease?, id.to_string().as_bytes(), deadline)
                    .await
            }
            DcsWrite::DropInitialize => self.drop_initialize(lease?, deadline).await,
            DcsWrite::AdoptInitialize(id) => {
                self.adopt_initialize(id.to_string().as_bytes(), deadline)
                    .await
            }
            DcsWrite::Member(doc) => {
                self.put_member(lease?, &codec::encode_member(&doc), deadline)
                    .await
            }
            DcsWrite::Status(_)
            | DcsWrite::LegacyOptime(_)
            | DcsWrite::FailoverHistory(_)
            | DcsWrite::History(_)
            | DcsWrite::Failsafe(_) => {
                let value = |previous: Option<&[u8]>| codec::leaders_value(&write, previous);
                self.put_as_leader(lease?, write.key(), value, deadline)
                    .await
            }
            DcsWrite::ReserveTimeline { timeline, seen } => {
                self.reserve_timeline(lease?, timeline, seen, deadline)
                    .await
            }
            DcsWrite::Config(text) => {
                self.put_missing_config(lease?, text.as_bytes(), deadline)
                    .await
            }
            DcsWrite::Sync(write) => self.write_sync(lease?, &write, deadline).await,
            DcsWrite::DropSync { seen } => self.drop_sync(lease?, seen.number(), deadline).await,
            DcsWrite::ChangeSystem(change) => self.change_system(lease?, &change, deadline).await,
            DcsWrite::ReplaceConfig { .. }
            | DcsWrite::SetFailover { .. }
            | DcsWrite::Operation(_)
            | DcsWrite::Records(_)
            | DcsWrite::ClusterId(_)
            | DcsWrite::Site(_)
            | DcsWrite::ConfigHistory { .. }
            | DcsWrite::ClearFailover { .. } => self.operators_write(&write, deadline).await,
        }
    }

    /// Any member may write these keys on behalf of an operator, so the condition is the revision
    /// of the key rather than a lease.
    async fn operators_write(&self, write: &DcsWrite, deadline: Instant) -> DcsResult<()> {
        let key = self.layout.key(write.key());
        let (value, guard) = codec::operators_value(write)?;
        let expected = compared(guard);
        let next_step = |current: &CurrentKeys| match expected {
            _ if current.maybe_written && current.value() == Some(&value) => Done,
            Some(expected) if current.mod_revision() != expected => Fail(DcsError::Conflict),
            _ => Try(Txn::new()
                .if_modified(&key, current.mod_revision())
                .put(&key, &value, None)),
        };
        self.settle(&key, None, &next_step, deadline).await
    }

    async fn claim_initialize(&self, lease: LeaseId, deadline: Instant) -> DcsResult<()> {
        let key = self.layout.key("initialize");
        let claim = Txn::new().if_absent(&key).put(&key, b"", Some(lease));
        let next_step = |current: &CurrentKeys| match current.value() {
            None => Try(claim.clone()),
            Some(b"") if current.key_has_lease(lease) => Done,
            Some(_) => Fail(DcsError::Conflict),
        };
        self.settle(&key, Some(claim.clone()), &next_step, deadline)
            .await
    }

    async fn finish_initialize(
        &self,
        lease: LeaseId,
        id: &[u8],
        deadline: Instant,
    ) -> DcsResult<()> {
        let key = self.layout.key("initialize");
        let finish = Txn::new()
            .if_value(&key, b"")
            .if_lease(&key, lease)
            .put(&key, id, None);
        let next_step = |current: &CurrentKeys| match current.value() {
            Some(b"") if current.key_has_lease(lease) => Try(finish.clone()),
            Some(value) if current.maybe_written && value == id => Done,
            _ => Fail(DcsError::Conflict),
        };
        self.settle(&key, Some(finish.clone()), &next_step, deadline)
            .await
    }

    /// The condition includes the revision of the key. Otherwise a delayed duplicate could remove a
    /// later claim on the same lease.
    async fn drop_initialize(&self, lease: LeaseId, deadline: Instant) -> DcsResult<()> {
        let key = self.layout.key("initialize");
        let next_step = |current: &CurrentKeys| match current.value() {
            Some(b"") if current.key_has_lease(lease) => Try(Txn::new()
                .if_modified(&key, current.mod_revision())
                .if_lease(&key, lease)
                .delete(&key)),
            None if current.maybe_written => Done,
            _ => Fail(DcsError::Conflict),
        };
        self.settle(&key, None, &next_step, deadline).await
    }

    async fn adopt_initialize(&self, id: &[u8], deadline: Instant) -> DcsResult<()> {
        let key = self.layout.key("initialize");
        let create = Txn::new().if_absent(&key).put(&key, id, None);
        let next_step = |current: &CurrentKeys| match current.value() {
            None => Try(create.clone()),
            Some(value) if current.maybe_written && value == id => Done,
            Some(_) => Fail(DcsError::Conflict),
        };
        self.settle(&key, Some(create.clone()), &next_step, deadline)
            .await
    }

    /// Needs no condition: a key cannot be attached to a lease that does not exist.
    async fn put_member(&self, lease: LeaseId, value: &[u8], deadline: Instant) -> DcsResult<()> {
        let key = self.layout.my_member();
        let put = Txn::new().put(&key, value, Some(lease));
        let next_step = |current: &CurrentKeys| match current.value() {
            Some(present) if present == value && current.key_has_lease(lease) => Done,
            _ => Try(put.clone()),
        };
        self.settle(&key, Some(put.clone()), &next_step, deadline)
            .await
    }

    /// `value` computes the new value from the previous one. The condition includes the revision of
    /// the key, because a delayed request may arrive in a later term on the same lease.
    async fn put_as_leader(
        &self,
        lease: LeaseId,
        name: &str,
        value: impl Fn(Option<&[u8]>) -> Vec<u8>,
        deadline: Instant,
    ) -> DcsResult<()> {
        let (key, leader) = (self.layout.key(name), self.layout.key("leader"));
        let put = |previous: Option<&KeyValue>| {
            Txn::new()
                .if_lease(&leader, lease)
                .if_modified(&key, previous.map_or(0, |kv| kv.mod_revision))
                .put(&key, &value(previous.map(|kv| kv.value.as_slice())), None)
        };
        let next_step = |current: &CurrentKeys| match current.value() {
            Some(present) if current.maybe_written && present == value(Some(present)) => Done,
            _ if current.leader_has_lease(lease) => Try(put(current.key.as_ref())),
            _ => Fail(DcsError::Conflict),
        };
        // Only the leader writes these keys, so the last read is usually current.
        let first = put(self.store.cached(&key).as_ref());
        self.settle(&key, Some(first), &next_step, deadline).await
    }

    /// A timeline must never be reserved twice. If the response was lost and the key has the
    /// requested number, it may be the reservation of a former leader.
    ///
    /// The reservation is ours only if it was written after this member acquired the leader key,
    /// because from then on the condition of every other writer fails. An early failover modifies
    /// the existing leader key, so its creation revision cannot be used for this test.
    async fn reserve_timeline(
        &self,
        lease: LeaseId,
        timeline: Timeline,
        expected: Option<Timeline>,
        deadline: Instant,
    ) -> DcsResult<()> {
        let (key, leader) = (self.layout.key("timeline"), self.layout.key("leader"));
        let next_step = |current: &CurrentKeys| {
            let present = current.value().and_then(codec::read_timeline);
            let leader_since = current
                .leader
                .as_ref()
                .map_or(i64::MAX, |kv| kv.mod_revision);
            let is_written = current.maybe_written
                && present == Some(timeline)
                && current.mod_revision() > leader_since;
            if !current.leader_has_lease(lease) {
                Fail(DcsError::Conflict)
            } else if is_written {
                Done
            } else if present != expected {
                Fail(DcsError::Conflict)
            } else {
                let guarded = Txn::new()
                    .if_lease(&leader, lease)
                    .if_modified(&key, current.mod_revision());
                Try(guarded.put(&key, timeline.to_string().as_bytes(), None))
            }
        };
        self.settle(&key, None, &next_step, deadline).await
    }

    async fn put_missing_config(
        &self,
        lease: LeaseId,
        value: &[u8],
        deadline: Instant,
    ) -> DcsResult<()> {
        if !codec::is_config_object(value) {
            return Err(DcsError::Denied(
                "the configuration to write is not a JSON object".into(),
            ));
        }
        let (key, leader) = (self.layout.key("config"), self.layout.key("leader"));
        let next_step = |current: &CurrentKeys| match current.value() {
            Some(present) if current.maybe_written && present == value => Done,
            Some(present) if codec::is_config_object(present) => Fail(DcsError::Conflict),
            _ if !current.leader_has_lease(lease) => Fail(DcsError::Conflict),
            _ => {
                let guarded = Txn::new()
                    .if_lease(&leader, lease)
                    .if_modified(&key, current.mod_revision());
                Try(guarded.put(&key, value, None))
            }
        };
        self.settle(&key, None, &next_step, deadline).await
    }
}
