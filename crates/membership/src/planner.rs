//! The order of the rules, and the rules for a member that has its data directory.
//!
//! | This node has | The others report | Action |
//! | --- | --- | --- |
//! | anything | a later generation | leave the store, and set the data directory aside |
//! | an etcd that hangs | no agent finds it healthy | kill etcd |
//! | a member's data | a quorum whose member list lacks it | set the data directory aside |
//! | a member's data, on which etcd keeps failing | all other voters are healthy | set the data directory aside |
//! | a member's data, but another name or address | no agent has reached this node, or the member responds elsewhere | wait |
//! | the data of etcd's leader | a member that `pgherd member remove` has removed, and that no agent lists | remove it |
//! | a member's data | anything else | start or adopt etcd; promote it if it is a learner |
//! | no data | a quorum, whose agents list and have reached this node | remove its old entry, and join as a learner |
//! | no data | a store without a quorum | wait |
//! | no data, and no record of a store | all respond with the same list, and no agent in contact has had a store | the first listed node with the oldest minor version of etcd founds the store, 3 s after its start at the earliest |
//! | no data, and no record of a store | an agent is unreachable | wait |

use crate::action::{Action, Launch, Wait, claim};
use crate::compatibility::{check_binary, check_change, check_start};
use crate::facts::{Data, Facts, Identity, Process, Record, StoreId};
use crate::founding::{self, Founding};
use crate::hang::HangWatch;
use crate::identity;
use crate::joining::{self, Joining, LearnerWatch};
use crate::maintenance::Maintenance;
use crate::{MemberId, requests};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::Instant;

/// An agent queries a listed node at least once in this time, if that node is no healthy voter.
const CONTACT_TIME: Duration = Duration::from_secs(3);

/// The volatile state of an agent. A founding or join that a crash interrupts is not resumed: its
/// data directory is unclaimed, so the next agent discards it and starts over.
#[derive(Clone, Debug, Default)]
pub struct Planner {
    founding: Option<Founding>,
    joining: Option<Joining>,
    other_learner: LearnerWatch,
    maintenance: Maintenance,
    hang: HangWatch,
    first_step_at: Option<Instant>,
}

impl Planner {
    pub fn step(&mut self, facts: &Facts) -> Action {
        self.first_step_at.get_or_insert(facts.now);
        let is_hung = self.hang.is_hung(facts);
        if let Some(record) = self.next_record(facts) {
            self.founding
                .take_if(|founding| !founding.continues_with(record));
            self.joining = None;
            return Action::Record(record);
        }
        if let Data::Unreadable(cause) = &facts.data {
            return Action::Wait(Wait::Unreadable(cause.clone()));
        }
        // An etcd that could not be started again is left the chance to resume.
        if is_hung && check_start(facts).is_ok() {
            return Action::Kill;
        }
        if let Some(identity) = facts.identity() {
            self.joining = None;
            return self.as_member(facts, identity);
        }
        // All members may have been renamed, and then no other copy of the store remains.
        if let Some(other) = facts.claimed().filter(|_| facts.quorum().is_none()) {
            return Action::Wait(Wait::ForeignData(other.name.clone()));
        }
        self.founding.take_if(|founding| !founding.is_viable(facts));
        self.joining.take_if(|joining| !joining.is_viable(facts));
        let owns_data = self.founding.as_mut().is_some_and(|it| it.has_etcd(facts))
            || self.joining.as_ref().is_some_and(Joining::has_etcd);
        if !owns_data && (facts.process != Process::Stopped || facts.data != Data::Absent) {
            return Action::Discard;
        }
        match facts.record.store {
            Some(store) => self.without_data(facts, store),
            None => self.without_store(facts),
        }
    }

    /// Reports the result of [`Action::AddLearner`].
    pub fn learner_added(&mut self, id: MemberId, now: Instant) {
        self.joining = Some(Joining::new(id, now));
    }

    /// Begins to replace the store. Call `check_recovery` first. The new store is created after
    /// `lease_time`.
    pub fn recover(&mut self, facts: &Facts, lease_time: Duration) {
        self.founding = Some(Founding::recovery(facts, lease_time));
    }

    /// The store whose CA the local etcd needs. Clients use only the recorded store.
    pub fn store(&self, record: Record) -> Option<StoreId> {
        self.founding.as_ref().map(Founding::store).or(record.store)
    }

    /// Must be reported together with the record, after the action and before the next observation.
    pub const fn is_founding(&self) -> bool {
        self.founding.is_some()
    }

    pub fn is_recovering(&self) -> bool {
        self.founding.as_ref().is_some_and(Founding::is_recovery)
    }

    /// A later generation always replaces an earlier one. Within a generation, the recorded store
    /// never changes.
    fn next_record(&self, facts: &Facts) -> Option<Record> {
        let claimed = match &facts.data {
            Data::Claimed(identity) => Some(identity.store),
            _ => None,
        };
        // An unlisted agent may be outdated or abandoned, so its record only prevents a founding.
        let callers = facts
            .callers
            .values()
            .filter(|_| facts.record.generation == 0);
        let reports: Vec<_> = facts.peers.values().chain(callers).collect();
        let reported = || {
            let in_use = reports
                .iter()
                .filter(|it| !founding::is_left_behind(facts, it));
            in_use.map(|it| it.record)
        };
        let recovery = self.founding.as_ref().filter(|it| it.is_recovery());
        let generation = reported()
            .map(|record| record.generation)
            .chain(claimed.map(|store| store.generation))
            .chain(recovery.map(|it| it.store().generation))
            .fold(facts.record.generation, u64::max);
        let is_current = |store: &StoreId| store.generation == generation;
        let stores: BTreeSet<_> = reported()
            .filter_map(|record| record.store.filter(is_current))
            .collect();
        let undisputed = stores.first().copied().filter(|_| stores.len() == 1);
        let store = facts.record.store.filter(is_current);
        let store = store.or(claimed.filter(is_current)).or(undisputed);
        Some(Record { generation, store }).filter(|record| *record != facts.record)
    }

    fn as_member(&mut self, facts: &Facts, identity: &Identity) -> Action {
        let view = facts.quorum();
        let entry = view.and_then(|view| view.member(identity.member));
        if view.is_some() && entry.is_none() {
            return Action::Discard;
        }
        if facts.process != Process::Running
            && let Some(wait) = identity::obstacle(facts, identity)
        {
            return match facts.process == Process::Outdated {
                true => Action::Stop,
                false => Action::Wait(wait),
            };
        }
        if identity.name != facts.me {
            return claim(facts, identity.store, identity.member, false);
        }
        match facts.process {
            // An unsupported version can fail like damage, and could not join again.
            Process::Stopped
                if facts.is_damaged
                    && check_change(facts).is_ok()
                    && identity::can_be_replaced(facts, identity) =>
            {
                return Action::Discard;
            }
            Process::Stopped => {
                return check_start(facts)
                    .err()
                    .map_or(Action::Start(Launch::Resume), Action::Wait);
            }
            Process::Outdated => return Action::Stop,
            Process::Running => {}
        }
        let (Some(view), Some(entry)) = (view, entry) else {
            // etcd opens its client port only when it has reached a quorum.
            let is_alone = facts.listed.len() == 1;
            return match is_alone {
                true => Action::Wait(Wait::InProgress),
                false => Action::Idle,
            };
        };
        if entry.peer_url != facts.peer_url {
            return Action::UpdatePeerUrl(entry.id);
        }
        if entry.is_learner && facts.is_listed() {
            let obstacle = joining::lacks_consent(facts, view);
            return match obstacle.or_else(|| joining::obstacle_to_growth(facts, view)) {
                Some(wait) => Action::Wait(wait),
                None if facts.local().is_none() => Action::Wait(Wait::InProgress),
                None => Action::Promote(entry.id),
            };
        }
        requests::due_removal(facts, view)
            .map_or_else(|| self.maintenance.step(facts, view), Action::Remove)
    }

    fn without_data(&mut self, facts: &Facts, store: StoreId) -> Action {
        match &mut self.joining {
            _ if !facts.is_listed() => Action::Idle,
            Some(joining) => joining.step(facts, store),
            None => joining::begin(facts, &mut self.other_learner),
        }
    }

    fn without_store(&mut self, facts: &Facts) -> Action {
        if let Some(founding) = &mut self.founding {
            return founding.step(facts);
        }
        if facts.record.generation > 0 {
            let founders = other_stores(facts);
            let recovering = facts.peers.iter().find(|(_, peer)| peer.is_recovering);
            return Action::Wait(match (recovering, founders.is_empty()) {
                (_, false) => Wait::Conflict(founders),
                (Some((name, _)), true) => Wait::RecoveryBy(name.clone()),
                (None, true) if facts.record == Record::UNKNOWN => Wait::UnknownStore,
                (None, true) => Wait::Recovery,
            });
        }
        let waited = facts.now.since(self.first_step_at.unwrap_or(facts.now));
        let contact = (facts.shares_secret && waited < CONTACT_TIME).then_some(Wait::Contact);
        match founding::obstacle(facts)
            .or_else(|| check_binary(facts).err())
            .or(contact)
        {
            Some(wait) => Action::Wait(wait),
            None => self.founding.insert(Founding::first(facts)).step(facts),
        }
    }
}

/// The names of [`Facts::other_stores`].
pub(crate) fn other_stores(facts: &Facts) -> Vec<String> {
    facts.other_stores().map(|(name, _)| name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Report;
    use crate::testing::{STORE, entry, member_of_three, step};

    #[test]
    fn a_healthy_member_is_idle_and_a_dead_etcd_is_restarted() {
        let mut facts = member_of_three();
        assert_eq!(step(&facts), Action::Idle);
        facts.process = Process::Stopped;
        assert_eq!(step(&facts), Action::Start(Launch::Resume));
        facts.binary = None;
        assert_eq!(step(&facts), Action::Wait(Wait::Binary));
    }

    #[test]
    fn a_member_leaves_for_a_later_generation_before_it_starts_etcd() {
        let mut facts = member_of_three();
        facts.process = Process::Stopped;
        let later = Record {
            generation: 2,
            store: None,
        };
        facts.peers.get_mut("b").unwrap().record = later;
        assert_eq!(step(&facts), Action::Record(later));
        facts.record = later;
        assert_eq!(step(&facts), Action::Discard);
    }

    #[test]
    fn only_a_current_member_list_proves_a_removal() {
        let mut facts = member_of_three();
        facts.probes.remove(0);
        for probe in &mut facts.probes {
            probe.members.remove(0);
        }
        assert_eq!(step(&facts), Action::Discard);
        for probe in &mut facts.probes {
            probe.has_quorum = false;
        }
        assert_eq!(step(&facts), Action::Idle);
    }

    #[test]
    fn a_lost_record_is_restored_from_the_data_directory() {
        let mut facts = member_of_three();
        (facts.record, facts.peers) = Default::default();
        assert_eq!(step(&facts), Action::Record(Record::of(STORE)));
        assert_eq!(
            Record::at_startup(facts.record, &facts.data),
            Record::of(STORE)
        );
    }

    #[test]
    fn a_damaged_record_is_rebuilt_and_never_leads_to_a_founding() {
        let mut facts = member_of_three();
        assert_eq!(
            Record::at_startup(Record::UNKNOWN, &facts.data),
            facts.record
        );
        facts.peers.get_mut("b").unwrap().record = Record::UNKNOWN;
        assert_eq!(step(&facts), Action::Idle);
        let mut facts = crate::testing::new_node_of_three();
        facts.record = Record::UNKNOWN;
        assert_eq!(step(&facts), Action::Wait(Wait::UnknownStore));
        facts.peers.get_mut("b").unwrap().record = Record::of(STORE);
        assert_eq!(step(&facts), Action::Record(Record::of(STORE)));
    }

    #[test]
    fn an_unreadable_data_directory_is_not_discarded() {
        let mut facts = member_of_three();
        facts.data = Data::Unreadable("I/O error".into());
        assert!(matches!(step(&facts), Action::Wait(Wait::Unreadable(_))));
    }

    #[test]
    fn data_of_another_member_is_discarded_only_beside_a_quorum() {
        let mut facts = member_of_three();
        (facts.me, facts.peer_url) = ("b".into(), entry(2, "b").peer_url);
        assert_eq!(step(&facts), Action::Discard);
        facts.probes.clear();
        assert_eq!(step(&facts), Action::Wait(Wait::ForeignData("a".into())));
        facts.listed = vec!["b".into()];
        assert_eq!(step(&facts), Action::Wait(Wait::ForeignData("a".into())));
        facts.known.truncate(1);
        assert_eq!(step(&facts), claim(&facts, STORE, MemberId(1), false));
    }

    #[test]
    fn an_unlisted_agent_cannot_make_a_member_leave_its_store() {
        let mut facts = member_of_three();
        let record = Record::of(StoreId {
            generation: 2,
            token: 9,
        });
        let caller = Report {
            record,
            ..Report::default()
        };
        facts.callers.insert("x".into(), caller);
        assert_eq!(step(&facts), Action::Idle);
    }

    #[test]
    fn another_store_of_the_same_generation_is_never_adopted() {
        let mut facts = member_of_three();
        let other = Record::of(StoreId { token: 9, ..STORE });
        facts.peers.get_mut("b").unwrap().record = other;
        assert_eq!(step(&facts), Action::Idle);
        (facts.data, facts.process, facts.record.store) = Default::default();
        assert!(matches!(step(&facts), Action::Wait(Wait::Conflict(_))));
    }
}
