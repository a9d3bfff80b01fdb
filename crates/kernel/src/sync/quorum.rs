//! The planner for mode `quorum`.
//!
//! In the target state, the key and PostgreSQL both list the active standbys A, PostgreSQL waits
//! for N = min(wanted, |A|) of them, and the key requires |A| - N votes. PostgreSQL changes first
//! whenever the current key allows it, so that no standby is guaranteed prematurely. The key must
//! also allow the interval in which only some walsenders have reloaded the names. Otherwise the
//! quorum is raised first. The quorum is lowered only after enough standbys have proven that they
//! have all previously acknowledged commits.

use super::state::{Awaited, State, Step, Waits, clear_guarantee};
use alloc::collections::BTreeSet;

/// Returns the next step. Defined for every state, including inconsistent ones.
pub fn next<T: Ord + Clone>(s: &State<T>) -> Step<T> {
    match &s.guarantee.leader {
        None => return clear_guarantee(),
        Some(leader) if *leader != s.me => return take_over(s),
        Some(_) => {}
    }
    if s.active.is_empty() {
        return s.without_standby();
    }
    if !s.holds() {
        return repair(s);
    }
    let (want, voters) = aim(s);
    if want == s.waits {
        return settle(s, s.active.clone());
    }
    reach(s, want, voters)
}

/// The key still names another leader. Rewrites it for this node with the same quorum.
fn take_over<T: Ord + Clone>(s: &State<T>) -> Step<T> {
    let voters = s.guaranteed();
    let open = s.waits.names.is_empty() && !s.waits.blocked && voters.len() > s.guarantee.quorum;
    match (open, s.no_commits_yet) {
        (true, true) => s.change(Waits::of(voters.len() - s.guarantee.quorum, voters)),
        // Commits may have been acknowledged that no standby has.
        (true, false) => clear_guarantee(),
        (false, _) if s.holds() => s.guarantee_or_clear(s.guarantee.quorum, voters),
        (false, _) => repair(s),
    }
}

/// The key guarantees more than PostgreSQL enforces, so its guarantee can no longer be trusted.
fn repair<T: Ord + Clone>(s: &State<T>) -> Step<T> {
    let voters = s.alive();
    s.guarantee_or_clear(s.least_quorum(&voters, None), voters)
}

/// The next `synchronous_standby_names`, and the voters to use if the key has to change first.
type Aim<T> = (Waits<T>, BTreeSet<T>);

fn aim<T: Ord + Clone>(s: &State<T>) -> Aim<T> {
    let (wanted, alive, voters) = (s.wanted.max(1), s.alive(), &s.guarantee.voters);
    if voters.is_empty() || alive.is_empty() || alive == s.waits.names {
        return (Waits::of(wanted, s.active.clone()), s.active.clone());
    }
    (
        Waits::of(s.waits.number.max(wanted), alive),
        voters & &s.active,
    )
}

/// Changes PostgreSQL if the current key allows it, and otherwise first writes a key that does. If
/// names are only added, the key also covers the interval until all walsenders have reloaded them,
/// so that no commit is delayed.
fn reach<T: Ord + Clone>(s: &State<T>, want: Waits<T>, voters: BTreeSet<T>) -> Step<T> {
    let grows = s.waits.names.is_subset(&want.names);
    let needed = if grows {
        s.waits.during_reload(&want)
    } else {
        want.clone()
    };
    if s.allows(&needed) {
        return s.change(want);
    }
    match s.least_quorum(&voters, Some(&needed)) {
        quorum if quorum < voters.len() => Step::QuorumGuarantee { quorum, voters },
        // The listed standbys must catch up before the key can allow for further ones.
        _ if !s.waits.blocked && s.alive() == s.waits.names => settle(s, s.alive()),
        _ => s.exchange(&s.active),
    }
}

/// PostgreSQL lists exactly these voters. Lowers the quorum as they catch up.
fn settle<T: Ord + Clone>(s: &State<T>, voters: BTreeSet<T>) -> Step<T> {
    let quorum = s.least_quorum(&voters, None);
    if quorum >= voters.len() {
        return Step::Await(Awaited::Proof);
    }
    if (quorum, &voters) != (s.guarantee.quorum, &s.guarantee.voters) {
        return Step::QuorumGuarantee { quorum, voters };
    }
    if quorum + s.waits.number == voters.len() {
        Step::Done
    } else {
        Step::Await(Awaited::Proof)
    }
}

#[cfg(test)]
mod tests;
