use super::super::state::QuorumGuarantee;
use super::*;

type World = State<char>;

fn set(names: &str) -> BTreeSet<char> {
    names.chars().filter(|c| *c != '-').collect()
}

/// The primary a, given the voters of the key, the names that PostgreSQL waits for (all of them),
/// and the active and picked standbys.
fn world(voters: &str, names: &str, active: &str, picked: &str) -> World {
    State {
        me: 'a',
        guarantee: QuorumGuarantee {
            leader: Some('a'),
            quorum: 0,
            voters: set(voters),
        },
        waits: Waits::of(names.len(), set(names)),
        active: set(active),
        picked: set(picked),
        proven: BTreeSet::new(),
        wanted: 1,
        strict: false,
        reconnect_grace: false,
        no_commits_yet: false,
    }
}

fn shown(names: &BTreeSet<char>) -> String {
    if names.is_empty() {
        "-".to_owned()
    } else {
        names.iter().collect()
    }
}

/// Executes and lists the steps until none is left. Every active, listed standby catches up as soon
/// as the planner waits for it.
fn play(mut s: World) -> String {
    let mut steps = Vec::new();
    for _ in 0..20 {
        match next(&s) {
            Step::QuorumGuarantee { quorum, voters } => {
                steps.push(format!("K({})", shown(&voters)));
                s.guarantee = QuorumGuarantee {
                    leader: Some(s.me),
                    quorum,
                    voters,
                };
            }
            Step::Waits(waits) => {
                steps.push(format!("P({},{})", waits.number, shown(&waits.names)));
                s.waits = waits;
            }
            Step::Await(Awaited::Proof) => {
                steps.push("proof".to_owned());
                s.proven = s.alive();
            }
            Step::Await(Awaited::Reconnect) => steps.push("reconnect".to_owned()),
            Step::Await(Awaited::Standby) => steps.push("standby".to_owned()),
            Step::Done => break,
        }
        if steps
            .last()
            .is_some_and(|last| matches!(last.as_str(), "reconnect" | "standby"))
        {
            break;
        }
    }
    steps.join(" ")
}

/// Patroni changes the number and the names in a single step.
#[test]
fn step_sequences() {
    for (voters, names, active, picked, steps) in [
        ("-", "-", "-", "-", ""),
        ("-", "-", "b", "b", "P(1,b) proof K(b)"),
        ("b", "b", "b", "b", ""),
        ("b", "b", "bc", "b", ""),
        ("b", "b", "bc", "bc", "P(2,b) P(2,bc) proof K(bc)"),
        ("bc", "bc", "b", "b", "K(b) P(2,b) P(1,b)"),
        ("bc", "bc", "bc", "b", "K(b) P(2,b) P(1,b)"),
        ("b", "b", "-", "-", "K(-) P(0,-)"),
        (
            "b",
            "b",
            "c",
            "c",
            "P(2,b) P(2,bc) proof K(c) P(2,c) P(1,c)",
        ),
        ("-", "b", "-", "-", "P(0,-)"),
        ("-", "b", "c", "c", "P(1,c) proof K(c)"),
        ("b", "bc", "bc", "b", "P(2,b) P(1,b)"),
        // A standby that is being replaced stays until its replacement has caught up.
        (
            "b",
            "b",
            "bc",
            "c",
            "P(2,b) P(2,bc) proof K(c) P(2,c) P(1,c)",
        ),
        // The key guarantees more than PostgreSQL enforces.
        ("bc", "b", "bc", "bc", "K(-) P(2,bc) proof K(bc)"),
    ] {
        assert_eq!(
            play(world(voters, names, active, picked)),
            steps,
            "{voters} {names} {active} {picked}"
        );
    }
}

#[test]
fn an_absent_or_foreign_key_is_replaced_by_an_empty_guarantee() {
    for leader in [None, Some('b')] {
        let mut s = world("bc", "bc", "bc", "bc");
        s.guarantee.leader = leader;
        assert_eq!(play(s), "K(-) proof K(bc)");
    }
}

#[test]
fn a_key_from_quorum_mode_stays_until_a_standby_has_every_commit() {
    let mut s = world("bc", "bc", "bc", "bc");
    s.guarantee.quorum = 1;
    s.waits.number = 1;
    assert_eq!(play(s), "P(2,bc) proof K(bc)");
}

#[test]
fn strict_mode_keeps_the_last_standbys_until_another_connects() {
    let strict = |voters: &str, names: &str, active: &str| State {
        strict: true,
        ..world(voters, names, active, active)
    };
    assert_eq!(play(strict("b", "b", "-")), "standby");
    assert_eq!(play(strict("b", "bc", "-")), "P(2,b) P(1,b) standby");
    assert_eq!(
        play(strict("bc", "b", "-")),
        "K(-) P(1,-) standby",
        "the guarantee was violated"
    );
    assert_eq!(play(strict("-", "-", "-")), "P(1,-) standby");
    assert_eq!(
        play(strict("b", "b", "c")),
        "P(2,b) P(2,bc) proof K(c) P(2,c) P(1,c)"
    );
    // After a promotion PostgreSQL waits for all voters; the first one that streams is enough.
    assert_eq!(play(strict("bc", "bc", "c")), "K(c) P(2,c) P(1,c)");
    assert_eq!(
        play(State {
            waits: Waits::blocked(),
            ..strict("b", "-", "b")
        }),
        "P(1,b)"
    );
}

#[test]
fn the_grace_period_keeps_standbys_until_any_standby_connects() {
    for (voters, names) in [("b", "b"), ("-", "b")] {
        let s = State {
            reconnect_grace: true,
            ..world(voters, names, "-", "-")
        };
        assert_eq!(play(s), "reconnect", "{voters} {names}");
    }
    let other_one = world("b", "b", "c", "c");
    let reconnect_grace = State {
        reconnect_grace: true,
        ..other_one.clone()
    };
    assert_eq!(
        play(reconnect_grace),
        play(other_one),
        "commits must not wait for a failed standby while another one streams"
    );
}
