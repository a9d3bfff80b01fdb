//! Tracks the requests that outlive the agent, and resumes those of the previous agent.

use super::Coordinator;
use crate::request_records::{RecordedRequests, RequestRecords};
use actix::Context;
use pgherd_kernel::{Node, Observation};
use pgherd_types::{
    Error, NodeRequest, NodeStatus, Now, Operation, OperationEnd, Reinitialization,
    ReinitializationResult, ScheduledRestart, WallTime, err, log_warning,
};

pub(super) struct LastingRequests {
    records: RequestRecords,
    /// The last one that an operator has requested.
    reinitialization: Option<Reinitialization>,
    stage: Stage,
    /// As recorded.
    scheduled_restart: Option<ScheduledRestart>,
    /// The kernel does not know the scheduled restart yet.
    is_restart_inherited: bool,
}

/// The stage of a reinitialization.
#[derive(Copy, Clone, PartialEq, Eq)]
enum Stage {
    /// The previous agent has accepted it, and the kernel does not know it yet.
    Inherited,
    Submitted,
    /// It is recorded as canceled, but its clone may still finish.
    Aborting,
    Ended,
}

impl LastingRequests {
    pub(super) fn new(records: RequestRecords, recorded: RecordedRequests) -> Self {
        let result = recorded.reinitialization.as_ref().map(|it| &it.result);
        Self {
            records,
            stage: match result {
                Some(ReinitializationResult::Running) => Stage::Inherited,
                _ => Stage::Ended,
            },
            reinitialization: recorded.reinitialization,
            is_restart_inherited: recorded.scheduled_restart.is_some(),
            scheduled_restart: recorded.scheduled_restart,
        }
    }

    /// The future resolves once the request is recorded.
    pub(super) fn begin_reinitialization(
        &mut self,
        from_leader: bool,
        kernel: &Node,
    ) -> impl Future<Output = bool> + use<> {
        let previous = self.reinitialization.as_ref();
        let earliest = previous.map_or(0, |it| it.requested_at.0.saturating_add(1));
        let request = Reinitialization {
            requested_at: WallTime(pgherd_clock::wall().0.max(earliest)),
            from_leader,
            term: kernel.cluster().and_then(|it| it.leader_term()),
            result: ReinitializationResult::Running,
        };
        self.stage = Stage::Submitted;
        self.records
            .save_reinitialization(self.reinitialization.insert(request))
    }

    /// `None` if none is in progress. The future resolves to whether the next agent will know.
    pub(super) fn abort_reinitialization(&mut self) -> Option<impl Future<Output = bool> + use<>> {
        let request = self.reinitialization.as_ref();
        let canceled = Reinitialization {
            result: ReinitializationResult::Canceled(aborted()),
            ..request.filter(|_| self.stage != Stage::Ended)?.clone()
        };
        self.stage = Stage::Aborting;
        Some(self.records.save_reinitialization(&canceled))
    }

    /// The waiver of strict mode has begun or ended.
    pub(super) fn waiver_changed(&self, is_granted: bool) {
        match is_granted {
            true => log_warning!(
                "commits continue without a synchronous standby at an operator's request, and are \
                 lost if this primary is lost",
                hint = "start a standby, which restores strict mode"
            ),
            false => log::info!("the request to continue without a synchronous standby has ended"),
        }
        self.records.save_continues_without_standby(is_granted);
    }

    /// Called before the kernel learns that its operation has finished.
    pub(super) fn operation_finished(&mut self, kernel: &Node, end: &OperationEnd) {
        if matches!(self.stage, Stage::Submitted | Stage::Aborting)
            && is_cloning(kernel)
            && *end == OperationEnd::Done
        {
            self.end(ReinitializationResult::Done);
        }
    }

    /// Records what the last step has changed, and completes its status.
    pub(super) fn stepped(&mut self, kernel: &Node, status: &mut NodeStatus) {
        match self.stage {
            Stage::Submitted if !kernel.awaits_reinitialization() => {
                self.cancel(match status.leader_until {
                    Some(_) => err!("this member has become the leader"),
                    None => err!("a leader election or a restart has superseded it"),
                });
            }
            Stage::Aborting if !is_cloning(kernel) => {
                self.end(ReinitializationResult::Canceled(aborted()));
            }
            _ => {}
        }
        status.awaits_reinitialization |= self.stage != Stage::Ended;
        status.reinitialization.clone_from(&self.reinitialization);
        self.is_restart_inherited &= status.scheduled_restart.is_none();
        if !self.is_restart_inherited && status.scheduled_restart != self.scheduled_restart {
            self.scheduled_restart.clone_from(&status.scheduled_restart);
            let restart = self.scheduled_restart.as_ref();
            drop(self.records.save_scheduled_restart(restart));
        }
    }

    fn resume_reinitialization(&mut self, kernel: &Node, now: Now) -> Option<NodeRequest> {
        let inherited = self.reinitialization.as_ref();
        let inherited = inherited.filter(|_| self.stage == Stage::Inherited)?;
        match kernel.resume_reinitialization(inherited, now)? {
            Ok(request) => {
                log::info!(
                    "resuming the reinitialization that was requested before the agent started"
                );
                self.stage = Stage::Submitted;
                Some(request)
            }
            Err(cause) => {
                self.cancel(cause.context("the agent was restarted"));
                None
            }
        }
    }

    /// A restart whose time has passed would interrupt clients at a time that no operator chose.
    fn resume_restart(&mut self, now: Now) -> Option<NodeRequest> {
        let is_inherited = std::mem::take(&mut self.is_restart_inherited);
        let restart = self.scheduled_restart.as_ref().filter(|_| is_inherited)?;
        if restart.at <= now.wall {
            log_warning!(
                "the restart scheduled for {} was skipped, because the agent was not running",
                restart.text,
                hint = "schedule it again if it is still needed"
            );
            return None;
        }
        Some(NodeRequest::ScheduleRestart(restart.clone()))
    }

    fn cancel(&mut self, cause: Error) {
        let cause = cause.or_hint("repeat pgherd reinit if it is still needed");
        log::warn!("the requested reinitialization was canceled: {cause}");
        self.end(ReinitializationResult::Canceled(cause));
    }

    fn end(&mut self, result: ReinitializationResult) {
        self.stage = Stage::Ended;
        if let Some(request) = &mut self.reinitialization {
            request.result = result;
            drop(self.records.save_reinitialization(request));
        }
    }
}

fn aborted() -> Error {
    err!("an operator has aborted it")
}

fn is_cloning(kernel: &Node) -> bool {
    matches!(kernel.operation(), Some(Operation::Clone { .. }))
}

impl Coordinator {
    /// Passes on the previous agent's requests, once the cluster has been read.
    pub(super) fn resume_requests(&mut self, ctx: &mut Context<Self>) {
        if self.kernel.cluster().is_none() {
            return;
        }
        let now = pgherd_clock::now();
        if let Some(request) = self.lasting.resume_reinitialization(&self.kernel, now) {
            self.submit(request, ctx);
        }
        if let Some(request) = self.lasting.resume_restart(now) {
            self.submit(request, ctx);
        }
    }

    fn submit(&mut self, request: NodeRequest, ctx: &mut Context<Self>) {
        let id = self.waiting.next();
        self.turn(Observation::NodeRequested { id, request }, ctx);
    }
}
