//! Why a request to an agent of the store, or to its etcd, has failed.

use pgherd_types::{Error, err};
use std::fmt;
use std::time::Duration;

// The protocol has no error codes, so agents of all releases identify a rejection by these texts.
const WRONG_SECRET: &str = "invalid signature";
const OTHER_AGENT: [&str; 2] = ["this address belongs to ", " of cluster "];

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestError {
    Timeout(Duration),
    /// The two agents have different secrets.
    WrongSecret,
    /// The request has reached another agent than intended.
    OtherAgent {
        name: String,
        scope: String,
    },
    /// The agent responds, but cannot serve the request.
    Rejected(Error),
    Failed(#[from] Error),
}

impl RequestError {
    /// Decodes the message of an error response. Unlike etcd or a proxy, an agent includes a hint.
    pub(crate) fn from_wire(message: &str) -> Self {
        let error = Error::from_wire(message);
        let (cause, [prefix, separator]) = (error.cause(), OTHER_AGENT);
        match cause
            .strip_prefix(prefix)
            .and_then(|it| it.split_once(separator))
        {
            Some((name, scope)) => Self::OtherAgent {
                name: name.to_owned(),
                scope: scope.to_owned(),
            },
            None if cause == WRONG_SECRET => Self::WrongSecret,
            None if error.hint().is_some() => Self::Rejected(error),
            None => Self::Failed(error),
        }
    }

    /// The error response. Its texts stay those of earlier releases.
    pub(crate) fn into_wire(self) -> Error {
        match self {
            Self::WrongSecret => {
                Error::from(WRONG_SECRET).with_hint("set the same store.secret on all nodes")
            }
            other => other.into(),
        }
    }

    pub const fn is_rejection(&self) -> bool {
        !matches!(self, Self::Timeout(_) | Self::Failed(_))
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Timeout(limit) => err!("no response within {} s", limit.as_secs()),
            RequestError::WrongSecret => Self::from(WRONG_SECRET).with_hint(
                "set the same store.secret on all nodes; on a member that has missed a rotation, \
                 run pgherd init --join --update-secrets with a new token from pgherd join-token \
                 NAME, and restart pgherd",
            ),
            RequestError::OtherAgent { name, scope } => {
                let [prefix, separator] = OTHER_AGENT;
                err!("{prefix}{name}{separator}{scope}").with_hint("correct store.members")
            }
            RequestError::Rejected(cause) | RequestError::Failed(cause) => cause,
        }
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Error::from(self).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_have_the_texts_of_earlier_releases() {
        let (name, scope) = ("n1".to_owned(), "db".to_owned());
        for (error, text) in [
            (
                RequestError::WrongSecret,
                "invalid signature; hint: set the same store.secret on all nodes",
            ),
            (
                RequestError::OtherAgent { name, scope },
                "this address belongs to n1 of cluster db; hint: correct store.members",
            ),
        ] {
            assert_eq!(error.clone().into_wire().to_string(), text);
            assert_eq!(RequestError::from_wire(text), error);
        }
    }
}
