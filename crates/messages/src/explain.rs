//! A node's explanation of its current decision.

use actix::Message;
use pgherd_api::explain::Explanation;

/// Requests an explanation of the coordinator's decision.
#[derive(Message, Clone, Copy, PartialEq, Eq, Debug)]
#[rtype(result = "Explanation")]
pub struct RequestExplanation {
    /// Explain what would happen if the leader failed now.
    pub leader_lost: bool,
}
