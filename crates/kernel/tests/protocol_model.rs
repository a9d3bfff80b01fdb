//! Model checking of up to three nodes: leases, elections, promotions, the `sync` key and
//! `synchronous_standby_names`, with crashes and broken connections at any point. The search is
//! exhaustive within [`cluster::Bounds`].
//!
//! The planner steps and the votes come from the kernel's own functions. The environment is
//! minimal: a log is the list of the timelines of its records (a promotion writes the first record
//! of its timeline), and a lease lasts two ticks. The properties are that there is never more than
//! one writable primary, and that a promoted node has every acknowledged commit. Injected bugs show
//! that the model detects violations of both.
//!
//! With `early_failover`, voters take over while the old primary is still running. Time does not
//! advance, so the old primary may run indefinitely. The first property is then that at most one
//! primary can acknowledge a commit.

#[path = "protocol_model/actions.rs"]
mod actions;
#[path = "protocol_model/cluster.rs"]
mod cluster;
#[path = "protocol_model/early.rs"]
mod early;
#[path = "protocol_model/kernel.rs"]
mod kernel;
#[path = "protocol_model/kubernetes.rs"]
mod kubernetes;

use cluster::{Bounds, Cluster, Members, Protocol};
use pgherd_types::SyncMode;
use stateright::{Checker, HasDiscoveries, Model, Property};

/// An injected bug.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Mutant {
    None,
    /// A node wins if it is ahead of the nodes that it can reach.
    KeyIgnoredInRace,
    /// A standby is added to the key before PostgreSQL waits for it.
    KeyBeforePostgres,
    /// PostgreSQL stops waiting for a standby that the key still lists.
    PostgresBeforeKey,
    /// A delayed write of the `sync` key compares neither its revision nor the lease.
    StaleViewTrusted,
    /// A primary accepts writes until its lease expires, with no safety margin.
    MarginZero,
    /// The leader lock is acquired even if the `sync` key has changed since the election.
    CompareForgotten,
    /// Every streaming standby is assumed to have caught up.
    LaggingCounted,
    /// A winner promotes first and writes the `sync` key later.
    StepBeforePromotionSkipped,
    /// A voter responds while its WAL receiver is still running.
    VoteBeforeReceiverExit,
    /// A voter reads its position before the WAL receiver has exited.
    PositionReadTooEarly,
    /// A voter reports the position that it has replayed since startup.
    VoteDuringReplay,
    /// The vote is lost when the agent restarts.
    VoteNotOnDisk,
    /// PostgreSQL starts another WAL receiver with its old parameters.
    StartupProcessNotAwaited,
    OneVoteTooFew,
    LessWalTakesOver,
    /// Votes for an earlier revision of the `sync` key are counted.
    StaleVotesCounted,
    /// The transaction does not compare the revision of the `sync` key.
    RevisionNotCompared,
    /// A voter resumes streaming as soon as the old leader is reachable again.
    StreamsTooSoon,
    /// A primary recreates its missing leader key regardless of the leader in the `sync` key.
    KeyRecreatedBlindly,
    /// Kubernetes: the old leader writes `sync` because the leader object still names it.
    LeaderIgnoresRecord,
    /// Kubernetes: the voters follow the old leader because the leader object still names it.
    VotersIgnoreRecord,
    /// Kubernetes: `config` is compared only before the first write.
    ConfigNotRechecked,
    /// Kubernetes: a lock without the second write is freed before the old lease has expired.
    IncompleteTakeoverReleased,
    /// Kubernetes: the second write does not compare the version of the leader object.
    SecondWriteNotConditional,
}

const ONE_PRIMARY: &str = "at most one primary accepts writes";
const NOTHING_LOST: &str = "a promoted node has every acknowledged commit";
const MOVED: &str = "another node was promoted, and a commit was acknowledged there";

impl Model for Protocol {
    type State = Cluster;
    type Action = actions::Action;

    fn init_states(&self) -> Vec<Cluster> {
        let mut cluster = Cluster::new();
        if self.bounds.members == Members::Two {
            cluster = cluster.without(2);
        }
        if self.bounds.early.is_some() {
            self.begin_to_wait(&mut cluster);
        }
        match self.bounds.members {
            Members::ThreeWithOneDown => vec![cluster.clone().without(1), cluster.without(2)],
            Members::Two | Members::Three => vec![cluster],
        }
    }

    fn actions(&self, state: &Cluster, found: &mut Vec<Self::Action>) {
        self.possible(state, found);
    }

    fn next_state(&self, state: &Cluster, action: Self::Action) -> Option<Cluster> {
        let mut next = state.clone();
        self.act(&mut next, action);
        next.acknowledge();
        self.forget_unusable_keys(&mut next);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_PRIMARY, |protocol: &Self, state: &Cluster| {
                // An early failover leaves the old primary running for a while.
                match protocol.bounds.early {
                    Some(_) => state.acknowledging().count() <= 1,
                    None => state.writable().count() <= 1,
                }
            }),
            Property::always(NOTHING_LOST, |_, state: &Cluster| !state.lost),
            Property::sometimes(MOVED, |_, state: &Cluster| {
                state.writable().any(|node| node != 0)
                    && state.acknowledged.iter().any(|timeline| *timeline > 1)
            }),
        ]
    }
}

/// Nodes crash.
const CRASHES: Bounds = Bounds {
    writes: 1,
    promotions: 2,
    crashes: 1,
    breaks: 1,
    delayed_writes: 0,
    early: None,
    strict: false,
    kubernetes: false,
    members: Members::Three,
    reconfigures: false,
};
/// Leases expire. (Quorum mode has many more states.)
const EXPIRY: Bounds = Bounds {
    writes: 1,
    promotions: 1,
    crashes: 0,
    breaks: 0,
    delayed_writes: 0,
    early: None,
    strict: false,
    kubernetes: false,
    members: Members::Three,
    reconfigures: false,
};
/// Writes of the key arrive late.
const DELAYED_WRITES: Bounds = Bounds {
    writes: 1,
    promotions: 1,
    crashes: 0,
    breaks: 1,
    delayed_writes: 1,
    early: None,
    strict: false,
    kubernetes: false,
    members: Members::Three,
    reconfigures: false,
};

/// Voters take over before the lease expires.
const EARLY: Bounds = Bounds {
    writes: 1,
    promotions: 1,
    crashes: 0,
    breaks: 0,
    delayed_writes: 0,
    early: Some(0),
    strict: false,
    kubernetes: false,
    members: Members::Three,
    reconfigures: false,
};

#[test]
fn an_early_failover_loses_nothing() {
    let strict = Bounds {
        strict: true,
        ..EARLY
    };
    let late_writes = Bounds {
        breaks: 1,
        delayed_writes: 1,
        ..EARLY
    };
    for (mode, bounds) in [
        (SyncMode::On, strict),
        (SyncMode::On, late_writes),
        (SyncMode::Quorum, EARLY),
    ] {
        check(mode, bounds);
    }
}

const KUBERNETES: Bounds = Bounds {
    kubernetes: true,
    ..EARLY
};

#[test]
fn a_takeover_in_two_writes_loses_nothing() {
    check(SyncMode::On, KUBERNETES);
}

#[test]
fn an_early_failover_without_a_third_member_loses_nothing() {
    for kubernetes in [false, true] {
        for (mode, members) in [
            (SyncMode::On, Members::Two),
            (SyncMode::Quorum, Members::Two),
            (SyncMode::On, Members::ThreeWithOneDown),
            (SyncMode::Quorum, Members::ThreeWithOneDown),
        ] {
            let bounds = Bounds {
                crashes: 1,
                delayed_writes: 1,
                reconfigures: members == Members::Two,
                kubernetes,
                members,
                ..EARLY
            };
            check(mode, bounds);
        }
    }
}

/// These tests take minutes of CPU time each.
mod longest {
    use super::*;

    #[test]
    #[ignore = "long: part of make test-long"]
    fn a_takeover_in_two_writes_loses_no_commit_with_crashes_and_delayed_writes() {
        let two_terms = Bounds {
            members: Members::Two,
            promotions: 2,
            crashes: 1,
            early: Some(1),
            ..KUBERNETES
        };
        let crashes = Bounds {
            crashes: 1,
            ..KUBERNETES
        };
        let late_writes = Bounds {
            delayed_writes: 1,
            reconfigures: true,
            ..KUBERNETES
        };
        for (mode, bounds) in [
            (SyncMode::On, two_terms),
            (SyncMode::On, crashes),
            (SyncMode::On, late_writes),
            (SyncMode::Quorum, KUBERNETES),
        ] {
            check(mode, bounds);
        }
    }

    #[test]
    #[ignore = "long: part of make test-long"]
    fn early_failover_loses_no_commit_with_crashes_and_released_locks() {
        let two_writes = Bounds { writes: 2, ..EARLY };
        let one_after_the_other = Bounds {
            promotions: 2,
            crashes: 1,
            ..EARLY
        };
        let releases = Bounds {
            early: Some(1),
            ..EARLY
        };
        let crashes = Bounds {
            crashes: 1,
            ..EARLY
        };
        for (mode, bounds) in [
            (SyncMode::On, one_after_the_other),
            (SyncMode::On, releases),
            (SyncMode::Quorum, two_writes),
            (SyncMode::Quorum, crashes),
        ] {
            check(mode, bounds);
        }
    }
}

#[test]
#[ignore = "long: part of make test-long"]
fn no_run_has_split_brain_or_loses_a_commit() {
    for (mode, bounds) in [
        (SyncMode::On, CRASHES),
        (SyncMode::On, DELAYED_WRITES),
        (SyncMode::Quorum, EXPIRY),
    ] {
        check(mode, bounds);
    }
}

fn check(mode: SyncMode, bounds: Bounds) {
    let protocol = Protocol {
        mode,
        mutant: Mutant::None,
        bounds,
    };
    // A breadth-first search finds shorter counterexamples, but needs ten times the memory.
    let checker = protocol.checker().threads(2).spawn_dfs().join();
    println!(
        "{mode:?} {bounds:?}: {} states",
        checker.unique_state_count()
    );
    assert!(
        checker.unique_state_count() > 100,
        "too few states were explored"
    );
    for property in [ONE_PRIMARY, NOTHING_LOST] {
        let found = checker.discovery(property).map(|path| path.into_actions());
        assert_eq!(found, None, "{mode:?}: not always: {property}");
    }
    assert!(
        checker.discovery(MOVED).is_some(),
        "{mode:?}: never: {MOVED}"
    );
}

#[test]
fn injected_early_failover_bugs_are_detected() {
    use Mutant::*;
    for (mode, mutant, crashes) in [
        (SyncMode::Quorum, VoteBeforeReceiverExit, 0),
        (SyncMode::Quorum, PositionReadTooEarly, 0),
        (SyncMode::Quorum, VoteDuringReplay, 1),
        (SyncMode::Quorum, VoteNotOnDisk, 0),
        (SyncMode::Quorum, StartupProcessNotAwaited, 0),
        (SyncMode::Quorum, OneVoteTooFew, 0),
        (SyncMode::Quorum, LessWalTakesOver, 0),
        (SyncMode::Quorum, StaleVotesCounted, 0),
        (SyncMode::On, RevisionNotCompared, 0),
        (SyncMode::Quorum, StreamsTooSoon, 0),
        (SyncMode::On, KeyRecreatedBlindly, 0),
    ] {
        let bounds = Bounds {
            crashes,
            early: Some(1),
            ..EARLY
        };
        assert_detected(mode, mutant, bounds);
    }
}

#[test]
fn injected_kubernetes_bugs_are_detected() {
    use Mutant::*;
    for (mutant, reconfigures) in [
        (RevisionNotCompared, false),
        (LeaderIgnoresRecord, false),
        (VotersIgnoreRecord, false),
        (ConfigNotRechecked, true),
        (IncompleteTakeoverReleased, true),
        (SecondWriteNotConditional, false),
    ] {
        let members = if mutant == VotersIgnoreRecord {
            Members::Three
        } else {
            Members::Two
        };
        let bounds = Bounds {
            promotions: 2,
            members,
            reconfigures,
            ..KUBERNETES
        };
        assert_detected(SyncMode::Quorum, mutant, bounds);
    }
}

fn assert_detected(mode: SyncMode, mutant: Mutant, bounds: Bounds) {
    let protocol = Protocol {
        mode,
        mutant,
        bounds,
    };
    let checker = protocol
        .checker()
        .threads(2)
        .finish_when(HasDiscoveries::AnyFailures)
        .target_state_count(3_000_000)
        .spawn_bfs()
        .join();
    let found = checker
        .discoveries()
        .into_iter()
        .find(|(property, _)| *property != MOVED)
        .map(|(property, path)| (property, path.into_actions()));
    println!(
        "{mode:?} {mutant:?}: {} states, {found:?}",
        checker.unique_state_count()
    );
    assert!(found.is_some(), "{mutant:?} in mode {mode:?} was not found");
}

#[test]
fn injected_bugs_are_detected() {
    for (mode, mutant, bounds, property) in [
        (
            SyncMode::On,
            Mutant::KeyIgnoredInRace,
            CRASHES,
            NOTHING_LOST,
        ),
        (
            SyncMode::Quorum,
            Mutant::KeyIgnoredInRace,
            CRASHES,
            NOTHING_LOST,
        ),
        (
            SyncMode::On,
            Mutant::KeyBeforePostgres,
            CRASHES,
            NOTHING_LOST,
        ),
        (
            SyncMode::On,
            Mutant::PostgresBeforeKey,
            CRASHES,
            NOTHING_LOST,
        ),
        (
            SyncMode::On,
            Mutant::StaleViewTrusted,
            DELAYED_WRITES,
            NOTHING_LOST,
        ),
        (SyncMode::On, Mutant::MarginZero, CRASHES, ONE_PRIMARY),
        (
            SyncMode::On,
            Mutant::CompareForgotten,
            CRASHES,
            NOTHING_LOST,
        ),
        (SyncMode::On, Mutant::LaggingCounted, CRASHES, NOTHING_LOST),
        (
            SyncMode::On,
            Mutant::StepBeforePromotionSkipped,
            CRASHES,
            NOTHING_LOST,
        ),
    ] {
        let checker = Protocol {
            mode,
            mutant,
            bounds,
        }
        .checker()
        .threads(2);
        let checker = checker
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_bfs()
            .join();
        let found = checker.discovery(property).map(|path| path.into_actions());
        println!(
            "{mode:?} {mutant:?}: {} states, {found:?}",
            checker.unique_state_count()
        );
        assert!(found.is_some(), "{mutant:?} in mode {mode:?} was not found");
    }
}
