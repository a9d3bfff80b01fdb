//! A promotion does not complete below the position that won the election.

use crate::servers::{free, primary, running, script, standby_with};
use crate::wal::{
    PAGE, SEGMENT, await_received, commit, large_record, pause_at, segment_path, zero_from,
};
use pgherd_postgres::{Outcome, PostgresOptions, promote};
use pgherd_postmaster::find_postmaster;
use pgherd_testkit::postgres::{TestDir, TestPostgres, options};
use pgherd_types::{Lsn, Timeline};
use std::fs;

/// A paused standby of a dead primary. It has not replayed a row, a segment switch, a second row
/// and a large record.
struct Elected {
    standby: TestPostgres,
    first_row: Lsn,
    second_row: Lsn,
    end: Lsn,
    dir: TestDir,
}

impl Elected {
    async fn new(arrange: impl FnOnce(&TestDir, &mut PostgresOptions)) -> Self {
        let dir = TestDir::new();
        let a = primary(&dir, "a1").await;
        let mut options = options("b1", dir.path());
        arrange(&dir, &mut options);
        let standby = standby_with(options, &a).await;
        pause_at(&standby, commit(&a, "CREATE TABLE t (n int)").await).await;
        commit(&a, "SELECT pg_switch_wal()").await;
        let first_row = commit(&a, "INSERT INTO t VALUES (1)").await;
        commit(&a, "SELECT pg_switch_wal()").await;
        let second_row = commit(&a, "INSERT INTO t VALUES (2)").await;
        let end = commit(&a, &large_record(10 * PAGE)).await;
        await_received(&standby, end).await;
        a.server.kill_all().unwrap();
        Self {
            standby,
            first_row,
            second_row,
            end,
            dir,
        }
    }

    fn lose_wal_from(&self, position: Lsn) {
        zero_from(&segment_path(&self.standby, position), position);
    }

    async fn promote(&self, min_lsn: Lsn) -> Outcome<()> {
        promote(&self.standby.server, Timeline(2), min_lsn, false, &free()).await
    }

    async fn has_both_rows(&self) {
        let rows = self.standby.sql("SELECT n FROM t ORDER BY n").await;
        assert_eq!(rows.unwrap(), ["1", "2"]);
    }
}

#[tokio::test]
async fn a_paused_standby_is_promoted_with_all_received_wal() {
    let scene = Elected::new(|_, _| ()).await;
    let position = running(&scene.standby).await.position().unwrap();
    scene.promote(position).await.unwrap();
    scene.has_both_rows().await;
}

#[tokio::test]
async fn a_delayed_standby_is_promoted_with_all_received_wal() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut options = options("b1", dir.path());
    let delay = ("recovery_min_apply_delay".to_owned(), "1h".to_owned());
    options.recovery_conf = Some([delay].into());
    let b = standby_with(options, &a).await;
    commit(&a, "CREATE TABLE t AS SELECT 1").await;
    let end = commit(&a, "SELECT pg_switch_wal()").await;
    await_received(&b, end).await;
    a.server.kill_all().unwrap();
    promote(&b.server, Timeline(2), end, false, &free())
        .await
        .unwrap();
    assert_eq!(b.sql("TABLE t").await.unwrap(), ["1"]);
}

#[tokio::test]
async fn an_incomplete_last_record_does_not_block_the_promotion() {
    let scene = Elected::new(|_, _| ()).await;
    let received = Lsn(scene.second_row.0.next_multiple_of(PAGE) + 3 * PAGE);
    scene.lose_wal_from(received);
    scene.promote(received).await.unwrap();
    scene.has_both_rows().await;
}

#[tokio::test]
async fn the_promotion_is_not_requested_if_received_wal_is_missing() {
    let scene = Elected::new(|_, _| ()).await;
    // The last commit, the middle of a record, and a gap before a later segment.
    for lost_from in [scene.end.0 - 16, scene.end.0 - 2 * PAGE, scene.first_row.0] {
        let segment = segment_path(&scene.standby, Lsn(lost_from));
        let intact = fs::read(&segment).unwrap();
        scene.lose_wal_from(Lsn(lost_from));
        let error = scene.promote(scene.end).await.unwrap_err().to_string();
        assert!(
            error.contains("pg_wal") && error.contains(&scene.end.to_string()),
            "{error}"
        );
        assert!(running(&scene.standby).await.in_recovery);
        fs::write(&segment, intact).unwrap();
    }
    scene.promote(scene.end).await.unwrap();
    scene.has_both_rows().await;
}

#[tokio::test]
async fn a_server_that_was_promoted_below_the_floor_is_stopped() {
    // restore_command runs when the promotion resumes replay, which is after the check of pg_wal.
    let scene = Elected::new(|dir, options| {
        let remove = "test -e $dir/segment && rm -f \"$(cat $dir/segment)\"; exit 1";
        let command = script(dir.path(), "restore", remove);
        options.recovery_conf = Some([("restore_command".to_owned(), command)].into());
    })
    .await;
    assert!(scene.end.0 / SEGMENT > scene.first_row.0 / SEGMENT);
    let segment = segment_path(&scene.standby, scene.end);
    fs::write(scene.dir.path().join("segment"), segment.to_str().unwrap()).unwrap();
    let (server, control) = (&scene.standby.server, free());
    let error = promote(server, Timeline(2), scene.end, false, &control).await;
    let error = error.unwrap_err().to_string();
    assert!(
        error.contains("timeline 2") && error.contains(&scene.end.to_string()),
        "{error}"
    );
    assert!(control.take_promotion().is_none());
    assert!(find_postmaster(&server.options().data_dir).is_none());
}
