//! The quorum arithmetic: what the `sync` key guarantees, which standbys PostgreSQL waits for, and
//! when the two are consistent.
//!
//! The types are generic over the node name, so that tests can enumerate every state using small
//! integers.
//!
//! **The quorum guarantee.** Let M be the primary. At most `quorum` of the voters other than M lack
//! an acknowledged commit. A node therefore has every such commit if it is not behind `quorum`
//! other nodes among the voters and the leader, all on the same timeline history. A guarantee
//! without voters always holds, because only M may win.
//!
//! # Rejected design: a fixed voting group
//!
//! Commits could wait for any W of a fixed group of N standbys, with N - W + 1 fencing votes
//! required before every promotion. Losing a standby would then never delay commits, and fencing
//! would depend on neither clocks nor `ttl`. However, the `sync` key adapts after each failure and
//! so survives sequences that a fixed group does not: if one of two standbys fails and then the
//! leader, the remaining standby can be promoted, whereas a fixed group waits for a failed member
//! to return. Patroni members could not take part either. Early failover obtains the main benefit
//! by adding fencing votes on top of the `sync` key.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The content of the `sync` key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct QuorumGuarantee<T: Ord> {
    /// The leader that wrote the key; `None` if there is no valid key.
    pub leader: Option<T>,
    /// How many voters other than the primary may lack a commit.
    pub quorum: usize,
    /// The standbys of the key.
    pub voters: BTreeSet<T>,
}

/// `synchronous_standby_names`: a commit waits for any `number` of `names`, and blocks if there are
/// fewer names than that. `FIRST` guarantees no more than `ANY`, because the preferred standbys may
/// be disconnected.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Waits<T: Ord> {
    /// How many standbys a commit waits for.
    pub number: usize,
    pub names: BTreeSet<T>,
    /// PostgreSQL waits for a placeholder name that no standby has, so no commit is acknowledged.
    pub blocked: bool,
}

impl<T: Ord + Clone> Waits<T> {
    /// Any `number` of `names`, at most all of them.
    pub fn of(number: usize, names: BTreeSet<T>) -> Self {
        Self {
            number: number.min(names.len()),
            names,
            blocked: false,
        }
    }
    /// Commits do not wait.
    pub fn none() -> Self {
        Self::of(0, BTreeSet::new())
    }
    /// Commits wait for the placeholder.
    pub fn blocked() -> Self {
        Self {
            number: 1,
            names: BTreeSet::new(),
            blocked: true,
        }
    }
    /// The effective value during a reload. Walsenders reload `synchronous_standby_names` one at a
    /// time. Until all have read `next`, a walsender with the smaller number may release a commit
    /// on the acknowledgement of a standby that is newly listed or still listed
    /// (`sync::plan`).
    pub fn during_reload(&self, next: &Self) -> Self {
        if self.names.is_empty() || next.names.is_empty() {
            return next.clone();
        }
        let names = self.names.union(&next.names).cloned().collect();
        Self {
            number: self.number.min(next.number),
            names,
            blocked: false,
        }
    }
    /// The next step towards `next`. The names and the number change separately, so that no
    /// standby's acknowledgement substitutes for another's. In between, commits wait for more
    /// standbys than are listed, or for standbys that are about to be removed.
    fn step_towards(&self, next: &Self) -> Self {
        let all: BTreeSet<T> = self.names.union(&next.names).cloned().collect();
        let only_adds_or_removes = all == self.names || all == next.names;
        let number = if only_adds_or_removes {
            self.number.max(next.number)
        } else {
            all.len()
        };
        if self.number < number {
            Self {
                number,
                ..self.clone()
            }
        } else {
            Self {
                number: self.number,
                ..next.clone()
            }
        }
    }
    /// How many of `voters` may lack a commit that is acknowledged under this value.
    pub fn may_lack(&self, voters: &BTreeSet<T>) -> usize {
        if self.blocked {
            return 0;
        }
        let listed_voters = voters.intersection(&self.names).count();
        let others_listed = self.names.len() - listed_voters;
        let number = self.number.min(self.names.len());
        // The listed non-voters may be the first to acknowledge a commit.
        let voters_that_have_it = number.saturating_sub(others_listed);
        voters.len() - voters_that_have_it
    }
}

/// The complete input of the planner.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct State<T: Ord> {
    /// The primary.
    pub me: T,
    /// The key as last read.
    pub guarantee: QuorumGuarantee<T>,
    /// `synchronous_standby_names` as last observed.
    pub waits: Waits<T>,
    /// Standbys that may be synchronous.
    pub active: BTreeSet<T>,
    /// The active standbys that mode `on` prefers, at most `wanted`.
    pub picked: BTreeSet<T>,
    /// The listed standbys that have every commit acknowledged before `waits` took effect.
    pub proven: BTreeSet<T>,
    /// How many standbys must have a commit.
    pub wanted: usize,
    /// Block commits rather than run without a synchronous standby.
    pub strict: bool,
    /// Standbys are given time to connect: until one has connected, none is removed.
    pub reconnect_grace: bool,
    /// This primary cannot have acknowledged anything yet.
    pub no_commits_yet: bool,
}

/// The planner's next step.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Step<T: Ord> {
    /// No change is needed.
    Done,
    /// Write the key; its leader is always the primary.
    QuorumGuarantee { quorum: usize, voters: BTreeSet<T> },
    /// Set `synchronous_standby_names`.
    Waits(Waits<T>),
    /// No step is possible until the state changes.
    Await(Awaited),
}

/// What the planner is waiting for.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Awaited {
    /// A standby must prove that it has every earlier commit.
    Proof,
    /// A standby must reconnect, or the grace period must expire.
    Reconnect,
    /// In strict mode, any standby must connect.
    Standby,
}

impl<T: Ord + Clone> State<T> {
    /// The nodes that the guarantee covers: the key's voters and leader, except the primary.
    pub fn guaranteed(&self) -> BTreeSet<T> {
        let nodes = self.guarantee.voters.iter().chain(&self.guarantee.leader);
        nodes.filter(|node| **node != self.me).cloned().collect()
    }
    /// Does the guarantee hold for commits that are acknowledged from now on?
    pub fn holds(&self) -> bool {
        self.allows(&self.waits)
    }
    /// How many of `voters` may lack a commit that has already been acknowledged. Proven standbys
    /// lack none, and at most `quorum` of those covered by the current guarantee do.
    pub fn may_lack_so_far(&self, voters: &BTreeSet<T>) -> usize {
        let guaranteed = self.guaranteed();
        let (in_guarantee, others): (Vec<&T>, Vec<&T>) = voters
            .difference(&self.proven)
            .partition(|voter| guaranteed.contains(voter));
        let guarantee_holds = self.guarantee.leader.is_some() && self.holds();
        let lacking = if guarantee_holds {
            in_guarantee.len().min(self.guarantee.quorum)
        } else {
            in_guarantee.len()
        };
        others.len() + lacking
    }
    /// The smallest quorum that can be guaranteed for `voters`, both now and after a change to
    /// `next`.
    pub fn least_quorum(&self, voters: &BTreeSet<T>, next: Option<&Waits<T>>) -> usize {
        let later = next.map_or(0, |next| next.may_lack(voters));
        self.waits
            .may_lack(voters)
            .max(self.may_lack_so_far(voters))
            .max(later)
    }
    /// Moves PostgreSQL to `waits`, in a single step if the current key allows the effective value
    /// during the reload.
    pub(super) fn change(&self, waits: Waits<T>) -> Step<T> {
        let at_once = self.allows(&self.waits.during_reload(&waits));
        Step::Waits(if at_once {
            waits
        } else {
            self.waits.step_towards(&waits)
        })
    }
    /// Does the guarantee hold under `waits`?
    pub(super) fn allows(&self, waits: &Waits<T>) -> bool {
        waits.may_lack(&self.guaranteed()) <= self.guarantee.quorum
    }
    /// Writes a key with these voters, or clears the guarantee if the quorum would be unreachable.
    /// (Patroni treats a quorum of all voters or more as an error.)
    pub(super) fn guarantee_or_clear(&self, quorum: usize, voters: BTreeSet<T>) -> Step<T> {
        if quorum < voters.len() {
            Step::QuorumGuarantee { quorum, voters }
        } else {
            clear_guarantee()
        }
    }
    /// Replaces all voters by `replacements` in one write. Commits wait for both until a replacement
    /// has caught up, so the key always lets a standby be promoted.
    pub(super) fn exchange(&self, replacements: &BTreeSet<T>) -> Step<T> {
        let all = &self.guarantee.voters | replacements;
        let waits = Waits::of(all.len(), all);
        let voters = replacements & &self.proven;
        if waits != self.waits {
            self.change(waits)
        } else if voters.is_empty() {
            Step::Await(Awaited::Proof)
        } else {
            Step::QuorumGuarantee { quorum: 0, voters }
        }
    }
    /// The active standbys that PostgreSQL waits for.
    pub(super) fn alive(&self) -> BTreeSet<T> {
        self.waits
            .names
            .intersection(&self.active)
            .cloned()
            .collect()
    }
    fn is_asynchronous(&self) -> bool {
        self.waits.names.is_empty() && !self.waits.blocked
    }
    /// No standby is available. The guarantee is cleared before PostgreSQL acknowledges commits
    /// without a standby.
    pub(super) fn without_standby(&self) -> Step<T> {
        let is_guarantee_empty = self.guarantee.voters.is_empty();
        let expects_standby = self.reconnect_grace && !self.waits.names.is_empty();
        if self.strict && !(is_guarantee_empty && expects_standby) {
            return self.block_commits();
        }
        if is_guarantee_empty && self.is_asynchronous() {
            return Step::Done;
        }
        if self.reconnect_grace && !self.waits.blocked {
            return Step::Await(Awaited::Reconnect);
        }
        if is_guarantee_empty {
            self.change(Waits::none())
        } else {
            clear_guarantee()
        }
    }
    /// Strict mode without a standby: commits block until a standby returns that the key guarantees
    /// to have all earlier commits.
    fn block_commits(&self) -> Step<T> {
        if !self.holds() {
            return clear_guarantee(); // The standbys in this key may lack the latest commits.
        }
        let voters = self.guaranteed();
        let number = voters.len().saturating_sub(self.guarantee.quorum).max(1);
        let waits = if voters.is_empty() {
            Waits::blocked()
        } else {
            Waits::of(number, voters)
        };
        if waits == self.waits {
            Step::Await(Awaited::Standby)
        } else {
            self.change(waits)
        }
    }
}

/// The empty guarantee always holds, because only the primary itself may win.
pub(super) fn clear_guarantee<T: Ord>() -> Step<T> {
    Step::QuorumGuarantee {
        quorum: 0,
        voters: BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &str) -> BTreeSet<char> {
        names.chars().collect()
    }

    #[test]
    fn how_many_may_lack_a_commit() {
        for (number, names, voters, expected) in [
            (1, "b", "b", 0),
            (1, "bc", "bc", 1),
            (2, "bc", "bc", 0),
            (2, "bc", "b", 0),
            (1, "bc", "b", 1),
            (2, "bcd", "bc", 1),
            (1, "b", "c", 1),
            (0, "", "bc", 2),
            (9, "b", "b", 0),
            (1, "bc", "", 0),
        ] {
            let waits = Waits {
                number,
                names: set(names),
                blocked: false,
            };
            assert_eq!(
                waits.may_lack(&set(voters)),
                expected,
                "{number} of {names}, voters {voters}"
            );
        }
        assert_eq!(Waits::blocked().may_lack(&set("bc")), 0);
    }
}
