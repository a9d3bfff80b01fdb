//! The health of the DCS itself.

use crate::Error;

/// The result of a health check of the DCS servers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DcsSurvey {
    /// The number of DCS servers; 0 if unknown.
    pub members: u32,
    /// Whether the DCS leader runs on this node's host; `None` if unknown or irrelevant.
    pub leader_here: Option<bool>,
    /// The DCS server to which this node has just transferred the DCS leadership.
    pub moved_to: Option<String>,
    /// Problems of the DCS, each with a hint.
    pub troubles: Vec<Error>,
    /// Those troubles that make requests fail until an operator acts.
    pub failures: Vec<Error>,
    /// One of these failures also prevents the acquisition of the leader lock.
    pub refuses_writes: bool,
    /// Known bugs of the server's version that pgherd works around. They raise no alert.
    pub advisories: Vec<Error>,
}
