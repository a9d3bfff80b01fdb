//! Executes conditional writes as Consul transactions.
//!
//! The conditions refer to the keys that `view` presents. They are evaluated on the last read, and
//! the transaction checks that the stored keys behind them have not changed since.

use super::client::Request;
use super::failure::{self, Failure};
use super::lease::Session;
use super::view::Snapshot;
use super::wire::{self, Operation, TxnReply, stored_name};
use super::{Consul, heartbeat};
use crate::codec::KeyValue;
use crate::conditional::{Change, Commit, KeyStore, Precondition, Txn};
use crate::layout::Layout;
use pgherd_clock::boottime;
use pgherd_types::{DcsResult, Instant, LeaseId};

/// A lease of this agent, and its current session.
type Lock<'s> = (LeaseId, &'s Session);

impl KeyStore for Consul {
    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn cached(&self, key: &str) -> Option<KeyValue> {
        self.view.borrow().last().key(key).cloned()
    }

    async fn read_keys(&self, deadline: Instant) -> Result<Vec<KeyValue>, Failure> {
        Ok(self.read_snapshot(deadline).await?.keys.clone())
    }

    async fn commit(&self, txn: &Txn, deadline: Instant) -> Result<Commit, Failure> {
        // No transaction attaches keys to two leases.
        let lease = txn.changes.iter().find_map(|(_, change)| match change {
            Change::Put(_, lease) => *lease,
            Change::Delete => None,
        });
        let session = match lease {
            Some(lease) => Some(self.session(lease, deadline).await?),
            None => None,
        };
        let (snapshot, lock) = (self.view.borrow().last(), lease.zip(session.as_ref()));
        if !txn.holds_for(&snapshot.keys) {
            return Ok(Commit::ConditionFailed {
                maybe_done_before: false,
            });
        }
        let operations = translate(txn, &snapshot, &self.layout, lock);
        let leader_key = self.layout.key("leader");
        if lock.is_some() && txn.changes.iter().any(|(key, _)| *key == leader_key) {
            self.registrar
                .acquiring(snapshot.heartbeat.as_ref().map(|it| &it.value));
        }
        self.send_txn(&operations, lock, deadline).await
    }
}

impl Consul {
    /// `lock` must be given if the transaction locks a key or writes the heartbeat.
    pub(super) async fn send_txn(
        &self,
        operations: &[(String, Operation)],
        lock: Option<Lock<'_>>,
        deadline: Instant,
    ) -> Result<Commit, Failure> {
        let heartbeat_key = self.layout.key(heartbeat::KEY);
        let is_heartbeat = |(key, operation): &(String, Operation)| {
            *key == heartbeat_key && matches!(operation, Operation::Set { .. })
        };
        let heartbeat_of = lock
            .map(|(lease, _)| lease)
            .filter(|_| operations.iter().any(is_heartbeat));
        let request = Request::put("txn", &wire::txn_body(operations)).expecting(409);
        let sent_at = boottime();
        let response = self.client.send(&request, deadline).await?;
        let reply: TxnReply = response.json()?;
        if response.status == 200 {
            if let Some(lease) = heartbeat_of {
                self.sessions.heartbeat_written(lease, sent_at);
                self.view.borrow_mut().own_heartbeat(lease);
            }
            // A deletion returns no index, but must cause a read, too.
            let is_deletion = matches!(operations.last(), Some((_, Operation::Delete)));
            let at_least = self.index_seen.get() + i64::from(is_deletion);
            self.index_seen.set(reply.index().max(at_least));
            return Ok(Commit::Applied(reply.index()));
        }
        if reply.errors().any(failure::is_denial) {
            return Err(failure::permission_denied("write the cluster's keys"));
        }
        if let Some((lease, session)) = lock
            && reply
                .errors()
                .any(|error| error.contains("invalid session"))
        {
            self.replace_session(lease, session, deadline).await?;
        }
        Ok(Commit::ConditionFailed {
            maybe_done_before: response.maybe_done_before,
        })
    }

    pub(super) async fn remove_prefix(&self, deadline: Instant) -> DcsResult<()> {
        let path = format!("kv/{}", stored_name(self.layout.prefix()));
        let request = Request::delete(&path).with("recurse");
        self.client.send_with_retries(&request, deadline).await?;
        Ok(())
    }
}

/// The conditions of `txn` must hold for the snapshot.
fn translate(
    txn: &Txn,
    snapshot: &Snapshot,
    layout: &Layout,
    lock: Option<Lock<'_>>,
) -> Vec<(String, Operation)> {
    let (leader_key, heartbeat_key) = (layout.key("leader"), layout.key(heartbeat::KEY));
    let unchanged = |key: &String| (key.clone(), Operation::check_unchanged(snapshot.entry(key)));
    let session_of = |key: &str| snapshot.entry(key).and_then(|entry| entry.session.clone());
    let mut operations = Vec::new();
    for (key, condition) in &txn.conditions {
        match (condition, session_of(key)) {
            (Precondition::Lease(_), Some(session)) => {
                operations.push((key.clone(), Operation::CheckSession(session)))
            }
            // Without a session, the heartbeat determines whether the leader lock is held.
            (_, None) if *key == leader_key => {
                operations.extend([unchanged(key), unchanged(&heartbeat_key)])
            }
            _ => operations.push(unchanged(key)),
        }
    }
    for (key, change) in &txn.changes {
        let mut add = |operation| operations.push((key.clone(), operation));
        let lock = lock.filter(|_| matches!(change, Change::Put(_, Some(_))));
        // Locks are advisory, so a key is detached from another session by deleting it.
        let is_foreign = |held: String| lock.is_none_or(|(_, session)| session.id != held);
        if *change == Change::Delete || session_of(key).is_some_and(is_foreign) {
            add(Operation::Delete);
        }
        match (change, lock) {
            (Change::Put(value, _), Some((lease, session))) => add(Operation::Lock {
                value: value.clone(),
                flags: lease.to_string().parse().unwrap_or(0),
                session: session.id.clone(),
            }),
            // Other flags give the key a new index even if its value stays the same.
            (Change::Put(value, _), None) => add(Operation::Set {
                value: value.clone(),
                flags: snapshot.entry(key).map_or(0, |it| u64::from(it.flags == 0)),
            }),
            (Change::Delete, _) => {}
        }
        if *key == leader_key {
            let heartbeat = lock.map(|(lease, session)| session.heartbeat(layout.me(), lease));
            operations.push((
                heartbeat_key.clone(),
                heartbeat.unwrap_or(Operation::Delete),
            ));
        }
    }
    operations
}

#[cfg(test)]
mod tests;
