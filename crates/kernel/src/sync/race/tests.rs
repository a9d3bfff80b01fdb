use super::super::testing::key;
use super::*;
use pgherd_types::Revision;

fn valid(quorum: u32, standbys: &[&str]) -> SyncKey {
    match key(4, "a", quorum, standbys) {
        SyncSeen::Valid(key) => key,
        other => panic!("{other:?}"),
    }
}

fn rule(seen: &SyncSeen, last: Option<&SyncKey>, mode: SyncMode, me: &str) -> String {
    match may_race(seen, last, mode, &me.into()) {
        RaceRule::Asynchronous => "asynchronous".to_owned(),
        RaceRule::Barred(bar) => format!("{bar:?}"),
        RaceRule::Ballot(Ballot { remembered, .. }) => {
            if remembered { "last key" } else { "key" }.to_owned()
        }
    }
}

#[test]
fn the_key_determines_which_members_may_compete() {
    use SyncMode::{Off, On, Quorum};
    let seen = SyncSeen::Valid(valid(1, &["b", "c"]));
    for (mode, me, expected) in [
        (On, "b", "key"),
        (On, "B", "key"),
        (On, "a", "key"),
        (On, "x", "NotListed"),
        (Quorum, "b", "key"),
        (Quorum, "x", "key"),
        (Off, "x", "asynchronous"),
    ] {
        assert_eq!(rule(&seen, None, mode, me), expected, "{mode:?} {me}");
    }
}

#[test]
fn the_last_valid_key_applies_if_the_key_is_missing_or_invalid() {
    let last = valid(0, &["b"]);
    let garbage = SyncSeen::Garbage {
        mod_revision: Revision::new(9),
    };
    let without_leader = SyncSeen::Valid(SyncKey::default());
    for mode in [SyncMode::On, SyncMode::Quorum] {
        for (seen, last, me, expected) in [
            (&SyncSeen::Absent, None, "b", "asynchronous"),
            (&without_leader, None, "b", "asynchronous"),
            (&SyncSeen::Absent, Some(&last), "b", "last key"),
            (&SyncSeen::Absent, Some(&last), "a", "last key"),
            (&SyncSeen::Absent, Some(&last), "x", "NotInLastKey"),
            (&without_leader, Some(&last), "x", "NotInLastKey"),
            (&garbage, Some(&last), "b", "last key"),
            (&garbage, Some(&last), "x", "KeyUnreadable"),
            (&garbage, None, "b", "KeyUnreadable"),
        ] {
            assert_eq!(rule(seen, last, mode, me), expected, "{seen:?} {me}");
        }
    }
    assert_eq!(
        rule(&garbage, Some(&last), SyncMode::Off, "x"),
        "asynchronous"
    );
}

#[test]
fn the_last_key_is_remembered_until_the_mode_is_off() {
    let (old, new) = (valid(0, &["b"]), valid(0, &["c"]));
    let garbage = SyncSeen::Garbage {
        mod_revision: Revision::new(9),
    };
    assert_eq!(
        remember(
            Some(old.clone()),
            SyncMode::On,
            &SyncSeen::Valid(new.clone())
        ),
        Some(new.clone())
    );
    for seen in [&SyncSeen::Absent, &garbage] {
        assert_eq!(
            remember(Some(old.clone()), SyncMode::Quorum, seen),
            Some(old.clone())
        );
        assert_eq!(remember(Some(old.clone()), SyncMode::Off, seen), None);
    }
    // The leader has not deleted the key yet.
    assert_eq!(
        remember(None, SyncMode::Off, &SyncSeen::Valid(new.clone())),
        Some(new)
    );
}

fn peer(name: &str, position: u64) -> Peer {
    Peer {
        name: name.into(),
        position: Lsn(position),
        timeline: Some(Timeline(2)),
        in_recovery: true,
    }
}

fn on(timeline: u32, peer: Peer) -> Peer {
    Peer {
        timeline: Some(Timeline(timeline)),
        ..peer
    }
}

fn ballot(mode: SyncMode, quorum: u32, standbys: &[&str]) -> Ballot {
    Ballot {
        key: valid(quorum, standbys),
        remembered: false,
        members_only: mode == SyncMode::On,
    }
}

#[test]
fn members_that_are_not_ahead_count_as_votes() {
    let ballot = ballot(SyncMode::Quorum, 1, &["b", "c", "d"]);
    for (me, peers, expected, wins) in [
        ("b", vec![], 0, false),
        ("b", vec![peer("c", 100)], 1, true),
        ("b", vec![peer("C", 100), peer("c", 90)], 1, true),
        ("b", vec![peer("a", 99)], 1, true),
        ("b", vec![peer("c", 99), peer("d", 99)], 2, true),
        ("b", vec![peer("c", 0)], 0, false),
        ("b", vec![peer("x", 99)], 0, false),
        (
            "b",
            vec![Peer {
                in_recovery: false,
                ..peer("c", 99)
            }],
            0,
            false,
        ),
        // A peer that is ahead blocks the candidate, unless it is the key's leader.
        ("b", vec![peer("c", 99), peer("d", 101)], 1, false),
        ("b", vec![peer("c", 99), peer("x", 101)], 1, false),
        ("b", vec![peer("c", 99), peer("a", 101)], 1, true),
        // The timeline is compared first. A peer with an unknown timeline has no vote, but can
        // block.
        ("b", vec![on(1, peer("c", 999))], 1, true),
        ("b", vec![on(3, peer("c", 1)), peer("d", 99)], 1, false),
        (
            "b",
            vec![Peer {
                timeline: None,
                ..peer("c", 99)
            }],
            0,
            false,
        ),
        (
            "b",
            vec![
                Peer {
                    timeline: None,
                    ..peer("c", 101)
                },
                peer("d", 99),
            ],
            1,
            false,
        ),
        // A member that is not in the key needs one more vote.
        ("x", vec![peer("c", 100)], 0, false),
        ("x", vec![peer("c", 100), peer("d", 100)], 1, true),
        // The key's leader has every commit, unless another member has been the primary since.
        ("a", vec![], 0, true),
        ("a", vec![peer("c", 101)], 0, false),
    ] {
        let count = votes(&ballot, &me.into(), (Some(Timeline(2)), Lsn(100)), &peers);
        assert_eq!(
            (count.votes, count.wins()),
            (expected, wins),
            "{me} {peers:?}"
        );
    }
}

#[test]
fn in_mode_on_members_compare_among_themselves() {
    let on = ballot(SyncMode::On, 0, &["b", "c"]);
    assert!(votes(&on, &"b".into(), (Some(Timeline(2)), Lsn(100)), &[]).wins());
    assert!(
        votes(
            &on,
            &"b".into(),
            (Some(Timeline(2)), Lsn(100)),
            &[peer("x", 101), peer("a", 101)]
        )
        .wins()
    );
    assert!(
        !votes(
            &on,
            &"b".into(),
            (Some(Timeline(2)), Lsn(100)),
            &[peer("c", 101)]
        )
        .wins()
    );
    // The mode has changed, but the key has not been rewritten yet.
    let quorum = ballot(SyncMode::On, 1, &["b", "c"]);
    assert!(!votes(&quorum, &"b".into(), (Some(Timeline(2)), Lsn(100)), &[]).wins());
    assert!(
        votes(
            &quorum,
            &"b".into(),
            (Some(Timeline(2)), Lsn(100)),
            &[peer("c", 100)]
        )
        .wins()
    );
}
