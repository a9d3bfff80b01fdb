//! What the planner requests from its driver.

use crate::facts::{EtcdMember, Facts, Identity, MemberId, Record, StoreId};
use crate::version::Version;
use alloc::string::String;
use alloc::vec::Vec;
use pgherd_types::{Error, err};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Nothing to do.
    Idle,
    Wait(Wait),
    /// Use this store from now on, and report it to the other agents.
    Record(Record),
    /// Kill etcd and set its data directory aside.
    Discard,
    Start(Launch),
    /// Stop etcd, so that the next step starts it with the current configuration.
    Stop,
    /// Kill an etcd that hangs, so that a later step starts it again.
    Kill,
    /// Write the identity into the data directory, which completes a founding or a join. With
    /// `restore_keys`, first write the keys that the recovery was requested with.
    Claim {
        identity: Identity,
        restore_keys: bool,
    },
    /// Add this node as a learner, and pass its ID to `Planner::learner_added`.
    AddLearner,
    Promote(MemberId),
    Remove(MemberId),
    /// Set the member's peer URL to that of this node.
    UpdatePeerUrl(MemberId),
    Defragment(MemberId),
    /// Compact, defragment every member, and clear the `NOSPACE` alarms.
    ReclaimSpace,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Launch {
    /// Create a store with this node as its only member.
    Found,
    /// Start an empty learner of a store with these members.
    Join(Vec<EtcdMember>),
    /// Start with the existing data directory.
    Resume,
}

/// Why the planner cannot proceed yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wait {
    /// The local etcd is starting, or a membership change is being applied.
    InProgress,
    /// A store is founded only when these agents have responded, too.
    ToFound(Vec<String>),
    /// This agent is responsible for founding the store.
    Founder(String),
    /// This agent has another `store.members`.
    ListDiffers(String),
    /// A single voter gets company only when these agents have responded, too.
    ToGrow(Vec<String>),
    /// A store is founded only after the agents of an existing one have had time to make contact.
    Contact,
    /// The store cannot accept a member, because it has no quorum.
    Quorum,
    /// These members are unhealthy or have not applied a membership change yet.
    Members(Vec<String>),
    /// etcd allows one learner at a time.
    OtherLearner,
    /// A running etcd member has this node's name or peer URL.
    Duplicate(MemberId),
    /// These voters do not list this node, or have not reached it.
    Consent(Vec<String>),
    /// This node has another name or address than its member, and no other agent has reached it.
    Unconfirmed,
    /// The member of this data directory, or an agent with this node's name, runs elsewhere.
    Original,
    /// The data directory belongs to the member with this name.
    ForeignData(String),
    /// This agent is recovering the store.
    RecoveryBy(String),
    /// Seconds until the leases of the lost store have expired.
    Leases(u64),
    /// The old store was abandoned, and no agent reports a new one.
    Recovery,
    /// A record was damaged, and no agent reports a store.
    UnknownStore,
    /// These agents report different stores of the same generation.
    Conflict(Vec<String>),
    Binary,
    Version {
        binary: Version,
        /// etcd's cluster version.
        store: Version,
    },
    /// The oldest member needs a later patch release before the local binary can run beside it.
    Prerequisite {
        binary: Version,
        oldest: Version,
        required: Version,
    },
    Unreadable(Error),
}

impl Wait {
    /// True if the wait is part of normal operation and ends without an operator.
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::InProgress | Self::OtherLearner | Self::Contact)
    }

    pub fn message(&self) -> Error {
        match self {
            Self::InProgress => err!("waiting for etcd"),
            Self::ToFound(names) => err!(
                "no store was found, and one is created only when all members respond; waiting for \
                 {}",
                names.join(", "),
                hint = "start pgherd there with the same store section"
            ),
            Self::Founder(name) => err!("waiting for {name} to create the store"),
            Self::ListDiffers(name) => err!(
                "cannot create the store, because {name} has a different store.members",
                hint = "list the same members in the same order everywhere"
            ),
            Self::ToGrow(names) => err!(
                "not joining the store yet, because two voters would tolerate no failure; waiting \
                 for {}",
                names.join(", "),
                hint = "start pgherd there with the same store section"
            ),
            Self::Contact => err!("waiting for the agents of an existing store, if any"),
            Self::Quorum => err!("cannot join the store while it has no quorum"),
            Self::Members(names) => err!(
                "cannot join the store until {} is healthy",
                names.join(", "),
                hint = "if that member is lost, delete it from store.members and run pgherd store \
                        remove"
            ),
            Self::OtherLearner => err!("waiting for another member to finish joining"),
            Self::Duplicate(id) => err!(
                "cannot join the store, because the running member {id} has this node's name or \
                 address",
                hint = "give each node a unique name and restapi.connect_address"
            ),
            Self::Consent(names) => err!(
                "not joining the store, because {} did not confirm this node at its address",
                names.join(", "),
                hint = "if it was removed, stop pgherd here; otherwise correct store.members there and reload"
            ),
            Self::Unconfirmed => err!(
                "not starting etcd, because this node's name or address has changed, and no other \
                 agent has reached it",
                hint = "correct store.members on the other nodes and reload them; if this machine \
                        is a copy of a member, delete its store directory"
            ),
            Self::Original => err!(
                "not starting etcd, because this member is running at another address, so this \
                 machine is probably a copy of it",
                hint = "delete the store directory here, and give the node its own name and \
                        address"
            ),
            Self::ForeignData(name) => err!(
                "etcd's data directory belongs to the member {name}, and is replaced only while \
                 the store has a quorum",
                hint = "start the other members; if all names and addresses have changed, run \
                        pgherd store recover"
            ),
            Self::RecoveryBy(name) => err!("waiting for {name} to recover the store"),
            Self::Leases(seconds) => err!(
                "recovering the store; waiting {seconds} s for the leases of the old store to expire"
            ),
            Self::Recovery => err!(
                "the old store was abandoned, and its recovery has not completed",
                hint = "if no recovery is in progress, run pgherd store recover again"
            ),
            Self::Conflict(names) => err!(
                "{} created or recovered a different store, so the cluster can have two primaries",
                names.join(", "),
                hint = "stop pgherd on the side that you want to abandon, delete its store \
                        directory and etcd's data directory, and start it again"
            ),
            Self::Binary => err!(
                "cannot start etcd",
                hint = "install etcd {} or later, or set store.binary",
                Version::OLDEST
            ),
            Self::Version {
                binary,
                store: Version { major, minor, .. },
            } => err!(
                "the installed etcd {binary} cannot run in a store whose cluster version is \
                 {major}.{minor}",
                hint = "install etcd {major}.{minor}, or set store.binary"
            ),
            Self::Prerequisite {
                binary,
                oldest,
                required,
            } => err!(
                "the installed etcd {binary} requires {required} or later on all members, but one \
                 runs {oldest}",
                hint = "first install the latest etcd {}.{} on all members, and run pgherd store \
                        restart",
                required.major,
                required.minor
            ),
            Self::UnknownStore => err!(
                "not creating a store, because a member whose store.json was damaged may have had \
                 one",
                hint = "start the other members; if none has the store, run pgherd store recover"
            ),
            Self::Unreadable(cause) => err!(
                "could not read etcd's data directory",
                source = cause,
                hint = "repair the disk, or delete the directory so that this member joins again"
            ),
        }
    }
}

pub(crate) fn claim(facts: &Facts, store: StoreId, member: MemberId, restore_keys: bool) -> Action {
    Action::Claim {
        identity: Identity {
            store,
            member,
            name: facts.me.clone(),
        },
        restore_keys,
    }
}
