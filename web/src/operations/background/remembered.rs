//! Operations from before an agent restart, reconstructed from their start and end events. A start
//! without an end means that the agent stopped during the operation.

use pgherd_messages::events::EventFeed;
use serde_json::{Value, json};

/// Types of the events about operations in the background.
pub const ACCEPTED: &str = "request.accepted";
pub const ENDED: &str = "request.ended";

/// The recorded result of an operation.
pub fn document(id: &str, feed: &EventFeed) -> Option<Value> {
    let events = feed.after(0, usize::MAX).events;
    let found = |kind: &str| {
        let of_kind = events
            .iter()
            .filter(|event| event.kind.strip_prefix("pgherd.") == Some(kind));
        let mut documents =
            of_kind.filter_map(|event| serde_json::from_str::<Value>(&event.text).ok());
        documents.find(|document| document["data"]["id"] == id)
    };
    let began = found(ACCEPTED)?;
    let ended = found(ENDED);
    let end = |key: &str| {
        ended
            .as_ref()
            .map_or(Value::Null, |ended| ended["data"][key].clone())
    };
    let (state, text) = match &ended {
        Some(ended) => (ended["data"]["state"].clone(), end("text")),
        None => (
            "lost".into(),
            "pgherd stopped during this operation; GET /events shows what happened".into(),
        ),
    };
    Some(json!({
        "id": id,
        "operation": began["data"]["operation"],
        "from": began["data"]["from"],
        "state": state,
        "begun": began["time"],
        "ended": ended.as_ref().map(|ended| ended["time"].clone()),
        "took_ms": end("took_ms"),
        "status": end("status"),
        "text": text,
        "phases": [],
        "progress": null,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_messages::events::{Event, EventId};

    #[test]
    fn a_finished_operation_is_found_and_an_unfinished_one_is_lost() {
        let feed = EventFeed::default();
        let push = |seq, kind: &str, data: Value| {
            let text = json!({"time": "2026-01-01T00:00:00Z", "data": data}).to_string();
            feed.push(Event {
                id: EventId { term: 1, seq },
                kind: format!("pgherd.{kind}"),
                text,
            });
        };
        push(
            1,
            ACCEPTED,
            json!({"id": "1-1", "operation": "restart", "from": "10.0.0.9"}),
        );
        push(
            2,
            ACCEPTED,
            json!({"id": "1-2", "operation": "switchover", "from": "10.0.0.9"}),
        );
        push(
            3,
            ENDED,
            json!({"id": "1-2", "state": "failed", "status": 503, "text": "no", "took_ms": 7}),
        );
        let lost = document("1-1", &feed).unwrap();
        assert_eq!(
            (&lost["state"], &lost["operation"]),
            (&json!("lost"), &json!("restart")),
            "{lost}"
        );
        let ended = document("1-2", &feed).unwrap();
        assert_eq!(
            (&ended["state"], &ended["status"], &ended["took_ms"]),
            (&json!("failed"), &json!(503), &json!(7))
        );
        assert_eq!(document("1-3", &feed), None);
    }
}
