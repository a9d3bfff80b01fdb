//! Reinitialization: the old data directory is kept until the clone is complete, whatever happens.

use crate::scene::{SOURCE_TIMEOUT, upstream_at};
use crate::servers::{PATIENCE, free, primary, script, standby_with};
use pgherd_postgres::{
    OperationError, Outcome, PostgresOptions, ReplicaMethod, clone_from, staging_dir,
    start_replica, state_dir, stop_fast,
};
use pgherd_testkit::eventually::{eventually, eventually_blocking};
use pgherd_testkit::postgres::{TestDir, TestPostgres, options, replace_program};
use pgherd_testkit::proxy::Proxy;
use pgherd_types::{Server, Upstream};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Makes this binary act as the agent that is killed in the middle of a clone.
const REPLACER: &str = "TEST_REPLACER";

/// A file of PostgreSQL that a fresh clone does not have.
pub const OLD_RELATION: &str = "base/1/999999";

/// A stopped standby with [`OLD_RELATION`].
async fn stopped_standby(options: PostgresOptions, of: &TestPostgres) -> TestPostgres {
    let it = standby_with(options, of).await;
    stop_fast(&it.server, &free()).await.unwrap();
    fs::write(it.server.options().data_dir.join(OLD_RELATION), "old").unwrap();
    it
}

/// Names and contents of everything below a directory.
fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut open = vec![dir.to_owned()];
    while let Some(next) = open.pop() {
        for entry in fs::read_dir(next).unwrap().flatten() {
            match entry.path() {
                path if path.is_dir() => open.push(path),
                path if path.is_file() => {
                    drop(found.insert(path.display().to_string(), fs::read(&path).unwrap()))
                }
                _ => {}
            }
        }
    }
    found
}

/// The entries of the test directory other than the data and state directories of these servers.
fn leftovers(dir: &TestDir, names: &[&str]) -> Vec<String> {
    let known: Vec<String> = names
        .iter()
        .flat_map(|n| [(*n).to_owned(), format!("{n}.pgherd")])
        .collect();
    let entries = fs::read_dir(dir.path()).unwrap().flatten();
    let all = entries.map(|e| e.file_name().to_string_lossy().into_owned());
    all.filter(|name| !known.contains(name) && !name.starts_with(".s.PGSQL"))
        .collect()
}

fn is_old(it: &TestPostgres) -> bool {
    it.server.options().data_dir.join(OLD_RELATION).exists()
}

async fn streams(it: &TestPostgres) {
    eventually(PATIENCE, "the standby streams", async || {
        it.observer
            .observe()
            .await
            .state
            .running()
            .filter(|r| r.streaming)
            .map(|_| ())
    })
    .await;
}

#[tokio::test]
async fn the_clone_replaces_the_old_data_directory() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = stopped_standby(options("b1", dir.path()), &a).await;
    a.sql("CREATE TABLE later AS SELECT 1").await.unwrap();
    let refused = clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("not empty") && is_old(&b), "{refused}");
    clone_from(&b.server, &a.upstream(), true, &free())
        .await
        .unwrap();
    assert!(!is_old(&b));
    assert_eq!(leftovers(&dir, &["a1", "b1"]), [""; 0]);
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    streams(&b).await;
    // Never under a running server.
    let refused = clone_from(&b.server, &a.upstream(), true, &free())
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("pid"), "{refused}");
    streams(&b).await;
}

#[tokio::test]
async fn a_clone_needs_no_free_replication_slot() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = stopped_standby(options("b1", dir.path()), &a).await;
    a.sql(
        "SELECT pg_create_physical_replication_slot('s' || n, true) FROM generate_series(1, \
         current_setting('max_replication_slots')::int - \
         (SELECT count(*) FROM pg_replication_slots)) n",
    )
    .await
    .unwrap();
    clone_from(&b.server, &a.upstream(), true, &free())
        .await
        .unwrap();
    assert!(!is_old(&b));
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    streams(&b).await;
}

#[tokio::test]
async fn the_old_data_directory_is_unchanged_when_the_source_cannot_be_cloned() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut own = options("b1", dir.path());
    let b = stopped_standby(own.clone(), &a).await;
    let before = contents(&own.data_dir);
    let unreachable = Upstream {
        port: pgherd_testkit::ports::lasting_port(),
        ..a.upstream()
    };
    let cause = clone_from(&b.server, &unreachable, true, &free())
        .await
        .unwrap_err()
        .to_string();
    assert!(
        cause.contains("pg_basebackup") && cause.contains("a1"),
        "{cause}"
    );
    assert!(
        contents(&own.data_dir) == before,
        "the old data directory was modified"
    );
    drop(b);

    // Too little disk space and wrong credentials: nothing is removed before the credentials are
    // verified.
    own.replication.password = Some("wrong".to_owned());
    own.free_bytes = |_| Ok(50 << 20);
    let b = TestPostgres::open(own.clone()).unwrap();
    let cause = clone_from(&b.server, &a.upstream(), true, &free())
        .await
        .unwrap_err()
        .to_string();
    assert!(
        cause.contains("replication") && cause.contains("password"),
        "{cause}"
    );
    assert!(
        contents(&own.data_dir) == before,
        "the old data directory was modified"
    );
    drop(b);

    // Too little disk space even without the old data directory.
    own.replication.password = a.server.options().replication.password.clone();
    own.free_bytes = |_| Ok(0);
    let b = TestPostgres::open(own.clone()).unwrap();
    let cause = clone_from(&b.server, &a.upstream(), true, &free())
        .await
        .unwrap_err()
        .to_string();
    assert!(cause.contains("bytes") && cause.contains("free"), "{cause}");
    assert!(
        contents(&own.data_dir) == before,
        "the old data directory was modified"
    );
    assert_eq!(leftovers(&dir, &["a1", "b1"]), [""; 0]);
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    streams(&b).await;
}

/// Counts the queries for free disk space.
static FREE_SPACE_QUERIES: AtomicU64 = AtomicU64::new(0);

#[tokio::test]
async fn without_space_for_both_the_old_data_directory_is_removed_once_the_source_is_verified() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut own = options("b1", dir.path());
    own.free_bytes = |_| {
        FREE_SPACE_QUERIES.fetch_add(1, Ordering::SeqCst);
        Ok(50 << 20)
    };
    drop(stopped_standby(own.clone(), &a).await);
    let own_file = own.data_dir.join("notes");
    fs::write(&own_file, "own").unwrap();
    // The base backup does not finish until the test has observed it.
    let (real, hold) = (own.bin_dir.take().unwrap(), dir.path().join("hold"));
    fs::write(&hold, "").unwrap();
    let held = format!(
        "{}/pg_basebackup \"$@\"; code=$?; while [ -e {} ]; do sleep 0.05; done; exit $code",
        real.display(),
        hold.display()
    );
    let programs = dir.path().join("bin");
    replace_program(&programs, &real, "pg_basebackup", &held);
    own.bin_dir = Some(programs);
    let b = TestPostgres::open(own.clone()).unwrap();
    let control = Arc::new(free());
    let (server, upstream, held) = (b.server.clone(), a.upstream(), control.clone());
    let cloning = std::thread::spawn(move || block_on(clone_from(&server, &upstream, true, &held)));
    let progress = eventually_blocking(PATIENCE, "the base backup makes progress", || {
        b.server
            .progress()
            .filter(|p| p.done_bytes > 0 && p.total_bytes.is_some())
    });
    assert!(progress.total_bytes.unwrap() > 20 << 20, "{progress:?}");
    assert!(
        !own.data_dir.exists(),
        "there is space for only one data directory"
    );
    assert_eq!(b.observer.observe().await.state.server, Server::Stopped);
    fs::remove_file(&hold).unwrap();
    cloning.join().unwrap().unwrap();
    assert_eq!(b.server.progress(), None);
    assert!(FREE_SPACE_QUERIES.load(Ordering::SeqCst) >= 1 && !is_old(&b));
    assert_eq!(fs::read_to_string(own_file).unwrap(), "own");
    assert_eq!(leftovers(&dir, &["a1", "b1", "bin"]), [""; 0]);
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    streams(&b).await;
}

fn block_on<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(work)
}

#[tokio::test]
async fn a_cancelled_replacement_keeps_the_old_data_directory() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut own = options("b1", dir.path());
    drop(stopped_standby(own.clone(), &a).await);
    own.basebackup = vec![("max-rate".to_owned(), Some("100k".to_owned()))];
    let b = TestPostgres::open(own.clone()).unwrap();
    let before = contents(&own.data_dir);
    let control = Arc::new(free());
    let (server, upstream, held) = (b.server.clone(), a.upstream(), control.clone());
    let cloning = std::thread::spawn(move || block_on(clone_from(&server, &upstream, true, &held)));
    eventually_blocking(PATIENCE, "the base backup starts", || {
        b.server.progress().filter(|p| p.done_bytes > 0)
    });
    control.cancel();
    assert_eq!(cloning.join().unwrap(), Err(OperationError::Cancelled));
    assert!(
        contents(&own.data_dir) == before,
        "the old data directory was modified"
    );
    assert_eq!(leftovers(&dir, &["a1", "b1"]), [""; 0]);
}

#[tokio::test]
async fn a_base_backup_from_a_source_that_hangs_fails_and_keeps_the_old_data_directory() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut own = options("b1", dir.path());
    drop(stopped_standby(own.clone(), &a).await);
    own.basebackup = vec![("max-rate".to_owned(), Some("100k".to_owned()))];
    let b = TestPostgres::open(own.clone()).unwrap();
    let before = contents(&own.data_dir);
    let proxy = Proxy::start(a.upstream().port);
    let (server, upstream) = (b.server.clone(), upstream_at(proxy.port()));
    let cloning =
        std::thread::spawn(move || block_on(clone_from(&server, &upstream, true, &free())));
    eventually_blocking(PATIENCE, "the base backup starts", || {
        b.server.progress().filter(|p| p.done_bytes > 0)
    });
    proxy.stall();
    eventually_blocking(
        PATIENCE + SOURCE_TIMEOUT,
        "the base backup is aborted",
        || cloning.is_finished().then_some(()),
    );
    let error = cloning.join().unwrap().unwrap_err().to_string();
    assert!(error.contains("has not responded"), "{error}");
    assert!(
        contents(&own.data_dir) == before,
        "the old data directory was modified"
    );
    assert_eq!(leftovers(&dir, &["a1", "b1"]), [""; 0]);
}

/// Not a test: the agent process that the next test kills.
#[tokio::test]
async fn replacer() {
    let Some(dir) = std::env::var_os(REPLACER) else {
        return;
    };
    let mut own = options("b1", Path::new(&dir));
    own.basebackup = vec![("max-rate".to_owned(), Some("100k".to_owned()))];
    let port = std::env::var("TEST_REPLACER_PORT")
        .unwrap()
        .parse()
        .unwrap();
    let from = Upstream {
        member: "a1".into(),
        host: "127.0.0.1".to_owned(),
        port,
        has_slot: true,
    };
    let b = TestPostgres::open(own).unwrap();
    let _ = clone_from(&b.server, &from, true, &free()).await;
}

#[tokio::test]
async fn an_agent_killed_mid_clone_leaves_a_startable_data_directory() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let own = options("b1", dir.path());
    drop(stopped_standby(own.clone(), &a).await);
    let before = contents(&own.data_dir);
    let mut agent = Command::new(std::env::current_exe().unwrap())
        .args(["replace::replacer", "--exact"])
        .env(REPLACER, dir.path())
        .env(
            "TEST_REPLACER_PORT",
            a.server.options().listen_port.to_string(),
        )
        .spawn()
        .unwrap();
    let copy = staging_dir(&own.data_dir);
    eventually_blocking(PATIENCE, "the base backup starts", || {
        copy.join("base").exists().then_some(())
    });
    let marker = state_dir(&own.data_dir).join("operation");
    eventually_blocking(PATIENCE, "the pid is recorded", || {
        fs::read_to_string(&marker)
            .ok()
            .filter(|text| !text.contains("\"pid\":null"))
    });
    agent.kill().unwrap();
    agent.wait().unwrap();
    let b = TestPostgres::open(own.clone()).unwrap();
    assert!(!copy.exists() && !marker.exists());
    assert!(
        contents(&own.data_dir) == before,
        "the old data directory was modified"
    );
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    streams(&b).await;
}

/// A primary with a tablespace, and a stopped standby with an external tablespace and WAL
/// directory. Both locations also contain unrelated files.
async fn with_parts_elsewhere(dir: &TestDir) -> (TestPostgres, TestPostgres) {
    let text = |name: &str| dir.path().join(name).display().to_string();
    let a = primary(dir, "a1").await;
    make_directory(&dir.path().join("space"));
    a.sql(&format!(
        "CREATE TABLESPACE elsewhere LOCATION '{}'",
        text("space")
    ))
    .await
    .unwrap();
    a.sql("CREATE TABLE there TABLESPACE elsewhere AS SELECT 1 AS n")
        .await
        .unwrap();
    let mut own = options("b1", dir.path());
    own.basebackup = vec![
        ("waldir".to_owned(), Some(text("b_wal"))),
        (
            "tablespace-mapping".to_owned(),
            Some(format!("{}={}", text("space"), text("b_space"))),
        ),
    ];
    for place in ["b_wal", "b_space"] {
        make_directory(&dir.path().join(place));
        make_directory(&dir.path().join(place).join("lost+found"));
    }
    let b = stopped_standby(own, &a).await;
    for others in OTHERS {
        fs::create_dir(dir.path().join(others)).unwrap();
    }
    for old in old_files(dir) {
        fs::write(old, "old").unwrap();
    }
    (a, b)
}

/// Files that belong to nothing that is replaced.
const OTHERS: [&str; 4] = [
    "b_wal/notes",
    "b_wal/.hidden",
    "b_space/PG_9_1",
    "b_space/backups",
];

/// Files that a fresh clone does not have.
fn old_files(dir: &TestDir) -> [PathBuf; 2] {
    let versions = fs::read_dir(dir.path().join("b_space"))
        .unwrap()
        .flatten()
        .map(|entry| entry.path());
    let own = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with("PG_") && name != "PG_9_1"
    };
    let version = versions
        .into_iter()
        .find(own)
        .expect("the directory of this version");
    let database = fs::read_dir(version).unwrap().flatten().next().unwrap();
    [
        dir.path().join("b_wal/000000090000000000000001"),
        database.path().join("999999"),
    ]
}

async fn assert_cloned_in_same_locations(dir: &TestDir, a: &TestPostgres, b: &TestPostgres) {
    let inside = |place: &str| {
        let names = fs::read_dir(dir.path().join(place))
            .unwrap()
            .flatten()
            .map(|e| e.file_name());
        names
            .filter(|name| name.to_string_lossy().starts_with(".pgherd"))
            .count()
    };
    assert_eq!((inside("b_wal"), inside("b_space")), (0, 0));
    assert!(!is_old(b) && old_files(dir).iter().all(|old| !old.exists()));
    for others in OTHERS
        .iter()
        .chain(&["b_wal/lost+found", "b_space/lost+found"])
    {
        assert!(dir.path().join(others).exists(), "{others}");
    }
    assert_eq!(
        fs::read_link(b.server.options().data_dir.join("pg_wal")).unwrap(),
        dir.path().join("b_wal")
    );
    let mut left = leftovers(dir, &["a1", "b1"]);
    left.sort();
    assert_eq!(left, ["b_space", "b_wal", "space"]);
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    streams(b).await;
    assert_eq!(b.sql("SELECT n FROM there").await.unwrap(), ["1"]);
    let location = b
        .sql("SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'elsewhere'")
        .await;
    assert_eq!(
        location.unwrap(),
        [dir.path().join("b_space").display().to_string()]
    );
}

#[tokio::test]
async fn only_own_external_wal_and_tablespaces_are_replaced_with_the_data_directory() {
    let dir = TestDir::new();
    let (a, b) = with_parts_elsewhere(&dir).await;
    clone_from(&b.server, &a.upstream(), true, &free())
        .await
        .unwrap();
    assert_cloned_in_same_locations(&dir, &a, &b).await;
}

#[tokio::test]
async fn known_external_leftovers_are_replaced_and_unknown_files_are_kept() {
    let dir = TestDir::new();
    let (a, b) = with_parts_elsewhere(&dir).await;
    let data = b.server.options().data_dir.clone();
    empty(&data);
    // The contents may have been moved, so only a reinitialization discards their external parts.
    let refused = clone_from(&b.server, &a.upstream(), false, &free()).await;
    assert!(refused.unwrap_err().to_string().contains("pgherd reinit"));
    assert!(old_files(&dir).iter().all(|old| old.exists()));
    clone_from(&b.server, &a.upstream(), true, &free())
        .await
        .unwrap();
    assert_cloned_in_same_locations(&dir, &a, &b).await;

    // An agent without a record of these files removes nothing and reports what is in the way.
    stop_fast(&b.server, &free()).await.unwrap();
    empty(&data);
    let own = b.server.options().clone();
    drop(b);
    fs::remove_file(state_dir(&data).join("outside")).unwrap();
    let before = contents(dir.path());
    let b = TestPostgres::open(own).unwrap();
    let cause = clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap_err()
        .to_string();
    assert!(
        cause.contains("tablespace") && cause.contains("b_wal/"),
        "{cause}"
    );
    let is_elsewhere = |path: &String| path.contains("/b_wal/") || path.contains("/b_space/");
    let kept =
        |all: BTreeMap<String, Vec<u8>>| all.into_keys().filter(is_elsewhere).collect::<Vec<_>>();
    assert_eq!(kept(contents(dir.path())), kept(before));
}

/// Empties a directory as `rm -rf data/*` does.
fn empty(dir: &Path) {
    for entry in fs::read_dir(dir).unwrap().flatten() {
        match entry.file_type().unwrap().is_dir() {
            true => fs::remove_dir_all(entry.path()).unwrap(),
            false => fs::remove_file(entry.path()).unwrap(),
        }
    }
}

#[tokio::test]
async fn a_manually_created_wal_link_is_preserved_by_every_clone_method() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let own = options("b1", dir.path());
    let b = stopped_standby(own.clone(), &a).await;
    let (link, place) = (own.data_dir.join("pg_wal"), dir.path().join("b_wal"));
    fs::rename(&link, &place).unwrap();
    std::os::unix::fs::symlink(&place, &link).unwrap();
    clone_from(&b.server, &a.upstream(), true, &free())
        .await
        .unwrap();
    assert_eq!(fs::read_link(&link).unwrap(), place);
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    streams(&b).await;
    stop_fast(&b.server, &free()).await.unwrap();
    drop(b);

    let program = own.program("pg_basebackup");
    let body = format!(
        "exec {} -D \"$datadir\" -X stream -c fast --no-password -d \"$conn\"",
        program.display()
    );
    let command = script(dir.path(), "copy", &format!("rm -rf \"$datadir\"; {body}"));
    for keep_data in [false, true] {
        let section = serde_json::json!({"command": command, "keep_data": keep_data});
        let mut own = own.clone();
        own.create_replica_methods = vec!["copy".to_owned()];
        own.replica_methods =
            vec![ReplicaMethod::from_section("copy", section.as_object().unwrap()).unwrap()];
        let b = TestPostgres::open(own).unwrap();
        clone_from(&b.server, &a.upstream(), true, &free())
            .await
            .unwrap();
        assert_eq!(fs::read_link(&link).unwrap(), place);
        start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
        streams(&b).await;
        stop_fast(&b.server, &free()).await.unwrap();
    }
}

fn make_directory(path: &Path) {
    fs::create_dir(path).unwrap();
    if let Some((uid, gid)) = pgherd_testkit::postgres::run_as() {
        std::os::unix::fs::chown(path, Some(uid), Some(gid)).unwrap();
    }
}
