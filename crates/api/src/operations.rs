//! The results of requests that change state: a message, or with `Prefer: respond-async` an
//! operation below `/operations`.

use crate::lenient::indivisible;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// A plain text response, for a client that accepts JSON.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TextResponse {
    Message(String),
    Error(String),
}

/// The operation continues in the background.
#[derive(Serialize, ToSchema)]
pub struct OperationAccepted {
    pub id: String,
    /// The path of the result.
    pub href: String,
}

/// `lost` means that the agent exited during the operation, so the result is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum OperationState {
    Running,
    Done,
    Failed,
    Lost,
}

indivisible!(OperationState);

#[derive(Serialize, ToSchema)]
pub struct OperationList {
    pub operations: Vec<OperationStatus>,
}

document! {
    /// An operation that runs or has run in the background.
    pub struct OperationStatus {
        id: String,
        #[schema(value_type = String)]
        operation: Option<String>,
        /// The address of the client.
        #[schema(value_type = String)]
        from: Option<String>,
        #[schema(value_type = OperationState)]
        state: Option<OperationState>,
        begun: String,
        ended: Option<String>,
        took_ms: Option<u64>,
        /// The status code that a synchronous request would have returned.
        status: Option<u16>,
        text: Option<String>,
    }
}

#[derive(Serialize, ToSchema)]
pub struct OperationDetails {
    #[serde(flatten)]
    pub status: OperationStatus,
    pub phases: Vec<OperationPhase>,
    pub progress: Option<OperationProgress>,
}

/// An event that occurred during an operation.
#[derive(Serialize, ToSchema)]
pub struct OperationPhase {
    pub id: Option<String>,
    #[serde(rename = "type")]
    pub kind: String,
    /// The time since the operation began.
    pub after_ms: i64,
    pub data: Value,
}

/// The progress of a clone.
#[derive(Serialize, ToSchema)]
pub struct OperationProgress {
    pub operation: Option<String>,
    pub done_bytes: u64,
    pub total_bytes: Option<u64>,
    pub eta_s: Option<u64>,
}
