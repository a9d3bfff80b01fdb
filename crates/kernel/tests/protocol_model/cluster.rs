//! The model state: two etcd keys, three nodes with their logs, and the acknowledged commits.

use crate::Mutant;
use crate::kubernetes::Objects;
use pgherd_types::SyncMode;

pub const NODES: usize = 3;
/// The lease duration in ticks.
pub const TTL: u8 = 2;

pub struct Protocol {
    pub mode: SyncMode,
    pub mutant: Mutant,
    pub bounds: Bounds,
}

/// How often each event may occur in one run.
#[derive(Copy, Clone, Debug)]
pub struct Bounds {
    pub writes: u8,
    pub promotions: u8,
    pub crashes: u8,
    /// Broken connections of a standby.
    pub breaks: u8,
    /// Writes of the `sync` key with an unknown outcome.
    pub delayed_writes: u8,
    /// Enables early failover. The value is how often a member that has taken over may release the
    /// leader lock again.
    pub early: Option<u8>,
    /// `synchronous_mode_strict`.
    pub strict: bool,
    /// Requires `early`.
    pub kubernetes: bool,
    pub members: Members,
    /// An operator may change `config` so that fencing votes no longer stop a primary.
    pub reconfigures: bool,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Members {
    Two,
    Three,
    /// Either standby has just failed, and does not return.
    ThreeWithOneDown,
}

/// The `sync` key; the voters are a mask.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct Key {
    pub leader: usize,
    pub quorum: u8,
    pub voters: u8,
}

/// `synchronous_standby_names`: any `number` of these (a mask).
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Waits {
    pub number: u8,
    pub names: u8,
    pub blocked: bool,
}

#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub enum Role {
    #[default]
    Down,
    Standby,
    /// Holds the leader lock but has not been promoted yet.
    Elected,
    Primary,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Node {
    pub role: Role,
    /// The timeline of each record.
    pub log: Vec<u8>,
    pub upstream: Option<usize>,
    /// Ticks until the node must stop accepting writes.
    pub deadline: u8,
    /// The `sync` key as last read, if that is outdated.
    pub stale: Option<Key>,
    /// The outcome of the node's last write of the key is unknown.
    pub in_doubt: bool,
    /// The node has won an election but has not acquired the leader lock yet.
    pub won: bool,
    pub waits: Waits,
    /// The position at which `waits` took effect.
    pub safe: usize,
    /// For early failover: the persisted `primary_conninfo`.
    pub follows: Option<usize>,
    /// A persisted fencing vote, which suspends replication until the revision of the `sync` key
    /// changes.
    pub voted: bool,
    /// The node has just started and is replaying its local WAL.
    pub replays: bool,
    /// The position at the time of the vote, used by an injected bug.
    pub noted: usize,
    /// The primary has read the changed `config` while it held the lock.
    pub ignores_votes: bool,
}

/// The position that a voter reported with its fencing vote.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct Response {
    pub timeline: u8,
    pub position: usize,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Cluster {
    pub leader: Option<usize>,
    pub lease: u8,
    pub key: Key,
    /// A write of the `sync` key in flight, and its sender.
    pub late: Option<(usize, Key)>,
    pub nodes: [Node; NODES],
    /// The longest log that was acknowledged.
    pub acknowledged: Vec<u8>,
    /// A node was promoted without an acknowledged commit, or a commit was acknowledged that the
    /// newest primary lacks.
    pub lost: bool,
    /// The newest primary.
    pub newest: usize,
    /// The fencing votes received for the current revision of the `sync` key.
    pub responses: [Option<Response>; NODES],
    /// A takeover transaction in flight: its sender and the new key.
    pub takeover: Option<(usize, Key)>,
    pub objects: Objects,
    pub reconfigured: bool,
    /// The node that never starts.
    pub absent: Option<usize>,
    /// Takeovers and acquisitions that were begun on Kubernetes.
    pub attempts: u8,
    pub releases: u8,
    pub writes: u8,
    pub promotions: u8,
    pub crashes: u8,
    pub breaks: u8,
    pub delayed_writes: u8,
}

impl Cluster {
    /// Node 0 is the primary of two standbys, which are not synchronous yet.
    pub fn new() -> Self {
        let node = |at| Node {
            role: if at == 0 {
                Role::Primary
            } else {
                Role::Standby
            },
            log: vec![1],
            upstream: (at != 0).then_some(0),
            deadline: u8::from(at == 0),
            safe: 1,
            follows: (at != 0).then_some(0),
            ..Node::default()
        };
        Self {
            leader: Some(0),
            lease: TTL,
            key: Key {
                leader: 0,
                quorum: 0,
                voters: 0,
            },
            late: None,
            nodes: [node(0), node(1), node(2)],
            acknowledged: vec![1],
            lost: false,
            newest: 0,
            responses: [None; NODES],
            takeover: None,
            objects: Objects::default(),
            reconfigured: false,
            absent: None,
            attempts: 0,
            releases: 0,
            writes: 0,
            promotions: 0,
            crashes: 0,
            breaks: 0,
            delayed_writes: 0,
        }
    }

    pub fn without(mut self, node: usize) -> Self {
        self.end(node, Role::Down);
        self.absent = Some(node);
        self
    }

    /// The primaries that could acknowledge a new commit now.
    pub fn acknowledging(&self) -> impl Iterator<Item = usize> {
        self.writable().filter(|node| {
            let waits = self.nodes[*node].waits;
            let listed = self
                .standbys(*node)
                .filter(|standby| waits.names & 1 << standby != 0);
            self.nodes[*node].ignores_votes
                || (!waits.blocked && listed.count() >= usize::from(waits.number))
        })
    }

    pub fn writable(&self) -> impl Iterator<Item = usize> {
        (0..NODES).filter(|node| self.nodes[*node].role == Role::Primary)
    }

    /// The standbys that stream from this node.
    pub fn standbys(&self, of: usize) -> impl Iterator<Item = usize> {
        (0..NODES).filter(move |node| self.nodes[*node].upstream == Some(of))
    }

    /// The `sync` key as this node last read it.
    pub fn key_of(&self, node: usize) -> Key {
        self.nodes[node].stale.unwrap_or(self.key)
    }

    /// Writes the `sync` key, which makes every node's copy stale.
    pub fn put(&mut self, key: Key) {
        let before = self.key;
        for other in self
            .nodes
            .iter_mut()
            .filter(|other| other.role != Role::Down)
        {
            other.stale = other.stale.or(Some(before));
        }
        self.key = key;
    }

    /// PostgreSQL stops or is demoted.
    pub fn end(&mut self, node: usize, role: Role) {
        let at = &mut self.nodes[node];
        // A crashed node reads the key when it restarts.
        let stale = at.stale.filter(|_| role != Role::Down);
        *at = Node {
            role,
            stale,
            log: std::mem::take(&mut at.log),
            follows: at.follows,
            voted: at.voted,
            noted: at.noted,
            ..Node::default()
        };
        for other in &mut self.nodes {
            other.upstream = other.upstream.filter(|upstream| *upstream != node);
        }
    }

    /// Acknowledges every commit that enough standbys have received.
    pub fn acknowledge(&mut self) {
        for primary in self.writable().collect::<Vec<_>>() {
            let node = &self.nodes[primary];
            let named = self
                .standbys(primary)
                .filter(|standby| node.waits.names & 1 << standby != 0);
            let mut reached: Vec<usize> =
                named.map(|standby| self.nodes[standby].log.len()).collect();
            reached.sort_unstable();
            let up_to = match usize::from(node.waits.number) {
                _ if node.waits.blocked => None,
                0 => Some(node.log.len()),
                number => reached.len().checked_sub(number).map(|at| reached[at]),
            };
            let commits = &node.log[..up_to.unwrap_or(0)];
            self.lost |= !self.nodes[self.newest].log.starts_with(commits);
            if commits.len() > self.acknowledged.len() {
                self.acknowledged = commits.to_vec();
            }
        }
    }
}
