//! Servers that reject the connections of the agent or of a standby.

use crate::servers::{PATIENCE, free, primary, running, standby, standby_with};
use pgherd_postgres::{PostgresOptions, apply_sync, promote};
use pgherd_sql_client::credentials::Credentials;
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{PASSWORD, TestDir, TestPostgres, options};
use pgherd_types::{Lsn, RunningServer, Server, StandbyNames, SyncApply, SyncNames, Timeline};
use std::fs;
use tokio_postgres::NoTls;

/// From now on the agent connects with passwords that the server does not know.
fn forget_passwords(it: &TestPostgres) {
    let own = it.server.options().clone();
    let wrong = |credentials: &Credentials| Credentials {
        password: Some("wrong".to_owned()),
        ..credentials.clone()
    };
    let (superuser, replication) = (wrong(&own.superuser), wrong(&own.replication));
    it.server.take_local(PostgresOptions {
        superuser,
        replication,
        ..own
    });
}

async fn refusing(it: &TestPostgres) -> RunningServer {
    let known = async || match it.observer.observe().await.state.server {
        Server::Refusing(known) => Some(known),
        _ => None,
    };
    eventually(PATIENCE, "the server rejects the connection", known).await
}

#[tokio::test]
async fn servers_that_reject_the_agent_are_observed_and_can_be_promoted() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    a.sql("CREATE TABLE t AS SELECT 1 AS n").await.unwrap();
    eventually(PATIENCE, "the standby has the table", async || {
        b.sql("SELECT n FROM t").await.ok()
    })
    .await;
    [&a, &b].into_iter().for_each(forget_passwords);

    let (leader, follower) = (refusing(&a).await, refusing(&b).await);
    assert!(leader.refuses.as_ref().is_some_and(|cause| {
        cause.to_string().contains("28P01")
            && cause
                .to_string()
                .contains("postgresql.authentication.superuser")
    }));
    assert_eq!(
        (leader.in_recovery, leader.timeline, leader.position()),
        (false, Some(Timeline(1)), None)
    );
    assert_eq!(
        (follower.in_recovery, follower.streaming, follower.timeline),
        (true, true, Some(Timeline(1)))
    );
    assert_eq!(
        follower.upstream,
        Some(("127.0.0.1".to_owned(), a.server.options().listen_port))
    );

    a.server.kill_all().unwrap();
    let alone = eventually(PATIENCE, "the standby has lost its upstream", async || {
        Some(refusing(&b).await).filter(|known| !known.streaming && known.position().is_some())
    })
    .await;
    let end = b
        .sql("SELECT GREATEST(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())")
        .await
        .unwrap();
    assert_eq!(
        alone.position(),
        end[0].parse().ok(),
        "the position is exactly the end of its WAL"
    );

    promote(&b.server, Timeline(4), Lsn(0), false, &free())
        .await
        .unwrap();
    let promoted = refusing(&b).await;
    assert_eq!(
        (promoted.in_recovery, promoted.timeline),
        (false, Some(Timeline(4)))
    );
    b.sql("INSERT INTO t VALUES (2)").await.unwrap();
}

#[tokio::test]
async fn the_monitoring_connection_is_kept_while_new_ones_are_rejected() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    running(&it).await;
    forget_passwords(&it);
    let names = StandbyNames::all(SyncNames::from(["b1".into()]));
    apply_sync(&it.server, &SyncApply::Names(names.clone()), || true)
        .await
        .unwrap();
    // A reload by the user makes the next health check try a new connection.
    pgherd_postgres::reload_config(&it.server).await.unwrap();
    let seen = running(&it).await;
    assert_eq!(StandbyNames::read(&seen.sync.names), names);
    assert!(
        seen.refuses
            .is_some_and(|cause| cause.to_string().contains("28P01"))
    );
}

#[tokio::test]
async fn the_agent_can_connect_despite_too_many_clients() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    let mut config = tokio_postgres::Config::new();
    config
        .host("127.0.0.1")
        .port(it.server.options().listen_port)
        .user("postgres")
        .password(PASSWORD);
    let mut clients = Vec::new();
    while let Ok((client, connection)) = config.connect(NoTls).await {
        clients.push((client, tokio::spawn(connection)));
    }
    assert!(
        it.sql("SELECT 1")
            .await
            .is_err_and(|cause| cause.contains("too many clients"))
    );
    let seen = running(&it).await;
    assert_eq!((seen.refuses, seen.walsenders), (None, vec![]));
}

#[tokio::test]
async fn a_standby_recovers_its_password_file_and_reports_why_it_is_not_streaming() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let shared = dir.path().join("pgpass");
    let of_another = "10.0.0.9:5432:*:replicator:theirs\n";
    fs::write(&shared, of_another).unwrap();
    let b = standby_with(
        PostgresOptions {
            pgpass: Some(shared.clone()),
            ..options("b1", dir.path())
        },
        &a,
    )
    .await;
    eventually(PATIENCE, "the standby streams", async || {
        running(&b).await.streaming.then_some(())
    })
    .await;
    let both = fs::read_to_string(&shared).unwrap();
    assert!(
        both.ends_with(of_another) && both.starts_with("127.0.0.1:"),
        "{both}"
    );

    let own = b.server.state_dir().path().join("pgpass.replication");
    [&shared, &own]
        .into_iter()
        .for_each(|path| fs::remove_file(path).unwrap());
    let hang_up = "SELECT pg_terminate_backend(pid) FROM pg_stat_replication";
    a.sql(hang_up).await.unwrap();
    eventually(PATIENCE, "the standby streams again", async || {
        running(&b).await.streaming.then_some(())
    })
    .await;
    assert!(own.exists() && shared.exists());

    a.sql("ALTER ROLE replicator PASSWORD 'another'")
        .await
        .unwrap();
    a.sql(hang_up).await.unwrap();
    eventually(PATIENCE, "the cause is reported", async || {
        running(&b).await.stream_error.filter(|cause| {
            cause
                .to_string()
                .contains("postgresql.authentication.replication")
        })
    })
    .await;
}
