//! Shutdown of real servers.

use crate::servers::{PATIENCE, free, primary_with, running, standby};
use pgherd_postgres::{PostgresOptions, only_archives, stop_fast, stop_immediately};
use pgherd_postmaster::{Alive, PidFileStatus, alive, find_postmaster};
use pgherd_process::written_bytes;
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{
    PASSWORD, TestDir, TestPostgres, options, replace_program, server_programs,
};
use pgherd_testkit::process::await_stopped;
use pgherd_types::ControlData;
use pgherd_types::postgres::ControlState;
use rustix::fs::{CWD, Mode, OFlags, mkfifoat};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A PostgreSQL client tool that receives WAL; killed on drop.
struct Receiver(Child);

impl Receiver {
    fn start(program: &str, port: u16, arguments: &[&str]) -> Self {
        let mut command = Command::new(server_programs().join(program));
        command
            .args(["-h", "127.0.0.1", "-w", "-p", &port.to_string()])
            .args(arguments);
        command
            .env("PGPASSWORD", PASSWORD)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Self(command.spawn().expect(program))
    }

    fn freeze(&self) {
        kill_process(Pid::from_child(&self.0), Signal::STOP).expect("suspend the receiver");
        await_stopped(self.0.id());
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn frozen_receivers_do_not_delay_a_shutdown_and_a_standby_receives_all_wal() {
    let dir = TestDir::new();
    let mut of = options("a1", dir.path());
    of.bootstrap_dcs = r#"{"postgresql":{"parameters":{"wal_level":"LOGICAL"}}}"#.to_owned();
    of.ctl_timeout = PATIENCE;
    let a = primary_with(of).await;
    let b = standby(&dir, "b1", &a).await;
    let slots = "SELECT pg_create_physical_replication_slot('archive');
        SELECT pg_create_logical_replication_slot('consumer', 'test_decoding')";
    a.sql(slots).await.unwrap();
    let (port, archive) = (a.upstream().port, dir.path().join("archive"));
    std::fs::create_dir(&archive).unwrap();
    let archive = archive.display().to_string();
    let receivers = [
        Receiver::start(
            "pg_receivewal",
            port,
            &["-U", "replicator", "-S", "archive", "-D", &archive],
        ),
        Receiver::start(
            "pg_recvlogical",
            port,
            &[
                "-U",
                "postgres",
                "-d",
                "postgres",
                "-S",
                "consumer",
                "--start",
                "-f",
                "/dev/null",
            ],
        ),
    ];
    eventually(PATIENCE, "all receive WAL", async || {
        let count = a
            .sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'")
            .await
            .ok()?;
        (count == ["3"]).then_some(())
    })
    .await;
    receivers.iter().for_each(Receiver::freeze);
    // More WAL than the socket buffers hold.
    let rows = "CREATE TABLE t AS SELECT repeat(md5(n::text), 30) AS text FROM generate_series(1, 15000) AS n";
    a.sql(rows).await.unwrap();

    stop_fast(&a.server, &free()).await.unwrap();
    let control = a.observer.observe().await.state.control().cloned().unwrap();
    assert_eq!(
        control.state,
        ControlState::ShutDown,
        "a clean shutdown, not an immediate one after the timeout"
    );
    assert!(
        running(&b).await.received > control.checkpoint_lsn,
        "the standby has the shutdown checkpoint"
    );
}

#[tokio::test]
async fn a_server_that_is_restarting_after_a_crash_is_stopped_without_waiting_for_the_timeout() {
    let dir = TestDir::new();
    let mut of = options("a1", dir.path());
    of.ctl_timeout = PATIENCE;
    let a = primary_with(of).await;
    let data_dir = &a.server.options().data_dir;
    let checkpointer = eventually(PATIENCE, "the checkpointer runs", async || {
        let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        Pid::from_raw(a.sql(query).await.ok()?.first()?.parse().ok()?)
    })
    .await;
    // The startup process blocks on this file, so the server stays in the phase before WAL replay.
    let label = data_dir.join("backup_label");
    mkfifoat(CWD, &label, Mode::from_raw_mode(0o644)).unwrap();
    kill_process(checkpointer, Signal::KILL).unwrap();
    let _writer = eventually(PATIENCE, "the startup process opens it", async || {
        rustix::fs::open(&label, OFlags::WRONLY | OFlags::NONBLOCK, Mode::empty()).ok()
    })
    .await;

    stop_fast(&a.server, &free()).await.unwrap();
    assert_eq!(alive(data_dir), Alive::Nothing);
    let log = std::fs::read_to_string(a.server.state_dir().log_path()).unwrap();
    let since_crash = log.split_once("terminated by signal 9").unwrap().1;
    assert!(!since_crash.contains("fast shutdown request"), "{log}");
}

/// Applications reconnect throughout a switchover, and each attempt forks a backend.
#[tokio::test]
async fn a_connection_attempt_does_not_hide_the_shutdown_checkpoint() {
    let dir = TestDir::new();
    let mut of = options("a1", dir.path());
    let busy = dir.path().join("busy");
    std::fs::write(&busy, "").unwrap();
    let command = format!("while [ -e {} ]; do sleep 0.02; done", busy.display());
    for (name, value) in [
        ("archive_mode", "on"),
        ("archive_command", &command),
        ("authentication_timeout", "600s"),
    ] {
        of.parameters.insert(name.to_owned(), value.to_owned());
    }
    let a = primary_with(of).await;
    a.sql("CREATE TABLE t AS SELECT 1 AS n; SELECT pg_switch_wal()")
        .await
        .unwrap();
    let archives = "SELECT 1 FROM pg_stat_activity WHERE backend_type = 'archiver'";
    eventually(PATIENCE, "the archiver runs", async || {
        a.sql(archives).await.ok()?.pop()
    })
    .await;
    let options = a.server.options();
    assert!(!only_archives(options));

    a.server.killer().signal_postmaster(Signal::INT);
    eventually(PATIENCE, "the shutdown begins", async || {
        find_postmaster(&options.data_dir).filter(|it| it.status == PidFileStatus::Stopping)
    })
    .await;
    // After a request for TLS has been declined, the backend waits for the startup packet.
    let mut client = TcpStream::connect(("127.0.0.1", options.listen_port)).unwrap();
    client
        .write_all(&[0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f])
        .unwrap();
    client.read_exact(&mut [0]).unwrap();

    eventually(PATIENCE, "only archiving remains", async || {
        only_archives(options).then_some(())
    })
    .await;
    std::fs::remove_file(&busy).unwrap();
}

/// The watchdog stays armed until this observation completes.
#[tokio::test]
async fn the_commit_level_is_read_after_an_immediate_shutdown_without_starting_postgres() {
    let dir = TestDir::new();
    let mut of = options("a1", dir.path());
    let (programs, calls) = (dir.path().join("bin"), dir.path().join("calls"));
    let real = of.bin_dir.replace(programs.clone()).unwrap();
    let script = format!(
        "echo \"$@\" >>{}\nexec {}/postgres \"$@\"",
        calls.display(),
        real.display()
    );
    replace_program(&programs, &real, "postgres", &script);
    let data_dir = of.data_dir.clone();
    let it = primary_with(of).await;
    stop_immediately(&it.server, &free()).unwrap();
    fs::remove_file(&calls).unwrap();

    let is_local = async || it.observer.observe().await.state.crashed_with_local_commits;
    assert!(!is_local().await);
    assert!(!calls.exists(), "{:?}", fs::read_to_string(&calls));
    for (file, line, wanted) in [
        ("level.conf", "Synchronous_Commit = OFF", false),
        ("postgresql.base.conf", "include 'level.conf'", true),
        ("postgresql.auto.conf", "synchronous_commit = 'on'", false),
        ("postgresql.auto.conf", "synchronous_commit = 'local'", true),
        ("postgresql.auto.conf", "synchronous_commit = 'on'", false),
    ] {
        fs::write(data_dir.join(file), line).unwrap();
        assert_eq!(is_local().await, wanted, "{file}: {line}");
    }
    fs::remove_file(data_dir.join("postgresql.conf")).unwrap();
    assert!(is_local().await, "an unknown level counts as local");
}

/// A primary whose buffers can hold the data of [`dirty_buffers`].
async fn primary_with_large_buffers(mut options: PostgresOptions) -> TestPostgres {
    for (name, value) in [("shared_buffers", "256MB"), ("max_wal_size", "1GB")] {
        options.parameters.insert(name.to_owned(), value.to_owned());
    }
    primary_with(options).await
}

/// Modifies 200 MB of buffers, with little WAL, and returns the checkpointer.
async fn dirty_buffers(primary: &TestPostgres) -> Pid {
    let fill = "CREATE TABLE t (filler text) WITH (fillfactor = 10);
        INSERT INTO t SELECT repeat('x', 500) FROM generate_series(1, 25000)";
    primary.sql(fill).await.unwrap();
    let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let pid = primary.sql(query).await.unwrap()[0].parse().unwrap();
    Pid::from_raw(pid).unwrap()
}

/// Lets the process write a few pages at a time during the next five seconds. The process and the
/// thread share one CPU, so a busy machine cannot delay one while the other runs.
fn slow_down(process: Pid) -> std::thread::JoinHandle<()> {
    let pid = process.as_raw_pid();
    let mut cpu = CpuSet::new();
    cpu.set(sched_getcpu());
    sched_setaffinity(Some(process), &cpu).unwrap();
    kill_process(process, Signal::STOP).unwrap();
    std::thread::spawn(move || {
        sched_setaffinity(None, &cpu).unwrap();
        for _ in 0..10 {
            let _ = kill_process(process, Signal::STOP);
            std::thread::sleep(Duration::from_millis(500));
            let enough = written_bytes(pid) + 65_536;
            while kill_process(process, Signal::CONT).is_ok() && written_bytes(pid) < enough {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    })
}

async fn control_data(server: &TestPostgres) -> ControlData {
    let state = server.observer.observe().await.state;
    state.control().cloned().unwrap()
}

#[tokio::test]
async fn a_shutdown_checkpoint_that_advances_outlasts_the_timeout_and_reaches_the_standby() {
    let dir = TestDir::new();
    let mut of = options("a1", dir.path());
    of.ctl_timeout = Duration::from_secs(3);
    let a = primary_with_large_buffers(of).await;
    let b = standby(&dir, "b1", &a).await;
    let checkpointer = dirty_buffers(&a).await;

    let (started_at, throttle) = (Instant::now(), slow_down(checkpointer));
    stop_fast(&a.server, &free()).await.unwrap();
    let duration = started_at.elapsed();
    throttle.join().unwrap();
    let control = control_data(&a).await;
    assert_eq!(control.state, ControlState::ShutDown);
    assert!(running(&b).await.received > control.checkpoint_lsn);
    assert!(
        duration > a.server.options().ctl_timeout,
        "the checkpoint was too short for this test"
    );
}

#[tokio::test]
async fn a_shutdown_is_abandoned_if_it_stalls_or_exceeds_the_users_limit() {
    for user_limit in [None, Some(Duration::from_secs(1))] {
        let dir = TestDir::new();
        let mut of = options("a1", dir.path());
        (of.ctl_timeout, of.stop_timeout) = (Duration::from_secs(2), user_limit);
        let a = primary_with_large_buffers(of).await;
        let checkpointer = dirty_buffers(&a).await;
        let throttle = user_limit.map(|_| slow_down(checkpointer));
        if throttle.is_none() {
            kill_process(checkpointer, Signal::STOP).unwrap();
        }
        stop_fast(&a.server, &free()).await.unwrap();
        throttle.into_iter().for_each(|it| it.join().unwrap());
        assert_ne!(control_data(&a).await.state, ControlState::ShutDown);
    }
}
