//! The padding after a forced segment switch is reported, so that it is not mistaken for lag.

use crate::servers::{free, primary, primary_with, standby};
use crate::wal::{PAGE, SEGMENT, await_replayed, commit, large_record, lsn, segment_path};
use pgherd_postgres::{promote, stop_fast};
use pgherd_testkit::postgres::{TestDir, TestPostgres, options};
use pgherd_types::{Lsn, Server, Timeline, WalPadding};
use std::process::Command;

async fn padding(server: &TestPostgres) -> Option<WalPadding> {
    server.observer.observe().await.state.wal_padding
}

async fn switch_segment(primary: &TestPostgres) -> WalPadding {
    let start = lsn(primary, "pg_switch_wal()").await;
    let end = Lsn(start.0.next_multiple_of(SEGMENT));
    WalPadding { start, end }
}

/// The start of the last record in the segment of `position`, according to `pg_waldump`.
fn last_record(server: &TestPostgres, position: Lsn) -> Lsn {
    let mut command = Command::new(server.server.options().program("pg_waldump"));
    command.arg(format!("--start={position}"));
    let output = command
        .arg(segment_path(server, position))
        .output()
        .unwrap();
    let records = String::from_utf8(output.stdout).unwrap();
    let (_, last) = records.rsplit_once(", lsn: ").unwrap();
    last.split_once(',').unwrap().0.parse().unwrap()
}

#[tokio::test]
async fn a_running_primary_reports_the_padding_before_its_current_segment() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    commit(&a, "CREATE TABLE t (n int)").await;
    let switched = switch_segment(&a).await;
    assert_eq!(padding(&a).await, Some(switched));
    await_replayed(&b, commit(&a, "INSERT INTO t VALUES (1)").await).await;
    assert_eq!(padding(&a).await, Some(switched));
    assert_eq!(padding(&b).await, None);
    promote(&b.server, Timeline(2), Lsn(0), false, &free())
        .await
        .unwrap();
    assert_eq!(padding(&b).await, Some(switched), "on the parent timeline");
    commit(&a, &large_record(SEGMENT)).await;
    assert_eq!(padding(&a).await, None);
}

#[tokio::test]
async fn the_first_observation_after_a_shutdown_with_archiving_has_the_padding() {
    for is_recycled in [false, true] {
        let dir = TestDir::new();
        let mut options = options("a1", dir.path());
        let archiving = [("archive_mode", "on"), ("archive_command", "true")];
        options
            .parameters
            .extend(archiving.map(|(n, v)| (n.into(), v.into())));
        let a = primary_with(options).await;
        let flushed = commit(&a, "CREATE TABLE t (n int)").await;
        padding(&a).await;
        stop_fast(&a.server, &free()).await.unwrap();
        let switch = last_record(&a, flushed);
        if is_recycled {
            std::fs::remove_file(segment_path(&a, flushed)).unwrap();
        }
        let state = a.observer.observe().await.state;
        assert_eq!(state.server, Server::Stopped);
        let WalPadding { start, end } = state.wal_padding.unwrap();
        assert_eq!(end.0, flushed.0.next_multiple_of(SEGMENT));
        assert_eq!(state.control().unwrap().checkpoint_lsn.ahead_of(end), 40);
        // The switch record has 24 bytes, and may contain a page header.
        let crosses_page = switch.0 % PAGE + 24 > PAGE;
        assert_eq!(start.ahead_of(switch), if crosses_page { 48 } else { 24 });
    }
}
