//! Cluster-wide requests, handled by the `cluster_requests` actor. The texts and status codes of
//! the responses are Patroni's.

use actix::Message;
use pgherd_types::{MemberName, OperationRequest, WallTime};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Names the user of a client that requests a change, usually as `user@host`.
pub const USER_HEADER: &str = "X-Pgherd-User";
const AUTHOR_CHARS_MAX: usize = 128;

/// Makes the name that a client has stated safe for a header, a log line and a terminal.
pub fn printable_author(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || c.is_ascii_graphic() || c == ' ';
    let characters = text.trim().chars().take(AUTHOR_CHARS_MAX);
    characters
        .map(|c| if is_plain(c) { c } else { '?' })
        .collect()
}

/// A change that a command has made in the DCS, and reports with `POST /events`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DirectWrite {
    Switchover,
    Failover,
    CancelSwitchover,
    RemoveCluster,
}

impl DirectWrite {
    pub const ALL: [Self; 4] = [
        Self::Switchover,
        Self::Failover,
        Self::CancelSwitchover,
        Self::RemoveCluster,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Failover => "failover",
            Self::CancelSwitchover => "cancel switchover",
            Self::RemoveCluster => "remove cluster",
        }
    }
}

/// A response to a REST client: HTTP status and body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    pub code: u16,
    pub text: String,
}

impl Reply {
    pub fn new(code: u16, text: impl ToString) -> Self {
        Self {
            code,
            text: text.to_string(),
        }
    }
}

/// A timestamp and its original text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Moment {
    pub at: WallTime,
    /// ISO 8601 with a time zone.
    pub text: String,
}

/// Requests a switchover, or without a leader a failover.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "Reply")]
pub struct RequestFailover {
    /// The endpoint, `switchover` or `failover`. The name appears in responses.
    pub action: &'static str,
    /// The current leader.
    pub leader: Option<MemberName>,
    /// The new leader.
    pub candidate: Option<MemberName>,
    /// Without a candidate: the site of the new leader.
    pub site: Option<String>,
    /// `None` means immediately.
    pub scheduled_at: Option<Moment>,
    /// The operator states that the former primary is not running.
    pub primary_is_down: bool,
    /// The operator accepts the defects of the candidate's host.
    pub allow_unfit: bool,
}

/// Cancels the scheduled switchover.
#[derive(Message, Clone, Copy, PartialEq, Eq, Debug)]
#[rtype(result = "Reply")]
pub struct RequestCancelSwitchover;

/// Queries whether maintenance mode is on. The result is `None` if the DCS is unreachable.
#[derive(Message, Clone, Copy, PartialEq, Eq, Debug)]
#[rtype(result = "Option<bool>")]
pub struct QueryPaused;

/// Changes the dynamic configuration. The response body is the new configuration.
#[derive(Message, Clone, PartialEq, Debug)]
#[rtype(result = "Reply")]
pub struct RequestConfig {
    pub edit: ConfigEdit,
    /// For the history.
    pub author: String,
}

#[derive(Clone, PartialEq, Debug)]
pub enum ConfigEdit {
    /// Merges this into the configuration. null removes a key.
    Patch(Map<String, Value>),
    /// Replaces the configuration.
    Replace(Map<String, Value>),
    /// Restores this version of the history.
    Revert(u64),
}

/// Queries the keys of the dynamic configuration that this member overrides, each with the cause.
#[derive(Message)]
#[rtype(result = "BTreeMap<String, &'static str>")]
pub struct QueryOverrides;

/// Begins or ends a cluster operation.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "Reply")]
pub struct RequestClusterOperation(pub OperationRequest);

/// Carries a standby's proof that it knows the replication password.
pub const BUNDLE_PROOF_HEADER: &str = "X-Pgherd-Bundle-Proof";

/// Opens the bundle of a major upgrade. The result is `None` if there is none, or the proof is wrong.
#[derive(Message)]
#[rtype(result = "Option<std::fs::File>")]
pub struct OpenBundle {
    pub proof: String,
}
