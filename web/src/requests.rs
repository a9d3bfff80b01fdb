//! Routes requests from HTTP handlers to the actors. The API server listens before the actors
//! exist, so the recipients are set later, once; until then requests return 503.

use crate::response::Response;
use actix::{Message, Recipient};
use actix_web::http::StatusCode;
use pgherd_clock::timeout_without_progress;
use pgherd_types::{Error, err};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use pgherd_messages::api_requests::Requests;

/// Set when the actors run.
pub type SharedRequests = Arc<OnceLock<Requests>>;

/// An error is the response for the client.
pub(crate) fn started(requests: &SharedRequests) -> Result<&Requests, Response> {
    let starting = || {
        unavailable(&err!(
            "the node is still starting",
            hint = "try again in a few seconds"
        ))
    };
    requests.get().ok_or_else(starting)
}

fn unavailable(cause: &Error) -> Response {
    Response::error(StatusCode::SERVICE_UNAVAILABLE, cause)
}

/// Sends a request to an actor and waits for the reply until the timeout. An error is the response
/// for the client.
pub async fn ask<M>(
    requests: &SharedRequests,
    recipient_of: impl FnOnce(&Requests) -> &Option<Recipient<M>>,
    message: M,
    timeout: Duration,
) -> Result<M::Result, Response>
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    ask_with_progress(requests, recipient_of, message, timeout, || ()).await
}

/// Like [`ask`], but the timeout begins again whenever `progress` changes.
pub async fn ask_with_progress<M, P: PartialEq>(
    requests: &SharedRequests,
    recipient_of: impl FnOnce(&Requests) -> &Option<Recipient<M>>,
    message: M,
    timeout: Duration,
    progress: impl Fn() -> P,
) -> Result<M::Result, Response>
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    let to = recipient_of(started(requests)?)
        .as_ref()
        .ok_or_else(|| unavailable(&err!("this node does not handle such requests")))?;
    // Yield, so that even a fast reply is never ready at the first poll. An asynchronous request is
    // then rejected immediately only if the request itself is invalid.
    tokio::task::yield_now().await;
    match timeout_without_progress(timeout, to.send(message), async || progress()).await {
        Some(Ok(response)) => Ok(response),
        Some(Err(_)) => Err(unavailable(&err!(
            "pgherd is shutting down, or the request failed",
            hint = "see this node's log"
        ))),
        None => Err(unavailable(&err!(
            "no response within {} seconds; the operation may still be in progress",
            timeout.as_secs(),
            hint = "check pgherd list before retrying"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix::{Actor, ActorContext, Context, Handler};
    use pgherd_messages::node::ReloadRequested;
    use std::future::{Future, poll_fn};
    use std::task::Poll;

    struct Gone;

    impl Actor for Gone {
        type Context = Context<Self>;
        fn started(&mut self, context: &mut Context<Self>) {
            context.stop();
        }
    }

    impl Handler<ReloadRequested> for Gone {
        type Result = bool;
        fn handle(&mut self, _: ReloadRequested, _: &mut Context<Self>) -> bool {
            true
        }
    }

    #[actix_rt::test]
    async fn an_actors_reply_is_not_ready_at_the_first_poll() {
        let to = Gone.start();
        while to.connected() {
            tokio::task::yield_now().await;
        }
        let requests = SharedRequests::default();
        let recipients = Requests {
            reload: Some(to.recipient()),
            ..Requests::default()
        };
        assert!(requests.set(recipients).is_ok());
        let mut asked = Box::pin(ask(
            &requests,
            |r| &r.reload,
            ReloadRequested,
            Duration::from_secs(60),
        ));
        let first = poll_fn(|context| Poll::Ready(asked.as_mut().poll(context))).await;
        assert!(first.is_pending());
        assert_eq!(
            asked.await.map_err(|response| response.code),
            Err(StatusCode::SERVICE_UNAVAILABLE)
        );
    }
}
