//! A standby without an upstream receives no more WAL, whatever the state of its replay: either
//! that is verified, or the operation fails.

use crate::servers::{
    PATIENCE, free, primary, replay_waits_for, running, standby, standby_with, streams,
};
use pgherd_postgres::follow;
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{TestDir, TestPostgres, options, sql};
use pgherd_types::Timeline;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const WRITE: &str = "INSERT INTO t SELECT generate_series(1, 1000)";

/// A primary with a table.
async fn writing_primary(dir: &TestDir) -> TestPostgres {
    let a = primary(dir, "a1").await;
    a.sql("CREATE TABLE t (n int)").await.unwrap();
    a
}

async fn received(it: &TestPostgres) -> Vec<String> {
    it.sql("SELECT pg_last_wal_receive_lsn()").await.unwrap()
}

/// Asserts that no WAL arrives while the primary keeps writing and the standby keeps polling for
/// WAL.
async fn receives_nothing(b: &TestPostgres, from: &TestPostgres) {
    let end = received(b).await;
    let connections = async || {
        let count = "SELECT count(*) FROM pg_stat_replication";
        from.sql(count).await.unwrap().remove(0)
    };
    eventually(PATIENCE, "the primary has lost its standby", async || {
        (connections().await == "0").then_some(())
    })
    .await;
    for _ in 0..20 {
        b.server.wake_startup_process();
        from.sql(WRITE).await.unwrap();
        assert_eq!(connections().await, "0");
    }
    assert_eq!(received(b).await, end);
}

#[tokio::test]
async fn a_standby_with_much_to_replay_receives_nothing_more() {
    let dir = TestDir::new();
    let a = writing_primary(&dir).await;
    let mut options = options("b1", dir.path());
    let name = ("application_name".to_owned(), "users".to_owned());
    options.parameters.extend([name]);
    let b = standby_with(options, &a).await;
    streams(&b).await;
    let (port, writes) = (
        a.server.options().listen_port,
        Arc::new(AtomicBool::new(true)),
    );
    let keep_writing = writes.clone();
    let writer = tokio::spawn(async move {
        while keep_writing.load(Ordering::Relaxed) {
            sql(port, "INSERT INTO t SELECT generate_series(1, 200000)")
                .await
                .unwrap();
        }
    });
    let lags = "SELECT pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn()";
    eventually(PATIENCE, "the standby has WAL to replay", async || {
        (b.sql(lags).await.ok()? == ["t"]).then_some(())
    })
    .await;
    follow(&b.server, None, &free()).await.unwrap();
    receives_nothing(&b, &a).await;
    writes.store(false, Ordering::Relaxed);
    writer.await.unwrap();
    eventually(
        PATIENCE,
        "sessions have their application_name again",
        async || (b.sql("SHOW application_name").await.ok()? == ["users"]).then_some(()),
    )
    .await;
    follow(&b.server, Some(&a.upstream()), &free())
        .await
        .unwrap();
    streams(&b).await;
}

#[tokio::test]
async fn a_standby_that_was_paused_receives_nothing_more_and_stays_paused() {
    let dir = TestDir::new();
    let a = writing_primary(&dir).await;
    let b = standby(&dir, "b1", &a).await;
    streams(&b).await;
    b.sql("SELECT pg_wal_replay_pause()").await.unwrap();
    replay_waits_for(&b, "RecoveryPause").await;
    follow(&b.server, None, &free()).await.unwrap();
    receives_nothing(&b, &a).await;
    assert!(running(&b).await.replay_paused);
    b.sql("SELECT pg_wal_replay_resume()").await.unwrap();
    receives_nothing(&b, &a).await;
    assert!(!running(&b).await.replay_paused);
}

#[tokio::test]
async fn a_standby_that_replays_with_a_delay_receives_nothing_more() {
    let dir = TestDir::new();
    let a = writing_primary(&dir).await;
    let mut options = options("b1", dir.path());
    let delay = ("recovery_min_apply_delay".to_owned(), "1h".to_owned());
    options.recovery_conf = Some([delay].into());
    let b = standby_with(options, &a).await;
    streams(&b).await;
    a.sql(WRITE).await.unwrap();
    replay_waits_for(&b, "RecoveryApplyDelay").await;
    follow(&b.server, None, &free()).await.unwrap();
    receives_nothing(&b, &a).await;
}

/// While replay waits for a query, the startup process does not reload the configuration, so the
/// verification fails.
#[tokio::test]
async fn verification_fails_while_replay_waits_for_a_query() {
    let dir = TestDir::new();
    let a = writing_primary(&dir).await;
    let mut options = options("b1", dir.path());
    let waits = ("max_standby_streaming_delay".to_owned(), "-1".to_owned());
    options.parameters.extend([waits]);
    let b = standby_with(options, &a).await;
    streams(&b).await;
    let has_table = async || b.sql("SELECT 1 FROM t").await.ok();
    eventually(PATIENCE, "the table is there", has_table).await;
    let port = b.server.options().listen_port;
    let query = tokio::spawn(async move {
        let _ = sql(port, "BEGIN; SELECT count(*) FROM t; SELECT pg_sleep(3600)").await;
    });
    let sleeps = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    let pid = eventually(PATIENCE, "the query runs", async || {
        b.sql(sleeps).await.ok()?.pop()
    })
    .await;
    a.sql("TRUNCATE t").await.unwrap();
    replay_waits_for(&b, "relation").await;
    let cause = follow(&b.server, None, &free()).await.unwrap_err();
    let cause = cause.to_string();
    assert!(
        cause.contains("WAL") && cause.contains("relation"),
        "{cause}"
    );
    b.sql(&format!("SELECT pg_terminate_backend({pid})"))
        .await
        .unwrap();
    query.await.unwrap();
    follow(&b.server, None, &free()).await.unwrap();
    receives_nothing(&b, &a).await;
}

/// Clients wait for these steps in a failover, and every connection costs them milliseconds.
#[tokio::test]
async fn the_verification_and_later_observations_reuse_the_monitoring_connection() {
    let dir = TestDir::new();
    let a = writing_primary(&dir).await;
    let mut options = options("b1", dir.path());
    let logged = ("log_connections".to_owned(), "on".to_owned());
    options.parameters.extend([logged]);
    let b = standby_with(options, &a).await;
    streams(&b).await;
    let connections = || {
        let log = std::fs::read_to_string(b.server.state_dir().log_path()).unwrap();
        log.matches("connection authorized").count()
    };
    let before = connections();
    assert!(before > 0, "connections are logged");

    follow(&b.server, None, &free()).await.unwrap();

    assert_eq!(connections(), before);
    assert_eq!(running(&b).await.upstream, None);
    // Until replay has caught up, the timeline may change and is queried again.
    eventually(PATIENCE, "an observation opens no connection", async || {
        let before = connections();
        assert_eq!(running(&b).await.timeline, Some(Timeline(1)));
        (connections() == before).then_some(())
    })
    .await;
}
