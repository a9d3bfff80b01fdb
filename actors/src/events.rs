//! The event log of this node.
//!
//! A dedicated thread compares each published status with the previous one, numbers the resulting
//! events, stores them beside the data directory and passes them to readers. Events therefore
//! always agree with the REST API. The coordinator never waits for this thread: if a status is
//! skipped, the next one shows the same change.
//!
//! - The sequence number in an event ID gives the order. The timeline that precedes it identifies
//!   the leadership term on all nodes, until a major upgrade restarts the timelines.
//! - Readers consume events from memory at their own pace, so a slow reader delays nothing else.
//! - Files are written without `fsync`. A machine crash can lose the latest events, but no data.
//! - A webhook stores its position after each delivery, so delivery is at least once across a
//!   restart.

mod changes;
mod position;
mod store;
mod webhooks;

pub use webhooks::run as run_webhook;

use changes::{Changes, Happening};
use pgherd_api::events::CloudEvent;
use pgherd_assessment::operation_progress::timestamp_ms;
use pgherd_messages::events::{Event, EventFeed, EventId, EventInput, EventSink};
use pgherd_types::{NodeStatus, WallTime};
use serde_json::{Value, json};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use store::Store;

/// Beyond this many inputs, statuses are skipped: the next one shows the same changes.
const QUEUE_MAX: usize = 256;
/// Event data beyond this size is omitted.
const DATA_BYTES_MAX: usize = 16 << 10;

/// Reads the earlier events from this directory, and starts the thread that records new ones.
pub fn start(directory: &Path, scope: &str, name: &str) -> io::Result<(EventSink, EventFeed)> {
    let feed = EventFeed::default();
    let mut recorder = Recorder::new(
        Store::open(directory),
        feed.clone(),
        format!("/pgherd/{scope}/{name}"),
    );
    recorder.happened(Happening::new(
        "agent.started",
        json!({"version": pgherd_types::PRODUCT_VERSION}),
    ));
    let (to, input) = sync_channel(QUEUE_MAX);
    let sink = EventSink::new(to);
    let lost = sink.lost();
    std::thread::Builder::new()
        .name("events".to_owned())
        .spawn(move || recorder.run(&input, &lost))?;
    Ok((sink, feed))
}

struct Recorder {
    store: Store,
    feed: EventFeed,
    source: String,
    last: EventId,
    changes: Changes,
}

impl Recorder {
    fn new((store, before): (Store, Vec<Event>), feed: EventFeed, source: String) -> Self {
        let last = before.last().map(|event| event.id).unwrap_or_default();
        before.into_iter().for_each(|event| feed.push(event));
        Self {
            store,
            feed,
            source,
            last,
            changes: Changes::default(),
        }
    }

    /// Runs until all senders are gone.
    fn run(mut self, input: &Receiver<EventInput>, lost: &AtomicU64) {
        while let Ok(input) = input.recv() {
            match lost.swap(0, Ordering::Relaxed) {
                0 => {}
                count => self.happened(Happening::new("events.lost", json!({"lost": count}))),
            }
            match input {
                EventInput::Status(status) => {
                    self.last.term = self.last.term.max(term(&status));
                    let happened = self.changes.seen(&status);
                    happened
                        .into_iter()
                        .for_each(|happening| self.happened(happening));
                }
                EventInput::Happened(kind, data) => self.happened(Happening::new(kind, data)),
            }
        }
    }

    fn happened(&mut self, happening: Happening) {
        self.last.seq += 1;
        log::debug!("event {}: {}", happening.kind, happening.data);
        // This is the only notice of a change that `edit-config` has written to the DCS.
        if let ("config.recorded", Some(author)) =
            (happening.kind, happening.data["author"].as_str())
        {
            let version = &happening.data["version"];
            log::info!("version {version} of the dynamic configuration was written by {author}");
        }
        let event = self.event(happening, pgherd_clock::wall());
        self.store.append(&event.text);
        self.feed.push(event);
    }

    /// The event as a CloudEvent 1.0.
    fn event(&self, Happening { kind, data }: Happening, at: WallTime) -> Event {
        let kind = format!("pgherd.{kind}");
        let size = data.to_string().len();
        let data = if size > DATA_BYTES_MAX {
            json!({"left_out_bytes": size})
        } else {
            data
        };
        let document = CloudEvent {
            specversion: "1.0".to_owned(),
            id: Some(self.last.to_string()),
            source: self.source.clone(),
            kind: kind.clone(),
            time: timestamp_ms(at),
            datacontenttype: "application/json".to_owned(),
            data,
        };
        Event {
            id: self.last,
            kind,
            text: json!(document).to_string(),
        }
    }
}

fn term(status: &NodeStatus) -> u32 {
    let of_cluster = status.cluster().and_then(|it| it.latest_timeline());
    of_cluster
        .max(status.timeline)
        .map_or(0, |timeline| timeline.0)
}

fn read(line: &str) -> Option<Event> {
    let document: Value = serde_json::from_str(line).ok()?;
    let id = document["id"].as_str()?.parse().ok()?;
    Some(Event {
        id,
        kind: document["type"].as_str()?.to_owned(),
        text: line.to_owned(),
    })
}

#[cfg(test)]
mod tests;
