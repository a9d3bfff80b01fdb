//! Requests that change state: access control, parsing, dispatch to an actor, and the response.
//! Checks that need only the request happen here; the actors do the rest.

pub mod background;
pub(crate) mod body;
mod early;
mod failover;
mod moment;
mod node_requests;
mod strict_json;
mod without_standby;

use crate::auth::{Caller, Denied, Members, SharedAccess};
use crate::config::{Secrets, unmasked};
use crate::connection::{Client, SharedTls};
use crate::headers::SharedHeaders;
use crate::requester::Requester;
use crate::requests::{SharedRequests, ask, ask_with_progress};
use crate::response::Response;
use crate::summary::departures;
use crate::targets::SeenMembers;
use crate::{PublishedStatus, backup, cluster_operation, origin, store};
use actix_web::http::{Method, StatusCode, header};
use actix_web::{HttpRequest, web};
use background::Background;
use body::Body;
use pgherd_api::Field;
use pgherd_api::requests::FailsafeRequest;
use pgherd_messages::cluster_requests::{
    ConfigEdit, DirectWrite, QueryPaused, RequestCancelSwitchover, RequestClusterOperation,
    RequestConfig,
};
use pgherd_messages::coordinator::{FailsafeResponse, RequestFailsafe, RequestNodeOperation};
use pgherd_messages::events::EventFeed;
use pgherd_messages::node::ReloadRequested;
use pgherd_types::{
    Ending, Machines, MemberName, NodeRequest, NodeRequestResult, NodeStatus, OperationKind,
    OperationRequest,
};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// For all requests except switchover, failover and restart.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The requesting primary times out by then.
const FAILSAFE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed before the start, apart from a checkpoint or a shutdown that makes progress.
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct State {
    pub status: PublishedStatus,
    pub requests: SharedRequests,
    pub access: SharedAccess,
    pub feed: EventFeed,
    /// Headers added to every response.
    pub headers: SharedHeaders,
    pub tls: SharedTls,
    /// Operations that run in the background.
    pub background: Background,
    pub seen_members: SeenMembers,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// `POST /switchover`.
    Switchover,
    /// `POST /failover`.
    Failover,
    /// `DELETE /switchover`.
    CancelSwitchover,
    /// `PATCH /config`.
    PatchConfig,
    /// `PUT /config`.
    ReplaceConfig,
    /// `POST /config-history`.
    RevertConfig,
    /// `POST /restart`.
    Restart,
    /// `DELETE /restart`.
    CancelRestart,
    /// `POST /reinitialize`.
    Reinitialize,
    /// `DELETE /reinitialize`.
    CancelReinitialization,
    /// `POST /continue-without-standby`.
    ContinueWithoutStandby,
    /// `POST` to the endpoint of a cluster operation.
    Cluster(OperationKind),
    /// `DELETE /rolling-restart`.
    AbortRollingRestart,
    /// `POST /backup`.
    Backup,
    /// `POST /reload`.
    Reload,
    /// `POST /events`.
    ReportDirectWrite,
    /// `POST /failsafe`.
    Failsafe,
    /// `POST /reach`.
    Reach,
    /// `POST /pledge`.
    FencingVote,
    /// `POST /store`.
    Store,
    /// `POST /sigterm`.
    Sigterm,
}

impl Operation {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Failover => "failover",
            Self::CancelSwitchover => "cancel switchover",
            Self::PatchConfig => "change configuration",
            Self::ReplaceConfig => "replace configuration",
            Self::RevertConfig => "revert configuration",
            Self::Restart => "restart",
            Self::CancelRestart => "cancel restart",
            Self::Reinitialize => "reinitialize",
            Self::CancelReinitialization => "cancel reinitialization",
            Self::ContinueWithoutStandby => "continue without standby",
            Self::Cluster(kind) => cluster_operation::endpoint(kind).name,
            Self::AbortRollingRestart => "abort rolling restart",
            Self::Backup => "backup",
            Self::Reload => "reload",
            Self::ReportDirectWrite => "report direct write",
            Self::Failsafe => "failsafe",
            Self::Reach => "reach",
            Self::FencingVote => "pledge",
            Self::Store => "store",
            Self::Sigterm => "sigterm",
        }
    }
    /// Agents repeat these requests many times a minute.
    const fn is_between_agents(self) -> bool {
        matches!(
            self,
            Self::Failsafe | Self::Reach | Self::FencingVote | Self::Store
        )
    }
    /// The response arrives only when the operation has ended.
    const fn is_slow(self) -> bool {
        matches!(self, Self::Switchover | Self::Failover | Self::Restart)
    }
    /// The refusal for the event log, which is public. That of a configuration can quote a secret.
    fn public_refusal(self, response: &Response) -> &str {
        match self {
            _ if response.code.is_success() => "",
            Self::PatchConfig | Self::ReplaceConfig | Self::RevertConfig => {
                response.code.canonical_reason().unwrap_or_default()
            }
            _ => response.body.as_deref().unwrap_or_default(),
        }
    }
    /// The operation for a method and the first segment of a path.
    pub fn named(method: &Method, segment: &str) -> Option<Self> {
        let found = routes().find(|(known, path, _)| (*known, *path) == (method.as_str(), segment));
        found.map(|(_, _, operation)| operation)
    }
}

/// Method and first segment of the path of each operation. The server and `/openapi.json` use this
/// table.
pub fn routes() -> impl Iterator<Item = (&'static str, &'static str, Operation)> {
    let of_cluster = OperationKind::ALL.map(|it| ("POST", it.path(), Operation::Cluster(it)));
    ROUTES.iter().copied().chain(of_cluster)
}

const ROUTES: &[(&str, &str, Operation)] = &[
    ("POST", "switchover", Operation::Switchover),
    ("POST", "failover", Operation::Failover),
    ("DELETE", "switchover", Operation::CancelSwitchover),
    ("PATCH", "config", Operation::PatchConfig),
    ("PUT", "config", Operation::ReplaceConfig),
    ("POST", "config-history", Operation::RevertConfig),
    ("POST", "restart", Operation::Restart),
    ("DELETE", "restart", Operation::CancelRestart),
    ("POST", "reinitialize", Operation::Reinitialize),
    ("DELETE", "reinitialize", Operation::CancelReinitialization),
    (
        "POST",
        "continue-without-standby",
        Operation::ContinueWithoutStandby,
    ),
    ("DELETE", "rolling-restart", Operation::AbortRollingRestart),
    ("POST", "backup", Operation::Backup),
    ("POST", "reload", Operation::Reload),
    ("POST", "events", Operation::ReportDirectWrite),
    ("POST", "failsafe", Operation::Failsafe),
    ("POST", "reach", Operation::Reach),
    ("POST", "pledge", Operation::FencingVote),
    ("POST", "store", Operation::Store),
    ("POST", "sigterm", Operation::Sigterm),
];

pub async fn perform(
    operation: Operation,
    request: &HttpRequest,
    payload: web::Payload,
    state: &State,
) -> Response {
    let (requester, status) = (Requester::of(request), state.status.load_full());
    let response = match check_access(operation, request, &status, state).await {
        Err(denied) => denied.response(),
        Ok(()) => {
            if operation.is_slow() {
                log::info!("REST API: {requester} requests a {}", operation.as_str());
            }
            let response = allowed(operation, request, payload, (&requester, status, state)).await;
            // Neither unauthorized clients nor agents may flood the event log, and a report has
            // recorded the write that it describes.
            if !operation.is_between_agents() && operation != Operation::ReportDirectWrite {
                let refusal = operation.public_refusal(&response);
                requester.record(operation.as_str(), response.code, refusal, &state.requests);
            }
            response
        }
    };
    let level = if operation.is_between_agents() {
        log::Level::Debug
    } else {
        log::Level::Info
    };
    requester.log(level, operation.as_str(), response.code);
    response
}

async fn allowed(
    operation: Operation,
    request: &HttpRequest,
    payload: web::Payload,
    (requester, status, state): (&Requester, Arc<NodeStatus>, &State),
) -> Response {
    let body = match body::read(request, payload).await {
        Ok(body) => body,
        Err(response) => return response,
    };
    let (shared, origin) = (state.clone(), (request.clone(), requester.clone()));
    let work = async move {
        execute(operation, body, origin, &status, &shared)
            .await
            .unwrap_or_else(|response| response)
    };
    match background::is_wanted(operation, request) {
        true => {
            let sink = state
                .requests
                .get()
                .and_then(|requests| requests.events.clone());
            state
                .background
                .begin(
                    (operation, &requester.address),
                    work,
                    state.status.clone(),
                    (&state.feed, sink),
                )
                .await
        }
        false => work.await,
    }
}

/// Records a change that a command has written to the DCS without a member.
fn record_direct_write(
    body: &Body,
    requester: &Requester,
    requests: &SharedRequests,
) -> Result<Response, Response> {
    let (fields, known) = (body.needed()?, DirectWrite::ALL.map(DirectWrite::as_str));
    let name = fields.get("operation").and_then(Value::as_str);
    let name = name.filter(|it| known.contains(it));
    let name =
        name.ok_or_else(|| body::bad(format!("operation must be one of: {}", known.join(", "))))?;
    crate::requests::started(requests)?;
    let operation = format!("{name} in the DCS");
    log::info!("{operation} requested by {requester}");
    requester.record(&operation, StatusCode::OK, "", requests);
    Ok(Response::text(StatusCode::OK, "recorded"))
}

pub(crate) async fn check_access(
    operation: Operation,
    request: &HttpRequest,
    status: &NodeStatus,
    state: &State,
) -> Result<(), Denied> {
    if origin::is_foreign(request.headers(), &state.headers.load()) {
        return Err(Denied::Origin);
    }
    let members = match operation {
        // The body is signed, and a witness is not a member.
        Operation::Store => return Ok(()),
        Operation::Failsafe => Members::Failsafe(status.cluster()),
        _ => Members::Count(status.cluster()),
    };
    let access = state.access.load_full();
    access.check(caller(request), members).await
}

pub(crate) fn check_config_reader(request: &HttpRequest, state: &State) -> Result<(), Denied> {
    state.access.load().check_config_reader(caller(request))
}

pub(crate) async fn secrets_in_config(request: &HttpRequest, state: &State) -> Secrets {
    let (access, status) = (state.access.load_full(), state.status.load_full());
    match access.shows_config(caller(request), status.cluster()).await {
        true => Secrets::Shown,
        false => Secrets::Masked,
    }
}

/// The history also has the secrets that were removed from the configuration.
pub(crate) async fn secrets_in_history(request: &HttpRequest, state: &State) -> Secrets {
    let (access, status) = (state.access.load_full(), state.status.load_full());
    match access.trusts(caller(request), status.cluster()).await {
        true => Secrets::Shown,
        false => Secrets::Masked,
    }
}

fn caller(request: &HttpRequest) -> Caller<'_> {
    let authorization = request.headers().get(header::AUTHORIZATION);
    Caller {
        address: request.peer_addr().map(|address| address.ip()),
        client: Client::of(request),
        authorization: authorization.map(|it| it.as_bytes()),
    }
}

async fn execute(
    operation: Operation,
    body: Body,
    (http_request, requester): (HttpRequest, Requester),
    status: &NodeStatus,
    state: &State,
) -> Result<Response, Response> {
    let (now, requests) = (pgherd_clock::now(), &state.requests);
    let config = async |edit| {
        let request = RequestConfig {
            edit,
            author: requester.author(),
        };
        ask(requests, |r| &r.config, request, REQUEST_TIMEOUT)
            .await
            .map(Response::config_reply)
    };
    let operate = async |request| {
        let message = RequestClusterOperation(request);
        let reply = ask(requests, |r| &r.cluster_operation, message, REQUEST_TIMEOUT).await?;
        Ok(match reply.code {
            202 => Response::raw_json(StatusCode::ACCEPTED, reply.text),
            _ => Response::reply(reply),
        })
    };
    match operation {
        Operation::Cluster(kind) => {
            let endpoint = cluster_operation::endpoint(kind);
            let fields = match endpoint.needs_body {
                true => body.needed()?,
                false => body.or_empty()?,
            };
            let machines = store::status(requests).map(store::machines);
            let recent = departures::recent(&state.feed, now.wall).into_keys();
            let mut departed: Vec<_> = recent.map(MemberName).collect();
            // Every member that `/targets` lists must be removable.
            if let (OperationKind::Member, Some(cluster)) = (kind, status.cluster()) {
                let seen = state.seen_members.update(cluster, &state.feed).into_keys();
                departed.extend(seen.filter(|it| !cluster.members.contains_key(it)));
            }
            let machines = Machines {
                departed,
                ..machines.unwrap_or_default()
            };
            operate((endpoint.request)(&fields, machines)?).await
        }
        Operation::AbortRollingRestart => {
            operate(OperationRequest::End(OperationKind::Restart, Ending::Abort)).await
        }
        Operation::Backup => backup::request(&body.or_empty()?, requests).await,
        Operation::Switchover | Operation::Failover => {
            let action = if operation == Operation::Failover {
                "failover"
            } else {
                "switchover"
            };
            let fields = body.needed()?;
            let read = |paused| failover::read(action, &fields, paused, now.wall);
            let request = match (read(false), read(true)) {
                (Ok(request), Ok(_)) => request,
                (Err(_), Err(_)) => read(status.settings.pause)?,
                // this node may not know yet that maintenance mode was turned on or off
                (otherwise, in_pause) => {
                    let paused = ask(requests, |r| &r.paused, QueryPaused, REQUEST_TIMEOUT)
                        .await
                        .ok()
                        .flatten();
                    if paused.unwrap_or(status.settings.pause) {
                        in_pause?
                    } else {
                        otherwise?
                    }
                }
            };
            let timeout = status
                .settings
                .leader_change_timeout(request.leader.is_none())
                + REQUEST_TIMEOUT;
            let progress = || state.status.load().leader_change_progress();
            ask_with_progress(requests, |r| &r.failover, request, timeout, progress)
                .await
                .map(Response::reply)
        }
        Operation::CancelSwitchover => {
            let reply = ask(
                requests,
                |r| &r.cancel_switchover,
                RequestCancelSwitchover,
                REQUEST_TIMEOUT,
            )
            .await?;
            Ok(Response::reply(reply))
        }
        Operation::PatchConfig => config(ConfigEdit::Patch(unmasked(body.needed()?)?)).await,
        Operation::ReplaceConfig => config(ConfigEdit::Replace(unmasked(body.needed()?)?)).await,
        Operation::RevertConfig => {
            let version = body.needed()?.get("revert").and_then(Value::as_u64);
            config(ConfigEdit::Revert(version.ok_or_else(|| {
                body::bad("revert must be the number of a version")
            })?))
            .await
        }
        Operation::Restart => {
            let server = pgherd_assessment::node::server(status, now.mono)
                .map(|server| server.postmaster_start_time.as_str());
            let request =
                node_requests::restart(&body.or_empty()?, now.wall, server.unwrap_or_default())?;
            let timeout = match &request {
                NodeRequest::Restart(restart) => {
                    restart.timeout.unwrap_or(status.settings.start_timeout())
                }
                NodeRequest::ScheduleRestart(_)
                | NodeRequest::CancelRestart
                | NodeRequest::Reinitialize { .. }
                | NodeRequest::ContinueWithoutStandby
                | NodeRequest::CancelReinitialization => Duration::ZERO,
            };
            ask_node(request, timeout + RESTART_TIMEOUT, state)
                .await
                .map(node_requests::restart_response)
        }
        Operation::CancelRestart => ask_node(NodeRequest::CancelRestart, REQUEST_TIMEOUT, state)
            .await
            .map(node_requests::cancel_response),
        Operation::Reinitialize => {
            let request = node_requests::reinitialize(&body.or_empty()?)?;
            ask_node(request, REQUEST_TIMEOUT, state)
                .await
                .map(node_requests::reinitialize_response)
        }
        Operation::CancelReinitialization => {
            ask_node(NodeRequest::CancelReinitialization, REQUEST_TIMEOUT, state)
                .await
                .map(node_requests::cancel_reinitialization_response)
        }
        Operation::ContinueWithoutStandby => {
            let result = ask_node(NodeRequest::ContinueWithoutStandby, REQUEST_TIMEOUT, state);
            Ok(without_standby::response(result.await?, &state.status).await)
        }
        Operation::Reload => {
            ask(requests, |r| &r.reload, ReloadRequested, REQUEST_TIMEOUT).await?;
            Ok(Response::text(StatusCode::ACCEPTED, "reload scheduled"))
        }
        Operation::ReportDirectWrite => record_direct_write(&body, &requester, requests),
        Operation::Failsafe => {
            let failsafe_request = parse_failsafe_request(&body)?;
            ask(
                requests,
                |r| &r.failsafe,
                failsafe_request,
                FAILSAFE_TIMEOUT,
            )
            .await
            .map(failsafe_response)
        }
        Operation::Reach => early::reach(&body, status, requests).await,
        Operation::FencingVote => early::fencing_vote(&body, status, requests).await,
        Operation::Store => {
            store::receive(store::of(requests)?, &http_request, &body, requests).await
        }
        Operation::Sigterm => Ok(Response::text(StatusCode::ACCEPTED, "shutdown scheduled")),
    }
}

async fn ask_node(
    request: NodeRequest,
    timeout: Duration,
    state: &State,
) -> Result<NodeRequestResult, Response> {
    let end = ask_with_progress(
        &state.requests,
        |r| &r.node_request,
        RequestNodeOperation(request),
        timeout,
        || state.status.load().checkpoint,
    )
    .await?;
    // Patroni's response texts omit the cause, so log it.
    if let NodeRequestResult::Failed(cause) = &end {
        log::warn!("REST API: the request failed: {cause}");
    }
    Ok(end)
}

fn parse_failsafe_request(body: &Body) -> Result<RequestFailsafe, Response> {
    let request = FailsafeRequest::from(&Value::Object(body.needed()?));
    let required = |key: &str, text: String| match text.is_empty() {
        true => Err(body::bad(format!("{key}: must be text"))),
        false => Ok(text),
    };
    let slots = match request.slots {
        Field::Absent | Field::Null => BTreeMap::new(),
        Field::Valid(slots) => slots,
        Field::Invalid => {
            return Err(body::bad(
                "slots: must map slot names to positions in bytes",
            ));
        }
    };
    Ok(RequestFailsafe {
        name: MemberName(required("name", request.name)?),
        conn_url: required("conn_url", request.conn_url)?,
        api_url: required("api_url", request.api_url)?,
        slots,
    })
}

fn failsafe_response(outcome: FailsafeResponse) -> Response {
    match outcome {
        FailsafeResponse::Accepted { position } => {
            let accepted = Response::text(StatusCode::OK, "Accepted");
            if position.is_zero() {
                accepted
            } else {
                accepted.with_header("lsn", position.0.to_string())
            }
        }
        FailsafeResponse::Off => {
            Response::error(StatusCode::BAD_GATEWAY, "failsafe_mode is not enabled")
        }
        FailsafeResponse::Leading => {
            Response::text(StatusCode::INTERNAL_SERVER_ERROR, "Running as a leader")
        }
        FailsafeResponse::OtherLeader => Response::text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "The DCS names another member as the leader",
        ),
        FailsafeResponse::NotPersisted => Response::text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "could not write to pgherd's state directory",
        ),
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod bad_input_tests;

#[cfg(test)]
mod damaged_bodies_tests;

#[cfg(test)]
mod raw_requests_tests;
