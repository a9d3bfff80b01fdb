//! Rolling restarts, member changes, and the check of a major upgrade. `make test SUITE=upgrade`
//! runs real upgrades, which need a second version of PostgreSQL.

use crate::support::*;

#[test]
fn a_rolling_restart_replaces_every_postmaster_and_switches_over() {
    let mut cluster = Cluster::start(3, options_with(60, 2, 10));
    let primary = cluster.await_complete();
    cluster.run(
        primary,
        &["edit-config", "--force", "-s", "synchronous_mode=true"],
    );
    let postmasters = |cluster: &Cluster| {
        cluster
            .nodes
            .iter()
            .map(|node| node.postmaster())
            .collect::<Vec<_>>()
    };
    let (before, writer) = (postmasters(&cluster), cluster.write());
    let output = cluster.run(primary, &["restart", "test", "--rolling", "--force"]);
    assert!(output.contains("Success: rolling restart"), "{output}");
    let successor = cluster.await_complete();
    assert_ne!(successor, primary);
    assert!(
        postmasters(&cluster)
            .iter()
            .all(|pid| !before.contains(pid))
    );
    cluster.await_acks(&writer, 20);
    assert_nothing_lost(&cluster, successor, &writer.stop());
}

#[test]
fn a_removal_checks_the_name_and_continues_after_ctrl_c() {
    let mut cluster = Cluster::start(2, options_with(60, 2, 10));
    let primary = cluster.await_complete();
    let replica = &cluster.nodes[1 - primary];
    let remove = |name| ["member", "remove", name, "--force", "--allow-degraded"];
    let records = || cluster.keys().get("member_records").map(|it| it.json());
    let mistyped = replica.name.to_uppercase();
    let refusal = cluster.try_run(primary, &remove(&mistyped)).unwrap_err();
    assert!(
        refusal.contains(&format!("did you mean {}?", replica.name)),
        "{refusal}"
    );
    assert_eq!(records(), None);

    // The removal waits for the member to give up its roles.
    replica.freeze();
    let arguments = remove(&replica.name);
    let output =
        RunningCommand::start(&cluster.nodes[primary], &arguments, "releasing").interrupt();
    assert!(
        output.contains("continues") && output.contains("pgherd member undrain"),
        "{output}"
    );
    assert!(!output.contains("Aborted"), "{output}");
    replica.thaw();
    eventually(PATIENCE, "the member is removed", || {
        (records()?[&replica.name]["state"] == "removed").then_some(())
    });
}

#[test]
fn the_check_of_an_upgrade_lists_the_obstacles_and_changes_nothing() {
    let mut cluster = Cluster::start(1, options_with(60, 2, 10));
    let primary = cluster.await_complete();
    let node = &cluster.nodes[primary];
    node.sql("CREATE DATABASE closed ALLOW_CONNECTIONS false");
    let postmaster = node.postmaster();
    let output = cluster
        .try_run(primary, &["upgrade", "--to", "99", "--check"])
        .unwrap_err();
    for obstacle in ["PostgreSQL 99 is not installed", "alter or drop closed"] {
        assert!(output.contains(obstacle), "{output}");
    }
    assert_eq!(node.postmaster(), postmaster);
    let bundle = node.get("/upgrade/bundle").expect("a response");
    assert_eq!(bundle.status, 403);
}
