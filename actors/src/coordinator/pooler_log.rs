//! Reports each cluster-wide PgBouncer pause that this node requested as the leader.

use super::Coordinator;
use pgherd_api::events::{PgBouncerPaused, PgBouncerResumed};
use pgherd_kernel::{Change, PauseFailures};
use pgherd_messages::events::EventInput;
use pgherd_types::{Instant, log_warning, millis};
use serde_json::json;

/// What was already reported.
#[derive(Default)]
pub(super) struct PoolerLog {
    change: Option<Change>,
}

impl Coordinator {
    pub(super) fn report_poolers(&mut self, now: Instant) {
        let (change, failures) = self
            .kernel
            .pooler_pause()
            .map(|(change, failures)| (change.clone(), failures))
            .unzip();
        let before = std::mem::replace(&mut self.pooler_log.change, change.clone());
        match (before, change) {
            (Some(before), Some(change)) if !before.stops && change.stops => {
                self.report_pause(&change, failures.unwrap_or_default(), now);
            }
            (Some(before), None) => {
                let waited = now.since(before.since);
                self.metrics.clients_waited(waited);
                log::info!("PgBouncer clients resumed after {} ms", waited.as_millis());
                self.links.events.send(EventInput::Happened(
                    "pgbouncer.resumed",
                    json!(PgBouncerResumed {
                        waited_ms: Some(millis(waited)),
                        stopped: before.stops
                    }),
                ));
            }
            _ => {}
        }
    }

    /// Called just before PostgreSQL stops.
    fn report_pause(&self, change: &Change, failures: PauseFailures, now: Instant) {
        let PauseFailures {
            failed,
            busy,
            problems,
        } = failures;
        if !failed.is_empty() {
            log_warning!(
                "stopping PostgreSQL although these PgBouncers could not be paused: {}",
                failed.join(", "),
                hint = "see the logs of their members"
            );
        }
        if !busy.is_empty() {
            log_warning!(
                "stopping PostgreSQL and terminating transactions that exceeded \
                 pgbouncer.pause_timeout at {}",
                busy.join(", "),
                hint = "raise pause_timeout, or set on_pause_timeout: cancel"
            );
        }
        for problem in &problems {
            log::warn!("stopping PostgreSQL despite a PgBouncer problem on member {problem}");
        }
        let took_ms = millis(now.since(change.since));
        self.links.events.send(EventInput::Happened(
            "pgbouncer.paused",
            json!(PgBouncerPaused {
                took_ms,
                failed,
                busy,
                problems
            }),
        ));
    }
}
