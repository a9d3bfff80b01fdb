//! The progress of operators' requests to this node.

use core::time::Duration;
use pgherd_types::{
    Error, Instant, Operation, OperationEnd, RefusedRequest, RequestId, ScheduledRestart, err,
};

/// An operator's request in progress.
#[derive(Clone, PartialEq, Debug)]
pub enum PendingRequest {
    Restart {
        /// `None` for a restart that no client is waiting for, such as a scheduled one.
        id: Option<RequestId>,
        /// How long the start may take.
        timeout: Option<Duration>,
        at: Instant,
        stopped_at: Option<Instant>,
        /// The error, if the restart has failed.
        failed: Option<Error>,
    },
    Reinitialize {
        /// Clone only from the leader.
        from_leader: bool,
        at: Instant,
    },
}

#[derive(Clone, Debug, Default)]
pub struct OperatorRequests {
    pending: Option<PendingRequest>,
    start_is_owed: bool,
    reinitialization_canceled_at: Option<Instant>,
    scheduled_restart: Option<ScheduledRestart>,
    refused: Option<RefusedRequest>,
}

impl OperatorRequests {
    pub fn pending(&self) -> Option<&PendingRequest> {
        self.pending.as_ref()
    }

    /// PostgreSQL is stopped for a request and must be started afterwards, even in maintenance
    /// mode.
    pub fn start_is_owed(&self) -> bool {
        self.start_is_owed
    }

    pub fn scheduled_restart(&self) -> Option<&ScheduledRestart> {
        self.scheduled_restart.as_ref()
    }

    /// The last switchover or failover that this node refused as the leader.
    pub fn refused(&self) -> Option<&RefusedRequest> {
        self.refused.as_ref()
    }

    /// `id` is `None` if no client waits for the result.
    pub fn begin_restart(&mut self, id: Option<RequestId>, timeout: Option<Duration>, at: Instant) {
        self.pending = Some(PendingRequest::Restart {
            id,
            timeout,
            at,
            stopped_at: None,
            failed: None,
        });
        self.owe_start();
    }

    /// The shutdown of a pending restart is complete, or not needed.
    pub fn server_stopped(&mut self, at: Instant) {
        if let Some(PendingRequest::Restart { stopped_at, .. }) = &mut self.pending {
            stopped_at.get_or_insert(at);
        }
    }

    pub fn restart_failed(&mut self, cause: &Error) {
        if let Some(PendingRequest::Restart { failed, .. }) = &mut self.pending {
            *failed = Some(err!("restart failed", source = cause));
        }
    }

    /// The pending request has ended.
    pub fn finish(&mut self) {
        self.pending = None;
    }

    /// Sets or cancels the scheduled restart.
    pub fn schedule(&mut self, restart: Option<ScheduledRestart>) {
        self.scheduled_restart = restart;
    }

    pub fn begin_scheduled_restart(&mut self, now: Instant) {
        if let Some(scheduled) = self.scheduled_restart.take() {
            self.begin_restart(None, scheduled.request.timeout, now);
        }
    }

    pub fn begin_reinitialization(&mut self, from_leader: bool, at: Instant) {
        self.pending = Some(PendingRequest::Reinitialize { from_leader, at });
        self.owe_start();
    }

    pub fn end_reinitialization(&mut self) {
        self.pending
            .take_if(|it| matches!(it, PendingRequest::Reinitialize { .. }));
    }

    pub fn cancel_reinitialization(&mut self, at: Instant) {
        self.end_reinitialization();
        self.reinitialization_canceled_at = Some(at);
    }

    /// Whether a reinitialization was canceled at this time or later.
    pub fn is_reinitialization_canceled_since(&self, since: Instant) -> bool {
        self.reinitialization_canceled_at >= Some(since)
    }

    pub fn refuse(&mut self, request: RefusedRequest) {
        self.refused = Some(request);
    }

    pub fn owe_start(&mut self) {
        self.start_is_owed = true;
    }

    /// PostgreSQL is serving, and no operation or handover is about to stop it.
    pub fn server_is_idle(&mut self) {
        self.start_is_owed &= self.pending.is_some();
    }

    pub fn operation_finished(&mut self, operation: &Operation, end: &OperationEnd, at: Instant) {
        match (operation, end) {
            (Operation::StartPrimary, OperationEnd::TooLate) => {}
            // A primary that fails to start is left to the operator who requested the restart.
            (Operation::StartPrimary, _) | (Operation::StartReplica { .. }, OperationEnd::Done) => {
                self.start_is_owed = false;
            }
            (Operation::Stop { .. }, OperationEnd::Done) => self.server_stopped(at),
            (Operation::Stop { .. }, OperationEnd::Failed(cause)) => self.restart_failed(cause),
            (Operation::Clone { .. }, OperationEnd::Done) => self.end_reinitialization(),
            _ => {}
        }
    }
}
