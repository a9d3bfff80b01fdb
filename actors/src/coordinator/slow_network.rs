//! Reports once when the leader's network becomes slow and once when it recovers.

use pgherd_messages::events::{EventInput, EventSink};
use pgherd_types::SlowNetwork;
use serde_json::json;

/// What was already reported.
#[derive(Default)]
pub(super) struct SlowNetworkLog(Option<SlowNetwork>);

impl SlowNetworkLog {
    pub fn found(&mut self, found: Option<&SlowNetwork>, events: &EventSink) {
        if found == self.0.as_ref() {
            return;
        }
        match found {
            Some(slow) => log::warn!("{}", slow.warning()),
            None => log::info!("the network of this node is no longer reported as slow"),
        }
        let better = found.map(|slow| &slow.better);
        events.send(EventInput::Happened(
            "network.slow",
            json!({"better": better, "text": found.map(SlowNetwork::warning)}),
        ));
        self.0 = found.cloned();
    }
}
