//! `GET /events`, and the data of the events that clients interpret.

use crate::Verbatim;
use pgherd_types::Error;
use serde_json::{Value, json};

document! {
    pub struct EventList {
        /// Oldest first.
        #[schema(value_type = Vec<CloudEvent>)]
        events: Vec<Verbatim<CloudEvent>>,
        /// The ID of the oldest retained event.
        #[schema(required)]
        first: Option<String>,
        /// The ID of the newest event.
        #[schema(required)]
        last: Option<String>,
        /// The number of requested events that are no longer retained.
        missed: u64,
    }

    /// An event in the format of CloudEvents 1.0.
    pub struct CloudEvent {
        specversion: String,
        #[schema(value_type = String)]
        id: Option<String>,
        source: String,
        /// For example `pgherd.leader.elected`.
        kind = "type": String,
        time: String,
        datacontenttype: String,
        data: Value,
    }

    /// The data of `pgbouncer.paused`.
    pub struct PgBouncerPaused {
        took_ms: u64,
        /// The poolers that could not be paused.
        failed: Vec<String>,
        /// The poolers whose transactions exceeded `pause_timeout`.
        busy: Vec<String>,
        #[schema(value_type = Vec<String>)]
        problems: Vec<Error>,
    }

    /// The data of `pgbouncer.resumed`.
    pub struct PgBouncerResumed {
        waited_ms: Option<u64>,
        /// PostgreSQL was stopped during the pause.
        stopped: bool,
    }
}

impl EventList {
    /// Serializes a list from the JSON texts in the event log, without parsing them. `ends` are the
    /// fields `first` and `last`.
    pub fn text(events: &[&str], ends: Option<(String, String)>, missed: u64) -> String {
        let (first, last) = ends.unzip();
        let (events, first, last) = (events.join(", "), json!(first), json!(last));
        format!(r#"{{"events": [{events}], "first": {first}, "last": {last}, "missed": {missed}}}"#)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_matches_the_type_and_unknown_fields_of_an_event_are_kept() {
        let event = r#"{"new":1,"id":"1.2"}"#;
        let text = EventList::text(&[event], Some(("1.1".into(), "1.2".into())), 3);
        let list: EventList = serde_json::from_str(&text).unwrap();
        assert_eq!(list.events[0].parsed().id, list.last);
        assert_eq!(json!(list).to_string(), text.replace(' ', ""));
    }

    #[test]
    fn the_keys_of_an_event_are_stable() {
        assert_eq!(
            json!(CloudEvent::default()).to_string(),
            r#"{"specversion":"","id":null,"source":"","type":"","time":"","datacontenttype":"","data":null}"#
        );
    }
}
