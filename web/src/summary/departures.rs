//! Members that left the cluster recently. The DCS keeps no trace of an expired member key, so they
//! are taken from the event log, which survives a restart of the agent.

use pgherd_api::events::CloudEvent;
use pgherd_assessment::summary::Departures;
use pgherd_messages::events::{Event, EventFeed};
use pgherd_types::WallTime;

/// A failed member cannot be distinguished from a decommissioned one, so the warning must expire.
const REPORTED_FOR_MS: i64 = 30 * 60 * 1000;
const EVENTS_MAX: usize = 64;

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

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_messages::events::EventId;
    use serde_json::json;

    #[test]
    fn a_departure_is_reported_for_half_an_hour() {
        let feed = EventFeed::default();
        for (seq, name, minute) in [(1, "old", 10), (2, "pg3", 40)] {
            let time = format!("1970-01-01T00:{minute}:00Z");
            feed.push(Event {
                id: EventId { term: 1, seq },
                kind: "pgherd.member.lost".into(),
                text: json!({"time": time, "data": {"member": name}}).to_string(),
            });
        }
        let departures = recent(&feed, WallTime(41 * 60 * 1000));
        assert_eq!(Vec::from_iter(departures.keys()), ["pg3"]);
    }
}
