//! A client that follows the event stream at its own pace.

use super::query::Query;
use pgherd_messages::events::{Event, EventFeed, Events};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Each reader keeps a connection open.
const FOLLOWERS_MAX: usize = 1200;
/// Interval of heartbeats on an idle connection, so that both sides detect a lost peer.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// Number of events read at a time.
const BATCH: usize = 64;

static FOLLOWERS: AtomicUsize = AtomicUsize::new(0);

pub struct Follower {
    feed: EventFeed,
    newest: watch::Receiver<Option<u64>>,
    query: Query,
    /// The number of the last event that was read, whether it was selected or not.
    seen: u64,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Next {
    Events(Vec<Arc<Event>>),
    /// Events that are no longer kept.
    Missed {
        count: u64,
        /// The event log was reset, so the count is unknown.
        reset: bool,
    },
    Idle,
    End,
}

impl Follower {
    /// Starts after the event that the query names, or else with the next event. `None` if there
    /// are too many readers.
    pub fn begin(feed: EventFeed, query: Query) -> Option<Self> {
        if FOLLOWERS.fetch_add(1, Ordering::Relaxed) >= FOLLOWERS_MAX {
            FOLLOWERS.fetch_sub(1, Ordering::Relaxed);
            return None;
        }
        let newest = feed.watch();
        let now = newest.borrow().unwrap_or_default();
        let seen = query.since.map_or(now, |since| since.seq);
        Some(Self {
            feed,
            newest,
            query,
            seen,
        })
    }

    pub async fn next(&mut self) -> Next {
        loop {
            let ended = self.newest.borrow_and_update().is_none();
            let Events {
                events,
                missed,
                reset,
            } = self.feed.after(self.seen, BATCH);
            if missed > 0 || reset {
                self.seen = events.first().map_or(0, |first| first.id.seq - 1);
                return Next::Missed {
                    count: missed,
                    reset,
                };
            }
            if let Some(last) = events.last() {
                self.seen = last.id.seq;
                let wanted: Vec<_> = events
                    .into_iter()
                    .filter(|event| self.query.wants(event))
                    .collect();
                if wanted.is_empty() {
                    continue;
                }
                return Next::Events(wanted);
            }
            if ended {
                return Next::End;
            }
            match tokio::time::timeout(HEARTBEAT_INTERVAL, self.newest.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Next::End,
                Err(_) => return Next::Idle,
            }
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        FOLLOWERS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The event `events.missed`, which only this client gets.
pub fn missed_text(count: u64, reset: bool) -> String {
    format!(
        r#"{{"specversion": "1.0", "id": "missed", "source": "/pgherd", "type": "pgherd.events.missed", "data": {{"missed": {count}, "reset": {reset}}}}}"#
    )
}
