//! Invariants when servers crash: no process of the data directory survives, no other process is
//! touched, the end of WAL is known, interrupted operations are detected, and existing data is
//! never removed.

use crate::servers::{PATIENCE, free, primary, primary_with, running, standby, standby_with};
use pgherd_postgres::{
    OperationControl, OperationError, Postgres, PostgresOptions, clone_from, find_wal_end,
    needs_wal_end, promote, promotion_is_unfinished, staging_dir, start_primary, start_replica,
    state_dir, stop_fast, wal_end,
};
use pgherd_postmaster::{Alive, Killer, alive, find_postmaster, server_processes};
use pgherd_process::PidFd;
use pgherd_testkit::eventually::{eventually, eventually_blocking};
use pgherd_testkit::postgres::{TestDir, TestPostgres, options, sql};
use pgherd_testkit::process::await_stopped;
use pgherd_types::postgres::ControlState;
use pgherd_types::{Instant, Lsn, PostgresState, Server, Timeline};
use rustix::process::{Pid, Signal, kill_process};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

const STARTER: &str = "TEST_STARTER_DIR";

async fn observe_state(it: &TestPostgres) -> PostgresState {
    it.observer.observe().await.state
}

fn signal(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
    if signal == Signal::STOP {
        await_stopped(pid.unsigned_abs());
    }
}

/// Clients that insert rows as fast as they can, until dropped.
struct Busy {
    stop: Arc<AtomicBool>,
    inserted: Arc<AtomicU64>,
    clients: Vec<JoinHandle<()>>,
}

impl Busy {
    async fn on(port: u16) -> Self {
        let mut busy = Self {
            stop: Arc::default(),
            inserted: Arc::default(),
            clients: Vec::new(),
        };
        for _ in 0..4 {
            let (stop, inserted) = (busy.stop.clone(), busy.inserted.clone());
            let client = std::thread::spawn(move || insert_rows(port, &stop, &inserted));
            busy.clients.push(client);
        }
        eventually(PATIENCE, "clients write", async || {
            (busy.inserted.load(Ordering::SeqCst) > 20).then_some(())
        })
        .await;
        busy
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        // No client may reach the next server on this port.
        for client in self.clients.drain(..) {
            let _ = client.join();
        }
    }
}

/// Each statement is busy for a while, so that a backend does not notice at once that its
/// postmaster is gone.
fn insert_rows(port: u16, stop: &AtomicBool, inserted: &AtomicU64) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let statement = "DO $$ BEGIN FOR i IN 1..20 LOOP INSERT INTO t VALUES (i); PERFORM sum(n) FROM generate_series(1, 20000) n; COMMIT; END LOOP; END $$";
    while !stop.load(Ordering::SeqCst) {
        if runtime.block_on(sql(port, statement)).is_ok() {
            inserted.fetch_add(20, Ordering::SeqCst);
        }
    }
}

#[tokio::test]
async fn kill_all_kills_every_process_of_its_data_directory_and_no_other() {
    let dir = TestDir::new();
    let (a, other) = (primary(&dir, "a1").await, primary(&dir, "other").await);
    a.sql("CREATE TABLE t (n int)").await.unwrap();
    let _busy = Busy::on(a.server.options().listen_port).await;
    let what = "postmaster, its helpers and busy backends";
    let before = eventually(PATIENCE, what, async || {
        Some(server_processes(&a.server.options().data_dir)).filter(|pids| pids.len() > 6)
    })
    .await;
    // Other processes come and go; if one of them were killed, these would not survive.
    let helpers = "SELECT pid FROM pg_stat_activity WHERE backend_type IN ('checkpointer', 'background writer', 'walwriter')";
    let neighbours = eventually(PATIENCE, "the other server's helpers", async || {
        other.sql(helpers).await.ok().filter(|pids| pids.len() == 3)
    })
    .await;

    a.server.killer().kill_all(PATIENCE).unwrap();
    assert_eq!(alive(&a.server.options().data_dir), Alive::Nothing);
    assert!(
        before
            .iter()
            .all(|pid| PidFd::open(*pid).map_or(true, |fd| fd.ended())),
        "{before:?}"
    );
    assert_eq!(observe_state(&a).await.server, Server::Stopped);
    assert!(other.sql("SELECT 1").await.is_ok());
    assert!(
        neighbours.iter().all(|pid| is_alive(pid.parse().unwrap())),
        "{neighbours:?}"
    );
}

fn is_alive(pid: i32) -> bool {
    PidFd::open(pid).is_ok_and(|fd| !fd.ended())
}

/// A CPU-bound backend notices the death of its postmaster only when it waits for something.
async fn long_query(it: &TestPostgres) -> JoinHandle<Result<Vec<String>, String>> {
    let port = it.server.options().listen_port;
    let long = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(sql(
            port,
            // In the select list, the rows are not spilled to a file.
            "SELECT count(*) FROM (SELECT generate_series(1, 20000000000)) AS n",
        ))
    });
    let running = "SELECT 1 FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%20000000000%' AND pid <> pg_backend_pid()";
    eventually(PATIENCE, "the long query runs", async || {
        it.sql(running).await.ok().filter(|r| !r.is_empty())
    })
    .await;
    long
}

#[tokio::test]
async fn backends_that_outlive_their_postmaster_are_seen_and_killed() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let long = long_query(&a).await;
    signal(
        find_postmaster(&a.server.options().data_dir).unwrap().pid,
        Signal::KILL,
    );
    eventually(PATIENCE, "orphans are seen", async || {
        (observe_state(&a).await.server == Server::Orphaned).then_some(())
    })
    .await;
    assert!(observe_state(&a).await.may_be_writable());
    a.server.killer().kill_all(PATIENCE).unwrap();
    assert_eq!(observe_state(&a).await.server, Server::Stopped);
    assert!(long.join().unwrap().is_err());
    start_primary(&a.server, &free()).unwrap();
    assert!(a.sql("SELECT 1").await.is_ok());
}

#[tokio::test]
async fn a_start_kills_orphans_first() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let long = long_query(&a).await;
    signal(
        find_postmaster(&a.server.options().data_dir).unwrap().pid,
        Signal::KILL,
    );
    eventually(PATIENCE, "the postmaster is gone", async || {
        find_postmaster(&a.server.options().data_dir)
            .is_none()
            .then_some(())
    })
    .await;
    start_primary(&a.server, &free()).unwrap();
    assert!(long.join().unwrap().is_err());
}

/// A command that runs as the server's user. PostgreSQL ignores processes that it may not signal.
fn as_server_user(program: &str) -> Command {
    use std::os::unix::process::CommandExt;
    let mut command = Command::new(program);
    if let Some((uid, gid)) = pgherd_testkit::postgres::run_as() {
        command.uid(uid).gid(gid);
    }
    command
}

/// An exited process that has not been reaped, as in a container without an init process.
fn zombie() -> std::process::Child {
    let child = as_server_user("true").spawn().unwrap();
    let stat = format!("/proc/{}/stat", child.id());
    eventually_blocking(PATIENCE, "the process has exited", || {
        std::fs::read_to_string(&stat)
            .ok()?
            .contains(") Z ")
            .then_some(())
    });
    child
}

#[tokio::test]
async fn a_lock_file_that_names_a_zombie_or_another_process_does_not_block_startup() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    let lock_file = it.server.options().data_dir.join("postmaster.pid");
    let mut others = [
        zombie(),
        as_server_user("cat")
            .stdin(std::process::Stdio::piped())
            .spawn()
            .unwrap(),
    ];
    for other in &others {
        it.server.killer().kill_all(PATIENCE).unwrap();
        let text = std::fs::read_to_string(&lock_file).unwrap();
        let (_, rest) = text.split_once('\n').unwrap();
        std::fs::write(&lock_file, format!("{}\n{rest}", other.id())).unwrap();
        start_primary(&it.server, &free()).unwrap();
    }
    // The socket lock file remains, while the one in the data directory is gone.
    it.server.killer().kill_all(PATIENCE).unwrap();
    let text = std::fs::read_to_string(&lock_file).unwrap();
    let (port, sockets) = (text.lines().nth(3).unwrap(), text.lines().nth(4).unwrap());
    std::fs::remove_file(&lock_file).unwrap();
    let socket_lock = format!("{sockets}/.s.PGSQL.{port}.lock");
    let text = std::fs::read_to_string(&socket_lock).unwrap();
    let (_, rest) = text.split_once('\n').unwrap();
    std::fs::write(&socket_lock, format!("{}\n{rest}", others[0].id())).unwrap();
    start_primary(&it.server, &free()).unwrap();
    drop(others[1].stdin.take());
    others
        .iter_mut()
        .for_each(|other| _ = other.wait().unwrap());
}

#[tokio::test]
async fn a_stopped_postmaster_is_unresponsive_and_can_still_be_killed() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    signal(
        find_postmaster(&a.server.options().data_dir).unwrap().pid,
        Signal::STOP,
    );
    assert!(matches!(
        observe_state(&a).await.server,
        Server::Unresponsive(_)
    ));
    a.server.killer().kill_all(PATIENCE).unwrap();
    assert_eq!(observe_state(&a).await.server, Server::Stopped);
}

#[tokio::test]
async fn an_immediate_stop_kills_an_unresponsive_server() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let stopped = find_postmaster(&a.server.options().data_dir).unwrap().pid;
    signal(stopped, Signal::STOP);
    let control = Arc::new(free());
    let (server, held) = (a.server.clone(), control.clone());
    let stopping = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(stop_fast(&server, &held))
    });
    // Escalate: a suspended postmaster reacts only to SIGKILL.
    control.hurry();
    assert_eq!(stopping.join().unwrap(), Ok(()));
    assert_eq!(alive(&a.server.options().data_dir), Alive::Nothing);
    assert!(PidFd::open(stopped).map_or(true, |fd| fd.ended()));
}

/// Not a test: the helper process that the next test starts, and that exits without stopping its
/// server.
#[tokio::test]
async fn starter() {
    let Some(dir) = std::env::var_os(STARTER) else {
        return;
    };
    let port = std::env::var("TEST_STARTER_PORT").unwrap().parse().unwrap();
    let it = TestPostgres::bootstrapped(with_port(options("a1", Path::new(&dir)), port))
        .await
        .unwrap();
    start_primary(&it.server, &free()).unwrap();
    std::process::exit(0);
}

fn with_port(mut options: PostgresOptions, port: u16) -> PostgresOptions {
    (options.listen_port, options.connect_port) = (port, port);
    options
}

#[tokio::test]
async fn the_server_outlives_its_starter_and_is_adopted() {
    let dir = TestDir::new();
    let options = options("a1", dir.path());
    let mut starter = Command::new(std::env::current_exe().unwrap());
    starter
        .args(["faults::starter", "--exact"])
        .env(STARTER, dir.path())
        .env("TEST_STARTER_PORT", options.listen_port.to_string());
    assert!(starter.status().unwrap().success());
    let adopted = TestPostgres::open(options).unwrap();
    let found = eventually(PATIENCE, "the server runs", async || {
        Some(adopted.observer.observe().await)
            .filter(|found| matches!(found.state.server, Server::Running(_)))
    })
    .await;
    let postmaster = found.postmaster.unwrap();
    let ended = pgherd_process::PidFd::of(postmaster.pid, postmaster.start_ticks)
        .unwrap()
        .exited();
    signal(postmaster.pid, Signal::QUIT);
    tokio::time::timeout(PATIENCE, ended)
        .await
        .expect("the exit is detected in time")
        .unwrap();
}

#[tokio::test]
async fn a_second_agent_is_refused() {
    let dir = TestDir::new();
    let _first = TestPostgres::open(options("a1", dir.path())).unwrap();
    let second = Postgres::open(options("a1", dir.path())).unwrap_err();
    assert!(second.to_string().contains("another agent"), "{second}");
}

/// The end of the WAL of a dead primary, as the monitor finds it.
async fn found_wal_end(it: &TestPostgres) -> Lsn {
    let state = observe_state(it).await;
    assert!(needs_wal_end(&it.server, &state), "{state:?}");
    find_wal_end(&it.server, state.control().unwrap());
    let state = observe_state(it).await;
    assert!(!needs_wal_end(&it.server, &state));
    state
        .control()
        .unwrap()
        .wal_end
        .expect("the end of the WAL")
}

/// Waits until a standby has all WAL that its primary, which has a table `t`, will write without
/// client activity.
async fn has_all_wal(standby: &TestPostgres, of: &TestPostgres) {
    // The background writer logs a record periodically, and the test may be delayed in between.
    let writer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'";
    let pid = eventually(PATIENCE, "the background writer", async || {
        of.sql(writer).await.ok()?.pop()
    })
    .await;
    signal(pid.parse().unwrap(), Signal::STOP);
    // This commit also flushes the earlier WAL.
    of.sql("INSERT INTO t SELECT * FROM t LIMIT 1")
        .await
        .unwrap();
    let last: Lsn = of.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap()[0]
        .parse()
        .unwrap();
    eventually(PATIENCE, "all", async || {
        observe_state(standby)
            .await
            .running()
            .filter(|r| r.received >= last)
            .map(|_| ())
    })
    .await;
}

#[tokio::test]
async fn the_wal_of_a_dead_primary_ends_at_or_after_the_switch_point_of_its_standby() {
    for (extra_rows, ahead) in [(false, false), (true, true)] {
        let dir = TestDir::new();
        let a = primary(&dir, "a1").await;
        let b = standby(&dir, "b1", &a).await;
        a.sql("CREATE TABLE t AS SELECT n, repeat('x', 500) FROM generate_series(1, 3000) n")
            .await
            .unwrap();
        let flushed: Lsn = a.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap()[0]
            .parse()
            .unwrap();
        let caught_up = async || {
            observe_state(&b)
                .await
                .running()
                .filter(|r| r.received >= flushed && r.replayed >= flushed)
                .map(|_| ())
        };
        eventually(PATIENCE, "everything is streamed", caught_up).await;
        if extra_rows {
            b.server.killer().kill_all(PATIENCE).unwrap();
            a.sql("INSERT INTO t SELECT n, repeat('y', 300) FROM generate_series(1, 100) n")
                .await
                .unwrap();
            a.server.killer().kill_all(PATIENCE).unwrap();
            start_replica(&b.server, None, &free()).unwrap();
            eventually(PATIENCE, "the standby is back", async || {
                observe_state(&b).await.running().cloned()
            })
            .await;
        } else {
            // Both at once: the standby's receiver has everything that the primary flushed.
            has_all_wal(&b, &a).await;
            a.server.killer().kill_all(PATIENCE).unwrap();
        }
        promote(&b.server, Timeline(2), Lsn(0), false, &free())
            .await
            .unwrap();
        let switched = running(&b).await.history[0].switch_lsn;
        let end = found_wal_end(&a).await;
        assert_eq!(end > switched, ahead, "end {end}, promoted at {switched}");
        if !extra_rows {
            assert!(
                end <= switched && switched.ahead_of(end) == 0,
                "end {end}, promoted at {switched}"
            );
        }
    }
}

/// A standby acknowledges WAL that it has not replayed yet, but after a restart PostgreSQL reports
/// only the replayed position.
#[tokio::test]
async fn a_delayed_standby_knows_its_wal_end_after_a_restart() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    a.sql("CREATE TABLE t (n int)").await.unwrap();
    let delay = ("recovery_min_apply_delay".to_owned(), "1h".to_owned());
    let late = PostgresOptions {
        recovery_conf: Some([delay].into()),
        ..options("b1", dir.path())
    };
    let b = standby_with(late, &a).await;
    for _ in 0..2 {
        a.sql("INSERT INTO t SELECT generate_series(1, 200000)")
            .await
            .unwrap();
    }
    let flushed: Lsn = a.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap()[0]
        .parse()
        .unwrap();
    eventually(PATIENCE, "all", async || {
        observe_state(&b)
            .await
            .running()
            .filter(|r| r.received >= flushed)
            .map(|_| ())
    })
    .await;
    a.server.killer().kill_all(PATIENCE).unwrap();
    b.server.killer().kill_all(PATIENCE).unwrap();
    start_replica(&b.server, None, &free()).unwrap();
    let known = async || {
        observe_state(&b)
            .await
            .running()
            .filter(|r| r.position().is_some())
            .cloned()
    };
    let running = eventually(PATIENCE, "the position of the standby is known", known).await;
    assert!(
        running.replayed < flushed,
        "replayed up to {}, written up to {flushed}",
        running.replayed
    );
    assert!(
        running.position() >= Some(flushed),
        "position {:?}, written up to {flushed}",
        running.position()
    );
}

/// Replay restarts at the last restartpoint, which may be on an older timeline than the newest WAL.
#[tokio::test]
async fn a_standby_replaying_an_older_timeline_knows_the_timeline_of_its_wal_end() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let (b, c) = (standby(&dir, "b1", &a).await, standby(&dir, "c1", &a).await);
    a.sql("CREATE TABLE t AS SELECT 1 AS n").await.unwrap();
    for it in [&b, &c] {
        eventually(PATIENCE, "the standby has the table", async || {
            it.sql("SELECT n FROM t").await.ok()
        })
        .await;
    }
    // With more WAL than the next leader, the other standby could not follow it.
    has_all_wal(&b, &a).await;
    [&a, &c]
        .into_iter()
        .for_each(|it| it.server.killer().kill_all(PATIENCE).unwrap());
    promote(&b.server, Timeline(2), Lsn(0), false, &free())
        .await
        .unwrap();
    b.sql("SELECT pg_create_physical_replication_slot('c1')")
        .await
        .unwrap();
    start_replica(&c.server, Some(&b.upstream()), &free()).unwrap();
    b.sql("INSERT INTO t SELECT generate_series(1, 1000)")
        .await
        .unwrap();
    let flushed: Lsn = b.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap()[0]
        .parse()
        .unwrap();
    eventually(PATIENCE, "all", async || {
        observe_state(&c)
            .await
            .running()
            .filter(|r| r.received >= flushed)
            .map(|_| ())
    })
    .await;
    [&b, &c]
        .into_iter()
        .for_each(|it| it.server.killer().kill_all(PATIENCE).unwrap());

    let delay = ("recovery_min_apply_delay".to_owned(), "1h".to_owned());
    let late = PostgresOptions {
        recovery_conf: Some([delay].into()),
        ..c.server.options().clone()
    };
    c.server.take_local(late);
    start_replica(&c.server, None, &free()).unwrap();
    let known = async || {
        observe_state(&c)
            .await
            .running()
            .filter(|r| r.position().is_some())
            .cloned()
    };
    let running = eventually(PATIENCE, "the position of the standby is known", known).await;
    assert!(
        running.replayed < flushed,
        "replayed up to {}, written up to {flushed}",
        running.replayed
    );
    assert!(
        running.position() >= Some(flushed),
        "position {:?}, written up to {flushed}",
        running.position()
    );
    assert_eq!(running.timeline, Some(Timeline(2)));
}

/// A record may continue in a file that does not exist yet. `pg_waldump` then reports no end, and
/// lists all preceding records.
#[tokio::test]
async fn the_wal_end_is_found_when_the_last_segment_is_full() {
    let dir = TestDir::new();
    let mut of = options("a1", dir.path());
    // This much WAL must not trigger a checkpoint, which might be in the files that are removed.
    of.parameters
        .insert("max_wal_size".to_owned(), "1GB".to_owned());
    let a = primary_with(of).await;
    a.sql(
        "CREATE TABLE t AS SELECT n, repeat('x', 500) AS text FROM generate_series(1, 60000) AS n",
    )
    .await
    .unwrap();
    let written: Lsn = a.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap()[0]
        .parse()
        .unwrap();
    a.server.killer().kill_all(PATIENCE).unwrap();
    // As if the node had crashed just before creating the next file.
    let wal = a.server.options().data_dir.join("pg_wal");
    let last = written.0 >> 24;
    for number in last..last + 4 {
        let _ = std::fs::remove_file(wal.join(format!("0000000100000000{number:08X}")));
    }
    let end = found_wal_end(&a).await;
    let full = Lsn(last << 24);
    assert!(
        end <= full && full.ahead_of(end) < 20_000,
        "end {end}, the last file ends at {full}"
    );
}

/// PostgreSQL preallocates WAL files; they are empty until written, and may be listed first in the
/// directory.
#[tokio::test]
async fn preallocated_wal_files_do_not_hide_the_wal_end() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    a.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n")
        .await
        .unwrap();
    let written: Lsn = a.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap()[0]
        .parse()
        .unwrap();
    a.server.killer().kill_all(PATIENCE).unwrap();
    for number in 0x80..0xFF {
        let file = a
            .server
            .options()
            .data_dir
            .join(format!("pg_wal/0000000100000000000000{number:02X}"));
        std::fs::write(&file, vec![0; 1 << 20]).unwrap();
    }
    let end = found_wal_end(&a).await;
    assert!(end >= written, "end {end}, written up to {written}");
}

/// A node may crash right after promotion, before the first checkpoint on its new timeline.
#[tokio::test]
async fn the_wal_of_a_primary_that_died_right_after_its_promotion_ends_on_the_new_timeline() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, "b1", &a).await;
    a.sql("CREATE TABLE t (n int)").await.unwrap();
    let flushed: Lsn = a.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap()[0]
        .parse()
        .unwrap();
    eventually(PATIENCE, "all", async || {
        observe_state(&b)
            .await
            .running()
            .filter(|r| r.replayed >= flushed)
            .map(|_| ())
    })
    .await;
    a.server.killer().kill_all(PATIENCE).unwrap();
    let checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let pid: i32 = b.sql(checkpointer).await.unwrap()[0].parse().unwrap();
    signal(pid, Signal::STOP);
    b.sql("SELECT pg_promote(wait_seconds => 150)")
        .await
        .unwrap();
    b.sql("INSERT INTO t SELECT generate_series(1, 1000)")
        .await
        .unwrap();
    let written: Lsn = b.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap()[0]
        .parse()
        .unwrap();
    b.server.killer().kill_all(PATIENCE).unwrap();

    let control = observe_state(&b).await.control().unwrap().clone();
    assert_eq!(
        (control.checkpoint_timeline, control.wal_timeline()),
        (Timeline(1), Timeline(2))
    );
    let end = end_is_found_by_recovery(&b).await;
    assert!(end >= written, "end {end}, written up to {written}");
}

#[tokio::test]
async fn the_wal_end_is_where_crash_recovery_ends() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    a.sql("CREATE TABLE t (n int)").await.unwrap();
    {
        let _busy = Busy::on(a.server.options().listen_port).await;
        a.server.killer().kill_all(PATIENCE).unwrap();
    }
    // Unreadable WAL is reported as an error, not as the end of WAL.
    let control = observe_state(&a).await.control().unwrap().clone();
    let wal = a.server.options().data_dir.join("pg_wal");
    let aside = dir.path().join("wal-aside");
    std::fs::rename(&wal, &aside).unwrap();
    let cause = wal_end(a.server.options(), &control).unwrap_err();
    assert!(cause.to_string().contains("no valid record"), "{cause}");
    std::fs::rename(&aside, &wal).unwrap();
    end_is_found_by_recovery(&a).await;
    // The last record switched to a segment that does not exist yet.
    a.sql("INSERT INTO t VALUES (1); SELECT pg_switch_wal()")
        .await
        .unwrap();
    a.server.killer().kill_all(PATIENCE).unwrap();
    end_is_found_by_recovery(&a).await;
    stop_fast(&a.server, &free()).await.unwrap();
    end_is_found_by_recovery(&a).await;
}

/// The checkpoint of the next start begins at the end of WAL, at most a page header apart.
async fn end_is_found_by_recovery(it: &TestPostgres) -> Lsn {
    let end = found_wal_end(it).await;
    let before = observe_state(it).await.control().unwrap().clone();
    start_primary(&it.server, &free()).unwrap();
    if before.state == ControlState::ShutDown {
        it.sql("CHECKPOINT").await.unwrap();
    }
    let first = eventually(PATIENCE, "a new checkpoint", async || {
        let now = observe_state(it).await.control().unwrap().checkpoint_lsn;
        (now > before.checkpoint_lsn).then_some(now)
    })
    .await;
    let apart = if before.state == ControlState::ShutDown {
        200
    } else {
        40
    };
    assert!(
        first >= end && first.ahead_of(end) <= apart,
        "end {end}, next record at {first}"
    );
    end
}

#[tokio::test]
async fn an_interrupted_clone_is_detected_cleaned_up_and_repeated() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let options = options("b1", dir.path());
    let b = TestPostgres::open(options.clone()).unwrap();
    let control = Arc::new(free());
    // A base backup that makes no progress, because the source's postmaster is suspended.
    let postmaster = find_postmaster(&a.server.options().data_dir).unwrap().pid;
    signal(postmaster, Signal::STOP);
    let (upstream, held, server) = (a.upstream(), control.clone(), b.server.clone());
    let cloning = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(clone_from(&server, &upstream, false, &held))
    });
    let marker = state_dir(&options.data_dir).join("operation");
    let noted = || {
        std::fs::read_to_string(&marker)
            .ok()
            .filter(|t| !t.contains("\"pid\":null"))
    };
    let text = eventually_blocking(PATIENCE, "the marker names the process", noted);
    control.cancel();
    assert_eq!(cloning.join().unwrap(), Err(OperationError::Cancelled));
    assert!(!marker.exists() && !staging_dir(&options.data_dir).exists());
    signal(postmaster, Signal::CONT);
    drop(b);

    // The state after an agent was killed mid-clone: a marker, a live process and a partial base
    // backup.
    let mut leftover = Command::new("sleep").arg("1000").spawn().unwrap();
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", leftover.id())).unwrap();
    let ticks = stat
        .rsplit_once(')')
        .unwrap()
        .1
        .split_whitespace()
        .nth(19)
        .unwrap()
        .to_owned();
    assert!(text.contains("\"operation\":\"clone\""), "{text}");
    std::fs::write(
        &marker,
        format!(
            r#"{{"operation":"clone","pid":{},"start_ticks":{ticks}}}"#,
            leftover.id()
        ),
    )
    .unwrap();
    std::fs::create_dir(staging_dir(&options.data_dir)).unwrap();
    std::fs::write(staging_dir(&options.data_dir).join("PG_VERSION"), "15\n").unwrap();

    let b = TestPostgres::open(options.clone()).unwrap();
    assert!(
        !leftover.wait().unwrap().success(),
        "the process of the interrupted clone was killed"
    );
    assert!(!marker.exists() && !staging_dir(&options.data_dir).exists());
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap();
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    eventually(PATIENCE, "the clone runs", async || {
        observe_state(&b).await.running().cloned()
    })
    .await;
}

#[tokio::test]
async fn existing_data_is_never_removed() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = TestPostgres::open(options("b1", dir.path())).unwrap();
    let precious = b.server.options().data_dir.join("precious");
    std::fs::create_dir(&b.server.options().data_dir).unwrap();
    std::fs::write(&precious, "data").unwrap();
    let cloned = clone_from(&b.server, &a.upstream(), false, &free()).await;
    let made = pgherd_postgres::bootstrap(&b.server, &free()).await;
    for result in [cloned, made] {
        assert!(result.unwrap_err().to_string().contains("not empty"));
    }
    assert_eq!(std::fs::read_to_string(&precious).unwrap(), "data");
    let again = pgherd_postgres::bootstrap(&a.server, &free()).await;
    assert!(again.is_err() && a.sql("SELECT 1").await.is_ok());
}

#[tokio::test]
async fn nothing_becomes_writable_after_the_fence_deadline() {
    let dir = TestDir::new();
    let past = || OperationControl::new(Some(Instant::from_millis(1)));
    let a = TestPostgres::bootstrapped(options("a1", dir.path()))
        .await
        .unwrap();
    assert_eq!(
        start_primary(&a.server, &past()),
        Err(OperationError::TooLate)
    );
    assert_eq!(alive(&a.server.options().data_dir), Alive::Nothing);
    start_primary(&a.server, &free()).unwrap();
    let b = standby(&dir, "b1", &a).await;
    eventually(PATIENCE, "the standby runs", async || {
        observe_state(&b).await.running().cloned()
    })
    .await;
    assert_eq!(
        promote(&b.server, Timeline(7), Lsn(0), false, &past()).await,
        Err(OperationError::TooLate)
    );
    assert!(running(&b).await.in_recovery);
    // An aborted promotion may have left its signal file behind, so no server that could act on it
    // keeps running. The obstacle is a dangling link: PostgreSQL treats anything that `stat` finds
    // under this name, even a directory, as a promotion request as soon as one of its processes
    // signals it.
    let in_the_way = b.server.options().data_dir.join("promote");
    std::os::unix::fs::symlink("missing/promote", &in_the_way).unwrap();
    assert!(
        promote(&b.server, Timeline(7), Lsn(0), false, &free())
            .await
            .is_err()
    );
    assert_eq!(alive(&b.server.options().data_dir), Alive::Nothing);
    assert!(!promotion_is_unfinished(&b.server));
    std::fs::remove_file(&in_the_way).unwrap();
    // The timeline IDs skipped for the failed promotion do not prevent a restart as a standby.
    Killer::new(&b.server.options().data_dir)
        .kill_all(PATIENCE)
        .unwrap();
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    eventually(PATIENCE, "the standby streams again", async || {
        observe_state(&b)
            .await
            .running()
            .filter(|r| r.streaming)
            .map(|_| ())
    })
    .await;
    assert!(
        wal_end(
            b.server.options(),
            observe_state(&b).await.control().unwrap()
        )
        .is_ok()
    );
}
