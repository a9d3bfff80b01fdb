//! Operations from before an agent restart, reconstructed from their start and end events. A start
//! without an end means that the agent stopped during the operation.

use pgherd_api::events::CloudEvent;
use pgherd_api::operations::{OperationDetails, OperationState, OperationStatus};
use pgherd_messages::events::EventFeed;

/// Types of the events about operations in the background.
pub const ACCEPTED: &str = "request.accepted";
pub const ENDED: &str = "request.ended";

/// The recorded result of an operation.
pub fn document(id: &str, feed: &EventFeed) -> Option<OperationDetails> {
    let events = feed.after(0, usize::MAX).events;
    let found = |kind: &str| {
        let of_kind = events
            .iter()
            .filter(|event| event.kind.strip_prefix("pgherd.") == Some(kind));
        // The data of both events is a subset of the status.
        of_kind
            .filter_map(|event| serde_json::from_str::<CloudEvent>(&event.text).ok())
            .map(|event| (event.time, OperationStatus::from(&event.data)))
            .find(|(_, data)| data.id == id)
    };
    let (begun, accepted) = found(ACCEPTED)?;
    let (ended, result) = found(ENDED).unzip();
    let lost = "pgherd stopped during this operation; GET /events shows what happened";
    let result = result.unwrap_or_else(|| OperationStatus {
        state: Some(OperationState::Lost),
        text: Some(lost.to_owned()),
        ..OperationStatus::default()
    });
    Some(OperationDetails {
        status: OperationStatus {
            id: accepted.id,
            operation: accepted.operation,
            from: accepted.from,
            begun,
            ended,
            ..result
        },
        phases: Vec::new(),
        progress: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_messages::events::{Event, EventId};
    use serde_json::{Value, json};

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
        let lost = json!(document("1-1", &feed));
        assert_eq!(
            (&lost["state"], &lost["operation"]),
            (&json!("lost"), &json!("restart")),
            "{lost}"
        );
        let ended = json!(document("1-2", &feed));
        assert_eq!(
            (&ended["state"], &ended["status"], &ended["took_ms"]),
            (&json!("failed"), &json!(503), &json!(7))
        );
        assert!(document("1-3", &feed).is_none());
    }
}
