//! The transaction that commits or reverts a major upgrade or a restore.

use super::settle::{CurrentKeys, NextStep};
use super::{KeyStore, Txn, Writer, mod_revision};
use crate::codec;
use pgherd_types::{DcsError, DcsResult, Instant, LeaseId, SystemChange};

impl<S: KeyStore> Writer<'_, S> {
    pub(super) async fn change_system(
        &self,
        lease: LeaseId,
        change: &SystemChange,
        deadline: Instant,
    ) -> DcsResult<()> {
        let key = |name| self.layout.key(name);
        let (value, expected) = (
            codec::encode_operation(&change.operation),
            mod_revision(change.operation.revision),
        );
        let mut txn = Txn::new()
            .if_lease(&key("leader"), lease)
            .if_modified(&key("operation"), expected)
            .put(&key("operation"), &value, None)
            .put(
                &key("initialize"),
                change.system_id.to_string().as_bytes(),
                None,
            );
        if let Some(sync) = &change.sync {
            let previous = self.store.cached(&key("sync")).map(|kv| kv.value);
            txn = txn.put(
                &key("sync"),
                &codec::rewrite_sync(sync, previous.as_deref()),
                None,
            );
        }
        for name in SystemChange::REMOVED_KEYS {
            txn = txn.delete(&key(name));
        }
        let next_step = |current: &CurrentKeys| {
            if current.maybe_written && current.value() == Some(&value) {
                NextStep::Done
            } else if current.leader_has_lease(lease) && current.mod_revision() == expected {
                NextStep::Try(txn.clone())
            } else {
                NextStep::Fail(DcsError::Conflict)
            }
        };
        self.settle(&key("operation"), Some(txn.clone()), &next_step, deadline)
            .await
    }
}
