//! Configuration changes on real servers: what a reload applies, what needs a restart, and what is
//! rolled back.

use crate::servers::{self, PATIENCE, free, in_force, primary, primary_with, running};
use pgherd_dynamic_config::{Overlay, RoleClass, read as read_config};
use pgherd_postgres::{
    apply_dynamic, cached_dynamic, clone_from, promote, reload_config, start_primary,
    start_replica, stop_fast,
};
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{TestDir, TestPostgres, major_version, options};
use pgherd_types::{Lsn, Timeline};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A streaming standby.
async fn standby(dir: &TestDir, name: &str, of: &TestPostgres) -> TestPostgres {
    let it = servers::standby(dir, name, of).await;
    eventually(PATIENCE, "the standby streams", async || {
        running(&it).await.streaming.then_some(())
    })
    .await;
    it
}

async fn restart_primary(it: &TestPostgres) {
    stop_fast(&it.server, &free()).await.unwrap();
    start_primary(&it.server, &free()).unwrap();
}

async fn restart_standby(it: &TestPostgres, of: &TestPostgres) {
    stop_fast(&it.server, &free()).await.unwrap();
    start_replica(&it.server, Some(&of.upstream()), &free()).unwrap();
}

async fn setting(it: &TestPostgres, name: &str) -> String {
    it.sql(&format!("SELECT current_setting('{name}')"))
        .await
        .unwrap()
        .remove(0)
}

async fn apply(it: &TestPostgres, parameters: &str) -> bool {
    let dynamic = format!(r#"{{"postgresql":{{"parameters":{{{parameters}}}}}}}"#);
    apply_dynamic(&it.server, in_force(&dynamic)).await.unwrap()
}

/// The pending restart parameters of the last observation, as `name: old->new`.
async fn waiting(it: &TestPostgres) -> Vec<String> {
    let seen = running(it).await;
    assert_eq!(
        seen.pending_restart,
        !seen.pending_restart_reason.is_empty()
    );
    seen.pending_restart_reason
        .iter()
        .map(|(name, old, new)| format!("{name}: {old}->{new}"))
        .collect()
}

/// Waits until an observation shows exactly these parameters as pending a restart. A reload does
/// not wait long for a slow server.
async fn waits(it: &TestPostgres, wanted: &[&str]) {
    let what = format!("{wanted:?} are pending a restart");
    eventually(PATIENCE, &what, async || {
        (waiting(it).await == wanted).then_some(())
    })
    .await;
}

/// Waits until a new connection shows this value, for the same reason.
async fn shows(it: &TestPostgres, name: &str, value: &str) {
    let what = format!("{name} is {value}");
    eventually(PATIENCE, &what, async || {
        (setting(it, name).await == value).then_some(())
    })
    .await;
}

fn file(it: &TestPostgres, name: &str) -> PathBuf {
    it.server.options().data_dir.join(name)
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

#[tokio::test]
async fn reloadable_parameters_apply_at_once_and_the_rest_are_reported_as_pending() {
    let dir = TestDir::new();
    let mut of = options("a1", dir.path());
    of.parameters.remove("shared_buffers");
    let it = TestPostgres::bootstrapped(of).await.unwrap();
    apply(&it, r#""shared_buffers":"128MB","archive_mode":true"#).await;
    start_primary(&it.server, &free()).unwrap();
    assert_eq!(waiting(&it).await, [""; 0]);

    let changed = r#""shared_buffers":"64MB","max_connections":80,"work_mem":"7MB","archive_mode":"on","my.name":"x","#;
    assert!(
        apply(
            &it,
            &format!(r#"{changed}"log_min_duration_statement":250"#)
        )
        .await
    );
    for (name, value) in [
        ("work_mem", "7MB"),
        ("my.name", "x"),
        ("log_min_duration_statement", "250ms"),
    ] {
        shows(&it, name, value).await;
    }
    waits(
        &it,
        &["max_connections: 100->80", "shared_buffers: 128MB->64MB"],
    )
    .await;
    // Applying the same configuration again changes nothing.
    assert!(
        !apply(
            &it,
            &format!(r#"{changed}"log_min_duration_statement":250"#)
        )
        .await
    );

    // A removed parameter reverts to its default.
    assert!(apply(&it, r#""shared_buffers":"16384","max_connections":80"#).await);
    shows(&it, "work_mem", "4MB").await;
    shows(&it, "log_min_duration_statement", "-1").await;
    waits(&it, &["archive_mode: on->off", "max_connections: 100->80"]).await;

    restart_primary(&it).await;
    assert_eq!(waiting(&it).await, [""; 0]);
    assert_eq!(
        (
            setting(&it, "max_connections").await,
            setting(&it, "archive_mode").await
        ),
        ("80".into(), "off".into())
    );
    let cached = cached_dynamic(&it.server.options().data_dir);
    assert_eq!(
        cached.unwrap(),
        r#"{"postgresql":{"parameters":{"shared_buffers":"16384","max_connections":80}}}"#
    );
}

#[tokio::test]
async fn invalid_parameters_are_clamped_or_omitted() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    let bad = r#""work_mem":"1kB","seq_page_cost":-3,"bgwriter_lru_maxpages":2000000000,"no_such":1,"fsync":"perhaps",
        "wal_sync_method":"hope","checkpoint_timeout":"long","maintenance_work_mem":"9MB""#;
    assert!(apply(&it, bad).await);
    for (name, value) in [
        ("work_mem", "64kB"),
        ("seq_page_cost", "0"),
        ("bgwriter_lru_maxpages", "1073741823"),
        ("checkpoint_timeout", "5min"),
        ("maintenance_work_mem", "9MB"),
    ] {
        shows(&it, name, value).await;
    }
    let text = read(&file(&it, "postgresql.conf"));
    for name in ["no_such", "wal_sync_method", "checkpoint_timeout"] {
        assert!(!text.contains(name), "{name} is in\n{text}");
    }
    // The server also starts with this configuration.
    restart_primary(&it).await;
    assert_eq!(setting(&it, "work_mem").await, "64kB");

    // A section of the wrong type changes nothing.
    let invalid = read_config(
        r#"{"postgresql":{"parameters":["work_mem"],"pg_hba":"host all"}}"#,
        &it.server.dynamic(),
        true,
    );
    assert!(
        !apply_dynamic(&it.server, Arc::new(invalid.unwrap().config))
            .await
            .unwrap()
    );
    assert_eq!(read(&file(&it, "postgresql.conf")), text);
    assert_eq!(setting(&it, "maintenance_work_mem").await, "9MB");
}

#[tokio::test]
async fn no_parameter_can_suppress_or_skip_the_validation() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    for silences in [
        r#""log_min_messages":"panic""#,
        r#""log_destination":"csvlog","logging_collector":"on""#,
        r#""log_line_prefix":"%m:  ","log_error_verbosity":"verbose","lc_messages":"POSIX""#,
    ] {
        let bad = r#""work_mem":"1kB","checkpoint_timeout":"long","no such name":1,"wal_sync_method":"hope""#;
        apply(
            &a,
            &format!("{silences},{bad},\"maintenance_work_mem\":\"9MB\""),
        )
        .await;
        let text = read(&file(&a, "postgresql.conf"));
        assert!(
            text.contains("work_mem = '64'") && text.contains("maintenance_work_mem = '9MB'"),
            "{text}"
        );
        for name in ["checkpoint_timeout", "no such name", "wal_sync_method"] {
            assert!(!text.contains(name), "{name} is in\n{text}");
        }
    }
    restart_primary(&a).await;

    let (port, recovery) = (
        a.upstream().port,
        r#"{"recovery_min_apply_delay":"soon","restore_command":"false %f"}"#,
    );
    for (section, kept) in [
        (
            format!(r#""postgresql":{{"recovery_conf":{recovery}}}"#),
            "false %f",
        ),
        (
            format!(
                r#""standby_cluster":{{"host":"127.0.0.1","port":{port},"recovery_min_apply_delay":"soon","primary_slot_name":"No-Slot"}}"#
            ),
            "primary_conninfo",
        ),
    ] {
        apply_dynamic(&b.server, in_force(&format!("{{{section}}}")))
            .await
            .unwrap();
        restart_standby(&b, &a).await;
        let text = read(&file(&b, "postgresql.conf"));
        assert!(
            text.contains(kept) && !text.contains("soon") && !text.contains("No-Slot"),
            "{text}"
        );
        eventually(PATIENCE, "the standby streams", async || {
            running(&b).await.streaming.then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_server_falls_back_to_the_last_working_parameters_and_reports_it() {
    let dir = TestDir::new();
    let mut of = options("a1", dir.path());
    of.parameters.remove("shared_buffers");
    let it = primary_with(of).await;
    running(&it).await;
    for (bad, cause) in [
        (r#""ssl":"on""#, "server.crt"),
        (r#""shared_buffers":"7TB""#, "shared"),
        (
            r#""shared_preload_libraries":"no_such_library""#,
            "no_such_library",
        ),
    ] {
        apply(&it, &format!(r#"{bad},"work_mem":"7MB""#)).await;
        it.server.try_next_start();
        let reported = running(&it).await.refuses_restart.unwrap_or_default();
        assert!(reported.to_string().contains(cause), "{bad}: {reported}");
        // Even if the server is stopped, it starts again.
        restart_primary(&it).await;
        let seen = running(&it).await;
        assert!(
            seen.refuses_restart
                .is_some_and(|reported| reported.to_string().contains(cause)),
            "{bad}"
        );
        assert_eq!(
            setting(&it, "work_mem").await,
            "7MB",
            "only the invalid parameters keep their previous values"
        );
    }
    let reason = eventually(PATIENCE, "a restart is pending", async || {
        waiting(&it).await.pop()
    })
    .await;
    assert_eq!(reason, "shared_preload_libraries: ->no_such_library");

    apply(&it, r#""shared_preload_libraries":"auto_explain""#).await;
    it.server.try_next_start();
    assert_eq!(running(&it).await.refuses_restart, None);
    restart_primary(&it).await;
    assert_eq!(
        setting(&it, "shared_preload_libraries").await,
        "auto_explain"
    );
}

#[tokio::test]
async fn a_server_starts_with_a_sufficient_limit_for_its_replication_origins() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let own_limit = a.sql("SHOW server_version_num").await.unwrap()[0]
        .parse::<u32>()
        .unwrap()
        >= 180_000;
    let limit = if own_limit {
        "max_active_replication_origins"
    } else {
        "max_replication_slots"
    };
    let subscribe = async |n: u32| {
        let text = "SELECT pg_replication_origin_create('o{n}'); SELECT pg_replication_origin_advance('o{n}', '0/{n}')";
        a.sql(&text.replace("{n}", &n.to_string())).await.unwrap();
    };
    for n in 1..=6 {
        subscribe(n).await;
    }
    apply(&a, &format!(r#""{limit}":4"#)).await;
    restart_primary(&a).await;
    assert_eq!(setting(&a, limit).await, "6");
    assert_eq!(
        a.sql("SELECT count(*) FROM pg_replication_origin_status")
            .await
            .unwrap(),
        ["6"]
    );

    // After a crash the file lists fewer origins than the WAL.
    apply(&a, &format!(r#""{limit}":9"#)).await;
    restart_primary(&a).await;
    running(&a).await;
    for n in 7..=9 {
        subscribe(n).await;
    }
    apply(&a, &format!(r#""{limit}":4"#)).await;
    a.server.kill_all().unwrap();
    start_primary(&a.server, &free()).unwrap();
    assert_eq!(
        a.sql("SELECT count(*) FROM pg_replication_origin_status")
            .await
            .unwrap(),
        ["9"]
    );
}

#[tokio::test]
async fn a_lower_value_must_be_applied_on_the_primary_first() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    for it in [&a, &b] {
        apply(it, r#""max_connections":80,"max_worker_processes":12"#).await;
        waits(
            it,
            &["max_connections: 100->80", "max_worker_processes: 8->12"],
        )
        .await;
    }
    // The standby restarts first: it must keep the primary's value, and reports that.
    restart_standby(&b, &a).await;
    assert_eq!(setting(&b, "max_connections").await, "100");
    waits(&b, &["max_connections: 100->80"]).await;
    assert!(read(&file(&b, "postgresql.conf")).contains("max_connections = '100'"));
    // Writing the files again does not lose it.
    reload_config(&b.server).await.unwrap();
    waits(&b, &["max_connections: 100->80"]).await;

    restart_primary(&a).await;
    assert_eq!(waiting(&a).await, [""; 0]);
    let end = a
        .sql("SELECT pg_switch_wal(); SELECT pg_current_wal_lsn()")
        .await
        .unwrap()
        .pop()
        .unwrap();
    eventually(
        PATIENCE,
        "the standby replays the primary's restart",
        async || {
            let replayed = b
                .sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"))
                .await
                .ok()?;
            (replayed == ["t"]).then_some(())
        },
    )
    .await;
    restart_standby(&b, &a).await;
    assert_eq!(waiting(&b).await, [""; 0]);
    assert_eq!(setting(&b, "max_connections").await, "80");
}

#[tokio::test]
async fn paused_replay_is_not_resumed_and_the_too_low_parameter_is_reported() {
    if major_version() < 14 {
        eprintln!("skipped: this version shuts a standby down where later ones pause replay");
        return;
    }
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    for it in [&a, &b] {
        apply(it, r#""max_connections":120"#).await;
    }
    // The wrong order for a larger value: replay stops at the primary's restart.
    restart_primary(&a).await;
    eventually(PATIENCE, "replay is paused", async || {
        running(&b).await.replay_paused.then_some(())
    })
    .await;
    waits(&b, &["max_connections: 100->120"]).await;
    let cause = running(&b).await.replay_held_up.unwrap();
    assert!(
        ["max_connections", "100", "120"]
            .iter()
            .all(|part| cause.to_string().contains(part)),
        "{cause}"
    );
    reload_config(&b.server).await.unwrap();
    assert!(
        running(&b).await.replay_paused,
        "replay must not be resumed: the server would shut down"
    );
    // Once reverted, the configuration requires no restart, but the primary still has the larger
    // value.
    apply(&b, r#""max_connections":100"#).await;
    waits(&b, &[]).await;
    assert_eq!(running(&b).await.replay_held_up, Some(cause));
    apply(&b, r#""max_connections":120"#).await;
    restart_standby(&b, &a).await;
    assert_eq!(waiting(&b).await, [""; 0]);

    // A pause requested by a user survives configuration changes and does not cause a restart.
    b.sql("SELECT pg_wal_replay_pause()").await.unwrap();
    apply(&b, r#""max_connections":140,"work_mem":"5MB""#).await;
    waits(&b, &["max_connections: 120->140"]).await;
    let seen = running(&b).await;
    assert_eq!((seen.replay_paused, seen.replay_held_up), (true, None));
}

#[tokio::test]
async fn an_invalid_authentication_file_is_rolled_back_and_not_retried() {
    let dir = TestDir::new();
    let mut of = options("a1", dir.path());
    let good = of.pg_hba.clone();
    of.pg_hba.clear();
    let it = TestPostgres::bootstrapped(of).await.unwrap();
    let hba = |lines: &[String]| serde_json::json!({"postgresql": {"pg_hba": lines}}).to_string();
    apply_dynamic(&it.server, in_force(&hba(&good)))
        .await
        .unwrap();
    start_primary(&it.server, &free()).unwrap();
    let (path, before) = (file(&it, "pg_hba.conf"), read(&file(&it, "pg_hba.conf")));

    let bad: Vec<_> = good
        .iter()
        .cloned()
        .chain(["host all all nowhere/99 trust".to_owned()])
        .collect();
    apply_dynamic(&it.server, in_force(&hba(&bad)))
        .await
        .unwrap();
    assert_eq!(read(&path), before);
    // Neither a reload nor a start retries it.
    reload_config(&it.server).await.unwrap();
    assert_eq!(read(&path), before);
    restart_primary(&it).await;
    assert_eq!(read(&path), before);

    // A stopped server cannot validate another invalid file; the start detects it.
    stop_fast(&it.server, &free()).await.unwrap();
    let worse: Vec<_> = good
        .iter()
        .cloned()
        .chain(["nonsense".to_owned()])
        .collect();
    apply_dynamic(&it.server, in_force(&hba(&worse)))
        .await
        .unwrap();
    start_primary(&it.server, &free()).unwrap();
    assert_eq!(read(&path), before);

    let better: Vec<_> = good
        .iter()
        .cloned()
        .chain(["host all all 10.0.0.0/8 reject".to_owned()])
        .collect();
    assert!(
        apply_dynamic(&it.server, in_force(&hba(&better)))
            .await
            .unwrap()
    );
    assert!(read(&path).contains("10.0.0.0/8 reject"));
    let rules = it
        .sql("SELECT count(*) FROM pg_hba_file_rules WHERE auth_method = 'reject'")
        .await
        .unwrap();
    assert_eq!(rules, ["1"]);

    // The same for the other file.
    let ident = |line: &str| {
        serde_json::json!({"postgresql": {"pg_hba": better, "pg_ident": [line]}}).to_string()
    };
    apply_dynamic(&it.server, in_force(&ident("m os db")))
        .await
        .unwrap();
    if major_version() < 15 {
        return; // this version cannot validate the file, and ignores an invalid one
    }
    apply_dynamic(&it.server, in_force(&ident("only-two fields")))
        .await
        .unwrap();
    assert!(read(&file(&it, "pg_ident.conf")).ends_with("\nm os db\n"));
}

#[tokio::test]
async fn role_specific_parameters_apply_on_a_role_change() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut of = options("b1", dir.path());
    let overlay = |work_mem: &str, hba: Option<Vec<String>>| Overlay {
        parameters: Some([("work_mem".to_owned(), work_mem.to_owned())].into()),
        pg_hba: hba,
        pg_ident: None,
        pg_hosts: None,
    };
    let only_on_primary = of
        .pg_hba
        .iter()
        .cloned()
        .chain(["host all all 10.0.0.0/8 reject".to_owned()])
        .collect();
    of.overlays
        .insert(RoleClass::Primary, overlay("9MB", Some(only_on_primary)));
    of.overlays.insert(RoleClass::Replica, overlay("3MB", None));
    let b = TestPostgres::open(of).unwrap();
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap();
    a.sql("SELECT pg_create_physical_replication_slot('b1')")
        .await
        .unwrap();
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    eventually(PATIENCE, "the standby streams", async || {
        running(&b).await.streaming.then_some(())
    })
    .await;
    let hba = file(&b, "pg_hba.conf");
    assert_eq!(setting(&b, "work_mem").await, "3MB");
    assert!(!read(&hba).contains("reject"));

    stop_fast(&a.server, &free()).await.unwrap();
    promote(&b.server, Timeline(2), Lsn(0), false, &free())
        .await
        .unwrap();
    shows(&b, "work_mem", "9MB").await;
    assert!(read(&hba).contains("reject"));
    assert_eq!(waiting(&b).await, [""; 0]);

    stop_fast(&b.server, &free()).await.unwrap();
    start_replica(&b.server, None, &free()).unwrap();
    assert_eq!(
        (running(&b).await.in_recovery, setting(&b, "work_mem").await),
        (true, "3MB".to_owned())
    );
    assert!(!read(&hba).contains("reject"));
}

#[tokio::test]
async fn configuration_files_are_in_the_configured_locations() {
    let dir = TestDir::new();
    let place = dir.path().join("etc");
    fs::create_dir(&place).unwrap();
    let mut of = options("a1", dir.path());
    if let Some((uid, gid)) = of.run_as {
        std::os::unix::fs::chown(&place, Some(uid), Some(gid)).unwrap();
    }
    of.config_dir = Some(place.clone());
    of.config_base_name = "main".to_owned();
    of.recovery_conf = Some([("restore_command".to_owned(), "false %f".to_owned())].into());
    let a = TestPostgres::bootstrapped(of.clone()).await.unwrap();
    start_primary(&a.server, &free()).unwrap();
    assert_eq!(
        setting(&a, "config_file").await,
        place.join("main.conf").display().to_string()
    );
    assert_eq!(
        setting(&a, "hba_file").await,
        place.join("pg_hba.conf").display().to_string()
    );
    assert_eq!(setting(&a, "restore_command").await, "false %f");
    let source = a
        .sql("SELECT sourcefile FROM pg_settings WHERE name = 'lc_messages'")
        .await
        .unwrap();
    assert_eq!(source, [place.join("main.base.conf").display().to_string()]);
    stop_fast(&a.server, &free()).await.unwrap();

    // The user's own files: one is included, the other is left alone.
    fs::write(place.join("mine.conf"), "work_mem = '11MB'\n").unwrap();
    let own_hba = place.join("own_hba.conf");
    fs::write(&own_hba, "host all all all scram-sha-256\n").unwrap();
    let ours = read(&place.join("pg_hba.conf"));
    of.custom_conf = Some("mine.conf".to_owned());
    of.parameters
        .insert("hba_file".to_owned(), "own_hba.conf".to_owned());
    of.pg_hba.push("host all all 10.0.0.0/8 reject".to_owned());
    a.server.take_local(of);
    start_primary(&a.server, &free()).unwrap();
    assert_eq!(setting(&a, "work_mem").await, "11MB");
    assert_eq!(setting(&a, "hba_file").await, own_hba.display().to_string());
    assert_eq!(read(&own_hba), "host all all all scram-sha-256\n");
    assert_eq!(read(&place.join("pg_hba.conf")), ours);
    assert_eq!(waiting(&a).await, [""; 0]);
}

#[tokio::test]
async fn the_local_configuration_changes_while_the_server_runs() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    let mut of = b.server.options().clone();
    of.parameters
        .insert("work_mem".to_owned(), "6MB".to_owned());
    of.replication
        .extra
        .insert("sslmode".to_owned(), "disable".to_owned());
    of.krbsrvname = Some("pg".to_owned());
    of.listen_port = 1;
    b.server.take_local(of);
    assert_eq!(
        b.server.current().listen_port,
        b.server.options().listen_port
    );
    assert!(reload_config(&b.server).await.unwrap());
    shows(&b, "work_mem", "6MB").await;
    let conninfo = setting(&b, "primary_conninfo").await;
    let tail = format!(
        "host=127.0.0.1 port={} sslmode=disable application_name=b1 krbsrvname=pg gssencmode=prefer channel_binding=prefer keepalives_idle=",
        a.upstream().port
    );
    assert!(
        conninfo.starts_with("dbname=postgres user=replicator passfile=")
            && conninfo.contains(&tail),
        "{conninfo}"
    );
    eventually(PATIENCE, "the standby streams again", async || {
        running(&b).await.streaming.then_some(())
    })
    .await;
    assert_eq!(waiting(&b).await, [""; 0]);
}
