//! Conditions of the PostgreSQL server: slots, configuration files, and what a promotion needs.

use super::{await_cleared, await_condition, entries};
use crate::support::*;
use pgherd_testkit::node::Node;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;

/// Waits until the node reports a condition of its own whose entry contains all these fragments.
pub(super) fn await_text(node: &Node, id: &str, fragments: &[&str]) {
    let what = format!("{} reports {id} with {fragments:?}", node.name);
    eventually(PATIENCE, &what, || {
        let own = entries(node, id)?
            .into_iter()
            .filter(|it| it["member"] == node.name);
        own.map(|it| it.to_string())
            .find(|text| fragments.iter().all(|it| text.contains(it)))
    });
}

fn edit(node: &Node, old: &str, new: &str) {
    let text = fs::read_to_string(node.config()).expect("read the configuration");
    assert!(text.contains(old), "{old}");
    fs::write(node.config(), text.replacen(old, new, 1)).expect("write the configuration");
}

fn logical(database: &str, plugin: &str) -> Value {
    json!({"type": "logical", "database": database, "plugin": plugin})
}

fn parameters(values: Value) -> Value {
    json!({"postgresql": {"parameters": values}})
}

#[test]
fn a_slot_that_cannot_be_created_is_reported_with_its_cause() {
    let mut cluster = Cluster::prepare(1, options());
    let settings = "parameters: {wal_level: logical, output_plugin_libraries: 'pgoutput, absent'}";
    edit(&cluster.nodes[0], "use_slots: true", settings);
    cluster.nodes[0].start();
    cluster.await_complete();
    let node = &cluster.nodes[0];
    let slots = json!({
        "no_database": logical("shop", "pgoutput"),
        "no_plugin": logical("postgres", "absent"),
        "unlisted": logical("postgres", "test_decoding"),
    });
    configure(&cluster, json!({"slots": slots}));
    await_text(
        node,
        "slot_failing",
        &["no_database", "3D000", "create the database"],
    );
    await_text(
        node,
        "slot_failing",
        &["no_plugin", "58P01", "install the plugin"],
    );
    let has_list = node.try_sql("SHOW output_plugin_libraries").is_ok();
    let hint = ["unlisted", "add test_decoding to output_plugin_libraries"];
    if has_list {
        await_text(node, "slot_failing", &hint);
    }

    node.sql("CREATE DATABASE shop");
    let mut repair = parameters(json!({"output_plugin_libraries": null}));
    repair["slots"] = json!({"no_plugin": null});
    configure(&cluster, repair);
    await_cleared(node, "slot_failing");

    // A minor upgrade has the same effect on an existing slot.
    if has_list {
        configure(
            &cluster,
            parameters(json!({"output_plugin_libraries": "pgoutput"})),
        );
        await_text(node, "output_plugin_unavailable", &hint);
    }
}

#[test]
fn a_configuration_that_is_not_in_effect_is_reported_also_after_an_agent_restart() {
    let mut cluster = cluster(1);
    let node = &mut cluster.nodes[0];
    let base = node.data_dir().join("postgresql.base.conf");
    let valid = [node.config(), base.clone()].map(|path| (fs::read(&path).expect("read"), path));
    edit(node, "jit: off", "jit: perhaps\n    work_men: 1MB");
    edit(
        node,
        "  pg_hba:\n",
        "  pg_hba:\n    - host all all all magic\n",
    );
    node.signal_agent(Signal::HUP);
    await_text(
        node,
        "postgres_access_rules_rejected",
        &["authentication method"],
    );
    node.terminate();
    node.start();
    await_condition(node, "postgres_access_rules_rejected");
    await_text(node, "postgres_setting_rejected", &["jit"]);
    await_condition(node, "postgres_setting_ignored");
    cluster.await_primary();

    let node = &cluster.nodes[0];
    fs::write(&base, "work_mem = = 1\n").expect("write the user's file");
    node.signal_agent(Signal::HUP);
    await_text(node, "postgres_file_invalid", &["line 1", "base.conf"]);

    // The agent cannot replace a directory. After its removal, the change needs no further reload.
    let ident = node.data_dir().join("pg_ident.conf");
    fs::remove_file(&ident).expect("remove the file");
    fs::create_dir(&ident).expect("create a directory");
    for (text, path) in valid {
        fs::write(path, text).expect("restore the file");
    }
    node.add_settings("  pg_ident: [map a b]");
    node.signal_agent(Signal::HUP);
    await_text(node, "postgres_config_not_applied", &["pg_ident.conf"]);
    fs::remove_dir(&ident).expect("remove the directory");
    for id in [
        "postgres_config_not_applied",
        "postgres_file_invalid",
        "postgres_access_rules_rejected",
        "postgres_setting_rejected",
        "postgres_setting_ignored",
    ] {
        await_cleared(node, id);
    }
    assert_eq!(node.sql("SHOW jit"), ["off"]);
}

#[test]
fn problems_that_a_switchover_would_expose_are_reported_before_it() {
    let cluster = cluster(2);
    let leader = cluster.await_primary();
    let (primary, standby) = (&cluster.nodes[leader], &cluster.nodes[1 - leader]);
    let valid = [primary, standby].map(|node| (node, fs::read(node.config()).expect("read")));
    let server_errors = || {
        let mut lines = standby.lines_of("data.pgherd/postgres.log");
        lines.retain(|line| line.contains("FATAL") || line.contains("ERROR"));
        lines
    };
    let errors_before = server_errors();

    primary.sql("SET password_encryption = md5; CREATE ROLE rewinder LOGIN PASSWORD 'right'");
    edit(
        primary,
        "replicator, password: \"",
        "replicator, password: \"wrong",
    );
    for (node, password) in [(primary, "right"), (standby, "wrong")] {
        let rewind =
            format!("rewind: {{username: rewinder, password: {password}}}\n    superuser:");
        edit(node, "superuser:", &rewind);
    }
    let rules = "replication barman all md5\n    - host replication replicator 192.0.2.0/24";
    edit(standby, "replication replicator 127.0.0.1/32", rules);
    let script = standby.write_file("fence", "#!/bin/sh\n");
    standby.add_settings(&format!("  pre_promote: {}", script.display()));
    primary.signal_agent(Signal::HUP);
    standby.signal_agent(Signal::HUP);
    configure(
        &cluster,
        json!({
            "slots": {"cdc": logical("postgres", "absent")},
            "postgresql": {"create_replica_methods": ["no-cloner", "basebackup"]},
        }),
    );

    await_text(primary, "postgres_password_invalid", &["replicator"]);
    let expected = [
        ("postgres_password_invalid", "rewinder"),
        ("pre_promote_unusable", "fence"),
        ("requirement_missing", "no-cloner"),
        ("replication_not_allowed", "pg_hba.conf"),
        ("output_plugin_unavailable", "not installed"),
    ];
    for (id, fragment) in expected {
        await_text(standby, id, &[fragment]);
        await_condition(primary, id);
    }
    let passwords = entries(primary, "postgres_password_invalid").expect("a summary");
    assert_eq!(passwords.len(), 2, "{passwords:?}");
    assert_eq!(server_errors(), errors_before);

    let methods = json!({"create_replica_methods": null});
    configure(&cluster, json!({"slots": null, "postgresql": methods}));
    for (node, text) in valid {
        fs::write(node.config(), text).expect("restore the configuration");
        node.add_settings("  pre_promote: sh -c true");
        node.signal_agent(Signal::HUP);
    }
    for (id, _) in expected {
        await_cleared(primary, id);
    }
}

#[test]
fn a_slow_restart_of_the_primary_is_no_streaming_problem() {
    let cluster = cluster(2);
    let leader = cluster.await_primary();
    let (primary, standby) = (&cluster.nodes[leader], &cluster.nodes[1 - leader]);
    let attempts = || {
        let lines = standby.lines_of("data.pgherd/postgres.log");
        lines
            .iter()
            .filter(|it| it.contains("could not connect"))
            .count()
    };
    configure(&cluster, json!({"pause": true}));
    let (mark, before) = (standby.log_mark(), attempts());
    assert!(pg_ctl(primary, "stop"));
    // PostgreSQL reconnects every 5 s.
    eventually(
        PATIENCE,
        "the standby has failed to connect three times",
        || (attempts() >= before + 3).then_some(()),
    );
    assert_eq!(standby.events_since(mark, "replication.stream"), []);
}

#[test]
fn a_failing_archiver_paused_replay_and_an_invalid_key_are_reported_without_secrets() {
    let mut cluster = Cluster::prepare(2, options());
    for node in &mut cluster.nodes {
        edit(
            node,
            "use_slots: true",
            "parameters: {archive_mode: 'on', archive_command: 'false'}",
        );
        node.start();
    }
    let leader = cluster.await_complete();
    let (primary, standby) = (&cluster.nodes[leader], &cluster.nodes[1 - leader]);
    standby.sql("SELECT pg_wal_replay_pause()");
    edit(
        standby,
        "  pg_hba:\n",
        "  pg_hba:\n    - host all all all ldapbindpasswd=hidden\n",
    );
    standby.add_settings("  pre_promote: TOKEN=hidden true");
    standby.signal_agent(Signal::HUP);
    // The certificate does not exist, which prevents a start but not a reload.
    primary.sql("ALTER SYSTEM SET ssl = on");
    primary.signal_agent(Signal::HUP);
    await_text(primary, "member_warning", &["server.crt"]);
    for id in [
        "archive_command_failing",
        "replay_paused",
        "pre_promote_unusable",
        "postgres_access_rules_rejected",
    ] {
        let problem = await_condition(primary, id).to_string();
        assert!(!problem.contains("hidden"), "{problem}");
    }
    standby.sql("SELECT pg_wal_replay_resume()");
    await_cleared(primary, "replay_paused");
}

#[test]
fn doctor_checks_the_server_without_an_agent() {
    let mut cluster = cluster(1);
    cluster.run(0, &["pause", "--wait"]);
    let node = &mut cluster.nodes[0];
    node.terminate();
    node.sql("CREATE ROLE rewinder LOGIN PASSWORD 'right'; ALTER ROLE replicator PASSWORD 'new'");
    edit(
        node,
        "superuser:",
        "rewind: {username: rewinder, password: wrong}\n    superuser:",
    );
    let settings = fs::read_to_string(node.config()).expect("read");
    let (_, text) = crate::doctor::doctor(node, &settings, 0o600);
    assert!(text.contains("user replicator could not connect"), "{text}");
    assert!(text.contains("not the password of role rewinder"), "{text}");
    assert!(
        !text.contains("not the password of role replicator"),
        "{text}"
    );
}

#[test]
fn a_rejected_value_is_neither_served_nor_logged() {
    let cluster = cluster(1);
    let node = &cluster.nodes[cluster.await_primary()];
    let names = ["datestyle", "max_connections", "wal_keep_size", "work_mem"];
    let mut config = eventually(PATIENCE, "the config key exists", || {
        cluster.keys().get("config")
    })
    .json();
    for name in names {
        config["postgresql"]["parameters"][name] = "s3cret".into();
    }
    cluster
        .keys()
        .put("config", config.to_string().as_bytes(), 0);
    let text =
        |path| String::from_utf8_lossy(&node.get(path).expect("a response").body).into_owned();
    eventually(PATIENCE, "all parameters are reported", || {
        names
            .iter()
            .all(|it| text("/patroni").contains(it))
            .then_some(())
    });
    fs::write(
        node.data_dir().join("postgresql.auto.conf"),
        "temp_buffers = 's3cret'\n",
    )
    .expect("write the file");
    node.kill_postgres();
    eventually(PATIENCE, "the failed start is reported", || {
        node.log().concat().contains("temp_buffers").then_some(())
    });
    for shown in [
        text("/patroni"),
        text("/summary"),
        text("/cluster"),
        node.log().join("\n"),
    ] {
        assert!(!shown.contains("s3cret"), "{shown}");
    }
}
