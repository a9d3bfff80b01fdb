//! Classifies failed requests to a member. A member that does not respond is considered down, and
//! an election proceeds without it. A member that sends an invalid response may be alive and may
//! have every synchronous commit, so it must not be considered down. The same applies to a member
//! that this node could not send a request to, because of an error of its own.

use super::connect::is_local;
use awc::error::{ConnectError, SendRequestError};
use pgherd_types::{Contact, PeerResponse, err};
use std::error::Error as _;
use std::io::{Error, ErrorKind};

/// Classifies a failed request.
pub fn answer_of(url: &str, error: &SendRequestError) -> PeerResponse {
    if is_unresponsive(url, error) {
        PeerResponse::Silent(err!("{error}").into())
    } else {
        PeerResponse::Unreadable(err!("{error}"))
    }
}

/// Classifies a failed probe of the leader.
pub fn contact_of(url: &str, error: &SendRequestError) -> Contact {
    match error {
        SendRequestError::Url(_) => Contact::Inconclusive,
        SendRequestError::Connect(ConnectError::Io(e)) if is_local(e) => Contact::Inconclusive,
        _ if !is_unresponsive(url, error) => Contact::Responded,
        SendRequestError::Connect(ConnectError::Io(e)) | SendRequestError::Send(e) => {
            contact_of_io(e)
        }
        SendRequestError::Connect(ConnectError::Disconnected) => Contact::Refused,
        SendRequestError::Response(e) => e
            .source()
            .and_then(|e| e.downcast_ref())
            .map_or(Contact::Silent, contact_of_io),
        _ => Contact::Silent,
    }
}

/// `Refused` means that the host is reachable but nothing is listening. A proxy in front of a dead
/// server accepts the connection and closes it.
pub fn contact_of_io(error: &Error) -> Contact {
    use ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionRefused, ConnectionReset, UnexpectedEof,
    };
    match error.kind() {
        BrokenPipe | ConnectionAborted | ConnectionRefused | ConnectionReset | UnexpectedEof => {
            Contact::Refused
        }
        _ if is_local(error) => Contact::Inconclusive,
        _ => Contact::Silent,
    }
}

/// True if not a single byte came back. A proxy in front of a dead server accepts the connection
/// and closes it.
fn is_unresponsive(url: &str, error: &SendRequestError) -> bool {
    match error {
        SendRequestError::Timeout | SendRequestError::Connect(ConnectError::Timeout) => true,
        SendRequestError::Connect(ConnectError::Io(e)) => is_connection_failure(e),
        // After a TLS handshake the server is alive. It may have closed the connection because it
        // requires a client certificate.
        _ if url.starts_with("https:") => false,
        SendRequestError::Connect(ConnectError::Disconnected) => true,
        SendRequestError::Send(e) => is_connection_failure(e),
        SendRequestError::Response(e) => e
            .source()
            .and_then(|e| e.downcast_ref())
            .is_some_and(is_connection_failure),
        _ => false,
    }
}

fn is_connection_failure(error: &Error) -> bool {
    use ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionRefused, ConnectionReset, HostUnreachable,
        NetworkDown, NetworkUnreachable, NotConnected, TimedOut, UnexpectedEof,
    };
    matches!(
        error.kind(),
        BrokenPipe
            | ConnectionAborted
            | ConnectionRefused
            | ConnectionReset
            | HostUnreachable
            | NetworkDown
            | NetworkUnreachable
            | NotConnected
            | TimedOut
            | UnexpectedEof
    )
}
