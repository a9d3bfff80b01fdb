//! `/rotation`: replaces the cluster's secrets.

use crate::cluster_operation::reject_unknown;
use crate::operations::body::bad;
use crate::response::Response;
use pgherd_api::cluster_operation::RotationStatus;
use pgherd_types::{Cluster, Ending, Machines, OperationKind, OperationRequest, Result};
use serde_json::{Map, Value};

/// `None` unless the last operation is a rotation.
pub(crate) fn document(cluster: &Cluster) -> Option<RotationStatus> {
    let operation = cluster.operation.as_ref()?;
    let rotation = operation.rotation()?;
    Some(RotationStatus {
        id: operation.id,
        phase: rotation.phase,
        result: rotation.result(),
        error: rotation.error.clone(),
        notes: rotation.notes.clone(),
    })
}

pub(crate) fn request(
    fields: &Map<String, Value>,
    machines: Machines,
) -> Result<OperationRequest, Response> {
    reject_unknown(fields, &["action"])?;
    match fields.get("action").and_then(Value::as_str) {
        Some(action @ ("begin" | "confirm")) => Ok(OperationRequest::Rotate {
            confirm: action == "confirm",
            machines,
        }),
        Some("abort") => Ok(OperationRequest::End(
            OperationKind::Rotation,
            Ending::Abort,
        )),
        _ => Err(bad("action must be begin, confirm or abort")),
    }
}
