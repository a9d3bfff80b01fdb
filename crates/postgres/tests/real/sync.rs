//! Synchronous replication on real servers: which standbys commits wait for, what survives
//! restarts, and what an observation reports.

use crate::servers::{self, PATIENCE, free, in_force, primary, primary_with, running};
use pgherd_dynamic_config::{Overlay, RoleClass};
use pgherd_postgres::{
    Observer, Postgres, PostgresOptions, apply_dynamic, apply_sync, follow, promote, reload_config,
    start_primary, stop_fast,
};
use pgherd_testkit::eventually::{eventually, eventually_blocking};
use pgherd_testkit::postgres::{TestDir, TestPostgres, options, replace_program, sql};
use pgherd_types::{
    Lsn, Result, RunningServer, StandbyNames, SyncApply, SyncKind, SyncName, SyncNames, Timeline,
    WalSender,
};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

const NEVER: Duration = Duration::from_secs(3600);

async fn standby(dir: &TestDir, of: &TestPostgres) -> TestPostgres {
    standby_with(options("b1", dir.path()), of).await
}

async fn standby_with(options: PostgresOptions, of: &TestPostgres) -> TestPostgres {
    let it = servers::standby_with(options, of).await;
    eventually(PATIENCE, "the standby streams", async || {
        running(&it).await.streaming.then_some(())
    })
    .await;
    it
}

fn names(list: &[&str]) -> StandbyNames {
    StandbyNames::all(
        list.iter()
            .map(|name| SyncName::from(*name))
            .collect::<SyncNames>(),
    )
}

async fn order(it: &TestPostgres, step: SyncApply) -> Result<()> {
    apply_sync(&it.server, &step, || true).await
}

/// Applies the step once and asserts that it succeeds.
async fn assert_applied(it: &TestPostgres, step: SyncApply) {
    order(it, step).await.unwrap();
}

async fn shown(it: &TestPostgres) -> String {
    it.sql("SHOW synchronous_standby_names")
        .await
        .unwrap()
        .remove(0)
}

/// A client statement whose completion can be awaited.
fn client(it: &TestPostgres, text: &'static str) -> JoinHandle<Result<Vec<String>, String>> {
    let port = it.server.options().listen_port;
    tokio::spawn(async move { sql(port, text).await })
}

/// Waits until an observation lists this many waiting commits.
async fn commits_wait(it: &TestPostgres, number: usize) -> Vec<(u32, String)> {
    let waiting =
        async || Some(running(it).await.sync.waiting).filter(|waiting| waiting.len() == number);
    eventually(PATIENCE, "a commit waits", waiting).await
}

/// Another agent takes over the same data directory while PostgreSQL keeps running.
fn reopen(it: &mut TestPostgres, dir: &TestDir) {
    let options = it.server.options().clone();
    let mut open = |options: PostgresOptions| {
        // Background work of the previous agent may hold the lock briefly.
        let opened = || Postgres::open(options.clone()).ok();
        it.server = Arc::new(eventually_blocking(PATIENCE, "the lock is free", opened));
        it.observer = Arc::new(Observer::new(it.server.clone()));
    };
    // The placeholder drops the previous agent's handles, and with them its lock.
    open(self::options("unused", dir.path()));
    open(options);
}

/// Makes PostgreSQL report a release that ignores synchronous standbys right after startup. The
/// result counts the starts with a configuration that delays sessions.
fn fake_old_version(dir: &TestDir, options: &mut PostgresOptions) -> impl Fn() -> usize + use<> {
    let (programs, real, held) = (
        dir.path().join("bin"),
        options.bin_dir.clone().unwrap(),
        dir.path().join("held"),
    );
    let script = format!(
        "[ \"$1\" != --version ] || {{ echo 'postgres (PostgreSQL) 15.12'; exit; }}\n\
         grep -s post_auth_delay {}/postgresql.conf >> {}\nexec {}/postgres \"$@\"",
        options.data_dir.display(),
        held.display(),
        real.display()
    );
    replace_program(&programs, &real, "postgres", &script);
    options.bin_dir = Some(programs);
    move || {
        std::fs::read_to_string(&held)
            .unwrap_or_default()
            .lines()
            .count()
    }
}

#[tokio::test]
async fn names_survive_restarts_of_pgherd_and_postgresql_until_the_users_value_is_restored() {
    let dir = TestDir::new();
    let mut options = options("a1", dir.path());
    options
        .parameters
        .insert("synchronous_standby_names".to_owned(), "x1".to_owned());
    let parameters = Some([("synchronous_standby_names".to_owned(), "x2".to_owned())].into());
    options.overlays.insert(
        RoleClass::Primary,
        Overlay {
            parameters,
            ..Overlay::default()
        },
    );
    let held_back = fake_old_version(&dir, &mut options);
    let mut it = primary_with(options).await;
    let first_time = held_back();
    assert!(first_time > 0, "the first sessions are delayed");
    let delay = async || (it.sql("SHOW post_auth_delay").await.unwrap() == ["0"]).then_some(());
    eventually(PATIENCE, "later sessions are not delayed", delay).await;
    let report = running(&it).await.sync;
    assert_eq!(
        (
            report.names.as_str(),
            report.managed,
            report.user_names.as_str()
        ),
        ("x2", false, "x2")
    );

    assert_applied(&it, SyncApply::Names(names(&["b1", "any"]))).await;
    let text = "2 (\"any\",b1)";
    assert_eq!(shown(&it).await, text);
    let report = running(&it).await.sync;
    assert_eq!(
        (
            report.names.as_str(),
            report.managed,
            report.user_names.as_str()
        ),
        (text, true, "x2")
    );

    stop_fast(&it.server, &free()).await.unwrap();
    start_primary(&it.server, &free()).unwrap();
    assert_eq!(shown(&it).await, text, "immediately after a restart");
    assert!(held_back() > first_time);

    reopen(&mut it, &dir);
    assert!(running(&it).await.sync.managed);
    let dynamic =
        r#"{"postgresql":{"parameters":{"work_mem":"7MB","synchronous_standby_names":"x3"}}}"#;
    apply_dynamic(&it.server, in_force(dynamic)).await.unwrap();
    reload_config(&it.server).await.unwrap();
    assert_eq!(it.sql("SHOW work_mem").await.unwrap(), ["7MB"]);
    assert_eq!(
        shown(&it).await,
        text,
        "no other writer of the file changes the value"
    );

    assert_applied(&it, SyncApply::Names(StandbyNames::none())).await;
    assert_eq!(shown(&it).await, "");
    reopen(&mut it, &dir);
    let report = running(&it).await.sync;
    assert!(
        report.managed && report.names.is_empty(),
        "an empty list overrides the user's value: {report:?}"
    );

    assert_applied(&it, SyncApply::UserNames).await;
    assert_eq!(shown(&it).await, "x2");
    reopen(&mut it, &dir);
    let report = running(&it).await.sync;
    assert_eq!((report.names.as_str(), report.managed), ("x2", false));
}

#[tokio::test]
async fn a_request_after_the_fence_deadline_changes_nothing() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    let late = apply_sync(&it.server, &SyncApply::Names(names(&["b1"])), || false).await;
    assert_eq!(late, Err("the fence deadline has passed".into()));
    let report = running(&it).await.sync;
    assert_eq!((report.names.as_str(), report.managed), ("", false));
}

#[tokio::test]
async fn a_value_set_by_alter_system_is_overridden() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    it.sql("ALTER SYSTEM SET synchronous_standby_names = 'other'")
        .await
        .unwrap();
    it.sql("SELECT pg_reload_conf()").await.unwrap();
    eventually(PATIENCE, "the value has taken effect", async || {
        (shown(&it).await == "other").then_some(())
    })
    .await;
    let report = running(&it).await.sync;
    assert_eq!(
        (report.names.as_str(), report.user_names.as_str()),
        ("other", "")
    );

    assert_applied(&it, SyncApply::Names(names(&["b1"]))).await;
    assert_eq!(shown(&it).await, "b1");
    // Set again, without a reload before the next start.
    it.sql("ALTER SYSTEM SET synchronous_standby_names = ''")
        .await
        .unwrap();
    it.server.kill_all().unwrap();
    start_primary(&it.server, &free()).unwrap();
    assert_eq!(shown(&it).await, "b1");
    let auto_conf =
        std::fs::read_to_string(it.server.options().data_dir.join("postgresql.auto.conf")).unwrap();
    assert!(
        !auto_conf.contains("synchronous_standby_names"),
        "{auto_conf}"
    );
}

#[tokio::test]
async fn with_the_placeholder_commits_wait_until_the_names_change_and_forced_wal_does_not() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    it.sql("CREATE TABLE t (n int)").await.unwrap();
    for kind in [SyncKind::First, SyncKind::Any] {
        assert_applied(&it, SyncApply::Names(StandbyNames::blocked(kind))).await;
        let blocked = client(&it, "INSERT INTO t VALUES (1)");
        // PostgreSQL reads the start of a statement before its wait event, so the first observation
        // of a wait can lack that start.
        commits_wait(&it, 1).await;
        let waiting = commits_wait(&it, 1).await;
        assert!(
            waiting
                .iter()
                .all(|(pid, since)| *pid > 0 && !since.is_empty()),
            "{waiting:?}"
        );

        let before = running(&it).await.flushed;
        assert_applied(&it, SyncApply::ForceWal).await;
        eventually(PATIENCE, "the WAL is flushed", async || {
            (running(&it).await.flushed > before).then_some(())
        })
        .await;
        assert_eq!(
            commits_wait(&it, 1).await,
            waiting,
            "the same commit still waits"
        );
        assert!(!blocked.is_finished());

        assert_applied(&it, SyncApply::Names(StandbyNames::none())).await;
        assert_eq!(blocked.await.unwrap(), Ok(Vec::new()));
        assert!(running(&it).await.sync.waiting.is_empty());
    }
}

/// The flush must not be left to the WAL writer, which would take `wal_writer_delay`.
#[tokio::test]
async fn forced_wal_is_flushed_when_the_step_completes() {
    let dir = TestDir::new();
    let mut options = options("a1", dir.path());
    options
        .parameters
        .insert("wal_writer_delay".to_owned(), "10s".to_owned());
    let it = primary_with(options).await;
    it.sql("ALTER SYSTEM SET default_transaction_read_only = on")
        .await
        .unwrap();
    it.sql("SELECT pg_reload_conf()").await.unwrap();
    let read_only = async || {
        (it.sql("SHOW default_transaction_read_only").await == Ok(vec!["on".into()])).then_some(())
    };
    eventually(
        PATIENCE,
        "a user parameter that must have no effect",
        read_only,
    )
    .await;
    for _ in 0..3 {
        let before = running(&it).await.flushed;
        assert_applied(&it, SyncApply::ForceWal).await;
        assert!(running(&it).await.flushed > before);
    }
}

/// The number may be changed before the names are, in either direction, and no standby is counted
/// twice.
#[tokio::test]
async fn with_fewer_names_than_required_commits_wait_although_all_standbys_have_them() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, &a).await;
    a.sql("CREATE TABLE t (n int)").await.unwrap();
    for kind in [SyncKind::First, SyncKind::Any] {
        let list = |number| StandbyNames {
            kind,
            number,
            ..names(&["b1"])
        };
        assert_applied(&a, SyncApply::Names(list(2))).await;
        let blocked = client(&a, "INSERT INTO t VALUES (1)");
        let waiting = commits_wait(&a, 1).await;
        let position = running(&a).await.flushed;
        let has_it = async || (running(&b).await.replayed >= position).then_some(());
        eventually(PATIENCE, "the standby has the commit", has_it).await;
        let notified = async || {
            running(&a)
                .await
                .walsenders
                .pop()
                .filter(|sender| sender.replayed >= Some(position))
        };
        eventually(PATIENCE, "the primary has received the reply", notified).await;
        assert_eq!(
            commits_wait(&a, 1).await,
            waiting,
            "the same commit still waits"
        );
        assert!(!blocked.is_finished());

        assert_applied(&a, SyncApply::Names(list(1))).await;
        assert_eq!(blocked.await.unwrap(), Ok(Vec::new()));
    }
}

#[tokio::test]
async fn an_observation_reports_standbys_and_positions_and_forced_wal_reaches_them() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, &a).await;
    assert_applied(&a, SyncApply::Names(names(&["b1"]))).await;
    a.sql("CREATE TABLE t AS SELECT 1 AS n").await.unwrap();

    let seen = running(&a).await;
    let [sender] = seen.walsenders.as_slice() else {
        panic!("one standby: {:?}", seen.walsenders)
    };
    let pids = a
        .sql("SELECT pid FROM pg_stat_replication WHERE application_name = 'b1'")
        .await
        .unwrap();
    assert_eq!(pids, [sender.pid.to_string()]);
    assert_eq!(
        (sender.application_name.as_str(), sender.sync_state.as_str()),
        ("b1", "sync")
    );
    let slot = seen.slots.iter().find(|slot| slot.name == "b1").unwrap();
    assert_eq!(slot.active_pid, Some(sender.pid));
    assert!(sender.replied_ms_ago.is_some());
    assert_eq!(seen.sync.commit, "on");

    let before = seen.flushed;
    assert_applied(&a, SyncApply::ForceWal).await;
    let passed = eventually(PATIENCE, "the standby has the WAL", async || {
        let sender = running(&a).await.walsenders.pop()?;
        (sender.flushed > Some(before) && sender.replayed > Some(before)).then_some(sender)
    })
    .await;
    assert!(passed.written >= passed.flushed);

    // A standby accepts names too, ahead of its promotion.
    assert_applied(&b, SyncApply::Names(StandbyNames::blocked(SyncKind::Any))).await;
    let standby = running(&b).await;
    assert!(standby.in_recovery && standby.sync.managed);
    assert!(
        StandbyNames::read(&standby.sync.names).is_blocked(),
        "{}",
        standby.sync.names
    );
    assert!(
        order(&b, SyncApply::ForceWal).await.is_err(),
        "a standby writes no WAL"
    );
}

/// The checkpointer decides whether commits wait at all, and connections may show a value that it
/// has not read yet.
#[tokio::test]
async fn names_take_effect_only_when_the_checkpointer_has_read_them() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut options = options("b1", dir.path());
    let busy = dir.path().join("busy");
    std::fs::write(&busy, "").unwrap();
    // A standby's checkpointer runs it at the end of a restartpoint.
    let command = format!("while [ -e {} ]; do sleep 0.02; done", busy.display());
    options.recovery_conf = Some([("archive_cleanup_command".to_owned(), command)].into());
    let b = standby_with(options, &a).await;
    a.sql("CREATE TABLE t AS SELECT 1 AS n; CHECKPOINT")
        .await
        .unwrap();
    let position = running(&a).await.flushed;
    let has_it = async || (running(&b).await.replayed >= position).then_some(());
    eventually(PATIENCE, "the standby has the checkpoint", has_it).await;
    let restartpoint = client(&b, "CHECKPOINT");
    let waits_for = "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let is_busy = async || {
        (b.sql(waits_for).await == Ok(vec!["ArchiveCleanupCommand".to_owned()])).then_some(())
    };
    eventually(PATIENCE, "the checkpointer is busy", is_busy).await;

    let server = b.server.clone();
    let change = tokio::spawn(async move {
        apply_sync(&server, &SyncApply::Names(names(&["c1"])), || true).await
    });
    eventually(PATIENCE, "connections show the value", async || {
        (shown(&b).await == "c1").then_some(())
    })
    .await;
    assert_eq!(running(&b).await.sync.names, "", "not yet in effect");
    std::fs::remove_file(&busy).unwrap();
    change.await.unwrap().unwrap();
    assert_eq!(running(&b).await.sync.names, "c1");
    restartpoint.await.unwrap().unwrap();
}

#[tokio::test]
async fn names_that_are_set_on_a_standby_apply_to_the_first_commit_after_its_promotion() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, &a).await;
    assert_applied(&b, SyncApply::Names(names(&["c1"]))).await;
    assert_eq!(running(&b).await.sync.names, "c1");

    promote(&b.server, Timeline(2), Lsn(0), false, &free())
        .await
        .unwrap();

    let commit = client(&b, "CREATE TABLE t AS SELECT 1 AS n");
    commits_wait(&b, 1).await;
    assert_applied(&b, SyncApply::Names(StandbyNames::none())).await;
    commit.await.unwrap().unwrap();
}

/// Promotes `b1` with these names, begins a commit, and connects `c1`, which is ahead on the former
/// timeline. Returns the primary after the standby's reply, and that walsender.
async fn commit_beside_diverged_standby(
    names: StandbyNames,
    switches_wal: bool,
) -> (RunningServer, WalSender) {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let b = standby(&dir, &a).await;
    let c = standby_with(options("c1", dir.path()), &a).await;
    let replicate = async |statement, to: &TestPostgres| {
        a.sql(statement).await.unwrap();
        let end = Some(running(&a).await.flushed);
        let has_replayed = async || (Some(running(to).await.replayed) >= end).then_some(());
        eventually(PATIENCE, "the standby has caught up", has_replayed).await;
    };
    replicate("CREATE TABLE t (n int)", &b).await;
    follow(&b.server, None, &free()).await.unwrap();
    eventually(PATIENCE, "the standby has disconnected", async || {
        (!running(&b).await.streaming).then_some(())
    })
    .await;
    replicate("INSERT INTO t SELECT generate_series(1, 10000)", &c).await;
    assert_applied(&b, SyncApply::Names(names)).await;
    promote(&b.server, Timeline(2), Lsn(0), switches_wal, &free())
        .await
        .unwrap();
    let commit = client(&b, "INSERT INTO t VALUES (0)");
    eventually(PATIENCE, "the commit waits", async || {
        running(&b).await.sync.waiting.pop()
    })
    .await;

    let mut upstream = b.upstream();
    upstream.has_slot = false;
    follow(&c.server, Some(&upstream), &free()).await.unwrap();
    let log = c.server.state.path().join("postgres.log");
    eventually(PATIENCE, "the standby has connected", async || {
        let text = std::fs::read_to_string(&log).ok()?;
        text.contains("End of WAL reached on timeline 1")
            .then_some(())
    })
    .await;
    let (primary, sender) = eventually(PATIENCE, "the standby has replied", async || {
        let primary = running(&b).await;
        let sender = primary
            .walsenders
            .iter()
            .find(|it| it.flushed.is_some())?
            .clone();
        Some((primary, sender))
    })
    .await;
    assert_eq!(primary.sync.waiting.len(), 1, "no standby has the commit");
    assert!(!commit.is_finished());
    (primary, sender)
}

#[tokio::test]
async fn a_standby_that_is_ahead_on_the_former_timeline_acknowledges_no_commit() {
    let mut pending = names(&["c1"]);
    pending.pending = pending.names.clone();
    let (primary, sender) = commit_beside_diverged_standby(pending, false).await;
    assert!(sender.flushed > Some(primary.flushed), "{sender:?}");
    assert!(sender.replayed > sender.sent, "{sender:?}");
}

#[tokio::test]
async fn a_wal_switch_puts_commits_beyond_a_listed_standby_that_has_diverged() {
    let (primary, sender) = commit_beside_diverged_standby(names(&["c1"]), true).await;
    assert!(sender.flushed < Some(primary.flushed), "{sender:?}");
}

/// A backend that cannot exit blocks the shutdown checkpoint.
#[tokio::test]
async fn in_a_synchronous_mode_a_primary_that_does_not_stop_is_stopped_immediately() {
    let dir = TestDir::new();
    let mut options = options("a1", dir.path());
    options.ctl_timeout = NEVER;
    let it = primary_with(options).await;
    let dynamic = r#"{"synchronous_mode":true,"primary_stop_timeout":1}"#;
    apply_dynamic(&it.server, in_force(dynamic)).await.unwrap();
    let _client = client(&it, "SELECT pg_sleep(3600)");
    let of_client = "SELECT pid FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep%'";
    let pid = eventually(PATIENCE, "the client is running", async || {
        it.sql(of_client).await.ok()?.pop()
    })
    .await;
    assert!(
        Command::new("kill")
            .args(["-STOP", &pid])
            .status()
            .unwrap()
            .success()
    );

    let (server, (notified, stopped)) = (it.server.clone(), std::sync::mpsc::channel());
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let _ = notified.send(runtime.block_on(stop_fast(&server, &free())));
    });
    let stopped = tokio::task::spawn_blocking(move || stopped.recv_timeout(PATIENCE))
        .await
        .unwrap();
    assert_eq!(stopped.expect("the stop completes in time"), Ok(()));
}
