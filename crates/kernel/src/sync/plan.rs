//! Computes the next step from the view, and translates it for the driver.
//!
//! A key write with an unknown outcome could be applied later, after the parameter has changed. The
//! leader first rewrites the key with its current value, which advances the revision and makes the
//! delayed write fail. A conflict is handled the same way, because the write may have succeeded
//! before another member changed the key.
//!
//! While `ANY 1 (pg2)` changes to `ANY 2 (pg2, pg3)`, a walsender can combine the old count with
//! the new membership and release a commit that only pg3 has. During a change, the planner
//! therefore assumes the smaller count and the union of both lists. In quorum mode it first raises
//! `quorum` in the key, which delays no commit. Otherwise it changes the count and the list in
//! separate steps, and commits wait briefly.

use super::eligible::{Eligible, eligible};
use super::state::{Awaited, QuorumGuarantee, State, Step, Waits};
use super::view::SyncView;
use super::{priority, quorum};
use pgherd_types::{
    MemberName, Revision, StandbyNames, SyncKey, SyncKind, SyncMode, SyncName, SyncNames, SyncSeen,
};

/// An action for the driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncStep {
    /// No change is needed.
    Nothing,
    /// Write the key, comparing its revision.
    WriteKey(KeyWrite),
    /// Remove the key, comparing its revision.
    DeleteKey {
        /// The expected `mod_revision`.
        seen: Revision,
    },
    /// Set `synchronous_standby_names`, and wait until it is in effect.
    SetNames(StandbyNames),
    /// Restore the user's `synchronous_standby_names`.
    SetUserNames,
    /// Write some WAL without waiting for standbys, so that they report their positions; then call
    /// [`super::ReadyMemory::forced`].
    ForceWal,
    /// No step is possible until the observed state changes.
    Wait(Waiting),
}

/// A new value of the `sync` key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyWrite {
    /// This node, unless the key is rewritten unchanged.
    pub leader: MemberName,
    pub quorum: u32,
    pub standbys: SyncNames,
    /// The expected `mod_revision`; `None` if the key must not exist.
    pub seen: Option<Revision>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Waiting {
    /// `synchronous_standby_names` has not been read yet.
    Names,
    /// These standbys must confirm that they have all previously acknowledged commits.
    Proof(SyncNames),
    /// Standbys are given time to connect.
    Reconnect,
    /// Strict mode without a standby: `No active replication connections from Patroni members and
    /// synchronous_mode_strict is requested`. Commits wait.
    Standby,
}

/// Returns the next step. See the `sync` module for the driver contract.
pub fn next_step(view: &SyncView) -> SyncStep {
    if view.settings.mode == SyncMode::Off {
        return switched_off(view);
    }
    if let Some(write) = invalidate_in_doubt_write(view) {
        return write;
    }
    let Some(names) = &view.names else {
        return SyncStep::Wait(Waiting::Names);
    };
    let standbys = eligible(view);
    if !view.foreign.is_disjoint(&names.names) {
        return exclude_foreign(view, &standbys);
    }
    if standbys.picked.is_empty()
        && let Some(write) = remove_excluded_voters(view)
    {
        return write;
    }
    let state = state(view, names, &standbys);
    let step = match view.settings.mode {
        SyncMode::Quorum => quorum::next(&state),
        SyncMode::On | SyncMode::Off => priority::next(&state),
    };
    match step {
        Step::QuorumGuarantee { quorum, voters } => {
            SyncStep::WriteKey(key_write(view, quorum, voters))
        }
        Step::Waits(waits) => SyncStep::SetNames(names_of(view.settings.mode, waits)),
        Step::Await(Awaited::Reconnect) => SyncStep::Wait(Waiting::Reconnect),
        Step::Done | Step::Await(Awaited::Proof | Awaited::Standby) => {
            normalize(view, names, state, step)
        }
    }
}

/// A foreign WAL receiver may have acknowledged commits in place of any listed standby. The quorum
/// guarantee is therefore cleared, and the name is removed from `synchronous_standby_names`, even
/// in strict mode. That change forces every standby to prove again that it has all commits.
fn exclude_foreign(view: &SyncView, standbys: &Eligible) -> SyncStep {
    let current = guarantee(view);
    if current.leader.as_ref() != Some(&view.me) || !current.voters.is_empty() {
        return SyncStep::WriteKey(key_write(view, 0, SyncNames::new()));
    }
    let waits = if standbys.picked.is_empty() && view.settings.strict {
        Waits::blocked()
    } else {
        Waits::of(standbys.wanted, standbys.picked.clone())
    };
    SyncStep::SetNames(names_of(view.settings.mode, waits))
}

/// Without a standby, strict mode waits for the voters of the key. One in an excluded site would
/// acknowledge commits, so it is removed first. The quorum still holds for the remaining voters.
fn remove_excluded_voters(view: &SyncView) -> Option<SyncStep> {
    let current = guarantee(view);
    let is_kept = |name: &&SyncName| view.site_allows(name) || !view.members.contains_key(name);
    let kept: SyncNames = current.voters.iter().filter(is_kept).cloned().collect();
    if current.leader.as_ref() != Some(&view.me) || kept == current.voters {
        return None;
    }
    Some(SyncStep::WriteKey(match kept.len() > current.quorum {
        true => key_write(view, current.quorum, kept),
        false => key_write(view, 0, SyncNames::new()),
    }))
}

/// A write with an unknown outcome may still be applied, and the steps planned now could make its
/// value unsafe. Rewriting the key unchanged bumps the revision, so that the delayed write fails.
pub(super) fn invalidate_in_doubt_write(view: &SyncView) -> Option<SyncStep> {
    if view.in_doubt? != view.key.revision() {
        return None;
    }
    match &view.key {
        SyncSeen::Valid(SyncKey {
            leader: Some(leader),
            quorum,
            standbys,
            mod_revision,
        }) => {
            let (leader, quorum, seen) = (leader.clone(), *quorum, Some(*mod_revision));
            Some(SyncStep::WriteKey(KeyWrite {
                leader,
                quorum,
                standbys: standbys.clone(),
                seen,
            }))
        }
        SyncSeen::Valid(_) | SyncSeen::Garbage { .. } | SyncSeen::Absent => {
            Some(SyncStep::WriteKey(key_write(view, 0, SyncNames::new())))
        }
    }
}

/// The key is deleted first. A write still in flight either finds no key to compare with, or
/// creates one that is deleted again.
pub(super) fn switched_off(view: &SyncView) -> SyncStep {
    match (view.key.revision(), &view.names) {
        (Some(seen), _) => SyncStep::DeleteKey { seen },
        (None, None) => SyncStep::Wait(Waiting::Names),
        (None, Some(names)) if *names != view.user_names => SyncStep::SetUserNames,
        (None, Some(_)) => SyncStep::Nothing,
    }
}

fn state(view: &SyncView, names: &StandbyNames, standbys: &Eligible) -> State<SyncName> {
    let waits = waits(names);
    let active: SyncNames = match view.settings.mode {
        SyncMode::Quorum => standbys.picked.clone(),
        SyncMode::On | SyncMode::Off => standbys.ranked.iter().cloned().collect(),
    };
    let known = view.ready.proven(names);
    State {
        me: view.me.clone(),
        guarantee: guarantee(view),
        proven: standbys
            .proven
            .iter()
            .filter(|name| known.contains(name))
            .cloned()
            .collect(),
        picked: standbys.picked.clone(),
        active,
        waits,
        wanted: standbys.wanted,
        strict: view.settings.strict,
        reconnect_grace: view.reconnect_grace,
        no_commits_yet: view.no_commits_yet,
    }
}

/// The quorum guarantee of the key. It is empty if the key is unreadable, has no leader, or names
/// another leader whose name is not valid as a standby name.
pub(super) fn guarantee(view: &SyncView) -> QuorumGuarantee<SyncName> {
    let key = view.key.active();
    let leader = key.and_then(|key| key.leader.as_ref()).map(SyncName::from);
    match (
        key,
        leader.filter(|name| *name == view.me || name.is_usable()),
    ) {
        (Some(key), Some(leader)) => QuorumGuarantee {
            leader: Some(leader),
            quorum: key.quorum as usize,
            voters: key
                .standbys
                .iter()
                .filter(|name| name.is_usable())
                .cloned()
                .collect(),
        },
        _ => QuorumGuarantee {
            leader: None,
            quorum: 0,
            voters: SyncNames::new(),
        },
    }
}

/// A list with `*` counts as one unknown name, so that it gets replaced.
pub(super) fn waits(names: &StandbyNames) -> Waits<SyncName> {
    match names {
        names if names.is_blocked() => Waits::blocked(),
        names if names.has_star => Waits::of(1, SyncNames::from(["*".into()])),
        names if names.names.is_empty() => Waits::none(),
        names => Waits {
            number: names.number as usize,
            names: names.names.clone(),
            blocked: false,
        },
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

pub(super) fn key_write(view: &SyncView, quorum: usize, standbys: SyncNames) -> KeyWrite {
    key_write_of(&view.me, quorum, standbys, view.key.revision())
}

pub(super) fn key_write_of(
    me: &SyncName,
    quorum: usize,
    standbys: SyncNames,
    seen: Option<Revision>,
) -> KeyWrite {
    KeyWrite {
        leader: me.member().clone(),
        quorum: count(quorum),
        standbys,
        seen,
    }
}

pub(super) fn names_of(mode: SyncMode, waits: Waits<SyncName>) -> StandbyNames {
    let kind = if mode == SyncMode::Quorum {
        SyncKind::Any
    } else {
        SyncKind::First
    };
    match (waits.blocked, waits.number) {
        (true, _) => StandbyNames::blocked(kind),
        (false, 0) => StandbyNames::none(),
        (false, number) => StandbyNames {
            kind,
            number: count(number),
            names: waits.names,
            has_star: false,
            pending: SyncNames::new(),
        },
    }
}

/// No change is needed for safety. Normalizes the syntax of `synchronous_standby_names`, and then
/// lets the standbys prove that they have caught up.
fn normalize(
    view: &SyncView,
    names: &StandbyNames,
    state: State<SyncName>,
    step: Step<SyncName>,
) -> SyncStep {
    let form = names_of(view.settings.mode, state.waits.clone());
    if form != *names {
        return SyncStep::SetNames(form);
    }
    match step {
        Step::Await(Awaited::Standby) => SyncStep::Wait(Waiting::Standby),
        Step::Await(Awaited::Proof) if !view.ready.is_forced() => SyncStep::ForceWal,
        Step::Await(Awaited::Proof) => {
            let missing = state.active.difference(&state.proven);
            SyncStep::Wait(Waiting::Proof(
                missing
                    .filter(|name| state.waits.names.contains(*name))
                    .cloned()
                    .collect(),
            ))
        }
        Step::Await(Awaited::Reconnect) => SyncStep::Wait(Waiting::Reconnect),
        Step::Done | Step::QuorumGuarantee { .. } | Step::Waits(_) => SyncStep::Nothing,
    }
}

#[cfg(test)]
mod tests;
