//! Request failures and hints for the operator.

use super::error::EtcdError;
use crate::http::failure::{self, Refusal};
use crate::port::WatchEnded;
use awc::error::SendRequestError;
use pgherd_types::{DcsError, Error, err};

pub(crate) type Failure = failure::Failure<EtcdError>;

impl Refusal for EtcdError {
    fn with_duplicates_sent(self, duplicates_sent: bool) -> Self {
        Self {
            duplicates_sent,
            ..self
        }
    }
}

impl From<Failure> for DcsError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NoResponse { cause, .. } => Self::OutcomeUnknown(cause),
            Failure::Refused(e) if e.is_lease_not_found() => Self::LeaseExpired,
            Failure::Refused(e) => Self::Denied(with_advice(e.message).with_hints(e.hint)),
        }
    }
}

/// `section` is the name of the configuration section.
pub(crate) fn from_send_error(section: &str, url: &str, error: &SendRequestError) -> Failure {
    // The cause of a failed TLS handshake often appears only in the `Debug` text.
    let (details, cause) = (format!("{error} {error:?}"), err!("{url}: {error}"));
    let set_identity = format!("set {section}.cert and {section}.key");
    let cause = if details.contains("BadCertificate") {
        cause.with_hint(
            set_identity + " to a client certificate signed by a CA in etcd's trusted-ca-file",
        )
    } else if details.contains("CertificateRequired") {
        cause.with_hint(format!(
            "etcd requires a client certificate, {set_identity}"
        ))
    } else if details.contains("UnknownIssuer") {
        cause.with_hint(format!(
            "set {section}.cacert to the CA that signed etcd's certificate, or accept any with \
             {section}.verify: false"
        ))
    } else if details.contains("NotValidForName") {
        cause.with_hint(format!(
            "use a host name from etcd's certificate, or set {section}.verify_hostname: false"
        ))
    } else {
        cause.with_hints(advice(&details))
    };
    Failure::of_send_error(cause, error)
}

/// For errors of a member that could not process the request.
pub(crate) fn from_etcd_error(url: &str, error: &EtcdError) -> Failure {
    let gateway_advice = || {
        (error.is_from_gateway() && url.starts_with("https:")).then_some(GATEWAY_CERTIFICATE_ADVICE)
    };
    let cause =
        err!("{url}: {}", error.message).with_hints(advice(&error.message).or_else(gateway_advice));
    if error.concerns_only_this_member() {
        Failure::not_sent(cause)
    } else {
        Failure::outcome_unknown(cause)
    }
}

const GATEWAY_CERTIFICATE_ADVICE: &str = "if this persists and etcd uses client-cert-auth, \
    reissue its server certificate with the extended key usages serverAuth and clientAuth, \
    because its gateway authenticates with that certificate";

/// Pairs of an error text fragment and a hint.
const ADVICE: &[(&str, &str)] = &[
    (
        "database space exceeded",
        "compact and defragment etcd, then disarm its alarm (etcdctl compact, defrag, alarm \
         disarm); until then leases are renewed, but no member can acquire the leader lock",
    ),
    (
        "alarm:NOSPACE",
        "compact and defragment etcd, then disarm its alarm (etcdctl compact, defrag, alarm \
         disarm); until then etcd accepts no writes, and no member can acquire the leader lock",
    ),
    (
        "user name is empty",
        "etcd requires authentication, set etcd3.username and etcd3.password",
    ),
    (
        "etcdserver: permission denied",
        "grant the user's role read and write permission on the cluster's key prefix \
         (etcdctl role grant-permission --prefix)",
    ),
    (
        "NotValidForName",
        "use a host name or address that is in etcd's certificate, or reissue the certificate",
    ),
    (
        "InvalidContentType",
        "the endpoint does not use TLS, try http instead of https",
    ),
    (
        "CommonName of client",
        "with authentication enabled, etcd's gateway rejects client certificates that have a \
         CommonName; issue one without it (subject /O=...) and keep username and password",
    ),
];

/// Appends a hint if the error is a known one.
pub(crate) fn with_advice(text: String) -> Error {
    let advice = advice(&text);
    Error::from(text).with_hints(advice)
}

fn advice(text: &str) -> Option<&'static str> {
    ADVICE
        .iter()
        .find(|(part, _)| text.contains(part))
        .map(|(_, advice)| *advice)
}

impl From<Failure> for WatchEnded {
    fn from(failure: Failure) -> Self {
        Self::Broken(DcsError::from(failure).into())
    }
}
