//! Runs one operation on PostgreSQL at a time, such as a start, a promotion or a clone. Each has
//! its own thread and runtime, so that neither a slow disk nor other work delays it. Configuration
//! changes run concurrently. The operator responds immediately whether an operation has started,
//! and reports a new observation and the result on completion. It makes no decisions.

mod closing;
mod config_lane;
mod perform;
mod upgrade;

use crate::mailbox;
use crate::peer_client::SharedPeers;
use actix::prelude::*;
use config_lane::ConfigLane;
use perform::{copies_data, perform, starts};
use pgherd_messages::callbacks::Reloaded;
use pgherd_messages::coordinator::{
    OperationFinished, PostgresObserved, PostgresPromoted, UpgradeRecorded,
};
use pgherd_messages::postgres_operator::{Busy, OperatorCommand, StartOperation};
use pgherd_postgres::{
    Observer, OperationControl, Postgres, WatchdogGate, complete_roles, prepare_shutdown,
};
use pgherd_postmaster::GuardedUntil;
use pgherd_process::task;
use pgherd_types::{Operation, OperationEnd, OperationId, StopMode, TaskEnd, UpgradeStep, err};
use std::sync::Arc;
use upgrade::UpgradeLinks;

pub struct PostgresOperator {
    server: Arc<Postgres>,
    observer: Arc<Observer>,
    observed: Recipient<PostgresObserved>,
    finished: Recipient<OperationFinished>,
    promoted: Option<Recipient<PostgresPromoted>>,
    /// Whether the guard process is armed. `None` if there is no guard process.
    guarded: Option<GuardedUntil>,
    /// Whether the watchdog is armed. `None` if it is not required.
    watchdog: Option<WatchdogGate>,
    running: Option<Running>,
    reloaded: Option<Recipient<Reloaded>>,
    config: ConfigLane,
    upgrade: Option<UpgradeLinks>,
}

struct Running {
    id: OperationId,
    stops: bool,
    control: Arc<OperationControl>,
}

impl PostgresOperator {
    pub fn new(
        observer: Arc<Observer>,
        observed: Recipient<PostgresObserved>,
        finished: Recipient<OperationFinished>,
    ) -> Self {
        Self {
            server: observer.server().clone(),
            observer,
            observed,
            finished,
            promoted: None,
            guarded: None,
            watchdog: None,
            running: None,
            reloaded: None,
            config: ConfigLane::default(),
            upgrade: None,
        }
    }

    /// Operations that need the leader lock also need an armed guard process.
    pub fn guarded_by(self, guarded: Option<GuardedUntil>) -> Self {
        Self { guarded, ..self }
    }

    /// They also need an armed watchdog, if it is required.
    pub fn watched_by(self, watchdog: Option<WatchdogGate>) -> Self {
        Self { watchdog, ..self }
    }

    /// Notifies `to` as soon as a promotion has made PostgreSQL writable.
    pub fn report_promotions_to(self, to: Recipient<PostgresPromoted>) -> Self {
        Self {
            promoted: Some(to),
            ..self
        }
    }

    pub fn report_reloads_to(self, to: Recipient<Reloaded>) -> Self {
        Self {
            reloaded: Some(to),
            ..self
        }
    }

    /// Enables major upgrades, in which a standby downloads from another member.
    pub fn report_upgrades_to(
        self,
        recorded: Recipient<UpgradeRecorded>,
        peers: SharedPeers,
    ) -> Self {
        Self {
            upgrade: Some(UpgradeLinks { recorded, peers }),
            ..self
        }
    }

    fn start_operation(
        &mut self,
        start: StartOperation,
        ctx: &mut Context<Self>,
    ) -> Result<(), Busy> {
        if let Some(running) = &self.running {
            return Err(self.refuse(running, &start.operation));
        }
        self.begin(start, ctx);
        Ok(())
    }

    /// An immediate stop cannot begin while a fast stop runs. Instead it makes the running stop
    /// immediate.
    fn refuse(&self, running: &Running, asked: &Operation) -> Busy {
        if running.stops
            && matches!(
                asked,
                Operation::Stop {
                    mode: StopMode::Immediate
                }
            )
        {
            running.control.hurry();
        }
        Busy(running.id)
    }

    fn begin(
        &mut self,
        StartOperation {
            id,
            operation,
            fence,
        }: StartOperation,
        ctx: &mut Context<Self>,
    ) {
        // Only operations that require the leader lock must finish before the fence deadline.
        let control = Arc::new(match (operation.needs_lock(), fence) {
            (true, None) => OperationControl::new(Some(pgherd_types::Instant::default())),
            (true, some) => OperationControl::new(some)
                .guarded_by(self.guarded.clone())
                .watched_by(self.watchdog.clone()),
            (false, _) => OperationControl::new(None),
        });
        let stops = matches!(operation, Operation::Stop { .. });
        let made_primary = operation.needs_lock().then(|| self.server.clone());
        self.running = Some(Running {
            id,
            stops,
            control: control.clone(),
        });
        log::debug!("operation {} begins: {}", id.0, operation.name());
        let (observer, observed, finished, promoted) = (
            self.observer.clone(),
            self.observed.clone(),
            self.finished.clone(),
            self.promoted.clone(),
        );
        let upgrade = self.upgrade.clone().filter(|_| {
            matches!(operation, Operation::Upgrade(_))
                || copies_data(&operation)
                || starts(&operation)
        });
        let work = async move {
            let server = observer.server();
            closing::open(server).await;
            let end = async {
                if let (
                    Operation::Upgrade(UpgradeStep::Link {
                        source, converted, ..
                    }),
                    Some(links),
                ) = (&operation, &upgrade)
                    && let Err(cause) = links.download(server, source, converted, &control).await
                {
                    return OperationEnd::Failed(err!(
                        "could not download the bundle from {}",
                        source.0,
                        source = cause
                    ));
                }
                let (server, control) = (server.clone(), control.clone());
                let description = operation.description();
                on_own_thread(description, async move || {
                    perform(&server, &operation, &control).await
                })
                .await
            };
            let end = wait_for_end(end, &control, &observer, &observed, promoted).await;
            if let Some(links) = &upgrade {
                links.report(server).await;
            }
            let observation = observer.observe().await;
            // These messages wait for a free place in the mailbox, because the coordinator needs
            // the second one.
            let _ = observed
                .send(PostgresObserved(Arc::new(observation.state)))
                .await;
            (finished, OperationFinished { id, end })
        };
        ctx.spawn(
            work.into_actor(self)
                .then(|(finished, message), operator, _| {
                    match message.end.failure() {
                        None => log::debug!("operation {} ended", message.id.0),
                        Some(cause) => log::debug!("operation {} failed: {cause}", message.id.0),
                    }
                    operator.running = None;
                    let served = made_primary.filter(|_| message.end == OperationEnd::Done);
                    async move {
                        let _ = finished.send(message).await;
                        match served {
                            Some(server) => complete_roles(&server).await,
                            None => true,
                        }
                    }
                    .into_actor(operator)
                })
                .map(|has_roles, operator, ctx| {
                    if !has_roles {
                        operator.retry_config(ctx);
                    }
                }),
        );
    }
}

/// Waits for the operation. After each step it reports a new observation, or immediately that
/// PostgreSQL accepts writes.
async fn wait_for_end(
    end: impl Future<Output = OperationEnd>,
    control: &OperationControl,
    observer: &Observer,
    observed: &Recipient<PostgresObserved>,
    promoted: Option<Recipient<PostgresPromoted>>,
) -> OperationEnd {
    tokio::pin!(end);
    loop {
        tokio::select! {
            end = &mut end => return end,
            () = control.progress() => match (control.take_promotion(), &promoted) {
                (Some(promotion), Some(to)) => mailbox::send(to, PostgresPromoted(promotion)),
                // The observation after completion supersedes this one.
                _ => tokio::select! {
                    end = &mut end => return end,
                    observation = observer.observe() => {
                        let _ = observed.send(PostgresObserved(Arc::new(observation.state))).await;
                    }
                }
            }
        }
    }
}

async fn on_own_thread(
    description: &'static str,
    work: impl AsyncFnOnce() -> OperationEnd + Send + 'static,
) -> OperationEnd {
    let (done, end) = tokio::sync::oneshot::channel();
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let end = match runtime {
            Ok(runtime) => runtime.block_on(work()),
            Err(e) => OperationEnd::Failed(err!("{description} could not be started", source = e)),
        };
        let _ = done.send(end);
    };
    if let Err(e) = std::thread::Builder::new()
        .name("operation".to_owned())
        .spawn(work)
    {
        return OperationEnd::Failed(err!(
            "could not start a thread for the operation",
            source = e
        ));
    }
    end.await.unwrap_or_else(|_| {
        OperationEnd::Failed(err!(
            "the operation terminated unexpectedly",
            hint = "see the log"
        ))
    })
}

impl Actor for PostgresOperator {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
        self.watch_failed_trials(ctx);
    }
}

impl Handler<OperatorCommand> for PostgresOperator {
    type Result = ();
    fn handle(&mut self, command: OperatorCommand, ctx: &mut Self::Context) {
        match command {
            OperatorCommand::StartOperation(start, responder) => {
                responder.respond(self.start_operation(start, ctx))
            }
            OperatorCommand::ExtendFence(until) => {
                if let Some(running) = &self.running {
                    running.control.extend(until);
                }
            }
            OperatorCommand::CancelOperation(id) => {
                if let Some(running) = self.running.as_ref().filter(|running| running.id == id) {
                    running.control.cancel();
                }
            }
            OperatorCommand::CloseDirectory(responder) => self.close(responder, ctx),
            OperatorCommand::ConfigChanged(dynamic) => self.change_config(dynamic, ctx),
            OperatorCommand::ManageServer => self.manage_server(ctx),
            OperatorCommand::InStoreRecovery(value) => self.server.set_in_store_recovery(value),
            OperatorCommand::ForeignTimelinesAfter(timeline) => {
                self.server.set_foreign_timelines_after(timeline)
            }
            OperatorCommand::LeadStandbyCluster(leads) => {
                self.server.set_leads_standby_cluster(leads);
                self.rewrite_config(ctx);
            }
            OperatorCommand::SetSyncFlag(is_on) => {
                self.server.set_sync_flag(is_on);
                self.rewrite_config(ctx);
            }
            OperatorCommand::CheckpointForRewind => {
                task::spawn(pgherd_postgres::checkpoint_for_rewind(self.server.clone()));
            }
            OperatorCommand::SetStandbyFeedback(feedback) => {
                self.server
                    .set_standby_feedback(feedback.rows, feedback.copies);
                self.rewrite_config(ctx);
            }
            OperatorCommand::SetSynchronizedStandbySlots(slots) => {
                self.server.set_synchronized_standby_slots(slots);
                self.rewrite_config(ctx);
            }
            OperatorCommand::PrepareRestart(responder) => self.request_trial(responder, ctx),
            OperatorCommand::Checkpoint(written, responder) => {
                let server = self.server.clone();
                let report = move |bytes| _ = written.send(bytes);
                mailbox::spawn_response(responder, async move {
                    prepare_shutdown(&server, report).await
                });
            }
            OperatorCommand::RunUpgradeTask(task, responder) => {
                let work = upgrade::run(self.server.clone(), self.upgrade.clone(), task);
                mailbox::spawn_response(responder, async { TaskEnd::Upgrade(work.await) });
            }
            OperatorCommand::CheckRestore(id, query, responder) => {
                mailbox::spawn_response(
                    responder,
                    perform::find_restore_target(self.server.clone(), id, query),
                );
            }
            OperatorCommand::ConnectToUpstream => {
                task::spawn(self.server.clone().reconnect());
            }
            OperatorCommand::ReloadConfig => self.request_reload(ctx),
        }
    }
}
