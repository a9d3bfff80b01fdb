//! Observes PostgreSQL periodically, on request, and immediately when the postmaster, a walsender
//! or the WAL receiver exits. One observation runs at a time; a request during it triggers another.

use crate::cache_keeper;
use crate::host_keeper::{self, Trigger};
use crate::mailbox;
use crate::walsender_watch::{Change, WalsenderWatch};
use actix::prelude::*;
use pgherd_clock::{Cadence, boottime, sleep_until};
use pgherd_messages::coordinator::{HostChecked, PostgresObserved};
use pgherd_messages::postgres_monitor::MonitorCommand;
use pgherd_postgres::{
    ConsumerCheck, GapArchiver, Observation, Observer, ServerCheck, SubscriptionGuard,
    WAL_SEARCH_TIMEOUT, find_wal_end, needs_wal_end,
};
use pgherd_postmaster::Postmaster;
use pgherd_process::PidFd;
use pgherd_process::task::spawn_blocking;
use pgherd_types::{DataDirectory, Error, PostgresState, RunningServer, Server, err};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Interval while PostgreSQL does not run.
const STOPPED_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval while a standby does not stream.
const NOT_STREAMING_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Every step of an observation has a timeout except disk reads, so an observation that takes
/// longer is blocked on the disk. That is reported too.
const OBSERVATION_TIMEOUT: Duration = Duration::from_secs(20);

pub struct PostgresMonitor {
    observer: Arc<Observer>,
    observed: Recipient<PostgresObserved>,
    every: Duration,
    cadence: Cadence,
    observing: bool,
    observe_again: bool,
    next_observation: Option<SpawnHandle>,
    watched: Option<Watched>,
    walsenders: WalsenderWatch,
    gap_archiver: GapArchiver,
    subscriptions: SubscriptionGuard,
    server_check: ServerCheck,
    consumer_check: ConsumerCheck,
    lacks_stream: watch::Sender<bool>,
    host_trigger: watch::Sender<Trigger>,
    cache_trigger: watch::Sender<cache_keeper::Trigger>,
    finding_wal_end: bool,
    hung: Option<SpawnHandle>,
    replay_unblocker: Option<SpawnHandle>,
    analyzer: Option<SpawnHandle>,
    last_data: Option<DataDirectory>,
}

/// A postmaster (PID and start time) and the task that waits for its exit, if it can be watched.
struct Watched {
    postmaster: (i32, u64),
    watch: Option<SpawnHandle>,
}

impl PostgresMonitor {
    pub fn new(
        observer: Arc<Observer>,
        observed: Recipient<PostgresObserved>,
        every: Duration,
    ) -> Self {
        Self {
            observer,
            observed,
            every,
            cadence: Cadence::default(),
            observing: false,
            observe_again: false,
            next_observation: None,
            watched: None,
            walsenders: WalsenderWatch::default(),
            gap_archiver: GapArchiver::default(),
            subscriptions: SubscriptionGuard::default(),
            server_check: ServerCheck::default(),
            consumer_check: ConsumerCheck::default(),
            lacks_stream: watch::Sender::default(),
            host_trigger: watch::Sender::default(),
            cache_trigger: watch::Sender::default(),
            finding_wal_end: false,
            hung: None,
            replay_unblocker: None,
            analyzer: None,
            last_data: None,
        }
    }

    /// Lets the regular observations of a running server follow this cadence.
    pub fn in_cadence(self, cadence: Cadence) -> Self {
        Self { cadence, ..self }
    }

    /// Needs a running actix system.
    pub fn with_host_check(self, checked: Recipient<HostChecked>) -> Self {
        let (server, triggers) = (
            self.observer.server().clone(),
            self.host_trigger.subscribe(),
        );
        pgherd_process::task::spawn(host_keeper::keep(server, triggers, checked));
        self
    }

    fn start_observation(&mut self, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.observing, true) {
            self.observe_again = true;
            return;
        }
        let observer = self.observer.clone();
        let observation = async move { observer.observe().await };
        mailbox::after(ctx, observation, |observation, monitor, ctx| {
            monitor.observation_finished(observation, ctx)
        });
        self.hung = Some(ctx.run_interval(OBSERVATION_TIMEOUT, |monitor, _| monitor.report_hung()));
    }

    /// Reports PostgreSQL as unresponsive while an observation hangs. No second one is started,
    /// because it would block another thread.
    fn report_hung(&self) {
        let now = pgherd_clock::now();
        let cause = err!(
            "could not read the state of PostgreSQL for more than {} s",
            OBSERVATION_TIMEOUT.as_secs(),
            hint = "check for hung storage"
        );
        log::error!("{cause}");
        let data = self
            .last_data
            .clone()
            .unwrap_or_else(|| DataDirectory::Unusable(cause.clone()));
        let state = PostgresState {
            observed_at: now.mono,
            wall: now.wall,
            data,
            server: Server::Unresponsive(cause),
            progress: None,
            start_trouble: None,
            responsive_sources: Default::default(),
            wal_padding: None,
            crashed_with_local_commits: false,
            active_at: None,
        };
        mailbox::send(&self.observed, PostgresObserved(Arc::new(state)));
    }

    fn observation_finished(
        &mut self,
        Observation { state, postmaster }: Observation,
        ctx: &mut Context<Self>,
    ) {
        self.observing = false;
        if let Some(alarm) = self.hung.take() {
            ctx.cancel_future(alarm);
        }
        self.last_data = Some(state.data.clone());
        self.watch(postmaster, ctx);
        self.watch_walsenders(&state, ctx);
        self.find_wal_end(&state, ctx);
        if let Server::Running(running) = &state.server {
            self.gap_archiver.observed(self.observer.server(), running);
            self.subscriptions.observed(self.observer.server(), running);
        }
        self.server_check.observed(self.observer.server(), &state);
        self.consumer_check.observed(self.observer.server(), &state);
        let lacks_stream = match &state.server {
            Server::Running(it) | Server::WarmStandby(it) => it.in_recovery && !it.streaming,
            other => *other == Server::Starting,
        };
        (self.lacks_stream)
            .send_if_modified(|it| std::mem::replace(it, lacks_stream) != lacks_stream);
        let in_recovery = state.running().map(|it| it.in_recovery);
        self.host_trigger.send_if_modified(|it| {
            std::mem::replace(&mut it.in_recovery, in_recovery) != in_recovery
        });
        self.analyze_on_primary(&state, ctx);
        self.enable_prewarming(&state);
        self.schedule(&state, ctx);
        mailbox::send(&self.observed, PostgresObserved(Arc::new(state)));
        if std::mem::take(&mut self.observe_again) {
            self.start_observation(ctx);
        }
    }

    fn analyze_on_primary(&mut self, state: &PostgresState, ctx: &mut Context<Self>) {
        match &state.server {
            Server::Running(it) if !it.in_recovery => {
                if self.analyzer.is_none() {
                    let task =
                        pgherd_postgres::analyze_after_promotion(self.observer.server().clone());
                    self.analyzer = Some(ctx.spawn(task.into_actor(self)));
                }
            }
            Server::Unresponsive(_) | Server::Refusing(_) => {}
            _ => {
                if let Some(task) = self.analyzer.take() {
                    ctx.cancel_future(task);
                }
            }
        }
    }

    fn enable_prewarming(&self, state: &PostgresState) {
        let is_possible = match &state.server {
            Server::Running(running) => !running.delays_replay,
            Server::Unresponsive(_) | Server::Refusing(_) => return,
            _ => false,
        };
        let is_enabled = is_possible && self.observer.server().dynamic().prewarm_standbys;
        self.cache_trigger.send_if_modified(|trigger| {
            std::mem::replace(&mut trigger.is_enabled, is_enabled) != is_enabled
        });
    }

    fn schedule(&mut self, state: &PostgresState, ctx: &mut Context<Self>) {
        let isolated = |running: &RunningServer| running.upstream.is_some() && !running.streaming;
        let now = boottime();
        let due_at = match &state.server {
            Server::Running(running) if running.in_recovery && isolated(running) => {
                now + self.every.min(NOT_STREAMING_POLL_INTERVAL)
            }
            Server::Running(_) => self.cadence.next_after(now, self.every),
            _ => now + self.every.min(STOPPED_POLL_INTERVAL),
        };
        let due = sleep_until(due_at).into_actor(self);
        let next = ctx.spawn(due.map(|(), monitor, ctx| monitor.start_observation(ctx)));
        if let Some(old) = self.next_observation.replace(next) {
            ctx.cancel_future(old);
        }
    }

    /// Watches for the exit of the postmaster, even one that this agent did not start.
    fn watch(&mut self, postmaster: Option<Postmaster>, ctx: &mut Context<Self>) {
        let wanted = postmaster.map(|p| (p.pid, p.start_ticks));
        if wanted == self.watched.as_ref().map(|w| w.postmaster) {
            return;
        }
        if let Some(old) = self.watched.take().and_then(|watched| watched.watch) {
            ctx.cancel_future(old);
        }
        let Some(postmaster) = wanted else { return };
        let watch = PidFd::of(postmaster.0, postmaster.1).map(|fd| {
            let end = fd.exited().into_actor(self).map(|end, monitor, ctx| match end {
                Ok(()) => {
                    // A cancelled watch can still complete, and must not forget its successor.
                    monitor.watched.take_if(|it| it.watch == Some(ctx.handle()));
                    monitor.start_observation(ctx);
                }
                Err(e) => {
                    log::error!(
                        "could not watch the postmaster: {e}; its exit will be detected only at the next health check"
                    );
                }
            });
            ctx.spawn(end)
        });
        self.observe_again |= watch.is_none(); // it exited after the observation
        self.watched = Some(Watched { postmaster, watch });
    }

    /// Watches for the exit of walsenders and the WAL receiver, to detect a lost standby or
    /// primary immediately.
    fn watch_walsenders(&mut self, state: &PostgresState, ctx: &mut Context<Self>) {
        let Change {
            begun,
            given_up,
            poll_again,
        } = self.walsenders.update(state.running());
        for handle in given_up {
            ctx.cancel_future(handle);
        }
        for (pid, fd) in begun {
            let end = fd.exited().into_actor(self).map(move |end, monitor, ctx| match end {
                Ok(()) => {
                    monitor.walsenders.ended(pid);
                    monitor.start_observation(ctx);
                }
                Err(e) => {
                    log::warn!("could not watch walsender {pid}: {e}; its exit will be detected only at the next health check")
                }
            });
            self.walsenders.watches(pid, ctx.spawn(end));
        }
        self.observe_again |= poll_again;
    }

    /// Finding the end of WAL may take long, so the state is reported without it first.
    fn find_wal_end(&mut self, state: &PostgresState, ctx: &mut Context<Self>) {
        let Some(control) = state
            .control()
            .filter(|_| !self.finding_wal_end && needs_wal_end(self.observer.server(), state))
        else {
            return;
        };
        self.finding_wal_end = true;
        let (server, control) = (self.observer.server().clone(), control.clone());
        let work = spawn_blocking(move || find_wal_end(&server, &control));
        let work = tokio::time::timeout(WAL_SEARCH_TIMEOUT, work);
        mailbox::after(ctx, work, |_, monitor, ctx| {
            monitor.finding_wal_end = false;
            monitor.start_observation(ctx);
        });
    }
}

impl Actor for PostgresMonitor {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        let (server, lacks_stream) = (
            self.observer.server().clone(),
            self.lacks_stream.subscribe(),
        );
        pgherd_process::task::spawn(pgherd_postgres::end_hung_restores(server, lacks_stream));
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
        let findings = self.observer.server().conditions.clone();
        ctx.spawn(findings.publish().into_actor(self));
        let server = self.observer.server().clone();
        ctx.spawn(pgherd_postgres::watch_standby_clusters(server).into_actor(self));
        let (server, triggers) = (self.observer.server(), self.cache_trigger.subscribe());
        ctx.spawn(cache_keeper::keep(server.clone(), triggers).into_actor(self));
        self.start_observation(ctx);
    }
}

impl Handler<MonitorCommand> for PostgresMonitor {
    type Result = ();
    fn handle(&mut self, command: MonitorCommand, ctx: &mut Self::Context) {
        match command {
            MonitorCommand::ObserveNow => self.start_observation(ctx),
            MonitorCommand::CheckHost(request) => {
                self.host_trigger
                    .send_if_modified(|it| it.request.replace(request) != Some(request));
            }
            MonitorCommand::Prewarm(order) => {
                self.cache_trigger.send_if_modified(|trigger| {
                    std::mem::replace(&mut trigger.order, order) != trigger.order
                });
            }
            MonitorCommand::PrioritizeReplay(has_priority) => {
                if let Some(task) = self.replay_unblocker.take() {
                    ctx.cancel_future(task);
                }
                let server = self.observer.server().clone();
                let task = pgherd_postgres::prioritize_replay(server, has_priority);
                self.replay_unblocker = Some(ctx.spawn(task.into_actor(self)));
            }
            MonitorCommand::QueryStandby {
                server,
                timeout,
                responder,
            } => {
                let postgres = self.observer.server().clone();
                ctx.spawn(actix::fut::wrap_future(async move {
                    let wal = pgherd_postgres::wal_of(&postgres, server, timeout).await;
                    responder.respond(wal.map_err(Error::from));
                }));
            }
            MonitorCommand::QuerySites { query, responder } => {
                let postgres = self.observer.server().clone();
                ctx.spawn(actix::fut::wrap_future(async move {
                    responder.respond(pgherd_postgres::query_sites(&postgres, &query).await);
                }));
            }
            MonitorCommand::ChangeSchedule { every } => {
                if std::mem::replace(&mut self.every, every) != every {
                    self.start_observation(ctx);
                }
            }
        }
    }
}
