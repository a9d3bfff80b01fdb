//! The age of a major upgrade's phase.

use pgherd_api::events::CloudEvent;
use pgherd_assessment::operation_progress::active_upgrade;
use pgherd_messages::events::EventFeed;
use pgherd_types::{Cluster, WallTime};
use std::time::Duration;

/// How long the upgrade has been in its phase. The DCS has no timestamp, so it is taken from the
/// event log; `None` if this agent did not see the phase begin.
pub fn age(feed: &EventFeed, cluster: &Cluster, now: WallTime) -> Option<Duration> {
    let (id, phase) = (
        cluster.operation.as_ref()?.id,
        active_upgrade(cluster)?.phase,
    );
    let newest = feed.newest(1, |event| event.kind == "pgherd.upgrade.phase");
    let event: CloudEvent = serde_json::from_str(&newest.first()?.text).ok()?;
    let began = event.time.parse::<jiff::Timestamp>().ok()?;
    let age = u64::try_from(now.0 - began.as_millisecond()).ok()?;
    (event.data["id"] == id && event.data["phase"] == phase.as_str())
        .then(|| Duration::from_millis(age))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_messages::events::{Event, EventId};
    use pgherd_testkit::status::upgrade;
    use pgherd_types::UpgradePhase::{Linking, Switching};
    use serde_json::json;

    #[test]
    fn the_age_of_a_phase_comes_from_its_event() {
        let feed = EventFeed::default();
        let data = json!({"id": 7, "phase": "linking"});
        feed.push(Event {
            id: EventId { term: 1, seq: 1 },
            kind: "pgherd.upgrade.phase".into(),
            text: json!({"time": "1970-01-01T00:00:10.000Z", "data": data}).to_string(),
        });
        let age = |phase| {
            let cluster = Cluster {
                operation: Some(upgrade(phase)),
                ..Cluster::default()
            };
            age(&feed, &cluster, WallTime(70_000))
        };
        assert_eq!(
            (age(Linking), age(Switching)),
            (Some(Duration::from_secs(60)), None)
        );
    }
}
