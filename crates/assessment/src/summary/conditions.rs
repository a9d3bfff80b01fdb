//! The members' conditions in the summary.

use super::observed::{Observed, ObservedMember};
use crate::conditions::{Reported, merge, of_member};
use pgherd_api::summary::Advice;
use pgherd_conditions::member_key::{ALL, MEMBER_WARNING, replaced_binary};
use pgherd_types::{Condition, Error, Severity};
use std::collections::BTreeMap;

/// Omits what the summary takes from the status of the managed store.
pub fn reported<'a>(observed: &Observed<'a>) -> Vec<Reported<'a>> {
    let members = observed.leader().into_iter().chain(observed.standbys());
    let reachable = members.filter(|member| !member.is_unreachable());
    let mut all = merge(reachable.map(|member| (&member.key.name, current(observed, member))));
    if let Some(store) = observed.store {
        all.retain(|Reported { member, condition }| {
            let is_own = condition.cluster_wide || **member == observed.status.name;
            let is_known = is_own && store.problems.iter().any(|it| it.id == condition.id);
            // An isolated member reports this although the store works.
            let is_refuted = store.quorum && condition.id == "store_no_quorum";
            !is_known && !is_refuted
        });
    }
    all
}

/// The member's response is more recent than its key, which the DCS may even refuse to update.
fn current(observed: &Observed, member: &ObservedMember) -> Vec<Condition> {
    let responded = member.extension().and_then(|it| it.conditions.clone());
    let mut conditions = responded.unwrap_or_else(|| of_member(observed.cluster, member.key));
    // Until it stops too, a standby reports that it has lost its primary.
    if observed.is_planned_stop(member) && !member.is_leader && member.is_running() {
        conditions.retain(|it| it.id != MEMBER_WARNING.id);
    }
    conditions
}

/// Members with the same advice share an entry. Restarts are in their recommended order.
pub fn advice(observed: &Observed, reported: &[Reported]) -> Vec<Advice> {
    let of_members = reported
        .iter()
        .map(|it| (it.member.as_str(), it.condition.clone()));
    let replaced = observed.store.iter().flat_map(|it| &it.replaced_binaries);
    let of_store = replaced.flat_map(|(name, programs)| {
        programs
            .iter()
            .map(|it| (name.as_str(), replaced_binary(*it)))
    });
    let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for (member, mut condition) in of_members.chain(of_store) {
        if condition.severity == Severity::Advice {
            let restart = format!(
                "pgherd restart {}",
                pgherd_types::shell_word(&observed.status.scope)
            );
            condition.remedy = condition.remedy.replace("pgherd restart CLUSTER", &restart);
            let order = ALL.iter().position(|kind| kind.id == condition.id);
            let key = (order, Error::from(&condition), condition.id);
            groups.entry(key).or_default().push(member.to_owned());
        }
    }
    groups
        .into_iter()
        .map(|((_, text, id), mut members)| {
            members.sort();
            let text = text.context(members.join(", "));
            Advice { id, members, text }
        })
        .collect()
}
