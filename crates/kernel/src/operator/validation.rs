//! Operator requests to this node: their validation and their results.

use crate::lineage::precedes_restore;
use crate::state::operator_requests::PendingRequest;
use crate::state::view::{FinishedOperation, RunningOperation};
use crate::sync::{Waiver, waiver};
use crate::{View, checkpoint, cluster_operation};
use alloc::borrow::ToOwned;
use core::time::Duration;
use pgherd_types::{
    Error, Instant, NodeRequest, NodeRequestResult, Operation, OperationEnd, RequestId,
    RestartFilter, RestartRequest, Role, ScheduledRestart, Server, err,
};

/// The time allowed for the short steps of a restart, in addition to the start timeout.
const STEP_ALLOWANCE: Duration = Duration::from_secs(60);

/// Checks whether the request is acceptable now. The error is the response to the client.
pub fn validate(view: &View, request: &NodeRequest, now: Instant) -> Result<(), NodeRequestResult> {
    match request {
        NodeRequest::Restart(RestartRequest { filter, .. }) => {
            not_busy(view)?;
            if cluster_operation::verdict(view, now).is_some() {
                let cluster = view.cluster.get();
                let is_restore =
                    precedes_restore(view) || cluster.is_some_and(|it| it.restore().is_some());
                let what = if is_restore {
                    "restore"
                } else {
                    "major upgrade"
                };
                return Err(NodeRequestResult::Busy(what.to_owned()));
            }
            if view.postgres.get().is_none_or(|p| p.control().is_none()) {
                return Err(NodeRequestResult::Failed(err!(
                    "restart failed: the data directory is not initialized",
                    hint = "wait for the clone to complete"
                )));
            }
            let writable = view.may_be_writable();
            if view.settings.pause && writable && !view.leads(now) {
                let cause = err!(
                    "restart failed: this primary does not hold the leader lock and would restart read-only",
                    hint = "leave maintenance mode first (pgherd resume)"
                );
                return Err(NodeRequestResult::Failed(cause.to_owned()));
            }
            if !filter_holds(view, filter, now) {
                return Err(NodeRequestResult::ConditionsNotMet);
            }
            match refuses_restart(view) {
                Some(cause) => {
                    Err(NodeRequestResult::SettingsRefused(cause.reword(|cause| {
                        format!("{cause}; PostgreSQL was not stopped")
                    })))
                }
                None => Ok(()),
            }
        }
        NodeRequest::ScheduleRestart(_) if view.settings.pause => Err(NodeRequestResult::Paused),
        NodeRequest::ScheduleRestart(_) if view.operator.scheduled_restart().is_some() => {
            Err(NodeRequestResult::AlreadyScheduled)
        }
        NodeRequest::ScheduleRestart(_) => Ok(()),
        NodeRequest::CancelRestart if checkpoint::postpones_restart(view, now) => Ok(()),
        NodeRequest::CancelRestart if view.operator.scheduled_restart().is_none() => {
            Err(NodeRequestResult::NothingScheduled)
        }
        NodeRequest::CancelRestart | NodeRequest::CancelReinitialization => Ok(()),
        NodeRequest::ContinueWithoutStandby => {
            waiver::validate(view, now).map_err(NodeRequestResult::Failed)
        }
        NodeRequest::Reinitialize { force, .. } => {
            let leader = view.leader_key().ok_or(NodeRequestResult::NoLeader)?;
            if leader.name == view.me.name || view.leads(now) {
                return Err(NodeRequestResult::IsLeader);
            }
            if cluster_operation::restore::is_needed_for_revert(view) {
                let cause = err!(
                    "this member keeps the data from before the restore",
                    hint = "run pgherd restore --finish first"
                );
                return Err(NodeRequestResult::Failed(cause.to_owned()));
            }
            if *force { Ok(()) } else { not_busy(view) }
        }
    }
}

/// Why the running server would fail to restart with its current configuration, if it would.
pub fn refuses_restart(view: &View) -> Option<&Error> {
    view.running()?.refuses_restart.as_ref()
}

/// Checks that no operation or other request is in progress.
pub fn not_busy(view: &View) -> Result<(), NodeRequestResult> {
    match (&view.operation, view.operator.pending()) {
        _ if view.shutdown_requested_at.is_some() => {
            Err(NodeRequestResult::Busy("shutdown".to_owned()))
        }
        (Some(running), None) if ends_soon(view, running) => Ok(()),
        (Some(running), _) => Err(NodeRequestResult::Busy(
            running.operation.description().to_owned(),
        )),
        (None, Some(PendingRequest::Restart { .. })) => {
            Err(NodeRequestResult::Busy("restart".to_owned()))
        }
        (None, Some(PendingRequest::Reinitialize { .. })) => {
            Err(NodeRequestResult::Busy("reinitialize".to_owned()))
        }
        (None, None) => Ok(()),
    }
}

/// A request waits for a brief operation that the previous command may have caused. For example,
/// a reload can change a standby's recovery parameters.
fn ends_soon(view: &View, running: &RunningOperation) -> bool {
    matches!(running.operation, Operation::Follow { upstream: Some(_) })
        || has_promoted(view, running)
}

/// Whether the operation is a promotion that has already made PostgreSQL writable.
pub(crate) fn has_promoted(view: &View, running: &RunningOperation) -> bool {
    let serving = view.serving();
    matches!(running.operation, Operation::Promote { .. })
        && serving.is_some_and(|server| !server.in_recovery)
}

/// Whether all conditions of a restart hold.
pub fn filter_holds(view: &View, filter: &RestartFilter, now: Instant) -> bool {
    let running = view.running();
    let role = crate::report::member::role(view, now);
    let same = |wanted: Role| wanted == role || (wanted == Role::Primary && role == Role::Promoted);
    filter.role.is_none_or(same)
        && filter
            .below_version
            .is_none_or(|version| running.is_some_and(|r| r.server_version < version))
        && (!filter.pending_only || running.is_some_and(|r| r.pending_restart))
}

/// The scheduled restart, if it is due now.
pub fn due(view: &View, now: pgherd_types::Now) -> Option<&ScheduledRestart> {
    view.operator
        .scheduled_restart()
        .filter(|restart| restart.at <= now.wall && !view.settings.pause)
}

/// Whether the restart was scheduled for the running postmaster. After another restart it is no
/// longer needed.
pub fn same_server(view: &View, restart: &ScheduledRestart) -> bool {
    let running = view.running();
    let known = !restart.postmaster_start_time.is_empty();
    running.is_none_or(|r| !known || r.postmaster_start_time == restart.postmaster_start_time)
}

/// The result of the pending restart, if it has finished.
pub fn restart_ended(view: &View, now: Instant) -> Option<(Option<RequestId>, NodeRequestResult)> {
    let Some(PendingRequest::Restart {
        id,
        stopped_at,
        failed,
        ..
    }) = view.operator.pending()
    else {
        return None;
    };
    if let Some(cause) = failed {
        return Some((*id, NodeRequestResult::Failed(cause.clone())));
    }
    let overdue = overdue_at(view, now).filter(|at| now >= *at);
    let overdue = overdue.map(|_| (*id, NodeRequestResult::StillStarting));
    let Some(stopped_at) = *stopped_at else {
        return overdue;
    };
    let serves = view
        .postgres
        .get()
        .filter(|p| p.observed_at >= stopped_at)
        .is_some_and(|p| p.serving().is_some());
    if serves && view.operation.is_none() {
        let end = refuses_restart(view).map_or(NodeRequestResult::Done, |cause| {
            NodeRequestResult::SettingsRefused(cause.reword(|cause| {
                format!("{cause}; PostgreSQL is running with the last working configuration")
            }))
        });
        return Some((*id, end));
    }
    match view.ended.as_ref().filter(|ended| ended.at >= stopped_at) {
        Some(ended) if starts(&ended.operation) && !start_continues(ended) => {
            let cause = ended
                .end
                .failure()
                .cloned()
                .unwrap_or("the start was cancelled".into());
            Some((
                *id,
                NodeRequestResult::Failed(err!("restart failed", source = cause)),
            ))
        }
        _ => overdue,
    }
}

/// When the pending restart times out. The checkpoints and the shutdown do not count, because they
/// are bounded by their lack of progress.
pub fn overdue_at(view: &View, now: Instant) -> Option<Instant> {
    let Some(PendingRequest::Restart {
        timeout,
        at,
        stopped_at,
        ..
    }) = view.operator.pending()
    else {
        return None;
    };
    let is_stopping = view.operation.as_ref().is_some_and(|it| it.is_stop());
    if stopped_at.is_none() && (is_stopping || checkpoint::postpones_restart(view, now)) {
        return None;
    }
    let checkpointed_at = view.checkpoints.completed_for(*at).map(|(_, end)| end);
    let since = stopped_at.or(checkpointed_at).unwrap_or(*at);
    Some(since + timeout.unwrap_or(view.settings.start_timeout()) + STEP_ALLOWANCE)
}

/// Whether the server has started or is still starting. Cancelling the start of a standby only
/// stops waiting for it.
fn start_continues(ended: &FinishedOperation) -> bool {
    let standby = matches!(ended.operation, Operation::StartReplica { .. });
    ended.end == OperationEnd::Done || (standby && ended.end == OperationEnd::Cancelled)
}

fn starts(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::StartPrimary | Operation::StartReplica { .. }
    )
}

impl View {
    /// Records an accepted request.
    pub(crate) fn requested(&mut self, id: RequestId, request: NodeRequest, now: Instant) {
        match request {
            NodeRequest::Restart(request) => {
                self.operator.begin_restart(Some(id), request.timeout, now);
                let down = self.is_stopped();
                // A stopped server needs no shutdown, and earlier start attempts are disregarded.
                if down {
                    self.operator.server_stopped(now);
                    self.ended.take_if(|ended| ended.is_failed_start());
                }
            }
            NodeRequest::ScheduleRestart(restart) => self.operator.schedule(Some(restart)),
            NodeRequest::CancelRestart => {
                self.operator.schedule(None);
                if checkpoint::postpones_restart(self, now) {
                    let cause = err!("it was canceled during the checkpoint");
                    self.operator.restart_failed(&cause);
                }
            }
            NodeRequest::Reinitialize { from_leader, .. } => {
                self.operator.begin_reinitialization(from_leader, now);
            }
            NodeRequest::CancelReinitialization => self.operator.cancel_reinitialization(now),
            NodeRequest::ContinueWithoutStandby if self.sync.waiver == Waiver::Granted => {}
            NodeRequest::ContinueWithoutStandby => self.sync.waiver = Waiver::requested(now),
        }
    }

    /// Whether a restart is pending and the server has not yet been stopped for it.
    pub(crate) fn must_stop_to_restart(&self) -> bool {
        let running = self
            .postgres
            .get()
            .is_some_and(|p| p.server != Server::Stopped);
        running
            && matches!(
                self.operator.pending(),
                Some(PendingRequest::Restart {
                    stopped_at: None,
                    failed: None,
                    ..
                })
            )
    }
}
