//! Connections to servers that offer or require TLS, and what the agent leaves in their logs and
//! statistics.

use crate::servers::{PATIENCE, free, primary_with, running, script};
use pgherd_postgres::{PostgresOptions, clone_from, start_replica, state_dir};
use pgherd_testkit::authority::{Authority, Usage};
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{PASSWORD, TestDir, TestPostgres, options, run_as};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// A server that accepts only TLS connections.
pub fn encrypted(name: &str, dir: &Path, authority: &Authority) -> PostgresOptions {
    let mut options = options(name, dir);
    let (certificate, key) = authority.sign(Usage::Server, None);
    for (parameter, text) in [("ssl_cert_file", certificate), ("ssl_key_file", key)] {
        let file = dir.join(format!("{name}.{parameter}"));
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        if let Some((uid, gid)) = run_as() {
            std::os::unix::fs::chown(&file, Some(uid), Some(gid)).unwrap();
        }
        options
            .parameters
            .insert(parameter.to_owned(), file.display().to_string());
    }
    options.parameters.insert("ssl".to_owned(), "on".to_owned());
    options
        .parameters
        .insert("log_connections".to_owned(), "on".to_owned());
    options.pg_hba = [
        "hostssl all all all scram-sha-256",
        "hostssl replication all all scram-sha-256",
    ]
    .map(str::to_owned)
    .into();
    options
}

fn log_of(options: &PostgresOptions) -> String {
    String::from_utf8_lossy(&fs::read(state_dir(&options.data_dir).join("postgres.log")).unwrap())
        .into_owned()
}

#[tokio::test]
async fn tls_is_used_for_queries_and_replication_when_the_server_requires_it() {
    let (dir, authority) = (TestDir::new(), Authority::new());
    let trusted = dir.path().join("ca.crt");
    fs::write(&trusted, authority.pem()).unwrap();
    // The primary exercises `prefer`, and the standby a strict mode.
    let own = encrypted("a1", dir.path(), &authority);
    let a = primary_with(own.clone()).await;
    let mut strict = encrypted("b1", dir.path(), &authority);
    // `localhost` has two addresses, and `pg_hba.conf` rejects one of them.
    strict.listen_hosts = "*".to_owned();
    strict.pg_hba = [
        "hostssl all all 127.0.0.1/32 md5",
        "hostssl replication all 127.0.0.1/32 md5",
    ]
    .map(str::to_owned)
    .into();
    for credentials in [&mut strict.superuser, &mut strict.replication] {
        credentials
            .extra
            .insert("sslmode".to_owned(), "verify-full".to_owned());
        credentials
            .extra
            .insert("sslrootcert".to_owned(), trusted.display().to_string());
        // Otherwise libpq searches the home directory of the user that runs the tests.
        credentials
            .extra
            .insert("sslcert".to_owned(), "/no/certificate/of/ours".to_owned());
    }
    let b = TestPostgres::open(strict.clone()).unwrap();
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap();
    // Without a WAL receiver, only a walsender reports the timeline.
    start_replica(&b.server, None, &free()).unwrap();
    for it in [&a, &b] {
        for _ in 0..3 {
            let seen = running(it).await;
            assert_eq!((seen.refuses, seen.timeline.is_some()), (None, true));
        }
    }
    let log = log_of(&strict);
    let replicates = |line: &&str| {
        line.contains("replication connection authorized") && line.contains("SSL enabled")
    };
    assert!(log.lines().any(|line| replicates(&line)), "{log}");
    assert!(!log.contains("could not accept SSL connection"), "{log}");
    let log = log_of(&own);
    assert!(
        !log.contains("could not accept SSL connection") && !log.contains("no pg_hba.conf entry"),
        "{log}"
    );

    // The certificate was not issued by the configured CA.
    drop(b);
    fs::write(&trusted, Authority::new().pem()).unwrap();
    let b = TestPostgres::open(strict).unwrap();
    let cause = clone_from(&b.server, &a.upstream(), true, &free())
        .await
        .unwrap_err()
        .to_string();
    assert!(cause.contains("certificate verify failed"), "{cause}");
}

#[tokio::test]
async fn passwords_and_agent_statements_are_not_recorded_and_both_password_methods_work() {
    for encryption in ["md5", "scram-sha-256"] {
        let dir = TestDir::new();
        let mut own = options("a1", dir.path());
        own.initdb = [("auth-local", "peer"), ("auth-host", encryption)]
            .map(|(k, v)| (k.to_owned(), Some(v.to_owned())))
            .into();
        own.pg_hba = ["host all all all md5", "host replication all all md5"]
            .map(str::to_owned)
            .into();
        for (name, value) in [
            ("password_encryption", encryption),
            ("shared_preload_libraries", "pg_stat_statements"),
            ("log_statement", "all"),
            ("log_min_duration_statement", "0"),
            ("log_transaction_sample_rate", "1"),
        ] {
            own.parameters.insert(name.to_owned(), value.to_owned());
        }
        own.post_bootstrap = Some(script(dir.path(), "post", "exit 0"));
        let a = primary_with(own.clone()).await;
        running(&a).await;
        a.sql("CREATE EXTENSION pg_stat_statements").await.unwrap();
        running(&a).await;
        let stored = a
            .sql("SELECT left(rolpassword, 3) FROM pg_authid WHERE rolcanlogin ORDER BY 1")
            .await
            .unwrap();
        assert_eq!(stored, [if encryption == "md5" { "md5" } else { "SCR" }; 3]);
        let recorded = a
            .sql("SELECT query FROM pg_stat_statements")
            .await
            .unwrap()
            .join("\n");
        assert!(recorded.contains("CREATE EXTENSION"), "{recorded}");
        let log = log_of(&own);
        assert!(log.contains("CREATE EXTENSION"), "{log}");
        for text in [recorded, log] {
            let secrets = [PASSWORD, "PASSWORD", "SCRAM-SHA-256$"];
            assert!(
                !secrets.iter().any(|secret| text.contains(secret)),
                "{text}"
            );
        }
        let statements = a.sql("SELECT query FROM pg_stat_statements WHERE query LIKE '%pg_stat_get_wal_receiver%'").await;
        assert_eq!(statements.unwrap(), [""; 0]);
        eventually(PATIENCE, "the statement is recorded", async || {
            a.observer.observe().await.state.running().map(drop)
        })
        .await;
    }
}
