//! A response: a status code and a JSON or plain text body. Errors and the messages that clients
//! match are plain text unless the client accepts JSON.

use actix_web::http::{Method, StatusCode, header};
use actix_web::{HttpRequest, HttpResponse};
use pgherd_api::operations::TextResponse;
use pgherd_api::python_json;
use pgherd_messages::cluster_requests::Reply;
use pgherd_types::{NodeStatus, err};
use serde::Serialize;
use serde_json::Value;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    pub code: StatusCode,
    /// Omitted for HEAD and OPTIONS.
    pub body: Option<String>,
    kind: Kind,
    headers: Vec<(&'static str, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Text,
    Json,
    Metrics,
    Page,
}

impl Response {
    /// A response without a body.
    pub fn bare(code: StatusCode) -> Self {
        Self {
            code,
            body: None,
            kind: Kind::Text,
            headers: Vec::new(),
        }
    }
    pub fn json(code: StatusCode, body: &impl Serialize) -> Self {
        match serde_json::to_string(body) {
            Ok(text) => Self::raw_json(code, text),
            Err(e) => Self::error(
                StatusCode::INTERNAL_SERVER_ERROR,
                err!("could not serialize the response", source = e),
            ),
        }
    }
    /// For the endpoints that Patroni has too, because scripts search their text.
    pub fn patroni_json(code: StatusCode, body: &impl Serialize) -> Self {
        Self::raw_json(code, python_json::line(body))
    }
    /// Like [`Self::patroni_json`], for the text of the dynamic configuration, which is stored
    /// without spaces. The order of the keys is kept, because tools compare checksums of it.
    pub fn config(text: &str) -> Self {
        match serde_json::from_str::<Value>(text) {
            Ok(config) => Self::patroni_json(StatusCode::OK, &config),
            Err(e) => Self::error(
                StatusCode::BAD_GATEWAY,
                err!("the dynamic configuration is not valid JSON", source = e),
            ),
        }
    }
    pub fn raw_json(code: StatusCode, body: String) -> Self {
        Self {
            code,
            body: Some(body),
            kind: Kind::Json,
            headers: Vec::new(),
        }
    }
    pub fn error(code: StatusCode, what: impl ToString) -> Self {
        Self::text(code, what)
    }
    pub fn metrics(text: String) -> Self {
        Self {
            code: StatusCode::OK,
            body: Some(text),
            kind: Kind::Metrics,
            headers: Vec::new(),
        }
    }
    pub fn page(text: &str) -> Self {
        Self {
            code: StatusCode::OK,
            body: Some(text.to_owned()),
            kind: Kind::Page,
            headers: Vec::new(),
        }
    }
    /// A plain text message, wrapped in JSON if the client accepts it.
    pub fn text(code: StatusCode, text: impl ToString) -> Self {
        Self {
            code,
            body: Some(text.to_string()),
            kind: Kind::Text,
            headers: Vec::new(),
        }
    }
    /// Status 400.
    pub fn refused(text: impl ToString) -> Self {
        Self::text(StatusCode::BAD_REQUEST, text)
    }
    /// An actor's reply as text.
    pub fn reply(Reply { code, text }: Reply) -> Self {
        Self::text(status(code), text)
    }
    /// The reply to a configuration change: the new configuration, or an error.
    pub fn config_reply(Reply { code, text }: Reply) -> Self {
        match status(code) {
            code if code.is_success() => Self::config(&text),
            code => Self::error(code, &text),
        }
    }
    pub fn with_header(self, name: &'static str, value: String) -> Self {
        let mut headers = self.headers;
        headers.push((name, value));
        Self { headers, ..self }
    }

    /// The response in the format that the client accepts.
    pub fn respond(self, request: &HttpRequest) -> HttpResponse {
        self.into_response(request.method(), wants_json(request))
    }

    fn into_response(self, method: &Method, json: bool) -> HttpResponse {
        let mut response = HttpResponse::build(self.code);
        for header in self.headers {
            response.insert_header(header);
        }
        let Some(body) = self
            .body
            .filter(|_| !matches!(*method, Method::HEAD | Method::OPTIONS))
        else {
            return response.finish();
        };
        let (media, body) = match self.kind {
            Kind::Json => (JSON, body),
            Kind::Page => ("text/html; charset=utf-8", body),
            Kind::Metrics => (prometheus::TEXT_FORMAT, body),
            Kind::Text if json => (JSON, wrapped(self.code, &body)),
            Kind::Text => (TEXT, body),
        };
        response
            .insert_header((header::CONTENT_TYPE, media))
            .body(body)
    }
}

/// `{"message": …}` or `{"error": …}`.
fn wrapped(code: StatusCode, text: &str) -> String {
    let response = match code.is_success() {
        true => TextResponse::Message(text.to_owned()),
        false => TextResponse::Error(text.to_owned()),
    };
    serde_json::json!(response).to_string()
}

/// True if the client explicitly accepts JSON.
fn wants_json(request: &HttpRequest) -> bool {
    let accepts = request
        .headers()
        .get_all(header::ACCEPT)
        .filter_map(|value| value.to_str().ok());
    accepts.flat_map(|text| text.split(',')).any(|range| {
        let (media, parameters) = range.split_once(';').unwrap_or((range, ""));
        let refused =
            ["q=0", "q=0.0", "q=0.00", "q=0.000"].contains(&parameters.replace(' ', "").as_str());
        media.trim().eq_ignore_ascii_case(JSON) && !refused
    })
}

fn status(code: u16) -> StatusCode {
    StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

pub(crate) fn never_read(status: &NodeStatus) -> Response {
    Response::error(
        StatusCode::SERVICE_UNAVAILABLE,
        format!("the cluster has not been read from {} yet", status.store),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::test::TestRequest;

    #[test]
    fn json_is_returned_only_if_explicitly_accepted() {
        for (accept, wanted) in [
            ("application/json", true),
            ("text/html, Application/JSON;q=0.5", true),
            ("*/*", false),
            ("text/plain", false),
            ("application/json; q=0", false),
            ("application/jsonx", false),
        ] {
            let request = TestRequest::default()
                .insert_header((header::ACCEPT, accept))
                .to_http_request();
            assert_eq!(wants_json(&request), wanted, "{accept}");
        }
        assert!(!wants_json(&TestRequest::default().to_http_request()));
        assert_eq!(
            wrapped(StatusCode::OK, "a \"b\""),
            r#"{"message":"a \"b\""}"#
        );
        assert_eq!(wrapped(StatusCode::CONFLICT, "no"), r#"{"error":"no"}"#);
    }
}
