//! Determines which standbys are eligible to be synchronous, and selects among them.

use super::ready::{StandbyRow, SyncState};
use super::sites;
use super::view::{SyncMember, SyncView, may_be_chosen};
use super::voters;
use alloc::vec::Vec;
use core::cmp::Reverse;
use pgherd_types::{Lsn, SyncMode, SyncName, SyncNames};

/// The standbys that may be synchronous.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Eligible {
    /// The standbys within the lag limit, best first.
    pub ranked: Vec<SyncName>,
    /// The standbys that PostgreSQL should wait for. In mode `on`, the first
    /// `synchronous_node_count`. In mode `quorum`, all of them, except that members that cannot be
    /// promoted, or that `synchronous_cross_site` does not prefer, are added only to reach that
    /// count. `synchronous_spare_count` limits their number.
    pub picked: SyncNames,
    /// `synchronous_node_count`, or one more if that many could not be promoted.
    pub wanted: usize,
    /// The standbys in `ranked` that have caught up on their current connection.
    pub proven: SyncNames,
}

struct Candidate<'a> {
    row: &'a StandbyRow,
    member: &'a SyncMember,
    lsn: Lsn,
    /// The standby has requested its removal, but must wait for its turn.
    stays: bool,
    /// `synchronous_cross_site` allows its site.
    is_allowed: bool,
}

impl Candidate<'_> {
    fn may_be_chosen(&self) -> bool {
        self.is_allowed && (self.stays || may_be_chosen(self.member))
    }
}

/// The standbys that may be synchronous at present.
pub fn eligible(view: &SyncView) -> Eligible {
    let chosen = view.chosen();
    let candidates = |stays: &SyncNames| -> Vec<Candidate<'_>> {
        let rows = view
            .rows
            .iter()
            .filter(|row| !view.foreign.contains(&row.name));
        rows.filter_map(|row| candidate(view, &chosen, stays, row))
            .collect()
    };
    let mut candidates = match candidates(&SyncNames::new()) {
        found if found.iter().any(Candidate::may_be_chosen) => found,
        _ => candidates(&all_but_first(view, &candidates(&chosen))),
    };
    within_lag(view, &mut candidates);
    candidates.sort_by_key(|candidate| Reverse(rank(&chosen, candidate)));
    candidates.sort_by_key(|candidate| candidate.member.nofailover);
    let candidates = sites::ordered(view, candidates, |candidate| &candidate.row.name);
    let proven = candidates
        .iter()
        .map(|c| c.row)
        .filter(|row| view.ready.is_proven(&row.name, row.pid));
    let (picked, wanted) = pick(view, &candidates);
    Eligible {
        picked,
        wanted,
        proven: proven.map(|row| row.name.clone()).collect(),
        ranked: candidates.iter().map(|c| c.row.name.clone()).collect(),
    }
}

fn candidate<'a>(
    view: &'a SyncView,
    chosen: &SyncNames,
    stays: &SyncNames,
    row: &'a StandbyRow,
) -> Option<Candidate<'a>> {
    let member = view.members.get(&row.name)?;
    let is_allowed = view.site_allows(&row.name);
    let stays = is_allowed && stays.contains(&row.name);
    let is_eligible = (member.presence.is_running() || chosen.contains(&row.name))
        && row.name != view.me
        && row.name.is_usable()
        && !row.unresponsive
        && (stays || (is_allowed && may_be_chosen(member)) || awaits_replacement(view, chosen, row))
        && !cascades(view, member)
        // A new connection of a chosen standby keeps its place while it is being verified.
        && (row.verified || chosen.contains(&row.name));
    is_eligible.then_some(Candidate {
        row,
        member,
        lsn: row.lsn?,
        stays,
        is_allowed,
    })
}

/// If all synchronous standbys request their removal and there is no replacement, they are released
/// one at a time. Returns those that stay until the first is back. The first is a standby whose
/// removal has already begun, or else the first by name.
fn all_but_first(view: &SyncView, leaving: &[Candidate<'_>]) -> SyncNames {
    let named = |name| {
        view.names
            .as_ref()
            .is_some_and(|names| names.names.contains(name))
    };
    let listed = |name| {
        view.key
            .active()
            .is_some_and(|key| key.standbys.contains(name))
    };
    let mut names: Vec<&SyncName> = leaving
        .iter()
        .filter(|it| it.stays)
        .map(|it| &it.row.name)
        .collect();
    names.sort_by_key(|name| (named(name) && listed(name), *name));
    names.into_iter().skip(1).cloned().collect()
}

/// In mode `on`, a standby that is leaving the synchronous set, for example before a shutdown,
/// stays until its replacement is in place, so that commits are always replicated. It is not picked
/// again.
fn awaits_replacement(view: &SyncView, chosen: &SyncNames, row: &StandbyRow) -> bool {
    chosen.contains(&row.name) && view.settings.mode == SyncMode::On
}

/// Is the member configured to cascade, directly or indirectly, from another connected standby?
/// A source that is stopped or gone ends the chain, because its standbys fall back to the leader.
fn cascades(view: &SyncView, member: &SyncMember) -> bool {
    let mut member = member;
    // The bound guards against cycles.
    for _ in 0..view.members.len() {
        let Some(source) = member
            .replicate_from
            .as_ref()
            .filter(|source| **source != view.me)
        else {
            return false;
        };
        let Some(next) = view.members.get(source) else {
            return false;
        };
        if !next.presence.is_running() {
            return false;
        }
        if view.rows.iter().any(|row| row.name == *source) {
            return true;
        }
        member = next;
    }
    false
}

/// Removes the candidates that lag too far behind the most advanced one, or behind the primary if
/// there is only one candidate.
fn within_lag(view: &SyncView, candidates: &mut Vec<Candidate<'_>>) {
    let best = candidates
        .iter()
        .map(|candidate| candidate.lsn)
        .max()
        .filter(|_| candidates.len() > 1);
    let reference = best.unwrap_or(view.position);
    candidates.retain(|candidate| view.settings.allows_lag(reference.ahead_of(candidate.lsn)));
}

/// Higher is better. A newly chosen standby keeps its rank even if `sync_state` does not show the
/// change yet.
fn rank(
    chosen: &SyncNames,
    candidate: &Candidate<'_>,
) -> (bool, i32, SyncState, Lsn, Reverse<SyncName>) {
    let Candidate {
        row, member, lsn, ..
    } = candidate;
    let least = if chosen.contains(&row.name) {
        SyncState::Potential
    } else {
        SyncState::Async
    };
    let name = Reverse(row.name.clone());
    (
        member.presence.is_running(),
        member.sync_priority,
        row.sync_state.max(least),
        *lsn,
        name,
    )
}

/// The standbys to wait for, and how many of them must have a commit.
fn pick(view: &SyncView, candidates: &[Candidate<'_>]) -> (SyncNames, usize) {
    let (mode, mut wanted) = (view.settings.mode, view.settings.wanted());
    let is_preferred = |it: &Candidate<'_>| view.site_prefers(&it.row.name);
    let available = || candidates.iter().filter(|it| it.may_be_chosen());
    if mode == SyncMode::Off || (view.awaits_preferred_standby() && !available().any(is_preferred))
    {
        return (SyncNames::new(), wanted);
    }
    let mut picked: Vec<&Candidate<'_>> = Vec::new();
    for candidate in available() {
        // A failover would need the vote of its agent.
        let joins_quorum = candidate.member.presence.is_running()
            && !candidate.member.nofailover
            && is_preferred(candidate)
            && !view.balances_sites();
        if picked.len() < wanted || (mode == SyncMode::Quorum && joins_quorum) {
            picked.push(candidate);
        }
    }
    let mut picked = voters::limited(view, picked, |candidate| &candidate.row.name);
    // The preferred site may have only members that cannot be promoted.
    if picked.iter().all(|it| it.member.nofailover)
        && let Some(successor) = available().find(|it| !it.member.nofailover)
    {
        picked.push(successor);
        wanted += 1;
    }
    (
        picked.iter().map(|it| it.row.name.clone()).collect(),
        wanted,
    )
}

#[cfg(test)]
mod tests;
