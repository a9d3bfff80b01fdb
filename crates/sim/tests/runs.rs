//! Random runs, regression seeds, scenarios and injected bugs.

#[path = "runs/clones.rs"]
mod clones;
#[path = "runs/injected_bugs.rs"]
mod injected_bugs;
#[path = "runs/readers.rs"]
mod readers;

use pgherd_sim::checkers::exemptions::Baseline;
use pgherd_sim::explore::{explore, run};
use pgherd_sim::faults::Fault;
use pgherd_sim::mutants::InjectedBug;
use pgherd_sim::operations::workload;
use pgherd_sim::scenario::Setup;
use pgherd_sim::store::Store;
use pgherd_sim::{new_connections, scenario_file};
use std::path::{Path, PathBuf};

fn scenarios() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

/// The first seeds of the ranges that the nightly suite explores.
mod explore_sample {
    use super::*;

    #[test]
    fn three_hundred_seeds_violate_no_invariant() {
        let summary = explore(1..301, 3, Setup::draw);
        assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
        assert!(
            summary.counts["happened:promotion"] > 75,
            "too few promotions: {:#?}",
            summary.counts
        );
    }

    #[test]
    fn a_workload_violates_no_invariant() {
        let summary = explore(1..201, 3, |seed| Setup::draw(seed).with_workload());
        assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
        let expected = [
            "happened:blocking sessions terminated",
            "happened:start hung",
            "happened:warm standby admitted sessions",
            "happened:warm standby promoted",
            "happened:warm standby restarted to detach",
        ];
        assert_eq!(summary.missing(expected.map(str::to_owned)), [""; 0]);
    }

    #[test]
    fn a_hundred_seeds_on_each_other_store_violate_no_invariant() {
        for (store, expiry) in [
            (Store::Consul, "happened:record expired"),
            (Store::Kubernetes, "happened:record expired"),
            (Store::ZooKeeper, "happened:lease expired"),
        ] {
            let summary = explore(1..101, 3, |seed| Setup::draw(seed).on(store));
            assert!(
                summary.failures.is_empty(),
                "{store:?}: {:#?}",
                summary.failures
            );
            assert!(
                summary.counts[expiry] > 25,
                "{store:?}: {:#?}",
                summary.counts
            );
        }
    }

    #[test]
    fn the_deletion_of_pods_violates_no_invariant() {
        let summary = explore(1..101, 3, |seed| Setup {
            deletes_pods: true,
            ..Setup::draw(seed)
        });
        assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
        assert_eq!(
            summary.missing(["reason:PodTerminating".to_owned()]),
            [""; 0]
        );
    }

    #[test]
    fn member_changes_survive_a_fault_at_every_step() {
        let summary = explore(1..201, 3, Setup::with_member_change);
        assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
        let hit = ["running", "done"].map(|it| format!("fault at:Member({it:?})"));
        assert_eq!(summary.missing(hit), [""; 0]);
    }

    #[test]
    fn a_rolling_restart_repairs_standbys_that_cannot_start_a_wal_receiver() {
        let summary = explore(1..61, 3, Setup::with_replaced_packages);
        assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    }

    #[test]
    fn cluster_operations_survive_a_fault_at_every_step() {
        let summary = explore(1..401, 3, Setup::with_operation);
        assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
        assert_eq!(summary.missing(workload::must_happen()), [""; 0]);
    }
}

#[test]
fn a_single_fault_costs_no_more_than_it_must() {
    let summary = explore(1..301, 3, Setup::disturbed);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = [
        "happened:PostgreSQL resumed",
        "happened:resignation, dcs_unreachable",
        "happened:early failover",
    ];
    assert_eq!(summary.missing(expected.map(str::to_owned)), [""; 0]);
}

#[test]
fn commits_wait_for_a_slow_standby_unless_it_is_hopelessly_far_behind() {
    let summary = explore(1..101, 3, Setup::with_slow_links);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
}

#[test]
fn no_standby_is_listed_before_the_checkpointer_has_reloaded_and_a_waiver_covers_one_outage() {
    let summary = explore(1..101, 3, Setup::with_long_checkpoint);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = [
        "happened:flag unproven in a checkpoint",
        "happened:commit with strict mode waived",
    ];
    assert_eq!(summary.missing(expected.map(str::to_owned)), [""; 0]);
}

#[test]
fn no_checkpoint_prolongs_a_switchover_a_failover_or_the_stop_of_a_standby() {
    let summary = explore(1..101, 3, Setup::with_busy_checkpointers);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = ["reason:AwaitingRestartpoint".to_owned()];
    assert_eq!(summary.missing(expected), [""; 0]);
}

#[test]
fn commits_resume_within_ttl_if_the_primarys_link_delivers_no_wal() {
    let summary = explore(1..21, 3, Setup::with_black_hole);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = ["reason:SteppingDownFailedLink".to_owned()];
    assert_eq!(summary.missing(expected), [""; 0]);
}

#[test]
fn a_standby_that_is_ahead_of_the_new_primary_acknowledges_nothing() {
    let summary = explore(1..61, 3, Setup::with_standby_ahead);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = ["happened:diverged standby connected".to_owned()];
    assert_eq!(summary.missing(expected), [""; 0]);
}

#[test]
fn predicted_and_recommended_failovers_happen_under_a_workload() {
    let summary = explore(1..301, 3, Setup::with_outage);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = [
        "happened:failover predicted",
        "happened:early failover predicted",
        "happened:primary stated to be down",
        "happened:synchronous commits lost by an operator",
        "happened:blocking sessions terminated",
        "happened:warm standby promoted",
        "happened:promotion hung",
    ];
    assert_eq!(summary.missing(expected.map(str::to_owned)), [""; 0]);
}

#[test]
fn a_slow_primary_is_not_killed_and_its_checkpoint_is_no_downtime() {
    let summary = explore(1..61, 3, Setup::with_slow_primary);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = ["reason:Checkpointing", "reason:UnresponsiveMakesRoom"];
    assert_eq!(summary.missing(expected.map(str::to_owned)), [""; 0]);
}

#[test]
fn leaders_resign_for_every_cause_without_a_violation() {
    let summary = explore(1..401, 3, Setup::resigning);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let causes = ["slow_recovery", "hung_disk", "dcs_unreachable"];
    let resignations = causes.map(|cause| format!("happened:resignation, {cause}"));
    assert_eq!(summary.missing(resignations.into_iter()), [""; 0]);
}

#[test]
fn a_restore_survives_a_fault_in_every_phase() {
    let summary = explore(1..501, 3, Setup::with_restore);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    assert_eq!(
        summary.missing(pgherd_sim::operations::restore::must_happen()),
        [""; 0]
    );
}

#[test]
fn failing_new_connections_cause_no_failover() {
    let summary = explore(1..41, 3, Setup::with_failing_connections);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let faults = new_connections::ALL.map(|fault| format!("fault:{}", fault.name()));
    assert_eq!(summary.missing(faults.into_iter()), [""; 0]);
    assert_eq!(summary.counts.get("happened:promotion"), None);
}

#[test]
fn a_broken_link_between_two_members_causes_no_failover() {
    let summary = explore(1..101, 3, Setup::with_broken_link);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    assert!(summary.counts["happened:heartbeat"] > 100);
}

#[test]
fn voters_without_a_majority_take_over_without_a_violation() {
    for setup in [Setup::failing_pair, Setup::degraded] {
        let summary = explore(1..101, 3, setup);
        assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
        // No fault outlasts the lease.
        assert!(
            summary.counts["happened:promotion"] > 100,
            "{:#?}",
            summary.counts
        );
    }
}

#[test]
fn at_most_one_of_two_sites_accepts_writes() {
    let summary = explore(1..201, 3, Setup::with_two_sites);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let faults = pgherd_sim::remote_site::FAULTS.map(|it| format!("fault:{}", it.name()));
    let expected = [
        "happened:site superseded",
        "happened:promotion of the site refused",
        "reason:BlockedByRemoteSite",
    ];
    let missing = summary.missing(expected.into_iter().map(str::to_owned).chain(faults));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn the_loss_or_isolation_of_a_site_violates_no_invariant() {
    let summary = explore(1..301, 3, Setup::with_sites);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = [
        "fault:SiteLost",
        "fault:SiteIsolated",
        "happened:commit in two sites",
        "reason:ReturningToSite",
    ];
    let missing = summary.missing(expected.into_iter().map(str::to_owned));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn a_rollback_of_any_store_loses_no_commit() {
    let summary = explore(1..301, 3, Setup::rolling_back);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = [
        "happened:former leader's lock restored",
        "reason:DcsRolledBack",
        "reason:ReleasingOutdatedLock",
    ];
    let missing = summary.missing(expected.into_iter().map(str::to_owned));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn members_that_move_to_another_dcs_one_at_a_time_never_have_two_primaries() {
    let summary = explore(1..151, 3, Setup::changing_dcs);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = [
        "happened:all members moved to another DCS",
        "reason:PrimaryMayBeRunning",
    ];
    let missing = summary.missing(expected.into_iter().map(str::to_owned));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn the_first_election_after_a_recovery_of_the_store_loses_no_commit() {
    let summary = explore(1..301, 3, Setup::recovering_store);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = [
        "happened:store recovered",
        "happened:loss accepted",
        "reason:DcsRolledBack",
    ];
    assert_eq!(
        summary.missing(expected.into_iter().map(str::to_owned)),
        [""; 0]
    );
}

#[test]
fn a_restored_standby_is_not_promoted_below_its_published_position() {
    let summary = explore(1..101, 3, Setup::restoring_standby);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = ["reason:WalLost", "reason:QuorumNotReached"].map(str::to_owned);
    assert_eq!(summary.missing(expected.into_iter()), [""; 0]);
}

#[test]
fn timelines_without_acknowledged_commits_are_rewound() {
    let summary = explore(1..151, 3, Setup::short_terms);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = ["happened:abandoned timeline discarded".to_owned()];
    assert_eq!(summary.missing(expected.into_iter()), [""; 0]);
}

#[test]
fn ranking_unfit_hosts_last_violates_no_invariant() {
    let summary = explore(1..151, 3, Setup::with_unfit_hosts);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = ["reason:CatchingUp", "reason:AwaitingHostCheck"].map(str::to_owned);
    assert_eq!(summary.missing(expected.into_iter()), [""; 0]);
}

#[test]
fn the_slot_of_a_consumer_fails_over_without_a_violation() {
    let summary = explore(1..151, 3, Setup::with_consumer_slot);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = [
        "happened:logical slot copied",
        "reason:AwaitingSlotCopyTurn",
    ]
    .map(str::to_owned);
    assert_eq!(summary.missing(expected.into_iter()), [""; 0]);
}

#[test]
fn slots_reach_cascading_standbys_on_postgresql_17() {
    let setup = |seed| Setup {
        native: true,
        ..Setup::draw(seed).with_slot()
    };
    let summary = explore(1..151, 3, setup);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    let expected = [
        "happened:logical slot copied",
        "happened:slot synchronized by PostgreSQL",
    ]
    .map(str::to_owned);
    assert_eq!(summary.missing(expected.into_iter()), [""; 0]);
}

#[test]
fn regression_seeds_pass() {
    let text = std::fs::read_to_string(scenarios().join("seeds.txt")).unwrap();
    let mut count = 0;
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let seed = words[0].parse().unwrap();
        let setup = match words[1] {
            "like" => words[2].parse::<InjectedBug>().unwrap().healthy(seed),
            "sync" => Setup::without_slots(seed),
            "slots" => Setup::without_refusals(seed),
            "mistaken" => Setup::with_common_configuration(seed),
            "full" => Setup::draw(seed),
            "workload" => Setup::draw(seed).with_workload(),
            "outages" => Setup::with_outage(seed),
            "slow" => Setup::with_slow_primary(seed),
            "disturbances" => Setup::disturbed(seed),
            "operations" => Setup::with_operation(seed),
            "consul" => Setup::draw(seed).on(Store::Consul),
            "kubernetes" => Setup::draw(seed).on(Store::Kubernetes),
            "zookeeper" => Setup::draw(seed).on(Store::ZooKeeper),
            _ => Setup::asynchronous(seed),
        };
        assert_eq!(run(setup, false).failure, None, "{line}");
        count += 1;
    }
    assert!(count > 0);
}

#[test]
fn an_exemption_that_applies_too_often_is_reported() {
    let usual = explore(1..21, 1, Setup::draw);
    assert_eq!(usual.overused_exemptions(Baseline::Etcd), [""; 0]);

    let unusual = explore(1..21, 1, |seed| {
        Setup::focused(seed, &[Fault::Reinitialize])
    });
    assert_eq!(unusual.failures, []);
    let overused = unusual.overused_exemptions(Baseline::Etcd);
    assert!(
        overused
            .iter()
            .any(|it| it.starts_with("ManualReinitialization")),
        "{:?}",
        unusual.exemptions
    );
}

#[test]
fn runs_are_deterministic() {
    for seed in [1, 17, 400] {
        let once = || {
            let world = run(Setup::draw(seed), false);
            (
                world.events,
                world.turns,
                world.digest,
                world.ledger.commits,
                world.trace.counts,
            )
        };
        assert_eq!(once(), once());
    }
}

/// `UPDATE_EXPECT=1` regenerates the transcripts.
#[test]
fn scenarios_match_their_transcripts() {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(scenarios())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|e| e == "txt") && !path.ends_with("seeds.txt"))
        .collect();
    paths.sort();
    assert!(paths.len() >= 5);
    for path in paths {
        let expected = std::fs::read_to_string(&path).unwrap();
        let played =
            scenario_file::play(&expected).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        assert!(
            played.ends_with("no violations\n"),
            "{}:\n{played}",
            path.display()
        );
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            std::fs::write(&path, played).unwrap();
        } else {
            assert_eq!(
                played,
                expected,
                "transcript of {} has changed",
                path.display()
            );
        }
    }
}
