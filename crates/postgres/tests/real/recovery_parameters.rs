//! Outdated recovery parameters are detected, and one `Follow` corrects them.

use crate::servers::{PATIENCE, free, in_force, primary, running, standby, standby_with};
use pgherd_postgres::{apply_dynamic, follow, stop_fast};
use pgherd_postmaster::find_postmaster;
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{TestDir, TestPostgres, major_version, options, run_as};
use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Does a reload apply `restore_command` and the upstream?
fn reloads_all() -> bool {
    major_version() >= 14
}

async fn is_outdated(standby: &TestPostgres) -> bool {
    running(standby).await.recovery_parameters_outdated
}

async fn await_outdated(standby: &TestPostgres, what: &str) {
    eventually(PATIENCE, what, async || {
        is_outdated(standby).await.then_some(())
    })
    .await;
}

async fn setting(server: &TestPostgres, name: &str) -> String {
    server.sql(&format!("SHOW {name}")).await.unwrap().remove(0)
}

async fn alter_system(server: &TestPostgres, name: &str, value: &str) {
    let statement = format!("ALTER SYSTEM SET {name} = $v${value}$v$");
    server.sql(&statement).await.unwrap();
    if reloads_all() {
        server.server.reload();
    } else {
        restart_manually(server, "").await;
    }
    eventually(PATIENCE, "the value has taken effect", async || {
        (setting(server, name).await == value).then_some(())
    })
    .await;
}

/// Starts the server without pgherd, as an operator does before an adoption.
async fn restart_manually(standby: &TestPostgres, server_options: &str) {
    stop_fast(&standby.server, &free()).await.unwrap();
    let options = standby.server.options();
    let mut pg_ctl = Command::new(options.program("pg_ctl"));
    pg_ctl.args(["start", "-s", "-o", server_options, "-D"]);
    pg_ctl.arg(&options.data_dir).current_dir("/");
    pg_ctl.arg("-l").arg(options.data_dir.join("manual.log"));
    if let Some((uid, gid)) = run_as() {
        pg_ctl.uid(uid).gid(gid);
    }
    assert!(pg_ctl.status().unwrap().success());
}

fn pid(server: &TestPostgres) -> i32 {
    let data_dir = &server.server.options().data_dir;
    find_postmaster(data_dir).unwrap().pid
}

#[tokio::test]
async fn each_parameter_from_alter_system_is_corrected_by_one_follow() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut options = options("b1", dir.path());
    let configured = [
        ("restore_command", "false %f"),
        ("recovery_min_apply_delay", "1000"),
    ];
    options.recovery_conf = Some(configured.map(|(n, v)| (n.into(), v.into())).into());
    let b = standby_with(options, &a).await;
    assert!(!is_outdated(&b).await && !is_outdated(&a).await);
    let (started, conninfo) = (pid(&b), setting(&b, "primary_conninfo").await);

    let equivalent = format!("sslcompression = '0' {conninfo}").replace(" sslmode=prefer", "");
    alter_system(&b, "primary_conninfo", &equivalent).await;
    assert!(!is_outdated(&b).await);

    for (name, value) in [
        (
            "primary_conninfo",
            &*conninfo.replace("name=b1", "name=old"),
        ),
        ("primary_conninfo", &format!("{conninfo} user=postgres")),
        ("primary_conninfo", &format!("{conninfo} password=old")),
        ("primary_conninfo", &format!("{conninfo} sslmode=disable")),
        ("primary_slot_name", ""),
        ("restore_command", "false other"),
        ("recovery_min_apply_delay", "1h"),
        ("archive_cleanup_command", "true"),
    ] {
        let wanted = setting(&b, name).await;
        alter_system(&b, name, value).await;
        await_outdated(&b, value).await;
        b.server.leave_alone(true);
        assert!(!is_outdated(&b).await);
        b.server.leave_alone(false);
        follow(&b.server, Some(&a.upstream()), &free())
            .await
            .unwrap();
        assert!(!is_outdated(&b).await, "{name}");
        let wanted = if wanted == equivalent {
            &conninfo
        } else {
            &wanted
        };
        assert_eq!(&setting(&b, name).await, wanted);
    }
    assert_eq!(pid(&b) == started, reloads_all());
}

#[tokio::test]
async fn the_users_file_keeps_its_delay_but_not_its_slot() {
    if !reloads_all() {
        return;
    }
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    let base = b.server.options().data_dir.join("postgresql.base.conf");
    let lines =
        "primary_slot_name = 'old'\nrecovery_min_apply_delay = 2s\nrestore_command = 'false'\n";
    fs::write(&base, fs::read_to_string(&base).unwrap() + lines).unwrap();
    b.server.reload();
    await_outdated(&b, "restore_command is not wrapped").await;
    follow(&b.server, Some(&a.upstream()), &free())
        .await
        .unwrap();
    assert!(
        setting(&b, "restore_command")
            .await
            .contains("sh -c false;")
    );
    let without_slots = in_force(r#"{"postgresql": {"use_slots": false}}"#);
    apply_dynamic(&b.server, without_slots).await.unwrap();
    assert!(!is_outdated(&b).await);
    assert_eq!(setting(&b, "primary_slot_name").await, "");
    assert_eq!(setting(&b, "recovery_min_apply_delay").await, "2s");
}

#[tokio::test]
async fn a_parameter_that_a_reload_cannot_change_restarts_the_standby() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    let statement = "ALTER SYSTEM SET recovery_target_timeline = 'current'";
    b.sql(statement).await.unwrap();
    restart_manually(&b, "").await;
    assert!(is_outdated(&b).await);
    follow(&b.server, Some(&a.upstream()), &free())
        .await
        .unwrap();
    assert!(!is_outdated(&b).await);
    assert_eq!(setting(&b, "recovery_target_timeline").await, "latest");
}

#[tokio::test]
async fn a_parameter_on_the_command_line_causes_one_follow_only() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    restart_manually(&b, "-c recovery_min_apply_delay=5s").await;
    assert!(is_outdated(&b).await);
    follow(&b.server, Some(&a.upstream()), &free())
        .await
        .unwrap();
    assert!(!is_outdated(&b).await);
    assert_eq!(setting(&b, "recovery_min_apply_delay").await, "5s");
    alter_system(&b, "primary_slot_name", "other").await;
    await_outdated(&b, "a later change is detected").await;
}
