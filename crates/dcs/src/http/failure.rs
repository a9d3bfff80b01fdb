//! Why a request failed, and whether it may still take effect.

use awc::error::{ConnectError, SendRequestError};
use pgherd_types::Error;
use std::io::ErrorKind;

/// An error response of the DCS.
pub(crate) trait Refusal {
    /// Records whether duplicates of the request were sent, which may still be applied.
    fn with_duplicates_sent(self, duplicates_sent: bool) -> Self;
}

#[derive(Debug)]
pub(crate) enum Failure<E> {
    /// No usable response arrived.
    NoResponse {
        cause: Error,
        /// True if the DCS may have received the request and may still apply it.
        maybe_done: bool,
    },
    /// The DCS responded with an error.
    Refused(E),
}

impl<E> Failure<E> {
    pub fn outcome_unknown(cause: impl Into<Error>) -> Self {
        Self::NoResponse {
            cause: cause.into(),
            maybe_done: true,
        }
    }
    pub fn not_sent(cause: impl Into<Error>) -> Self {
        Self::NoResponse {
            cause: cause.into(),
            maybe_done: false,
        }
    }
    /// A request is known to be undelivered only if no connection was established.
    pub fn of_send_error(cause: Error, error: &SendRequestError) -> Self {
        let never_connected = match error {
            SendRequestError::Url(_) => true,
            SendRequestError::Connect(ConnectError::Io(e)) => matches!(
                e.kind(),
                ErrorKind::ConnectionRefused
                    | ErrorKind::HostUnreachable
                    | ErrorKind::NetworkUnreachable
            ),
            SendRequestError::Connect(
                ConnectError::Resolver(_)
                | ConnectError::NoRecords
                | ConnectError::Timeout
                | ConnectError::Unresolved,
            ) => true,
            _ => false,
        };
        if never_connected {
            Self::not_sent(cause)
        } else {
            Self::outcome_unknown(cause)
        }
    }
}

/// The start of a response body, for error messages.
pub(crate) fn excerpt(body: &[u8]) -> String {
    String::from_utf8_lossy(&body[..body.len().min(200)])
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}
