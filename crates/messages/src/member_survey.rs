//! The reachability of the other members, for display. No decision depends on it.

use actix::Message;
pub use pgherd_api::probe::{Probe, Survey};
use pgherd_types::MemberName;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a member has to respond. An election uses the same timeout.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests a recent probe result for each of these members, given as name and `api_url`.
#[derive(Message, Clone, Debug)]
#[rtype(result = "Survey")]
pub struct SurveyMembers(pub BTreeMap<MemberName, String>);
