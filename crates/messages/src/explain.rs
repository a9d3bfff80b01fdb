//! A node's explanation of its current decision.

use actix::Message;
use pgherd_api::explain::Explanation;

/// Requests an explanation of the coordinator's decision.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "Explanation")]
pub struct RequestExplanation {
    /// Explain what would happen if the leader failed now.
    pub leader_lost: bool,
    /// All members of this site fail with the leader.
    pub lost_site: Option<String>,
}

impl RequestExplanation {
    pub const CURRENT: Self = Self {
        leader_lost: false,
        lost_site: None,
    };

    pub const fn without_leader(lost_site: Option<String>) -> Self {
        Self {
            leader_lost: true,
            lost_site,
        }
    }
}
