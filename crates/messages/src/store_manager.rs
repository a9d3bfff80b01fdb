//! Access to the managed store from the REST API.

use actix::{Message, Recipient};
pub use pgherd_membership::{MemberState, MemberStatus, Role, StoreProblem, StoreStatus};
use pgherd_types::Result;
use serde_json::Value;
use std::sync::Arc;

/// The body of `POST /store`. An error is the reason why it was not accepted as authentic.
#[derive(Message, Clone, Debug)]
#[rtype(result = "Result<Value>")]
pub struct RequestStore(pub Value);

#[derive(Clone)]
pub struct ManagedStore {
    /// Returns the last published status without waiting.
    pub status: Arc<dyn Fn() -> StoreStatus + Send + Sync>,
    pub requests: Recipient<RequestStore>,
}
