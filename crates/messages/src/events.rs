//! The event log. One recorder appends to it, and any number of readers follow it without blocking
//! the recorder.

use parking_lot::RwLock;
use pgherd_types::{Error, NodeStatus, Result, bail};
use serde_json::Value;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use tokio::sync::watch;

/// An event ID: `term.seq`. `term` is the newest known timeline. `seq` increases by one with each
/// event of this node, across restarts. Neither ever decreases.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, derive_more::Display)]
#[display("{term}.{seq}")]
pub struct EventId {
    pub term: u32,
    pub seq: u64,
}

impl std::str::FromStr for EventId {
    type Err = Error;
    fn from_str(text: &str) -> Result<Self> {
        let wrong = || format!("{text}: must be an event ID, such as 3.142");
        let (term, seq) = text.trim().split_once('.').ok_or_else(wrong)?;
        Ok(Self {
            term: term.parse().map_err(|_| wrong())?,
            seq: seq.parse().map_err(|_| wrong())?,
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub id: EventId,
    /// The type, such as `pgherd.leader.elected`.
    pub kind: String,
    /// The event as a CloudEvents document on one line.
    pub text: String,
}

const KINDS_MAX: usize = 32;

/// Selects types of events. `leader` also selects `pgherd.leader.lost`. An empty list selects all.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Kinds(Vec<String>);

impl Kinds {
    pub fn read<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<Self> {
        let words: Vec<&str> = words.into_iter().collect();
        let plain = |word: &str| {
            !word.is_empty()
                && word
                    .bytes()
                    .all(|b| b.is_ascii_lowercase() || b"._".contains(&b))
        };
        if words.len() > KINDS_MAX {
            bail!("must not list more than {KINDS_MAX} event types");
        }
        match words.iter().find(|word| !plain(word)) {
            Some(word) => {
                bail!("{word}: must be an event type, such as leader or pgherd.role.changed")
            }
            None => Ok(Self(
                words
                    .iter()
                    .map(|word| format!("pgherd.{}", word.trim_start_matches("pgherd.")))
                    .collect(),
            )),
        }
    }
    pub fn include(&self, kind: &str) -> bool {
        let below = |of: &String| {
            kind.strip_prefix(of)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        self.0.is_empty() || self.0.iter().any(below)
    }
}

/// The input of the thread that records events.
#[derive(Clone, Debug)]
pub enum EventInput {
    /// A published status. Events are derived from what changed since the last one.
    Status(Arc<NodeStatus>),
    /// An event that no status shows: its type without `pgherd.`, and its data.
    Happened(&'static str, Value),
}

/// Sends to the thread that records events, without waiting.
#[derive(Clone)]
pub struct EventSink {
    to: SyncSender<EventInput>,
    lost: Arc<AtomicU64>,
}

impl EventSink {
    pub fn new(to: SyncSender<EventInput>) -> Self {
        Self {
            to,
            lost: Arc::default(),
        }
    }
    /// Returns false if the queue was full. A dropped status is harmless, because the next one
    /// shows the same changes. Dropped events are counted.
    pub fn send(&self, input: EventInput) -> bool {
        let happened = matches!(input, EventInput::Happened(..));
        let taken = self.to.try_send(input).is_ok();
        if happened && !taken {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
        taken
    }
    /// The number of lost events since the recorder last read it.
    pub fn lost(&self) -> Arc<AtomicU64> {
        self.lost.clone()
    }
}

/// How many events are kept in memory.
pub const EVENTS_KEPT: usize = 4096;

/// The last events, in memory.
#[derive(Clone)]
pub struct EventFeed(Arc<Kept>);

struct Kept {
    events: RwLock<VecDeque<Arc<Event>>>,
    /// The number of the newest event, or `None` when the agent stops.
    newest: watch::Sender<Option<u64>>,
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Events {
    pub events: Vec<Arc<Event>>,
    /// Number of requested events that are no longer kept.
    pub missed: u64,
    /// The requested position is beyond the newest event, because the log was lost and has started
    /// again.
    pub reset: bool,
}

impl Default for EventFeed {
    fn default() -> Self {
        Self(Arc::new(Kept {
            events: RwLock::default(),
            newest: watch::Sender::new(Some(0)),
        }))
    }
}

impl EventFeed {
    /// Adds the newest event.
    pub fn push(&self, event: Event) {
        let seq = event.id.seq;
        {
            let mut events = self.0.events.write();
            if events.len() == EVENTS_KEPT {
                events.pop_front();
            }
            events.push_back(Arc::new(event));
        }
        // A closed feed stays closed.
        self.0.newest.send_if_modified(|newest| match newest {
            Some(newest) => {
                *newest = seq;
                true
            }
            None => false,
        });
    }

    /// The oldest events after this number, at most `limit`.
    pub fn after(&self, seq: u64, limit: usize) -> Events {
        let events = self.0.events.read();
        let (Some(first), Some(last)) = (events.front(), events.back()) else {
            return Events::default();
        };
        let reset = seq > last.id.seq;
        let from = if reset { 0 } else { seq };
        let missed = if reset {
            0
        } else {
            (first.id.seq - 1).saturating_sub(from)
        };
        let at = events.partition_point(|event| event.id.seq <= from);
        Events {
            events: events.range(at..).take(limit).cloned().collect(),
            missed,
            reset,
        }
    }

    /// The newest selected events, in order.
    pub fn newest(&self, limit: usize, wanted: impl Fn(&Event) -> bool) -> Vec<Arc<Event>> {
        let events = self.0.events.read();
        let mut newest: Vec<_> = events
            .iter()
            .rev()
            .filter(|event| wanted(event))
            .take(limit)
            .cloned()
            .collect();
        newest.reverse();
        newest
    }

    /// The ids of the oldest and the newest event.
    pub fn ends(&self) -> Option<(EventId, EventId)> {
        let events = self.0.events.read();
        Some((events.front()?.id, events.back()?.id))
    }

    /// Receives the number of each new event, and `None` when the agent stops.
    pub fn watch(&self) -> watch::Receiver<Option<u64>> {
        self.0.newest.subscribe()
    }

    /// Terminates all readers that are waiting for new events.
    pub fn close(&self) {
        self.0.newest.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(seqs: std::ops::RangeInclusive<u64>) -> EventFeed {
        let feed = EventFeed::default();
        for seq in seqs {
            feed.push(Event {
                id: EventId { term: 2, seq },
                kind: format!("pgherd.k{}", seq % 2),
                text: "{}".into(),
            });
        }
        feed
    }

    fn seqs(events: &[Arc<Event>]) -> Vec<u64> {
        events.iter().map(|event| event.id.seq).collect()
    }

    #[test]
    fn ids_are_parsed_and_formatted() {
        assert_eq!("3.142".parse(), Ok(EventId { term: 3, seq: 142 }));
        assert_eq!(EventId { term: 3, seq: 142 }.to_string(), "3.142");
        for bad in [
            "",
            "3",
            "3.",
            ".1",
            "a.b",
            "3.1.2",
            "-1.2",
            "3.99999999999999999999999",
        ] {
            assert!(bad.parse::<EventId>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_reader_resumes_at_its_position() {
        let feed = feed(5..=9);
        assert_eq!(seqs(&feed.after(6, 2).events), [7, 8]);
        assert_eq!(feed.after(9, 2), Events::default());
        let late = feed.after(1, 100);
        assert_eq!(
            (seqs(&late.events), late.missed, late.reset),
            (vec![5, 6, 7, 8, 9], 3, false),
            "2, 3 and 4 are gone"
        );
        let of_another_log = feed.after(100, 1);
        assert_eq!(
            (seqs(&of_another_log.events), of_another_log.reset),
            (vec![5], true)
        );
        assert_eq!(EventFeed::default().after(7, 9), Events::default());
    }

    #[test]
    fn dropped_events_are_counted_but_dropped_statuses_are_not() {
        let (to, received) = std::sync::mpsc::sync_channel(1);
        let sink = EventSink::new(to);
        let happened = || EventInput::Happened("request", Value::Null);
        assert!(sink.send(happened()));
        assert!(
            !sink.send(happened())
                && !sink.send(happened())
                && !sink.send(EventInput::Status(Arc::default()))
        );
        assert_eq!(sink.lost().swap(0, Ordering::Relaxed), 2);
        received.recv().unwrap();
        assert!(sink.clone().send(happened()) && sink.lost().load(Ordering::Relaxed) == 0);
    }

    #[test]
    fn a_type_with_an_underscore_can_be_selected() {
        let kinds = Kinds::read(["disk.write_stuck"]).unwrap();
        assert!(kinds.include("pgherd.disk.write_stuck"));
        assert!(!kinds.include("pgherd.disk.trouble"));
    }

    #[test]
    fn the_newest_events_are_retained() {
        let feed = feed(1..=EVENTS_KEPT as u64 + 10);
        assert_eq!(
            feed.ends().map(|(first, last)| (first.seq, last.seq)),
            Some((11, EVENTS_KEPT as u64 + 10))
        );
        let last = EVENTS_KEPT as u64 + 10;
        assert_eq!(
            seqs(&feed.newest(2, |event| event.kind == "pgherd.k0")),
            [last - 2, last]
        );
        assert_eq!(*feed.watch().borrow(), Some(last));
        feed.close();
        feed.push(Event {
            id: EventId {
                term: 2,
                seq: last + 1,
            },
            kind: "pgherd.x".into(),
            text: "{}".into(),
        });
        assert_eq!(*feed.watch().borrow(), None, "the feed stays closed");
    }
}
