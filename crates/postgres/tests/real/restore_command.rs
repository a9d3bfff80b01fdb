//! A segment from the archive replaces the one in `pg_wal` only if no valid WAL is lost.

use crate::servers::{free, primary, running, standby, standby_with};
use crate::wal::{
    PAGE, SEGMENT, await_received, await_replayed, commit, large_record, lsn, options_with_check,
    pause_at, segment_name, segment_path, zero_from,
};
use pgherd_postgres::{promote, start_replica, stop_fast};
use pgherd_state_file::names::ARCHIVE_GIVEN_UP;
use pgherd_testkit::postgres::{TestDir, TestPostgres};
use pgherd_types::{Lsn, Timeline};
use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

const REJECTED: &str = "pgherd: rejected";

/// A standby that has received 100 rows in a segment that its paused replay has not reached. The
/// archive has a partial copy of that segment with one row.
struct Lagging {
    primary: TestPostgres,
    standby: TestPostgres,
    archived: PathBuf,
    end: Lsn,
    dir: TestDir,
}

impl Lagging {
    /// With `in_users_file` the command is in an included file instead of pgherd's configuration.
    async fn new(in_users_file: bool) -> Self {
        let dir = TestDir::new();
        let primary = primary(&dir, "a1").await;
        let created = commit(&primary, "CREATE TABLE t (n int)").await;
        let mut options = options_with_check("b1", &dir);
        let command = format!("cp {}/%f %p", dir.path().display());
        if in_users_file {
            let file = dir.path().join("custom.conf");
            fs::create_dir(dir.path().join("conf.d")).unwrap();
            fs::write(&file, "include_dir 'conf.d'\n").unwrap();
            let line = format!("restore_command = '{command}'\n");
            fs::write(dir.path().join("conf.d/archive.conf"), line).unwrap();
            options.custom_conf = Some(file.display().to_string());
        } else {
            options.recovery_conf = Some([("restore_command".to_owned(), command)].into());
        }
        let standby = standby_with(options, &primary).await;
        await_received(&standby, commit(&primary, "INSERT INTO t VALUES (0)").await).await;
        pause_at(&standby, created).await;
        commit(&primary, "DELETE FROM t").await;
        commit(&primary, "SELECT pg_switch_wal()").await;
        let first_row = commit(&primary, "INSERT INTO t VALUES (1)").await;
        let end = commit(&primary, "INSERT INTO t SELECT generate_series(2, 100)").await;
        await_received(&standby, end).await;
        let archived = dir.path().join(segment_name(end));
        copy(&segment_path(&primary, end), &archived);
        zero_from(&archived, first_row);
        Self {
            primary,
            standby,
            archived,
            end,
            dir,
        }
    }

    async fn promote_and_count(&self) -> String {
        let server = &self.standby.server;
        promote(server, Timeline(2), Lsn(0), false, &free())
            .await
            .unwrap();
        let count = self.standby.sql("SELECT count(*) FROM t").await;
        count.unwrap().remove(0)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.standby.server.state_dir().log_path()).unwrap()
    }
}

fn copy(from: &Path, to: &Path) {
    fs::copy(from, to).unwrap();
    fs::set_permissions(to, fs::Permissions::from_mode(0o644)).unwrap();
}

#[tokio::test]
async fn a_partial_segment_does_not_replace_received_wal_during_a_promotion() {
    for in_users_file in [false, true] {
        let scene = Lagging::new(in_users_file).await;
        scene.primary.server.kill_all().unwrap();
        assert_eq!(scene.promote_and_count().await, "100");
        let (log, segment) = (scene.log(), segment_name(scene.end));
        let parts = [REJECTED, segment.as_str(), "local"];
        let is_rejection = |line: &str| parts.iter().all(|part| line.contains(part));
        assert!(log.lines().any(is_rejection), "{log}");
    }
}

#[tokio::test]
async fn a_partial_segment_does_not_replace_received_wal_at_a_start() {
    let scene = Lagging::new(false).await;
    scene.primary.server.kill_all().unwrap();
    stop_fast(&scene.standby.server, &free()).await.unwrap();
    start_replica(&scene.standby.server, None, &free()).unwrap();
    await_replayed(&scene.standby, scene.end).await;
    assert_eq!(scene.promote_and_count().await, "100");
}

#[tokio::test]
async fn received_wal_is_kept_if_the_pgherd_binary_is_missing() {
    let scene = Lagging::new(false).await;
    scene.primary.server.kill_all().unwrap();
    fs::remove_file(scene.dir.path().join("pgherd")).unwrap();
    assert_eq!(scene.promote_and_count().await, "100");
    assert!(scene.log().contains("segment check"), "{}", scene.log());
}

#[tokio::test]
async fn the_archive_is_used_if_it_holds_more_wal() {
    let scene = Lagging::new(false).await;
    stop_fast(&scene.standby.server, &free()).await.unwrap();
    commit(&scene.primary, "INSERT INTO t VALUES (101)").await;
    commit(&scene.primary, "SELECT pg_switch_wal()").await;
    let end = commit(&scene.primary, "INSERT INTO t VALUES (102)").await;
    scene.primary.server.kill_all().unwrap();
    copy(&segment_path(&scene.primary, scene.end), &scene.archived);
    let next = scene.dir.path().join(segment_name(end));
    copy(&segment_path(&scene.primary, end), &next);
    // The next local segment is a recycled one.
    copy(&scene.archived, &segment_path(&scene.standby, end));
    start_replica(&scene.standby.server, None, &free()).unwrap();
    await_replayed(&scene.standby, end).await;
    assert!(running(&scene.standby).await.in_recovery);
    assert_eq!(scene.promote_and_count().await, "102");
    assert!(!scene.log().contains(REJECTED), "{}", scene.log());
}

#[tokio::test]
async fn a_promotion_reads_the_archive_right_after_a_hung_command_was_terminated() {
    let scene = Lagging::new(false).await;
    let server = &scene.standby.server;
    stop_fast(server, &free()).await.unwrap();
    commit(&scene.primary, "INSERT INTO t VALUES (101)").await;
    scene.primary.server.kill_all().unwrap();
    start_replica(server, None, &free()).unwrap();
    await_replayed(&scene.standby, scene.end).await;
    fs::write(server.state_dir().path().join(ARCHIVE_GIVEN_UP), "").unwrap();
    copy(&segment_path(&scene.primary, scene.end), &scene.archived);
    assert_eq!(scene.promote_and_count().await, "101");
}

#[tokio::test]
async fn the_archive_supplies_a_newer_timeline() {
    let scene = Lagging::new(false).await;
    let c = standby(&scene.dir, "c1", &scene.primary).await;
    await_received(
        &c,
        commit(&scene.primary, "INSERT INTO t VALUES (101)").await,
    )
    .await;
    stop_fast(&scene.standby.server, &free()).await.unwrap();
    scene.primary.server.kill_all().unwrap();
    promote(&c.server, Timeline(2), Lsn(0), false, &free())
        .await
        .unwrap();
    let end = commit(&c, "INSERT INTO t VALUES (102)").await;
    c.server.kill_all().unwrap();
    for entry in fs::read_dir(c.server.options().data_dir.join("pg_wal")).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_string_lossy().starts_with("00000002") {
            copy(&entry.path(), &scene.dir.path().join(entry.file_name()));
        }
    }
    start_replica(&scene.standby.server, None, &free()).unwrap();
    await_replayed(&scene.standby, end).await;
    let count = scene.standby.sql("SELECT count(*) FROM t").await;
    assert_eq!(count.unwrap(), ["102"]);
}

/// The segment begins and ends inside a record, and has small records in between.
#[tokio::test]
async fn the_copy_with_more_valid_wal_wins_wherever_the_other_one_ends() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    commit(&a, "CREATE TABLE t (n int)").await;
    commit(
        &a,
        "SELECT pg_create_physical_replication_slot('keep', true)",
    )
    .await;
    commit(&a, "SELECT pg_switch_wal()").await;
    let small = commit(&a, &large_record(SEGMENT)).await;
    let large = commit(&a, "INSERT INTO t SELECT generate_series(1, 1000)").await;
    commit(&a, &large_record(SEGMENT)).await;
    assert!(lsn(&a, "pg_current_wal_lsn()").await.0 / SEGMENT > large.0 / SEGMENT);
    a.server.kill_all().unwrap();
    let begin = small.0 - small.0 % SEGMENT;
    let local = segment_path(&a, small);
    let (complete, restored) = (dir.path().join("complete"), dir.path().join("restored"));
    copy(&local, &complete);
    let is_accepted = || {
        let mut check = Command::new(env!("CARGO_BIN_EXE_test-segment-check"));
        check.arg("--check-restored-segment");
        let output = check.arg(&local).arg(&restored).output().unwrap();
        let logged = String::from_utf8_lossy(&output.stderr).starts_with(REJECTED);
        assert_eq!(output.status.code(), Some(i32::from(logged)));
        !logged
    };
    type Damage = fn(&Path, Lsn);
    let stale_tail: Damage = |path, from| {
        let file = fs::File::options().write(true).open(path).unwrap();
        let offset = from.0 % SEGMENT;
        file.write_all_at(&vec![0x5A; (SEGMENT - offset) as usize], offset)
            .unwrap();
    };
    let truncation: Damage = |path, from| {
        let file = fs::File::options().write(true).open(path).unwrap();
        file.set_len(from.0 % SEGMENT).unwrap();
    };
    let ends = [begin, begin + 100, small.0, large.0, begin + SEGMENT - PAGE];
    for end in ends.into_iter().chain([begin + SEGMENT - 8]).map(Lsn) {
        for (kind, damage) in [zero_from, stale_tail, truncation].into_iter().enumerate() {
            for (shorter, longer) in [(&restored, &local), (&local, &restored)] {
                copy(&complete, shorter);
                copy(&complete, longer);
                damage(shorter, end);
                assert_eq!(is_accepted(), shorter == &local, "damage {kind} at {end}");
            }
        }
    }
    copy(&complete, &local);
    assert!(is_accepted(), "identical copies");
}
