//! Classifies ZooKeeper's errors, and adds hints for the operator.

use super::wire::{Code, NO_AUTH};
use crate::conditional::Rejection;
use crate::http::failure;

use pgherd_types::{DcsError, Error, err};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

pub(super) type Failure = failure::Failure<Rejection>;

pub(super) const AUTH_FAILED: Code = -115;

pub(super) fn no_resumption() -> Error {
    err!(
        "the server does not support resuming a ZooKeeper session, so pgherd could not renew the \
         leader lock",
        hint = "use Apache ZooKeeper 3.6 or later; ClickHouse Keeper is not supported"
    )
}

/// Pairs of a fragment of a TLS error and a hint.
const TLS_HINTS: &[(&str, &str)] = &[
    (
        "UnknownIssuer",
        "set zookeeper.cacert to the CA that signed ZooKeeper's certificate",
    ),
    (
        "received fatal alert",
        "set zookeeper.cert and zookeeper.key to a client certificate that ZooKeeper trusts",
    ),
];

/// `None` unless a new connection can resolve the error, or show that the session has expired.
pub(super) fn temporary(code: Code) -> Option<Failure> {
    let cause = match code {
        -4 => "the connection was lost",
        -7 | -122 => "the request timed out",
        -112 => "the session has expired",
        -118 => "the session has moved to another server",
        -127 => "the server is overloaded",
        _ => return None,
    };
    let cause = format!("ZooKeeper did not complete a request: {cause}");
    Some(Failure::outcome_unknown(cause))
}

/// Why an operation on `subject` failed, if the caller does not expect this error.
pub(super) fn from_code(code: Code, subject: &str) -> Failure {
    if let Some(failure) = temporary(code) {
        return failure;
    }
    let cause = match code {
        NO_AUTH => err!(
            "permission denied",
            hint = "set zookeeper.auth_data or zookeeper.cert to an identity that the ACL allows, and use the same set_acls on all members"
        ),
        AUTH_FAILED => err!("authentication failed", hint = "check zookeeper.auth_data"),
        -124 => err!(
            "the server requires authentication",
            hint = "set zookeeper.auth_data"
        ),
        -114 => err!("invalid ACL", hint = "check zookeeper.set_acls"),
        -6 => err!(
            "the request is not supported",
            hint = "upgrade to ZooKeeper 3.6 or later"
        ),
        -8 => err!("invalid path", hint = "check namespace, scope and name"),
        -120 => err!(
            "ephemeral nodes are not allowed",
            hint = "set localSessionsUpgradingEnabled on the servers"
        ),
        -125 => err!("the quota is exceeded", hint = "see `zkCli.sh listquota`"),
        _ => err!("error {code}"),
    };
    Failure::rejected(DcsError::Denied(err!(
        "ZooKeeper rejected {subject}",
        source = cause
    )))
}

pub(super) fn invalid_response() -> io::Error {
    let cause = err!(
        "invalid response",
        hint = "check that this is ZooKeeper's client port, and that zookeeper.use_ssl matches it"
    );
    io::Error::new(ErrorKind::InvalidData, cause)
}

/// Lists the error of each server, followed by the hints.
pub(super) fn no_server(errors: &BTreeMap<String, Error>) -> Failure {
    if errors.is_empty() {
        return Failure::not_sent("no time was left to connect to ZooKeeper");
    }
    let causes = errors.iter().map(|(at, it)| it.clone().context(at));
    Failure::not_sent(Error::join(&Vec::from_iter(causes)))
}

/// Describes a failure to establish a session.
pub(super) fn explain(error: io::Error) -> Error {
    let cause = error.to_string();
    match TLS_HINTS.iter().find(|(part, _)| cause.contains(part)) {
        Some((_, hint)) => err!("{cause}", hint = "{hint}"),
        None if matches!(
            error.kind(),
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
        ) =>
        {
            err!(
                "the server closed the connection",
                hint = "check that the ensemble has a quorum, that this host has not reached \
                        maxClientCnxns, and that zookeeper.use_ssl and the client certificate \
                        match the port"
            )
        }
        None => error.into(),
    }
}
