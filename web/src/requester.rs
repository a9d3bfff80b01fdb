//! Who has requested a change. The log, the events and the configuration history record it.

use crate::requests::SharedRequests;
use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use pgherd_messages::cluster_requests::{USER_HEADER, printable_author};
use pgherd_messages::events::EventInput;
use serde_json::json;

const REFUSAL_CHARS_MAX: usize = 500;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Requester {
    pub address: String,
    /// The client's own statement. All clients share one password, so it cannot be verified.
    user: Option<String>,
}

impl Requester {
    pub fn of(request: &HttpRequest) -> Self {
        let user = request.headers().get(USER_HEADER);
        let user = user.map(|it| String::from_utf8_lossy(it.as_bytes()));
        Self::named(request, user.as_deref().unwrap_or_default())
    }

    pub fn named(request: &HttpRequest, user: &str) -> Self {
        let address = request.peer_addr().map(|it| it.ip().to_canonical());
        Self {
            address: address.map_or_else(|| "an unknown address".to_owned(), |it| it.to_string()),
            user: Some(printable_author(user)).filter(|it| !it.is_empty()),
        }
    }

    /// The author of a version of the dynamic configuration.
    pub fn author(&self) -> String {
        let user = self.user.as_deref().unwrap_or("REST API");
        format!("{user} from {}", self.address)
    }

    pub fn log(&self, level: log::Level, operation: &str, code: StatusCode) {
        let code = code.as_u16();
        log::log!(
            level,
            "REST API: {operation} requested by {self}, returned {code}"
        );
    }

    /// Records the request as an event, without its body, which may contain secrets.
    pub fn record(&self, operation: &str, code: StatusCode, refusal: &str, to: &SharedRequests) {
        let Some(events) = to.get().and_then(|requests| requests.events.as_ref()) else {
            return;
        };
        let data = json!({
            "operation": operation,
            "user": self.user,
            "from": self.address,
            "status": code.as_u16(),
            "refusal": refusal.chars().take(REFUSAL_CHARS_MAX).collect::<String>(),
        });
        events.send(EventInput::Happened("request", data));
    }
}

impl std::fmt::Display for Requester {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.user {
            Some(_) => formatter.write_str(&self.author()),
            None => formatter.write_str(&self.address),
        }
    }
}
