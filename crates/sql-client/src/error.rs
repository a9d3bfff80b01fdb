//! How a connection or a statement can fail.

use pgherd_types::{Error, err};
use std::time::Duration;
use tokio_postgres::error::SqlState;

/// Why a statement or a connection failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SqlError {
    /// No response within the timeout.
    #[error("{0}")]
    Timeout(String),
    /// No server listens, or the connection broke.
    #[error("{0}")]
    Unreachable(Error),
    /// The server returned an error.
    #[error("{message} ({code})")]
    Server {
        /// SQLSTATE.
        code: String,
        message: String,
    },
}

impl SqlError {
    pub fn new(what: &str, error: &tokio_postgres::Error) -> Self {
        match error.as_db_error() {
            Some(db) => Self::Server {
                code: db.code().code().to_owned(),
                message: db.message().to_owned(),
            },
            None => {
                let cause = std::error::Error::source(error)
                    .map(|s| format!(": {s}"))
                    .unwrap_or_default();
                Self::Unreachable(err!("{what}: {error}{cause}"))
            }
        }
    }
    /// The server is starting or shutting down and accepts no connection.
    pub fn is_cannot_connect_now(&self) -> bool {
        matches!(self, Self::Server { code, .. } if code == SqlState::CANNOT_CONNECT_NOW.code())
    }
    /// The server is running and refuses the connection or the statement.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Server { .. }) && !self.is_cannot_connect_now()
    }
    /// The server returned an error.
    pub fn is_response(&self) -> bool {
        matches!(self, Self::Server { .. })
    }
    pub fn is_wrong_password(&self) -> bool {
        self.has_code(&SqlState::INVALID_PASSWORD)
    }

    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout(_))
    }
    pub fn has_code(&self, state: &SqlState) -> bool {
        matches!(self, Self::Server { code, .. } if code == state.code())
    }
}

/// Waits for `done`, and fails after `timeout`.
pub async fn within<T>(
    timeout: Duration,
    what: &str,
    done: impl Future<Output = Result<T, SqlError>>,
) -> Result<T, SqlError> {
    let late = |_| SqlError::Timeout(format!("no {what} within {} s", timeout.as_secs()));
    tokio::time::timeout(timeout, done).await.map_err(late)?
}

impl From<SqlError> for Error {
    fn from(error: SqlError) -> Self {
        match error {
            SqlError::Unreachable(cause) => cause,
            other => Self::new(other),
        }
    }
}
