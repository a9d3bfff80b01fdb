//! Opens TCP connections to members, and separates this node's own errors from those that the
//! member or the network has caused.

use pgherd_http_client::resolver::Resolver;
use pgherd_http_client::small_segments;
use std::io::{Error, ErrorKind, Result};
use std::time::Duration;
use tokio::net::TcpStream;

/// The last known addresses are used if a lookup takes longer. A probe has 500 ms in total.
const LOOKUP_GRACE: Duration = Duration::from_millis(100);

/// No connection attempt has left this node, so nothing is known about the member.
#[derive(Debug, derive_more::Display)]
struct LocalError(String);

impl std::error::Error for LocalError {}

/// Is this error of [`connect`] caused by name resolution or by a lack of local resources?
pub fn is_local(error: &Error) -> bool {
    error.get_ref().is_some_and(|it| it.is::<LocalError>())
}

/// Tries each address of the host. The error is local only if it is for all of them, because a name
/// may also have addresses of a family that this node cannot use.
pub async fn connect(resolver: &Resolver, host: &str, port: u16) -> Result<TcpStream> {
    let local = |cause| Error::other(LocalError(cause));
    let (mut remote_error, mut local_cause) = (None, String::new());
    for address in resolver
        .addresses(host, LOOKUP_GRACE)
        .await
        .map_err(|it| local(it.cause()))?
    {
        match small_segments::connect((address, port).into()).await {
            Ok(stream) => return Ok(stream),
            Err(error) if is_remote(&error) => remote_error = Some(error),
            Err(error) => local_cause = error.to_string(),
        }
    }
    Err(remote_error.unwrap_or_else(|| local(local_cause)))
}

/// A missing route is included, because that is how a partition appears when a link is down.
fn is_remote(error: &Error) -> bool {
    use ErrorKind::{
        ConnectionAborted, ConnectionRefused, ConnectionReset, HostUnreachable, NetworkDown,
        NetworkUnreachable, TimedOut,
    };
    matches!(
        error.kind(),
        ConnectionAborted
            | ConnectionRefused
            | ConnectionReset
            | HostUnreachable
            | NetworkDown
            | NetworkUnreachable
            | TimedOut
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lack_of_local_resources_is_not_attributed_to_the_member() {
        // ENOMEM, ENFILE, EMFILE, EADDRNOTAVAIL and ENOBUFS
        for code in [12, 23, 24, 99, 105] {
            assert!(!is_remote(&Error::from_raw_os_error(code)), "{code}");
        }
    }
}
