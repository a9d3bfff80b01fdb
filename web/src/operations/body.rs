//! Request bodies: JSON objects regardless of the content type, with size and time limits.

use super::strict_json;
use crate::response::Response;
use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, web};
use serde_json::{Map, Value};
use std::time::Duration;

/// The largest body is a dynamic configuration, which must fit into one request to the DCS.
pub const BODY_BYTES_MAX: usize = 1 << 20;
const BODY_READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Debug)]
pub enum Body {
    /// The request has no body.
    Absent,
    Bytes(web::Bytes),
}

pub async fn read(request: &HttpRequest, payload: web::Payload) -> Result<Body, Response> {
    let announced = |name| request.headers().contains_key(name);
    if !announced(header::CONTENT_LENGTH) && !announced(header::TRANSFER_ENCODING) {
        return Ok(Body::Absent);
    }
    match tokio::time::timeout(BODY_READ_TIMEOUT, payload.to_bytes_limited(BODY_BYTES_MAX)).await {
        Ok(Ok(Ok(bytes))) => Ok(Body::Bytes(bytes)),
        Ok(Ok(Err(e))) => Err(bad(format!("could not read the body: {e}"))),
        Ok(Err(_)) => {
            let what = format!("the body is larger than {BODY_BYTES_MAX} bytes");
            Err(Response::error(StatusCode::PAYLOAD_TOO_LARGE, &what))
        }
        Err(_) => {
            let what = format!(
                "the body did not arrive within {} seconds",
                BODY_READ_TIMEOUT.as_secs()
            );
            Err(Response::error(StatusCode::REQUEST_TIMEOUT, &what))
        }
    }
}

impl Body {
    /// The JSON object. It must not be empty.
    pub fn needed(&self) -> Result<Map<String, Value>, Response> {
        match self {
            Self::Absent => Err(Response::error(
                StatusCode::LENGTH_REQUIRED,
                "the request needs a JSON object as its body",
            )),
            Self::Bytes(bytes) => object(bytes).and_then(|object| {
                if object.is_empty() {
                    Err(bad("the object is empty"))
                } else {
                    Ok(object)
                }
            }),
        }
    }
    /// The JSON object. Without a body it is empty.
    pub fn or_empty(&self) -> Result<Map<String, Value>, Response> {
        match self {
            Self::Absent => Ok(Map::new()),
            Self::Bytes(bytes) if bytes.is_empty() => Ok(Map::new()),
            Self::Bytes(bytes) => object(bytes),
        }
    }
}

fn object(bytes: &[u8]) -> Result<Map<String, Value>, Response> {
    match strict_json::read(bytes) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(_) => Err(bad("the body must be a JSON object")),
        Err(e) => Err(bad(format!("the body is not JSON: {e}"))),
    }
}

/// Status 400, for errors that have no message in Patroni.
pub fn bad(what: impl ToString) -> Response {
    Response::error(StatusCode::BAD_REQUEST, what)
}
