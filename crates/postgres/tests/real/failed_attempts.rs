//! The cleanup after a failed replica method or bootstrap: the next attempt can succeed, and the
//! files of users and of other clusters survive.

use crate::methods::{copies, method, run_as_server, streams, with};
use crate::scene::upstream_at;
use crate::servers::{ended, free, primary, script};
use pgherd_postgres::{
    BootstrapMethod, PostgresOptions, bootstrap, clone_by_basebackup, clone_from, start_primary,
    state_dir, stop_fast,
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

/// A member whose only method runs this code in its data directory, and then fails.
fn failing(dir: &TestDir, keep_data: bool, code: &str) -> PostgresOptions {
    let body = format!("mkdir -p $datadir/pg_tblspc; cd $datadir\n{code}\nexit 1");
    let section = json!({"command": script(dir.path(), "fails", &body), "keep_data": keep_data});
    with(
        options("b1", dir.path()),
        vec![method("fails", section)],
        &[],
    )
}

async fn create_tablespace(dir: &TestDir, server: &TestPostgres) {
    shell(dir, "mkdir space");
    let text = format!(
        "CREATE TABLESPACE s LOCATION '{}/space'",
        dir.path().display()
    );
    server.sql(&text).await.unwrap();
}

fn tablespace_mapping(dir: &TestDir) -> (String, Option<String>) {
    let mapping = format!("{0}/space={0}/copy", dir.path().display());
    ("tablespace-mapping".to_owned(), Some(mapping))
}

const RESTORE_VERSION: &str = "cp $dir/a1/PG_VERSION .";
const RESTORE_LINK: &str = "ln -sfn $dir/space pg_tblspc/16400";

#[tokio::test]
async fn the_empty_tablespace_of_a_stopped_cluster_survives() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    create_tablespace(&dir, &a).await;
    stop_fast(&a.server, &free()).await.unwrap();
    let code = format!("{RESTORE_VERSION}; {RESTORE_LINK}");
    let b = TestPostgres::open(failing(&dir, false, &code)).unwrap();
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap_err();
    start_primary(&a.server, &free()).unwrap();
    a.sql("CREATE TABLE t () TABLESPACE s").await.unwrap();
}

#[tokio::test]
async fn a_tablespace_that_a_running_cluster_creates_during_the_attempt_survives() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    a.sql("ALTER ROLE replicator SUPERUSER").await.unwrap();
    let code = format!(
        r#"{RESTORE_VERSION}; {RESTORE_LINK}; mkdir $dir/space
        {} "$conn" -c "CREATE TABLESPACE s LOCATION '$dir/space'" -c 'CREATE TABLE t TABLESPACE s AS SELECT 7'"#,
        a.server.options().program("psql").display()
    );
    let b = TestPostgres::open(failing(&dir, false, &code)).unwrap();
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap_err();
    assert_eq!(a.sql("TABLE t").await.unwrap(), ["7"]);
}

#[tokio::test]
async fn a_delta_restore_that_fails_early_does_not_adopt_a_foreign_tablespace() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    create_tablespace(&dir, &a).await;
    a.sql("CREATE TABLE t TABLESPACE s AS SELECT 7")
        .await
        .unwrap();
    for (keep_data, code) in [(true, RESTORE_LINK), (true, RESTORE_VERSION), (false, "")] {
        let b = TestPostgres::open(failing(&dir, keep_data, code)).unwrap();
        clone_from(&b.server, &a.upstream(), false, &free())
            .await
            .unwrap_err();
    }
    assert_eq!(a.sql("TABLE t").await.unwrap(), ["7"]);
}

#[tokio::test]
async fn a_failed_delta_restore_keeps_the_members_own_wal_directory() {
    keeps_wal_directory("test -L pg_wal && ln -sfn $dir/wal pg_wal").await;
    keeps_wal_directory("rm pg_wal; mkdir -p pg_wal/archive_status").await;
}

async fn keeps_wal_directory(code: &str) {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut own = failing(&dir, true, code);
    own.create_replica_methods.push("basebackup".to_owned());
    let b = TestPostgres::open(own).unwrap();
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap();
    shell(&dir, "mv b1/pg_wal wal; ln -s $PWD/wal b1/pg_wal");
    clone_from(&b.server, &a.upstream(), true, &free())
        .await
        .unwrap();
    assert_eq!(
        fs::read_link(dir.path().join("b1/pg_wal")).unwrap(),
        dir.path().join("wal")
    );
    streams(&b, &a).await;
}

#[tokio::test]
async fn a_tablespace_that_only_the_tablespace_map_names_does_not_block_the_next_method() {
    for (keep_data, version) in [
        (false, RESTORE_VERSION),
        (true, RESTORE_VERSION),
        (true, ":"),
    ] {
        let dir = TestDir::new();
        let a = primary(&dir, "a1").await;
        create_tablespace(&dir, &a).await;
        a.sql("CREATE TABLE t TABLESPACE s AS SELECT 7")
            .await
            .unwrap();
        let code = format!(
            "{version}; cp -a $dir/space $dir/copy
             printf '16400 %s\\n16401 %s\\n' $dir/copy $dir/space > tablespace_map"
        );
        let mut own = failing(&dir, keep_data, &code);
        own.create_replica_methods.push("basebackup".to_owned());
        own.basebackup.push(tablespace_mapping(&dir));
        let b = TestPostgres::open(own).unwrap();
        clone_from(&b.server, &a.upstream(), false, &free())
            .await
            .unwrap();
        streams(&b, &a).await;
        for server in [&a, &b] {
            assert_eq!(server.sql("TABLE t").await.unwrap(), ["7"]);
        }
    }
}

#[tokio::test]
async fn own_files_return_to_the_data_directory_after_repeated_failures() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let own = options("b1", dir.path());
    let copy = method(
        "copy",
        json!({"command": script(dir.path(), "copy", &copies(&own))}),
    );
    let works = with(own, vec![copy], &[]);
    let clone = async |options| {
        let b = TestPostgres::open(options).unwrap();
        clone_from(&b.server, &a.upstream(), true, &free()).await
    };
    clone(works.clone()).await.unwrap();
    shell(&dir, "echo mine > b1/notes");
    for code in ["rm -r ./*; mkdir base", "rm -r ./*", ""] {
        clone(failing(&dir, true, code)).await.unwrap_err();
    }
    clone(works).await.unwrap();
    assert!(dir.path().join("b1/notes").exists());
    assert_eq!(count(&dir, "notes"), 1);
}

/// Leaves the state directory as an agent does that is killed during a method.
async fn interrupted(dir: &TestDir, source: &TestPostgres) -> PostgresOptions {
    let own = failing(dir, false, "cp -p $datadir.pgherd/in_place $dir");
    let b = TestPostgres::open(own.clone()).unwrap();
    clone_from(&b.server, &source.upstream(), false, &free())
        .await
        .unwrap_err();
    shell(dir, "mv in_place b1.pgherd");
    own
}

#[tokio::test]
async fn what_an_operator_does_after_an_interrupted_method_survives_the_next_agent() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let own = interrupted(&dir, &a).await;
    shell(&dir, "mkdir b1; cp a1/PG_VERSION b1; echo mine > b1/notes");
    drop(TestPostgres::open(own).unwrap());
    assert!(!dir.path().join("b1").exists());
    assert_eq!(count(&dir, "notes"), 1);

    let own = interrupted(&dir, &a).await;
    let by_hand = format!(
        r#"{0} init -o -N -D b1; {0} start -l log -D b1 -o "-h '' -k $PWD"; {0} stop -D b1"#,
        own.program("pg_ctl").display()
    );
    shell(&dir, &by_hand);
    let record = state_dir(&own.data_dir).join("in_place");
    let cause = TestPostgres::open(own.clone()).err().unwrap().to_string();
    assert!(cause.contains(record.to_str().unwrap()), "{cause}");
    fs::remove_file(record).unwrap();
    let b = TestPostgres::open(own).unwrap();
    assert!(b.observer.observe().await.state.control().is_some());
}

#[tokio::test]
async fn a_cluster_that_returns_during_or_after_an_attempt_is_not_replaced() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let original = primary(&dir, "before").await;
    original.sql("CREATE TABLE t AS SELECT 7").await.unwrap();
    stop_fast(&original.server, &free()).await.unwrap();
    let fails = async |mut own: PostgresOptions, next: &[&str]| {
        own.create_replica_methods
            .extend(next.iter().map(|it| (*it).to_owned()));
        let b = TestPostgres::open(own).unwrap();
        clone_from(&b.server, &a.upstream(), false, &free())
            .await
            .unwrap_err();
    };
    let is_refused = || TestPostgres::open(options("b1", dir.path())).is_err();
    for keep_data in [false, true] {
        let returns = "cd ..; rm -r b1; mv before b1";
        fails(failing(&dir, keep_data, returns), &["basebackup"]).await;
        assert!(is_refused());
        shell(&dir, "mv b1 before");
    }
    interrupted(&dir, &a).await;
    shell(&dir, "cp -a before b1");
    assert!(is_refused());
    // A restored backup shows no sign of a server.
    shell(&dir, "rm b1/postmaster.opts");
    assert!(is_refused());
    shell(&dir, "rm -r b1");

    // A method that has written nothing leaves no record.
    fails(failing(&dir, true, "cd ..; rm -r b1"), &[]).await;
    shell(&dir, "mv before b1");
    let b = TestPostgres::open(options("b1", dir.path())).unwrap();
    start_primary(&b.server, &free()).unwrap();
    assert_eq!(b.sql("TABLE t").await.unwrap(), ["7"]);
}

#[tokio::test]
async fn a_tablespace_that_was_restored_before_the_version_file_is_cleared() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    create_tablespace(&dir, &a).await;
    let code = "cp -a $dir/space $dir/copy; ln -s $dir/copy pg_tblspc/16400";
    let b = TestPostgres::open(failing(&dir, false, code)).unwrap();
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap_err();
    assert_eq!(fs::read_dir(dir.path().join("copy")).unwrap().count(), 0);
}

#[tokio::test]
async fn the_previous_data_directory_returns_with_all_its_parts_or_not_at_all() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    create_tablespace(&dir, &a).await;
    a.sql("CREATE TABLE t TABLESPACE s AS SELECT 7")
        .await
        .unwrap();
    for (code, returns) in [
        (
            "mkdir $dir/copy/$(ls $dir/space); cd $dir/copy/PG_*; mkdir 5; touch 5/1",
            true,
        ),
        ("rm -r $dir/copy/.pgherd.old.*", false),
        (
            "rm -r $dir/b1.old.*; cp -r $dir/a1/PG_VERSION $dir/a1/global .",
            false,
        ),
    ] {
        let mut own = failing(&dir, false, code);
        own.basebackup.push(tablespace_mapping(&dir));
        let b = TestPostgres::open(own).unwrap();
        clone_by_basebackup(&b.server, &a.upstream(), true, &free())
            .await
            .unwrap();
        clone_from(&b.server, &a.upstream(), true, &free())
            .await
            .unwrap_err();
        assert_eq!(dir.path().join("b1").exists(), returns, "{code}");
        if returns {
            streams(&b, &a).await;
            assert_eq!(b.sql("TABLE t").await.unwrap(), ["7"]);
            stop_fast(&b.server, &free()).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_data_directory_that_is_moved_after_a_failed_delta_restore_keeps_its_tablespace() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    create_tablespace(&dir, &a).await;
    let mut own = failing(&dir, true, "");
    own.basebackup.push(tablespace_mapping(&dir));
    let (b, from) = (TestPostgres::open(own).unwrap(), a.upstream());
    clone_by_basebackup(&b.server, &from, false, &free())
        .await
        .unwrap();
    clone_from(&b.server, &from, true, &free())
        .await
        .unwrap_err();
    shell(&dir, "mv b1 saved");
    for replace in [false, true] {
        let refused = clone_by_basebackup(&b.server, &from, replace, &free()).await;
        assert!(refused.unwrap_err().to_string().ends_with("/saved"));
    }
}

#[tokio::test]
async fn the_workers_of_a_failed_method_are_killed() {
    kills_worker("sleep 1000 & echo $! > $dir/pid").await;
    kills_worker("setsid -w sh -c '(sleep 1000; :) & echo $!' > $dir/pid").await;
}

async fn kills_worker(code: &str) {
    let dir = TestDir::new();
    let b = TestPostgres::open(failing(&dir, false, code)).unwrap();
    clone_from(&b.server, &upstream_at(1), false, &free())
        .await
        .unwrap_err();
    ended(
        fs::read_to_string(dir.path().join("pid"))
            .unwrap()
            .trim()
            .parse()
            .unwrap(),
    );
}

#[tokio::test]
async fn a_key_that_is_replaced_between_two_attempts_is_kept() {
    let dir = TestDir::new();
    let b = TestPostgres::open(failing(&dir, true, "")).unwrap();
    for key in ["first", "second", "second"] {
        shell(
            &dir,
            &format!("mkdir -p b1; echo '-----BEGIN PRIVATE KEY {key}' > b1/server.key"),
        );
        clone_from(&b.server, &upstream_at(1), true, &free())
            .await
            .unwrap_err();
    }
    shell(
        &dir,
        "test $(cat b1.pgherd/own_files.old.*/server.key | grep -c second) = 1",
    );
}

#[tokio::test]
async fn a_method_can_be_repeated_in_a_data_directory_that_is_a_symbolic_link() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    shell(&dir, "mkdir -m 700 real; ln -s $PWD/real b1");
    let own = failing(&dir, false, "");
    let copy = json!({"command": script(dir.path(), "copy", &copies(&own))});
    let methods = vec![own.replica_methods[0].clone(), method("copy", copy)];
    let b = TestPostgres::open(with(own, methods, &[])).unwrap();
    for replace in [false, true] {
        clone_from(&b.server, &a.upstream(), replace, &free())
            .await
            .unwrap();
    }
    assert!(dir.path().join("real/PG_VERSION").exists());
}

#[tokio::test]
async fn a_method_finds_an_empty_wal_directory_and_the_old_wal_returns_after_its_failure() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let own = failing(&dir, false, "rmdir $dir/wal && touch $dir/was_empty");
    let (b, from) = (TestPostgres::open(own).unwrap(), a.upstream());
    clone_by_basebackup(&b.server, &from, false, &free())
        .await
        .unwrap();
    shell(
        &dir,
        "mv b1/pg_wal wal; ln -s $PWD/wal b1/pg_wal; ls wal > before",
    );
    clone_from(&b.server, &from, true, &free())
        .await
        .unwrap_err();
    shell(&dir, "test -e was_empty; ls wal | cmp before");
    assert_eq!(count(&dir, ".pgherd.wal.*"), 0);
    streams(&b, &a).await;
}

#[tokio::test]
async fn a_failed_delta_restore_that_relocates_a_tablespace_does_not_block_the_next_method() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    create_tablespace(&dir, &a).await;
    a.sql("CREATE TABLE t TABLESPACE s AS SELECT 7")
        .await
        .unwrap();
    let code = "cp -a $dir/space $dir/other; ln -sfn $dir/other pg_tblspc/*";
    let mut own = failing(&dir, true, code);
    own.create_replica_methods.push("basebackup".to_owned());
    own.basebackup.push(tablespace_mapping(&dir));
    let (b, from) = (TestPostgres::open(own).unwrap(), a.upstream());
    clone_by_basebackup(&b.server, &from, false, &free())
        .await
        .unwrap();
    clone_from(&b.server, &from, true, &free()).await.unwrap();
    streams(&b, &a).await;
    assert_eq!(b.sql("TABLE t").await.unwrap(), ["7"]);
    assert_eq!(fs::read_dir(dir.path().join("other")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_failed_bootstrap_empties_a_wal_volume() {
    let dir = TestDir::new();
    let mut own = options("a1", dir.path());
    shell(&dir, "mkdir -p volume/wal; chmod a-w volume");
    let wal = dir.path().join("volume/wal");
    // Root can write to every directory, but cannot rename a mount point.
    let is_root = own.run_as.is_some();
    let run = |program, arguments: &[&std::path::Path]| {
        assert!(
            !is_root
                || std::process::Command::new(program)
                    .args(arguments)
                    .status()
                    .unwrap()
                    .success()
        );
    };
    let body = format!(
        "{} -N -U postgres -D $datadir -X $dir/volume/wal && test -e $dir/repaired",
        own.program("initdb").display()
    );
    let section = json!({"command": script(dir.path(), "restore", &body)});
    own.bootstrap_tool =
        BootstrapMethod::from_section("own", section.as_object().unwrap()).unwrap();
    let a = TestPostgres::open(own).unwrap();
    run("mount", &["--bind".as_ref(), &wal, &wal]);
    let failed = bootstrap(&a.server, &free()).await;
    run("umount", &[&wal]);
    failed.unwrap_err();
    shell(
        &dir,
        "test -f a1.failed.*/pg_wal/*01; touch repaired; chmod u+w volume",
    );
    bootstrap(&a.server, &free()).await.unwrap();
}
