//! Permissions of PostgreSQL's files, and files that prevent a start.

use crate::servers::{free, primary, primary_with, standby_with};
use pgherd_postgres::{clone_from, reload_config, start_primary, start_replica, stop_fast};
use pgherd_testkit::postgres::{TestDir, TestPostgres, options};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[tokio::test]
async fn configuration_files_keep_their_modes() {
    let (dir, etc) = (TestDir::new(), TestDir::new());
    for (name, mode) in [("postgresql.conf", 0o644), ("pg_hba.conf", 0o640)] {
        fs::write(etc.path().join(name), "# from a package\n").unwrap();
        set_mode(&etc.path().join(name), mode);
    }
    let mut own = options("a1", dir.path());
    own.config_dir = Some(etc.path().to_owned());
    let _server = primary_with(own).await;
    for (name, wanted) in [
        ("postgresql.conf", 0o644),
        ("postgresql.base.conf", 0o644),
        ("pg_hba.conf", 0o640),
        ("pg_hba.conf.original", 0o640),
    ] {
        assert_eq!(mode(&etc.path().join(name)), wanted, "{name}");
    }
}

#[tokio::test]
async fn with_group_access_the_group_can_read_every_file() {
    let dir = TestDir::new();
    let mut own = options("a1", dir.path());
    own.initdb.push(("allow-group-access".to_owned(), None));
    let a = primary_with(own).await;
    let b = standby_with(options("b1", dir.path()), &a).await;
    for it in [&a, &b] {
        stop_fast(&it.server, &free()).await.unwrap();
        let entries = fs::read_dir(&it.server.options().data_dir).unwrap();
        for path in entries.map(|entry| entry.unwrap().path()) {
            assert_eq!(mode(&path) & 0o047, 0o040, "{}", path.display());
        }
    }
}

#[tokio::test]
async fn a_restart_is_refused_while_the_configuration_cannot_be_written() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    // Unlike permissions, this obstacle also stops root.
    let obstacle = a.server.options().data_dir.join("postgresql.conf.new");
    fs::create_dir(&obstacle).unwrap();
    a.server.try_next_start();
    let cause = a.server.refuses_next_start().unwrap_or_default();
    assert!(
        cause.to_string().contains("could not write")
            && cause.to_string().contains("postgresql.conf"),
        "{cause}"
    );
    fs::remove_dir(&obstacle).unwrap();
    a.server.try_next_start();
    assert_eq!(a.server.refuses_next_start(), None);
    assert!(!obstacle.exists(), "the test leaves no file behind");
    assert_eq!(reload_config(&a.server).await, Ok(true));
}

#[tokio::test]
async fn harmless_leftovers_do_not_prevent_a_start() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = TestPostgres::open(options("b1", dir.path())).unwrap();
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap();
    stop_fast(&a.server, &free()).await.unwrap();
    let data = |it: &TestPostgres| it.server.options().data_dir.clone();
    for it in [&a, &b] {
        let own = it.server.options();
        let socket_lock = dir
            .path()
            .join(format!(".s.PGSQL.{}.lock", own.listen_port));
        let key = data(it).join("server.key");
        for file in [&data(it).join("postmaster.pid"), &socket_lock, &key] {
            fs::write(file, "").unwrap();
            let (uid, gid) = own.run_as.unzip();
            chown(file, uid, gid).unwrap();
        }
        set_mode(&key, 0o644);
        set_mode(&data(it), 0o755);
        for name in ["pg_notify", "pg_twophase"] {
            fs::remove_dir_all(data(it).join(name)).unwrap();
        }
    }
    start_replica(&b.server, None, &free()).unwrap();
    assert_eq!(mode(&data(&b)), 0o700);
    assert_eq!(mode(&data(&b).join("server.key")), 0o600);
    // This directory is not a fresh backup, so it may have lost prepared transactions.
    let refused = start_primary(&a.server, &free()).unwrap_err().to_string();
    assert!(refused.contains("pg_twophase"), "{refused}");
}
