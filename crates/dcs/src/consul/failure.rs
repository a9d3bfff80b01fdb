//! Classifies Consul's error responses, and adds hints for the operator. Status codes differ between
//! releases, and forwarding servers put a prefix before the text, so errors are matched by fragments.

use crate::conditional::Rejection;
use crate::http::failure::{self, Refusal, excerpt};
use awc::error::SendRequestError;
use pgherd_types::{DcsError, Error};

pub(super) type Failure = failure::Failure<Rejection>;

pub(super) const UNKNOWN_TOKEN: &str = "ACL not found";
pub(super) const INVALID_TTL: &str = "Invalid Session TTL";
const PERMISSION_DENIED: &str = "Permission denied";

/// Pairs of an error text fragment and a hint.
const HINTS: &[(&str, &str)] = &[
    (
        UNKNOWN_TOKEN,
        "set consul.token to the secret ID of an existing ACL token",
    ),
    (
        PERMISSION_DENIED,
        "set consul.token to an ACL token with write permission on the cluster's key_prefix, on session_prefix \"\" and on the cluster's service_prefix",
    ),
    (
        "No cluster leader",
        "a majority of the Consul servers must be running",
    ),
    (
        "No known Consul servers",
        "join the local Consul agent to the Consul servers",
    ),
    ("No path to datacenter", "check consul.dc"),
    (
        "in critical state",
        "repair the check, or remove it from consul.checks",
    ),
    (
        "Missing check",
        "register the check, or remove it from consul.checks",
    ),
    (
        "UnknownIssuer",
        "set consul.cacert to the CA that signed Consul's certificate",
    ),
    (
        "NotValidForName",
        "use a host name or address that is in Consul's certificate",
    ),
    (
        "BadCertificate",
        "set consul.cert and consul.key to a client certificate that Consul trusts",
    ),
    (
        "CertificateRequired",
        "Consul requires a client certificate, set consul.cert and consul.key",
    ),
    (
        "InvalidContentType",
        "the port does not use TLS, set consul.scheme to http",
    ),
    (
        "HTTP request to an HTTPS server",
        "set consul.scheme to https",
    ),
    (
        "ConnectionRefused",
        "check that the Consul agent is running at this address",
    ),
];

impl Refusal for Rejection {
    fn with_duplicates_sent(self, maybe_applied: bool) -> Self {
        Self {
            maybe_applied,
            ..self
        }
    }
}

pub(super) fn from_send_error(url: &str, error: &SendRequestError) -> Failure {
    // The cause of a failed TLS handshake often appears only in the `Debug` text.
    let cause = with_hint(format!("{url}: {error}"), &format!("{error:?}"));
    Failure::of_send_error(cause, error)
}

/// For a response whose status the caller does not expect.
pub(super) fn from_response(url: &str, status: u16, body: &[u8]) -> Failure {
    let text = excerpt(body);
    let cause = with_hint(format!("{url}: {} (HTTP {status})", text.trim()), &text);
    let is_temporary = status >= 500 || status == 408 || status == 429;
    if is_temporary && !is_denial(&text) && !text.contains(INVALID_TTL) {
        Failure::outcome_unknown(cause)
    } else {
        Failure::rejected(DcsError::Denied(cause))
    }
}

pub(super) fn is_denial(text: &str) -> bool {
    text.contains(PERMISSION_DENIED) || text.contains(UNKNOWN_TOKEN)
}

pub(super) fn permission_denied(what: &str) -> Failure {
    let cause = format!("Consul denied permission to {what}");
    Failure::rejected(DcsError::Denied(with_hint(cause, PERMISSION_DENIED)))
}

fn with_hint(cause: String, error: &str) -> Error {
    let known = HINTS.iter().find(|(fragment, _)| error.contains(fragment));
    Error::from(cause).with_hints(known.map(|(_, hint)| *hint))
}
