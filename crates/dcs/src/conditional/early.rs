//! The two transactions of an early failover (`crates/kernel/src/early.rs`): a voter takes over
//! from an unresponsive leader, or withdraws its fencing vote.
//!
//! Because the takeover overwrites the leader key, a leadership term begins at the key's
//! modification revision, not its creation revision. No takeover is attempted while a change of
//! `ttl` is moving the keys to a new lease, because revoking the old lease would delete the lock
//! that was just acquired.

use super::settle::{CurrentKeys, NextStep};
use super::{KeyStore, Txn, Writer, mod_revision};
use crate::codec::{self, KeyValue};
use NextStep::{Done, Fail, Try};
use pgherd_types::{DcsError, DcsResult, Instant, LeaseId, SyncWrite, TakeOver};

impl<S: KeyStore> Writer<'_, S> {
    /// Changes both keys atomically, and only if nothing that the fencing votes depend on has
    /// changed. Returns the new revision of the `sync` key.
    ///
    /// No other request attaches the leader key to this lease while this one is in flight. If the
    /// response is lost and the leader key is attached to the lease, this request was therefore
    /// applied.
    pub async fn take_over_leadership(
        &self,
        lease: LeaseId,
        takeover: &TakeOver,
        deadline: Instant,
    ) -> DcsResult<i64> {
        let (leader, sync, config) = (
            self.layout.key("leader"),
            self.layout.key("sync"),
            self.layout.key("config"),
        );
        let (me, former) = (
            self.layout.me().as_str().as_bytes(),
            takeover.from.name.as_str().as_bytes(),
        );
        let TakeOver {
            sync: new, from, ..
        } = takeover;
        let (sync_revision, config_revision) =
            (mod_revision(new.seen), mod_revision(takeover.config));
        let take = |previous: Option<&[u8]>| {
            Txn::new()
                .if_value(&leader, former)
                .if_lease(&leader, from.lease.unwrap_or(LeaseId::new(0)))
                .if_modified(&sync, sync_revision)
                .if_modified(&config, config_revision)
                .put(&leader, me, Some(lease))
                .put(&sync, &codec::rewrite_sync(new, previous), None)
        };
        let is_former = |kv: &KeyValue| kv.value == former && kv.lease == from.lease;
        let next_step = |current: &CurrentKeys| {
            let is_unchanged = current.leader.as_ref().is_some_and(is_former)
                && current.mod_revision() == sync_revision
                && current.config_revision == config_revision;
            match &current.leader {
                Some(kv) if kv.value == me && kv.lease == Some(lease) => Done,
                _ if is_unchanged => Try(take(current.value())),
                _ => Fail(DcsError::Conflict),
            }
        };
        let first = self.txn_from_cache(&sync, sync_revision, take);
        self.settle_revision(&sync, first, &next_step, deadline)
            .await
    }

    /// Changes only the revision of the key. A concurrent change by another member invalidates the
    /// old revision just as well.
    pub async fn rewrite_sync(&self, write: &SyncWrite, deadline: Instant) -> DcsResult<()> {
        let expected = write.seen.ok_or(DcsError::Conflict)?.number();
        let key = self.layout.key("sync");
        let put = |previous: Option<&[u8]>| {
            Txn::new().if_modified(&key, expected).put(
                &key,
                &codec::rewrite_sync(write, previous),
                None,
            )
        };
        let next_step = |current: &CurrentKeys| match current.mod_revision() {
            revision if revision == expected => Try(put(current.value())),
            _ if current.maybe_written => Done,
            _ => Fail(DcsError::Conflict),
        };
        let first = self.txn_from_cache(&key, expected, put);
        self.settle(&key, first, &next_step, deadline).await
    }
}
