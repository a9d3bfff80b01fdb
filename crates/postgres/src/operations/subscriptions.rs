//! Makes the subscriptions of a primary wait for the synchronous standbys.
//!
//! An apply worker ignores the server's `synchronous_commit`, and defaults to `off`. It then confirms
//! rows to its publisher that no standby has, and the publisher does not send them again after a
//! failover. A running worker applies a change of the level without a restart.

use crate::server::Postgres;
use crate::server::session::{STATEMENT_TIMEOUT, Session, own_address};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{LocalCommits, RunningServer, SyncMode, log_warning};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Any other level was chosen by the user.
const DEFAULT_LEVEL: &str = "off";

#[derive(Debug, Default)]
pub struct SubscriptionGuard {
    attempt: Option<JoinHandle<()>>,
}

impl SubscriptionGuard {
    /// Call this after each observation of a running server.
    pub fn observed(&mut self, server: &Arc<Postgres>, running: &RunningServer) {
        let config = server.dynamic();
        let applies = config.synchronous_subscriptions
            && config.settings.sync_mode() != SyncMode::Off
            && !config.settings.pause
            && !running.in_recovery;
        if !applies || self.attempt.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        let due = Vec::from_iter(running.sync.local_commits.iter().filter_map(correction));
        if !due.is_empty() {
            self.attempt = Some(tokio::spawn(correct(server.clone(), due)));
        }
    }
}

/// The database and the statement.
fn correction(setting: &LocalCommits) -> Option<(String, String)> {
    match setting {
        LocalCommits::Subscription { level, .. } if level == DEFAULT_LEVEL => setting.correction(),
        _ => None,
    }
    .map(|(database, statement)| (database.to_owned(), statement))
}

async fn correct(server: Arc<Postgres>, due: Vec<(String, String)>) {
    let mut has_failed = false;
    for (database, statement) in due {
        match execute(&server, &database, &statement).await {
            Ok(()) => log::info!(
                "ran {statement} in database {database:?}, so that it waits for the \
                 synchronous standbys; synchronous_subscriptions: false disables this"
            ),
            Err(cause) => {
                has_failed = true;
                log_warning!(
                    "could not run {statement} in database {database:?}",
                    source = cause,
                    hint = "pgherd retries in {} s",
                    RETRY_INTERVAL.as_secs()
                );
            }
        }
    }
    if has_failed {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn execute(server: &Postgres, database: &str, statement: &str) -> Result<(), SqlError> {
    let (options, address) = (server.current(), own_address(server));
    let session = Session::open_in(database, &options, &address, STATEMENT_TIMEOUT).await?;
    // The statement must not wait for a standby that is down.
    let text = format!("SET synchronous_commit = local; {statement}");
    session.rows(&text, STATEMENT_TIMEOUT).await.map(drop)
}
