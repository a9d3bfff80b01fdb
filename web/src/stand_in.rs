//! The REST API of the stand-in, which serves only the primary's health checks while the agent is
//! down (`crates/guard/src/stand_in.rs`).
//!
//! Members and command-line tools must conclude that the agent is down. pgherd recognizes the
//! stand-in by a header. Patroni and patronictl do not know that header, so their connections are
//! closed without a response.

use crate::connection::{self, Client};
use crate::headers::add_headers;
use crate::health::passes_on_primary;
use crate::query::Parameters;
use crate::reading::{Reading, first_segment};
use crate::response::Response;
use crate::routes::is_reading;
use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use pgherd_api::headers::AllHeaders;
use pgherd_api::status::StandInStatus;
use pgherd_messages::node::STAND_IN_HEADER;
use pgherd_types::{Error, MEMBER_HEADER, err};
use std::sync::Arc;

fn agent_down() -> Error {
    err!(
        "the pgherd agent is not running, and only the primary's health checks are served until \
         the fence deadline",
        hint = "start pgherd on this node"
    )
}

#[derive(Clone)]
pub struct StandInState {
    /// The member's tags, as names and JSON values.
    pub tags: Vec<(String, String)>,
    /// Called for every health check that would otherwise succeed.
    pub is_primary: Arc<dyn Fn() -> bool + Send + Sync>,
}

pub(crate) fn configure(app: &mut web::ServiceConfig, state: StandInState, headers: AllHeaders) {
    app.app_data(web::Data::new(state))
        .app_data(web::Data::new(headers))
        .default_service(web::to(serve));
}

async fn serve(
    request: HttpRequest,
    state: web::Data<StandInState>,
    headers: web::Data<AllHeaders>,
) -> HttpResponse {
    let user_agent = request.headers().get(header::USER_AGENT);
    if user_agent.is_some_and(|name| name.as_bytes().starts_with(b"Patroni")) {
        connection::abort(&request);
    }
    let response = if is_healthy(&request, &state) {
        Response::patroni_json(
            StatusCode::OK,
            &StandInStatus {
                state: "running",
                role: "primary",
            },
        )
    } else {
        Response::error(StatusCode::SERVICE_UNAVAILABLE, agent_down())
    };
    let mut response = response
        .with_header(STAND_IN_HEADER, "true".to_owned())
        .respond(&request);
    add_headers(&mut response, &headers, Client::of(&request).encrypted);
    response
}

/// A request that names a member comes from pgherd and is meant for the agent.
fn is_healthy(request: &HttpRequest, state: &StandInState) -> bool {
    let path = request.path();
    is_reading(request.method())
        && !request.headers().contains_key(MEMBER_HEADER)
        && Reading::named(first_segment(path)) == Reading::Health
        && Parameters::parse(request.query_string())
            .is_ok_and(|parameters| passes_on_primary(path, &state.tags, &parameters))
        && (state.is_primary)()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ApiOptions, ApiServer, StopServing};
    use actix::Actor;
    use pgherd_testkit::eventually::PATIENCE;
    use pgherd_testkit::http::request_with;

    /// Sends each request to a stand-in with the tag `zone: b`, and checks the status code.
    async fn assert_codes(is_primary: bool, cases: &'static [(&str, &str, &str, Option<u16>)]) {
        let options = ApiOptions {
            host: "127.0.0.1".to_owned(),
            port: 0,
            ..ApiOptions::default()
        };
        let state = StandInState {
            tags: vec![("zone".to_owned(), r#""b""#.to_owned())],
            is_primary: Arc::new(move || is_primary),
        };
        let server = ApiServer::bind_stand_in(&options, state).unwrap();
        let port = server.addresses()[0].port();
        let server = server.start();
        let check = move || {
            for (method, path, lines, code) in cases {
                let response = request_with(port, method, path, lines, "", PATIENCE);
                assert!(response.iter().all(|it| it.head.contains(STAND_IN_HEADER)));
                assert_eq!(
                    response.map(|it| it.status),
                    *code,
                    "{method} {path} {lines}"
                );
            }
        };
        actix_rt::task::spawn_blocking(check).await.unwrap();
        server.send(StopServing).await.unwrap();
    }

    #[actix_rt::test]
    async fn only_the_health_checks_of_a_primary_succeed() {
        let cases = &[
            ("GET", "/", "", Some(200)),
            ("OPTIONS", "/primary", "", Some(200)),
            ("HEAD", "/master", "", Some(200)),
            ("GET", "/leader?tag_zone=a", "", Some(200)),
            ("GET", "/read-write", "", Some(200)),
            ("GET", "/read-only?tag_zone=b&lag=1MB", "", Some(200)),
            ("GET", "/health", "", Some(200)),
            ("GET", "/read-only?tag_zone=a", "", Some(503)),
            ("GET", "/health?tag_rack=1", "", Some(503)),
            ("GET", "/replica", "", Some(503)),
            ("GET", "/standby-leader", "", Some(503)),
            ("GET", "/liveness", "", Some(503)),
            ("GET", "/patroni/primary", "", Some(503)),
            ("POST", "/primary", "", Some(503)),
            ("POST", "/failsafe", "", Some(503)),
            ("GET", "/", "X-Pgherd-Member: demo/pg1\r\n", Some(503)),
            ("POST", "/switchover", "User-Agent: Patroni/4.1.4\r\n", None),
        ];
        assert_codes(true, cases).await;
        assert_codes(false, &[("GET", "/primary", "", Some(503))]).await;
    }
}
