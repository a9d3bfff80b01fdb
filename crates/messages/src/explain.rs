//! A node's explanation of its current decision.

use actix::Message;
use pgherd_api::explain::Explanation;
use pgherd_types::Losses;

/// Requests an explanation of the coordinator's decision.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "Explanation")]
pub struct RequestExplanation {
    /// Explain what would happen if the leader failed now, together with these.
    pub losses: Option<Losses>,
    /// In a cluster without a leader: the members that cannot be promoted, according to a probe.
    pub failed: Option<Losses>,
}

impl RequestExplanation {
    pub const CURRENT: Self = Self {
        losses: None,
        failed: None,
    };

    pub const fn without_leader(losses: Losses) -> Self {
        Self {
            losses: Some(losses),
            failed: None,
        }
    }
}
