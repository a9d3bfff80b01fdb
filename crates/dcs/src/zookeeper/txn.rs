//! Executes conditional writes as `multi` transactions.
//!
//! The revision of a key is the zxid of its last change, and its lease is the node's owner.
//! ZooKeeper can compare neither, only a version that starts again when a node is recreated. The
//! conditions are therefore evaluated on the last read, and the transaction checks that the nodes
//! are still those of that read:
//!
//! - Every node that the transaction depends on or changes must have the same version.
//! - So must the cluster's node. pgherd changes it whenever it creates or deletes a key other than a
//!   member key, so a node that pgherd has recreated is never mistaken for its predecessor.
//! - pgherd creates a node with version 1. Patroni's leader node always has version 0, and Patroni
//!   does not delete the persistent nodes.
//! - The leader key is written only directly after a read, which leaves an operator or a restore
//!   from a backup no time to recreate a node with the same version.

use super::failure::{self, Failure};
use super::tree::{self, MEMBERS, Tree};
use super::wire::{self, ANY_VERSION, BAD_VERSION, NO_NODE, NODE_EXISTS, Operation, Request, Step};
use super::{ZooKeeper, view};
use crate::codec::KeyValue;
use crate::conditional::{Change, Commit, KeyStore, Transactional, Txn};
use crate::layout::Layout;
use pgherd_clock::boottime;
use pgherd_types::{DcsError, Instant, LeaseId, err};
use std::rc::Rc;

/// A server closes the connection if a request exceeds `jute.maxbuffer`, by default just under 1 MiB.
const VALUE_LIMIT_BYTES: usize = 1_000_000;

const CONDITION_FAILED: Commit = Commit::ConditionFailed {
    maybe_done_before: false,
};

impl Transactional for ZooKeeper {}

impl KeyStore for ZooKeeper {
    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn cached(&self, key: &str) -> Option<KeyValue> {
        view::find(&self.view.borrow().last().keys, key).cloned()
    }

    async fn read_keys(&self, deadline: Instant) -> Result<Vec<KeyValue>, Failure> {
        Ok(self.read_snapshot(deadline).await?.keys.clone())
    }

    async fn commit(&self, txn: &Txn, deadline: Instant) -> Result<Commit, Failure> {
        let mut session = None;
        let mut needs_read = false;
        for (path, change) in &txn.changes {
            let Change::Put(value, lease) = change else {
                continue;
            };
            check_size(path, value)?;
            // No transaction attaches keys to two leases.
            if let Some(lease) = lease {
                session = Some(self.session(*lease).await?);
            }
            let last = self.view.borrow().last();
            if !last.tree.nodes.contains_key(tree::parent(path)) {
                self.create_parents(path, deadline).await?;
                needs_read = true;
            }
            needs_read |= *path == self.layout.key("leader");
        }
        if needs_read {
            self.read_snapshot(deadline).await?;
        }
        let snapshot = self.view.borrow().last();
        let create = |is_ephemeral| self.ensemble.create(is_ephemeral);
        let steps = translate(txn, &snapshot.tree, &self.layout, create);
        let Some(steps) = steps.filter(|_| txn.holds_for(&snapshot.keys)) else {
            return Ok(CONDITION_FAILED);
        };
        // Any other write on a lease's session would renew the lease.
        let outcomes = match session.filter(|_| steps.iter().any(creates_ephemeral_node)) {
            Some(session) => {
                self.call_on(&session, Request::Multi(&steps), deadline)
                    .await?
            }
            None => self.call(Request::Multi(&steps), deadline).await?,
        };
        match wire::failed_step(&outcomes) {
            None => {
                let mut view = self.view.borrow_mut();
                let is_last = Rc::ptr_eq(&view.last(), &snapshot);
                let mut tree = snapshot.tree.clone();
                let zxid = tree.apply(steps, &outcomes);
                if is_last {
                    view.update(tree, boottime());
                }
                self.index_seen.set(self.index_seen.get().max(zxid));
                Ok(Commit::Applied(zxid))
            }
            Some((_, BAD_VERSION | NO_NODE | NODE_EXISTS)) => Ok(CONDITION_FAILED),
            Some((at, code)) => {
                let subject = format!("a write of {}", steps[at].0);
                Err(failure::from_code(code, &subject))
            }
        }
    }
}

fn check_size(path: &str, value: &[u8]) -> Result<(), Failure> {
    if value.len() <= VALUE_LIMIT_BYTES {
        return Ok(());
    }
    Err(Failure::rejected(DcsError::Denied(err!(
        "the value of {path} has {} bytes, but ZooKeeper's limit is {VALUE_LIMIT_BYTES}",
        value.len()
    ))))
}

const fn creates_ephemeral_node((_, operation): &Step) -> bool {
    matches!(operation, Operation::Create { is_ephemeral, .. } if *is_ephemeral)
}

/// `None` if the cluster's node does not exist.
fn translate(
    txn: &Txn,
    tree: &Tree,
    layout: &Layout,
    create: impl Fn(bool) -> Operation,
) -> Option<Vec<Step>> {
    let root = tree.nodes.get(tree::root(layout))?;
    let is_changed = |path: &&String| txn.changes.iter().any(|(changed, _)| changed == *path);
    let mut compared: Vec<_> = txn.conditions.iter().map(|(path, _)| path).collect();
    compared.retain(|path| !is_changed(path));
    compared.dedup();
    // ZooKeeper cannot check that a node is absent.
    let absence = |path: &str| match tree.nodes.contains_key(tree::parent(path)) {
        true => vec![
            create(false),
            Operation::Delete {
                version: ANY_VERSION,
            },
        ],
        false => Vec::new(),
    };
    let mut steps = Vec::new();
    let mut add = |path: &String, operations: Vec<Operation>| {
        steps.extend(operations.into_iter().map(|it| (path.clone(), it)));
    };
    for path in compared {
        match tree.nodes.get(path).map(|node| node.stat.version) {
            Some(version) => add(path, vec![Operation::Check { version }]),
            None => add(path, absence(path)),
        }
    }
    let mut replaces_node = false;
    for (path, change) in &txn.changes {
        let set = |value: &[u8], version| Operation::SetData {
            data: value.to_vec(),
            version,
        };
        let stat = tree.nodes.get(path).map(|node| node.stat);
        let delete = stat.map(|it| Operation::Delete {
            version: it.version,
        });
        match (change, stat) {
            (Change::Put(value, lease), Some(stat))
                if stat.owner == lease.map_or(0, LeaseId::as_i64) =>
            {
                add(path, vec![set(value, stat.version)]);
                continue;
            }
            // The owner of a node cannot be changed.
            (Change::Put(value, lease), _) => {
                let created = [create(lease.is_some()), set(value, 0)];
                add(path, delete.into_iter().chain(created).collect());
            }
            (Change::Delete, Some(_)) => add(path, delete.into_iter().collect()),
            (Change::Delete, None) => add(path, absence(path)),
        }
        replaces_node |= tree::parent(path) != layout.key(MEMBERS);
    }
    let (data, version) = (root.data.clone(), root.stat.version);
    let guard = match replaces_node {
        true => Operation::SetData { data, version },
        false => Operation::Check { version },
    };
    steps.insert(0, (tree::root(layout).to_owned(), guard));
    Some(steps)
}
