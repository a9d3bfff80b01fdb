//! The order of preference among successors that have the same WAL.
//!
//! 1. The candidate of a pending switchover.
//! 2. A member that has not just stepped down.
//! 3. The member whose host has fewer defects, then the one with more safe logical replication
//!    slots.
//! 4. A member in the requested or the last leader's site, then the higher `failover_priority`.
//! 5. The member that has replayed more WAL.
//!
//! The order reflects the cost of a wrong choice. Missing WAL is data loss, a missing slot forces a
//! consumer to resynchronize, and priority is only a preference.
//!
//! An election, an early failover and a leader that chooses the candidate of a switchover all use
//! this order. They know different facts, and a fact that is unknown for either member compares as
//! equal. Members of different versions can therefore defer to each other, so every wait for a
//! preferred member has a time limit.
//!
//! - An early failover does not know which member has stepped down, and of the slots only whether
//!   all are safe. A lead in replay applies only above 16 MB.
//! - A leader that chooses the candidate of a switchover to a site, or away from a Pod that is
//!   being deleted, knows neither which member has stepped down nor the state of the slots.

use crate::View;
use core::cmp::Ordering;
use pgherd_types::{Cluster, FailoverKey, Lsn, Member, MemberName};

/// The criteria, most important first.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Criterion {
    Requested,
    NotSteppingDown,
    FewerDefects,
    MoreSafeSlots,
    PreferredSite,
    Priority,
    MoreReplayed,
}

/// What is known about a successor.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Preference {
    /// It is the candidate of the request.
    pub is_requested: bool,
    pub steps_down: Option<bool>,
    /// The number of defects of its host.
    pub defects: usize,
    /// The number of required logical slots that are not safe on it.
    pub unsafe_slots: Option<usize>,
    pub is_in_preferred_site: bool,
    pub priority: Option<i32>,
    pub replayed: Option<Lsn>,
}

impl Preference {
    /// The facts that need no probe.
    pub fn of(
        view: &View,
        cluster: &Cluster,
        request: Option<&FailoverKey>,
        name: &MemberName,
    ) -> Self {
        let (site, tags) = match *name == view.me.name {
            true => (view.me.site.as_deref(), Some(&view.me.tags)),
            false => (
                view.peers.site(name),
                cluster.doc_of(name).map(|doc| &doc.tags),
            ),
        };
        // The `status` key has the site of the last leader.
        let requested_site = request.and_then(|key| key.site.as_deref());
        let preferred_site = requested_site.or(cluster.status.site.as_deref());
        Self {
            is_requested: request.is_some_and(|key| key.candidate.as_ref() == Some(name)),
            steps_down: None,
            defects: cluster.defect_count(name),
            unsafe_slots: None,
            is_in_preferred_site: site.is_some() && site == preferred_site,
            priority: tags.map(|tags| tags.priority()),
            replayed: None,
        }
    }

    /// The criterion by which this member takes precedence, if it does.
    pub fn advantage_over(&self, other: &Self) -> Option<Criterion> {
        let by_criterion = [
            (
                Criterion::Requested,
                self.is_requested.cmp(&other.is_requested),
            ),
            (
                Criterion::NotSteppingDown,
                compare_known(other.steps_down, self.steps_down),
            ),
            (Criterion::FewerDefects, other.defects.cmp(&self.defects)),
            (
                Criterion::MoreSafeSlots,
                compare_known(other.unsafe_slots, self.unsafe_slots),
            ),
            (
                Criterion::PreferredSite,
                self.is_in_preferred_site.cmp(&other.is_in_preferred_site),
            ),
            (
                Criterion::Priority,
                compare_known(self.priority, other.priority),
            ),
            (
                Criterion::MoreReplayed,
                compare_known(self.replayed, other.replayed),
            ),
        ];
        let (criterion, order) = by_criterion.into_iter().find(|(_, order)| order.is_ne())?;
        order.is_gt().then_some(criterion)
    }
}

/// The best of these members, according to their member keys.
pub(crate) fn preferred<'c>(
    view: &View,
    cluster: &Cluster,
    members: impl Iterator<Item = &'c Member>,
) -> Option<&'c Member> {
    let preference = |member: &Member| Preference {
        replayed: Some(member.doc.replay_lsn.unwrap_or_default()),
        ..Preference::of(view, cluster, None, &member.name)
    };
    members.reduce(|best, next| {
        let advantage = preference(best).advantage_over(&preference(next));
        if advantage.is_some() { best } else { next }
    })
}

fn compare_known<T: Ord>(left: Option<T>, right: Option<T>) -> Ordering {
    left.zip(right)
        .map_or(Ordering::Equal, |(left, right)| left.cmp(&right))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDINARY: Preference = Preference {
        is_requested: false,
        steps_down: Some(true),
        defects: 1,
        unsafe_slots: Some(1),
        is_in_preferred_site: false,
        priority: Some(1),
        replayed: Some(Lsn(1)),
    };

    #[test]
    fn each_criterion_outweighs_all_later_ones() {
        type Improvement = fn(&mut Preference);
        let improvements: [(Criterion, Improvement); 7] = [
            (Criterion::Requested, |member| member.is_requested = true),
            (Criterion::NotSteppingDown, |member| {
                member.steps_down = Some(false)
            }),
            (Criterion::FewerDefects, |member| member.defects = 0),
            (Criterion::MoreSafeSlots, |member| {
                member.unsafe_slots = Some(0)
            }),
            (Criterion::PreferredSite, |member| {
                member.is_in_preferred_site = true
            }),
            (Criterion::Priority, |member| member.priority = Some(2)),
            (Criterion::MoreReplayed, |member| {
                member.replayed = Some(Lsn(2))
            }),
        ];
        let mut runner_up = ORDINARY;
        for (criterion, improve) in improvements.into_iter().rev() {
            let mut winner = ORDINARY;
            improve(&mut winner);
            assert_eq!(winner.advantage_over(&runner_up), Some(criterion));
            assert_eq!(runner_up.advantage_over(&winner), None, "{criterion:?}");
            improve(&mut runner_up);
        }
    }

    #[test]
    fn an_unknown_fact_is_neither_better_nor_worse() {
        let unknown = Preference {
            steps_down: None,
            unsafe_slots: None,
            priority: None,
            replayed: None,
            ..ORDINARY
        };
        assert_eq!(unknown.advantage_over(&ORDINARY), None);
        assert_eq!(ORDINARY.advantage_over(&unknown), None);
    }
}
