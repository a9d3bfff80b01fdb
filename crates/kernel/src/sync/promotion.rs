//! Prepares a promotion so that the new primary is synchronous from its first commit. The order is
//! `pre_promote`, then `synchronous_standby_names`, then the `sync` key, then the promotion.
//!
//! The key names the new primary **before** the promotion, even in mode `quorum`, where Patroni
//! writes it one cycle later. Comparing the revision on which the election was based stops a second
//! candidate, and a returning old leader no longer finds a key that lets it win alone. This is safe
//! for three reasons: this node won under the old key, so it has every acknowledged commit; the new
//! key guarantees more than the old one only about members that have all WAL of this node; and
//! PostgreSQL waits for as many of them as that guarantee requires.
//!
//! If the winner fails after that write, the members that it has removed from the key are
//! ineligible, because they cannot know whether it was promoted.
//!
//! After a clean shutdown in mode `on`, a standby whose member key shows the same WAL as the
//! winner's has every commit too. It replaces the former primary in the key, so that the first
//! commits need not wait for that server's restart. The promotion waits up to 0.2 s for such a
//! member key.
//!
//! The first commits wait for a standby whenever one is known to be alive, and for one in a
//! preferred site if possible. [`super::grace`] limits that wait, except in strict mode, and
//! [`super::admission`] decides when the standby's acknowledgements count.

use super::plan::{
    SyncStep, Waiting, guarantee, invalidate_in_doubt_write, key_write, names_of, switched_off,
};
use super::state::{QuorumGuarantee, Waits};
use super::view::SyncView;
use pgherd_types::{StandbyNames, SyncMode, SyncName, SyncNames};

/// Returns the next step before a promotion; [`SyncStep::Nothing`] means promote. `view.names` is
/// this standby's `synchronous_standby_names`, which applies after the promotion. A rejected write
/// postpones the promotion until the election has been evaluated again.
pub fn before_promotion(view: &SyncView) -> SyncStep {
    prepare(view, true)
}

/// The same if the first commits may not wait for the listed standbys ([`super::flag`]).
pub(super) fn before_promotion_without_flag(view: &SyncView) -> SyncStep {
    prepare(view, false)
}

fn prepare(view: &SyncView, commits_wait: bool) -> SyncStep {
    if view.settings.mode == SyncMode::Off {
        return switched_off(view);
    }
    let Some(names) = &view.names else {
        return SyncStep::Wait(Waiting::Names);
    };
    let (want, quorum, voters) = initial_state(view, &guarantee(view));
    if *names != want {
        return SyncStep::SetNames(want);
    }
    let key = QuorumGuarantee {
        leader: Some(view.me.clone()),
        quorum: if commits_wait { quorum } else { 0 },
        voters: if commits_wait {
            voters
        } else {
            SyncNames::new()
        },
    };
    if guarantee(view) != key {
        return SyncStep::WriteKey(key_write(view, key.quorum, key.voters));
    }
    invalidate_in_doubt_write(view).unwrap_or(SyncStep::Nothing)
}

/// The `synchronous_standby_names`, quorum and voters that apply until standbys have connected.
fn initial_state(
    view: &SyncView,
    old: &QuorumGuarantee<SyncName>,
) -> (StandbyNames, usize, SyncNames) {
    let (mode, strict) = (view.settings.mode, view.settings.strict);
    let is_preferred = |name: &SyncName| view.site_prefers(name);
    let has_preferred = view.expected_standbys().any(is_preferred);
    let is_suitable = |name: &SyncName| is_preferred(name) || !has_preferred;
    let expected: SyncNames = view
        .expected_standbys()
        .filter(|it| is_suitable(it))
        .cloned()
        .collect();
    let members = old.voters.iter().chain(&old.leader);
    let mut others: SyncNames = members
        .filter(|name| **name != view.me && view.site_allows(name))
        .cloned()
        .collect();
    if mode == SyncMode::On
        && old.quorum == 0
        && let Some(replacement) = replacement(view, &(&expected - &others))
        && old.leader.as_ref().is_some_and(|it| others.remove(it))
    {
        others.insert(replacement);
    }
    let guaranteeing = |quorum, voters: SyncNames| {
        let waits = Waits::of(voters.len() - quorum, voters.clone());
        (names_of(mode, waits), quorum, voters)
    };

    // This node and the former leader swap places in the old key.
    let can_swap = match mode {
        SyncMode::Quorum => strict || !others.is_disjoint(&expected),
        SyncMode::On | SyncMode::Off => strict && old.quorum == 0,
    };
    if can_swap && old.quorum < others.len() && others.iter().all(is_suitable) {
        return guaranteeing(old.quorum, others);
    }
    let current = &others & &expected;
    if old.quorum == 0 && !current.is_empty() {
        return guaranteeing(0, current);
    }
    // No expected standby is known to have every commit.
    let waits = match expected.is_empty() && strict {
        true => Waits::blocked(),
        false => Waits::of(1, expected),
    };
    (names_of(mode, waits), 0, SyncNames::new())
}

/// The standby that takes the place of the former leader, which would have to restart first.
fn replacement(view: &SyncView, spare: &SyncNames) -> Option<SyncName> {
    let members = view.members.iter().filter(|(name, it)| {
        spare.contains(name) && view.caught_up.contains(name) && !it.nofailover
    });
    let (name, _) = members.rev().max_by_key(|(_, it)| it.sync_priority)?;
    Some(name.clone())
}

#[cfg(test)]
mod tests {
    use super::super::testing::{key, view};
    use super::*;
    use pgherd_types::{Revision, SyncSeen};

    /// Executes and lists the steps.
    fn play(mut view: SyncView) -> Vec<String> {
        let mut steps = Vec::new();
        for _ in 0..5 {
            match before_promotion(&view) {
                SyncStep::WriteKey(write) => {
                    assert_eq!(write.seen, view.key.revision());
                    let names: Vec<&str> = write.standbys.iter().map(SyncName::as_str).collect();
                    steps.push(format!(
                        "key {} {} {}",
                        write.leader,
                        write.quorum,
                        names.join(",")
                    ));
                    view.key = key(9, write.leader.as_str(), write.quorum, &names);
                }
                SyncStep::SetNames(names) => {
                    steps.push(format!("names {names}"));
                    view.names = Some(names);
                }
                SyncStep::DeleteKey { seen } => {
                    steps.push(format!("delete {seen}"));
                    view.key = SyncSeen::Absent;
                }
                SyncStep::SetUserNames => {
                    steps.push("user".to_owned());
                    view.names = Some(view.user_names.clone());
                }
                SyncStep::Nothing => return steps,
                other @ (SyncStep::Wait(_) | SyncStep::ForceWal) => panic!("{other:?}"),
            }
        }
        panic!("does not terminate: {steps:?}")
    }

    fn promoted(mode: SyncMode, strict: bool, key: SyncSeen) -> Vec<String> {
        promoted_beside(&[], mode, strict, key)
    }

    fn promoted_beside(alive: &[&str], mode: SyncMode, strict: bool, key: SyncSeen) -> Vec<String> {
        let mut view = view("b", mode);
        for name in alive {
            view.members.entry((*name).into()).or_default();
            view.expected.insert((*name).into());
        }
        (view.settings.strict, view.key, view.names) =
            (strict, key, Some(StandbyNames::read("old")));
        play(view)
    }

    #[test]
    fn quorum() {
        let of = |key| promoted_beside(&["a"], SyncMode::Quorum, false, key);
        assert_eq!(
            of(key(4, "a", 1, &["b", "c"])),
            ["names ANY 1 (a,c)", "key b 1 a,c"]
        );
        assert_eq!(of(key(4, "a", 0, &["b"])), ["names ANY 1 (a)", "key b 0 a"]);
        assert_eq!(
            of(key(4, "a", 1, &["c", "d"])),
            ["names ANY 2 (a,c,d)", "key b 1 a,c,d"],
            "not a voter"
        );
        assert_eq!(
            of(key(4, "b", 1, &["a", "c"])),
            ["names ANY 1 (a,c)"],
            "the key already names this node"
        );
        let of = |key| promoted(SyncMode::Quorum, false, key);
        assert_eq!(
            of(key(4, "a", 0, &["b"])),
            ["names ", "key b 0 "],
            "no standby has survived"
        );
        assert_eq!(of(SyncSeen::Absent), ["names ", "key b 0 "]);
        assert_eq!(
            of(SyncSeen::Garbage {
                mod_revision: Revision::new(4)
            }),
            ["names ", "key b 0 "]
        );
    }

    #[test]
    fn priority() {
        assert_eq!(
            promoted(SyncMode::On, false, key(4, "a", 0, &["b", "c"])),
            ["names ", "key b 0 "]
        );
        assert_eq!(
            promoted(SyncMode::On, true, key(4, "a", 0, &["b", "c"])),
            ["names 2 (a,c)", "key b 0 a,c"]
        );
        let blocked = format!("names {}", pgherd_types::sync::PLACEHOLDER);
        assert_eq!(
            promoted(SyncMode::On, true, key(4, "b", 0, &[])),
            [blocked.as_str()]
        );
        // A key from quorum mode guarantees nothing about any single standby.
        assert_eq!(
            promoted(SyncMode::On, true, key(4, "a", 1, &["b", "c"])),
            [blocked.as_str(), "key b 0 "]
        );
    }

    #[test]
    fn the_first_commits_wait_for_a_standby_that_is_alive() {
        let beside =
            |alive: &[_]| promoted_beside(alive, SyncMode::On, false, key(4, "a", 0, &["b"]));
        assert_eq!(beside(&["c"]), ["names c", "key b 0 "]);
        assert_eq!(beside(&["a", "c"]), ["names a", "key b 0 a"]);
    }

    #[test]
    fn off() {
        assert_eq!(
            promoted(SyncMode::Off, false, key(4, "a", 0, &["b"])),
            ["delete 4", "user"]
        );
    }

    #[test]
    fn a_standby_with_all_wal_replaces_the_former_leader() {
        for strict in [false, true] {
            let mut view = view("b", SyncMode::On);
            view.expected = ["a", "c", "d"].map(SyncName::from).into();
            view.members = view
                .expected
                .iter()
                .map(|it| (it.clone(), Default::default()))
                .collect();
            (view.settings.strict, view.key) = (strict, key(4, "a", 0, &["b"]));
            view.names = Some(StandbyNames::none());
            view.caught_up.insert("d".into());
            assert_eq!(play(view.clone()), ["names d", "key b 0 d"]);
            view.members.get_mut(&"d".into()).unwrap().nofailover = true;
            assert_eq!(play(view), ["names a", "key b 0 a"]);
        }
    }
}
