//! The reachability of the other members, for display. No decision depends on it.

use actix::Message;
pub use pgherd_api::probe::{Probe, Survey};
use pgherd_types::{MemberName, Role};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a member has to respond. An election uses the same timeout.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests a recent probe result for each of these members.
#[derive(Message, Clone, Debug)]
#[rtype(result = "Survey")]
pub struct SurveyMembers(pub BTreeMap<MemberName, SurveyTarget>);

/// From the member key. An earlier result is not reused once any of this has changed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SurveyTarget {
    pub api_url: String,
    pub state: String,
    pub role: Option<Role>,
    pub is_streaming: bool,
}
