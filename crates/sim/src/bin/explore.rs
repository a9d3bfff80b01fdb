//! Command-line driver of the simulator.
//!
//! `explore --seeds N [--from S] [--mutant NAME]` runs many seeds and prints the counters. It fails
//! if an invariant is violated, a required event never occurred, or an exemption applied too often.
//! `explore --seed X [--mutant NAME]` traces one run. `--like NAME` runs the correct kernel under
//! the faults chosen for that injected bug. `explore --scenario FILE` prints the transcript of a
//! scenario. `--store consul` or `--store kubernetes` runs the seeds on that store. `--operations`
//! runs rolling restarts and major upgrades; `--like RestoredTimelineIgnored` runs restores.
//! `--disturbances` runs single faults on all stores. `--outages` runs failures of a busy primary, and
//! `--workload` adds the workload to every random run. `--two-sites` runs a cluster whose standby
//! cluster is unreachable or promoted.

use pgherd_sim::checkers::exemptions::Baseline;

use pgherd_sim::explore::{Summary, explore_on_all_cores, never_happened, run};
use pgherd_sim::mutants::InjectedBug;
use pgherd_sim::operations::workload;
use pgherd_sim::scenario::Setup;
use pgherd_sim::scenario_file;
use pgherd_sim::store::Store;

#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Coverage is checked only with at least this many seeds.
fn coverage_min_seeds(store: Store) -> u64 {
    match store {
        Store::Etcd => 5000,
        Store::Consul | Store::Kubernetes => 2000,
        Store::ZooKeeper => 500,
    }
}

const OPERATIONS_COVERAGE_MIN_SEEDS: u64 = 1000;

/// How many seeds are listed for each exemption, so that its use can be traced.
const LISTED_SEEDS: usize = 20;

const USAGE: &str = "usage: explore --seeds N [--from S] [--failures N] [--operations | --disturbances | --outages | --slow | --two-sites | --workload | --store NAME | --mutant NAME | --like NAME] | --seed X [..] | --scenario FILE";

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    check_options(&arguments);
    let value = |name: &str| {
        arguments
            .iter()
            .position(|a| a == name)
            .and_then(|at| arguments.get(at + 1))
    };
    let number = |name: &str| {
        value(name).map(|text| {
            text.parse::<u64>()
                .unwrap_or_else(|_| usage_error(&format!("{name} {text}")))
        })
    };
    if let Some(path) = value("--scenario") {
        let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
        match text.and_then(|text| scenario_file::play(&text)) {
            Ok(transcript) => return print!("{transcript}"),
            Err(error) => usage_error(&format!("{path}: {error}")),
        }
    }
    let injected = value("--mutant").map(|name| injected(name));
    if injected.is_some_and(|bug| !bug.is_available()) {
        usage_error("this bug is in crates/sim/kernel-bugs.patch; apply the patch first");
    }
    let like = value("--like").map(|name| self::injected(name));
    let store = value("--store").map_or(Store::Etcd, |name| {
        Store::named(name).unwrap_or_else(|| usage_error(&format!("--store {name}")))
    });
    let operations = arguments.iter().any(|it| it == "--operations");
    let disturbances = arguments.iter().any(|it| it == "--disturbances");
    let outages = arguments.iter().any(|it| it == "--outages");
    let workload = arguments.iter().any(|it| it == "--workload");
    let slow = arguments.iter().any(|it| it == "--slow");
    let two_sites = arguments.iter().any(|it| it == "--two-sites");
    let is_focused =
        disturbances || outages || slow || two_sites || workload || injected.or(like).is_some();
    if operations && (store != Store::Etcd || is_focused) {
        usage_error("--operations with another kind of run");
    }
    let setup = |seed| match (injected, like) {
        (Some(injected), _) => injected.setup(seed),
        (None, Some(injected)) => injected.healthy(seed),
        (None, None) if operations => Setup::with_operation(seed),
        (None, None) if disturbances => Setup::disturbed(seed),
        (None, None) if outages => Setup::with_outage(seed),
        (None, None) if slow => Setup::with_slow_primary(seed),
        (None, None) if two_sites => Setup::with_two_sites(seed),
        (None, None) if workload => Setup::draw(seed).with_workload().on(store),
        (None, None) => Setup::draw(seed).on(store),
    };
    if let Some(seed) = number("--seed") {
        let world = run(setup(seed), true);
        println!("{:?}", world.setup.settings);
        if let Some(workload) = &world.setup.operation {
            println!("{workload:?}");
        }
        for node in &world.nodes {
            println!("{}: {:?}", node.me.name, node.me.tags);
        }
        println!(
            "seed {seed}: {}",
            world.failure.as_deref().unwrap_or("passed")
        );
        std::process::exit(i32::from(world.failure.is_some()));
    }
    let (from, seeds) = (
        number("--from").unwrap_or(1),
        number("--seeds").unwrap_or(1000),
    );
    let began = std::time::Instant::now();
    let summary = explore_on_all_cores(
        from..from + seeds,
        number("--failures").unwrap_or(5) as usize,
        setup,
    );
    print(&summary, began.elapsed());
    let missing = if operations && seeds >= OPERATIONS_COVERAGE_MIN_SEEDS {
        summary.missing(workload::must_happen())
    } else if seeds < coverage_min_seeds(store) || is_focused {
        Vec::new()
    } else {
        never_happened(&summary, store)
    };
    for what in &missing {
        println!("NEVER HAPPENED: {what}");
    }
    let overused = match (is_focused, operations) {
        (true, _) => Vec::new(),
        (false, true) => summary.overused_exemptions(Baseline::Operations),
        (false, false) => summary.overused_exemptions(store.into()),
    };
    for what in &overused {
        println!("EXEMPTION TOO FREQUENT: {what}; see crates/sim/src/checkers/exemptions.rs");
    }
    std::process::exit(i32::from(
        !summary.failures.is_empty() || !missing.is_empty() || !overused.is_empty(),
    ));
}

/// Exits on `--help`, an unknown option or a missing value.
fn check_options(arguments: &[String]) {
    let mut arguments = arguments.iter();
    while let Some(option) = arguments.next() {
        match option.as_str() {
            "--help" | "-h" => {
                println!("{USAGE}");
                std::process::exit(0);
            }
            "--operations" | "--disturbances" | "--outages" | "--slow" | "--two-sites"
            | "--workload" => {}
            "--seeds" | "--from" | "--failures" | "--seed" | "--store" | "--mutant" | "--like"
            | "--scenario" => {
                if arguments.next().is_none() {
                    usage_error(&format!("{option} requires a value"));
                }
            }
            _ => usage_error(option),
        }
    }
}

fn usage_error(what: &str) -> ! {
    eprintln!("explore: invalid argument: {what}\n{USAGE}");
    std::process::exit(2)
}

fn injected(name: &str) -> InjectedBug {
    name.parse()
        .unwrap_or_else(|_| usage_error(&format!("unknown bug {name}")))
}

fn print(summary: &Summary, took: std::time::Duration) {
    for (exemption, seeds) in &summary.exemptions {
        let first: Vec<_> = seeds.iter().take(LISTED_SEEDS).collect();
        println!(
            "{:>10}  exemption:{exemption:?}, seeds {first:?}",
            seeds.len()
        );
    }
    for (what, n) in &summary.counts {
        println!("{n:>10}  {what}");
    }
    println!(
        "{} runs, {} events, {} turns, {} commits, decision digest {:016x}, longest recovery after healing {:.1} s ({:.1} s beyond ttl + 2 x loop_wait), longest time without a leader despite an eligible member {:.1} s, in {:.1} s",
        summary.runs,
        summary.events,
        summary.turns,
        summary.commits,
        summary.digest,
        summary.healed_after_max as f64 / 1000.0,
        summary.healed_late_max.unwrap_or_default() as f64 / 1000.0,
        summary.leaderless_max as f64 / 1000.0,
        took.as_secs_f64()
    );
    for (seed, failure) in &summary.failures {
        println!(
            "FAILED seed {seed} {failure}\n  replay: cargo run -p pgherd-sim --bin explore -- --seed {seed} (with the same options)"
        );
    }
}
