//! Handles requests to this node from operators and other members. The kernel validates each
//! request, which then becomes an observation. The client receives the response on completion.

use super::Coordinator;
use crate::mailbox;
use actix::prelude::*;
use pgherd_clock::timeout_without_progress;
use pgherd_kernel::{Node, Observation};
use pgherd_messages::coordinator::{FailsafeResponse, RequestFailsafe, RequestNodeOperation};
use pgherd_messages::dcs_watcher::{DcsCommand, FreshCluster};
use pgherd_messages::postgres_operator::OperatorCommand;
use pgherd_process::task::{self, spawn_blocking};
use pgherd_state_file::names::REINITIALIZATION;
use pgherd_types::{NodeRequest, NodeRequestResult, PostgresState, RequestId, err};
use std::collections::BTreeMap;
use std::future::{Future, ready};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Time allowed for a restart beyond the kernel's own timeout. The response then reports that
/// PostgreSQL is still starting.
const RESTART_GRACE: Duration = Duration::from_secs(90);

/// Timeout for reading the cluster before a request is validated.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for applying the configuration and checking that PostgreSQL would start with it.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(45);
/// How long the member key may take to show a scheduled restart.
const SCHEDULE_PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a response waits for the request to be written to disk.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

/// Requests whose clients wait for the result.
#[derive(Default)]
pub(super) struct Waiting {
    last: u64,
    open: BTreeMap<RequestId, oneshot::Sender<NodeRequestResult>>,
    /// Clients that scheduled or cancelled a restart, each with a deadline. The response waits
    /// until the member key reflects the change, because other members rely on that key.
    shown: Vec<(
        Instant,
        NodeRequestResult,
        oneshot::Sender<NodeRequestResult>,
    )>,
}

impl Waiting {
    pub(super) fn next(&mut self) -> RequestId {
        self.last += 1;
        RequestId(self.last)
    }
    /// Responds to these clients once the member key reflects the schedule.
    pub(super) fn respond_when_published(&mut self, kernel: &Node) {
        let written = kernel.is_schedule_published();
        let now = Instant::now();
        for (_, end, responder) in self
            .shown
            .extract_if(.., |(until, ..)| written || now >= *until)
        {
            let _ = responder.send(end);
        }
    }
    pub(super) fn respond(&mut self, id: RequestId, result: NodeRequestResult) {
        if let Some(responder) = self.open.remove(&id) {
            let _ = responder.send(result);
        }
    }
}

/// Reads the cluster from the DCS before validating a request, because another member may have just
/// changed it. Falls back to the last known state if the DCS is unreachable.
impl Handler<RequestNodeOperation> for Coordinator {
    type Result = ResponseActFuture<Self, NodeRequestResult>;

    fn handle(
        &mut self,
        RequestNodeOperation(request): RequestNodeOperation,
        _: &mut Self::Context,
    ) -> Self::Result {
        let deadline = pgherd_clock::boottime() + READ_TIMEOUT;
        let read = mailbox::request(&self.links.dcs, move |responder| {
            DcsCommand::ReadCluster((deadline, responder))
        });
        let reads = self.kernel.is_dcs_reachable();
        let read = async move {
            if reads {
                tokio::time::timeout(READ_TIMEOUT, read).await.ok()
            } else {
                None
            }
        };
        let was_busy = self.kernel.is_busy();
        let prepared = self.prepared(&request);
        let both = async move { tokio::join!(read, prepared) };
        Box::pin(
            both.into_actor(self)
                .then(move |(read, observed), coordinator, ctx| {
                    if let Some(Ok(Ok(FreshCluster { cluster, read_at }))) = read {
                        coordinator.turn(Observation::Cluster { cluster, read_at }, ctx);
                    }
                    // The running operation may have finished in the meantime. Only now is it known
                    // whether the configuration for the next start must be checked.
                    let late = was_busy.then(|| coordinator.prepared(&request));
                    let observed = async move {
                        match late {
                            Some(prepared) => prepared.await,
                            None => observed,
                        }
                    };
                    observed
                        .into_actor(coordinator)
                        .then(move |observed, coordinator, ctx| {
                            if let Some(state) = observed {
                                coordinator.turn(Observation::Postgres(state), ctx);
                            }
                            coordinator.accept(request, ctx).into_actor(coordinator)
                        })
                }),
        )
    }
}

impl Coordinator {
    /// Before a restart, checks that PostgreSQL would start with its current configuration.
    /// Returns the new state, if any.
    fn prepared(
        &self,
        request: &NodeRequest,
    ) -> impl Future<Output = Option<Arc<PostgresState>>> + use<> {
        let is_restart = matches!(request, NodeRequest::Restart(_));
        let prepare = (is_restart && !self.kernel.is_busy())
            .then(|| mailbox::request(&self.links.operator, OperatorCommand::PrepareRestart));
        async move {
            tokio::time::timeout(PREPARE_TIMEOUT, prepare?)
                .await
                .ok()?
                .ok()?
        }
    }

    fn accept(
        &mut self,
        request: NodeRequest,
        ctx: &mut Context<Self>,
    ) -> impl Future<Output = NodeRequestResult> + use<> {
        let now = pgherd_clock::now();
        let (responder, response) = oneshot::channel();
        let allowed = match self.kernel.validate(&request, now.mono) {
            Err(end) => {
                let _ = responder.send(end);
                Duration::ZERO
            }
            Ok(()) => self.begin_request(request, responder, ctx),
        };
        let status = self.status.clone();
        async move {
            let progress = async || status.load().checkpoint;
            match timeout_without_progress(allowed, response, progress).await {
                Some(Ok(end)) => end,
                Some(Err(_)) => NodeRequestResult::Failed(err!("the agent is shutting down")),
                None => NodeRequestResult::StillStarting,
            }
        }
    }

    /// Starts an accepted request. Returns how long the client may wait for the result.
    fn begin_request(
        &mut self,
        request: NodeRequest,
        responder: oneshot::Sender<NodeRequestResult>,
        ctx: &mut Context<Self>,
    ) -> Duration {
        let id = self.waiting.next();
        log::info!("{}", describe(&request));
        let allowed = match &request {
            NodeRequest::Restart(request) => {
                self.waiting.open.insert(id, responder);
                request.timeout.unwrap_or(self.kernel.start_timeout()) + RESTART_GRACE
            }
            NodeRequest::ScheduleRestart(_) | NodeRequest::CancelRestart => {
                let end = if request == NodeRequest::CancelRestart {
                    NodeRequestResult::Done
                } else {
                    NodeRequestResult::Scheduled
                };
                self.waiting.shown.push((
                    Instant::now() + SCHEDULE_PUBLISH_TIMEOUT,
                    end,
                    responder,
                ));
                ctx.run_later(SCHEDULE_PUBLISH_TIMEOUT, |coordinator, _| {
                    coordinator
                        .waiting
                        .respond_when_published(&coordinator.kernel)
                });
                SCHEDULE_PUBLISH_TIMEOUT + RESTART_GRACE
            }
            NodeRequest::Reinitialize { from_leader, .. } => {
                let recorded = self
                    .lasting
                    .begin_reinitialization(*from_leader, &self.kernel);
                // A failed disk is a reason to reinitialize, so it must not prevent the response.
                task::spawn(async move {
                    let _ = tokio::time::timeout(RECORD_TIMEOUT, recorded).await;
                    let _ = responder.send(NodeRequestResult::Done);
                });
                RESTART_GRACE
            }
            NodeRequest::ContinueWithoutStandby => {
                let _ = responder.send(NodeRequestResult::Done);
                RESTART_GRACE
            }
            NodeRequest::CancelReinitialization => {
                let Some(recorded) = self.lasting.abort_reinitialization() else {
                    let _ = responder.send(NodeRequestResult::NothingScheduled);
                    return RESTART_GRACE;
                };
                task::spawn(async move {
                    let _ = responder.send(match tokio::time::timeout(RECORD_TIMEOUT, recorded).await {
                        Ok(true) => NodeRequestResult::Done,
                        Ok(false) | Err(_) => NodeRequestResult::Failed(err!(
                            "the reinitialization was canceled, but a restart of the agent may resume it",
                            hint = "check the disk, and delete {REINITIALIZATION} in the state directory"
                        )),
                    });
                });
                RESTART_GRACE
            }
        };
        self.turn(Observation::NodeRequested { id, request }, ctx);
        allowed
    }
}

fn describe(request: &NodeRequest) -> String {
    match request {
        NodeRequest::Restart(_) => "restart requested".to_owned(),
        NodeRequest::ScheduleRestart(restart) => format!("restart requested for {}", restart.text),
        NodeRequest::CancelRestart => "the scheduled restart was cancelled".to_owned(),
        NodeRequest::Reinitialize {
            from_leader: true, ..
        } => "reinitialization from the leader requested".to_owned(),
        NodeRequest::Reinitialize {
            from_leader: false, ..
        } => "reinitialization requested".to_owned(),
        NodeRequest::ContinueWithoutStandby => "continuing without a standby requested".to_owned(),
        NodeRequest::CancelReinitialization => "abort of the reinitialization requested".to_owned(),
    }
}

impl Handler<RequestFailsafe> for Coordinator {
    type Result = ResponseFuture<FailsafeResponse>;

    fn handle(&mut self, request: RequestFailsafe, ctx: &mut Self::Context) -> Self::Result {
        if !self.kernel.settings().failsafe_mode {
            return Box::pin(ready(FailsafeResponse::Off));
        }
        let now = pgherd_clock::boottime();
        let running = self
            .kernel
            .postgres()
            .and_then(|postgres| postgres.serving());
        let position = running
            .and_then(|running| running.position())
            .unwrap_or_default();
        if !self.kernel.may_acknowledge_failsafe(now) {
            return Box::pin(ready(FailsafeResponse::Leading));
        }
        if self.kernel.is_deposed(&request.name) {
            return Box::pin(ready(FailsafeResponse::OtherLeader));
        }
        self.turn(
            Observation::FailsafeAcknowledged {
                to: request.name,
                slots: request.slots,
            },
            ctx,
        );
        let (record, failsafe_acks) = (
            self.failsafe_acks.clone(),
            self.kernel.failsafe_acks().clone(),
        );
        Box::pin(async move {
            // The acknowledgement must survive an agent restart.
            match spawn_blocking(move || record.write(&failsafe_acks)).await {
                Ok(Ok(())) => FailsafeResponse::Accepted { position },
                _ => FailsafeResponse::NotPersisted,
            }
        })
    }
}
