//! Runs one operation on PostgreSQL at a time, such as a start, a promotion or a copy. Each has a
//! thread and a runtime of its own, so that neither a slow disk nor other work delays it.
//! Configuration changes run beside it. The operator answers at once whether an operation has
//! begun, and reports a new observation of PostgreSQL and the result at its end. It decides
//! nothing.

mod closing;
mod config_lane;
mod perform;

use actix::prelude::*;
use config_lane::ConfigLane;
use perform::perform;
use pgherd_postgres::{
    GuardedUntil, OperationControl, Postgres, WatchdogGate, complete_roles, observe, prepare_stop,
};
use pgherd_protocol::callbacks::Reloaded;
use pgherd_protocol::coordinator::{OperationFinished, PostgresObserved, PostgresPromoted};
use pgherd_protocol::postgres_operator::{
    Busy, CancelOperation, ConnectToUpstream, ExtendFence, PrepareStop, StartOperation,
};
use pgherd_types::{Operation, OperationEnd, OperationId, StopMode};
use std::sync::Arc;

pub struct PostgresOperator {
    server: Arc<Postgres>,
    observed: Recipient<PostgresObserved>,
    finished: Recipient<OperationFinished>,
    promoted: Option<Recipient<PostgresPromoted>>,
    /// Tells whether the guard process is armed. `None` if there is none.
    guarded: Option<GuardedUntil>,
    /// Tells whether the watchdog is armed. `None` if it is not required.
    watchdog: Option<WatchdogGate>,
    running: Option<Running>,
    reloaded: Option<Recipient<Reloaded>>,
    config: ConfigLane,
}

struct Running {
    id: OperationId,
    stops: bool,
    control: Arc<OperationControl>,
}

impl PostgresOperator {
    pub fn new(
        server: Arc<Postgres>,
        observed: Recipient<PostgresObserved>,
        finished: Recipient<OperationFinished>,
    ) -> Self {
        Self {
            server,
            observed,
            finished,
            promoted: None,
            guarded: None,
            watchdog: None,
            running: None,
            reloaded: None,
            config: ConfigLane::default(),
        }
    }

    /// Operations that need the leader key also need an armed guard process.
    pub fn guarded_by(self, guarded: Option<GuardedUntil>) -> Self {
        Self { guarded, ..self }
    }

    /// They also need an armed watchdog, if it is required.
    pub fn watched_by(self, watchdog: Option<WatchdogGate>) -> Self {
        Self { watchdog, ..self }
    }

    /// Tells there as soon as a promotion has made PostgreSQL writable.
    pub fn telling_promotions(self, to: Recipient<PostgresPromoted>) -> Self {
        Self {
            promoted: Some(to),
            ..self
        }
    }

    pub fn telling_reloads(self, to: Recipient<Reloaded>) -> Self {
        Self {
            reloaded: Some(to),
            ..self
        }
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
        // Only operations that need the leader key must end before the fence.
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
        let (server, observed, finished, promoted) = (
            self.server.clone(),
            self.observed.clone(),
            self.finished.clone(),
            self.promoted.clone(),
        );
        let work = async move {
            closing::open(&server).await;
            let end = until_its_end(&server, operation, control, &observed, promoted).await;
            let look = observe(&server).await;
            // These messages wait for a free place in the mailbox, because the coordinator needs
            // the second one.
            let _ = observed.send(PostgresObserved(Arc::new(look.state))).await;
            (finished, OperationFinished { id, end })
        };
        ctx.spawn(
            work.into_actor(self)
                .then(|(finished, message), operator, _| {
                    match message.end.failure() {
                        None => log::debug!("operation {} ended", message.id.0),
                        Some(why) => log::debug!("operation {} failed: {why}", message.id.0),
                    }
                    operator.running = None;
                    let served = made_primary.filter(|_| message.end == OperationEnd::Done);
                    async move {
                        let _ = finished.send(message).await;
                        if let Some(server) = served {
                            complete_roles(&server).await;
                        }
                    }
                    .into_actor(operator)
                }),
        );
    }
}

/// Runs the operation. Whenever it has made progress, reports a new observation, or at once that PostgreSQL accepts writes.
async fn until_its_end(
    server: &Arc<Postgres>,
    operation: Operation,
    control: Arc<OperationControl>,
    observed: &Recipient<PostgresObserved>,
    promoted: Option<Recipient<PostgresPromoted>>,
) -> OperationEnd {
    let end = on_own_thread(server.clone(), operation, control.clone());
    tokio::pin!(end);
    loop {
        tokio::select! {
            end = &mut end => return end,
            () = control.progress() => match (control.take_promotion(), &promoted) {
                (Some(promotion), Some(to)) => crate::mailbox::send(to, PostgresPromoted(promotion)),
                // the look after the end says more
                _ => tokio::select! {
                    end = &mut end => return end,
                    look = observe(server) => {
                        let _ = observed.send(PostgresObserved(Arc::new(look.state))).await;
                    }
                }
            }
        }
    }
}

async fn on_own_thread(
    server: Arc<Postgres>,
    operation: Operation,
    control: Arc<OperationControl>,
) -> OperationEnd {
    let (done, end) = tokio::sync::oneshot::channel();
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let end = match runtime {
            Ok(runtime) => runtime.block_on(perform(&server, &operation, &control)),
            Err(e) => {
                OperationEnd::Failed(format!("{} could not be started: {e}", operation.name()))
            }
        };
        let _ = done.send(end);
    };
    if let Err(e) = std::thread::Builder::new()
        .name("operation".to_owned())
        .spawn(work)
    {
        return OperationEnd::Failed(format!("no thread could be started for the operation: {e}"));
    }
    end.await.unwrap_or_else(|_| {
        OperationEnd::Failed("the operation ended unexpectedly; see the log".to_owned())
    })
}

impl Actor for PostgresOperator {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
        self.watch_failed_trials(ctx);
    }
}

impl Handler<StartOperation> for PostgresOperator {
    type Result = Result<(), Busy>;
    fn handle(&mut self, message: StartOperation, ctx: &mut Self::Context) -> Self::Result {
        match &self.running {
            Some(running) => Err(self.refuse(running, &message.operation)),
            None => {
                self.begin(message, ctx);
                Ok(())
            }
        }
    }
}

impl Handler<ExtendFence> for PostgresOperator {
    type Result = ();
    fn handle(&mut self, ExtendFence(until): ExtendFence, _: &mut Self::Context) {
        if let Some(running) = &self.running {
            running.control.extend(until);
        }
    }
}

impl Handler<ConnectToUpstream> for PostgresOperator {
    type Result = ();
    fn handle(&mut self, _: ConnectToUpstream, _: &mut Self::Context) {
        let server = self.server.clone();
        tokio::task::spawn_blocking(move || server.connect_to_upstream());
    }
}

impl Handler<PrepareStop> for PostgresOperator {
    type Result = ResponseFuture<()>;
    fn handle(&mut self, _: PrepareStop, _: &mut Self::Context) -> Self::Result {
        let server = self.server.clone();
        Box::pin(async move { prepare_stop(&server).await })
    }
}

impl Handler<CancelOperation> for PostgresOperator {
    type Result = ();
    fn handle(&mut self, CancelOperation(id): CancelOperation, _: &mut Self::Context) {
        if let Some(running) = self.running.as_ref().filter(|running| running.id == id) {
            running.control.cancel();
        }
    }
}
