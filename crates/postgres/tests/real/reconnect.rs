//! A standby does not wait for `wal_retrieve_retry_interval` after its upstream has started.

use crate::servers::{PATIENCE, free, primary, running};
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
    let count = |text: &str| {
        std::fs::read_to_string(&log_file)
            .unwrap()
            .matches(text)
            .count()
    };
    let attempts = || count("replication slot \"b1\" does not exist");
    let b = TestPostgres::open(options).unwrap();
    clone_from(&b.server, &a.upstream(), false, &free())
        .await
        .unwrap();
    start_replica(&b.server, Some(&a.upstream()), &free()).unwrap();
    eventually(PATIENCE, "the standby waits for its next attempt", async || {
        let query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'RecoveryRetrieveRetryInterval'";
        (b.sql(query).await.ok()? == ["1"]).then_some(())
    })
    .await;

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
    eventually(PATIENCE, "the standby streams", async || {
        running(&b).await.streaming.then_some(())
    })
    .await;
}
