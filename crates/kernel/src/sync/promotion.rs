//! Prepares a promotion so that the new primary is synchronous from its first commit. The order is
//! `synchronous_standby_names`, then the `sync` key, then the promotion.
//!
//! The key names the new primary **before** the promotion, even in mode `quorum`, where Patroni
//! writes it one cycle later. Comparing the revision on which the election was based stops a second
//! candidate, and a returning old leader no longer finds a key that lets it win alone. This is safe
//! for three reasons: this node won under the old key, so it has every acknowledged commit; the new
//! key guarantees exactly what the old one did about the other members, less those that
//! `synchronous_cross_site` excludes; and PostgreSQL waits for as many of them as that guarantee
//! requires.
//!
//! With `prefer_remote` or `remote_only`, the only voter after a switchover between sites is the
//! former primary, which has every commit.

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
        quorum,
        voters,
    };
    if guarantee(view) != key {
        return SyncStep::WriteKey(key_write(view, quorum, key.voters));
    }
    invalidate_in_doubt_write(view).unwrap_or(SyncStep::Nothing)
}

/// The `synchronous_standby_names`, quorum and voters that apply until standbys have connected.
fn initial_state(
    view: &SyncView,
    old: &QuorumGuarantee<SyncName>,
) -> (StandbyNames, usize, SyncNames) {
    let mode = view.settings.mode;
    // The key names that member as its leader until it is rewritten, and then as its only voter.
    let has_all_commits = |former: &&SyncName| {
        old.leader.as_ref() == Some(former) || (old.quorum == 0 && old.voters.contains(former))
    };
    if let Some(former) = view.remote_former_primary().filter(has_all_commits) {
        let voters = SyncNames::from([former.clone()]);
        return (names_of(mode, Waits::of(1, voters.clone())), 0, voters);
    }
    let others: SyncNames = old
        .voters
        .iter()
        .chain(&old.leader)
        .filter(|name| **name != view.me && view.site_allows(name))
        .cloned()
        .collect();
    // This node is no longer a voter, but a commit also needs one acknowledgement less.
    let number = others.len().saturating_sub(old.quorum);
    match (mode, view.settings.strict) {
        (SyncMode::Quorum, _) if number > 0 => (
            names_of(mode, Waits::of(number, others.clone())),
            old.quorum,
            others,
        ),
        (SyncMode::On | SyncMode::Off, true) if number > 0 && old.quorum == 0 => {
            (names_of(mode, Waits::of(number, others.clone())), 0, others)
        }
        // The old key guarantees nothing about any single standby.
        (_, true) => (names_of(mode, Waits::blocked()), 0, SyncNames::new()),
        (_, false) => (StandbyNames::none(), 0, SyncNames::new()),
    }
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
        let mut view = view("b", mode);
        (view.settings.strict, view.key, view.names) =
            (strict, key, Some(StandbyNames::read("old")));
        play(view)
    }

    #[test]
    fn quorum() {
        let of = |key| promoted(SyncMode::Quorum, false, key);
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
        assert_eq!(
            of(key(4, "a", 3, &["b", "c"])),
            ["names ", "key b 0 "],
            "the old key guarantees nothing"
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
    fn off() {
        assert_eq!(
            promoted(SyncMode::Off, false, key(4, "a", 0, &["b"])),
            ["delete 4", "user"]
        );
    }
}
