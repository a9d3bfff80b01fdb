//! `GET /store` and `POST /store`, for the managed store. Both work without a quorum.

use crate::operations::body::Body;
use crate::requester::Requester;
use crate::requests::SharedRequests;
use crate::response::Response;
use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use pgherd_messages::store_manager::{ManagedStore, MemberState, RequestStore, StoreStatus};
use pgherd_types::{Machines, MemberName, err};
use serde_json::Value;
use std::time::Duration;

/// Longer than the store manager waits for a command.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(55);

/// An error is the response for a node that has no managed store.
pub(crate) fn of(requests: &SharedRequests) -> Result<&ManagedStore, Response> {
    let store = crate::requests::started(requests)?.store.as_ref();
    let text = err!(
        "this node uses an external DCS",
        hint = "see the section store in the manual"
    );
    store.ok_or_else(|| Response::error(StatusCode::NOT_FOUND, &text))
}

/// `None` with an external DCS, and while the node is starting.
pub(crate) fn status(requests: &SharedRequests) -> Option<StoreStatus> {
    of(requests).ok().map(|store| (store.status)())
}

pub(crate) fn document(store: &ManagedStore) -> Response {
    Response::json(StatusCode::OK, &(store.status)())
}

/// The body is signed with the store's secret, which replaces the API's access rules.
pub(crate) async fn receive(
    store: &ManagedStore,
    request: &HttpRequest,
    body: &Body,
    requests: &SharedRequests,
) -> Result<Response, Response> {
    let message = RequestStore(Value::Object(body.needed()?));
    match tokio::time::timeout(REQUEST_TIMEOUT, store.requests.send(message)).await {
        Ok(Ok(Ok(mut response))) => {
            if let Some(audit) = response.as_object_mut().and_then(|it| it.remove("audit")) {
                record(&audit, request, requests);
            }
            Ok(Response::json(StatusCode::OK, &response))
        }
        Ok(Ok(Err(cause))) => Err(Response::error(StatusCode::FORBIDDEN, &cause)),
        Ok(Err(_)) | Err(_) => Err(Response::error(
            StatusCode::SERVICE_UNAVAILABLE,
            err!(
                "the store manager did not respond",
                hint = "see this node's log"
            ),
        )),
    }
}

/// The user comes from the signed message. A refusal is part of the signed response, and is recorded
/// as a conflict.
fn record(audit: &Value, request: &HttpRequest, requests: &SharedRequests) {
    let text = |key: &str| audit[key].as_str().unwrap_or_default();
    let requester = Requester::named(request, text("user"));
    let code = match text("refusal") {
        "" => StatusCode::OK,
        _ => StatusCode::CONFLICT,
    };
    requester.log(log::Level::Info, text("operation"), code);
    requester.record(text("operation"), code, text("refusal"), requests);
}

/// What the store knows about the machines, for the request of a cluster operation.
pub(crate) fn machines(store: StoreStatus) -> Machines {
    let (voters, joining): (Vec<_>, Vec<_>) = store
        .members
        .into_iter()
        .partition(|it| it.state == MemberState::Voter);
    let (absent, joining): (Vec<_>, Vec<_>) = joining
        .into_iter()
        .partition(|it| it.state == MemberState::Absent && it.role.is_none());
    Machines {
        voters: voters
            .into_iter()
            .map(|it| (MemberName(it.name), it.healthy && it.role.is_some()))
            .collect(),
        joining: joining.into_iter().map(|it| MemberName(it.name)).collect(),
        older_agents: store.older_agents.into_iter().map(MemberName).collect(),
        absent: absent.into_iter().map(|it| MemberName(it.name)).collect(),
        ..Machines::default()
    }
}
