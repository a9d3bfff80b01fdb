//! A year of operations: routine tasks on real nodes in a seeded random order, some of them
//! overlapping.
//!
//! `plan` draws the steps from the list in `operation`. `lead`, `servers`, `by_hand`, `members`,
//! `maintenance` and `settings` run them as an operator would, and verify the responses. `clients`
//! write continuously. `judge` checks the leader and the rows after each step, and `rest` checks
//! everything else once the cluster is idle. `diary` logs the commands for replay.
//!
//! **Downtime is at most 5 s**, measured between consecutive acknowledged rows. This excludes
//! intervals in which the walk itself prevents any leader (`World::no_member_is_eligible`): from
//! the failure of the leader's machine to the expiry of its lease, and while its server is stopped
//! manually in maintenance mode. A planned stop of the leader is included from its start. On a
//! loaded machine, durations are scaled to those of an idle one (`pace`).

mod by_hand;
mod clients;
mod diary;
mod judge;
mod lead;
mod maintenance;
mod members;
mod operation;
mod pace;
mod plan;
mod rest;
#[path = "../../crates/sim/src/rng.rs"]
mod rng;
mod servers;
mod settings;
mod world;

use crate::support::PATIENCE;
use judge::Limits;
use plan::Plan;
use std::time::Duration;
use world::World;

/// The seed and step count of the default walk. It may run on a loaded machine, so only order and
/// cause are checked.
const SHORT: (u64, usize) = (5, 10);

/// `make walk` sets the seeds and the number of steps.
#[test]
fn an_operators_year() {
    let asked = std::env::var("PGHERD_WALK_SEEDS").ok();
    let steps = std::env::var("PGHERD_WALK_STEPS")
        .map_or(SHORT.1, |text| text.parse().expect("a number of steps"));
    let faults = std::env::var("PGHERD_WALK_FAULTS")
        .map_or(1, |text| text.parse().expect("a number of faults"));
    let limits = match asked {
        Some(_) => Limits {
            leader: Duration::from_secs(5),
            rest: Duration::from_secs(60),
            faults,
        },
        None => Limits {
            leader: PATIENCE,
            rest: PATIENCE,
            faults,
        },
    };
    let seeds = asked.unwrap_or_else(|| SHORT.0.to_string());
    for seed in seeds.split_whitespace() {
        walk(seed.parse().expect("a seed is a number"), steps, limits);
    }
}

/// Odd seeds use three nodes, even seeds five.
fn walk(seed: u64, steps: usize, limits: Limits) {
    let nodes = if seed % 2 == 1 { 3 } else { 5 };
    let mut world = World::begin(seed, nodes, limits);
    for (number, step) in Plan::new(seed).take(steps).enumerate() {
        world.take(number + 1, step);
    }
    world.end();
}
