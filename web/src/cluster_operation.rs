//! `/upgrade` and `/rolling-restart`: the state of the cluster operation, the requests that begin and
//! end one, and the bundle that standbys download during an upgrade.

use crate::operations::body::bad;
use crate::operations::{self, Operation, State};
use crate::response::Response;
use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use pgherd_api::cluster_operation::RollingRestartStatus;
use pgherd_messages::cluster_requests::{BUNDLE_PROOF_HEADER, OpenBundle};
use pgherd_types::{Cluster, Ending, Keep, OperationKind, OperationRequest};
use serde_json::{Map, Value};
use std::fs::File;
use std::io::Read;
use std::time::Duration;

/// The oldest version that pgherd supports is 12.
const TARGET_VERSIONS: std::ops::RangeInclusive<u64> = 13..=99;
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const CHUNK_BYTES: u64 = 1 << 20;

/// `None` unless the last operation is a rolling restart.
pub fn restart_document(cluster: &Cluster) -> Option<RollingRestartStatus> {
    let operation = cluster.operation.as_ref()?;
    let restart = operation.restart()?;
    Some(RollingRestartStatus {
        id: operation.id,
        phase: restart.phase,
        members: restart.steps.iter().map(|it| it.member.clone()).collect(),
        completed: restart.step,
        error: restart.error.clone(),
    })
}

pub(crate) fn upgrade_request(fields: &Map<String, Value>) -> Result<OperationRequest, Response> {
    if let Some(action) = fields.get("action") {
        reject_unknown(fields, &["action"])?;
        return match action.as_str() {
            Some("abort") => Ok(OperationRequest::End(OperationKind::Upgrade, Ending::Abort)),
            Some("confirm") => Ok(OperationRequest::End(
                OperationKind::Upgrade,
                Ending::Confirm,
            )),
            Some("revert") => Ok(OperationRequest::End(
                OperationKind::Upgrade,
                Ending::Revert,
            )),
            _ => Err(bad("action must be abort, confirm or revert")),
        };
    }
    reject_unknown(fields, &["to", "keep", "check", "drop_slots"])?;
    let to = fields
        .get("to")
        .and_then(Value::as_u64)
        .filter(|it| TARGET_VERSIONS.contains(it));
    let to = to
        .and_then(|it| u32::try_from(it).ok())
        .ok_or_else(|| bad("to must be a major version, such as 18"))?;
    Ok(OperationRequest::Upgrade {
        to,
        keep: keep(fields)?,
        check_only: flag(fields, "check")?,
        drop_slots: flag(fields, "drop_slots")?,
    })
}

pub(crate) fn restart_request(fields: &Map<String, Value>) -> Result<OperationRequest, Response> {
    reject_unknown(fields, &["restart_pending"])?;
    Ok(OperationRequest::RollingRestart {
        pending_only: flag(fields, "restart_pending")?,
    })
}

/// A misspelled `check` must not start a real operation.
pub(crate) fn reject_unknown(fields: &Map<String, Value>, known: &[&str]) -> Result<(), Response> {
    match fields.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(bad(format!(
            "unknown field {name:?}; expected {}",
            known.join(", ")
        ))),
        None => Ok(()),
    }
}

pub(crate) fn keep(fields: &Map<String, Value>) -> Result<Keep, Response> {
    match fields.get("keep").map(Value::as_str) {
        None => Ok(Keep::Default),
        Some(Some("none")) => Ok(Keep::None),
        Some(Some(name)) => Ok(Keep::Member(name.into())),
        Some(None) => Err(bad("keep must be the name of a standby, or \"none\"")),
    }
}

pub(crate) fn flag(fields: &Map<String, Value>, name: &str) -> Result<bool, Response> {
    fields
        .get(name)
        .map_or(Some(false), Value::as_bool)
        .ok_or_else(|| bad(format!("{name} must be true or false")))
}

/// Needs the credentials for a change, and proof of the replication password even if there are none.
pub(crate) async fn serve_bundle(request: &HttpRequest, state: &State) -> HttpResponse {
    match open_bundle(request, state).await {
        Ok(file) => {
            let chunks = futures_util::stream::try_unfold(file, next_chunk);
            HttpResponse::Ok()
                .insert_header((header::CONTENT_TYPE, "application/x-tar"))
                .streaming(chunks)
        }
        Err(refusal) => refusal.respond(request),
    }
}

async fn open_bundle(request: &HttpRequest, state: &State) -> Result<File, Response> {
    let access = operations::check_access(
        Operation::Cluster(OperationKind::Upgrade),
        request,
        &state.status.load_full(),
        state,
    )
    .await;
    access.map_err(|denied| denied.response())?;
    let proof = request
        .headers()
        .get(BUNDLE_PROOF_HEADER)
        .and_then(|it| it.to_str().ok());
    let message = OpenBundle {
        proof: proof.unwrap_or_default().to_owned(),
    };
    let file =
        crate::requests::ask(&state.requests, |it| &it.bundle, message, OPEN_TIMEOUT).await?;
    file.ok_or_else(|| {
        Response::error(
            StatusCode::FORBIDDEN,
            "this member has no bundle for this proof",
        )
    })
}

async fn next_chunk(file: File) -> std::io::Result<Option<(web::Bytes, File)>> {
    let read = move || {
        let mut chunk = Vec::new();
        let length = (&file).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
        Ok((length > 0).then(|| (chunk.into(), file)))
    };
    web::block(read).await.map_err(std::io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn request(body: Value) -> Option<OperationRequest> {
        upgrade_request(body.as_object().unwrap()).ok()
    }

    #[test]
    fn only_an_exact_request_begins_an_upgrade() {
        let expected = OperationRequest::Upgrade {
            to: 18,
            keep: Keep::None,
            check_only: true,
            drop_slots: false,
        };
        assert_eq!(
            request(json!({"to": 18, "keep": "none", "check": true})),
            Some(expected)
        );
        assert_eq!(
            request(json!({"action": "revert"})),
            Some(OperationRequest::End(
                OperationKind::Upgrade,
                Ending::Revert
            ))
        );
        for body in [
            json!({}),
            json!({"to": "18"}),
            json!({"to": 180}),
            json!({"to": 18, "chek": true}),
            json!({"to": 18, "check": "true"}),
            json!({"to": 18, "action": "abort"}),
        ] {
            assert_eq!(request(body.clone()), None, "{body}");
        }
    }
}
