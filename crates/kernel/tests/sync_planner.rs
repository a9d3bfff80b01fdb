//! Exhaustive check of the synchronous replication planner over every state of a primary (node 0)
//! and up to four standbys.
//!
//! A commit is represented by the set of standbys that have it. For each state the checker
//! considers **every** commit that can exist: those that PostgreSQL could acknowledge now, and
//! those that an earlier configuration could have left, unless the current key or a proof rules
//! them out. A key is safe if no node that it allows to win lacks one of these commits; the winners
//! are enumerated set by set. Checking one step from every state suffices, because an interruption,
//! a restart or a leader change leads to a state that is also checked.

use pgherd_kernel::sync::state::{Awaited, QuorumGuarantee, State, Step, Waits};
use pgherd_kernel::sync::{priority, quorum};
use std::collections::BTreeSet;

#[path = "sync_planner/model.rs"]
mod model;
#[path = "sync_planner/promotion.rs"]
mod promotion;
#[path = "sync_planner/timelines.rs"]
mod timelines;
#[path = "sync_planner/views.rs"]
mod views;
#[path = "sync_planner/whole.rs"]
mod whole;
#[path = "sync_planner/world.rs"]
mod world;

use model::Model;

type World = State<u8>;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Mode {
    On,
    Quorum,
}

/// An injected bug.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Mutant {
    None,
    /// A standby is removed from PostgreSQL before it is removed from the key.
    NamesFirstWhenRemoving,
    /// A standby is added to the key before it is added to PostgreSQL.
    KeyFirstWhenAdding,
    /// PostgreSQL waits for fewer standbys before the quorum is raised.
    LowerBeforeRaise,
    /// The quorum is lowered before PostgreSQL waits for more standbys.
    VotesBeforeNumber,
    /// Every streaming standby is treated as proven.
    NoProof,
    /// Both the number and the list grow in PostgreSQL before the quorum is raised.
    GrowsAtOnce,
    /// The number and the names change in a single step.
    AtOnce,
    /// A violated guarantee is repaired in PostgreSQL only, so that the key appears valid.
    ViolationHidden,
    /// Failed standbys are removed from the key before their replacement has caught up.
    ClearedBeforeExchange,
}

fn step(mode: Mode, mutant: Mutant, s: &World) -> Step<u8> {
    let next = match mode {
        Mode::On => priority::next,
        Mode::Quorum => quorum::next,
    };
    let kept = s.guarantee.leader == Some(s.me) && s.holds();
    let last = match mode {
        Mode::On => Waits::of(s.picked.len(), s.picked.clone()),
        Mode::Quorum => Waits::of(s.wanted.min(s.active.len()), s.active.clone()),
    };
    match (mutant, next(s)) {
        (Mutant::NoProof, _) => {
            let all = s.waits.names.intersection(&s.active).copied().collect();
            next(&State {
                proven: all,
                ..s.clone()
            })
        }
        (Mutant::NamesFirstWhenRemoving, Step::QuorumGuarantee { voters, .. })
            if kept
                && voters.is_subset(&s.guarantee.voters)
                && voters != s.guarantee.voters
                && s.waits != last =>
        {
            Step::Waits(last)
        }
        (Mutant::KeyFirstWhenAdding, Step::Waits(waits))
            if kept && waits.names.is_superset(&s.guarantee.voters) =>
        {
            Step::QuorumGuarantee {
                quorum: s.guarantee.quorum,
                voters: waits.names,
            }
        }
        (Mutant::LowerBeforeRaise, Step::QuorumGuarantee { quorum, .. })
            if kept && quorum > s.guarantee.quorum && last.number < s.waits.number =>
        {
            Step::Waits(last)
        }
        (Mutant::VotesBeforeNumber, Step::Waits(waits))
            if kept && !waits.blocked && waits.number > s.waits.number =>
        {
            Step::QuorumGuarantee {
                quorum: waits.names.len() - waits.number,
                voters: waits.names,
            }
        }
        (Mutant::GrowsAtOnce, Step::QuorumGuarantee { quorum, .. })
            if kept
                && quorum > s.guarantee.quorum
                && last.may_lack(&s.guaranteed()) <= s.guarantee.quorum =>
        {
            Step::Waits(last)
        }
        (Mutant::AtOnce, Step::Waits(_))
            if kept && last.may_lack(&s.guaranteed()) <= s.guarantee.quorum =>
        {
            Step::Waits(last)
        }
        (Mutant::ViolationHidden, Step::QuorumGuarantee { .. }) if !kept => Step::Waits(Waits::of(
            s.guarantee.voters.len(),
            s.guarantee.voters.clone(),
        )),
        (Mutant::ClearedBeforeExchange, Step::Waits(_))
            if !s.guarantee.voters.is_empty() && s.guarantee.voters.is_disjoint(&s.active) =>
        {
            Step::QuorumGuarantee {
                quorum: 0,
                voters: BTreeSet::new(),
            }
        }
        (_, step) => step,
    }
}

/// Does the step endanger a commit, or needlessly leave no standby that may be promoted?
fn danger(model: &Model, mode: Mode, s: &World, step: &Step<u8>) -> Option<&'static str> {
    let has_replacement = s.guarantee.leader == Some(s.me) && !chosen(mode, s).is_empty();
    let kept = model.kept(s);
    match step {
        Step::QuorumGuarantee { voters, .. } if voters.is_empty() && kept && has_replacement => {
            Some("the key is emptied although a standby could replace its voters")
        }
        Step::QuorumGuarantee { quorum, voters } => {
            let key = QuorumGuarantee {
                leader: Some(s.me),
                quorum: *quorum,
                voters: voters.clone(),
            };
            (model.commits(s) & model.lost_under(&key) != 0)
                .then_some("the key allows a winner that may lack a commit")
        }
        Step::Waits(_) if !kept => Some("a violated guarantee is hidden"),
        Step::Waits(waits) => ((model.acknowledged(waits) | model.during_reload(s, waits))
            & model.lost_under(&s.guarantee)
            != 0)
            .then_some("PostgreSQL would acknowledge a commit that a possible winner lacks"),
        Step::Done => (!kept).then_some("done with a violated guarantee"),
        Step::Await(_) => None,
    }
}

fn first_danger(mode: Mode, mutant: Mutant) -> Option<String> {
    let model = Model::new();
    let mut fault = None;
    let mut seen = 0_u64;
    model::every_state(mode == Mode::On, |s| {
        seen += 1;
        let step = step(mode, mutant, s);
        fault = danger(&model, mode, s, &step).map(|what| format!("{what}: {step:?} in {s:?}"));
        fault.is_none()
    });
    println!("{mode:?} {mutant:?}: {seen} states");
    assert!(
        fault.is_some() || seen > 500_000,
        "too few states were explored: {seen}"
    );
    fault
}

#[test]
fn no_step_from_any_state_endangers_a_commit() {
    for mode in [Mode::On, Mode::Quorum] {
        assert_eq!(first_danger(mode, Mutant::None), None);
    }
}

#[test]
fn injected_bugs_are_detected() {
    for (mode, mutant) in [
        (Mode::On, Mutant::NamesFirstWhenRemoving),
        (Mode::On, Mutant::KeyFirstWhenAdding),
        (Mode::On, Mutant::NoProof),
        (Mode::On, Mutant::AtOnce),
        (Mode::On, Mutant::ViolationHidden),
        (Mode::On, Mutant::ClearedBeforeExchange),
        (Mode::Quorum, Mutant::ClearedBeforeExchange),
        (Mode::Quorum, Mutant::NamesFirstWhenRemoving),
        (Mode::Quorum, Mutant::KeyFirstWhenAdding),
        (Mode::Quorum, Mutant::LowerBeforeRaise),
        (Mode::Quorum, Mutant::VotesBeforeNumber),
        (Mode::Quorum, Mutant::GrowsAtOnce),
        (Mode::Quorum, Mutant::AtOnce),
        (Mode::Quorum, Mutant::NoProof),
        (Mode::Quorum, Mutant::ViolationHidden),
    ] {
        let fault = first_danger(mode, mutant);
        println!("{fault:?}");
        assert!(fault.is_some(), "{mutant:?} in mode {mode:?} was not found");
    }
}

/// The standbys that should be synchronous.
fn chosen(mode: Mode, s: &World) -> &BTreeSet<u8> {
    match mode {
        Mode::On => &s.picked,
        Mode::Quorum => &s.active,
    }
}

/// Is this the target state of the mode?
fn settled(mode: Mode, s: &World) -> bool {
    let chosen = chosen(mode, s);
    let number = if mode == Mode::On {
        chosen.len()
    } else {
        s.wanted.min(chosen.len())
    };
    s.guarantee
        == QuorumGuarantee {
            leader: Some(s.me),
            quorum: chosen.len() - number,
            voters: chosen.clone(),
        }
        && s.waits == Waits::of(number, chosen.clone())
}

/// Executes steps and returns their number. Standbys catch up whenever the planner waits for them.
fn run(mode: Mode, s: &mut World) -> Result<usize, String> {
    let begin = s.clone();
    for count in 0..16 {
        match step(mode, Mutant::None, s) {
            Step::QuorumGuarantee { quorum, voters } => {
                let key = QuorumGuarantee {
                    leader: Some(s.me),
                    quorum,
                    voters,
                };
                assert_ne!(
                    key, s.guarantee,
                    "a write that changes nothing, from {begin:?}"
                );
                s.guarantee = key;
            }
            Step::Waits(waits) => {
                assert_ne!(
                    waits, s.waits,
                    "a change that changes nothing, from {begin:?}"
                );
                s.waits = waits;
                s.proven.clear();
            }
            Step::Await(Awaited::Proof) => {
                let alive: BTreeSet<u8> = s.waits.names.intersection(&s.active).copied().collect();
                if s.proven == alive {
                    return Err(format!("waits for an existing proof: {s:?} from {begin:?}"));
                }
                s.proven = alive;
            }
            Step::Await(Awaited::Reconnect) if s.reconnect_grace => s.reconnect_grace = false,
            Step::Await(Awaited::Standby) if s.strict => return Ok(count),
            Step::Done if settled(mode, s) => return Ok(count),
            other @ (Step::Await(Awaited::Reconnect | Awaited::Standby) | Step::Done) => {
                return Err(format!("ends with {other:?} in {s:?} from {begin:?}"));
            }
        }
    }
    Err(format!("does not terminate: {begin:?}"))
}

#[test]
fn every_state_converges_in_a_few_steps() {
    for (mode, limit) in [(Mode::On, 9), (Mode::Quorum, 10)] {
        let (mut longest, mut runs) = (0, 0_u64);
        model::every_state(mode == Mode::On, |s| {
            let no_standby = chosen(mode, s).is_empty();
            // Skip equivalent states: a change in PostgreSQL discards proofs, strict mode matters
            // only without standbys, and one foreign leader is enough.
            let same =
                !s.proven.is_empty() || (s.strict && !no_standby) || s.guarantee.leader == Some(4);
            if !same {
                let mut s = s.clone();
                longest = longest.max(run(mode, &mut s).unwrap());
                assert!(settled(mode, &s) || (s.strict && no_standby), "{s:?}");
                runs += 1;
            }
            true
        });
        println!("{mode:?}: at most {longest} steps, {runs} runs");
        assert!(
            longest <= limit && runs > 100_000,
            "{longest} steps, {runs} runs"
        );
    }
}
