//! The body of `POST /store` and of its response. Both are signed with the secret (HMAC-SHA-256),
//! so they need neither TLS nor the credentials of the REST API.
//!
//! A response repeats the request's nonce, and a command repeats a challenge that the agent accepts
//! once. A recorded message therefore has no effect when it is sent again.

use crate::RequestError;
use crate::encryption::Encrypted;
use crate::keys::KeyCopy;
use crate::secret::Secret;
use pgherd_api::requests::SignedMessage;
use pgherd_membership::{EtcdMember, Report, StoreStatus};
use pgherd_types::{Condition, Error, Result, err};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A timeline and a position on it.
pub type Position = Result<(u32, u64)>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub scope: String,
    /// The name of the agent that should respond.
    pub to: String,
    pub nonce: u64,
    /// With the challenge of an earlier response.
    pub command: Option<(u64, Command)>,
    /// The name and the report of the agent that sends this; `None` from a command.
    #[serde(default)]
    pub from: Option<(String, Report)>,
    /// The user of a command; `None` from an agent or an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Fills `Response::position`, and `Response::keys` for the owner of this public key.
    Keys(Vec<u8>),
    Restart,
    /// Holds a name or an ID.
    Remove(String),
    /// A `KeyCopy`. The dynamic configuration in it can contain secrets.
    RecoverFrom(Encrypted),
    /// The same after its decryption.
    #[serde(skip)]
    Recover(KeyCopy),
    /// Fails if `Restart` would.
    CheckRestart,
    /// Returns the public key for one `Deliver` or `RecoverFrom`.
    NewKey,
    Deliver(Encrypted),
}

impl Command {
    /// The name in the log and the events, if this is a change that an operator requests.
    pub(crate) fn operation(&self) -> Option<String> {
        match self {
            Self::Restart => Some("store restart".to_owned()),
            Self::Remove(member) => {
                Some(format!("store remove {}", crate::http::printable(member)))
            }
            Self::RecoverFrom(_) | Self::Recover(_) => Some("store recover".to_owned()),
            Self::Keys(_) | Self::CheckRestart | Self::NewKey | Self::Deliver(_) => None,
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Response {
    pub(crate) nonce: u64,
    pub(crate) challenge: u64,
    pub report: Report,
    pub status: StoreStatus,
    /// The last member list that the agent has read from a quorum.
    pub members: Vec<EtcdMember>,
    pub(crate) keys: Option<Encrypted>,
    /// The end of the WAL in the data directory while PostgreSQL is not serving, or why it is unknown.
    pub position: Option<Position>,
    /// Only from a witness, which has no member key for them.
    pub(crate) conditions: Vec<Condition>,
    /// Differs for each run of an agent.
    pub(crate) instance: Option<u64>,
    /// See [`system_time_ms`].
    pub(crate) time_ms: Option<i64>,
    /// What the command has returned.
    pub(crate) result: Value,
    /// Why the command was not executed.
    pub(crate) error: Option<Error>,
}

pub(crate) trait Signed: Serialize + DeserializeOwned {
    /// Selects the key, so that a request cannot pass as a response.
    const PURPOSE: &str;

    fn seal(&self, secret: &Secret) -> Value {
        let message = serde_json::to_string(self).unwrap_or_default();
        json!(SignedMessage {
            signature: Some(secret.sign(Self::PURPOSE, &message)),
            message: Some(message)
        })
    }

    fn open(envelope: &Value, secret: &Secret) -> Result<Self, RequestError> {
        let envelope = SignedMessage::from(envelope);
        let signed = envelope.message.zip(envelope.signature);
        let (message, _) = signed
            .filter(|(message, signature)| secret.verify(Self::PURPOSE, message, signature))
            .ok_or(RequestError::WrongSecret)?;
        serde_json::from_str(&message)
            .map_err(|e| {
                err!(
                    "invalid message",
                    source = e,
                    hint = "upgrade pgherd on all nodes"
                )
            })
            .map_err(RequestError::Rejected)
    }
}

impl Signed for Request {
    const PURPOSE: &str = "request";
}

impl Signed for Response {
    const PURPOSE: &str = "response";
}

/// Milliseconds since the epoch, by the clock with which certificates are issued and verified.
pub(crate) fn system_time_ms() -> i64 {
    let elapsed = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)
}
