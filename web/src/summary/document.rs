//! The body of `GET /summary`.

use pgherd_messages::store_manager::StoreStatus;
use pgherd_types::LocalCommits;
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Ok,
    Warning,
    Critical,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Answer {
    Yes,
    No,
    Unknown,
}

/// The answer to one of the three questions. The level is separate from the answer: asynchronous
/// replication can lose data, but is no reason to alert if it is what the operator configured.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Verdict {
    pub level: Level,
    pub answer: Answer,
    pub text: String,
}

impl Verdict {
    pub(super) fn new(level: Level, answer: Answer, text: impl Into<String>) -> Self {
        Self {
            level,
            answer,
            text: text.into(),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Problem {
    pub id: String,
    pub level: Level,
    pub text: String,
    /// The affected member, unless the problem concerns the whole cluster.
    pub member: Option<String>,
}

impl Problem {
    pub fn new(id: &str, level: Level, text: impl Into<String>) -> Self {
        Self {
            id: id.to_owned(),
            level,
            text: text.into(),
            member: None,
        }
    }

    pub(super) fn of(self, member: &str) -> Self {
        Self {
            member: Some(member.to_owned()),
            ..self
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoreSummary {
    /// Can the store survive a failure? A single node cannot, which is no reason to alert.
    #[serde(flatten)]
    pub verdict: Verdict,
    #[serde(flatten)]
    pub status: StoreStatus,
}

/// A rolling restart or a major upgrade that is in progress.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OperationSummary {
    pub text: String,
    /// The body of `GET /upgrade`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Value>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// The responding member.
    pub name: String,
    pub scope: String,
    /// The highest level of the three verdicts and the store.
    pub level: Level,
    /// Is the cluster healthy?
    pub health: Verdict,
    /// Can it fail over right now?
    pub failover: Verdict,
    /// Could a failover lose acknowledged commits?
    pub data_loss: Verdict,
    /// In a synchronous mode, the settings with which commits do not wait for standbys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local_commits: Vec<LocalCommits>,
    /// `None` with an external DCS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreSummary>,
    /// The most severe first.
    pub problems: Vec<Problem>,
    pub pause: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationSummary>,
    /// The members of `/cluster` with additional fields, followed by recently departed members.
    pub members: Vec<Value>,
    /// `pgherd.failovers` of `/cluster`.
    pub failovers: Vec<Value>,
}
