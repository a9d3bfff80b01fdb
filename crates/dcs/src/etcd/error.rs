//! Error responses of etcd. Those of the v3 API come in four JSON formats. The HTTP status differs
//! between versions of etcd, so errors are recognized by their code and text.

use serde_json::{Value, json};

const LEASE_NOT_FOUND: &str = "requested lease not found";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct EtcdError {
    /// The gRPC code. 2 (unknown) if the response had none.
    pub code: u64,
    pub message: String,
    /// A hint that does not follow from the message.
    pub hint: Option<&'static str>,
    /// Duplicates of the request were sent and may still be applied.
    pub duplicates_sent: bool,
}

impl EtcdError {
    pub fn new(code: u64, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            hint: None,
            duplicates_sent: false,
        }
    }
    /// Accepts all four formats. `None` if the body is not an etcd error.
    pub fn parse(body: &[u8]) -> Option<Self> {
        let document: Value = serde_json::from_slice(body).ok()?;
        Self::from_json(&document)
    }
    fn from_json(document: &Value) -> Option<Self> {
        let error = document.get("error");
        let inner = error.filter(|e| e.is_object());
        let message = [
            document.get("message"),
            inner.and_then(|e| e.get("message")),
            error,
        ];
        let message = message.into_iter().flatten().find_map(Value::as_str)?;
        let code = [
            document.get("code"),
            inner.and_then(|e| e.get("grpc_code")),
            inner.and_then(|e| e.get("code")),
        ];
        let code = code
            .into_iter()
            .flatten()
            .find_map(Value::as_u64)
            .unwrap_or(2);
        Some(Self::new(code, message))
    }
    /// Reads the field `error` of a message in a stream.
    pub fn from_frame(error: &Value) -> Self {
        Self::from_json(&json!({ "error": error }))
            .unwrap_or_else(|| Self::new(2, "an error without a message"))
    }
    pub fn lease_not_found() -> Self {
        Self::new(5, format!("etcdserver: {LEASE_NOT_FOUND}"))
    }
    pub fn is_lease_not_found(&self) -> bool {
        self.message.contains(LEASE_NOT_FOUND)
    }
    /// True if authenticating again may help: the token is missing, has expired, or predates a
    /// change to etcd's users.
    ///
    /// etcd before 3.4.19, 3.5.0 and 3.5.1 report the last case with other texts and no code.
    pub fn is_auth_error(&self) -> bool {
        const TEXTS: [&str; 4] = [
            "invalid auth token",
            "user name is empty",
            "revision of auth store is old",
            "revision in header is old",
        ];
        self.code == 16 || TEXTS.iter().any(|text| self.message.contains(text))
    }
    /// True if the write may have been applied despite the error. When etcd exceeds its space
    /// quota, the write that triggers the alarm is applied but reported as failed.
    pub fn may_have_been_applied(&self) -> bool {
        self.duplicates_sent || self.message.contains("database space exceeded")
    }
    /// True if only this member rejects the request and has not applied it, so the next member may
    /// accept it. A learner rejects almost all requests.
    pub fn concerns_only_this_member(&self) -> bool {
        const TEXTS: [&str; 2] = ["not supported for learner", "etcdserver: not capable"];
        TEXTS.iter().any(|text| self.message.contains(text))
    }
    pub fn is_permission_denied(&self) -> bool {
        const PERMISSION_DENIED: u64 = 7;
        self.code == PERMISSION_DENIED
    }
    pub fn is_not_leader(&self) -> bool {
        self.message.contains("etcdserver: not leader")
    }
    pub fn auth_is_off(&self) -> bool {
        self.message.contains("authentication is not enabled")
    }
    /// True if the member could not process the request in time. Another member may be able to, and
    /// the request may still be applied.
    pub fn is_inconclusive(&self) -> bool {
        const TEXTS: [&str; 6] = [
            "context deadline exceeded",
            "request timed out",
            "no leader",
            "leader changed",
            "not a primary lessor",
            "too many requests",
        ];
        let is_transient = matches!(self.code, 1 | 2 | 4 | 13 | 14)
            || TEXTS.iter().any(|text| self.message.contains(text));
        !self.is_auth_error() && (is_transient || self.concerns_only_this_member())
    }
    /// True if the gateway could not connect to its own etcd server. The text depends on the
    /// version and on where the connection broke. Errors from the server itself contain
    /// `etcdserver`.
    pub fn is_from_gateway(&self) -> bool {
        const UNAVAILABLE: u64 = 14;
        self.code == UNAVAILABLE && !self.message.contains("etcdserver: ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(body: &str) -> EtcdError {
        EtcdError::parse(body.as_bytes()).unwrap()
    }

    /// Bodies as etcd 3.4.23 and 3.5.30 send them.
    #[test]
    fn errors_of_all_versions_are_understood() {
        for (body, code, message) in [
            (
                r#"{"error":"etcdserver: x","message":"etcdserver: x","code":5}"#,
                5,
                "etcdserver: x",
            ),
            (
                r#"{"code":5,"message":"etcdserver: x"}"#,
                5,
                "etcdserver: x",
            ),
            (
                r#"{"code":5,"message":"etcdserver: x","details":[]}"#,
                5,
                "etcdserver: x",
            ),
            (
                r#"{"error":{"grpc_code":14,"http_code":503,"message":"no leader","http_status":"Service Unavailable"}}"#,
                14,
                "no leader",
            ),
            (
                r#"{"error":{"code":14,"message":"no leader"}}"#,
                14,
                "no leader",
            ),
            (r#"{"error":"only text"}"#, 2, "only text"),
        ] {
            assert_eq!(error(body), EtcdError::new(code, message), "{body}");
        }
        for body in [
            "Not Found",
            "404 page not found",
            "",
            "[]",
            "{}",
            "3",
            r#"{"error":5}"#,
            r#"{"message":{}}"#,
        ] {
            assert_eq!(EtcdError::parse(body.as_bytes()), None, "{body}");
        }
    }

    #[test]
    fn errors_are_classified_by_code_and_text() {
        let no_response = [
            r#"{"error":"context deadline exceeded","code":2}"#,
            r#"{"code":4,"message":"context deadline exceeded"}"#,
            r#"{"error":"etcdserver: request timed out","code":14}"#,
            r#"{"error":"not a primary lessor","code":2}"#,
            r#"{"code":14,"message":"etcdserver: leader changed"}"#,
            r#"{"code":8,"message":"etcdserver: too many requests"}"#,
            r#"{"code":14,"message":"etcdserver: rpc not supported for learner"}"#,
            r#"{"code":9,"message":"etcdserver: rpc not supported for learner"}"#,
        ];
        assert!(no_response.iter().all(|body| error(body).is_inconclusive()));
        let final_word = [
            r#"{"code":8,"message":"etcdserver: mvcc: database space exceeded"}"#,
            r#"{"code":7,"message":"etcdserver: permission denied"}"#,
            r#"{"code":3,"message":"etcdserver: user name is empty"}"#,
            r#"{"code":5,"message":"etcdserver: requested lease not found"}"#,
            r#"{"code":2,"message":"auth: revision in header is old"}"#,
        ];
        assert!(final_word.iter().all(|body| !error(body).is_inconclusive()));
        let gateways = [
            r#"{"code":14,"message":"connection closed"}"#,
            r#"{"code":14,"message":"connection error: desc = \"error reading server preface: EOF\""}"#,
            r#"{"error":"write tcp 127.0.0.1:38776->127.0.0.1:20002: write: broken pipe","code":14}"#,
        ];
        assert!(
            gateways
                .iter()
                .all(|body| error(body).is_from_gateway() && error(body).is_inconclusive())
        );
        assert!(
            no_response
                .iter()
                .all(|body| !error(body).is_from_gateway())
        );
        assert!(
            error(final_word[3]).is_lease_not_found() && !error(final_word[0]).is_lease_not_found()
        );
    }
}
