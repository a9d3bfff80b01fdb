//! Reads server-sent events.

use crate::{FollowError, RequestError};
use futures_util::{Stream, StreamExt};
use pgherd_api::Verbatim;
use pgherd_api::events::CloudEvent;
use pgherd_types::{Error, Result, bail, err};
use std::time::Duration;

/// Members send a keepalive every 15 seconds, so a connection that is idle this long is broken.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// Larger events are rejected.
const FRAME_BYTES_MAX: usize = 1 << 20;

/// Calls `on_event` for each event, until the stream ends or the connection is lost.
pub async fn read<B: AsRef<[u8]>, E: std::fmt::Display, S>(
    mut chunks: impl Stream<Item = Result<B, E>> + Unpin,
    mut on_event: impl FnMut(&Verbatim<CloudEvent>) -> Result<(), S>,
) -> Result<(), FollowError<S>> {
    let lost = |cause: Error| FollowError::ConnectionLost(RequestError::OutcomeUnknown(cause));
    let mut frames = Frames::default();
    loop {
        let chunk = match tokio::time::timeout(STREAM_IDLE_TIMEOUT, chunks.next()).await {
            Ok(Some(Ok(chunk))) => chunk,
            Ok(Some(Err(e))) => return Err(lost(err!("the connection was lost: {e}"))),
            Ok(None) => return Ok(()),
            Err(_) => {
                return Err(lost(err!(
                    "no data received for {} s",
                    STREAM_IDLE_TIMEOUT.as_secs()
                )));
            }
        };
        for event in frames.push(chunk.as_ref()).map_err(lost)? {
            on_event(&event).map_err(FollowError::Stop)?;
        }
    }
}

/// The buffered bytes of the current, incomplete frame.
#[derive(Default)]
struct Frames(Vec<u8>);

impl Frames {
    /// Adds bytes. Returns the documents of all frames that are now complete.
    fn push(&mut self, bytes: &[u8]) -> Result<Vec<Verbatim<CloudEvent>>> {
        self.0.extend_from_slice(bytes);
        let mut found = Vec::new();
        while let Some(end) = self.0.windows(2).position(|pair| pair == b"\n\n") {
            let frame: Vec<u8> = self.0.drain(..end + 2).collect();
            let frame = String::from_utf8_lossy(&frame);
            let data = frame.lines().find_map(|line| line.strip_prefix("data: "));
            found.extend(data.and_then(|data| serde_json::from_str(data).ok()));
        }
        match self.0.len() {
            len if len > FRAME_BYTES_MAX => {
                bail!("an event is longer than {FRAME_BYTES_MAX} bytes")
            }
            _ => Ok(found),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn frames_are_reassembled_from_any_chunking() {
        let text = ": hello\n\nid: 1.1\nevent: pgherd.x\ndata: {\"n\":1}\n\nid: 1.2\ndata: {\"n\":2}\n\ndata: {\"n";
        for size in [1, 7, 200] {
            let mut frames = Frames::default();
            let found: Vec<_> = text
                .as_bytes()
                .chunks(size)
                .flat_map(|piece| frames.push(piece).unwrap())
                .map(|event| json!(event))
                .collect();
            assert_eq!(found, [json!({"n": 1}), json!({"n": 2})], "{size}");
        }
        assert!(
            Frames::default()
                .push(&vec![b'x'; FRAME_BYTES_MAX + 1])
                .is_err()
        );
    }

    #[actix_rt::test]
    async fn stream_ends_cleanly_or_reports_a_lost_connection() {
        let of =
            |chunks: Vec<Result<&'static str, &'static str>>| futures_util::stream::iter(chunks);
        let mut seen = 0;
        let whole = of(vec![Ok("data: {}\n\ndata: {}\n"), Ok("\n")]);
        assert!(
            read(whole, |_| {
                seen += 1;
                Ok::<_, ()>(())
            })
            .await
            .is_ok()
        );
        assert_eq!(seen, 2);
        let broken = read(of(vec![Err("reset")]), |_| Ok::<_, ()>(())).await;
        assert!(
            matches!(broken, Err(FollowError::ConnectionLost(cause)) if cause.text().to_string().contains("reset"))
        );
        let stopped = read(of(vec![Ok("data: {}\n\n")]), |_| Err("stop")).await;
        assert!(matches!(stopped, Err(FollowError::Stop("stop"))));
    }
}
