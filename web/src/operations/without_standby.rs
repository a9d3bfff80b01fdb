//! `POST /continue-without-standby`: responds once the primary no longer waits for a standby.

use crate::PublishedStatus;
use crate::response::Response;
use actix_web::http::StatusCode;
use pgherd_types::{NodeRequestResult, err};
use std::time::Duration;

/// Longer than the kernel keeps a request for which it cannot write the `sync` key.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub async fn response(result: NodeRequestResult, status: &PublishedStatus) -> Response {
    if let NodeRequestResult::Failed(cause) = result {
        return Response::text(StatusCode::CONFLICT, cause);
    }
    let deadline = pgherd_clock::boottime() + RELEASE_TIMEOUT;
    while pgherd_clock::boottime() < deadline {
        if (status.load().running()).is_some_and(|it| !it.in_recovery && it.sync.names.is_empty()) {
            let text = "commits continue without a standby until one is synchronous again";
            return Response::text(StatusCode::OK, text);
        }
        actix_web::rt::time::sleep(POLL_INTERVAL).await;
    }
    let cause = err!(
        "synchronous_standby_names was not emptied within {} s: a standby has returned, or the \
         DCS or PostgreSQL did not respond",
        RELEASE_TIMEOUT.as_secs(),
        hint = "see pgherd status, and repeat the request if commits still wait"
    );
    Response::text(StatusCode::SERVICE_UNAVAILABLE, cause)
}
