//! The reachability of the other members, for display. No decision depends on it.

use actix::Message;
use pgherd_api::status::Status;
use pgherd_types::{Error, MemberName};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a member has to respond. An election uses the same timeout.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests a recent probe result for each of these members, given as name and `api_url`.
#[derive(Message, Clone, Debug)]
#[rtype(result = "Survey")]
pub struct SurveyMembers(pub BTreeMap<MemberName, String>);

pub type Survey = BTreeMap<MemberName, Probe>;

#[derive(Clone, PartialEq, Debug)]
pub enum Probe {
    /// The member's status document.
    Responded(Arc<Status>),
    /// No response. Holds the cause.
    Unreachable(Error),
    /// A response without a status document of this member, or a TLS error. Holds the cause.
    Invalid(Error),
}
