//! A former primary that has diverged from the leader becomes its standby, or is left unchanged.

use crate::scene::{End, Scene, upstream_at};
use crate::servers::{PATIENCE, free, primary, standby, streams};
use pgherd_postgres::{
    OperationControl, PostgresOptions, follow, promote, rewind, start_replica, stop_fast,
};
use pgherd_postmaster::{Alive, alive, find_postmaster, server_processes};
use pgherd_process::PidFd;
use pgherd_sql_client::credentials::Credentials;
use pgherd_testkit::eventually::{eventually, eventually_blocking};
use pgherd_testkit::postgres::{PASSWORD, TestDir, TestPostgres, options, run_as};
use pgherd_testkit::process::await_stopped;
use pgherd_types::postgres::ControlState;
use pgherd_types::{Lsn, Progress, Server, Timeline, Upstream};
use rustix::process::Signal;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

#[tokio::test]
async fn a_former_primary_with_more_wal_becomes_a_standby_of_the_leader() {
    for end in [End::Killed, End::InOrder] {
        let scene = Scene::new(end, |_| ()).await;
        // pg_rewind copies the leader's configuration files, which are wrong for a standby.
        scene
            .b
            .sql("ALTER SYSTEM SET primary_conninfo = 'host=nowhere'")
            .await
            .unwrap();
        scene
            .b
            .sql("ALTER SYSTEM SET deadlock_timeout = '7s'")
            .await
            .unwrap();
        scene.rewind().unwrap();
        assert_eq!(scene.state("single_user.log").exists(), end == End::Killed);
        let auto = fs::read_to_string(scene.data("postgresql.auto.conf")).unwrap();
        assert!(
            auto.contains("deadlock_timeout") && !auto.contains("primary_conninfo"),
            "{auto}"
        );
        assert!(scene.control().await.standby_signal);
        scene.is_a_standby_of_the_leader().await;
        let port = scene
            .a
            .sql("SELECT setting FROM pg_settings WHERE name = 'port'")
            .await
            .unwrap();
        assert_eq!(port, [scene.a.server.options().listen_port.to_string()]);
    }
}

#[tokio::test]
async fn the_log_of_a_crashed_primary_survives_the_rewind() {
    let scene = Scene::new(End::Killed, |options| {
        let parameters = [("logging_collector", "on"), ("log_filename", "server.log")];
        let owned = parameters.map(|(name, value)| (name.to_owned(), value.to_owned()));
        options.parameters.extend(owned);
    })
    .await;
    // The leader has a file with the first name, and none with the second.
    let logs = ["log/server.log", "log/postgresql-Mon.log"].map(|name| scene.data(name));
    fs::write(&logs[0], "PANIC: the cause\n").unwrap();
    fs::hard_link(&logs[0], &logs[1]).unwrap();
    scene.rewind().unwrap();
    scene.is_a_standby_of_the_leader().await;
    for log in logs {
        let text = fs::read_to_string(&log).unwrap();
        assert!(text.starts_with("PANIC: the cause"), "{text}");
    }
}

#[tokio::test]
async fn a_rewound_server_does_not_wait_for_client_writes() {
    let scene = Scene::new(End::InOrder, |_| ()).await;
    let recorded = scene.dir.path().join("options");
    scene.before_every_pg_rewind(&format!("echo \"$PGOPTIONS\" >> {}", recorded.display()));
    scene.rewind().unwrap();
    let needed = scene.control().await.min_recovery_lsn;
    let query = format!("SELECT 1 WHERE pg_current_wal_flush_lsn() > '{needed}'");
    let what = "the leader has written WAL after what the rewound server needs";
    eventually(PATIENCE, what, async || {
        let more = scene.b.sql(&query).await.ok()?;
        (more == ["1"]).then_some(())
    })
    .await;
    let recorded = fs::read_to_string(recorded).unwrap();
    assert!(
        recorded.lines().count() == 2 && recorded.lines().all(|line| line.contains("jit=off")),
        "{recorded}"
    );
    scene.is_a_standby_of_the_leader().await;
}

#[tokio::test]
async fn unreadable_files_on_the_leader_are_reported_before_anything_is_changed() {
    let scene = Scene::new(End::InOrder, |_| ()).await;
    let leaders = scene.b.server.options().data_dir.clone();
    fs::create_dir(leaders.join("mine")).unwrap();
    let (socket, secret) = (leaders.join("some.sock"), leaders.join("mine/secret"));
    let listener = UnixListener::bind(&socket).unwrap();
    let pipe = leaders.join("a pipe");
    assert!(
        Command::new("mkfifo")
            .arg("--mode=666")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    fs::write(leaders.join("empty"), "").unwrap();
    fs::write(&secret, "x").unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o0)).unwrap();
    let cause = scene.rewind().unwrap_err().to_string();
    assert!(cause.contains("mine/secret"), "{cause}");
    // An empty file is harmless, unless it is also unreadable.
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    fs::write(&secret, "").unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o0)).unwrap();
    let cause = scene.rewind().unwrap_err().to_string();
    // Releases the session that has opened the pipe.
    let mut writer = fs::File::options()
        .read(true)
        .write(true)
        .open(&pipe)
        .unwrap();
    fs::remove_file(&pipe).unwrap();
    writer.write_all(b"x").unwrap();
    drop(writer);
    assert!(cause.contains("\"a pipe\""), "{cause}");
    let cause = scene.rewind().unwrap_err().to_string();
    assert!(
        cause.contains("mine/secret") && cause.contains("some.sock") && !cause.contains("empty"),
        "{cause}"
    );
    scene.is_as_it_was(ControlState::ShutDown).await;
    drop(listener);
    fs::remove_file(&socket).unwrap();
    fs::remove_file(&secret).unwrap();
    scene.rewind().unwrap();
    scene.is_a_standby_of_the_leader().await;
}

/// Suspends the checkpointer, which runs the checkpoint that pg_rewind relies on; resumes it on
/// drop.
struct Held(PidFd);

impl Held {
    async fn checkpointer(of: &TestPostgres) -> Self {
        let pid = of
            .sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
            .await
            .unwrap();
        let pid: i32 = pid[0].parse().unwrap();
        let held = PidFd::open(pid).unwrap();
        held.signal(Signal::STOP).unwrap();
        await_stopped(pid.unsigned_abs());
        Self(held)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let _ = self.0.signal(Signal::CONT);
    }
}

#[tokio::test]
async fn a_leader_without_a_checkpoint_since_its_promotion_is_waited_for() {
    let scene = Scene::before_the_promotion(End::InOrder, |_| ()).await;
    let held = Held::checkpointer(&scene.b).await;
    promote(&scene.b.server, Timeline(2), Lsn(0), false, &free())
        .await
        .unwrap();
    scene.write_on_the_leader().await;
    let before = fs::read(scene.data("global/pg_control")).unwrap();
    let refused = scene.rewind().unwrap_err().to_string();
    assert!(
        ["pg_checkpoint", "b1", "rewinder"]
            .iter()
            .all(|part| refused.contains(part)),
        "{refused}"
    );
    assert_eq!(fs::read(scene.data("global/pg_control")).unwrap(), before);
    assert!(!scene.is_interrupted().await);
    drop(held);
    eventually(
        PATIENCE,
        "the leader's checkpoint on timeline 2",
        async || {
            let timeline = scene
                .b
                .sql("SELECT timeline_id FROM pg_control_checkpoint()")
                .await;
            (timeline.unwrap() == ["2"]).then_some(())
        },
    )
    .await;
    scene.rewind().unwrap();
    scene.is_a_standby_of_the_leader().await;
}

/// Two failovers within one long checkpoint.
#[tokio::test]
async fn a_standby_without_a_restartpoint_on_its_timeline_is_rewound() {
    let dir = TestDir::new();
    let first = primary(&dir, "a1").await;
    first.sql("CREATE TABLE t (n int)").await.unwrap();
    let second = standby(&dir, "b1", &first).await;
    let third = standby(&dir, "c1", &first).await;
    let diverged = standby(&dir, "d1", &first).await;
    let await_rows = async |server: &TestPostgres, wanted: &[&str]| {
        eventually(PATIENCE, "the rows arrive", async || {
            let rows = server.sql("SELECT n FROM t ORDER BY n").await.ok()?;
            (rows == wanted).then_some(())
        })
        .await;
    };
    let without_slot = |server: &TestPostgres| Upstream {
        has_slot: false,
        ..server.upstream()
    };
    for server in [&second, &third, &diverged] {
        streams(server).await;
    }
    stop_fast(&first.server, &free()).await.unwrap();
    let _held = Held::checkpointer(&second).await;
    promote(&second.server, Timeline(2), Lsn(0), false, &free())
        .await
        .unwrap();
    second.sql("INSERT INTO t VALUES (1)").await.unwrap();
    for server in [&third, &diverged] {
        follow(&server.server, Some(&without_slot(&second)), &free())
            .await
            .unwrap();
        await_rows(server, &["1"]).await;
    }
    follow(&third.server, None, &free()).await.unwrap();
    promote(&third.server, Timeline(3), Lsn(0), false, &free())
        .await
        .unwrap();
    second.sql("INSERT INTO t VALUES (2)").await.unwrap();
    await_rows(&diverged, &["1", "2"]).await;
    third
        .sql("INSERT INTO t VALUES (3); CHECKPOINT")
        .await
        .unwrap();

    stop_fast(&diverged.server, &free()).await.unwrap();
    rewind(&diverged.server, &without_slot(&third), &free()).unwrap();
    start_replica(&diverged.server, Some(&without_slot(&third)), &free()).unwrap();
    await_rows(&diverged, &["1", "3"]).await;
}

#[tokio::test]
async fn a_privileged_role_runs_the_checkpoint_on_the_leader() {
    let superuser = |options: &mut PostgresOptions| options.rewind = None;
    let scene = Scene::before_the_promotion(End::InOrder, superuser).await;
    let held = Held::checkpointer(&scene.b).await;
    promote(&scene.b.server, Timeline(2), Lsn(0), false, &free())
        .await
        .unwrap();
    scene.write_on_the_leader().await;
    let rewinding = scene.rewinding(&Arc::new(free()));
    let requested =
        "SELECT 1 FROM pg_stat_activity WHERE application_name = 'psql' AND query = 'CHECKPOINT'";
    eventually(PATIENCE, "the checkpoint is requested", async || {
        scene.b.sql(requested).await.ok().filter(|r| !r.is_empty())
    })
    .await;
    drop(held);
    rewinding.join().unwrap().unwrap();
    scene.is_a_standby_of_the_leader().await;
}

#[tokio::test]
async fn pg_rewind_progress_is_reported_while_it_runs() {
    let scene = Scene::new(End::Killed, |_| ()).await;
    let (hold, real) = (
        scene.dir.path().join("hold"),
        options("a1", scene.dir.path()).bin_dir.unwrap(),
    );
    fs::write(&hold, "").unwrap();
    // pg_rewind has done its work, but does not exit until the test has observed it.
    let (real, held) = (real.display(), hold.display());
    scene.before_pg_rewind(&format!(
        "{real}/pg_rewind \"$@\"; code=$?; while [ -e {held} ]; do sleep 0.05; done; exit $code"
    ));
    assert_eq!(scene.a.server.progress(), None);
    let rewinding = scene.rewinding(&Arc::new(free()));
    let all = |progress: &Progress| progress.total_bytes == Some(progress.done_bytes);
    let reported = eventually(PATIENCE, "all files are copied", async || {
        scene.a.server.progress().filter(all)
    })
    .await;
    assert_eq!(
        scene.a.observer.observe().await.state.progress,
        Some(reported)
    );
    assert!(reported.done_bytes > 1 << 20, "{reported:?}");
    assert!(!rewinding.is_finished());
    fs::remove_file(&hold).unwrap();
    rewinding.join().unwrap().unwrap();
    assert_eq!(scene.a.server.progress(), None);
    scene.is_a_standby_of_the_leader().await;
}

/// An archive in the test directory. The other node does not read it, because it would receive the
/// diverged WAL.
fn archiving(options: &mut PostgresOptions, restores: bool) {
    let restores = restores && options.name.as_str() == "a1";
    let archive = options.data_dir.with_file_name("archive");
    fs::create_dir_all(&archive).unwrap();
    if let Some((uid, gid)) = run_as() {
        std::os::unix::fs::chown(&archive, Some(uid), Some(gid)).unwrap();
    }
    let archive = archive.display();
    let command = format!("test ! -f {archive}/closed && cp %p {archive}/%f");
    for (name, value) in [
        ("archive_mode", "on"),
        ("archive_command", command.as_str()),
    ] {
        options.parameters.insert(name.to_owned(), value.to_owned());
    }
    let restore = ("restore_command".to_owned(), format!("cp {archive}/%f %p"));
    options.recovery_conf = Some(restores.then_some(restore).into_iter().collect());
}

/// Moves away a former primary's WAL since its second-to-last checkpoint, as a clean shutdown may
/// do.
fn lose_wal(scene: &Scene) {
    let archive = scene.dir.path().join("archive");
    let archived = |name: &str| archive.join(name).exists();
    let names = fs::read_dir(scene.data("pg_wal"))
        .unwrap()
        .flatten()
        .map(|e| e.file_name().into_string().unwrap());
    let lost: Vec<String> = names
        .filter(|name| name.len() == 24 && archived(name))
        .collect();
    assert!(!lost.is_empty());
    for name in lost {
        fs::remove_file(scene.data("pg_wal").join(name)).unwrap();
    }
}

#[tokio::test]
async fn missing_wal_comes_from_the_archive() {
    // The second round has a pg_rewind that cannot fetch it, as before version 13.
    let old = r#"for a do shift; [ "$a" = --restore-target-wal ] || set -- "$@" "$a"; done"#;
    for script in ["", old] {
        let scene = Scene::new(End::InOrder, |options| archiving(options, true)).await;
        scene.before_every_pg_rewind(script);
        lose_wal(&scene);
        scene.rewind().unwrap();
        scene.is_a_standby_of_the_leader().await;
    }
}

#[tokio::test]
async fn unavailable_wal_leaves_the_data_directory_unchanged() {
    let scene = Scene::new(End::InOrder, |options| archiving(options, false)).await;
    lose_wal(&scene);
    let failed = scene.rewind().unwrap_err().to_string();
    assert!(failed.contains("could not open file"), "{failed}");
    scene.is_as_it_was(ControlState::ShutDown).await;
}

#[tokio::test]
async fn unarchived_wal_is_preserved_before_the_rewind() {
    for closed in [false, true] {
        let scene = Scene::new(End::Killed, |options| archiving(options, false)).await;
        let archive = scene.dir.path().join("archive");
        let wal = "000000010000000000000001";
        // As if the archiver had not reached the segment yet; also a history file that the leader
        // does not have.
        let (status, there) = (
            scene.data("pg_wal/archive_status"),
            scene.data("pg_wal").join(wal),
        );
        let _ = fs::remove_file(status.join(format!("{wal}.done")));
        let _ = fs::remove_file(archive.join(wal));
        if !there.exists() {
            fs::write(&there, vec![0; 16 << 20]).unwrap();
        }
        for name in [wal, "00000009.history"] {
            fs::write(status.join(format!("{name}.ready")), "").unwrap();
        }
        fs::write(
            scene.data("pg_wal/00000009.history"),
            "1\t0/3000000\tfalse primary\n",
        )
        .unwrap();
        if closed {
            fs::write(archive.join("closed"), "").unwrap();
        }
        scene.rewind().unwrap();
        let preserved = pgherd_postgres::operations::unarchived_wal::dir(&scene.a.server);
        assert!(preserved.join(wal).exists());
        assert!(!archive.join("00000009.history").exists());
        scene.is_a_standby_of_the_leader().await;
    }
}

#[tokio::test]
async fn nothing_is_touched_when_the_source_is_not_the_leader_or_cannot_be_reached() {
    let scene = Scene::new(End::Killed, |_| ()).await;
    let before = fs::read(scene.data("global/pg_control")).unwrap();
    let other = TestPostgres::bootstrapped(options("other", scene.dir.path()))
        .await
        .unwrap();
    pgherd_postgres::start_primary(&other.server, &free()).unwrap();
    let standby = TestPostgres::open(options("c1", scene.dir.path())).unwrap();
    pgherd_postgres::clone_from(&standby.server, &scene.b.upstream(), false, &free())
        .await
        .unwrap();
    start_replica(&standby.server, None, &free()).unwrap();
    eventually(PATIENCE, "the server responds", async || {
        standby.sql("SELECT 1").await.ok()
    })
    .await;
    let unreachable = upstream_at(pgherd_testkit::ports::lasting_port());
    for (from, cause) in [
        (unreachable, "refused"),
        (other.upstream(), "system identifier"),
        (standby.upstream(), "read-only"),
    ] {
        let failed = rewind(&scene.a.server, &from, &free())
            .unwrap_err()
            .to_string();
        assert!(
            failed.contains(cause) && !failed.contains(PASSWORD),
            "{failed}"
        );
        assert_eq!(
            fs::read(scene.data("global/pg_control")).unwrap(),
            before,
            "{cause}"
        );
        assert!(
            !scene.state("rewind").exists() && !scene.state("single_user.log").exists(),
            "{cause}"
        );
    }
    let cancelled = free();
    cancelled.cancel();
    assert!(rewind(&scene.a.server, &scene.b.upstream(), &cancelled).is_err());
    scene.is_as_it_was(ControlState::InProduction).await;
}

#[tokio::test]
async fn a_wrong_password_is_not_shown() {
    let wrong = |options: &mut PostgresOptions| {
        options.rewind = Some(Credentials {
            password: Some("not this".to_owned()),
            ..options.rewind.clone().unwrap()
        });
    };
    let scene = Scene::new(End::InOrder, |_| ()).await;
    let mut options = scene.a.server.options().clone();
    wrong(&mut options);
    let Scene { a, b, dir } = scene;
    drop(a);
    // A process that another test is starting just now may hold the lock for a moment.
    let reopened = || TestPostgres::open(options.clone()).ok();
    let a = eventually_blocking(PATIENCE, "the lock is free", reopened);
    let failed = rewind(&a.server, &b.upstream(), &free())
        .unwrap_err()
        .to_string();
    assert!(
        failed.contains("rewinder") && failed.contains("password") && !failed.contains("not this"),
        "{failed}"
    );
    drop(dir);
}

#[tokio::test]
async fn a_running_server_is_not_rewound_and_a_single_user_server_is_not_mistaken_for_one() {
    let scene = Scene::new(End::InOrder, |_| ()).await;
    let data_dir = &scene.a.server.options().data_dir;
    let mut single = single_user(data_dir, scene.a.server.options());
    eventually_blocking(PATIENCE, "the single-user server runs", || {
        (!server_processes(data_dir).is_empty()).then_some(())
    });
    assert_eq!(alive(data_dir), Alive::Nothing);
    assert_eq!(
        scene.a.observer.observe().await.state.server,
        Server::Stopped
    );
    let refused = scene.rewind().unwrap_err().to_string();
    assert!(refused.contains("single-user"), "{refused}");
    drop(single.stdin.take());
    assert!(single.wait().unwrap().success());
    start_replica(&scene.a.server, None, &free()).unwrap();
    assert!(find_postmaster(data_dir).is_some());
    assert!(scene.rewind().unwrap_err().to_string().contains("pid"));
    stop_fast(&scene.a.server, &free()).await.unwrap();
}

fn single_user(data_dir: &Path, options: &PostgresOptions) -> std::process::Child {
    let mut command = Command::new(options.program("postgres"));
    command
        .arg("--single")
        .arg("-D")
        .arg(data_dir)
        .arg("template1");
    if let Some((uid, gid)) = run_as() {
        command.uid(uid).gid(gid);
    }
    let mut child = command
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    child
        .stdin
        .as_mut()
        .unwrap()
        .write_all(b"SELECT 1\n")
        .unwrap();
    child
}

#[tokio::test]
async fn a_rewind_requires_a_data_directory() {
    let dir = TestDir::new();
    let empty = TestPostgres::open(options("a1", dir.path())).unwrap();
    let control = OperationControl::new(None);
    assert!(rewind(&empty.server, &upstream_at(1), &control).is_err());
    assert!(!empty.server.options().data_dir.exists());
}

#[tokio::test]
async fn an_unreadable_lost_and_found_on_the_wal_volume_does_not_prevent_a_rewind() {
    use std::os::unix::fs::{DirBuilderExt, symlink};
    let scene = Scene::new(End::InOrder, |_| {}).await;
    let volume = scene.dir.path().join("volume");
    fs::rename(scene.data("pg_wal"), &volume).unwrap();
    symlink(&volume, scene.data("pg_wal")).unwrap();
    fs::DirBuilder::new()
        .mode(0o000)
        .create(volume.join("lost+found"))
        .unwrap();
    scene.rewind().unwrap();
    scene.is_a_standby_of_the_leader().await;
}

#[tokio::test]
async fn links_that_both_members_have_survive_a_rewind() {
    let scene = Scene::new(End::InOrder, |_| {}).await;
    let outside = scene.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    let (key, text) = (outside.join("key"), "-----BEGIN PRIVATE KEY-----");
    fs::write(&key, text).unwrap();
    let links = [("server.key", &key), ("keys", &outside)];
    for (name, target) in links {
        for link in [
            scene.data(name),
            scene.b.server.options().data_dir.join(name),
        ] {
            std::os::unix::fs::symlink(target, link).unwrap();
        }
    }
    scene.rewind().unwrap();
    for (name, target) in links {
        assert_eq!(fs::read_link(scene.data(name)).unwrap(), *target);
    }
    assert_eq!(fs::read_to_string(key).unwrap(), text);
    scene.is_a_standby_of_the_leader().await;
}
