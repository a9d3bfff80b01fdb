//! A standby does not wait for `wal_retrieve_retry_interval` after its upstream has started.

use crate::servers::{PATIENCE, free, primary, replay_waits_for, streams};
use pgherd_postgres::{clone_from, start_replica, state_dir};
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{TestDir, TestPostgres, options};

#[tokio::test]
async fn a_standby_tries_again_while_its_slot_is_missing() {
    let dir = TestDir::new();
    let a = primary(&dir, "a1").await;
    let mut options = options("b1", dir.path());
    let interval = ("wal_retrieve_retry_interval".to_owned(), "1h".to_owned());
    options.parameters.extend([interval]);
    let log_file = state_dir(&options.data_dir).join("postgres.log");
    let attempts = || {
        let log = std::fs::read_to_string(&log_file).unwrap();
        log.matches("replication slot \"b1\" does not exist")
            .count()
    };
    let b = TestPostgres::open(options).unwrap();
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap();
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    replay_waits_for(&b, "RecoveryRetrieveRetryInterval").await;

    let before = attempts();
    b.server.clone().reconnect().await;
    eventually(PATIENCE, "several attempts have failed", async || {
        (attempts() > before + 1).then_some(())
    })
    .await;

    a.sql("SELECT pg_create_physical_replication_slot('b1')")
        .await
        .unwrap();
    b.server.clone().reconnect().await;
    streams(&b).await;
}
