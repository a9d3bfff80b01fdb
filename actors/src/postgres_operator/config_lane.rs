//! Applies configuration changes, one at a time, also while an operation runs. The operator owns
//! all configuration files of PostgreSQL, so no change can overwrite another one. If several
//! changes wait, only the newest is applied.

use super::PostgresOperator;
use actix::prelude::*;
use pgherd_config::DynamicConfig;
use pgherd_postgres::{
    Postgres, announce_adoption, apply_dynamic, begin_checkpoint, complete_roles, observe,
    reload_config,
};
use pgherd_protocol::callbacks::Reloaded;
use pgherd_protocol::coordinator::PostgresObserved;
use pgherd_protocol::postgres_operator::{
    ConfigChanged, LeadStandbyCluster, ManageServer, PrepareRestart, ReloadConfig,
    SetStandbyFeedback, SetSynchronizedStandbySlots,
};
use pgherd_types::PostgresState;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

/// How often to ask whether a failed trial start is due again.
const TRIAL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The configuration changes that wait.
#[derive(Default)]
pub(super) struct ConfigLane {
    busy: bool,
    dynamic: Option<Arc<DynamicConfig>>,
    /// The present configuration must be written again, because something else in the files has
    /// changed. It is looked up when its turn comes, because a newer one may be waiting.
    again: bool,
    reload: bool,
    /// pgherd has just adopted this server, so it logs first what it will change.
    adopted: bool,
    /// Requests for a trial start. They are answered when no change waits.
    asked: Vec<Asked>,
}

/// The changes that are applied together.
struct Turn {
    dynamic: Option<Arc<DynamicConfig>>,
    again: bool,
    reload: bool,
    adopted: bool,
}

struct Asked {
    by: oneshot::Sender<Option<Arc<PostgresState>>>,
    /// An observation is wanted whatever the trial says.
    observe: bool,
    /// The reason against a start that is already known.
    refused: Option<String>,
}

impl ConfigLane {
    fn next(&mut self) -> Option<Turn> {
        let (again, reload) = (
            std::mem::take(&mut self.again),
            std::mem::take(&mut self.reload),
        );
        let (dynamic, adopted) = (self.dynamic.take(), std::mem::take(&mut self.adopted));
        (dynamic.is_some() || again || reload).then_some(Turn {
            dynamic,
            again,
            reload,
            adopted,
        })
    }
}

impl PostgresOperator {
    fn apply_next_config(&mut self, ctx: &mut Context<Self>) {
        if self.config.busy {
            return;
        }
        let Some(Turn {
            dynamic,
            again,
            reload,
            adopted,
        }) = self.config.next()
        else {
            return self.prepare_restart(ctx);
        };
        self.config.busy = true;
        let (server, observed) = (self.server.clone(), self.observed.clone());
        let work = async move {
            let mut reloaded = false;
            if let Some(dynamic) = dynamic.or_else(|| again.then(|| server.dynamic())) {
                if adopted {
                    announce_adoption(&server, &dynamic).await;
                }
                reloaded |= apply_dynamic(&server, dynamic).await.unwrap_or_else(|e| {
                    log::error!("cannot write the dynamic configuration to PostgreSQL's configuration files: {e}");
                    false
                });
            }
            if reload {
                reloaded |= reload_config(&server).await.unwrap_or_else(|e| {
                    log::error!("cannot reload PostgreSQL's configuration: {e}");
                    false
                });
            }
            complete_roles(&server).await;
            // From now on PostgreSQL reports pending restarts. If there is one, check whether it
            // would succeed.
            let mut look = observe(&server).await;
            if look
                .state
                .running()
                .is_some_and(|running| running.pending_restart)
            {
                try_next_start(&server).await;
                look = observe(&server).await;
            }
            let _ = observed.send(PostgresObserved(Arc::new(look.state))).await;
            reloaded
        };
        ctx.spawn(work.into_actor(self).map(|reloaded, operator, ctx| {
            if reloaded {
                log::info!("PostgreSQL's configuration files were written and reloaded");
                operator
                    .reloaded
                    .iter()
                    .for_each(|to| crate::mailbox::send(to, Reloaded));
            }
            operator.config.busy = false;
            operator.apply_next_config(ctx);
        }));
    }
}

impl PostgresOperator {
    /// Runs as long as the operator, and sleeps while no trial has failed.
    pub(super) fn watch_failed_trials(&mut self, ctx: &mut Context<Self>) {
        let server = self.server.clone();
        let due = async move {
            server.until_next_start_is_refused().await;
            tokio::time::sleep(TRIAL_CHECK_INTERVAL).await;
        };
        ctx.spawn(due.into_actor(self).map(|(), operator, ctx| {
            operator.repeat_failed_trial(ctx);
            operator.watch_failed_trials(ctx);
        }));
    }

    /// Repeats a failed check whether PostgreSQL would start again: a missing library may have been installed.
    fn repeat_failed_trial(&mut self, ctx: &mut Context<Self>) {
        if !self.config.busy && self.server.next_start_is_to_be_tried() {
            let (nobody, _) = oneshot::channel();
            self.config.asked.push(Asked {
                by: nobody,
                observe: true,
                refused: None,
            });
            self.apply_next_config(ctx);
        }
    }

    /// Checks whether PostgreSQL would start with its configuration.
    fn prepare_restart(&mut self, ctx: &mut Context<Self>) {
        if self.config.asked.is_empty() {
            return;
        }
        self.config.busy = true;
        let (server, asked) = (self.server.clone(), std::mem::take(&mut self.config.asked));
        let observed = self.observed.clone();
        let work = async move {
            try_next_start(&server).await;
            let refused = server.refuses_next_start();
            let is_needed = |asked: &Asked| asked.observe || asked.refused != refused;
            let state = if asked.iter().any(is_needed) {
                let state = Arc::new(observe(&server).await.state);
                let _ = observed.send(PostgresObserved(state.clone())).await;
                Some(state)
            } else {
                None
            };
            asked
                .into_iter()
                .for_each(|asked| _ = asked.by.send(state.clone()));
        };
        ctx.spawn(work.into_actor(self).map(|(), operator, ctx| {
            operator.config.busy = false;
            operator.apply_next_config(ctx);
        }));
    }
}

async fn try_next_start(server: &Arc<Postgres>) {
    let tried = server.clone();
    if let Err(e) = spawn_blocking(move || tried.try_next_start()).await {
        log::error!("cannot check whether PostgreSQL would start with its new configuration: {e}");
    }
}

impl Handler<PrepareRestart> for PostgresOperator {
    type Result = ResponseFuture<Option<Arc<PostgresState>>>;
    fn handle(&mut self, prepare: PrepareRestart, ctx: &mut Self::Context) -> Self::Result {
        let (asker, answer) = oneshot::channel();
        if prepare.begin_checkpoint {
            begin_checkpoint(&self.server);
        }
        self.config.asked.push(Asked {
            by: asker,
            observe: prepare.observe,
            refused: prepare.refused,
        });
        self.apply_next_config(ctx);
        Box::pin(async move { answer.await.ok().flatten() })
    }
}

impl Handler<ConfigChanged> for PostgresOperator {
    type Result = ();
    fn handle(&mut self, ConfigChanged(dynamic): ConfigChanged, ctx: &mut Self::Context) {
        self.config.dynamic = Some(dynamic);
        self.apply_next_config(ctx);
    }
}

impl Handler<ManageServer> for PostgresOperator {
    type Result = ();
    fn handle(&mut self, _: ManageServer, ctx: &mut Self::Context) {
        self.server.leave_alone(false);
        (self.config.again, self.config.adopted) = (true, true);
        self.apply_next_config(ctx);
    }
}

impl Handler<LeadStandbyCluster> for PostgresOperator {
    type Result = ();
    fn handle(&mut self, LeadStandbyCluster(leads): LeadStandbyCluster, ctx: &mut Self::Context) {
        self.server.set_leads_standby_cluster(leads);
        self.config.again = true;
        self.apply_next_config(ctx);
    }
}

impl Handler<SetStandbyFeedback> for PostgresOperator {
    type Result = ();
    fn handle(
        &mut self,
        SetStandbyFeedback { rows, copies }: SetStandbyFeedback,
        ctx: &mut Self::Context,
    ) {
        self.server.set_standby_feedback(rows, copies);
        self.config.again = true;
        self.apply_next_config(ctx);
    }
}

impl Handler<SetSynchronizedStandbySlots> for PostgresOperator {
    type Result = ();
    fn handle(
        &mut self,
        SetSynchronizedStandbySlots(slots): SetSynchronizedStandbySlots,
        ctx: &mut Self::Context,
    ) {
        self.server.set_synchronized_standby_slots(slots);
        self.config.again = true;
        self.apply_next_config(ctx);
    }
}

impl Handler<ReloadConfig> for PostgresOperator {
    type Result = ();
    fn handle(&mut self, _: ReloadConfig, ctx: &mut Self::Context) {
        self.config.reload = true;
        self.apply_next_config(ctx);
    }
}
