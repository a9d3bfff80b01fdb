//! Begins or ends a cluster operation. The members then act on the `operation` key.

use super::{Access, Now};
use pgherd_api::cluster_operation::ClusterOperationAccepted;
use pgherd_messages::cluster_requests::Reply;
use pgherd_types::{DcsError, DcsWrite, OperationRequest, err};
use serde_json::json;

/// The leader may advance the operation between the read and the write.
const ATTEMPTS_MAX: usize = 5;

/// On success, the reply is a JSON object with the ID of the operation.
pub(super) async fn perform(access: &Access, request: OperationRequest) -> Result<Reply, Reply> {
    for _ in 0..ATTEMPTS_MAX {
        let Now {
            cluster, settings, ..
        } = access.cluster().await?;
        let planned =
            pgherd_kernel::plan_operation(&cluster, &settings, &request, pgherd_clock::wall());
        let operation = planned.map_err(|cause| Reply::new(409, cause))?;
        let accepted = ClusterOperationAccepted {
            id: Some(operation.id),
        };
        match access.write(DcsWrite::Operation(Box::new(operation))).await {
            Ok(()) => return Ok(Reply::new(202, json!(accepted).to_string())),
            Err(DcsError::Conflict) => {}
            Err(cause) => {
                let text = err!(
                    "could not write the request to {}",
                    access.store(),
                    source = cause,
                    hint = "check whether it has taken effect"
                );
                return Err(Reply::new(503, text));
            }
        }
    }
    Err(Reply::new(
        409,
        err!("the operation keeps changing", hint = "try again"),
    ))
}
