//! Acquires, moves and releases the leader key.
//!
//! etcd cannot change the TTL of a lease. When `ttl` changes, the agent obtains a new lease, moves
//! the leader key and its member key to it in one transaction, and revokes the old lease. Until the
//! transaction is confirmed, the lock may be attached to either lease, so the fence, the guard
//! process and the recorded lease grant use the earlier expiry. The next renewal resolves an
//! unknown outcome before it does anything else.

use super::settle::{CurrentKeys, NextStep};
use super::{KeyStore, Txn, Writer, compared};
use crate::codec::{self, KeyValue};
use NextStep::{Done, Fail, Try};
use pgherd_types::{DcsError, DcsResult, Instant, LeaseId, RevisionGuard, StatusKey};

impl<S: KeyStore> Writer<'_, S> {
    /// Two agents may have the same name. If the leader key has this name and no lease, each may
    /// take it over. The condition on the key's revision lets only one succeed.
    pub async fn acquire_leader(
        &self,
        lease: LeaseId,
        sync: RevisionGuard,
        deadline: Instant,
    ) -> DcsResult<()> {
        let (key, sync_key, me) = (
            self.layout.key("leader"),
            self.layout.key("sync"),
            self.layout.me().as_str().as_bytes(),
        );
        let judged_by = compared(sync);
        let take = |free: Txn| {
            let guarded = match judged_by {
                Some(revision) => free.if_modified(&sync_key, revision),
                None => free,
            };
            guarded.put(&key, me, Some(lease))
        };
        let create = take(Txn::new().if_absent(&key));
        let next_step = |current: &CurrentKeys| match &current.leader {
            Some(kv) if kv.lease == Some(lease) && kv.value == me => Done,
            _ if judged_by.is_some_and(|revision| revision != current.mod_revision()) => {
                Fail(DcsError::Conflict)
            }
            None => Try(create.clone()),
            Some(kv) if self.has_own_name_without_lease(kv) => {
                Try(take(Txn::new().if_modified(&key, kv.mod_revision)))
            }
            Some(_) => Fail(DcsError::Conflict),
        };
        self.settle(&sync_key, Some(create.clone()), &next_step, deadline)
            .await
    }

    /// The condition includes the revision of the leader key. Otherwise a delayed duplicate of this
    /// request could remove a key that was acquired again on the same lease.
    ///
    /// A leader key with this member's name and no lease is removed, too. It never expires, and no
    /// other member may take it.
    pub async fn release_leader(
        &self,
        lease: LeaseId,
        status: Option<StatusKey>,
        deadline: Instant,
    ) -> DcsResult<()> {
        let (leader, status_key) = (self.layout.key("leader"), self.layout.key("status"));
        let next_step = |current: &CurrentKeys| {
            let status = status
                .as_ref()
                .map(|status| codec::rewrite_status(status, current.value()));
            let status_is_written = match &status {
                Some(value) => current.value() == Some(value),
                None => true,
            };
            match &current.leader {
                Some(kv) if kv.lease == Some(lease) => {
                    let guarded = Txn::new()
                        .if_lease(&leader, lease)
                        .if_modified(&leader, kv.mod_revision);
                    let with_status = match &status {
                        Some(value) => guarded.put(&status_key, value, None),
                        None => guarded,
                    };
                    Try(with_status.delete(&leader))
                }
                Some(kv) if self.has_own_name_without_lease(kv) => Try(Txn::new()
                    .if_modified(&leader, kv.mod_revision)
                    .delete(&leader)),
                _ if current.maybe_written && status_is_written => Done,
                _ => Fail(DcsError::Conflict),
            }
        };
        self.settle(&status_key, None, &next_step, deadline).await
    }

    /// Moves both keys in one transaction. The condition includes their revisions, because a
    /// delayed duplicate of this request could otherwise move a recreated leader key.
    pub async fn move_our_keys(
        &self,
        from: LeaseId,
        to: LeaseId,
        prove_leader: bool,
        deadline: Instant,
    ) -> DcsResult<()> {
        let (leader_key, member_key) = (self.layout.key("leader"), self.layout.my_member());
        let next_step = |current: &CurrentKeys| {
            let has_old_lease = |kv: &&KeyValue| kv.lease == Some(from);
            let leader = current.leader.as_ref().filter(has_old_lease);
            let member = current.key.as_ref().filter(has_old_lease);
            if prove_leader
                && leader.is_none()
                && let Some(error) = self.leader_key_error(current.leader.as_ref(), to)
            {
                return Fail(error);
            }
            if leader.is_none() && member.is_none() {
                return Done;
            }
            let mut txn = Txn::new();
            for (key, kv) in [(&leader_key, leader), (&member_key, member)] {
                if let Some(kv) = kv {
                    txn = txn
                        .if_lease(key, from)
                        .if_modified(key, kv.mod_revision)
                        .put(key, &kv.value, Some(to));
                }
            }
            Try(txn)
        };
        self.settle(&member_key, None, &next_step, deadline).await
    }

    /// Why the leader key does not prove that this member holds the leader lock. `None` if it does.
    ///
    /// A leader key with this member's name and no lease is treated as missing. Such a key was
    /// written manually or by a tool that copied the keys.
    pub fn leader_key_error(&self, leader: Option<&KeyValue>, lease: LeaseId) -> Option<DcsError> {
        match leader {
            None => Some(DcsError::KeyMissing),
            Some(kv) if kv.lease == Some(lease) => None,
            Some(kv) if self.has_own_name_without_lease(kv) => Some(DcsError::KeyMissing),
            Some(_) => Some(DcsError::Conflict),
        }
    }
    /// Such a key never expires, and no other member may take it.
    fn has_own_name_without_lease(&self, leader: &KeyValue) -> bool {
        leader.lease.is_none() && leader.value == self.layout.me().as_str().as_bytes()
    }
}
