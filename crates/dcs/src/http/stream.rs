//! Reads a streaming response for as long as its server is alive.

use super::endpoint::Endpoint;
use super::transport::Transport;
use crate::port::WatchEnded;
use futures_util::{Stream, StreamExt};
use pgherd_clock::{boottime, left_until};
use pgherd_types::{Instant, Result, err};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

/// A watch without events for this time causes a health check of its member.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) type Chunks = Pin<Box<dyn Stream<Item = Result<Vec<u8>>>>>;

/// Checks over another connection whether the DCS member is alive, because a frozen member keeps
/// the watch open but sends no events. Returns the time of the member's last response.
pub(crate) type HealthCheck = Box<dyn Fn() -> HealthCheckFuture>;
type HealthCheckFuture = Pin<Box<dyn Future<Output = Result<Instant>>>>;

/// Waits for the next part of a watch, for as long as its DCS member is alive.
pub(crate) async fn next_chunk(
    chunks: &mut Chunks,
    health_check: &HealthCheck,
) -> Result<Option<Result<Vec<u8>>>, WatchEnded> {
    let mut alive_at = boottime();
    loop {
        match pgherd_clock::timeout(left_until(alive_at + WATCH_IDLE_TIMEOUT), chunks.next()).await
        {
            Some(chunk) => return Ok(chunk),
            None => alive_at = health_check().await.map_err(WatchEnded::Broken)?,
        }
    }
}

impl Transport {
    /// Requests `path`, which must involve no other DCS member. Any response shows that the
    /// process is alive, so the request is skipped if the endpoint has responded recently.
    pub fn health_check(&self, at: &Rc<Endpoint>, path: &str) -> HealthCheck {
        let (http, url) = (self.pools.borrow().http.clone(), format!("{at}{path}"));
        let (endpoints, at) = (self.endpoints.clone(), at.clone());
        Box::new(move || -> HealthCheckFuture {
            if let Some(responded_at) = endpoints.responded_at(&at)
                && boottime().since(responded_at) < WATCH_IDLE_TIMEOUT
            {
                return Box::pin(std::future::ready(Ok(responded_at)));
            }
            let (request, url) = (http.get(&url), url.clone());
            Box::pin(async move {
                let alive = async { request.send().await.ok()?.body().await.ok() };
                let result = tokio::time::timeout(HEALTH_CHECK_TIMEOUT, alive)
                    .await
                    .ok()
                    .flatten();
                result
                    .map(|_| boottime())
                    .ok_or_else(|| err!("{url} is unresponsive, and its watch delivers no events"))
            })
        })
    }
}
