//! A node's explanation of its current decision.

use actix::Message;
use pgherd_types::MemberName;
use pgherd_types::node_status::ReasonText;
use serde::Serialize;
use serde_json::Value;

/// Requests an explanation of the coordinator's decision.
#[derive(Message, Clone, Copy, PartialEq, Eq, Debug)]
#[rtype(result = "Explanation")]
pub struct RequestExplanation {
    /// Explain what would happen if the leader failed now.
    pub leader_lost: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Explanation {
    /// The responding node.
    pub name: MemberName,
    /// The cluster name.
    pub scope: String,
    /// The assumption, if there is one.
    #[serde(rename = "if", skip_serializing_if = "Option::is_none")]
    pub condition: Option<&'static str>,
    /// The decision of this node. null if this node is the leader and is assumed to have failed.
    pub decision: Option<Explained>,
    /// The facts behind the decision.
    pub facts: Vec<Fact>,
    pub members: Vec<ExplainedMember>,
    /// With an assumption: the members that could become the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_leader: Option<Vec<MemberName>>,
    /// With an assumption: whether the leader's lease must expire before another member takes over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseWait>,
    /// Why the managed store would prevent any election after the loss of the leader's machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct LeaseWait {
    pub must_expire: bool,
    /// Why the lease must expire.
    #[serde(rename = "why")]
    pub cause: Option<String>,
}

/// A decision.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Explained {
    pub action: String,
    pub reason: ReasonText,
    /// Milliseconds until the next decision, at the latest.
    pub again_in_ms: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Fact {
    pub name: &'static str,
    pub value: Value,
    /// Age in milliseconds, or null.
    pub age_ms: Option<u64>,
}

/// Whether a member could take over now.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ExplainedMember {
    pub name: MemberName,
    pub leads: bool,
    pub could_lead: bool,
    pub reason: ReasonText,
}
