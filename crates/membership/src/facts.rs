//! What an agent knows at the start of a step.

use crate::version::Version;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use derive_more::Display;
use pgherd_types::{Error, Instant, MemberRecords};
use serde::{Deserialize, Serialize};

/// Every request to the store passes through etcd's leader, so a more distant witness is avoided.
const NEARBY_ROUND_TRIP: Duration = Duration::from_millis(20);

/// Identifies one etcd cluster. Each store has its own CA, so two stores cannot communicate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, Display)]
#[display("{token:016x}")]
pub struct StoreId {
    /// 1 for the first store. Each recovery increments it.
    pub generation: u64,
    /// Chosen at random by the founder.
    pub token: u64,
}

/// etcd's ID of a member. It is displayed as `etcdctl` does.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize, Display,
)]
#[display("{_0:x}")]
pub struct MemberId(pub u64);

/// Which store this node uses. It is kept apart from etcd's data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Record {
    /// The highest generation that this node has heard of; 0 if it has never had a store.
    pub generation: u64,
    /// The store of that generation. `None` until a recovery has completed.
    pub store: Option<StoreId>,
}

impl Record {
    /// Stands in for a damaged record. The node may have had a store, so no node founds one.
    pub const UNKNOWN: Self = Self {
        generation: 1,
        store: None,
    };

    pub const fn of(store: StoreId) -> Self {
        Self {
            generation: store.generation,
            store: Some(store),
        }
    }

    /// The record with which an agent starts. The saved one may be lost or out of date, and a node
    /// that has a store must never report otherwise, or another node could found a second one.
    pub fn at_startup(saved: Self, data: &Data) -> Self {
        match data {
            Data::Claimed(own)
                if saved == Self::UNKNOWN || own.store.generation > saved.generation =>
            {
                Self::of(own.store)
            }
            _ => saved,
        }
    }
}

/// The member that an etcd data directory belongs to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identity {
    pub store: StoreId,
    pub member: MemberId,
    /// The node's name, which exposes a directory that was copied from another node.
    pub name: String,
}

/// The state of etcd's data directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Data {
    #[default]
    Absent,
    /// From a founding or join that is not complete, or without etcd's log.
    Unclaimed,
    Claimed(Identity),
    /// Holds the cause. The directory may be intact.
    Unreadable(Error),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Process {
    #[default]
    Stopped,
    Running,
    /// etcd is running with other addresses or another CA than the configuration requires.
    Outdated,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Primary,
    Witness,
    /// Also a role that a later release has added.
    #[default]
    #[serde(other)]
    Replica,
}

/// What agents report to each other.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub role: Role,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The names in `store.members`, in order.
    pub listed: Vec<String>,
    pub record: Record,
    /// The agent is creating the store of the recorded generation.
    pub is_recovering: bool,
    /// The agent is creating a store, and has not recorded it yet.
    pub is_founding: bool,
    /// The version of the installed etcd; `None` also from a release that does not report it.
    pub binary: Option<Version>,
    /// Set if the agent has the data directory of a member of the recorded store.
    pub member: Option<MemberId>,
    pub client_url: String,
    pub peer_url: String,
    /// The listed agents that this agent has reached at their listed addresses, and their peer URLs.
    /// `None` from a release that does not report them.
    pub reached: Option<BTreeMap<String, String>>,
    /// The agent applies the member records to `listed`.
    pub reads_records: bool,
}

impl Report {
    /// Whether this agent's `store.members` leads to the node that has these facts.
    pub(crate) fn vouches_for(&self, facts: &Facts) -> bool {
        let has_reached = |it: &BTreeMap<_, String>| it.get(&facts.me) == Some(&facts.peer_url);
        self.listed.contains(&facts.me) && self.reached.as_ref().is_none_or(has_reached)
    }
}

/// An entry of etcd's member list.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EtcdMember {
    pub id: MemberId,
    /// Empty until the member has started, and so is `client_url`.
    pub name: String,
    pub peer_url: String,
    pub client_url: String,
    pub is_learner: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Alarm {
    NoSpace,
    Corrupt,
}

/// The response of one etcd member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Probe {
    pub id: MemberId,
    pub is_local: bool,
    pub version: Version,
    pub cluster_version: Option<Version>,
    pub leader: Option<MemberId>,
    /// A linearizable read succeeded before `members` was read, so that list is current.
    pub has_quorum: bool,
    /// Empty for a learner, which does not serve the list.
    pub members: Vec<EtcdMember>,
    pub alarms: Vec<Alarm>,
    pub size_bytes: u64,
    pub used_bytes: u64,
    /// The duration of one request on an open connection.
    pub response_time: Duration,
}

impl Probe {
    pub fn member(&self, id: MemberId) -> Option<&EtcdMember> {
        self.members.iter().find(|member| member.id == id)
    }

    pub fn voters(&self) -> impl Iterator<Item = &EtcdMember> {
        self.members.iter().filter(|member| !member.is_learner)
    }
}

/// What distinguishes a busy etcd from one that hangs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Vitals {
    /// The probe got no response, as opposed to a refused connection or a TLS error.
    pub has_timed_out: bool,
    /// Another agent reports this member as healthy.
    pub serves_others: bool,
    pub cpu_ticks: u64,
    /// Changes whenever etcd writes to its database or to a snapshot.
    pub database_stamp: u64,
}

/// Responses must belong to requests that were sent after the previous action had finished.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub now: Instant,
    /// A random number, used as the token if this step begins a founding.
    pub random: u64,
    pub me: String,
    pub site: Option<String>,
    pub role: Role,
    /// The names in `store.members`. A single node lists itself.
    pub listed: Vec<String>,
    pub peer_url: String,
    pub record: Record,
    pub data: Data,
    pub process: Process,
    /// Set while the local etcd is running, but not healthy.
    pub vitals: Option<Vitals>,
    /// The version of the etcd binary; `None` if it cannot be run.
    pub binary: Option<Version>,
    /// The other listed agents that responded.
    pub peers: BTreeMap<String, Report>,
    /// The agents that are not listed here, but have recently queried this one.
    pub callers: BTreeMap<String, Report>,
    /// Another agent responds at this node's listed address.
    pub has_namesake: bool,
    /// Other nodes may have the secret, and so may use a store that this node does not know.
    pub shares_secret: bool,
    /// The last member list that was read from a quorum of the recorded store.
    pub known: Vec<EtcdMember>,
    /// etcd keeps exiting with an error that points to its data directory.
    pub is_damaged: bool,
    /// The store that this node left for an external DCS.
    pub retired: Option<StoreId>,
    pub records: MemberRecords,
    /// The etcd members that responded.
    pub probes: Vec<Probe>,
}

impl Facts {
    /// A current member list, if the store has a quorum.
    pub fn quorum(&self) -> Option<&Probe> {
        self.probes.iter().find(|probe| probe.has_quorum)
    }

    pub fn probe(&self, id: MemberId) -> Option<&Probe> {
        self.probes.iter().find(|probe| probe.id == id)
    }

    pub fn local(&self) -> Option<&Probe> {
        self.probes.iter().find(|probe| probe.is_local)
    }

    /// The member responded, and is in contact with a quorum.
    pub fn is_healthy(&self, id: MemberId) -> bool {
        self.probe(id).is_some_and(|probe| probe.has_quorum)
    }

    /// If the local etcd is the leader, the member that is best suited to replace it. The
    /// primary's site and machine come last, because the loss of both at once prolongs a failover.
    pub fn successor(&self) -> Option<MemberId> {
        let local = self.local().filter(|it| it.leader == Some(it.id))?;
        let rank = |voter: &&EtcdMember| match self.peers.get(&voter.name).map(|it| it.role) {
            _ if self.is_nearby_witness(voter) => 0,
            Some(Role::Replica) => 1,
            Some(Role::Witness) | None => 2,
            Some(Role::Primary) => 3,
        };
        let others = local.voters().filter(|voter| voter.id != local.id);
        let healthy = others.filter(|voter| self.is_healthy(voter.id));
        let best = healthy.min_by_key(|it| (self.is_in_primary_site(&it.name), rank(it)));
        best.map(|voter| voter.id)
    }

    pub(crate) fn is_in_primary_site(&self, name: &String) -> bool {
        let peers = self
            .peers
            .iter()
            .map(|(name, it)| (name, it.role, &it.site));
        let agents = peers.chain([(&self.me, self.role, &self.site)]);
        let own = agents.clone().find(|(it, _, _)| *it == name);
        let mut primaries = agents.filter(|(_, role, _)| *role == Role::Primary);
        own.is_some_and(|(_, _, site)| site.is_some() && primaries.any(|(_, _, it)| it == site))
    }

    pub(crate) fn is_nearby_witness(&self, member: &EtcdMember) -> bool {
        let role = self.peers.get(&member.name).map(|it| it.role);
        let probes = self.probe(member.id).zip(self.local());
        role == Some(Role::Witness)
            && probes.is_some_and(|(remote, local)| {
                remote.response_time <= local.response_time + NEARBY_ROUND_TRIP
            })
    }

    pub fn is_listed(&self) -> bool {
        self.listed.contains(&self.me)
    }

    /// The identity in the data directory, if it belongs to this node. A node keeps its data when it
    /// is renamed at the same address, or if it is the only member.
    pub fn identity(&self) -> Option<&Identity> {
        let identity = self.claimed()?;
        let is_renamed = |entry: &EtcdMember| {
            let is_same_node = entry.peer_url == self.peer_url || self.known.len() == 1;
            is_same_node && !self.listed.contains(&identity.name)
        };
        let is_own = identity.name == self.me || self.known_entry().is_some_and(is_renamed);
        is_own.then_some(identity)
    }

    /// The identity in the data directory, if it is that of any member of the recorded store.
    pub(crate) fn claimed(&self) -> Option<&Identity> {
        match &self.data {
            Data::Claimed(identity) if self.record.store == Some(identity.store) => Some(identity),
            _ => None,
        }
    }

    /// The last known entry of the member that the data directory belongs to.
    pub(crate) fn known_entry(&self) -> Option<&EtcdMember> {
        let id = self.claimed()?.member;
        self.known.iter().find(|entry| entry.id == id)
    }

    /// The other agents that are in contact with this one.
    pub fn contacts(&self) -> impl Iterator<Item = (&String, &Report)> {
        self.peers.iter().chain(&self.callers)
    }

    /// The agents that use another store of the recorded generation.
    pub(crate) fn other_stores(&self) -> impl Iterator<Item = (&String, &Report)> {
        let own = self.record;
        let is_other = move |it: StoreId| it.generation == own.generation && Some(it) != own.store;
        self.contacts()
            .filter(move |(_, agent)| agent.record.store.is_some_and(is_other))
    }

    /// The other listed agents that did not respond.
    pub fn unreachable(&self) -> Vec<String> {
        let others = self.listed.iter().filter(|name| **name != self.me);
        others
            .filter(|name| !self.peers.contains_key(*name))
            .cloned()
            .collect()
    }
}

pub(crate) const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::member_of_three;

    #[test]
    fn etcds_leadership_is_handed_to_the_primary_only_as_a_last_resort() {
        let mut facts = member_of_three();
        assert_eq!(facts.successor(), None);
        facts.probes[0].leader = Some(MemberId(1));
        let mut successor = |b, c| {
            facts.peers.get_mut("b").unwrap().role = b;
            facts.peers.get_mut("c").unwrap().role = c;
            facts.successor()
        };
        assert_eq!(successor(Role::Replica, Role::Witness), Some(MemberId(3)));
        assert_eq!(successor(Role::Primary, Role::Witness), Some(MemberId(3)));
        facts.probes.pop();
        assert_eq!(facts.successor(), Some(MemberId(2)));
    }
}
