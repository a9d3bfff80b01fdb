//! Server fixtures that most tests start with.

use pgherd_dynamic_config::DynamicConfig;
use pgherd_postgres::{
    OperationControl, PostgresOptions, clone_from, start_primary, start_replica,
};
use pgherd_process::PidFd;
pub use pgherd_testkit::eventually::PATIENCE;
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{TestDir, TestPostgres, options};
use pgherd_testkit::program::write_script;
use pgherd_types::RunningServer;
use std::path::Path;
use std::sync::Arc;

/// An operation control that is never cancelled.
pub fn free() -> OperationControl {
    OperationControl::new(None)
}

/// Waits for a process to exit.
pub fn ended(pid: i32) {
    assert!(
        PidFd::open(pid).map_or(true, |fd| fd.wait(PATIENCE)),
        "{pid} is still alive"
    );
}

/// A dynamic configuration without a predecessor.
pub fn in_force(text: &str) -> Arc<DynamicConfig> {
    Arc::new(DynamicConfig::first(text).unwrap())
}

/// Waits until the server is running, and returns its observed state.
pub async fn running(it: &TestPostgres) -> RunningServer {
    eventually(PATIENCE, "the server runs", async || {
        it.observer.observe().await.state.running().cloned()
    })
    .await
}

pub async fn streams(it: &TestPostgres) {
    eventually(PATIENCE, "the standby streams", async || {
        running(it).await.streaming.then_some(())
    })
    .await;
}

/// Waits until the startup process has this wait event.
pub async fn replay_waits_for(it: &TestPostgres, wanted: &str) {
    let text = "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event IS NOT NULL";
    eventually(PATIENCE, wanted, async || {
        (it.sql(text).await.ok()? == [wanted]).then_some(())
    })
    .await;
}

/// A new cluster.
pub async fn primary(dir: &TestDir, name: &str) -> TestPostgres {
    primary_with(options(name, dir.path())).await
}

/// The same with custom options.
pub async fn primary_with(options: PostgresOptions) -> TestPostgres {
    let it = TestPostgres::bootstrapped(options).await.unwrap();
    start_primary(&it.server, &free()).unwrap();
    it
}

/// A started clone, which may not be streaming yet.
pub async fn standby(dir: &TestDir, name: &str, of: &TestPostgres) -> TestPostgres {
    standby_with(options(name, dir.path()), of).await
}

/// The same with custom options.
pub async fn standby_with(options: PostgresOptions, of: &TestPostgres) -> TestPostgres {
    let name = options.name.to_string();
    let it = TestPostgres::open(options).unwrap();
    clone_from(&it.server, &of.upstream(), false, &free())
        .await
        .unwrap();
    of.sql(&format!(
        "SELECT pg_create_physical_replication_slot('{name}')"
    ))
    .await
    .unwrap();
    start_replica(&it.server, Some(&of.upstream()), &free()).unwrap();
    it
}

/// A user script with this body. `$dir` is the test directory; `$datadir` and `$conn` hold the
/// script's arguments.
pub fn script(dir: &Path, name: &str, body: &str) -> String {
    let path = dir.join(name);
    let head = "for a in \"$@\"; do case \"$a\" in --datadir=*) datadir=${a#*=};; --connstring=*) conn=${a#*=};; esac; done";
    write_script(&path, &format!("dir={}\n{head}\n{body}", dir.display()));
    path.display().to_string()
}
