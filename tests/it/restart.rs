//! Restarts and reinitializations requested by an operator.

use crate::scenario::{mentions, switched_over_to};
use crate::support::*;
use pgherd_testkit::patroni_strings as patroni;
use pgherd_testkit::postgres::major_version;
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt;

fn call(cluster: &Cluster, node: usize, method: &str, path: &str, body: &Value) -> (u16, String) {
    send_when_free(&cluster.nodes[node], method, path, body)
}

#[test]
fn a_restart_keeps_the_leader_lock_and_the_timeline() {
    let mut cluster = Cluster::start(2, options_with(60, 20, 5));
    let primary = cluster.await_primary();
    let began_on = timeline(&cluster.nodes[primary]);
    let writer = cluster.write();
    for node in [primary, 1 - primary] {
        let (postmaster, key) = (cluster.nodes[node].postmaster(), leader_key(&cluster));
        assert_eq!(
            call(&cluster, node, "POST", "/restart", &Value::Null),
            (200, patroni::RESTARTED.to_owned())
        );
        assert_ne!(cluster.nodes[node].postmaster(), postmaster);
        assert_eq!(leader_key(&cluster).create_revision, key.create_revision);
    }
    cluster.await_acks(&writer, 20);
    assert_eq!(cluster.await_complete(), primary);
    assert_eq!(timeline(&cluster.nodes[primary]), began_on);
    assert_nothing_lost(&cluster, primary, &writer.stop());
}

#[test]
fn a_restart_waits_for_its_conditions_and_its_time() {
    let mut cluster = cluster(1);
    let primary = cluster.await_primary();
    let postmaster = cluster.nodes[primary].postmaster();
    for body in [
        json!({"role": "replica"}),
        json!({"restart_pending": true}),
        json!({"postgres_version": "9.5.2"}),
    ] {
        let response = call(&cluster, primary, "POST", "/restart", &body);
        assert_eq!(
            response,
            (503, patroni::RESTART_CONDITIONS_UNMET.to_owned()),
            "{body}"
        );
    }
    assert_eq!(cluster.nodes[primary].postmaster(), postmaster);

    let at = |seconds: i64| {
        (jiff::Timestamp::now() + jiff::SignedDuration::from_secs(seconds)).to_string()
    };
    let schedule = |seconds| json!({"schedule": at(seconds), "role": "primary"});
    let post = |body: &Value| call(&cluster, primary, "POST", "/restart", body);

    assert_eq!(
        post(&schedule(3600)),
        (202, patroni::RESTART_SCHEDULED.to_owned())
    );
    assert_eq!(
        post(&schedule(3600)),
        (409, patroni::RESTART_ALREADY_SCHEDULED.to_owned())
    );
    let member = format!("members/{}", cluster.nodes[primary].name);
    let shown = || {
        cluster.keys().get(&member).expect("a member key").json()["scheduled_restart"]["role"]
            .clone()
    };
    // Commands read the member key, so the response is sent only after the key is updated.
    assert_eq!(shown(), "primary");
    let delete = || call(&cluster, primary, "DELETE", "/restart", &Value::Null);

    assert_eq!(delete(), (200, patroni::RESTART_DELETED.to_owned()));
    assert_eq!(shown(), Value::Null);
    assert_eq!(delete(), (404, patroni::NO_RESTART_SCHEDULED.to_owned()));
    assert_eq!(cluster.nodes[primary].postmaster(), postmaster);

    assert_eq!(post(&schedule(5)).0, 202);
    eventually(PATIENCE, "another server runs", || {
        let now = cluster.nodes[primary].postmaster();
        (now.is_some() && now != postmaster).then_some(())
    });
    assert_eq!(cluster.await_complete(), primary);
}

/// What a command prints, and whether it succeeded.
fn command(cluster: &Cluster, node: usize, arguments: &[&str]) -> (String, bool) {
    let node = &cluster.nodes[node];
    let output = node
        .command()
        .args(arguments)
        .arg("-c")
        .arg(node.config())
        .output()
        .expect("run pgherd");
    (
        String::from_utf8_lossy(&output.stdout).into_owned(),
        output.status.success(),
    )
}

/// The commands run back to back, and `loop_wait` is too long to explain any reaction.
#[test]
fn a_rolling_restart_stops_no_server_that_could_not_start_and_a_switchover_may_follow() {
    let mut cluster = Cluster::start(2, options_with(60, 20, 5));
    let primary = cluster.await_primary();
    let replica = 1 - primary;
    await_idle(&cluster.nodes[replica]);
    let names: Vec<_> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    let servers = || {
        cluster
            .nodes
            .iter()
            .map(|node| node.postmaster())
            .collect::<Vec<_>>()
    };
    eventually(PATIENCE, "the leader wrote the config key", || {
        cluster.keys().get("config").map(drop)
    });
    let before = servers();
    let set = |parameters: [&str; 2]| {
        cluster.run(
            replica,
            &[
                "edit-config",
                "-p",
                parameters[0],
                "-p",
                parameters[1],
                "--force",
            ],
        );
        command(
            &cluster,
            replica,
            &["restart", "test", "--pending", "--force"],
        )
    };
    let (out, done) = set([
        "max_connections=120",
        "shared_preload_libraries=no_such_library",
    ]);
    // The last line names the member that failed and the member that was skipped.
    let summary = out.lines().last().unwrap_or_default();
    let names_both = names.iter().all(|name| mentions(summary, name));
    assert!(
        !done && out.contains("no_such_library") && names_both,
        "{out}"
    );
    assert_eq!(servers(), before, "no server was stopped");

    let (out, done) = set([
        "max_connections=120",
        "shared_preload_libraries=auto_explain",
    ]);
    assert!(
        done && out.matches(patroni::MEMBER_RESTARTED).count() == 2,
        "{out}"
    );
    let out = switch_over_by_command(&cluster, replica, &["--candidate", &names[replica]]);
    assert!(out.contains(&switched_over_to(&names[replica]).1), "{out}");
    assert_eq!(cluster.await_complete(), replica);
    assert_eq!(cluster.nodes[replica].sql("SHOW max_connections"), ["120"]);
}

#[test]
fn reinitialize_replaces_the_data_directory_of_a_replica_but_not_of_the_leader() {
    let mut cluster = Cluster::start(2, options());
    let (primary, replica) = (cluster.await_primary(), 1 - cluster.await_primary());
    let directory = |cluster: &Cluster| {
        std::fs::metadata(cluster.nodes[replica].data_dir())
            .expect("data")
            .ino()
    };
    let before = directory(&cluster);
    let leader_data = std::fs::metadata(cluster.nodes[primary].data_dir())
        .expect("data")
        .ino();
    let writer = cluster.write();
    assert_eq!(
        call(&cluster, primary, "POST", "/reinitialize", &Value::Null),
        (503, patroni::LEADER_CANNOT_REINITIALIZE.to_owned())
    );
    assert_eq!(
        call(&cluster, replica, "POST", "/reinitialize", &Value::Null),
        (200, patroni::REINITIALIZE_STARTED.to_owned())
    );
    eventually(PATIENCE, "the data directory is replaced", || {
        let now = std::fs::metadata(cluster.nodes[replica].data_dir())
            .ok()?
            .ino();
        (now != before).then_some(())
    });
    assert_eq!(cluster.await_complete(), primary);
    assert_undisturbed(&writer.stop());
    assert_eq!(
        std::fs::metadata(cluster.nodes[primary].data_dir())
            .expect("data")
            .ino(),
        leader_data
    );
    cluster.await_caught_up(primary, replica);
    assert_eq!(cluster.nodes[replica].rows(), cluster.nodes[primary].rows());
}

#[test]
fn requests_survive_an_agent_restart_unless_they_are_aborted_or_stale() {
    let mut cluster = Cluster::prepare(2, options());
    let hold = hold_program(&cluster.nodes[1], "pg_basebackup");
    std::fs::remove_file(&hold).unwrap();
    cluster.nodes[0].start();
    cluster.await_primary();
    cluster.nodes[1].start();
    cluster.await_complete();
    let data_dir = cluster.nodes[1].data_dir();
    let directory = || std::fs::metadata(&data_dir).expect("data").ino();
    let begin = |cluster: &Cluster| {
        cluster.nodes[1].write_file("hold", "");
        let arguments = ["reinit", "test", "pg2", "--force", "--wait"];
        let command = RunningCommand::start(&cluster.nodes[0], &arguments, "Waiting for");
        eventually(PATIENCE, "the clone runs", || {
            (cluster.nodes[1].status()["state"] == "creating replica").then_some(())
        });
        command
    };

    let (before, command) = (directory(), begin(&cluster));
    cluster.nodes[1].kill_agent();
    std::fs::remove_file(&hold).unwrap();
    cluster.nodes[1].start();
    let output = command.finish().unwrap();
    assert_ne!(directory(), before, "{output}");
    cluster.await_complete();

    let (before, output) = (directory(), begin(&cluster).interrupt());
    assert!(
        output.contains("pgherd reinit test pg2 --abort"),
        "{output}"
    );
    cluster.run(0, &["reinit", "test", "pg2", "--abort"]);
    std::fs::remove_file(&hold).unwrap();
    cluster.await_complete();
    let later = ["--scheduled", "2093-01-01T12:00+01:00"];
    cluster.run(
        0,
        &["restart", "test", "pg2", "--force", later[0], later[1]],
    );
    eventually(PATIENCE, "the scheduled restart is recorded", || {
        let record = data_dir
            .with_extension("pgherd")
            .join("scheduled_restart.json");
        record.exists().then_some(())
    });
    cluster.nodes[1].kill_agent();
    cluster.nodes[1].start();
    let status = eventually(PATIENCE, "the restart is scheduled again", || {
        Some(cluster.nodes[1].status()).filter(|it| it["scheduled_restart"].is_object())
    });
    assert_eq!(status["pgherd"]["reinitialization"]["result"], "canceled");
    cluster.await_complete();

    let command = begin(&cluster);
    cluster.nodes[1].kill_agent();
    cluster.nodes[0].kill_node();
    std::fs::remove_file(&hold).unwrap();
    cluster.nodes[1].start();
    let output = command.finish().unwrap_err();
    assert!(output.contains("was canceled"), "{output}");
    assert_eq!((cluster.await_primary(), directory()), (1, before));
}

#[test]
fn a_restart_is_refused_if_the_data_exceeds_a_new_limit() {
    let mut cluster = cluster(1);
    let parameters = |values: Value| json!({"postgresql": {"parameters": values}});
    let restart = |cluster: &Cluster| call(cluster, 0, "POST", "/restart", &Value::Null);
    let origin_limit = match major_version() {
        ..18 => "max_replication_slots",
        _ => "max_active_replication_origins",
    };
    let working = json!({"max_prepared_transactions": 2, origin_limit: 6});
    configure(&cluster, parameters(working.clone()));
    assert_eq!(restart(&cluster).0, 200);
    let node = &cluster.nodes[0];
    node.sql("SELECT pg_replication_origin_create('o' || n) FROM generate_series(1, 5) n");
    node.sql("SELECT pg_replication_origin_advance(roname, '0/1') FROM pg_replication_origin");
    node.sql("BEGIN; CREATE TABLE t (); PREPARE TRANSACTION 'x'");
    let postmaster = node.postmaster();
    for (name, value) in [
        (origin_limit, json!(4)),
        ("max_prepared_transactions", json!(0)),
    ] {
        let mut values = working.clone();
        values[name] = value;
        configure(&cluster, parameters(values));
        let (code, text) = restart(&cluster);
        assert!(code != 200 && text.contains(name), "{code}: {text}");
        assert_eq!(node.postmaster(), postmaster, "{name}");
    }
    let rolling = ["restart", "test", "--rolling", "--force"];
    let refusal = cluster.try_run(0, &rolling).expect_err("a refusal");
    assert!(refusal.contains("prepared transactions"), "{refusal}");
    assert_eq!(node.postmaster(), postmaster);

    // After a crash, the server starts with the previous value.
    node.kill_postmaster();
    eventually(PATIENCE, "PostgreSQL is running again", || {
        node.try_sql("COMMIT PREPARED 'x'").ok()
    });
    cluster.await_complete();
    assert_eq!(restart(&cluster).0, 200);
    let limit = cluster.nodes[0].sql("SHOW max_prepared_transactions");
    assert_eq!(limit, ["0"]);
}
