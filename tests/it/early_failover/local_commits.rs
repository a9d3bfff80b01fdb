//! Commits that do not wait for a standby are reported, and no voluntary failover discards them.

use super::resignation::{BlockedRecovery, await_synchronous_walsender, kill_backend};
use super::*;
use crate::doctor::await_problems;
use crate::status::await_status;

fn synchronous_pair() -> (Cluster, usize) {
    let mut cluster = cluster(2);
    enable_rewind(&cluster);
    configure(&cluster, json!({"synchronous_mode": true}));
    let primary = cluster.await_complete();
    await_voters(&cluster, 1);
    (cluster, primary)
}

/// The statements run just before the crash, so the leader has not observed their effect.
fn recovery_is_kept((mut cluster, primary): (Cluster, usize), statements: &[&str]) {
    let node = &cluster.nodes[primary];
    await_synchronous_walsender(node);
    configure(&cluster, json!({"loop_wait": 5}));
    let blocked = BlockedRecovery::of(node);
    statements.iter().for_each(|text| drop(node.sql(text)));
    kill_backend(node);
    // The reason counts down from `primary_start_timeout`. A failover would begin at 295 s.
    eventually(PATIENCE, "the recovery has lasted 8 s", || {
        assert_eq!(leader_key(&cluster).text(), node.name, "no failover");
        let reason = &node.status()["pgherd"]["reason"];
        let words = reason["text"].as_str()?.split(' ');
        let left_s = words.filter_map(|word| word.parse::<u32>().ok()).next()?;
        (reason["id"] == "StartingUntil" && left_s <= 292).then_some(())
    });
    drop(blocked);
    assert_eq!(cluster.await_complete(), primary);
}

#[test]
fn the_recovery_continues_if_a_role_was_just_set_to_local_commits() {
    let role = "CREATE ROLE app LOGIN; ALTER ROLE app SET synchronous_commit = local";
    recovery_is_kept(cluster_with(&json!(true), 1), &[role]);
}

#[test]
fn the_recovery_continues_if_alter_system_has_just_set_local_commits() {
    let statements = [
        "ALTER SYSTEM SET synchronous_commit = off",
        "SELECT pg_reload_conf()",
    ];
    recovery_is_kept(synchronous_pair(), &statements);
}

#[test]
fn every_setting_that_bypasses_the_standbys_is_reported() {
    let (cluster, primary) = synchronous_pair();
    let (node, standby) = (&cluster.nodes[primary], 1 - primary);
    let is_safe = || await_status(&cluster, standby, (0, "OK"), "Data loss possible: no");
    let reports = |text: &str| await_status(&cluster, standby, (1, "WARNING"), text);
    is_safe();

    configure(&cluster, json!({"synchronous_subscriptions": false}));
    // The apply worker finds no publisher, which does not matter here.
    node.sql(
        r#"CREATE SUBSCRIPTION "a""B" CONNECTION 'host=/nonexistent' PUBLICATION p
           WITH (connect = false)"#,
    );
    node.sql(r#"ALTER SUBSCRIPTION "a""B" ENABLE"#);
    let command = r#"ALTER SUBSCRIPTION "a""B" SET (synchronous_commit = on)"#;
    reports(&format!(r#"in database "postgres", run {command}"#));
    let problems = await_problems(&cluster.nodes[standby], &["data_loss"]);
    assert!(problems.contains("ALTER SUBSCRIPTION"), "{problems}");
    node.sql(command);
    is_safe();
    let warnings = node.log().into_iter().filter(|it| it.contains("WARNING"));
    assert_eq!(warnings.filter(|it| it.contains(command)).count(), 1);

    node.sql("CREATE ROLE app LOGIN");
    for (target, subject) in [
        ("ROLE app", r#"role "app""#),
        (
            "DATABASE template1",
            r#"every role in database "template1""#,
        ),
        (
            "ROLE app IN DATABASE template1",
            r#"role "app" in database "template1""#,
        ),
    ] {
        node.sql(&format!("ALTER {target} SET synchronous_commit = 'OFF'"));
        reports(&format!("Data loss possible: yes, {subject} has"));
        node.sql(&format!("ALTER {target} SET synchronous_commit = on"));
    }
    is_safe();

    // The default of the agent's own role must not hide the level of the server.
    node.sql("ALTER ROLE postgres SET synchronous_commit = on");
    node.sql(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
         WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
    );
    node.sql("ALTER SYSTEM SET synchronous_commit = local");
    node.sql("SELECT pg_reload_conf()");
    reports("Data loss possible: yes, synchronous_commit is local");
}
