//! The REST API of a witness. It has no database, so every role check fails.

use crate::connection::{Client, SharedTls};
use crate::headers::{SharedHeaders, add_headers};
use crate::operations::body;
use crate::reading::{Reading, first_segment};
use crate::requests::SharedRequests;
use crate::response::Response;
use crate::routes::is_reading;
use crate::{metrics, store};
use actix_web::http::{Method, StatusCode};
use actix_web::{HttpRequest, HttpResponse, web};
use pgherd_messages::store_manager::ManagedStore;
use pgherd_types::err;

#[derive(Clone)]
pub(crate) struct Witness {
    pub scope: String,
    pub name: String,
    pub store: ManagedStore,
    pub tls: SharedTls,
    pub headers: SharedHeaders,
}

pub(crate) fn configure(app: &mut web::ServiceConfig, witness: Witness) {
    app.app_data(web::Data::new(witness))
        .default_service(web::to(serve));
}

async fn serve(
    request: HttpRequest,
    payload: web::Payload,
    witness: web::Data<Witness>,
) -> HttpResponse {
    let response = respond(&request, payload, &witness).await;
    let mut response = response.unwrap_or_else(|error| error).respond(&request);
    let headers = witness.headers.load();
    add_headers(&mut response, &headers, Client::of(&request).encrypted);
    response
}

async fn respond(
    request: &HttpRequest,
    payload: web::Payload,
    witness: &Witness,
) -> Result<Response, Response> {
    let (method, store) = (request.method(), &witness.store);
    match Reading::named(first_segment(request.path())) {
        Reading::Store if method == Method::POST => {
            // A witness has no event log.
            let body = body::read(request, payload).await?;
            store::receive(store, request, &body, &SharedRequests::default()).await
        }
        Reading::Store if is_reading(method) => Ok(store::document(store)),
        Reading::Metrics if is_reading(method) => metrics(witness),
        Reading::Liveness if is_reading(method) => Ok(Response::bare(StatusCode::OK)),
        _ => Err(Response::error(
            StatusCode::SERVICE_UNAVAILABLE,
            err!(
                "this node is a witness and has no database",
                hint = "see /store"
            ),
        )),
    }
}

fn metrics(witness: &Witness) -> Result<Response, Response> {
    let certificate_expiry = witness.tls.load().as_ref().and_then(|tls| tls.valid_until);
    let store = (witness.store.status)();
    metrics::witness_text((&witness.scope, &witness.name), &store, certificate_expiry)
        .map(Response::metrics)
        .map_err(|cause| Response::error(StatusCode::INTERNAL_SERVER_ERROR, &cause))
}
