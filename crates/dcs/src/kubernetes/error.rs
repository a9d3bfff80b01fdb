//! Error responses of the API server, and hints for the operator.

use crate::conditional::Rejection;
use crate::http::failure::{self, Refusal, excerpt};
use pgherd_types::{DcsError, Error, err};
use serde_json::Value;
use std::time::Duration;

pub(super) type Failure = failure::Failure<ApiError>;

pub(super) const UNAUTHORIZED: u16 = 401;
pub(super) const FORBIDDEN: u16 = 403;
pub(super) const NOT_FOUND: u16 = 404;
pub(super) const CONFLICT: u16 = 409;
pub(super) const GONE: u16 = 410;
pub(super) const INVALID: u16 = 422;
pub(super) const TOO_MANY_REQUESTS: u16 = 429;

const MESSAGE_CHARS_MAX: usize = 600;

#[derive(Clone, Debug)]
pub(super) struct ApiError {
    pub code: u16,
    /// Names the request, and includes a hint if there is one.
    pub message: Error,
    pub retry_after: Option<Duration>,
    /// Another copy of the request may have been applied, or may still be.
    pub duplicates_sent: bool,
}

impl ApiError {
    /// `action` has the form "patch pods in namespace db".
    pub fn new(code: u16, action: &str, body: &[u8]) -> Self {
        let status: Value = serde_json::from_slice(body).unwrap_or_default();
        let cause = message_of(&status).unwrap_or_else(|| excerpt(body));
        let error = err!("could not {action}: {cause} (HTTP {code})");
        let message = match code {
            UNAUTHORIZED => error.with_hint(
                "check the service account's token, or the credentials in the kubeconfig",
            ),
            FORBIDDEN if cause.contains("endpoint address") => {
                error.with_hint("on OpenShift, grant the RBAC right to create endpoints/restricted")
            }
            FORBIDDEN if cause.contains(" cannot ") => {
                error.with_hint(format!("grant the RBAC right to {action}"))
            }
            NOT_FOUND if status["details"]["kind"] == "pods" => error.with_hint(
                "the member's name must be the name of its Pod, and kubernetes.namespace the Pod's \
                 namespace",
            ),
            INVALID if cause.contains("subsets[") => {
                error.with_hint("check kubernetes.pod_ip and kubernetes.ports")
            }
            _ => error,
        };
        Self {
            code,
            message,
            retry_after: None,
            duplicates_sent: false,
        }
    }
}

/// The message of a `Status` object.
pub(super) fn message_of(status: &Value) -> Option<String> {
    let printable = status["message"].as_str()?.chars();
    let printable = printable.map(|c| if c.is_control() { ' ' } else { c });
    Some(printable.take(MESSAGE_CHARS_MAX).collect())
}

impl Refusal for ApiError {
    fn with_duplicates_sent(self, duplicates_sent: bool) -> Self {
        Self {
            duplicates_sent: self.duplicates_sent || duplicates_sent,
            ..self
        }
    }
}

/// For an error that the adapter detects itself.
pub(super) fn refused(message: Error) -> Failure {
    Failure::Refused(ApiError {
        code: 0,
        message,
        retry_after: None,
        duplicates_sent: false,
    })
}

pub(super) fn rejection(failure: Failure) -> failure::Failure<Rejection> {
    match failure {
        Failure::NoResponse { cause, maybe_done } => {
            failure::Failure::NoResponse { cause, maybe_done }
        }
        Failure::Refused(error) => failure::Failure::Refused(Rejection {
            maybe_applied: error.duplicates_sent,
            error: DcsError::Denied(error.message),
        }),
    }
}

impl From<Failure> for DcsError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NoResponse { cause, .. } => Self::OutcomeUnknown(cause),
            Failure::Refused(error) if error.duplicates_sent => Self::OutcomeUnknown(error.message),
            Failure::Refused(error) => Self::Denied(error.message),
        }
    }
}
