//! Sends one request to one endpoint and evaluates the response.

use super::wire::{Request, Response, code, parse_error};
use crate::etcd::client::Client;
use crate::etcd::error::EtcdError;
use crate::etcd::failure::{Failure, from_send_error, with_advice};
use crate::etcd::wire::Header;
use crate::http::endpoint::Endpoint;
use crate::http::failure::excerpt;
use crate::http::transport::{BODY_LIMIT_BYTES, Reply};
use awc::http::header::HeaderMap;
use awc::http::{Method, StatusCode};
use pgherd_types::{Error, Instant, err};
use std::rc::Rc;

pub(super) fn no_api() -> Error {
    err!(
        "the v2 API is not available",
        hint = "start etcd with --enable-v2, or use etcd3"
    )
}

/// Tries the endpoints until one responds.
pub(super) async fn send(
    client: &Client,
    request: &Request,
    deadline: Instant,
) -> Result<Reply<Response>, Failure> {
    client
        .send_to_any(
            &request.path,
            async |at| attempt(client, at, request).await,
            deadline,
        )
        .await
}

/// With `stream` the request uses the connections for watches.
pub(super) fn prepare(
    client: &Client,
    at: &Endpoint,
    request: &Request,
    stream: bool,
) -> Result<PreparedRequest, Failure> {
    let (settings, pools) = (
        client.in_force.borrow().clone(),
        client.transport.pools.borrow().clone(),
    );
    let url = format!("{at}{}", request.path);
    let http = if stream { &pools.streams } else { &pools.http };
    let prepared = http.request(request.method.clone(), &url);
    let prepared = match &settings.login {
        Some(login) => prepared.basic_auth(&login.username, &login.password),
        None => prepared,
    };
    if request.method == Method::PUT {
        let form = prepared.insert_header(("Content-Type", "application/x-www-form-urlencoded"));
        return Ok(PreparedRequest {
            url,
            sending: form.send_form(&request.parameters),
        });
    }
    let prepared = prepared
        .query(&request.parameters)
        .map_err(|e| Failure::not_sent(format!("{url}: {e}")))?;
    Ok(PreparedRequest {
        url,
        sending: prepared.send(),
    })
}

pub(super) struct PreparedRequest {
    pub url: String,
    pub sending: awc::SendClientRequest,
}

pub(super) async fn attempt(
    client: &Client,
    at: &Rc<Endpoint>,
    request: &Request,
) -> Result<Response, Failure> {
    let PreparedRequest { url, sending } = prepare(client, at, request, false)?;
    let mut response = sending
        .await
        .map_err(|e| from_send_error("etcd", &url, &e))?;
    let body = response.body().limit(BODY_LIMIT_BYTES).await;
    let body = body.map_err(|e| {
        Failure::outcome_unknown(format!("{url}: could not read the response: {e}"))
    })?;
    let (status, header) = (response.status(), header_of(response.headers()));
    if status.is_success() {
        let index = header.revision;
        check_header(client, at, &url, &header, is_key(request))?;
        client.session.logged_in(None);
        return Ok(Response {
            index,
            error_code: None,
            body: body.to_vec(),
        });
    }
    match classify_error(client, at, &url, (status, &header), &body) {
        Failure::Refused(e) if code::is_key_error(e.code) => {
            client.session.logged_in(None);
            Ok(Response {
                index: header.revision,
                error_code: Some(e.code),
                body: Vec::new(),
            })
        }
        failure => Err(failure),
    }
}

fn is_key(request: &Request) -> bool {
    request.path.starts_with("/v2/keys")
}

/// A response without these header fields does not come from etcd and must not be used.
fn check_header(
    client: &Client,
    at: &Rc<Endpoint>,
    url: &str,
    header: &Header,
    is_key: bool,
) -> Result<(), Failure> {
    if is_key && (header.cluster_id == 0 || header.revision == 0) {
        return Err(Failure::outcome_unknown(err!(
            "{url}: the response is not from etcd",
            hint = "check whether another service uses this address"
        )));
    }
    client.record_header(at, header)
}

/// Errors from etcd always carry the cluster ID in a header. Other errors come from another server.
fn classify_error(
    client: &Client,
    at: &Rc<Endpoint>,
    url: &str,
    (status, header): (StatusCode, &Header),
    body: &[u8],
) -> Failure {
    match parse_error(body).filter(|_| header.cluster_id != 0) {
        None if status == StatusCode::NOT_FOUND => Failure::not_sent(no_api().context(url)),
        None => {
            Failure::outcome_unknown(with_advice(format!("{url}: {status}, {}", excerpt(body))))
        }
        Some(e) if status == StatusCode::UNAUTHORIZED || e.code == code::UNAUTHORIZED => {
            login_error(client, e)
        }
        Some(e) if e.code == code::INDEX_CLEARED => Failure::Refused(e),
        // The member could not process the request in time. Another member may be able to, and this
        // one may still apply it.
        Some(e)
            if e.code == 0 || e.code >= code::SERVER_ERRORS_FROM || status.is_server_error() =>
        {
            Failure::outcome_unknown(with_advice(format!("{url}: {}", e.message)))
        }
        Some(e) => match client.record_header(at, header) {
            Ok(()) => Failure::Refused(e),
            Err(failure) => failure,
        },
    }
}

/// etcd reports a wrong password and a missing permission in the same way.
fn login_error(client: &Client, e: EtcdError) -> Failure {
    let login = client.in_force.borrow().login.clone();
    let (message, hint) = match &login {
        None => (
            e.message,
            "etcd requires authentication, set etcd.username and etcd.password",
        ),
        Some(login) => {
            let cause = err!(
                "etcd authentication failed for user {}: {}",
                login.username,
                e.message
            );
            client.session.login_refused(cause.clone());
            (
                cause.cause(),
                "check etcd.username and etcd.password, and that the user's role \
                 has read and write permission on the cluster's key prefix",
            )
        }
    };
    let hint = Some(hint);
    Failure::Refused(EtcdError { message, hint, ..e })
}

/// The cluster's id is a hexadecimal number.
pub(super) fn header_of(headers: &HeaderMap) -> Header {
    let text = |name: &str| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    };
    Header {
        revision: text("X-Etcd-Index").parse().unwrap_or(0),
        cluster_id: u64::from_str_radix(text("X-Etcd-Cluster-Id"), 16).unwrap_or(0),
        ..Header::default()
    }
}
