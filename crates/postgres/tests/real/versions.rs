//! Differences between PostgreSQL versions. A version-specific test passes trivially on other
//! versions; `make test-versions` runs all of them.

use crate::encryption::encrypted;
use crate::servers::{PATIENCE, free, in_force, primary, primary_with, running, standby_with};
use pgherd_postgres::{apply_dynamic, prepare_shutdown, start_primary, stop_fast};
use pgherd_testkit::authority::Authority;
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{
    PASSWORD, TestDir, TestPostgres, major_version, server_programs, sql,
};
use std::fs;
use std::process::Command;

async fn apply_and_restart(it: &TestPostgres, parameters: &str) {
    let dynamic = format!(r#"{{"postgresql":{{"parameters":{{{parameters}}}}}}}"#);
    apply_dynamic(&it.server, in_force(&dynamic)).await.unwrap();
    stop_fast(&it.server, &free()).await.unwrap();
    start_primary(&it.server, &free()).unwrap();
}

async fn settings(it: &TestPostgres, names: &[&str]) -> Vec<String> {
    let shown: Vec<_> = names.iter().map(|name| format!("SHOW {name}")).collect();
    it.sql(&shown.join("; ")).await.unwrap()
}

#[tokio::test]
async fn a_configuration_of_older_versions_does_no_harm() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    // Each parameter is unknown to some version from 13 on, or has a value that the version
    // rejects.
    let old = r#""operator_precedence_warning":"off","vacuum_cleanup_index_scale_factor":"0.2","stats_temp_directory":"pg_stat_tmp",
        "vacuum_defer_cleanup_age":0,"old_snapshot_threshold":-1,"db_user_namespace":"off","escape_string_warning":"off",
        "standard_conforming_strings":"off","work_mem":"7MB""#;
    apply_and_restart(&it, old).await;
    assert_eq!(settings(&it, &["work_mem"]).await, ["7MB"]);
    assert_eq!(running(&it).await.pending_restart_reason, []);
}

#[tokio::test]
async fn direct_tls_negotiation_is_used_where_the_version_supports_it() {
    let (dir, authority) = (TestDir::new(), Authority::new());
    let with_direct_tls = |name: &str| {
        let mut options = encrypted(name, dir.path(), &authority);
        // The test's own connections do not use TLS.
        options
            .pg_hba
            .push("hostnossl all all all scram-sha-256".to_owned());
        for credentials in [
            Some(&mut options.superuser),
            Some(&mut options.replication),
            options.rewind.as_mut(),
        ]
        .into_iter()
        .flatten()
        {
            credentials
                .extra
                .insert("sslmode".to_owned(), "require".to_owned());
            credentials
                .extra
                .insert("sslnegotiation".to_owned(), "direct".to_owned());
            // Otherwise libpq searches the home directory of the user that runs the tests.
            credentials
                .extra
                .insert("sslcert".to_owned(), "/no/certificate/of/ours".to_owned());
        }
        options
    };
    let a = primary_with(with_direct_tls("a1")).await;
    let b = standby_with(with_direct_tls("b1"), &a).await;
    eventually(PATIENCE, "the standby streams", async || {
        running(&b).await.streaming.then_some(())
    })
    .await;
    let conninfo = fs::read_to_string(b.server.options().data_dir.join("postgresql.conf")).unwrap();
    assert_eq!(
        conninfo.contains("sslnegotiation=direct"),
        major_version() >= 17,
        "{conninfo}"
    );
}

#[tokio::test]
async fn from_19_on_logical_slots_need_no_restart_and_no_other_wal_level() {
    if major_version() < 19 {
        return;
    }
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    it.sql("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
        .await
        .unwrap();
    apply_and_restart(&it, r#""wal_sender_shutdown_timeout":0"#).await;
    let names = [
        "wal_level",
        "effective_wal_level",
        "max_locks_per_transaction",
        "wal_sender_shutdown_timeout",
    ];
    assert_eq!(
        settings(&it, &names).await,
        ["replica", "logical", "128", "2min"]
    );
    let seen = running(&it).await;
    assert_eq!((seen.slots.len(), seen.pending_restart_reason), (1, vec![]));
}

#[tokio::test]
async fn the_slot_of_a_running_repack_is_not_managed() {
    if major_version() < 19 {
        return;
    }
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    it.sql("CREATE TABLE t (i int PRIMARY KEY); INSERT INTO t VALUES (1)")
        .await
        .unwrap();
    let port = it.server.options().listen_port;
    // The command cannot finish while another session reads the table.
    let reader = tokio::spawn(sql(port, "BEGIN; SELECT i FROM t; SELECT pg_sleep(600)"));
    let reads =
        "SELECT pid FROM pg_locks WHERE relation = 't'::regclass AND mode = 'AccessShareLock'";
    let pid = eventually(PATIENCE, "the table is read", async || {
        it.sql(reads).await.unwrap().pop()
    })
    .await;
    let repack = tokio::spawn(sql(port, "REPACK (CONCURRENTLY) t"));
    let slot = "SELECT slot_name FROM pg_replication_slots WHERE plugin = 'pgrepack'";
    eventually(PATIENCE, "the command has created its slot", async || {
        it.sql(slot).await.unwrap().pop()
    })
    .await;
    assert_eq!(running(&it).await.slots, []);
    it.sql(&format!("SELECT pg_terminate_backend({pid})"))
        .await
        .unwrap();
    assert!(reader.await.unwrap().is_err());
    assert_eq!(repack.await.unwrap(), Ok(vec![]));
}

#[tokio::test]
async fn from_19_on_pg_hosts_selects_the_certificate_by_host_name() {
    if major_version() < 19 {
        return;
    }
    let (dir, default_ca, named_ca) = (TestDir::new(), Authority::new(), Authority::new());
    let line = |host: &str, name: &str, authority: &Authority| {
        let files = encrypted(name, dir.path(), authority).parameters;
        format!(
            "{host} {} {}",
            files["ssl_cert_file"], files["ssl_key_file"]
        )
    };
    let lines = [
        line("*", "default", &default_ca),
        line("localhost", "named", &named_ca),
    ];
    let mut options = encrypted("a1", dir.path(), &default_ca);
    options.parameters.insert("ssl_sni".into(), "on".into());
    let it = primary_with(options).await;
    let is_signed_by = |host: &str, authority: &Authority| {
        let trusted = dir.path().join("ca.crt");
        fs::write(&trusted, authority.pem()).unwrap();
        let port = it.server.options().listen_port;
        let output = Command::new(server_programs().join("psql"))
            .args(["-X", "-c", "SELECT 1"])
            .arg(format!("host={host} port={port} user=postgres"))
            .envs([("PGPASSWORD", PASSWORD), ("PGSSLMODE", "verify-full")])
            .env("PGSSLROOTCERT", trusted)
            .output();
        output.unwrap().status.success()
    };
    assert!(is_signed_by("localhost", &default_ca));

    let dynamic = format!(r#"{{"postgresql":{{"pg_hosts":{lines:?}}}}}"#);
    apply_dynamic(&it.server, in_force(&dynamic)).await.unwrap();
    eventually(PATIENCE, "the named certificate is served", async || {
        is_signed_by("localhost", &named_ca).then_some(())
    })
    .await;
    assert!(is_signed_by("127.0.0.1", &default_ca));
}

#[tokio::test]
async fn only_from_19_on_a_checkpoint_writes_unlogged_tables() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    let create = "CREATE UNLOGGED TABLE cache AS SELECT text 'dirty buffer' AS content";
    it.sql(create).await.unwrap();
    prepare_shutdown(&it.server, drop).await.unwrap();
    let on_disk =
        "SELECT position('dirty buffer' IN pg_read_binary_file(pg_relation_filepath('cache'))) > 0";
    let is_written = it.sql(on_disk).await.unwrap() == ["t"];
    assert_eq!(is_written, major_version() >= 19);
}
