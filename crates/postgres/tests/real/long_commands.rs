//! Commands that are bounded by their lack of progress: slow ones finish, and stalled ones are
//! killed.

use crate::scene::{End, Scene, upstream_at};
use crate::servers::{PATIENCE, free, primary, script};
use pgherd_postgres::server::time_limit::LONG_LIMIT;
use pgherd_postgres::{Outcome, Postgres, PostgresOptions, ReplicaMethod, clone_from, rewind};
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{PASSWORD, TestDir, TestPostgres, options, replace_program};
use pgherd_testkit::program::write_script;
use pgherd_testkit::proxy::{Proxy, Spoil};
use pgherd_types::postgres::ControlState;
use std::thread::JoinHandle;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(3);
/// The proxy forwards at most 64 kB at a time, so this link carries at most 3.2 MB/s.
const SLOW_LINK: Spoil = Spoil::Late(20);
/// Takes longer than `LIMIT` on the slow link.
const SLOW_BYTES: u64 = 12 << 20;

fn with_short_limit(mut options: PostgresOptions) -> PostgresOptions {
    options.stall_timeout = Some(LIMIT);
    options
}

fn slow_link(to: &TestPostgres) -> Proxy {
    let proxy = Proxy::start(to.upstream().port);
    proxy.spoil(SLOW_LINK);
    proxy
}

/// Returns once `transfer` has copied this much, or has ended.
async fn await_bytes(server: &Postgres, transfer: &JoinHandle<Outcome<()>>, bytes: u64) {
    eventually(PATIENCE, "the transfer advances", async || {
        let has_advanced = server.progress().is_some_and(|it| it.done_bytes >= bytes);
        (has_advanced || transfer.is_finished()).then_some(())
    })
    .await;
}

async fn outcome(transfer: JoinHandle<Outcome<()>>) -> Outcome<()> {
    eventually(PATIENCE, "the transfer ends", async || {
        transfer.is_finished().then_some(())
    })
    .await;
    transfer.join().unwrap()
}

fn assert_stalled<T>(outcome: Outcome<T>, tool: &str) {
    let error = outcome.map(drop).unwrap_err().to_string();
    assert!(
        error.contains(&format!("{tool} made no progress for 3 s")),
        "{error}"
    );
}

#[tokio::test]
async fn a_base_backup_is_killed_only_if_it_stalls() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut own = with_short_limit(options("b1", dir.path()));
    own.basebackup = vec![("compress".to_owned(), Some("none".to_owned()))];
    let b = TestPostgres::open(own).unwrap();
    let clone = |link: &Proxy| {
        let (server, from) = (b.server.clone(), upstream_at(link.port()));
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || runtime.block_on(clone_from(&server, &from, false, &free())))
    };

    let link = slow_link(&a);
    let cloning = clone(&link);
    await_bytes(&b.server, &cloning, 1).await;
    link.stall();
    assert_stalled(outcome(cloning).await, "pg_basebackup");

    let link = slow_link(&a);
    let cloning = clone(&link);
    // The limit applies only once the transfer has begun.
    await_bytes(&b.server, &cloning, SLOW_BYTES * 3 / 2).await;
    link.heal();
    outcome(cloning).await.unwrap();
}

#[tokio::test]
async fn a_rewind_is_killed_only_if_it_stalls() {
    let scene = Scene::new(End::Killed, |options| {
        options.stall_timeout = (options.name.as_str() == "a1").then_some(LIMIT);
    })
    .await;
    let rewind = |link: &Proxy| {
        let (server, from) = (scene.a.server.clone(), upstream_at(link.port()));
        std::thread::spawn(move || rewind(&server, &from, &free()))
    };

    let link = slow_link(&scene.b);
    let rewinding = rewind(&link);
    await_bytes(&scene.a.server, &rewinding, 1).await;
    link.stall();
    assert_stalled(outcome(rewinding).await, "pg_rewind");

    let link = slow_link(&scene.b);
    let rewinding = rewind(&link);
    await_bytes(&scene.a.server, &rewinding, SLOW_BYTES).await;
    link.heal();
    outcome(rewinding).await.unwrap();
    scene.is_a_standby_of_the_leader().await;
}

#[tokio::test]
async fn a_crash_recovery_that_stalls_is_killed_and_the_data_directory_is_unchanged() {
    let scene = Scene::new(End::Killed, |options| {
        let real = options.bin_dir.as_ref().unwrap().join("postgres");
        let hanging = real.with_file_name("hanging");
        let body = format!(
            "[ \"$1\" != --single ] || exec sleep 600\nexec {} \"$@\"",
            real.display()
        );
        write_script(&hanging, &body);
        options
            .bin_name
            .insert("postgres".to_owned(), "hanging".to_owned());
        options.stall_timeout = (options.name.as_str() == "a1").then_some(LIMIT);
    })
    .await;
    assert_stalled(outcome(scene.rewinding(&free().into())).await, "postgres");
    scene.is_as_it_was(ControlState::InProduction).await;
}

#[tokio::test]
async fn an_initdb_that_stalls_is_killed() {
    let dir = TestDir::new();
    let mut own = with_short_limit(options("a1", dir.path()));
    let (real, programs) = (own.bin_dir.take().unwrap(), dir.path().join("bin"));
    replace_program(&programs, &real, "initdb", "exec sleep 180");
    own.bin_dir = Some(programs);
    assert_stalled(TestPostgres::bootstrapped(own).await, "initdb");
}

#[tokio::test]
async fn a_custom_replica_method_may_be_idle() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut own = with_short_limit(options("b1", dir.path()));
    let basebackup = own.program("pg_basebackup");
    let body = format!(
        "sleep {}\n{} --checkpoint=fast --no-sync -d \"$conn\" -D \"$datadir\"",
        LIMIT.as_secs() + 1,
        basebackup.display()
    );
    own.create_replica_methods = vec!["snapshot".to_owned()];
    own.replica_methods = vec![ReplicaMethod {
        name: "snapshot".to_owned(),
        command: script(dir.path(), "snapshot", &body),
        ..ReplicaMethod::default()
    }];
    let b = TestPostgres::open(own).unwrap();
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap();
}

#[tokio::test]
async fn the_work_of_a_private_server_is_progress_of_its_idle_client() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    let own = with_short_limit(it.server.options().clone());
    let run = |statement: &str| {
        let mut command = own.command("psql");
        command.args(["-h", "127.0.0.1", "-U", "postgres", "-c", statement]);
        command
            .env("PGPORT", own.listen_port.to_string())
            .env("PGPASSWORD", PASSWORD);
        let (limit, log) = (
            LONG_LIMIT.including_server(&own.data_dir),
            dir.path().join("log"),
        );
        own.run_within(limit, "psql", command, &log, &free(), |_| Ok(()))
    };
    let reads_slowly = "SELECT length(pg_read_binary_file('base/1/1259')), pg_sleep(0.1) FROM generate_series(1, 45)";
    assert!(run(reads_slowly).unwrap().success);
    assert_stalled(run("SELECT pg_sleep(180)"), "psql");
}
