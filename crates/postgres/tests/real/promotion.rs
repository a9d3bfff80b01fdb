//! The steps around a promotion that only matter if a failure follows.

use crate::servers::{PATIENCE, free, primary, running, standby, standby_with};
use pgherd_postgres::{analyze_changed_tables, promote, promotion_is_unfinished};
use pgherd_process::PidFd;
use pgherd_testkit::eventually::{eventually, eventually_blocking};
use pgherd_testkit::postgres::{TestDir, options};
use pgherd_testkit::process::await_stopped;
use pgherd_types::{Lsn, Timeline};
use rustix::process::Signal;
use std::time::Duration;

/// A promotion request cannot be withdrawn, so the next agent must learn of an unfinished one.
#[tokio::test]
async fn the_marker_exists_from_the_request_until_the_promotion_ends() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    running(&b).await;
    let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'";
    let pid: i32 = b.sql(query).await.unwrap()[0].parse().unwrap();
    let startup = PidFd::open(pid).unwrap();
    startup.signal(Signal::STOP).unwrap();
    await_stopped(pid.unsigned_abs());
    assert!(!promotion_is_unfinished(&b.server));

    let server = b.server.clone();
    let observer = std::thread::spawn(move || {
        let request = server.options().data_dir.join("promote");
        eventually_blocking(PATIENCE, "the promotion is requested", || {
            request.exists().then_some(())
        });
        let was_marked = promotion_is_unfinished(&server);
        startup.signal(Signal::CONT).unwrap();
        was_marked
    });
    let result = promote(&b.server, Timeline(2), Lsn(0), false, &free()).await;

    assert_eq!(result, Ok(()));
    assert!(observer.join().unwrap(), "the marker precedes the request");
    assert!(!promotion_is_unfinished(&b.server));
}

/// PostgreSQL's own checkpoint is spread over minutes, and pg_rewind sees the old timeline until it
/// completes. Only the `CHECKPOINT` command has the flag `wait`.
#[tokio::test]
async fn the_checkpoint_after_a_promotion_is_hurried_only_for_a_rewind() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut options = options("b1", dir.path());
    let (name, value) = ("log_checkpoints".to_owned(), "on".to_owned());
    options.parameters.insert(name, value);
    let b = standby_with(options, &a).await;
    running(&b).await;

    let result = promote(&b.server, Timeline(2), Lsn(0), false, &free()).await;

    assert_eq!(result, Ok(()));
    let log = || std::fs::read_to_string(b.server.state_dir().log_path()).unwrap();
    let is_requested = |line: &str| line.contains("checkpoint starting:") && line.contains(" wait");
    eventually(PATIENCE, "PostgreSQL's checkpoint starts", async || {
        log().contains("checkpoint starting:").then_some(())
    })
    .await;
    assert!(!log().lines().any(is_requested));

    pgherd_postgres::checkpoint_for_rewind(b.server.clone()).await;

    let timeline = b
        .sql("SELECT timeline_id FROM pg_control_checkpoint()")
        .await;
    assert_eq!(timeline.unwrap(), ["2"]);
    assert!(log().lines().any(is_requested));
}

/// Without a checkpoint, the deletion is only in the shared buffers, and the file shows no change.
#[tokio::test]
async fn a_changed_table_is_analyzed_although_the_checkpoint_stalls() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let create = "CREATE TABLE changed AS SELECT generate_series(1, 900) AS id";
    a.sql(create).await.unwrap();
    a.sql("VACUUM ANALYZE changed").await.unwrap();
    let mut options = options("b1", dir.path());
    for (name, value) in [("autovacuum", "on"), ("bgwriter_lru_maxpages", "0")] {
        options.parameters.insert(name.to_owned(), value.to_owned());
    }
    let b = standby_with(options, &a).await;
    running(&b).await;
    a.sql("DELETE FROM changed WHERE id > 400").await.unwrap();
    eventually(PATIENCE, "the deletion is replayed", async || {
        (b.sql("SELECT count(*) FROM changed").await.ok()? == ["400"]).then_some(())
    })
    .await;
    let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let pid: i32 = b.sql(query).await.unwrap()[0].parse().unwrap();
    let checkpointer = PidFd::open(pid).unwrap();
    checkpointer.signal(Signal::STOP).unwrap();
    await_stopped(pid.unsigned_abs());
    assert_eq!(b.sql("SELECT pg_promote()").await.unwrap(), ["t"]);

    let analysis = analyze_changed_tables(&b.server, Duration::from_secs(1));
    let result = tokio::time::timeout(PATIENCE, analysis).await;

    checkpointer.signal(Signal::CONT).unwrap();
    result.expect("the analysis stops waiting").unwrap();
    let rows = "SELECT reltuples FROM pg_class WHERE relname = 'changed'";
    assert_eq!(b.sql(rows).await.unwrap(), ["400"]);
}

/// `COPY FREEZE` marks the pages on every version, and a query does from PostgreSQL 19 on.
#[tokio::test]
async fn a_table_is_analyzed_although_its_changed_pages_are_all_visible() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    for statement in [
        "CREATE TABLE grown AS SELECT generate_series(1, 900) AS id",
        "VACUUM ANALYZE grown",
        "INSERT INTO grown SELECT generate_series(1, 9000)",
        "SELECT count(*) FROM grown",
        "CREATE TABLE loaded (id int); COPY loaded FROM PROGRAM 'seq 9000' (FREEZE)",
    ] {
        a.sql(statement).await.unwrap();
    }
    let mut options = options("b1", dir.path());
    for (name, value) in [("autovacuum", "on"), ("autovacuum_naptime", "1d")] {
        options.parameters.insert(name.to_owned(), value.to_owned());
    }
    let b = standby_with(options, &a).await;
    running(&b).await;
    assert_eq!(b.sql("SELECT pg_promote()").await.unwrap(), ["t"]);
    b.sql("CHECKPOINT").await.unwrap();

    analyze_changed_tables(&b.server, PATIENCE).await.unwrap();

    let rows =
        "SELECT reltuples FROM pg_class WHERE relname IN ('grown', 'loaded') ORDER BY relname";
    assert_eq!(b.sql(rows).await.unwrap(), ["9900", "9000"]);
}
