//! Runs a statement whose duration grows with the database, and cancels it only if its backend
//! makes no progress.

use crate::server::session::{STATEMENT_TIMEOUT, Session};
use pgherd_process::{PidFd, WorkTimer};
use pgherd_sql_client::error::{SqlError, within};
use pgherd_types::err;
use rustix::process::Signal;
use std::pin::pin;
use std::time::Duration;
use tokio_postgres::SimpleQueryRow;
use tokio_postgres::error::SqlState;

const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Cancels the backend's statement when it is dropped. Closing the connection would not do that.
struct CancelOnDrop(Option<PidFd>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        if let Some(backend) = &self.0 {
            let _ = backend.signal(Signal::INT);
        }
    }
}

impl Session {
    /// Like [`Self::rows`], but the limit is on the time without progress. Dropping the future
    /// cancels the statement. The session must be connected to this node's server, and must not be
    /// shared.
    pub async fn rows_unless_stalled(
        &self,
        text: &str,
        limit: Duration,
    ) -> Result<Vec<SimpleQueryRow>, SqlError> {
        let pid = self.column("SELECT pg_backend_pid()").await?.concat();
        let pid = pid.parse().unwrap_or(-1);
        let backend = PidFd::open(pid).map_err(|cause| {
            SqlError::Unreachable(err!("could not monitor backend {pid}: {cause}"))
        })?;
        self.column("SET statement_timeout = 0").await?;
        let mut cancel = CancelOnDrop(Some(backend));
        let mut response = pin!(self.rows_without_limit(text));
        let result = tokio::select! {
            result = &mut response => {
                cancel.0 = None;
                result
            }
            () = stall(pid, limit) => {
                drop(cancel);
                let stalled = format!("the statement made no progress for {} s", limit.as_secs());
                match within(STATEMENT_TIMEOUT, "response", response).await {
                    Err(SqlError::Timeout(_)) => return Err(SqlError::Timeout(stalled)),
                    Err(error) if error.has_code(&SqlState::QUERY_CANCELED) => Err(SqlError::Server {
                        code: SqlState::QUERY_CANCELED.code().to_owned(),
                        message: format!("{stalled} and was canceled"),
                    }),
                    result => result,
                }
            }
        };
        let reset = self.column("RESET statement_timeout").await;
        result.and_then(|rows| reset.map(|_| rows))
    }
}

/// Returns once the backend has made no progress for `limit`.
async fn stall(pid: i32, limit: Duration) {
    let mut timer = WorkTimer::start();
    while !timer.is_stalled(limit, || vec![pid]) {
        tokio::time::sleep(PROGRESS_CHECK_INTERVAL).await;
    }
}
