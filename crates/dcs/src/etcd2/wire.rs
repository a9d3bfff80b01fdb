//! Requests and responses of the v2 API. A condition can check only the key being written.
//!
//! **etcd ignores a condition with the index 0, so it must never be sent.**

use crate::etcd::error::EtcdError;
use crate::http::url::percent_encoded;
use awc::http::Method;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The error codes of etcd.
pub(super) mod code {
    pub const KEY_NOT_FOUND: u64 = 100;
    pub const COMPARE_FAILED: u64 = 101;
    pub const KEY_EXISTS: u64 = 105;
    pub const UNAUTHORIZED: u64 = 110;
    /// From this code on, etcd could not process the request, for example during an election.
    pub const SERVER_ERRORS_FROM: u64 = 300;
    pub const INDEX_CLEARED: u64 = 401;

    /// True if the error concerns the key or the condition, which means that etcd processed the
    /// request.
    pub fn is_key_error(code: u64) -> bool {
        matches!(code, KEY_NOT_FOUND | COMPARE_FAILED | KEY_EXISTS)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub method: Method,
    /// Without scheme and host. Special characters are percent-encoded.
    pub path: String,
    /// A PUT has them in its body, all other requests in the URL.
    pub parameters: Vec<(&'static str, String)>,
}

/// The condition of a PUT or DELETE.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Guard {
    Absent,
    /// The key was last changed at this index.
    At(i64),
}

impl Guard {
    /// The key must still be as it was read.
    pub fn of(node: Option<&Node>) -> Self {
        node.map_or(Self::Absent, |node| Self::At(node.modified))
    }
}

impl Request {
    fn key(method: Method, key: &str, parameters: Vec<(&'static str, String)>) -> Self {
        Self {
            method,
            path: format!("/v2/keys{}", encoded(key)),
            parameters,
        }
    }
    /// Reads all keys below this one, linearizably.
    pub fn read(key: &str) -> Self {
        Self::key(
            Method::GET,
            key,
            vec![("recursive", "true".into()), ("quorum", "true".into())],
        )
    }
    /// Recreates the key unconditionally. Used only for this member's own key.
    pub fn set(key: &str, value: &str, ttl_s: u64) -> Self {
        Self::key(
            Method::PUT,
            key,
            vec![("value", value.to_owned()), ("ttl", ttl_s.to_string())],
        )
    }
    /// Without a TTL the key never expires.
    pub fn put(key: &str, value: &str, ttl_s: Option<u64>, guard: Guard) -> Self {
        let mut parameters = vec![("value", value.to_owned())];
        parameters.extend(ttl_s.map(|ttl_s| ("ttl", ttl_s.to_string())));
        parameters.push(match guard {
            Guard::Absent => ("prevExist", "false".into()),
            Guard::At(index) => ("prevIndex", index.max(1).to_string()),
        });
        Self::key(Method::PUT, key, parameters)
    }
    /// Extends the TTL. Watches do not report it.
    pub fn refresh(key: &str, ttl_s: u64, index: i64) -> Self {
        let parameters = vec![
            ("refresh", "true".to_owned()),
            ("ttl", ttl_s.to_string()),
            ("prevExist", "true".to_owned()),
            ("prevIndex", index.max(1).to_string()),
        ];
        Self::key(Method::PUT, key, parameters)
    }
    /// Only if the key was last changed at this index.
    pub fn delete(key: &str, index: i64) -> Self {
        Self::key(
            Method::DELETE,
            key,
            vec![("prevIndex", index.max(1).to_string())],
        )
    }
    pub fn delete_all(key: &str) -> Self {
        Self::key(
            Method::DELETE,
            key,
            vec![("recursive", "true".into()), ("dir", "true".into())],
        )
    }
    /// Waits for the next change below this key, after the given index or from now on.
    pub fn wait(key: &str, after: Option<i64>) -> Self {
        let mut parameters = vec![
            ("wait", "true".to_owned()),
            ("recursive", "true".to_owned()),
        ];
        parameters.extend(after.map(|index| ("waitIndex", (index + 1).to_string())));
        Self::key(Method::GET, key, parameters)
    }
    /// Builds a request for a path that is not a key.
    pub fn get(path: &str) -> Self {
        Self {
            method: Method::GET,
            path: path.to_owned(),
            parameters: Vec::new(),
        }
    }
}

/// Percent-encodes a path.
fn encoded(path: &str) -> String {
    percent_encoded(path.trim_end_matches('/'))
}

/// A key with its value, or a directory with its content.
#[derive(Deserialize, Default, Clone, PartialEq, Eq, Debug)]
#[serde(default)]
pub(super) struct Node {
    pub key: String,
    pub dir: bool,
    pub value: String,
    pub nodes: Vec<Node>,
    /// Renewals and conditional writes do not change it.
    #[serde(rename = "createdIndex")]
    pub created: i64,
    /// Every write raises it, including a renewal.
    #[serde(rename = "modifiedIndex")]
    pub modified: i64,
    /// The remaining seconds. `None` if the key never expires.
    pub ttl: Option<i64>,
}

/// All keys that a read returned, and the index of etcd at that time.
#[derive(Clone, Default, PartialEq, Debug)]
pub(super) struct Snapshot {
    pub index: i64,
    /// Identified by their full names.
    pub keys: BTreeMap<String, Node>,
}

impl Snapshot {
    pub fn of(index: i64, root: Option<Node>) -> Self {
        let mut keys = BTreeMap::new();
        let mut unvisited: Vec<Node> = root.into_iter().collect();
        while let Some(mut node) = unvisited.pop() {
            unvisited.append(&mut node.nodes);
            if !node.dir {
                keys.insert(node.key.clone(), node);
            }
        }
        Self { index, keys }
    }
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.keys.get(key)
    }
}

/// A response from etcd, including one for a missing key or a failed condition.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Response {
    /// The index of etcd.
    pub index: i64,
    pub error_code: Option<u64>,
    pub body: Vec<u8>,
}

impl Response {
    /// The key that was read or written. `None` for an error.
    pub fn node(&self) -> Option<Node> {
        #[derive(Deserialize)]
        struct Reply {
            node: Node,
        }
        let reply: Reply = serde_json::from_slice(&self.body).ok()?;
        (reply.node.modified > 0 && self.error_code.is_none()).then_some(reply.node)
    }
}

/// `None` if the body is not an etcd error.
pub(super) fn parse_error(body: &[u8]) -> Option<EtcdError> {
    #[derive(Deserialize)]
    struct Reply {
        #[serde(rename = "errorCode", default)]
        code: u64,
        message: String,
        #[serde(default)]
        cause: String,
    }
    let reply: Reply = serde_json::from_slice(body).ok()?;
    let message = if reply.cause.is_empty() {
        reply.message
    } else {
        format!("{} ({})", reply.message, reply.cause)
    };
    Some(EtcdError::new(reply.code, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_never_omitted() {
        let of = |request: Request| {
            let parameters: Vec<_> = request
                .parameters
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            format!(
                "{} {} {}",
                request.method,
                request.path,
                parameters.join("&")
            )
        };
        assert_eq!(
            of(Request::put(
                "/service/main/leader",
                "a",
                Some(31),
                Guard::Absent
            )),
            "PUT /v2/keys/service/main/leader value=a&ttl=31&prevExist=false"
        );
        assert_eq!(
            of(Request::put("/s/k", "", None, Guard::At(7))),
            "PUT /v2/keys/s/k value=&prevIndex=7"
        );
        for request in [
            Request::put("/s/k", "x", None, Guard::At(0)),
            Request::refresh("/s/k", 31, 0),
            Request::delete("/s/k", 0),
        ] {
            assert!(
                of(request.clone()).ends_with("prevIndex=1"),
                "index 0 would disable the condition: {request:?}"
            );
        }
        assert_eq!(
            of(Request::wait("/s/", Some(7))),
            "GET /v2/keys/s wait=true&recursive=true&waitIndex=8",
            "the watch starts at the next index"
        );
        assert_eq!(
            of(Request::read("/s/m n?ä/")),
            "GET /v2/keys/s/m%20n%3F%C3%A4 recursive=true&quorum=true"
        );
    }

    /// Bodies as etcd 3.4.23 sends them.
    #[test]
    fn responses_and_errors_are_parsed() {
        let body = br#"{"action":"get","node":{"key":"/service/main","dir":true,"nodes":[{"key":"/service/main/leader",
            "value":"a","expiration":"2026-11-26T07:24:28.492630775Z","ttl":40,"modifiedIndex":7,"createdIndex":5},
            {"key":"/service/main/members","dir":true,"nodes":[{"key":"/service/main/members/a","value":"{}",
            "modifiedIndex":8,"createdIndex":8}],"modifiedIndex":4,"createdIndex":4}],"modifiedIndex":4,"createdIndex":4}}"#;
        let snapshot = Snapshot::of(
            9,
            Response {
                index: 9,
                error_code: None,
                body: body.to_vec(),
            }
            .node(),
        );
        assert_eq!(
            snapshot.keys.keys().map(String::as_str).collect::<Vec<_>>(),
            ["/service/main/leader", "/service/main/members/a"]
        );
        let leader = snapshot.get("/service/main/leader").unwrap();
        assert_eq!(
            (
                leader.value.as_str(),
                leader.created,
                leader.modified,
                leader.ttl
            ),
            ("a", 5, 7, Some(40))
        );
        assert_eq!(snapshot.get("/service/main/members/a").unwrap().ttl, None);
        let error = parse_error(
            br#"{"errorCode":101,"message":"Compare failed","cause":"[4 != 5]","index":5}"#,
        )
        .unwrap();
        assert_eq!(
            (error.code, error.message.as_str()),
            (code::COMPARE_FAILED, "Compare failed ([4 != 5])")
        );
        assert_eq!(
            parse_error(br#"{"message":"Insufficient credentials"}"#).map(|e| e.code),
            Some(0)
        );
        for body in ["404 page not found", "", "{}", "[]", "{\"node\":{}}"] {
            assert_eq!(parse_error(body.as_bytes()), None, "{body}");
            assert_eq!(
                Response {
                    index: 1,
                    error_code: None,
                    body: body.into()
                }
                .node(),
                None,
                "{body}"
            );
        }
    }
}
