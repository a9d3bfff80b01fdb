//! A watch is one HTTP request with a streaming response. It has its own connection, and each event
//! is decoded as it arrives.
//!
//! An event only triggers a read, so a stalled watch affects latency, by up to `loop_wait`, but not
//! safety. After 5 s without traffic, the client checks the endpoint, and moves the watch if the
//! check fails.

use super::Etcd3;
use super::wire::{Framed, WatchFrame, watch_body};
use crate::codec::MemberChanges;
use crate::etcd::error::EtcdError;
use crate::http::endpoint::Endpoint;
use crate::http::stream::{Chunks, HealthCheck, next_chunk};
use crate::port::{Watch, WatchEnded, WatchEvent};
use async_trait::async_trait;
use futures_util::{Stream, StreamExt};
use pgherd_types::{ChangeIndex, Error, Result, bail, err};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

const FRAME_LIMIT_BYTES: usize = 16 << 20;
pub(super) struct EtcdWatch {
    health_check: HealthCheck,
    chunks: Chunks,
    lines: Lines,
    frames: VecDeque<Framed<WatchFrame>>,
    created_at: i64,
    prefix: String,
    member_changes: MemberChanges,
}

#[async_trait(?Send)]
impl Watch for EtcdWatch {
    fn created_at(&self) -> ChangeIndex {
        ChangeIndex(self.created_at)
    }
    async fn next(&mut self) -> Result<WatchEvent, WatchEnded> {
        loop {
            let frame = self.frame().await?;
            if !frame.events.is_empty() {
                return Ok(WatchEvent {
                    index: ChangeIndex(frame.header.revision),
                    can_wait: self.can_wait(&frame),
                });
            }
        }
    }
}

impl EtcdWatch {
    fn new(
        prefix: &str,
        chunks: impl Stream<Item = Result<Vec<u8>>> + 'static,
        health_check: HealthCheck,
    ) -> Self {
        // The body of a response panics if it is polled again after its end.
        let chunks = Box::pin(chunks.fuse());
        let (lines, frames, member_changes) =
            (Lines::default(), VecDeque::new(), MemberChanges::default());
        Self {
            health_check,
            chunks,
            lines,
            frames,
            created_at: 0,
            prefix: prefix.to_owned(),
            member_changes,
        }
    }

    /// `fold` instead of `all`, because `member_changes` must record every change.
    fn can_wait(&mut self, frame: &WatchFrame) -> bool {
        frame.events.iter().fold(true, |can_wait, change| {
            let (key, value) = change.key_and_value();
            let name = key.strip_prefix(self.prefix.as_bytes()).unwrap_or_default();
            self.member_changes.only_position_changed(name, value) && can_wait
        })
    }

    /// The next message that does not end the watch.
    async fn frame(&mut self) -> Result<WatchFrame, WatchEnded> {
        loop {
            match self.frames.pop_front() {
                Some(Framed {
                    error: Some(error), ..
                }) => {
                    return Err(WatchEnded::Canceled(
                        EtcdError::from_frame(&error).message.into(),
                    ));
                }
                Some(Framed {
                    result: Some(frame),
                    ..
                }) if frame.canceled => return Err(ended(frame)),
                Some(Framed {
                    result: Some(frame),
                    ..
                }) => return Ok(frame),
                Some(Framed { .. }) => {}
                None => self.read_chunk().await?,
            }
        }
    }

    async fn read_chunk(&mut self) -> Result<(), WatchEnded> {
        let chunk = match next_chunk(&mut self.chunks, &self.health_check).await? {
            Some(Ok(chunk)) => chunk,
            Some(Err(cause)) => {
                bail!("the watch connection failed", source = cause);
            }
            None => return self.finish_stream(),
        };
        for line in self.lines.feed(&chunk)? {
            self.frames.extend(frames(&line)?);
        }
        Ok(())
    }

    /// An error at the end of a stream has no trailing newline.
    fn finish_stream(&mut self) -> Result<(), WatchEnded> {
        let rest = std::mem::take(&mut self.lines.rest);
        self.frames.extend(frames(&rest)?);
        if self.frames.is_empty() {
            bail!("etcd closed the watch connection");
        }
        Ok(())
    }
}

/// The server keeps the connection open after it has canceled a watch.
fn ended(frame: WatchFrame) -> WatchEnded {
    match frame.compact_revision {
        0 => WatchEnded::Canceled(frame.cancel_reason.into()),
        oldest => WatchEnded::Compacted {
            oldest: ChangeIndex(oldest),
        },
    }
}

/// A line normally contains one message.
fn frames(line: &[u8]) -> Result<Vec<Framed<WatchFrame>>, WatchEnded> {
    serde_json::Deserializer::from_slice(line)
        .into_iter()
        .collect::<Result<_, _>>()
        .map_err(|e| {
            WatchEnded::Broken(err!("etcd returned an invalid watch response", source = e))
        })
}

/// A line may be spread over several chunks.
#[derive(Default)]
struct Lines {
    rest: Vec<u8>,
}

impl Lines {
    fn feed(&mut self, chunk: &[u8]) -> Result<Vec<Vec<u8>>, WatchEnded> {
        let mut lines = Vec::new();
        let mut parts = chunk.split(|b| *b == b'\n').peekable();
        while let Some(part) = parts.next() {
            if self.rest.len() + part.len() > FRAME_LIMIT_BYTES {
                bail!("a watch event is larger than {FRAME_LIMIT_BYTES} bytes");
            }
            self.rest.extend_from_slice(part);
            if parts.peek().is_some() {
                lines.push(std::mem::take(&mut self.rest));
            }
        }
        Ok(lines)
    }
}

impl Etcd3 {
    pub(super) async fn watch_at(
        &self,
        endpoint: &Rc<Endpoint>,
        after: Option<i64>,
    ) -> Result<EtcdWatch, WatchEnded> {
        let start = after.map(|revision| revision + 1);
        let body = watch_body(self.layout.prefix(), &self.layout.range_end(), start);
        let request = self.client.stream_request(endpoint, "/watch").await?;
        // With this header, an etcd member that has no leader cancels the watch. Otherwise the
        // watch would stall indefinitely.
        let request = request.insert_header(("Grpc-Metadata-hasleader", "true"));
        let response = request
            .send_body(body)
            .await
            .map_err(|e| WatchEnded::Broken(Error::new(e)))?;
        let status = response.status();
        let chunks = response.map(|chunk| chunk.map(|c| c.to_vec()).map_err(Error::new));
        let mut watch = EtcdWatch::new(
            self.layout.prefix(),
            chunks,
            self.client.transport.health_check(endpoint, "/version"),
        );
        if !status.is_success() {
            return Err(WatchEnded::Broken(
                watch.refusal(status.as_u16()).await.into(),
            ));
        }
        let created = watch
            .created()
            .await
            .inspect_err(|ended| self.client.watch_ended(ended))?;
        match after {
            Some(after) if created < after => Err(WatchEnded::WentBack {
                index: ChangeIndex(created),
            }),
            _ => Ok(watch),
        }
    }
}

impl EtcdWatch {
    async fn created(&mut self) -> Result<i64, WatchEnded> {
        let frame = self.frame().await?;
        if !frame.created {
            bail!("etcd did not confirm the watch");
        }
        self.created_at = frame.header.revision;
        Ok(self.created_at)
    }
    /// The reason why etcd did not open the watch.
    async fn refusal(&mut self, status: u16) -> String {
        let body = tokio::time::timeout(Duration::from_secs(1), self.chunks.next()).await;
        match body {
            Ok(Some(Ok(body))) => match EtcdError::parse(&body) {
                Some(e) => e.message,
                None => format!("HTTP status {status}"),
            },
            _ => format!("HTTP status {status}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Poll;

    /// A watch whose body panics if it is polled after its end.
    fn watch(chunks: &[&str]) -> EtcdWatch {
        let chunks: Vec<Result<Vec<u8>>> =
            chunks.iter().map(|c| Ok(c.as_bytes().to_vec())).collect();
        let (mut chunks, mut over) = (chunks.into_iter(), false);
        let chunks = futures_util::stream::poll_fn(move |_| {
            assert!(!over, "polled after its end");
            let next = chunks.next();
            over = next.is_none();
            Poll::Ready(next)
        });
        EtcdWatch::new(
            "",
            chunks,
            Box::new(|| Box::pin(std::future::ready(Ok(pgherd_clock::boottime())))),
        )
    }

    const CREATED: &str = "{\"result\":{\"header\":{\"revision\":\"4\"},\"created\":true}}\n";
    const EVENT: &str =
        "{\"result\":{\"header\":{\"revision\":\"5\"},\"events\":[{\"kv\":{\"key\":\"YQ==\"}}]}}\n";

    #[actix_rt::test]
    async fn frames_may_be_split_anywhere() {
        let text = format!("{CREATED}{EVENT}{EVENT}");
        for cut in 0..text.len() {
            let mut watch = watch(&[&text[..cut], &text[cut..]]);
            assert_eq!(watch.created().await, Ok(4));
            for _ in 0..2 {
                assert_eq!(
                    watch.next().await,
                    Ok(WatchEvent {
                        index: ChangeIndex(5),
                        can_wait: false
                    }),
                    "cut at {cut}"
                );
            }
            assert!(matches!(watch.next().await, Err(WatchEnded::Broken(_))));
        }
        let mut bytewise = watch(&text.split("").collect::<Vec<_>>());
        assert_eq!(bytewise.created().await, Ok(4));
        assert_eq!(
            bytewise.next().await,
            Ok(WatchEvent {
                index: ChangeIndex(5),
                can_wait: false
            })
        );
    }

    #[actix_rt::test]
    async fn watch_errors_are_classified() {
        let canceled = WatchEnded::Canceled("no leader".into());
        for (frame, ended) in [
            (
                "{\"result\":{\"canceled\":true,\"compact_revision\":\"20\"}}\n",
                WatchEnded::Compacted {
                    oldest: ChangeIndex(20),
                },
            ),
            (
                "{\"result\":{\"canceled\":true,\"cancel_reason\":\"no leader\"}}\n",
                canceled.clone(),
            ),
            (
                "{\"error\":{\"grpc_code\":14,\"http_code\":503,\"message\":\"no leader\"}}",
                canceled.clone(),
            ),
            (
                "{\"error\":{\"code\":14,\"message\":\"no leader\"}}",
                canceled,
            ),
        ] {
            let mut watch = watch(&[CREATED, frame]);
            assert_eq!(watch.created().await, Ok(4));
            assert_eq!(watch.next().await, Err(ended), "{frame}");
        }
        let both = "{\"result\":{\"created\":true,\"canceled\":true,\"watch_id\":\"-1\",\"cancel_reason\":\"denied\"}}\n";
        assert_eq!(
            watch(&[both]).created().await,
            Err(WatchEnded::Canceled("denied".into()))
        );
        assert!(matches!(
            watch(&["<html>\n"]).created().await,
            Err(WatchEnded::Broken(_))
        ));
        for nothing in ["{}", "{}\n", "", " "] {
            assert!(
                matches!(
                    watch(&[nothing]).created().await,
                    Err(WatchEnded::Broken(_))
                ),
                "{nothing:?}"
            );
        }
    }

    #[test]
    fn an_oversized_line_is_rejected() {
        let mut lines = Lines::default();
        let chunk = vec![b'x'; 1 << 20];
        assert!((0..16).all(|_| lines.feed(&chunk).is_ok()));
        assert!(lines.feed(&chunk).is_err());
    }
}
