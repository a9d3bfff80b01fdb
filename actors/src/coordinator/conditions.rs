//! Raises the conditions that follow from the node's status, and passes the conditions of all
//! components to the member key.

use super::{Coordinator, reason_log, slot_log, unguarded_consumers};
use crate::conditions::node::*;
use crate::mailbox;
use actix::prelude::*;
use pgherd_assessment::conditions::backup_unconfigured;
use pgherd_assessment::operation_progress::is_planned_stop;
use pgherd_conditions::member_key::{BACKUP_UNCONFIGURED, MEMBER_WARNING};
use pgherd_kernel::{Observation, Reason};
use pgherd_types::{Condition, NodeStatus, RunningServer, ServerPhase, Severity};
use std::time::Duration;

/// Also limits how often a flapping condition rewrites the member key.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

impl Coordinator {
    pub(super) fn watch_conditions(&mut self, ctx: &mut Context<Self>) {
        let due = async {
            pgherd_conditions::may_change().await;
            tokio::time::sleep(PUBLISH_INTERVAL).await;
        };
        mailbox::after(ctx, due, |(), coordinator, ctx| {
            let status = coordinator.status.load_full();
            let active = active(&status);
            if active != coordinator.kernel.me().conditions || active != status.conditions {
                coordinator.turn(Observation::Conditions(active), ctx);
            }
            coordinator.watch_conditions(ctx);
        });
    }
}

/// What would impair a primary is only advice for a standby that is never promoted.
pub fn active(status: &NodeStatus) -> Vec<Condition> {
    let mut conditions = pgherd_conditions::active();
    if !status.tags.allows_promotion() && status.leader_until.is_none() {
        for condition in conditions.iter_mut().filter(|it| it.impairs_primary) {
            (condition.severity, condition.impairs_primary) = (Severity::Advice, false);
        }
        conditions.sort_by_key(|it| it.severity.rank());
    }
    conditions
}

pub fn update(reason: &Reason, status: &NodeStatus) {
    const NO_WATCHDOG: &str = "the required watchdog cannot be used";
    MEMBER_WARNING.set_all(status.troubles.iter().cloned());
    OPERATION_FAILING.set(status.failing_operation.as_ref());
    MEMBER_STUCK.set(is_stuck(reason, status).then_some(&status.reason.text));
    let server = promotable_server(status);
    let is_paused = server.is_some_and(|it| it.replay_paused && it.replay_held_up.is_none());
    REPLAY_PAUSED.set(is_paused.then_some("WAL replay is paused"));
    REPLAY_STALLED.set(server.and_then(|it| it.replay_stall.as_ref()));
    WATCHDOG_UNUSABLE.set(status.watchdog_failed.then_some(NO_WATCHDOG));
    DCS_FAILURE.set_all(status.dcs_survey.failures.iter().enumerate());
    slot_log::update_conditions(&status.slot_notes);
    slot_log::update_unmanaged(status);
    unguarded_consumers::update(status);
    BACKUP_UNCONFIGURED.set(
        status.cluster.as_ref().and_then(|(cluster, _)| {
            backup_unconfigured(cluster, cluster.members.get(&status.name)?)
        }),
    );
}

fn promotable_server(status: &NodeStatus) -> Option<&RunningServer> {
    let may_lead = status.tags.allows_promotion() || status.leader_until.is_some();
    let server = status.running();
    server.filter(|_| may_lead && status.operation.is_none())
}

fn is_stuck(reason: &Reason, status: &NodeStatus) -> bool {
    let Some((cluster, _)) = &status.cluster else {
        return false;
    };
    let is_explained = status.operation.is_some()
        || status.failing_operation.is_some()
        || status
            .troubles
            .iter()
            .any(|(subject, _)| *subject == "server")
        || status.dcs_lost_since.is_some()
        || is_planned_stop(cluster, &status.name);
    let stays_stopped = status.phase == ServerPhase::Stopped && !status.settings.pause;
    !is_explained && (stays_stopped || reason_log::severity(reason) <= log::Level::Warn)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_conditions::Kind;

    #[test]
    fn nofailover_turns_what_only_a_primary_needs_into_advice() {
        static KIND: Kind = Kind {
            id: "of_a_primary",
            impairs_primary: true,
            ..Kind::DEFAULT
        };
        KIND.raise("failed");
        let severity =
            |status: &NodeStatus| Some(active(status).iter().find(|it| it.id == KIND.id)?.severity);
        let mut status = NodeStatus::default();
        assert_eq!(severity(&status), Some(Severity::Warning));
        status.tags.nofailover = true;
        assert_eq!(severity(&status), Some(Severity::Advice));
        status.leader_until = Some(status.turned_at);
        assert_eq!(severity(&status), Some(Severity::Warning));
    }
}
