//! How an operation on PostgreSQL can fail.

use pgherd_types::{Error, OperationEnd, err};

/// Why an operation stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// The operation failed.
    #[error("{0}")]
    Failed(#[from] Error),
    /// The user's script `pre_promote` refuses the promotion.
    #[error("{0}")]
    Refused(Error),
    /// The operation was cancelled.
    #[error("cancelled")]
    Cancelled,
    /// The lease that authorized the operation may have expired.
    #[error("the fence deadline has passed")]
    TooLate,
}

impl OperationError {
    /// A failure with this message.
    pub fn failed(text: impl Into<Error>) -> Self {
        Self::Failed(text.into())
    }
    /// Prefixes the message of a failure with `what: `; other errors are unchanged.
    pub fn with_context(self, what: &str) -> Self {
        match self {
            Self::Failed(cause) => Self::Failed(cause.context(what)),
            other => other,
        }
    }
    /// Adds a hint to a failure that has none; other errors are unchanged.
    pub fn or_hint(self, hint: &str) -> Self {
        match self {
            Self::Failed(cause) => Self::Failed(cause.or_hint(hint)),
            other => other,
        }
    }
    /// The result of the operation as reported to the coordinator.
    pub fn end(self) -> OperationEnd {
        match self {
            Self::Failed(cause) => OperationEnd::Failed(cause),
            Self::Refused(cause) => OperationEnd::Refused(cause),
            Self::Cancelled => OperationEnd::Cancelled,
            Self::TooLate => OperationEnd::TooLate,
        }
    }
}

impl From<OperationError> for Error {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Failed(cause) | OperationError::Refused(cause) => cause,
            other => Self::new(other),
        }
    }
}

/// Result of an operation or a part of it.
pub type Outcome<T> = Result<T, OperationError>;

/// Turns any error into a failure with the text "could not …: error".
pub trait Tried<T> {
    /// `what` completes "could not …".
    fn tried(self, what: impl FnOnce() -> String) -> Outcome<T>;
}

impl<T, E: Into<Error>> Tried<T> for Result<T, E> {
    fn tried(self, what: impl FnOnce() -> String) -> Outcome<T> {
        self.map_err(|e| OperationError::Failed(err!("could not {}", what(), source = e.into())))
    }
}
