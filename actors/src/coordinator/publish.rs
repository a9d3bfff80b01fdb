//! Publishes the outcome of a step: in the log, the metrics, the node's status and the event log.

use super::{Coordinator, conditions, read_log, reason_log, sync_log};
use pgherd_kernel::{Breach, Status};
use pgherd_messages::events::EventInput;
use pgherd_types::{NodeStatus, Now, log_error};
use std::sync::Arc;

impl Coordinator {
    pub(super) fn publish(&mut self, step: &Status, now: Now) {
        if let Some(Breach { id, what }) = &step.breach {
            self.metrics.breach();
            log_error!(
                target: "critical",
                "a decision would violate invariant {id} ({what}); applying the safe fallback \
                 instead",
                hint = "please report this as a bug"
            );
            debug_assert!(false, "invariant {id}: {what}");
        }
        self.metrics.decided(step.is_fencing);
        let mut status = NodeStatus {
            scope: self.scope.clone(),
            dcs_last_seen: self.dcs_last_seen,
            dcs_survey: self.dcs_survey.clone(),
            counts: self.metrics.counts(),
            ..self.kernel.status(&step.reason, now)
        };
        if reason_log::is_planned_election(&status) {
            // The hints are about an election that does not end, and suggest a loss of data.
            status.reason.text = status.reason.text.without_hint();
        }
        self.lasting.stepped(&self.kernel, &mut status);
        conditions::update(&step.reason, &status);
        status.conditions = conditions::active(&status);
        let status = Arc::new(status);
        self.failover_log
            .published(&step.reason, &self.status.load(), &status);
        if let Some(cause) = status.resignation
            && self.status.load().resignation != Some(cause)
        {
            log::warn!("{}; requesting an early failover", cause.text());
        }
        read_log::published(&self.status.load(), &status);
        self.reason_log.decided(&step.reason, &status);
        self.slow_network
            .found(status.slow_network.as_ref(), &self.links.events);
        // The slots are unknown while PostgreSQL is unresponsive.
        if self
            .kernel
            .postgres()
            .is_some_and(|it| it.running().is_some())
        {
            self.slot_log
                .notes(&status.slot_notes, status.safe_slot_copies());
        }
        self.fence.published(&status);
        self.status.store(status.clone());
        // Callbacks move addresses, so they must not run until the agent manages PostgreSQL.
        if self.records.unmanaged.is_none() {
            self.links.callbacks.published(&status);
        }
        self.links.events.send(EventInput::Status(status));
        self.report_poolers(now.mono);
        self.sync_log
            .commits_wait(step.commits_wait, self.kernel.postgres());
        self.sync_log
            .subscriptions(self.kernel.settings().sync_mode(), self.kernel.postgres());
        sync_log::duplicate_names(&self.kernel.duplicate_standby_names(now.mono));
    }
}
