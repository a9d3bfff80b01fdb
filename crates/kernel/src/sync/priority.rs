//! The planner for mode `on`.
//!
//! Every standby in the key has every acknowledged commit, so PostgreSQL waits for all of them and
//! the quorum is 0. A standby is added to `synchronous_standby_names` first, and to the key once it
//! has caught up; it is removed from the key first. A standby that is being replaced stays until
//! its replacement has caught up, and the last one does so even if it has failed. The number and
//! the names change in separate steps, because the walsenders do not reload them simultaneously;
//! commits wait slightly longer as a result.

use super::state::{Awaited, State, Step, Waits, clear_guarantee};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// Returns the next step. Defined for every state, including inconsistent ones.
pub fn next<T: Ord + Clone>(s: &State<T>) -> Step<T> {
    if s.guarantee.leader.as_ref() != Some(&s.me) {
        return clear_guarantee();
    }
    if s.picked.is_empty() {
        return s.without_standby();
    }
    if !s.holds() {
        return Step::QuorumGuarantee {
            quorum: 0,
            voters: caught_up(s),
        };
    }
    let voters = &s.guarantee.voters;
    let kept: BTreeSet<T> = voters.intersection(&s.active).cloned().collect();
    if s.guarantee.quorum > 0 || (kept.is_empty() && !voters.is_empty()) {
        return s.exchange(&s.picked);
    }
    if kept != *voters {
        return Step::QuorumGuarantee {
            quorum: 0,
            voters: kept,
        };
    }
    let all: BTreeSet<T> = s.picked.union(&kept).cloned().collect();
    let waits = Waits::of(all.len(), all);
    if waits != s.waits {
        return s.change(waits);
    }
    publish(s)
}

/// The voters that have every commit even though the current key does not guarantee it: every new
/// commit waits for them, and they have caught up with all earlier commits.
fn caught_up<T: Ord + Clone>(s: &State<T>) -> BTreeSet<T> {
    let all_must = s.waits.number >= s.waits.names.len();
    let caught_up =
        |voter: &&T| all_must && s.waits.names.contains(*voter) && s.proven.contains(*voter);
    s.guarantee
        .voters
        .iter()
        .filter(caught_up)
        .cloned()
        .collect()
}

/// PostgreSQL waits for all picked standbys. Adds them to the key as they catch up.
fn publish<T: Ord + Clone>(s: &State<T>) -> Step<T> {
    let voters = &s.guarantee.voters;
    if *voters == s.picked {
        return Step::Done;
    }
    let (ready, missing): (Vec<&T>, Vec<&T>) = s
        .picked
        .difference(voters)
        .partition(|standby| s.proven.contains(standby));
    match (ready.is_empty(), missing.is_empty()) {
        (_, true) => Step::QuorumGuarantee {
            quorum: 0,
            voters: s.picked.clone(),
        },
        (false, false) => Step::QuorumGuarantee {
            quorum: 0,
            voters: voters.iter().chain(ready).cloned().collect(),
        },
        (true, false) => Step::Await(Awaited::Proof),
    }
}

#[cfg(test)]
mod tests;
