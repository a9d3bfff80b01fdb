//! The agent and its tools connect as libpq would, and do not inherit the defaults of the cluster.

use crate::scene::{End, Scene};
use crate::servers::{PATIENCE, free, primary, primary_with, running, standby_with};
use pgherd_postgres::{
    PostgresOptions, complete_roles, rewind, start_primary, start_replica, stop_fast,
};
use pgherd_sql_client::client::{ClientConnection, ClientLogin};
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{PASSWORD, TestDir, TestPostgres, major_version, options, run_as};
use pgherd_types::{RunningServer, Server, Timeline};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

fn write_private(path: &Path, content: impl AsRef<[u8]>) -> PathBuf {
    fs::write(path, content).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    if let Some((uid, gid)) = run_as() {
        std::os::unix::fs::chown(path, Some(uid), Some(gid)).unwrap();
    }
    path.to_owned()
}

fn with_passwords_in(file: &Path, mut options: PostgresOptions) -> PostgresOptions {
    let roles = [&mut options.superuser, &mut options.replication];
    for credentials in roles.into_iter().chain(&mut options.rewind) {
        credentials.password = None;
        credentials.password_sources.file = Some(file.to_owned());
    }
    options.pgpass = Some(file.to_owned());
    options
}

/// A line for each role, with the database of its connections.
fn password_lines() -> String {
    let password = PASSWORD.replace('\\', "\\\\");
    format!(
        "localhost:*:postgres:postgres:{password}\n*:*:replication:replicator:{password}\n\
         127.0.0.1:*:postgres:rewinder:{password}\n*:*:*:*:wrong\n"
    )
}

async fn streaming(it: &TestPostgres) -> RunningServer {
    eventually(PATIENCE, "the standby streams", async || {
        Some(running(it).await).filter(|seen| seen.streaming && seen.refuses.is_none())
    })
    .await
}

#[tokio::test]
async fn a_password_file_suffices_for_cloning_streaming_and_monitoring() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let file = write_private(&dir.path().join(".pgpass"), password_lines());
    let mut own = with_passwords_in(&file, options("b1", dir.path()));
    own.use_unix_socket = true;
    let b = standby_with(own, &a).await;
    streaming(&b).await;
    // Without a WAL receiver, only a walsender reports the timeline.
    stop_fast(&b.server, &free()).await.unwrap();
    start_replica(&b.server, None, &free()).unwrap();
    let seen = running(&b).await;
    assert_eq!((seen.refuses, seen.timeline), (None, Some(Timeline(1))));
    assert_eq!(fs::read_to_string(&file).unwrap(), password_lines());

    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    stop_fast(&b.server, &free()).await.unwrap();
    start_replica(&b.server, None, &free()).unwrap();
    let cause = eventually(PATIENCE, "the agent is refused", async || {
        match b.observer.observe().await.state.server {
            Server::Refusing(seen) => seen.refuses,
            _ => None,
        }
    })
    .await;
    assert!(
        cause.to_string().contains("group or world access"),
        "{cause}"
    );
}

/// Parameter and value, for every session of the cluster.
fn hostile_defaults() -> Vec<(&'static str, &'static str)> {
    let mut all = vec![
        ("default_transaction_isolation", "serializable"),
        ("default_transaction_read_only", "on"),
        ("default_transaction_deferrable", "on"),
        ("statement_timeout", "1"),
        ("lock_timeout", "1"),
        ("idle_in_transaction_session_timeout", "1"),
        ("exit_on_error", "on"),
        ("search_path", "nowhere"),
        ("DateStyle", "German"),
        ("IntervalStyle", "iso_8601"),
        ("TimeZone", "Asia/Kolkata"),
        ("extra_float_digits", "-15"),
        ("bytea_output", "escape"),
        ("client_encoding", "LATIN1"),
        ("client_min_messages", "debug5"),
        ("quote_all_identifiers", "on"),
        ("transform_null_equals", "on"),
        ("row_security", "off"),
        ("jit", "on"),
        ("jit_above_cost", "0"),
        ("work_mem", "64"),
        ("temp_file_limit", "0"),
        ("synchronous_commit", "remote_apply"),
        ("plpgsql.extra_errors", "all"),
        ("role", "pg_signal_backend"),
    ];
    let version = major_version();
    all.extend((version >= 14).then_some(("idle_session_timeout", "500")));
    all.extend((version >= 17).then_some(("transaction_timeout", "100")));
    all.extend((version < 19).then_some(("standard_conforming_strings", "off")));
    all
}

/// Stops the server and opens it with changed options, which also ends the agent's sessions.
async fn reopened(it: TestPostgres, change: impl FnOnce(&mut PostgresOptions)) -> TestPostgres {
    stop_fast(&it.server, &free()).await.unwrap();
    let mut options = it.server.options().clone();
    change(&mut options);
    drop(it);
    TestPostgres::open(options).unwrap()
}

#[tokio::test]
async fn session_defaults_affect_neither_monitoring_nor_roles_nor_a_rewind() {
    let Scene { dir, a, b: leader } = Scene::new(End::Killed, |_| ()).await;
    // The name has no LATIN1 encoding.
    write_private(&leader.server.options().data_dir.join("заметка"), "x");
    let set = |(name, value): &(&str, &str)| format!("ALTER ROLE ALL SET {name} = '{value}';");
    let statements: String = hostile_defaults().iter().map(set).collect();
    leader
        .sql(&format!(
            "LOAD 'plpgsql'; GRANT pg_signal_backend TO rewinder; {statements}"
        ))
        .await
        .unwrap();

    let leader = reopened(leader, |options| {
        options.rewind.as_mut().unwrap().username = Some("created".to_owned());
    })
    .await;
    start_primary(&leader.server, &free()).unwrap();

    // This agent also has its passwords only in a file.
    let file = write_private(&dir.path().join(".pgpass"), password_lines());
    let options = with_passwords_in(&file, a.server.options().clone());
    drop(a);
    let former = TestPostgres::open(options).unwrap();
    rewind(&former.server, &leader.upstream(), &free()).unwrap();
    assert!(former.server.options().data_dir.join("заметка").exists());
    start_replica(&former.server, Some(&leader.upstream()), &free()).unwrap();
    for seen in [streaming(&former).await, running(&leader).await] {
        let started = seen.postmaster_start_time;
        assert!(
            started.starts_with("20") && started.ends_with("+00"),
            "{started}"
        );
    }

    complete_roles(&leader.server).await;
    let login = ClientLogin {
        user: "created".to_owned(),
        password: Some(PASSWORD.to_owned()),
        database: "postgres".to_owned(),
        application_name: "test",
        keywords: [("sslmode".to_owned(), "disable".to_owned())].into(),
    };
    ClientConnection::open("127.0.0.1", leader.server.options().listen_port, &login)
        .await
        .map(drop)
        .unwrap();
}

#[tokio::test]
async fn version_1_certificates_authenticate_the_server_and_the_agent() {
    let dir = TestDir::new();
    let testdata = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tls/testdata");
    let file = |name: &str| {
        let content = fs::read(testdata.join(name)).unwrap();
        write_private(&dir.path().join(name), content)
            .display()
            .to_string()
    };
    let keywords = |role: &str| {
        [
            ("sslmode", "verify-full".to_owned()),
            ("sslrootcert", file("root.crt")),
            ("sslcrl", file("root.crl")),
            ("sslcert", file(&format!("{role}.crt"))),
            ("sslkey", file("leaf.key")),
        ]
        .map(|(keyword, value)| (keyword.to_owned(), value))
    };
    let mut own = options("a1", dir.path());
    let parameters = [
        ("ssl", "on".to_owned()),
        ("ssl_ca_file", file("root.crt")),
        ("ssl_cert_file", file("leaf.crt")),
        ("ssl_key_file", file("leaf.key")),
    ];
    own.parameters
        .extend(parameters.map(|(name, value)| (name.to_owned(), value)));
    own.pg_hba = [
        "hostssl all all all cert",
        "hostssl replication all all cert",
    ]
    .map(str::to_owned)
    .into();
    own.superuser.extra = keywords("postgres").into();
    let a = primary_with(own.clone()).await;
    assert_eq!(running(&a).await.refuses, None);

    let login = ClientLogin {
        user: "replicator".to_owned(),
        password: None,
        database: "postgres".to_owned(),
        application_name: "test",
        keywords: keywords("replicator").into(),
    };
    let connect =
        async |host| ClientConnection::try_replication(host, own.listen_port, &login).await;
    assert_eq!(connect("localhost").await, Ok(()));
    let cause = connect("127.0.0.1").await.unwrap_err().to_string();
    assert!(cause.contains("not valid for name"), "{cause}");

    stop_fast(&a.server, &free()).await.unwrap();
    fs::copy(file("revoked.crt"), dir.path().join("leaf.crt")).unwrap();
    start_primary(&a.server, &free()).unwrap();
    let cause = connect("localhost").await.unwrap_err().to_string();
    assert!(cause.contains("Revoked"), "{cause}");
}
