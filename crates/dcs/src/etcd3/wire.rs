//! The JSON format of etcd's gateway. 64-bit numbers are strings, bytes are base64, and fields with
//! default values are omitted.

use crate::codec::KeyValue;
use crate::conditional::{Change, Precondition, Txn};
use crate::etcd::failure::Failure;
use crate::etcd::wire::{Header, MemberInfo, int64, uint64};
use crate::http::transport::Reply;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pgherd_types::{LeaseId, err};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) fn b64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// The transaction must contain a write; use a range request for reading. etcd 3.5.0 to 3.5.6
/// crash if a client disconnects during a read-only transaction, and pgherd disconnects whenever a
/// duplicate of a request completes first.
pub(super) fn txn_body(txn: &Txn) -> String {
    let compare = txn.conditions.iter().map(|(key, condition)| {
        let (target, field, expected) = match condition {
            Precondition::Absent => ("CREATE", "create_revision", "0".to_owned()),
            Precondition::Modified(revision) => ("MOD", "mod_revision", revision.to_string()),
            Precondition::Lease(lease) => ("LEASE", "lease", lease.as_i64().to_string()),
            Precondition::Value(value) => ("VALUE", "value", b64(value)),
        };
        json!({"target": target, "key": b64(key), field: expected})
    });
    let success = txn.changes.iter().map(|(key, change)| match change {
        Change::Put(value, lease) => {
            let lease = lease.map_or(0, LeaseId::as_i64).to_string();
            json!({"request_put": {"key": b64(key), "value": b64(value), "lease": lease}})
        }
        Change::Delete => json!({"request_delete_range": {"key": b64(key)}}),
    });
    json!({"compare": Value::from_iter(compare), "success": Value::from_iter(success)}).to_string()
}

/// A response that cannot be parsed leaves the outcome unknown.
pub(super) fn parse<T: serde::de::DeserializeOwned>(reply: &Reply) -> Result<T, Failure> {
    serde_json::from_slice(&reply.body).map_err(|e| Failure::NoResponse {
        cause: err!("etcd returned an invalid response", source = e),
        maybe_done: true,
    })
}

pub(super) fn range_body(from: &str, end: &[u8]) -> String {
    json!({"key": b64(from), "range_end": b64(end)}).to_string()
}

pub(super) fn key_body(key: &str) -> String {
    json!({"key": b64(key)}).to_string()
}

/// Requests only the keys that changed after this revision. `count` in the response still counts
/// all keys.
pub(super) fn range_since_body(from: &str, end: &[u8], revision: i64) -> String {
    json!({"key": b64(from), "range_end": b64(end), "min_mod_revision": (revision + 1).to_string()})
        .to_string()
}

pub(super) fn watch_body(from: &str, end: &[u8], start_revision: Option<i64>) -> String {
    let start = start_revision.unwrap_or(0).to_string();
    json!({"create_request": {"key": b64(from), "range_end": b64(end), "start_revision": start}})
        .to_string()
}

fn bytes<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<u8>, D::Error> {
    STANDARD
        .decode(String::deserialize(d)?)
        .map_err(serde::de::Error::custom)
}

/// `None` if the response has no header. It is then an error, or does not come from etcd. Missing
/// fields must not be read as defaults, such as "no keys" or "no lease".
pub(super) fn parse_header(body: &[u8]) -> Option<Header> {
    #[derive(Deserialize, Default)]
    #[serde(default)]
    struct Envelope {
        header: Header,
        result: Option<Box<Envelope>>,
    }
    let envelope: Envelope = serde_json::from_slice(body).ok()?;
    let header = envelope
        .result
        .map_or(envelope.header, |stream| stream.header);
    // The list of members has no revision.
    (header.revision > 0 || header.member_id != 0).then_some(header)
}

#[derive(Deserialize, Default, Debug)]
#[serde(default)]
struct WireKey {
    #[serde(deserialize_with = "bytes")]
    key: Vec<u8>,
    #[serde(deserialize_with = "bytes")]
    value: Vec<u8>,
    #[serde(deserialize_with = "int64")]
    create_revision: i64,
    #[serde(deserialize_with = "int64")]
    mod_revision: i64,
    #[serde(deserialize_with = "int64")]
    lease: i64,
    #[serde(flatten, deserialize_with = "no_damaged_field")]
    _other_fields: (),
}

/// etcd omits `value` and `lease` if they are empty, so a field whose name was corrupted would turn
/// the leader key into one without a name or a lease. Other unknown fields are ignored, because a
/// later etcd may add some.
fn no_damaged_field<'de, D: Deserializer<'de>>(d: D) -> Result<(), D::Error> {
    let resembles = |name: &str, known: &str| {
        let differences = name.bytes().zip(known.bytes()).filter(|(a, b)| a != b);
        name.len() == known.len() && differences.count() == 1
    };
    let fields = BTreeMap::<String, IgnoredAny>::deserialize(d)?;
    let damaged = |name: &&String| resembles(name, "value") || resembles(name, "lease");
    match fields.keys().find(damaged) {
        Some(name) => Err(serde::de::Error::custom(format!("invalid field {name:?}"))),
        None => Ok(()),
    }
}

#[derive(Deserialize, Default, Debug)]
#[serde(default)]
pub(super) struct RangeReply {
    pub header: Header,
    kvs: Vec<WireKey>,
    /// The number of all keys in the range, including those that `min_mod_revision` excludes.
    #[serde(deserialize_with = "int64")]
    pub count: i64,
}

impl RangeReply {
    pub fn keys(self) -> Vec<KeyValue> {
        let plain = |k: WireKey| KeyValue {
            key: k.key,
            value: k.value,
            create_revision: k.create_revision,
            mod_revision: k.mod_revision,
            lease: (k.lease != 0).then_some(LeaseId::new(k.lease)),
        };
        self.kvs.into_iter().map(plain).collect()
    }
}

#[derive(Deserialize, Default, Debug)]
#[serde(default)]
pub(super) struct TxnReply {
    pub header: Header,
    pub succeeded: bool,
}

#[derive(Deserialize, Default, Debug)]
#[serde(default)]
pub(super) struct LeaseReply {
    pub header: Header,
    #[serde(rename = "ID", deserialize_with = "int64")]
    pub id: i64,
    /// If the lease does not exist, the status is still 200 and this field is missing, so it
    /// becomes 0.
    #[serde(rename = "TTL", deserialize_with = "int64")]
    pub ttl_s: i64,
}

#[derive(Deserialize, Default, Debug)]
#[serde(default)]
pub(super) struct TokenReply {
    pub token: String,
}

#[derive(Deserialize, Default, Debug)]
#[serde(default)]
pub(super) struct MembersReply {
    pub members: Vec<MemberInfo>,
}

#[derive(Deserialize, Default, Debug)]
#[serde(default)]
pub(super) struct StatusReply {
    /// The id of the leader. 0 if there is none.
    #[serde(deserialize_with = "uint64")]
    pub leader: u64,
    /// The errors that the member reports, such as the NOSPACE alarm.
    pub errors: Vec<String>,
    /// The version of the responding member.
    pub version: String,
}

/// One message of a stream.
#[derive(Deserialize, Debug)]
pub(super) struct Framed<T> {
    pub result: Option<T>,
    pub error: Option<Value>,
}

#[derive(Deserialize, Default, Debug)]
#[serde(default)]
pub(super) struct WatchFrame {
    pub header: Header,
    pub created: bool,
    pub canceled: bool,
    #[serde(deserialize_with = "int64")]
    pub compact_revision: i64,
    pub cancel_reason: String,
    pub events: Vec<WatchedChange>,
}

/// Only decides whether an immediate read is necessary. The content is not used otherwise.
#[derive(Deserialize, Default, Debug)]
#[serde(default)]
pub(super) struct WatchedChange {
    kv: WireKey,
}

impl WatchedChange {
    /// The value is empty if the key was removed.
    pub fn key_and_value(&self) -> (&[u8], &[u8]) {
        (&self.kv.key, &self.kv.value)
    }
}

pub(super) fn keys_only_body(from: &str, end: &[u8]) -> String {
    json!({"key": b64(from), "range_end": b64(end), "keys_only": true}).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keepalive_without_ttl_is_a_lost_lease() {
        let reply = |body: &str| {
            serde_json::from_str::<Framed<LeaseReply>>(body)
                .unwrap()
                .result
                .unwrap()
        };
        assert_eq!(
            reply(r#"{"result":{"header":{"revision":"7"},"ID":"777"}}"#).ttl_s,
            0
        );
        let alive = reply(r#"{"result":{"header":{"revision":"7"},"ID":"777","TTL":"30"}}"#);
        assert_eq!((alive.id, alive.ttl_s), (777, 30));
        assert_eq!(
            reply(r#"{"result":{"ID":777,"TTL":30}}"#).ttl_s,
            30,
            "numbers need not be quoted"
        );
    }

    #[test]
    fn a_response_without_a_header_is_not_from_etcd() {
        let revision = |body: &[u8]| parse_header(body).map(|header| header.revision);
        assert_eq!(revision(br#"{"header":{"revision":"7"}}"#), Some(7));
        assert_eq!(
            revision(br#"{"result":{"header":{"revision":"7"},"ID":"1"}}"#),
            Some(7)
        );
        assert_eq!(
            revision(br#"{"header":{"member_id":"18446744073709551615"},"members":[]}"#),
            Some(0)
        );
        for body in [
            "",
            "[]",
            "{}",
            "hello",
            r#"{"header":{}}"#,
            r#"{"error":{"message":"x"}}"#,
            r#"{"result":{}}"#,
        ] {
            assert_eq!(revision(body.as_bytes()), None, "{body}");
        }
    }

    #[test]
    fn omitted_fields_get_their_defaults() {
        let reply: TxnReply = serde_json::from_str(r#"{"header":{}}"#).unwrap();
        assert!(!reply.succeeded);
        let range =
            r#"{"header":{"revision":"9"},"kvs":[{"key":"YQ==","mod_revision":"3"}],"count":"1"}"#;
        let keys = serde_json::from_str::<RangeReply>(range).unwrap().keys();
        assert_eq!(
            (
                keys[0].key.as_slice(),
                keys[0].value.as_slice(),
                keys[0].lease
            ),
            (&b"a"[..], &b""[..], None)
        );
    }
}
