//! The cleanup after a failed replica method or bootstrap: the next attempt can succeed, and the
//! files of users and of other clusters survive.

use crate::methods::{copies, method, run_as_server, streams, with};
use crate::servers::{free, primary, script};
use pgherd_postgres::{
    BootstrapMethod, PostgresOptions, bootstrap, clone_from, start_primary, state_dir, stop_fast,
};
use pgherd_testkit::postgres::{TestDir, TestPostgres, options};
use serde_json::json;
use std::fs;

/// Runs shell code in the test directory, as the servers' user. The code connects to no server.
fn shell(dir: &TestDir, code: &str) {
    run_as_server(
        &format!("set -e; cd {}; {code}", dir.path().display()),
        5432,
    );
}

/// The number of files in the test directory with this name.
fn count(dir: &TestDir, name: &str) -> usize {
    let found = std::process::Command::new("find")
        .arg(dir.path())
        .args(["-name", name])
        .output();
    String::from_utf8_lossy(&found.unwrap().stdout)
        .lines()
        .count()
}

#[tokio::test]
async fn a_bootstrap_is_retried_although_its_wal_directory_has_a_users_file() {
    let dir = TestDir::new();
    let mut own = options("a1", dir.path());
    shell(&dir, "mkdir wal; echo mine > wal/notes");
    let body = format!(
        "set -e; test ! -e $dir/wal/archive_status; {} -N -U postgres -D $datadir
         mv $datadir/pg_wal/* $dir/wal; rmdir $datadir/pg_wal; ln -s $dir/wal $datadir/pg_wal
         test -e $dir/repaired",
        own.program("initdb").display()
    );
    let section = json!({"command": script(dir.path(), "restore", &body)});
    own.bootstrap_tool =
        BootstrapMethod::from_section("own", section.as_object().unwrap()).unwrap();
    let a = TestPostgres::open(own).unwrap();
    bootstrap(&a.server, &free()).await.unwrap_err();
    shell(&dir, "touch repaired");
    bootstrap(&a.server, &free()).await.unwrap();
    assert!(dir.path().join("wal/notes").exists());
    assert_eq!(count(&dir, "archive_status"), 2, "the failed WAL is kept");
}
