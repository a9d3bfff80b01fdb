//! Direct access to a cluster's keys in etcd, bypassing the agents.

use crate::eventually::{PATIENCE, eventually_blocking};
use crate::http::{self, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

/// A key's value and metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Key {
    pub value: Vec<u8>,
    /// The revision of the key's creation.
    pub create_revision: i64,
    /// The revision of the key's last modification.
    pub mod_revision: i64,
    /// The lease that the key is attached to; 0 if none.
    pub lease: i64,
}

impl Key {
    /// The value as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.value).into_owned()
    }
    /// The value as JSON; null if it is invalid.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.value).unwrap_or_default()
    }
}

/// The keys below one prefix, accessed through one etcd endpoint.
#[derive(Clone, Debug)]
pub struct Keys {
    port: u16,
    prefix: String,
}

impl Keys {
    /// `prefix` must end with a slash.
    pub fn new(port: u16, prefix: &str) -> Self {
        Self {
            port,
            prefix: prefix.to_owned(),
        }
    }

    /// Reads a key, retrying while etcd is unavailable. Returns `None` if the key is absent.
    pub fn get(&self, name: &str) -> Option<Key> {
        eventually_blocking(PATIENCE, "etcd responds", || self.try_get(name))
    }

    /// Reads a key once. The outer `None` means that the request failed.
    pub fn try_get(&self, name: &str) -> Option<Option<Key>> {
        let response = self.call("/v3/kv/range", &json!({"key": self.encoded(name)}))?;
        Some(response["kvs"].get(0).map(|kv| {
            Key {
                value: BASE64_STANDARD
                    .decode(kv["value"].as_str().unwrap_or_default())
                    .expect("base64 from etcd"),
                create_revision: number(&kv["create_revision"]),
                mod_revision: number(&kv["mod_revision"]),
                lease: number(&kv["lease"]),
            }
        }))
    }

    /// etcd's revision, and the names of all keys with the length of their values.
    pub fn all(&self) -> (i64, Vec<(String, usize)>) {
        let end = format!("{}0", self.prefix.trim_end_matches('/'));
        let range = json!({"key": self.encoded(""), "range_end": BASE64_STANDARD.encode(end)});
        let response = self.call_with_retry("/v3/kv/range", &range);
        let bytes = |value: &Value| {
            BASE64_STANDARD
                .decode(value.as_str().unwrap_or_default())
                .expect("base64 from etcd")
        };
        let keys = response["kvs"].as_array().into_iter().flatten().map(|kv| {
            let key = String::from_utf8_lossy(&bytes(&kv["key"])).into_owned();
            (
                key[self.prefix.len()..].to_owned(),
                bytes(&kv["value"]).len(),
            )
        });
        (number(&response["header"]["revision"]), keys.collect())
    }

    /// Writes bytes, with a lease unless that is 0.
    pub fn put(&self, name: &str, value: &[u8], lease: i64) {
        let value = BASE64_STANDARD.encode(value);
        let body = json!({"key": self.encoded(name), "value": value, "lease": lease.to_string()});
        self.call_with_retry("/v3/kv/put", &body);
    }

    /// Removes a key.
    pub fn delete(&self, name: &str) {
        self.call_with_retry("/v3/kv/deleterange", &json!({"key": self.encoded(name)}));
    }

    /// Grants a lease that is never renewed.
    pub fn grant(&self, ttl_s: u32) -> i64 {
        number(
            &self.call_with_retry(
                "/v3/lease/grant",
                &json!({"TTL": ttl_s.to_string(), "ID": "0"}),
            )["ID"],
        )
    }

    /// Revokes a lease, which deletes its keys just as expiry does.
    pub fn revoke(&self, lease: i64) {
        let body = json!({"ID": lease.to_string()});
        let revoked = |response: &Response| matches!(response.status, 200 | 404);
        eventually_blocking(PATIENCE, "the lease is revoked", || {
            self.send("/v3/lease/revoke", &body).filter(revoked)
        });
    }

    /// Revokes the leases that this member's keys are attached to.
    pub fn revoke_leases_of(&self, member: &str) {
        let own = self.get(&format!("members/{member}"));
        let leader = self
            .get("leader")
            .filter(|key| key.value == member.as_bytes());
        for key in own.iter().chain(&leader).filter(|key| key.lease != 0) {
            self.revoke(key.lease);
        }
    }

    /// Like `revoke_leases_of`, but the leader key expires, on the shortest lease that etcd grants.
    /// After a revocation, the other members would wait for `ttl`.
    pub fn expire_keys_of(&self, member: &str) {
        let Some(held) = self
            .get("leader")
            .filter(|it| it.value == member.as_bytes() && it.lease != 0)
        else {
            return self.revoke_leases_of(member);
        };
        let (key, lease) = (self.encoded("leader"), self.grant(2));
        let unchanged =
            json!({"key": key, "target": "MOD", "mod_revision": held.mod_revision.to_string()});
        let put = json!({"key": key, "ignore_value": true, "lease": lease.to_string()});
        self.call(
            "/v3/kv/txn",
            &json!({"compare": [unchanged], "success": [{"request_put": put}]}),
        );
        self.revoke(held.lease);
        eventually_blocking(PATIENCE, "the leader key expires", || {
            self.get("leader")
                .is_none_or(|it| it.lease != lease)
                .then_some(())
        });
    }

    /// The remaining TTL of a lease in seconds; `None` if it has expired.
    pub fn seconds_left(&self, lease: i64) -> Option<i64> {
        let response =
            self.call_with_retry("/v3/lease/timetolive", &json!({"ID": lease.to_string()}));
        Some(number(&response["TTL"])).filter(|left| *left >= 0)
    }

    /// The granted TTL of a lease in seconds; `None` if it has expired.
    pub fn granted_seconds(&self, lease: i64) -> Option<i64> {
        let response =
            self.call_with_retry("/v3/lease/timetolive", &json!({"ID": lease.to_string()}));
        Some(number(&response["grantedTTL"])).filter(|granted| *granted > 0)
    }

    fn encoded(&self, name: &str) -> String {
        BASE64_STANDARD.encode(format!("{}{name}", self.prefix))
    }

    fn send(&self, path: &str, body: &Value) -> Option<Response> {
        http::request(self.port, "POST", path, &body.to_string(), PATIENCE)
    }
    fn call(&self, path: &str, body: &Value) -> Option<Value> {
        self.send(path, body)
            .filter(|response| response.status == 200)
            .map(|response| response.json())
    }
    /// Like `call`, but retries until the request succeeds.
    fn call_with_retry(&self, path: &str, body: &Value) -> Value {
        eventually_blocking(
            PATIENCE,
            &format!("the etcd request {path} succeeds"),
            || self.call(path, body),
        )
    }
}

/// The gateway encodes 64-bit numbers as strings and omits zeros.
fn number(value: &Value) -> i64 {
    value.as_str().map_or_else(
        || value.as_i64().unwrap_or(0),
        |text| text.parse().expect("a number from etcd"),
    )
}
