//! Access to the managed store from the REST API.

use actix::{Message, Recipient};
pub use pgherd_membership::{MemberState, MemberStatus, Role, StoreProblem, StoreStatus};
use pgherd_types::{MemberName, Result};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The body of `POST /store`. An error is the reason why it was not accepted as authentic. After an
/// operator's command, the result has the unsigned field `audit`, which is not meant for the client.
#[derive(Message, Clone, Debug)]
#[rtype(result = "Result<Value>")]
pub struct RequestStore(pub Value);

#[derive(Clone)]
pub struct ManagedStore {
    /// Returns the last published status without waiting.
    pub status: Arc<dyn Fn() -> StoreStatus + Send + Sync>,
    /// Returns the URLs of the REST APIs of the agents that should run etcd.
    pub agent_urls: Arc<dyn Fn() -> BTreeMap<MemberName, String> + Send + Sync>,
    pub requests: Recipient<RequestStore>,
}
