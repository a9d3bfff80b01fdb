//! Creates a store: the first one, or a replacement after the loss of a majority.
//!
//! A store always begins with one member. With etcd's static bootstrap, a member that has lost its
//! disk can form a quorum with an outdated member, and acknowledged writes disappear. No other agent
//! learns of the store before it is claimed, so an interrupted founding leaves nothing in use.
//!
//! The founder is the first listed node with the oldest minor version of etcd. Agents can disagree
//! on that while a binary is replaced, so a founder announces itself, and abandons the attempt if
//! it sees another before its commit point.

use crate::action::{Action, Launch, Wait, claim};
use crate::facts::{Facts, Process, Record, Report, Role, StoreId};
use crate::version::Version;
use alloc::string::String;
use core::time::Duration;
use pgherd_types::Instant;

#[derive(Clone, Debug)]
pub(crate) struct Founding {
    store: StoreId,
    recovery: Option<Recovery>,
    has_etcd: bool,
}

#[derive(Clone, Debug)]
struct Recovery {
    lease_time: Duration,
    /// When the old store was last seen in use.
    in_use_at: Instant,
}

impl Founding {
    pub fn first(facts: &Facts) -> Self {
        Self {
            store: StoreId {
                generation: facts.retired.map_or(0, |it| it.generation) + 1,
                token: facts.random,
            },
            recovery: None,
            has_etcd: false,
        }
    }

    pub fn recovery(facts: &Facts, lease_time: Duration) -> Self {
        let generations = facts.peers.values().map(|peer| peer.record.generation);
        Self {
            store: StoreId {
                generation: generations.fold(facts.record.generation.max(1), u64::max) + 1,
                token: facts.random,
            },
            recovery: Some(Recovery {
                lease_time,
                in_use_at: facts.now,
            }),
            has_etcd: false,
        }
    }

    pub const fn store(&self) -> StoreId {
        self.store
    }

    pub const fn is_recovery(&self) -> bool {
        self.recovery.is_some()
    }

    /// False once the record names a store, this one or another, or a later generation.
    pub fn continues_with(&self, record: Record) -> bool {
        self.is_recovery() && record.store.is_none() && record.generation == self.store.generation
    }

    /// Of two simultaneous recoveries, that of the agent with the lower name continues.
    pub fn is_viable(&self, facts: &Facts) -> bool {
        let takes_precedence = |(name, peer): (&String, &Report)| {
            let is_rival = peer.record.generation == self.store.generation;
            is_rival && (peer.record.store.is_some() || peer.is_recovering && *name < facts.me)
        };
        match self.recovery {
            Some(_) => !facts.peers.iter().any(takes_precedence),
            None => obstacle(facts).is_none(),
        }
    }

    /// Whether the data directory belongs to this founding. If etcd has exited, the founding starts
    /// over with an empty one.
    pub fn has_etcd(&mut self, facts: &Facts) -> bool {
        self.has_etcd &= facts.process == Process::Running;
        self.has_etcd
    }

    pub fn step(&mut self, facts: &Facts) -> Action {
        if let Some(recovery) = &mut self.recovery {
            let uses_old_store = |peer: &Report| {
                peer.record
                    .store
                    .is_some_and(|store| store.generation < self.store.generation)
            };
            if facts.peers.values().any(uses_old_store) {
                recovery.in_use_at = facts.now;
            }
            let left = facts.now.until(recovery.in_use_at + recovery.lease_time);
            if !left.is_zero() {
                return Action::Wait(Wait::Leases(left.as_secs() + 1));
            }
        }
        if !self.has_etcd {
            self.has_etcd = true;
            return Action::Start(Launch::Found);
        }
        match facts.local().filter(|local| local.has_quorum) {
            Some(local) => claim(facts, self.store, local.id, self.is_recovery()),
            None => Action::Wait(Wait::InProgress),
        }
    }
}

/// Why this node may not create the first store. The caller has checked that no responding agent
/// has ever had one. An unreachable agent may have one.
pub(crate) fn obstacle(facts: &Facts) -> Option<Wait> {
    let unreachable = facts.unreachable();
    if !unreachable.is_empty() {
        return Some(Wait::ToFound(unreachable));
    }
    let mut peers = facts.peers.iter();
    if let Some((name, _)) = peers.find(|(_, peer)| peer.listed != facts.listed) {
        return Some(Wait::ListDiffers(name.clone()));
    }
    // Agents disagree on the founder while a binary is being replaced. Each reports its founding
    // before it collects the facts for the claim, so at least one of two founders sees the other.
    let rival = facts.peers.iter().find(|(_, peer)| peer.is_founding);
    let founder = rival.map(|(name, _)| name).or_else(|| founder(facts))?;
    (*founder != facts.me).then(|| Wait::Founder(founder.clone()))
}

/// No member could join with an older minor version than the founder's. A release that reports no
/// version expects the first listed node to found the store.
fn founder(facts: &Facts) -> Option<&String> {
    let series = |name: &&String| {
        let binary = facts.peers.get(*name).map_or(facts.binary, |it| it.binary);
        binary
            .filter(|it| *it >= Version::OLDEST)
            .map(Version::series)
    };
    let can_found = |name: &&String| {
        facts
            .peers
            .get(*name)
            .is_none_or(|it| it.record.generation == 0)
    };
    let mut candidates = facts.listed.iter().filter(can_found);
    match candidates.clone().all(|name| series(&name).is_some()) {
        true => candidates.min_by_key(series),
        false => candidates.next(),
    }
}

/// A witness keeps the store that the databases have left for an external DCS. Its keys are outdated.
pub(crate) fn is_left_behind(facts: &Facts, agent: &Report) -> bool {
    agent.role == Role::Witness && facts.retired.is_some() && agent.record.store == facts.retired
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Planner;
    use crate::testing::{STORE, member_of_three, new_node_of_three, step};

    #[test]
    fn the_first_member_founds_only_if_all_agents_respond_with_the_same_list() {
        let mut facts = new_node_of_three();
        assert_eq!(step(&facts), Action::Start(Launch::Found));
        facts.peers.get_mut("c").unwrap().listed.reverse();
        assert_eq!(step(&facts), Action::Wait(Wait::ListDiffers("c".into())));
        facts.peers.remove("c");
        assert_eq!(step(&facts), Action::Wait(Wait::ToFound(vec!["c".into()])));
    }

    #[test]
    fn the_oldest_minor_version_founds_unless_another_founding_has_begun() {
        let mut facts = new_node_of_three();
        facts.peers.get_mut("c").unwrap().binary = Version::parse("3.4.23");
        assert_eq!(
            step(&facts),
            Action::Start(Launch::Found),
            "b is an older release"
        );
        facts.peers.get_mut("b").unwrap().binary = facts.binary;
        assert_eq!(step(&facts), Action::Wait(Wait::Founder("c".into())));
        facts.binary = Version::parse("3.4.37");
        assert_eq!(step(&facts), Action::Start(Launch::Found));
        facts.peers.get_mut("c").unwrap().is_founding = true;
        assert_eq!(step(&facts), Action::Wait(Wait::Founder("c".into())));
    }

    #[test]
    fn a_store_that_one_agent_remembers_prevents_founding() {
        let mut facts = new_node_of_three();
        facts.peers.get_mut("c").unwrap().record = Record::of(STORE);
        assert_eq!(step(&facts), Action::Record(Record::of(STORE)));
        facts.record = Record::of(STORE);
        assert_eq!(step(&facts), Action::Wait(Wait::Quorum));
    }

    #[test]
    fn an_unlisted_agent_of_an_existing_store_prevents_founding() {
        let (mut facts, mut planner) = (new_node_of_three(), Planner::default());
        facts.shares_secret = true;
        assert_eq!(planner.step(&facts), Action::Wait(Wait::Contact));
        facts.now = facts.now + Duration::from_secs(3);
        assert_eq!(planner.clone().step(&facts), Action::Start(Launch::Found));
        facts.callers = member_of_three().peers;
        assert_eq!(planner.step(&facts), Action::Record(Record::of(STORE)));
    }

    #[test]
    fn a_retired_store_is_used_again_only_if_a_database_still_has_it() {
        let (mut facts, mut planner) = (new_node_of_three(), Planner::default());
        facts.retired = Some(STORE);
        facts.peers.get_mut("c").unwrap().record = Record::of(STORE);
        assert_eq!(step(&facts), Action::Record(Record::of(STORE)));
        facts.peers.get_mut("c").unwrap().role = Role::Witness;
        assert_eq!(planner.step(&facts), Action::Start(Launch::Found));
        assert_eq!(planner.store(facts.record).unwrap().generation, 2);
    }

    #[test]
    fn the_wait_for_old_leases_begins_when_the_last_agent_has_left_the_old_store() {
        let (mut facts, mut planner) = (member_of_three(), Planner::default());
        let lease_time = Duration::from_secs(30);
        facts.probes.clear();
        planner.recover(&facts, lease_time);
        let Action::Record(record) = planner.step(&facts) else {
            panic!("the old store must be left first");
        };
        facts.record = record;
        assert_eq!(planner.step(&facts), Action::Discard);
        (facts.data, facts.process) = Default::default();
        facts.now = facts.now + lease_time;
        assert_eq!(planner.step(&facts), Action::Wait(Wait::Leases(31)));
        for peer in facts.peers.values_mut() {
            peer.record = record;
        }
        facts.now = facts.now + lease_time;
        assert_eq!(planner.step(&facts), Action::Start(Launch::Found));
    }
}
