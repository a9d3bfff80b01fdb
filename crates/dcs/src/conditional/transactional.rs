//! Implements [`DcsWrites`] for every store with multi-key transactions.

use super::{KeyStore, Writer};
use crate::port::DcsWrites;
use async_trait::async_trait;
use pgherd_types::{
    DcsResult, DcsWrite, Instant, LeaseId, Revision, RevisionGuard, StatusKey, SyncWrite, TakeOver,
};

/// A store that commits any transaction atomically. An adapter overrides a method to add steps.
pub(crate) trait Transactional: KeyStore + Sized {
    /// Verifies the result of an acquisition, a takeover or a write that depends on this lease.
    async fn confirm<T>(
        &self,
        result: DcsResult<T>,
        _lease: LeaseId,
        _deadline: Instant,
    ) -> DcsResult<T> {
        result
    }

    async fn release_lock(
        &self,
        lease: LeaseId,
        status: Option<StatusKey>,
        deadline: Instant,
    ) -> DcsResult<()> {
        let writer = Writer::new(self);
        writer.release_leader(lease, status, deadline).await
    }

    async fn write_key(
        &self,
        lease: Option<LeaseId>,
        write: DcsWrite,
        deadline: Instant,
    ) -> DcsResult<()> {
        let writer = Writer::new(self);
        writer.guarded_write(lease, write, deadline).await
    }
}

#[async_trait(?Send)]
impl<S: Transactional> DcsWrites for S {
    async fn move_keys(
        &self,
        from: LeaseId,
        to: LeaseId,
        prove_leader: bool,
        deadline: Instant,
    ) -> DcsResult<()> {
        let writer = Writer::new(self);
        writer.move_our_keys(from, to, prove_leader, deadline).await
    }

    async fn acquire(
        &self,
        lease: LeaseId,
        sync: RevisionGuard,
        deadline: Instant,
    ) -> DcsResult<()> {
        let writer = Writer::new(self);
        let result = writer.acquire_leader(lease, sync, deadline).await;
        self.confirm(result, lease, deadline).await
    }

    async fn take_over(
        &self,
        lease: LeaseId,
        takeover: TakeOver,
        deadline: Instant,
    ) -> DcsResult<Revision> {
        let writer = Writer::new(self);
        let taken = writer.take_over_leadership(lease, &takeover, deadline);
        let result = taken.await.map(Revision::new);
        self.confirm(result, lease, deadline).await
    }

    async fn repeat_sync(&self, write: SyncWrite, deadline: Instant) -> DcsResult<()> {
        Writer::new(self).rewrite_sync(&write, deadline).await
    }

    async fn release(
        &self,
        lease: LeaseId,
        status: Option<StatusKey>,
        deadline: Instant,
    ) -> DcsResult<()> {
        self.release_lock(lease, status, deadline).await
    }

    async fn write(
        &self,
        lease: Option<LeaseId>,
        write: DcsWrite,
        deadline: Instant,
    ) -> DcsResult<()> {
        let result = self.write_key(lease, write, deadline).await;
        match lease {
            Some(lease) => self.confirm(result, lease, deadline).await,
            None => result,
        }
    }
}
