//! Runs the planner of three or five agents against a model of etcd, under random faults. In that
//! model, outdated members can be elected.
//!
//! Agents act on facts that are already out of date, and are killed before, during and after any
//! action. Machines lose power, their disks or the network. Requests to etcd are delayed, and
//! responses are lost. After the faults have ended, the store must return to full strength.
//!
//! `SEED=N cargo test --test simulation -- --nocapture random_faults` traces one run.
//!
//! The simulation kills an agent, a machine or a disk at every step of founding and joining, and
//! injects random partitions, delayed requests and recoveries. It checks that no outdated member
//! can be elected, that at most one store is in use without a recovery, and that the store returns
//! to full strength. Other runs replace members, bring back removed ones, copy machines and damage
//! data directories. Leases, disk space and keys are not modelled; the kernel's simulator covers
//! the election after a recovery from an outdated copy of the keys.

mod agent;
mod etcd;
mod machines;
mod random;
mod versions;
mod world;

use std::collections::BTreeSet;
use world::{Bug, World};

const SEEDS: u64 = 600;

#[test]
fn random_faults_never_produce_two_stores_or_lose_a_write() {
    let traced: Option<u64> = std::env::var("SEED").ok().map(|it| it.parse().unwrap());
    let mut reached = BTreeSet::new();
    for seed in traced.map_or(0..SEEDS, |seed| seed..seed + 1) {
        let mut world = World::new(seed, None);
        world.is_traced = traced.is_some();
        if let Err(violation) = world.run_with_faults() {
            panic!("seed {seed}: {violation}");
        }
        reached.extend(world.reached);
    }
    let expected = [
        "AddLearner",
        "Claim",
        "Discard",
        "Promote",
        "Record",
        "Remove",
        "Start",
        "Stop",
        "UpdatePeerUrl",
        "recovery",
    ];
    for event in expected.iter().filter(|_| traced.is_none()) {
        assert!(reached.contains(*event), "no run reached {event}");
    }
}

#[test]
fn changed_machines_never_found_a_store_or_join_without_consent() {
    let mut changes = BTreeSet::new();
    for seed in 0..SEEDS / 3 {
        let change = World::new(seed, None).run_with_changed_machines();
        changes.insert(change.unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
    }
    assert_eq!(changes.len(), 4, "{changes:?}");
}

#[test]
fn every_member_can_join_and_restart_at_every_stage_of_an_upgrade() {
    for seed in 0..SEEDS / 10 {
        let result = World::new(seed, None).run_rolling_upgrade();
        result.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn agents_that_disagree_on_the_founder_create_one_store() {
    let violation = |bug| {
        let run = |seed| World::new(seed, bug).run_founding_with_changing_versions();
        (0..SEEDS).find_map(|seed| Some((seed, run(seed).err()?)))
    };
    assert_eq!(violation(None), None);
    assert!(violation(Some(Bug::SilentFounder)).is_some_and(|(_, it)| it.contains("two stores")));
}

#[test]
fn a_kill_at_every_step_of_founding_and_joining_leaves_one_store() {
    let mut undisturbed = World::new(0, None);
    undisturbed.converge().unwrap();
    assert!(undisturbed.steps > 20, "{} steps", undisturbed.steps);
    for steps in 0..undisturbed.steps {
        for node in 0..3 {
            for kill in [World::kill_agent, World::power_off, World::wipe] {
                let mut world = World::new(0, None);
                (0..steps).try_for_each(|_| world.step_in_turn()).unwrap();
                kill(&mut world, node);
                let result = world.converge();
                result.unwrap_or_else(|e| panic!("node {node} after {steps} steps: {e}"));
            }
        }
    }
}

/// The old members are a majority of the old store, and return at any point of the recovery.
#[test]
fn old_members_that_reach_the_survivor_never_revive_the_old_store() {
    for steps in 6..90 {
        let mut world = World::new(0, None);
        world.converge().unwrap();
        let old = world.nodes[0].recorded().unwrap();
        (1..3).for_each(|node| world.power_off(node));
        world.recover(0);
        (0..steps).try_for_each(|_| world.step_in_turn()).unwrap();
        (1..3).for_each(|node| world.start_agent(node));
        let mut was_complete = false;
        for _ in 0..300 {
            world.step_in_turn().unwrap();
            assert_eq!(world.leader(old), None, "return after {steps} steps");
            was_complete |= world.is_complete();
        }
        assert!(was_complete, "return after {steps} steps");
    }
}

/// Each bug falsifies a fact that one safety rule depends on.
#[test]
fn the_simulation_detects_planted_bugs() {
    let cases = [
        (Bug::UnreachableMeansEmpty, "two stores"),
        (Bug::EmptyMemberKeepsId, "without a committed entry"),
    ];
    for (bug, violation) in cases {
        let result = |seed| World::new(seed, Some(bug)).run_with_faults();
        let detects = |seed| result(seed).is_err_and(|it| it.contains(violation));
        assert!((0..SEEDS).any(detects), "{bug:?} was not detected");
    }
}
