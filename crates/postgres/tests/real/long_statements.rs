//! Statements that are bounded by their lack of progress.

use crate::servers::{PATIENCE, primary};
use pgherd_postgres::server::session::Session;
use pgherd_postgres::sql::queries;
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::{TestDir, TestPostgres};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(2);
/// Reads a file for twice the limit, which also exceeds the session's `statement_timeout`.
const READS_SLOWLY: &str = "SELECT length(pg_read_binary_file('global/1260')) \
    + length(pg_read_binary_file('global/1262')), pg_sleep(0.1) FROM generate_series(1, 40)";
const SLEEPS: &str = "SELECT pg_sleep(600)";

async fn statement_timeout(session: &Session) -> Vec<String> {
    session.column("SHOW statement_timeout").await.unwrap()
}

async fn await_sleepers(it: &TestPostgres, count: &str) {
    let query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    eventually(PATIENCE, "the number of sleeping backends", || async {
        (it.sql(query).await.ok()? == [count]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_statement_is_canceled_only_if_it_stalls_or_is_abandoned() {
    let dir = TestDir::new();
    let it = primary(&dir, "a1").await;
    let session = queries::open(&it.server).await.unwrap();
    let configured = statement_timeout(&session).await;

    let rows = session.rows_unless_stalled(READS_SLOWLY, LIMIT).await;
    assert_eq!(rows.unwrap().len(), 40);

    let error = session
        .rows_unless_stalled(SLEEPS, LIMIT)
        .await
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "the statement made no progress for 2 s and was canceled (57014)"
    );
    assert_eq!(statement_timeout(&session).await, configured);

    tokio::select! {
        result = session.rows_unless_stalled(SLEEPS, PATIENCE) => panic!("{result:?}"),
        () = await_sleepers(&it, "1") => {}
    }
    await_sleepers(&it, "0").await;
}
