//! A watch is a series of long-poll requests, each of which returns one change. etcd keeps the last
//! 1000 changes, so none is missed between two requests.

use super::Etcd2;
use super::request::{PreparedRequest, header_of, no_api, prepare};
use super::wire::{Node, Request, Response, code, parse_error};
use crate::codec::MemberChanges;
use crate::etcd::client::{Client, OPEN_TIMEOUT};
use crate::http::endpoint::Endpoint;
use crate::http::failure::excerpt;
use crate::http::stream::{Chunks, HEALTH_CHECK_TIMEOUT, HealthCheck, next_chunk};
use crate::port::{Watch, WatchEnded, WatchEvent};
use async_trait::async_trait;
use futures_util::StreamExt;
use pgherd_types::{ChangeIndex, Error, bail, err};
use std::pin::Pin;
use std::rc::Rc;

const EVENT_LIMIT_BYTES: usize = 16 << 20;
type PendingEventFuture = Pin<Box<dyn Future<Output = Result<PendingEvent, WatchEnded>>>>;

/// A request that etcd has accepted and will complete with the next change.
struct PendingEvent {
    /// The index of etcd at that time.
    created_at: i64,
    chunks: Chunks,
    body: Vec<u8>,
}

/// Sends the request for the next change after this index.
type NextRequest = Box<dyn Fn(i64) -> PendingEventFuture>;

pub(super) struct Etcd2Watch {
    created_at: i64,
    pending: Option<PendingEvent>,
    /// The index of the last event.
    last_index: i64,
    prefix: String,
    member_changes: MemberChanges,
    next_request: NextRequest,
    health_check: HealthCheck,
}

#[async_trait(?Send)]
impl Watch for Etcd2Watch {
    fn created_at(&self) -> ChangeIndex {
        ChangeIndex(self.created_at)
    }
    async fn next(&mut self) -> Result<WatchEvent, WatchEnded> {
        if self.pending.is_none() {
            let opened =
                tokio::time::timeout(OPEN_TIMEOUT, (self.next_request)(self.last_index)).await;
            let late = |_| {
                Err(WatchEnded::Broken(err!(
                    "etcd did not resume the watch within {OPEN_TIMEOUT:?}"
                )))
            };
            self.pending = Some(opened.unwrap_or_else(late)?);
        }
        loop {
            let Some(pending) = &mut self.pending else {
                bail!("the watch has ended");
            };
            match next_chunk(&mut pending.chunks, &self.health_check).await? {
                Some(Ok(chunk)) if pending.body.len() + chunk.len() <= EVENT_LIMIT_BYTES => {
                    pending.body.extend(chunk)
                }
                Some(Ok(_)) => {
                    let cause = err!("a watch event is larger than {EVENT_LIMIT_BYTES} bytes");
                    return Err(WatchEnded::Broken(cause));
                }
                Some(Err(cause)) => {
                    bail!("the watch connection failed", source = cause);
                }
                None => break,
            }
        }
        let body = match self.pending.take() {
            Some(pending) => pending.body,
            None => Vec::new(),
        };
        let changed = event(&body)?;
        self.last_index = changed.modified.max(self.last_index);
        let name = changed.key.strip_prefix(&self.prefix).unwrap_or_default();
        let can_wait = self
            .member_changes
            .only_position_changed(name.as_bytes(), changed.value.as_bytes());
        Ok(WatchEvent {
            index: ChangeIndex(self.last_index),
            can_wait,
        })
    }
}

/// Parses the change in a response.
fn event(body: &[u8]) -> Result<Node, WatchEnded> {
    if let Some(e) = parse_error(body) {
        return Err(ended(e.code, &e.message, body));
    }
    let node = Response {
        index: 0,
        error_code: None,
        body: body.to_vec(),
    }
    .node();
    node.ok_or_else(|| match body.is_empty() {
        true => WatchEnded::Broken("etcd closed the watch connection".into()),
        false => WatchEnded::Broken(err!(
            "etcd returned an invalid watch response: {}",
            excerpt(body)
        )),
    })
}

/// The message contains the oldest index that is available: `the requested history has been cleared
/// [1001/1]`.
fn ended(code: u64, message: &str, body: &[u8]) -> WatchEnded {
    if code != code::INDEX_CLEARED {
        return WatchEnded::Canceled(if message.is_empty() {
            excerpt(body).into()
        } else {
            message.into()
        });
    }
    let oldest = message
        .split_once('[')
        .and_then(|(_, rest)| rest.split_once('/'))
        .map(|(oldest, _)| oldest);
    WatchEnded::Compacted {
        oldest: ChangeIndex(oldest.and_then(|oldest| oldest.parse().ok()).unwrap_or(0)),
    }
}

async fn request_event(
    client: &Client,
    at: &Endpoint,
    request: &Request,
) -> Result<PendingEvent, WatchEnded> {
    let PreparedRequest { url, sending } = prepare(client, at, request, true)?;
    await_headers(url, sending).await
}

async fn await_headers(
    url: String,
    sending: awc::SendClientRequest,
) -> Result<PendingEvent, WatchEnded> {
    let response = sending.await.map_err(|e| err!("{url}: {e}"))?;
    let (status, header) = (response.status(), header_of(response.headers()));
    let chunks = response.map(|chunk| chunk.map(|c| c.to_vec()).map_err(Error::new));
    // The body of a response panics if it is polled again after its end.
    let mut chunks: Chunks = Box::pin(chunks.fuse());
    if status.is_success() && header.cluster_id != 0 {
        return Ok(PendingEvent {
            created_at: header.revision,
            chunks,
            body: Vec::new(),
        });
    }
    let body = match tokio::time::timeout(HEALTH_CHECK_TIMEOUT, chunks.next()).await {
        Ok(Some(Ok(body))) => body,
        _ => Vec::new(),
    };
    Err(match parse_error(&body) {
        Some(e) => ended(e.code, &e.message, &body),
        None if status == 404 => WatchEnded::Broken(no_api().context(url)),
        None => WatchEnded::Broken(err!("{url}: {status}")),
    })
}

impl Etcd2 {
    pub(super) async fn watch_at(
        &self,
        at: &Rc<Endpoint>,
        after: Option<i64>,
    ) -> Result<Etcd2Watch, WatchEnded> {
        let key = self.layout.prefix().to_owned();
        let pending = request_event(&self.client, at, &Request::wait(&key, after)).await?;
        let created_at = pending.created_at;
        if let Some(after) = after
            && created_at < after
        {
            log::debug!("a watch after index {after} was opened at index {created_at}");
            return Err(WatchEnded::WentBack {
                index: ChangeIndex(created_at),
            });
        }
        Ok(Etcd2Watch {
            created_at,
            last_index: after.unwrap_or(created_at),
            pending: Some(pending),
            next_request: self.next_request(at, key.clone()),
            prefix: key,
            member_changes: MemberChanges::default(),
            health_check: self.leader_check(at),
        })
    }

    /// Captures the current connections and credentials. If they change, this watch eventually
    /// fails and the next watch uses the new ones.
    fn next_request(&self, at: &Rc<Endpoint>, key: String) -> NextRequest {
        let (pools, settings) = (
            self.client.transport.pools.borrow().clone(),
            self.client.in_force.borrow().clone(),
        );
        let at = at.clone();
        Box::new(move |last_index| {
            let request = Request::wait(&key, Some(last_index));
            let url = format!("{at}{}", request.path);
            let sending = pools.streams.get(&url);
            let sending = match &settings.login {
                Some(login) => sending.basic_auth(&login.username, &login.password),
                None => sending,
            };
            Box::pin(async move {
                let sending = sending
                    .query(&request.parameters)
                    .map_err(|e| err!("{url}: {e}"))?;
                await_headers(url, sending.send()).await
            })
        })
    }

    /// A frozen or partitioned etcd member keeps the watch open but sends no events.
    fn leader_check(&self, at: &Rc<Endpoint>) -> HealthCheck {
        let (http, url) = (
            self.client.transport.pools.borrow().http.clone(),
            format!("{at}/v2/members/leader"),
        );
        Box::new(move || {
            let (request, url) = (http.get(&url), url.clone());
            Box::pin(async move {
                let status = async { Some(request.send().await.ok()?.status()) };
                match tokio::time::timeout(HEALTH_CHECK_TIMEOUT, status)
                    .await
                    .ok()
                    .flatten()
                {
                    Some(status) if status.is_success() => Ok(pgherd_clock::boottime()),
                    Some(status) => Err(err!(
                        "{url}: {status}: the etcd member has no leader, and its watch delivers no \
                         events"
                    )),
                    None => Err(err!(
                        "{url} is unresponsive, and its watch delivers no events"
                    )),
                }
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_errors_are_classified() {
        let body =
            br#"{"action":"set","node":{"key":"/service/main/leader","value":"a","modifiedIndex":7,"createdIndex":7}}"#;
        assert_eq!(event(body).map(|node| node.modified), Ok(7));
        let cleared =
            br#"{"errorCode":401,"message":"The event in requested index is outdated and cleared",
            "cause":"the requested history has been cleared [1004/2]","index":2003}"#;
        assert_eq!(
            event(cleared),
            Err(WatchEnded::Compacted {
                oldest: ChangeIndex(1004)
            })
        );
        let denied = br#"{"errorCode":110,"message":"The request requires user authentication","cause":"Insufficient credentials"}"#;
        assert!(
            matches!(event(denied), Err(WatchEnded::Canceled(cause)) if cause.to_string().contains("authentication"))
        );
        for body in ["", "<html>", "{}", r#"{"node":{}}"#] {
            assert!(
                matches!(event(body.as_bytes()), Err(WatchEnded::Broken(_))),
                "{body}"
            );
        }
    }
}
