//! The URL table. The method and the first path segment select the handler. An unknown path is a
//! failing health check, never 404, because load balancers expect that. HEAD and OPTIONS return the
//! same status as GET.

use crate::connection::Client;
use crate::headers::add_headers;
use crate::health::{self, Verdict};
use crate::operations::{self, Operation, State};
use crate::query::Parameters;
use crate::reading::{Reading, first_segment};
use crate::requests::ask;
use crate::response::{Response, never_read};
use crate::{
    addressee, backup, cluster_operation, config, events, explain, metrics, openapi, page,
    plain_http, probes, status, store, summary, targets, upgrade_bundle,
};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, web};
use pgherd_api::cluster::FailsafeMembers;
use pgherd_assessment::documents::cluster;
use pgherd_messages::cluster_requests::QueryOverrides;
use pgherd_messages::coordinator::ObserveNow;
use pgherd_types::node_status::NodeStatus;
use pgherd_types::{Instant, OperationKind, RESIGNATION_HEADER};
use std::sync::Arc;
use std::time::Duration;

/// Requests a status whose WAL positions are no older than the request. Other members use it before
/// a leader steps down.
const LOOK_NOW: &str = "look=now";
/// How long such a request waits for the observation.
const OBSERVATION_TIMEOUT: Duration = Duration::from_millis(1000);
const OBSERVATION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Handles the read-only endpoints.
fn respond_to_read(
    method: &Method,
    path: &str,
    query: &str,
    status: &Arc<NodeStatus>,
    now: Instant,
) -> Response {
    if !is_reading(method) {
        return Response::error(
            StatusCode::NOT_IMPLEMENTED,
            "Server does not support this operation",
        );
    }
    let parameters = match Parameters::parse(query) {
        Ok(parameters) => parameters,
        Err(cause) => return Response::error(StatusCode::BAD_REQUEST, &cause),
    };
    match Reading::named(first_segment(path)) {
        Reading::Liveness => liveness(status, now),
        Reading::Readiness => bare(probes::readiness(status, &parameters, now)),
        Reading::Status => Response::raw_json(StatusCode::OK, status::text(status, now)),
        Reading::Cluster => cluster::document(status, now).map_or_else(
            || never_read(status),
            |doc| Response::patroni_json(StatusCode::OK, &doc),
        ),
        Reading::History => match &status.cluster {
            Some((cluster, _)) => {
                Response::patroni_json(StatusCode::OK, &cluster::history(cluster))
            }
            None => never_read(status),
        },
        Reading::ClusterOperation(kind) => operation(status, kind),
        Reading::Failsafe => failsafe(status),
        Reading::OpenApi => openapi::response(&status.store),
        // All but the first need more than the status and are handled by `respond`.
        Reading::Health
        | Reading::Page
        | Reading::Config
        | Reading::ConfigHistory
        | Reading::Metrics
        | Reading::Targets
        | Reading::Explain
        | Reading::Summary
        | Reading::Store
        | Reading::Backup
        | Reading::ConfigOverrides
        | Reading::Events
        | Reading::Operations => health_check(status, path, &parameters, now),
    }
}

pub(crate) fn is_reading(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

fn health_check(
    status: &Arc<NodeStatus>,
    path: &str,
    parameters: &Parameters,
    now: Instant,
) -> Response {
    let code = match health::check(status, path, parameters, now) {
        Verdict::Healthy => StatusCode::OK,
        Verdict::Unhealthy => StatusCode::SERVICE_UNAVAILABLE,
        Verdict::Invalid(cause) => return Response::error(StatusCode::BAD_REQUEST, &cause),
    };
    Response::raw_json(code, status::text(status, now))
}

fn operation(status: &NodeStatus, kind: OperationKind) -> Response {
    let Some((cluster, _)) = &status.cluster else {
        return never_read(status);
    };
    let (document, kind) = (
        (cluster_operation::endpoint(kind).document)(cluster),
        kind.description(),
    );
    if document.is_null() {
        let text = format!("the last cluster operation, if any, is not a {kind}");
        return Response::error(StatusCode::NOT_FOUND, text);
    }
    Response::json(StatusCode::OK, &document)
}

/// The members that a primary contacts when it loses the DCS.
fn failsafe(status: &NodeStatus) -> Response {
    let members = status.cluster().and_then(|it| it.failsafe.as_ref());
    match members.filter(|_| status.settings.failsafe_mode) {
        Some(members) => Response::patroni_json(StatusCode::OK, &FailsafeMembers(members.clone())),
        None => Response::error(
            StatusCode::BAD_GATEWAY,
            "failsafe_mode is not enabled, or its members are not known",
        ),
    }
}

/// The voters of an early failover probe this endpoint, so a leader resigns here.
fn liveness(status: &NodeStatus, now: Instant) -> Response {
    let response = bare(probes::liveness(status, now));
    match status.resignation {
        Some(cause) => response.with_header(RESIGNATION_HEADER, cause.id().to_owned()),
        None => response,
    }
}

fn bare(verdict: Verdict) -> Response {
    match verdict {
        Verdict::Healthy => Response::bare(StatusCode::OK),
        Verdict::Unhealthy => Response::bare(StatusCode::SERVICE_UNAVAILABLE),
        Verdict::Invalid(cause) => Response::error(StatusCode::BAD_REQUEST, &cause),
    }
}

fn metrics(state: &State) -> Response {
    let certificate_expiry = state.tls.load().as_ref().and_then(|tls| tls.valid_until);
    match metrics::text(
        &state.status.load(),
        store::status(&state.requests).as_ref(),
        certificate_expiry,
        pgherd_clock::boottime(),
    ) {
        Ok(text) => Response::metrics(text),
        Err(cause) => Response::error(StatusCode::INTERNAL_SERVER_ERROR, &cause),
    }
}

/// Requests an observation of PostgreSQL and waits briefly for it. On timeout, the response reports
/// the age of the previous one.
async fn await_observation(state: &State) {
    let requested_at = pgherd_clock::boottime();
    let Some(monitor) = state
        .requests
        .get()
        .and_then(|requests| requests.observe.as_ref())
    else {
        return;
    };
    monitor.do_send(ObserveNow);
    let seen = || {
        state
            .status
            .load()
            .postgres
            .as_ref()
            .is_some_and(|postgres| postgres.observed_at >= requested_at)
    };
    while !seen() && pgherd_clock::boottime() < requested_at + OBSERVATION_TIMEOUT {
        actix_web::rt::time::sleep(OBSERVATION_POLL_INTERVAL).await;
    }
}

/// Serves every request. A read-only request reads the clock once, loads the status once and does
/// not wait.
async fn serve(
    request: HttpRequest,
    payload: web::Payload,
    state: web::Data<State>,
) -> HttpResponse {
    plain_http::warn_about_password(&request);
    let refusal = addressee::refusal(&request, &state.status.load());
    let mut response = match refusal {
        Some(refusal) => refusal.respond(&request),
        None => respond(&request, payload, &state).await,
    };
    addressee::sign(&request, &mut response, &state.status.load());
    add_headers(
        &mut response,
        &state.headers.load(),
        Client::of(&request).encrypted,
    );
    response
}

async fn respond(request: &HttpRequest, payload: web::Payload, state: &State) -> HttpResponse {
    let segment = first_segment(request.path());
    if let Some(operation) = Operation::named(request.method(), segment) {
        return operations::perform(operation, request, payload, state)
            .await
            .respond(request);
    }
    let reading = is_reading(request.method()).then(|| Reading::named(segment));
    if matches!(
        reading,
        Some(Reading::Config | Reading::ConfigHistory | Reading::ConfigOverrides)
    ) && let Err(denied) = operations::check_config_reader(request, state)
    {
        return denied.response().respond(request);
    }
    let response = match reading {
        Some(Reading::Page) => {
            page::response(&state.status.load().store, state.tls.load().is_some())
        }
        Some(Reading::Events) => return events::serve(request, payload, state).await,
        Some(Reading::ClusterOperation(_)) if request.path() == "/upgrade/bundle" => {
            return upgrade_bundle::serve(request, state).await;
        }
        Some(Reading::Operations) => {
            state
                .background
                .response(request.path(), &state.status.load(), &state.feed)
        }
        Some(Reading::Summary) => summary::response(state).await,
        Some(Reading::Store) => {
            store::of(&state.requests).map_or_else(|error| error, store::document)
        }
        Some(Reading::Backup) => backup::status(&state.requests, looks_now(request))
            .await
            .unwrap_or_else(|error| error),
        Some(Reading::ConfigOverrides) => ask(
            &state.requests,
            |it| &it.overrides,
            QueryOverrides,
            OBSERVATION_TIMEOUT,
        )
        .await
        .map_or_else(|error| error, |keys| Response::json(StatusCode::OK, &keys)),
        Some(Reading::Config) => {
            let secrets = operations::secrets_in_config(request, state).await;
            config::current(&state.status.load(), secrets)
        }
        Some(Reading::ConfigHistory) => {
            let secrets = operations::secrets_in_history(request, state).await;
            config::history(&state.status.load(), secrets)
        }
        Some(Reading::Targets) => {
            let managed = store::of(&state.requests).ok();
            targets::response(
                &state.status.load(),
                &state.seen_members,
                &state.feed,
                managed,
            )
        }
        Some(Reading::Metrics) => metrics(state),
        Some(Reading::Explain) => {
            let status = state.status.load_full();
            explain::response(request.query_string(), &status, &state.requests).await
        }
        _ => {
            if reading == Some(Reading::Status) && looks_now(request) {
                await_observation(state).await;
            }
            let (path, query, now) = (
                request.path(),
                request.query_string(),
                pgherd_clock::boottime(),
            );
            respond_to_read(request.method(), path, query, &state.status.load(), now)
        }
    };
    response.respond(request)
}

fn looks_now(request: &HttpRequest) -> bool {
    request.query_string().split('&').any(|p| p == LOOK_NOW)
}

/// Adds the API to an application.
pub fn configure(app: &mut web::ServiceConfig, state: State) {
    app.app_data(web::Data::new(state))
        .default_service(web::to(serve));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secrets;
    use pgherd_testkit::patroni_strings;
    use pgherd_testkit::status::{NOW, cluster, primary, replica};
    use pgherd_types::{ConfigKey, Revision};
    use serde_json::{Value, json};

    fn get(path: &str, status: &NodeStatus) -> (u16, Value) {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let response = respond_to_read(&Method::GET, path, query, &Arc::new(status.clone()), NOW);
        let body = response.body.map_or(Value::Null, |body| {
            serde_json::from_str(&body).unwrap_or(Value::String(body))
        });
        (response.code.as_u16(), body)
    }

    #[test]
    fn the_first_segment_selects_the_handler() {
        for (path, code) in [
            ("/", 200),
            ("/primary", 200),
            ("//patroni/x/y", 200),
            ("/cluster", 200),
            ("/history/", 200),
            ("/failsafe", 502),
            ("/liveness", 200),
            ("/readiness", 200),
            ("/readiness?mode=x", 400),
            ("/replica?lag=1mb", 400),
            ("/replica", 503),
            ("/switchover", 503),
            ("/Patroni", 503),
        ] {
            assert_eq!(get(path, &primary()).0, code, "{path}");
        }
        assert_eq!(get("/unknown", &primary()).1["state"], "running");
        assert_eq!(get("/liveness", &primary()).1, Value::Null);
    }

    #[test]
    fn a_cluster_that_was_never_read_yields_503() {
        let status = NodeStatus {
            store: pgherd_types::StoreDescription::new("etcd", String::new()),
            ..NodeStatus::default()
        };
        assert_eq!(config::current(&status, Secrets::Shown).code, 503);
        for path in ["/cluster", "/history"] {
            let (code, body) = get(path, &status);
            assert_eq!(code, 503, "{path}");
            assert!(body.as_str().unwrap().contains("etcd"), "{body}");
        }
    }

    #[test]
    fn the_configuration_is_served_in_the_stored_order() {
        let text = r#"{"ttl":  30,"a":"ü"}"#.to_owned();
        let with = |valid| {
            let config = Some(ConfigKey {
                mod_revision: Revision::new(1),
                text: text.clone(),
                valid,
            });
            let mut status = replica();
            status.cluster = Some((
                Arc::new(pgherd_types::Cluster {
                    config,
                    ..cluster()
                }),
                NOW,
            ));
            status
        };
        assert_eq!(
            config::current(&with(true), Secrets::Shown).body,
            Some(r#"{"ttl": 30, "a": "\u00fc"}"#.to_owned())
        );
        assert_eq!(config::current(&with(false), Secrets::Shown).code, 502);
    }

    #[test]
    fn the_failsafe_members_are_shown_while_the_mode_is_on() {
        let members = [
            ("pg2".into(), "http://b/patroni".to_owned()),
            ("pg1".into(), "http://a/patroni".to_owned()),
        ];
        let with = |failsafe_mode, failsafe| {
            let mut status = replica();
            status.settings.failsafe_mode = failsafe_mode;
            status.cluster = Some((
                Arc::new(pgherd_types::Cluster {
                    failsafe,
                    ..cluster()
                }),
                NOW,
            ));
            get("/failsafe", &status)
        };
        let shown = json!({"pg1": "http://a/patroni", "pg2": "http://b/patroni"});
        assert_eq!(with(true, Some(members.clone().into())), (200, shown));
        assert_eq!(with(false, Some(members.into())).0, 502);
        assert_eq!(with(true, None).0, 502);
    }

    #[test]
    fn other_methods_are_not_implemented() {
        for method in [
            Method::POST,
            Method::PUT,
            Method::PATCH,
            Method::DELETE,
            Method::TRACE,
        ] {
            let response = respond_to_read(&method, "/switchover", "", &Arc::new(primary()), NOW);
            assert_eq!(response.code, 501);
            assert!(
                response
                    .body
                    .unwrap()
                    .contains(patroni_strings::UNSUPPORTED_OPERATION)
            );
        }
    }
}
