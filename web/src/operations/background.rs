//! Asynchronous operations (`Prefer: respond-async`). They run the same code as synchronous
//! requests.
//!
//! Each operation has an ID, and `/operations/{id}` shows its result and this node's events since
//! it began, so progress is not recorded twice. Only the start and the end are stored on disk, as
//! events. An operation that was running when the agent exited is reported as `lost`, because its
//! result is unknown.

mod record;
mod remembered;

use super::Operation;
use crate::PublishedStatus;
use crate::response::Response;
use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use parking_lot::Mutex;
use pgherd_api::operations::{OperationAccepted, OperationList};
use pgherd_clock::boottime;
use pgherd_messages::events::{EventFeed, EventInput, EventSink};
use pgherd_types::{NodeStatus, ProgressTimer, ServerPhase, err};
use record::Record;
use serde_json::json;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

/// The maximum of running operations, and of finished ones that are remembered.
const KEPT_MAX: usize = 100;
const RUNNING_MAX: usize = 16;
/// Interval between checks whether a reinitialization has completed.
const CLONE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A custom method reports no progress, so this limits its whole run.
const CLONE_STALL_TIMEOUT: Duration = Duration::from_secs(7 * 86_400);

/// Running operations, and recent ones.
#[derive(Clone, Default)]
pub struct Background(Arc<Mutex<VecDeque<Record>>>);

/// True if the client does not want to wait and the operation takes a while.
pub fn is_wanted(operation: Operation, request: &HttpRequest) -> bool {
    let prefers = request
        .headers()
        .get_all("prefer")
        .filter_map(|value| value.to_str().ok());
    let asked = prefers
        .flat_map(|text| text.split([',', ';']))
        .any(|word| word.trim().eq_ignore_ascii_case("respond-async"));
    asked
        && matches!(
            operation,
            Operation::Switchover
                | Operation::Failover
                | Operation::Restart
                | Operation::Reinitialize
        )
}

impl Background {
    /// Starts the operation. An immediate rejection is returned as is. Otherwise the response gives
    /// the URL of the result.
    pub async fn begin(
        &self,
        (operation, client): (Operation, &str),
        work: impl Future<Output = Response> + 'static,
        status: PublishedStatus,
        (feed, sink): (&EventFeed, Option<EventSink>),
    ) -> Response {
        if self.all(|records| records.iter().filter(|record| record.is_running()).count())
            >= RUNNING_MAX
        {
            return Response::error(
                StatusCode::SERVICE_UNAVAILABLE,
                err!("too many operations are running", hint = "try again later"),
            );
        }
        let since = feed.ends().map_or(0, |(_, last)| last.seq);
        let mut work = Box::pin(work);
        let at_once = match poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await {
            Poll::Ready(response) if !response.code.is_success() => return response,
            Poll::Ready(response) => Some(response),
            Poll::Pending => None,
        };
        let id = self.all(|records| {
            let record = Record::new(operation, client, since);
            let id = record.id().to_owned();
            if records.len() >= KEPT_MAX
                && let Some(at) = records.iter().position(|record| !record.is_running())
            {
                records.remove(at);
            }
            records.push_back(record);
            id
        });
        let report = move |kind, data| {
            sink.as_ref()
                .is_some_and(|sink| sink.send(EventInput::Happened(kind, data)))
        };
        report(
            remembered::ACCEPTED,
            json!({"id": id, "operation": operation.as_str(), "from": client}),
        );
        let (all, known) = (self.clone(), id.clone());
        let feed = feed.clone();
        actix_web::rt::spawn(async move {
            let mut response = match at_once {
                Some(response) => response,
                None => work.await,
            };
            if operation == Operation::Reinitialize && response.code.is_success() {
                response = await_reinitialization(&status, &feed, since).await;
            }
            let ended = all.all(|records| {
                let record = records.iter_mut().find(|record| record.id() == known)?;
                record.end(response);
                Some(record.ending())
            });
            ended.map(|ending| report(remembered::ENDED, ending));
        });
        let href = format!("/operations/{id}");
        let accepted = OperationAccepted { id, href };
        Response::json(StatusCode::ACCEPTED, &accepted)
            .with_header("Location", accepted.href)
            .with_header("Preference-Applied", "respond-async".to_owned())
    }

    /// `/operations` and `/operations/{id}`.
    pub fn response(&self, path: &str, status: &NodeStatus, feed: &EventFeed) -> Response {
        let mut parts = path.split('/').filter(|part| !part.is_empty()).skip(1);
        self.all(|records| match parts.next() {
            None => {
                let operations = records.iter().map(Record::brief).collect();
                Response::json(StatusCode::OK, &OperationList { operations })
            }
            Some(id) => {
                let known = records
                    .iter()
                    .find(|record| record.id() == id)
                    .map(|record| record.document(status, feed));
                match known.or_else(|| remembered::document(id, feed)) {
                    Some(document) => Response::json(StatusCode::OK, &document),
                    None => Response::error(
                        StatusCode::NOT_FOUND,
                        "unknown operation, or one that ended too long ago",
                    ),
                }
            }
        })
    }

    fn all<T>(&self, with: impl FnOnce(&mut VecDeque<Record>) -> T) -> T {
        with(&mut self.0.lock())
    }
}

/// Waits until PostgreSQL is running on the reinitialized data directory.
async fn await_reinitialization(
    status: &PublishedStatus,
    feed: &EventFeed,
    since: u64,
) -> Response {
    let mut timer = ProgressTimer::start(0, boottime());
    // The old server may still be running, so wait for the event that the clone has started.
    let began = || {
        feed.after(since, usize::MAX)
            .events
            .iter()
            .any(|event| event.kind == "pgherd.operation.started")
    };
    while !timer.is_stalled(CLONE_STALL_TIMEOUT, boottime()) {
        // Attempts that fail repeat the same bytes.
        let done_bytes = status
            .load()
            .progress
            .map_or(0, |progress| progress.done_bytes);
        timer.observe(done_bytes.max(*timer.measure()), boottime());
        let requested = status.load().reinitialization.clone();
        if let Some(cause) = requested.as_ref().and_then(|it| it.result.cause()) {
            let text = err!("the reinitialization was canceled", source = cause);
            return Response::error(StatusCode::CONFLICT, text);
        }
        let runs = |status: &NodeStatus| {
            status.operation.is_none()
                && status.phase == ServerPhase::Running
                && !status.awaits_reinitialization
        };
        if runs(&status.load()) && began() {
            return Response::text(
                StatusCode::OK,
                "reinitialized: PostgreSQL is running on the new data directory",
            );
        }
        actix_web::rt::time::sleep(CLONE_POLL_INTERVAL).await;
    }
    Response::error(
        StatusCode::GATEWAY_TIMEOUT,
        err!(
            "reinitialization has not completed yet and is no longer tracked",
            hint = "see GET /cluster"
        ),
    )
}

#[cfg(test)]
mod tests;
