//! The nodes of one cluster, as one server had them at one moment.

use super::ensemble::{Ensemble, Link};
use super::failure::{self, Failure};
use super::wire::{ANY_VERSION, NO_AUTH, NO_NODE, Node, Operation, Outcome, Request, Step};
use crate::codec::{KeyValue, is_known_key};
use crate::layout::Layout;
use pgherd_types::{Instant, LeaseId};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const MEMBERS: &str = "members";
/// Contains the heartbeats, which are not keys.
pub(super) const LEASES: &str = "pgherd_leases";
/// The children of the cluster's node that have children themselves.
const DIRECTORIES: [&str; 3] = [MEMBERS, "optime", LEASES];

/// The cluster's node, which is the parent of `leader`.
pub(super) fn root(layout: &Layout) -> &str {
    layout.prefix().trim_end_matches('/')
}

pub(super) fn parent(path: &str) -> &str {
    let parent = path.rsplit_once('/').map(|(parent, _)| parent);
    parent.filter(|it| !it.is_empty()).unwrap_or("/")
}

pub(super) fn key_value(path: &str, node: &Node) -> KeyValue {
    KeyValue {
        key: path.into(),
        value: node.data.clone(),
        create_revision: node.stat.created_zxid,
        mod_revision: node.stat.modified_zxid,
        lease: (node.stat.owner != 0).then_some(LeaseId::new(node.stat.owner)),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consistency {
    /// The state of the connected server, which may lag or be partitioned from the quorum.
    Local,
    /// A transaction precedes the read. The server has applied all earlier transactions when it
    /// responds to that one. ZooKeeper's `sync` request does not need a quorum, so it is not enough.
    Linearizable,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Tree {
    /// By path, including the cluster's node.
    pub nodes: BTreeMap<String, Node>,
    /// The last change of a key, including deletions.
    pub index: i64,
}

impl Tree {
    /// Reads all nodes with one request, which must name them. It is repeated until it has named
    /// every node that it lists. `self` is an earlier state, with which one request usually suffices.
    pub async fn read_again(
        &self,
        (ensemble, link): (&Ensemble, &mut Option<Link>),
        layout: &Layout,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Self, Failure> {
        let root = root(layout);
        let version = ANY_VERSION;
        let barrier = [(root.to_owned(), Operation::Check { version })];
        let mut needs_barrier = consistency == Consistency::Linearizable;
        let mut paths: BTreeSet<_> = self.nodes.keys().cloned().collect();
        paths.insert(root.to_owned());
        loop {
            let steps = read_steps(layout, &paths);
            let requests = [Request::Multi(&barrier), Request::MultiRead(&steps)];
            let skipped = usize::from(!needs_barrier);
            let mut outcomes = ensemble.call(link, &requests[skipped..], deadline).await?;
            outcomes.drain(..usize::from(std::mem::take(&mut needs_barrier)));
            let (tree, listed) = Self::from_outcomes(layout, steps, outcomes)?;
            if listed.is_subset(&paths) {
                return Ok(tree);
            }
            paths.extend(listed);
        }
    }

    /// Also returns the paths in the listings.
    fn from_outcomes(
        layout: &Layout,
        steps: Vec<Step>,
        outcomes: Vec<Outcome>,
    ) -> Result<(Self, BTreeSet<String>), Failure> {
        let (mut tree, mut listed, mut namespace_zxid) = (Self::default(), BTreeSet::new(), 0);
        let (namespace, leases) = (parent(root(layout)), layout.key(LEASES));
        for ((path, _), outcome) in steps.into_iter().zip(outcomes) {
            match outcome {
                Outcome::Node(node) if path == namespace => {
                    namespace_zxid = node.stat.children_zxid;
                }
                Outcome::Failed(NO_AUTH) if path == namespace || is_foreign(layout, &path) => {}
                Outcome::Node(node) => {
                    if !path.starts_with(&leases) {
                        let changed_at = node.stat.modified_zxid.max(node.stat.children_zxid);
                        tree.index = tree.index.max(changed_at);
                    }
                    tree.nodes.insert(path, node);
                }
                Outcome::Children(names) => {
                    listed.extend(names.iter().map(|name| format!("{path}/{name}")));
                }
                Outcome::Failed(NO_NODE) | Outcome::Done | Outcome::Written(_) => {}
                Outcome::Failed(code) => {
                    return Err(failure::from_code(code, &format!("a read of {path}")));
                }
            }
        }
        if tree.nodes.is_empty() {
            // The index must not decrease when the cluster is removed.
            tree.index = namespace_zxid;
        }
        Ok((tree, listed))
    }

    pub fn keys(&self, layout: &Layout) -> Vec<KeyValue> {
        let is_key = |name: &str| !DIRECTORIES.contains(&name) && !name.starts_with(LEASES);
        let nodes = self.nodes.iter();
        nodes
            .filter(|(path, _)| path.strip_prefix(layout.prefix()).is_some_and(is_key))
            .map(|(path, node)| key_value(path, node))
            .collect()
    }

    /// Applies a successful transaction, so that the next one needs no read. Returns its zxid.
    pub fn apply(&mut self, steps: Vec<Step>, outcomes: &[Outcome]) -> i64 {
        let mut zxid = 0;
        for ((path, operation), outcome) in steps.into_iter().zip(outcomes) {
            match (operation, outcome) {
                (Operation::SetData { data, .. }, &Outcome::Written(stat)) => {
                    zxid = stat.modified_zxid;
                    self.nodes.insert(path, Node { data, stat });
                }
                (Operation::Delete { .. }, _) => _ = self.nodes.remove(&path),
                _ => {}
            }
        }
        self.index = self.index.max(zxid);
        zxid
    }
}

/// True for a node that another tool keeps among the cluster's nodes, possibly with its own ACL.
fn is_foreign(layout: &Layout, path: &str) -> bool {
    let is_ours =
        |name: &str| is_known_key(name) || DIRECTORIES.contains(&name) || name.starts_with(LEASES);
    path.strip_prefix(layout.prefix())
        .is_some_and(|name| !is_ours(name))
}

fn read_steps(layout: &Layout, paths: &BTreeSet<String>) -> Vec<Step> {
    let root = root(layout);
    let listings = DIRECTORIES.map(|name| layout.key(name));
    let listings = listings.into_iter().chain([root.to_owned()]);
    let nodes = paths.iter().cloned().chain([parent(root).to_owned()]);
    let listings = listings.map(|path| (path, Operation::GetChildren));
    listings
        .chain(nodes.map(|path| (path, Operation::GetData)))
        .collect()
}
