//! Servers that are started outside pgherd in the agent's data directory.

use crate::servers::{ended, free, primary, running, standby};
use pgherd_postgres::{
    OperationControl, OperationError, close_directory, open_directory, open_directory_at_exit,
    start_primary, start_replica, stop_fast,
};
use pgherd_postmaster::find_postmaster;
use pgherd_testkit::node::command;
use pgherd_testkit::postgres::{TestDir, TestPostgres, options, server_programs};
use pgherd_types::Instant;
use std::process::{Child, Stdio};

fn pg_ctl(it: &TestPostgres, order: &str) -> Child {
    let dir = &it.server.options().data_dir;
    let mut command = command(&server_programs().join("pg_ctl"), dir.parent().unwrap());
    command
        .args([order, "-w", "-s", "-D"])
        .arg(dir)
        .arg("-l")
        .arg(dir.join("by_hand.log"));
    command.stdin(Stdio::null()).spawn().unwrap()
}

fn pid(it: &TestPostgres) -> Option<i32> {
    find_postmaster(&it.server.options().data_dir).map(|postmaster| postmaster.pid)
}

#[tokio::test]
async fn a_server_started_outside_pgherd_is_taken_over() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    for it in [&a, &b] {
        let before = pid(it);
        let mut restart = pg_ctl(it, "restart");
        ended(before.unwrap());
        let started = match it.server.options().name.as_str() {
            "a1" => start_primary(&it.server, &free()),
            _ => start_replica(&it.server, Some(&a.upstream()), &free()),
        };
        assert_eq!(started, Ok(()));
        assert!(restart.wait().unwrap().success(), "pg_ctl succeeds");
        assert!(pid(it).is_some() && pid(it) != before);
        running(it).await;
    }
    // A server that must no longer be writable is stopped, regardless of who started it.
    let late = OperationControl::new(Some(Instant::from_millis(1)));
    assert_eq!(
        start_primary(&a.server, &late),
        Err(OperationError::TooLate)
    );
    assert_eq!(pid(&a), None);
}

#[tokio::test]
async fn a_directory_is_locked_only_when_no_server_is_running() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    assert_eq!(close_directory(&it.server), Ok(pid(&it)));
    it.server.kill_all().unwrap();
    let lock = it.server.options().data_dir.join("postmaster.pid");
    assert!(lock.exists(), "a killed server leaves its lock");
    assert_eq!(close_directory(&it.server), Ok(None));
    let text = std::fs::read_to_string(&lock).unwrap();
    assert!(
        text.starts_with(&format!("-{}\n", std::process::id())),
        "{text}"
    );
    assert_eq!(close_directory(&it.server), Ok(None));
    start_primary(&it.server, &free()).unwrap();
    stop_fast(&it.server, &free()).await.unwrap();
    assert_eq!(close_directory(&it.server), Ok(None));
    open_directory(&it.server);
    assert!(!lock.exists());

    // A request that is executed after the agent's shutdown must not leave a lock file behind.
    assert_eq!(close_directory(&it.server), Ok(None));
    open_directory_at_exit(&it.server);
    assert_eq!(close_directory(&it.server), Ok(None));
    assert!(!lock.exists());
}

#[tokio::test]
async fn a_directory_is_locked_although_the_state_directory_is_on_another_file_system() {
    let dir = TestDir::new();
    let elsewhere = dir.on_another_file_system();
    let mut options = options("a1", dir.path());
    options.state_dir = Some(elsewhere.path().join("state"));
    let it = TestPostgres::bootstrapped(options).await.unwrap();
    assert_eq!(close_directory(&it.server), Ok(None));
    assert!(it.server.options().data_dir.join("postmaster.pid").exists());
}
