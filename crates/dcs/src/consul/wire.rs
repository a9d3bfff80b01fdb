//! The JSON formats of Consul's API.

use super::client::Response;
use super::failure::Failure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pgherd_types::err;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

/// The name under which Consul stores a key of [`crate::Layout`].
pub(super) fn stored_name(key: &str) -> &str {
    key.trim_start_matches('/')
}

/// A key as Consul stores it.
#[derive(Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Entry {
    pub key: String,
    #[serde(deserialize_with = "base64_or_null")]
    pub value: Vec<u8>,
    /// With a session, pgherd stores the lease ID here. Patroni writes 0.
    pub flags: u64,
    #[serde(default)]
    pub session: Option<String>,
    pub create_index: i64,
    pub modify_index: i64,
}

fn base64_or_null<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<u8>, D::Error> {
    let text = Option::<String>::deserialize(d)?.unwrap_or_default();
    STANDARD.decode(text).map_err(serde::de::Error::custom)
}

/// The index and the keys in the response to a query. Status 404 means that there are no keys only
/// if the response comes from Consul.
pub(super) fn entries(response: &Response) -> Result<(i64, Vec<Entry>), Failure> {
    let index = response.index.ok_or_else(|| {
        Failure::outcome_unknown(err!(
            "the response has no X-Consul-Index header",
            hint = "check that the address is that of a Consul agent"
        ))
    })?;
    match response.status {
        404 => Ok((index, Vec::new())),
        _ => Ok((index, response.json()?)),
    }
}

#[derive(Deserialize, Debug)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SessionInfo {
    #[serde(rename = "ID")]
    pub id: String,
    /// The response to `session/create` has only the ID.
    #[serde(default)]
    pub node: String,
    #[serde(default, rename = "TTL")]
    pub ttl: String,
}

/// One operation of a transaction. Consul refuses `check-index` for a key that does not exist.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Operation {
    CheckAbsent,
    CheckIndex(i64),
    CheckSession(String),
    Set {
        value: Vec<u8>,
        flags: u64,
    },
    Lock {
        value: Vec<u8>,
        flags: u64,
        session: String,
    },
    Delete,
}

impl Operation {
    /// The key is as it was read.
    pub fn check_unchanged(entry: Option<&Entry>) -> Self {
        entry.map_or(Self::CheckAbsent, |entry| {
            Self::CheckIndex(entry.modify_index)
        })
    }
}

pub(super) fn txn_body(operations: &[(String, Operation)]) -> Value {
    let encode = |(key, operation): &(String, Operation)| {
        let mut fields = match operation {
            Operation::CheckAbsent => json!({"Verb": "check-not-exists"}),
            Operation::CheckIndex(index) => json!({"Verb": "check-index", "Index": index}),
            Operation::CheckSession(id) => json!({"Verb": "check-session", "Session": id}),
            Operation::Set { value, flags } => {
                json!({"Verb": "set", "Value": STANDARD.encode(value), "Flags": flags})
            }
            Operation::Lock {
                value,
                flags,
                session,
            } => {
                json!({"Verb": "lock", "Value": STANDARD.encode(value), "Flags": flags, "Session": session})
            }
            Operation::Delete => json!({"Verb": "delete"}),
        };
        fields["Key"] = stored_name(key).into();
        json!({"KV": fields})
    };
    operations.iter().map(encode).collect()
}

#[derive(Deserialize, Debug)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TxnReply {
    results: Option<Vec<TxnResult>>,
    errors: Option<Vec<TxnError>>,
}

#[derive(Deserialize, Debug)]
struct TxnResult {
    #[serde(rename = "KV")]
    entry: Entry,
}

#[derive(Deserialize, Debug)]
#[serde(rename_all = "PascalCase")]
struct TxnError {
    what: String,
}

impl TxnReply {
    /// The highest index of the keys that were checked or written. A deletion returns none.
    pub fn index(&self) -> i64 {
        let results = self.results.iter().flatten();
        results.map(|it| it.entry.modify_index).max().unwrap_or(0)
    }
    pub fn errors(&self) -> impl Iterator<Item = &str> {
        self.errors.iter().flatten().map(|it| it.what.as_str())
    }
}

/// Parses a duration as Go prints it, such as `15s` or `1m30s`.
pub(super) fn milliseconds(text: &str) -> Option<u64> {
    let duration: jiff::SignedDuration = text.parse().ok()?;
    u64::try_from(duration.as_millis()).ok()
}

/// The lower bound in `Invalid Session TTL '…', must be between [10s=24h0m0s]`.
pub(super) fn minimum_session_ttl_s(error: &str) -> Option<u64> {
    let minimum = error.split_once("between [")?.1.split_once('=')?.0;
    Some(milliseconds(minimum)?.div_ceil(1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_consul_prints_them() {
        let parsed = ["15s", "15.0s", "1m30s", "24h0m0s", "2500ms", "", "-1s"].map(milliseconds);
        assert_eq!(
            parsed,
            [
                Some(15_000),
                Some(15_000),
                Some(90_000),
                Some(86_400_000),
                Some(2500),
                None,
                None
            ]
        );
        let error = "rpc error making call: Invalid Session TTL '4000000000', must be between [10s=24h0m0s]";
        assert_eq!(minimum_session_ttl_s(error), Some(10));
    }
}
