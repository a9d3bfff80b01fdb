//! Members that left the cluster recently. The DCS keeps no trace of an expired member key, so they
//! are taken from the event log, which survives a restart of the agent.

use pgherd_api::events::CloudEvent;
use pgherd_messages::events::{Event, EventFeed};
use pgherd_types::WallTime;
use std::collections::BTreeMap;

/// A failed member cannot be distinguished from a decommissioned one, so the warning must expire.
const REPORTED_FOR_MS: i64 = 30 * 60 * 1000;
const EVENTS_MAX: usize = 64;

/// The time of each member's latest departure in RFC 3339 format, by name. The member may have
/// rejoined since.
pub type Departures = BTreeMap<String, String>;

pub fn recent(feed: &EventFeed, now: WallTime) -> Departures {
    let departure = |event: &Event| {
        let event: CloudEvent = serde_json::from_str(&event.text).ok()?;
        let (name, time) = (event.data["member"].as_str()?, &event.time);
        let at = time.parse::<jiff::Timestamp>().ok()?.as_millisecond();
        (now.0 - at < REPORTED_FOR_MS).then(|| (name.to_owned(), time.to_owned()))
    };
    feed.newest(EVENTS_MAX, |event| event.kind == "pgherd.member.lost")
        .iter()
        .filter_map(|event| departure(event))
        .collect()
}
