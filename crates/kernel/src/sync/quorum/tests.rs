//! The steps that Patroni takes in mode `quorum`, and cases beyond them.

use super::super::state::QuorumGuarantee;
use super::*;

type World = State<char>;

fn set(names: &str) -> BTreeSet<char> {
    names.chars().filter(|c| *c != '-').collect()
}

/// Parses `leader me: Q,V N,S confirmed active wanted`, where `-` is the empty set.
fn world(text: &str) -> World {
    let parts: Vec<&str> = text.split_whitespace().collect();
    let [nodes, key, names, confirmed, active, wanted] = parts[..] else {
        panic!("{text}")
    };
    let (quorum, voters) = key.split_once(',').unwrap();
    let (number, names) = names.split_once(',').unwrap();
    let (active, names) = (set(active), set(names));
    let proven = active
        .intersection(&names)
        .take(confirmed.parse().unwrap())
        .copied()
        .collect();
    State {
        me: nodes.chars().nth(1).unwrap(),
        guarantee: QuorumGuarantee {
            leader: nodes.chars().next(),
            quorum: quorum.parse().unwrap(),
            voters: set(voters),
        },
        waits: Waits {
            number: number.parse().unwrap(),
            names,
            blocked: false,
        },
        picked: BTreeSet::new(),
        proven,
        wanted: wanted.parse().unwrap(),
        strict: false,
        reconnect_grace: nodes.ends_with("patient"),
        no_commits_yet: nodes.contains("pristine"),
        active,
    }
}

fn shown(names: &BTreeSet<char>) -> String {
    if names.is_empty() {
        "-".to_owned()
    } else {
        names.iter().collect()
    }
}

/// Executes and lists the steps until none is left. Waiting for a proof ends the list, unless
/// `prove` lets the standbys catch up.
fn play(mut s: World, prove: bool) -> String {
    let mut steps = Vec::new();
    for _ in 0..20 {
        match next(&s) {
            Step::QuorumGuarantee { quorum, voters } => {
                steps.push(format!("K({quorum},{})", shown(&voters)));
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
            Step::Await(Awaited::Proof) if prove && s.proven != s.alive() => s.proven = s.alive(),
            Step::Await(Awaited::Proof) => {
                steps.push("proof".to_owned());
                break;
            }
            Step::Await(Awaited::Reconnect | Awaited::Standby) | Step::Done => break,
        }
    }
    steps.join(" ")
}

#[test]
fn the_conformance_vectors() {
    for (before, steps) in [
        ("aa 0,- 0,- 0 b 1", "P(1,b) proof"),
        ("aa 0,- 1,b 1 b 1", "K(0,b)"),
        ("aa 0,- 0,- 0 bcd 1", "P(1,bcd) proof"),
        ("aa 0,- 1,bcd 1 bcd 1", "K(2,bcd)"),
        ("aa 0,- 2,bcd 1 bcd 2", "K(2,bcd) proof"),
        ("aa 1,bc 1,bc 2 bc 1", ""),
        ("aa 0,b 1,b 1 bc 1", "K(1,bc) P(1,bc)"),
        // In the next two cases the specification changes PostgreSQL first, which is unsafe if a
        // walsender reloads late. When the number decreases and a name is removed, it changes both
        // at once.
        ("aa 0,b 1,b 1 bc 2", "K(1,bc) P(2,bc) proof"),
        ("aa 0,b 1,b 1 bcd 2", "K(2,bcd) P(2,bcd) proof"),
        ("aa 1,bc 1,bc 2 b 1", "P(1,b) K(0,b)"),
        ("aa 0,bc 2,bc 2 b 2", "K(0,b) P(2,b) P(1,b)"),
        ("aa 2,bcd 1,bcd 3 b 1", "P(1,b) K(0,b)"),
        ("aa 1,bc 1,bc 0 - 1", "K(0,-) P(0,-)"),
        ("aa 2,bcd 1,bcd 3 bcd 2", "P(2,bcd) K(1,bcd)"),
        ("aa 1,bcd 2,bcd 3 bcd 1", "K(2,bcd) P(1,bcd)"),
        ("aa 1,bc 1,bc 2 bd 1", "P(1,b) K(1,bd) P(1,bd)"),
        ("aa 0,b 2,bc 2 bc 2", "K(0,bc)"),
        ("aa 1,bc 1,b 1 bc 1", "P(1,bc)"),
        ("aa 1,bc 1,b 1 b 1", "K(0,b)"),
        ("aa 0,bcd 1,bcd 1 bcd 1", "K(2,bcd)"),
        ("ab-patient 1,bc 1,ac 0 - 1", "K(1,ac)"),
        ("ab-pristine-patient 0,b 0,- 0 - 1", "P(1,a) K(0,a)"),
        ("ad-patient 1,bc 2,abc 0 - 1", "K(1,abc)"),
    ] {
        assert_eq!(play(world(before), false), steps, "{before}");
    }
    // The specification treats a reconnected standby as caught up. Here the standby must prove that
    // before it may win alone.
    assert_eq!(
        play(world("ab 1,bc 1,ac 0 c 1"), false),
        "K(1,ac) P(1,c) proof"
    );
    assert_eq!(
        play(world("ab 1,bc 1,ac 0 c 1"), true),
        "K(1,ac) P(1,c) K(0,c)"
    );
}

/// The remaining standby b may lack a commit that only c acknowledged, and must not win alone until
/// it has that commit.
#[test]
fn the_quorum_is_lowered_only_after_a_proof() {
    let mut s = world("aa 1,bc 1,b 0 b 1");
    assert_eq!(next(&s), Step::Await(Awaited::Proof));
    s.proven = set("b");
    assert_eq!(
        next(&s),
        Step::QuorumGuarantee {
            quorum: 0,
            voters: set("b")
        }
    );
}

/// Adding standbys is interrupted, and then two standbys fail.
#[test]
fn the_last_voter_stays_until_its_replacement_has_caught_up() {
    assert_eq!(
        play(world("aa 0,b 3,bcd 3 c 1"), true),
        "P(3,bc) P(2,bc) K(0,c) P(2,c) P(1,c)"
    );
    assert_eq!(
        play(world("aa 0,b 1,b 1 c 1"), true),
        "P(2,b) P(2,bc) K(0,c) P(2,c) P(1,c)"
    );
    assert_eq!(play(world("aa 7,bc 1,bc 1 bc 1"), true), "K(1,bc)");
}

#[test]
fn the_guarantee_is_cleared_after_asynchronous_commits() {
    assert_eq!(play(world("ab 0,b 0,- 0 - 1"), true), "K(0,-)");
    assert_eq!(
        play(world("ab 0,b 0,- 0 a 1"), true),
        "K(0,-) P(1,a) K(0,a)"
    );
}

#[test]
fn strict_mode_waits_for_the_standbys_that_have_the_last_commits() {
    let strict = |text: &str| State {
        strict: true,
        ..world(text)
    };
    assert_eq!(play(strict("aa 1,bcd 2,bcd 0 - 1"), false), "");
    assert_eq!(play(strict("aa 2,bcd 1,b 0 - 1"), false), "P(1,bcd)");
    assert_eq!(
        play(strict("aa 1,bcd 1,b 0 - 1"), false),
        "K(0,-) P(1,-)",
        "the guarantee was violated"
    );
    assert_eq!(play(strict("aa 0,- 0,- 0 - 1"), false), "P(1,-)");
    assert_eq!(
        next(&State {
            waits: Waits::blocked(),
            ..strict("aa 0,- 0,- 0 - 1")
        }),
        Step::Await(Awaited::Standby)
    );
}

#[test]
fn the_grace_period_keeps_standbys_until_any_standby_connects() {
    let reconnect_grace = |text: &str| State {
        reconnect_grace: true,
        ..world(text)
    };
    for text in ["aa 1,bc 1,bc 0 - 1", "aa 0,- 1,b 0 - 1"] {
        assert_eq!(
            next(&reconnect_grace(text)),
            Step::Await(Awaited::Reconnect),
            "{text}"
        );
    }
    assert_eq!(next(&reconnect_grace("aa 0,- 0,- 0 - 1")), Step::Done);
    assert_eq!(
        play(reconnect_grace("aa 0,b 1,b 0 d 1"), true),
        "P(2,b) P(2,bd) K(0,d) P(2,d) P(1,d)"
    );
}
