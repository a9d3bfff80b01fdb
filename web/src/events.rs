//! `GET /events`: this node's events as a JSON document, as server-sent events or over a WebSocket.
//! A slow client blocks nothing: it reads from memory at its own pace and is notified of how many
//! events it missed.

mod follower;
mod query;
mod socket;
mod stream;

use crate::auth::Denied;
use crate::operations::State;
use crate::origin;
use crate::response::Response;
use actix_web::http::{Method, StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use follower::Follower;
use pgherd_api::events::EventList;
use pgherd_messages::events::{Event, EventFeed};
use pgherd_types::{Error, err};
use query::Query;
use std::sync::Arc;

pub async fn serve(request: &HttpRequest, payload: web::Payload, state: &State) -> HttpResponse {
    let refused = |code, cause: &Error| Response::error(code, cause).respond(request);
    let last_id = request
        .headers()
        .get("last-event-id")
        .and_then(|id| id.to_str().ok());
    let query = match Query::read(request.query_string(), last_id) {
        Ok(query) => query,
        Err(cause) => return refused(StatusCode::BAD_REQUEST, &cause),
    };
    let wants = |name: header::HeaderName, word: &str| {
        let text = request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok());
        *request.method() == Method::GET
            && text.is_some_and(|text| text.to_ascii_lowercase().contains(word))
    };
    let (socket, stream) = (
        wants(header::UPGRADE, "websocket"),
        wants(header::ACCEPT, "text/event-stream"),
    );
    if !socket && !stream {
        return Response::raw_json(StatusCode::OK, document(&state.feed, &query)).respond(request);
    }
    // Browsers do not apply the same-origin policy to WebSockets.
    if socket && origin::is_foreign(request.headers(), &state.headers.load()) {
        return Denied::Origin.response().respond(request);
    }
    let Some(follower) = Follower::begin(state.feed.clone(), query) else {
        return refused(
            StatusCode::SERVICE_UNAVAILABLE,
            &err!(
                "too many clients are following this node's events",
                hint = "try again later or use another member"
            ),
        );
    };
    if socket {
        socket::serve(request, payload, follower)
    } else {
        stream::serve(follower)
    }
}

/// The JSON document. The events are already JSON texts.
fn document(feed: &EventFeed, query: &Query) -> String {
    let (events, missed) = match query.since {
        None => (feed.newest(query.limit, |event| query.wants(event)), 0),
        Some(since) => {
            let found = feed.after(since.seq, usize::MAX);
            let wanted = found
                .events
                .into_iter()
                .filter(|event| query.wants(event))
                .take(query.limit);
            (wanted.collect(), found.missed)
        }
    };
    let ends = feed
        .ends()
        .map(|(first, last)| (first.to_string(), last.to_string()));
    let texts: Vec<&str> = events
        .iter()
        .map(|event: &Arc<Event>| event.text.as_str())
        .collect();
    EventList::text(&texts, ends, missed)
}

#[cfg(test)]
mod tests;
