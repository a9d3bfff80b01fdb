//! The replication mode that `pgherd init` gives a new cluster, and one that grows.

use crate::init_cluster::{configuration, init};
use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::ports::lasting_port;
use pgherd_testkit::postgres::TestDir;
use serde_json::{Value, json};

const MODE_KEYS: [&str; 3] = [
    "synchronous_mode",
    "synchronous_mode_strict",
    "failsafe_mode",
];

/// A cluster on loopback with the mode that `init` generates for these options.
fn prepare(nodes: usize, layout: &str) -> Cluster {
    let directory = TestDir::new();
    let file = directory.path().join("pgherd.yml");
    let port = lasting_port();
    init(&file, &format!("{layout} --name a --port {port}"), "").unwrap();
    let mut dcs = configuration(&file)["bootstrap"]["dcs"].take();
    let is_mode = |key: &str| MODE_KEYS.contains(&key) || key.starts_with("pgherd_");
    (dcs.as_object_mut().unwrap()).retain(|key, _| is_mode(key));
    // In failsafe mode, a restarted standby stays out of elections for `ttl`.
    let cluster = Cluster::prepare(nodes, options_with(20, 1, 5));
    bootstrap_with(&cluster, &dcs);
    cluster
}

fn mode(cluster: &Cluster) -> Value {
    let config = cluster.keys().get("config").expect("a config key").json();
    json!(MODE_KEYS.map(|it| &config[it]))
}

fn await_mode(cluster: &Cluster, expected: &Value) {
    eventually(PATIENCE, &format!("the mode is {expected}"), || {
        (mode(cluster) == *expected).then_some(())
    });
}

#[test]
fn two_databases_acknowledge_no_commit_that_only_the_primary_has() {
    let layout = "--members a=192.0.2.1,b=192.0.2.2 --witness w=192.0.2.3";
    let directory = TestDir::new();
    let options = format!("{layout} --name w");
    let refusal = init(&directory.path().join("pgherd.yml"), &options, "").err();
    assert!(refusal.is_some_and(|it| it.contains("--without-standby")));

    let mut cluster = prepare(2, &format!("{layout} --without-standby wait"));
    start_with_ledger(&mut cluster);
    await_sync_standbys(&cluster, &["pg2"]);
    let remove = ["member", "remove", "pg2", "--force", "--allow-degraded"];
    let refusal = cluster.try_run(0, &remove).unwrap_err();
    assert!(
        refusal.contains("synchronous_mode_strict=false"),
        "{refusal}"
    );

    let writer = cluster.write_on(1);
    cluster.await_acks(&writer, 5);
    cluster.nodes[1].terminate();
    await_waiting_commit(&cluster.nodes[0]);
    cluster.nodes[0].kill_node();
    let acks = writer.stop();
    cluster.nodes[1].start();
    await_query(&cluster.nodes[1], "SELECT NOT pg_is_in_recovery()");
    assert_nothing_lost(&cluster, 1, &acks);
}

#[test]
fn a_single_database_that_grows_to_three_becomes_strict_without_blocking_commits() {
    let mut cluster = prepare(3, "--members a=192.0.2.1");
    cluster.nodes[0].start();
    cluster.await_primary();
    cluster.nodes[0].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");

    let hold = hold_program(&cluster.nodes[1], "pg_basebackup");
    cluster.nodes[1].start();
    eventually(PATIENCE, "pg2 is cloning", || {
        (member_key(&cluster, 1)["state"] == "creating replica").then_some(())
    });
    insert_rows(&cluster.nodes[0], 1..=10);
    assert_eq!(mode(&cluster), json!([null, null, null]));
    std::fs::remove_file(hold).unwrap();
    await_mode(&cluster, &json!([true, true, true]));

    cluster.nodes[2].start();
    await_mode(&cluster, &json!(["quorum", true, true]));
    await_sync_standbys(&cluster, &["pg2", "pg3"]);
    insert_rows(&cluster.nodes[0], 11..=20);
}

#[test]
fn the_token_for_a_second_database_needs_a_choice_that_outlasts_the_growth() {
    let mut cluster = prepare(3, "--members a=192.0.2.1");
    cluster.nodes[0].start();
    cluster.await_primary();
    let entry = |node: usize| {
        let node = &cluster.nodes[node];
        format!("{}=127.0.0.1:{}", node.name, node.rest_link.port())
    };
    let token = |arguments: &[&str]| {
        let mut command = cluster.nodes[0].command();
        command.arg("join-token").args(arguments);
        let output = command
            .arg("-c")
            .arg(cluster.nodes[0].config())
            .output()
            .unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        output.status.success().then_some(()).ok_or(errors)
    };
    let refusal = token(&[&entry(1)]).unwrap_err();
    assert!(refusal.contains("--without-standby"), "{refusal}");
    token(&[&entry(1), "--without-standby", "continue"]).unwrap();
    token(&[&entry(2)]).unwrap();

    cluster.nodes[1..].iter_mut().for_each(|it| it.start());
    await_mode(&cluster, &json!(["quorum", false, true]));
}
