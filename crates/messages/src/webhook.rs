//! A receiver of events, as configured in `events.webhooks`.

use crate::events::Kinds;
use std::fmt;
use std::path::PathBuf;

#[derive(Clone, PartialEq, Eq)]
pub struct Webhook {
    /// The position in `events.webhooks`, which identifies the webhook in messages.
    pub index: usize,
    /// `http://host:port/path` or `https://…`. The path and the query are secret.
    pub url: String,
    pub kinds: Kinds,
    /// The key of the signature.
    pub secret: Option<String>,
    /// CA certificates for verifying the receiver. Defaults to the system trust store.
    pub cacert: Option<PathBuf>,
}

/// Omits the path and the query, which are the credentials of many chat services.
impl fmt::Display for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, address) = self.url.split_once("://").unwrap_or_default();
        let host = address.split(['/', '?', '#']).next().unwrap_or_default();
        write!(f, "events.webhooks[{}] ({host})", self.index)
    }
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Webhook")
            .field("name", &self.to_string())
            .field("kinds", &self.kinds)
            .finish_non_exhaustive()
    }
}
