//! The WAL that a former primary has not archived is preserved, and is archived exactly once.

use crate::servers::free;
use pgherd_postgres::operations::ready_wal::PrimaryCommand;
use pgherd_postgres::operations::unarchived_wal;
use pgherd_postgres::server::archive_status;
use pgherd_postgres::{
    OperationControl, OperationError, PostgresOptions, start_primary, start_replica, stop_fast,
};
use pgherd_testkit::postgres::{
    TestDir, TestPostgres, options, replace_program, run_as, server_programs,
};
use std::fs;
use std::os::unix::fs::chown;
use std::sync::LazyLock;

/// A primary that has crashed during an outage of the archive, and its three or more waiting
/// segments. The command archives into `archive` in the data directory once that exists.
async fn crashed_primary(mut options: PostgresOptions) -> (TestPostgres, Vec<String>) {
    for (name, value) in [
        ("archive_mode", "on"),
        ("archive_command", "cp %p archive/%f"),
    ] {
        options.parameters.insert(name.to_owned(), value.to_owned());
    }
    let primary = TestPostgres::bootstrapped(options).await.unwrap();
    start_primary(&primary.server, &free()).unwrap();
    for table in ["a", "b", "c"] {
        let statements = format!("CREATE TABLE {table} (); SELECT pg_switch_wal()");
        primary.sql(&statements).await.unwrap();
    }
    primary.server.kill_all().unwrap();
    let waiting = unarchived_wal::waiting(&primary.server);
    assert!(waiting.len() >= 3, "{waiting:?}");
    (primary, waiting)
}

#[tokio::test]
async fn saving_wal_on_another_volume_can_be_cancelled() {
    static CONTROL: LazyLock<OperationControl> = LazyLock::new(free);
    let dir = TestDir::new();
    let other_volume = dir.on_another_file_system();
    let mut options = options("a1", dir.path());
    options.state_dir = Some(other_volume.path().join("state"));
    // The free space is checked before each copy.
    options.free_bytes = |path| {
        if path.ends_with("unarchived") {
            CONTROL.cancel();
        }
        Ok(u64::MAX)
    };
    let (former, waiting) = crashed_primary(options).await;
    let saved = || {
        let dir = unarchived_wal::dir(&former.server);
        let saved = waiting.iter().filter(|name| dir.join(name).exists());
        saved.count()
    };

    let result = unarchived_wal::save_waiting(&former.server, &CONTROL);
    assert_eq!((result, saved()), (Err(OperationError::Cancelled), 1));

    unarchived_wal::save_waiting(&former.server, &free()).unwrap();
    assert_eq!(saved(), waiting.len());
}

#[tokio::test]
async fn a_start_does_not_wait_until_wal_is_copied_to_another_volume() {
    let dir = TestDir::new();
    let other_volume = dir.on_another_file_system();
    let mut options = options("a1", dir.path());
    options.state_dir = Some(other_volume.path().join("state"));
    options.free_bytes = |_| Ok(u64::MAX);
    let (former, waiting) = crashed_primary(options).await;
    let (server, saved) = (&former.server, unarchived_wal::dir(&former.server));
    let oldest = server.options().data_dir.join("pg_wal").join(&waiting[0]);
    let content = fs::read(&oldest).unwrap();

    start_replica(server, None, &free()).unwrap();
    assert!(!waiting.iter().any(|name| saved.join(name).exists()));

    // As a restartpoint does, while the agent archives another file.
    stop_fast(server, &free()).await.unwrap();
    let status = archive_status::path(&server.options().data_dir, &waiting[0], "ready");
    let _ = [oldest, status].map(fs::remove_file);
    archive_status::mark_done(&server.options().data_dir, &waiting[1]).unwrap();
    unarchived_wal::forget(server, &waiting[1]).unwrap();

    unarchived_wal::save_waiting(server, &free()).unwrap();
    assert!(fs::read(saved.join(&waiting[0])).unwrap() == content);
    assert!(!saved.join(&waiting[1]).exists() && saved.join(&waiting[2]).exists());
    assert!(!unarchived_wal::has_held(server));
}

#[tokio::test]
async fn held_wal_survives_when_an_operation_and_the_backlog_keeper_both_save_it() {
    let dir = TestDir::new();
    let other_volume = dir.on_another_file_system();
    let mut options = options("a1", dir.path());
    options.state_dir = Some(other_volume.path().join("state"));
    options.free_bytes = |_| Ok(u64::MAX);
    let (former, waiting) = crashed_primary(options).await;
    let server = &former.server;
    assert_eq!(unarchived_wal::hold_waiting(server), Ok(true));

    std::thread::scope(|threads| {
        for _ in 0..8 {
            threads.spawn(|| unarchived_wal::save_held(server, &free()).unwrap());
        }
    });
    let mut lost = waiting;
    lost.retain(|name| !unarchived_wal::dir(server).join(name).exists());
    assert_eq!(lost, [""; 0]);
}

#[tokio::test]
async fn copied_wal_is_marked_as_archived_although_one_status_cannot_be_written() {
    let dir = TestDir::new();
    let (member, waiting) = crashed_primary(options("a1", dir.path())).await;
    let (server, [unwritable, preserved]) = (&member.server, [&waiting[0], &waiting[1]]);
    let data_dir = &server.options().data_dir;
    fs::create_dir(archive_status::path(data_dir, unwritable, "done")).unwrap();
    unarchived_wal::save_ready(server, preserved).unwrap();

    unarchived_wal::leave_copied_to_source(server);
    assert_eq!(unarchived_wal::waiting(server), waiting[..2]);
}

#[tokio::test]
async fn a_backlog_is_archived_without_running_a_server_binary_for_each_file() {
    let dir = TestDir::new();
    let (runs, mut programs) = (dir.path().join("runs"), server_programs());
    for name in ["postgres", "pg_controldata"] {
        let script = format!(
            "echo {name} >> {}\nexec {}/{name} \"$@\"",
            runs.display(),
            server_programs().display()
        );
        replace_program(&dir.path().join(name), &programs, name, &script);
        programs = dir.path().join(name);
    }
    let (former, waiting) = crashed_primary(options("a1", dir.path())).await;
    let mut counted = former.server.options().clone();
    drop(former);
    counted.bin_dir = Some(programs);
    let former = TestPostgres::open(counted).unwrap();
    let (server, data_dir) = (&former.server, &former.server.options().data_dir);
    let archive = data_dir.join("archive");
    fs::create_dir(&archive).unwrap();
    let (user, group) = run_as().unzip();
    chown(&archive, user, group).unwrap();

    let command = PrimaryCommand::of(server).unwrap();
    let runs_after = |name: &String| {
        let file = data_dir.join("pg_wal").join(name);
        command.archive(server, &file, name).unwrap();
        assert!(archive.join(name).exists());
        fs::read_to_string(&runs).unwrap()
    };
    let after_first = runs_after(&waiting[0]);
    for name in &waiting[1..] {
        assert_eq!(runs_after(name), after_first);
    }
}
