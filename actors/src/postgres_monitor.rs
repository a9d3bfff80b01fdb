//! Observes PostgreSQL: regularly, on request, and at once when the postmaster or a walsender ends.
//! Only one observation runs at a time; a request during it causes another one afterwards.

use crate::walsender_watch::{Change, WalsenderWatch};
use actix::prelude::*;
use pgherd_clock::{Cadence, boottime, sleep_until};
use pgherd_postgres::{
    Observation, PidFd, Postgres, Postmaster, find_wal_end, needs_wal_end, observe,
};
use pgherd_protocol::coordinator::PostgresObserved;
use pgherd_protocol::postgres_monitor::{ChangeSchedule, ObserveNow};
use pgherd_types::{DataDirectory, PostgresState, RunningServer, Server};
use std::sync::Arc;
use std::time::Duration;

/// Interval while PostgreSQL does not run.
const INTERVAL_NOT_RUNNING: Duration = Duration::from_secs(1);
/// Interval while a standby does not stream.
const INTERVAL_NOT_STREAMING: Duration = Duration::from_secs(2);

/// How long a standby waits after the end of its WAL receiver before it observes itself. The
/// receiver ends whenever the primary is restarted or another member is promoted, and the standby
/// leaves the processor to them. A leader race asks for a fresh position by itself.
const RECEIVER_PAUSE: Duration = Duration::from_millis(500);

/// Every step of an observation has a timeout, except reading the disk. So an observation that
/// takes longer hangs there, which is reported as well.
const HUNG_AFTER: Duration = Duration::from_secs(20);

pub struct PostgresMonitor {
    server: Arc<Postgres>,
    observed: Recipient<PostgresObserved>,
    every: Duration,
    cadence: Cadence,
    observing: bool,
    observe_again: bool,
    next_observation: Option<SpawnHandle>,
    watched: Option<Watched>,
    walsenders: WalsenderWatch,
    finding_wal_end: bool,
    hung: Option<SpawnHandle>,
    last_data: Option<DataDirectory>,
}

/// A postmaster (process id and start time), and the task that waits for its end, if it can be
/// watched.
struct Watched {
    postmaster: (i32, u64),
    watch: Option<SpawnHandle>,
}

impl PostgresMonitor {
    pub fn new(
        server: Arc<Postgres>,
        observed: Recipient<PostgresObserved>,
        every: Duration,
    ) -> Self {
        let (observing, observe_again, finding_wal_end) = (false, false, false);
        Self {
            server,
            observed,
            every,
            cadence: Cadence::default(),
            observing,
            observe_again,
            next_observation: None,
            watched: None,
            walsenders: WalsenderWatch::default(),
            finding_wal_end,
            hung: None,
            last_data: None,
        }
    }

    /// Lets the regular observations of a running server follow this cadence.
    pub fn in_cadence(self, cadence: Cadence) -> Self {
        Self { cadence, ..self }
    }

    fn look(&mut self, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.observing, true) {
            self.observe_again = true;
            return;
        }
        let server = self.server.clone();
        let look = async move { observe(&server).await };
        ctx.spawn(
            look.into_actor(self)
                .map(|look, monitor, ctx| monitor.looked(look, ctx)),
        );
        self.hung = Some(ctx.run_interval(HUNG_AFTER, |monitor, _| monitor.report_hung()));
    }

    /// Reports PostgreSQL as unresponsive while an observation hangs. No second one is started,
    /// because it would block another thread.
    fn report_hung(&self) {
        let now = pgherd_clock::now();
        let why = format!(
            "the state of PostgreSQL could not be read for more than {} s: check whether its storage hangs",
            HUNG_AFTER.as_secs()
        );
        log::error!("{why}");
        let data = self
            .last_data
            .clone()
            .unwrap_or_else(|| DataDirectory::Unusable(why.clone()));
        let state = PostgresState {
            observed_at: now.mono,
            wall: now.wall,
            data,
            server: Server::Unresponsive(why),
            progress: None,
            start_trouble: None,
        };
        crate::mailbox::send(&self.observed, PostgresObserved(Arc::new(state)));
    }

    fn looked(&mut self, Observation { state, postmaster }: Observation, ctx: &mut Context<Self>) {
        self.observing = false;
        if let Some(alarm) = self.hung.take() {
            ctx.cancel_future(alarm);
        }
        self.last_data = Some(state.data.clone());
        self.watch(postmaster, ctx);
        self.watch_walsenders(&state, ctx);
        self.find_wal_end(&state, ctx);
        self.schedule(&state, ctx);
        crate::mailbox::send(&self.observed, PostgresObserved(Arc::new(state)));
        if std::mem::take(&mut self.observe_again) {
            self.look(ctx);
        }
    }

    fn schedule(&mut self, state: &PostgresState, ctx: &mut Context<Self>) {
        let cut_off = |running: &RunningServer| running.upstream.is_some() && !running.streaming;
        let now = boottime();
        let due_at = match &state.server {
            Server::Running(running) if running.in_recovery && cut_off(running) => {
                now + self.every.min(INTERVAL_NOT_STREAMING)
            }
            Server::Running(_) => self.cadence.next_after(now, self.every),
            _ => now + self.every.min(INTERVAL_NOT_RUNNING),
        };
        let due = sleep_until(due_at).into_actor(self);
        let next = ctx.spawn(due.map(|(), monitor, ctx| monitor.look(ctx)));
        if let Some(old) = self.next_observation.replace(next) {
            ctx.cancel_future(old);
        }
    }

    /// Waits for the end of the postmaster, also of one that this agent did not start.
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
                    monitor.watched = None;
                    monitor.look(ctx);
                }
                Err(e) => {
                    log::error!(
                        "cannot watch the process of PostgreSQL: {e}; pgherd notices its end only at the next check"
                    );
                }
            });
            ctx.spawn(end)
        });
        self.observe_again |= watch.is_none(); // it has ended since the look
        self.watched = Some(Watched { postmaster, watch });
    }

    /// Waits for the end of walsenders, so that the loss of a standby is noticed at once, and for
    /// the end of the WAL receiver.
    fn watch_walsenders(&mut self, state: &PostgresState, ctx: &mut Context<Self>) {
        let Change {
            begun,
            given_up,
            look_again,
        } = self.walsenders.looked(state.running());
        for handle in given_up {
            ctx.cancel_future(handle);
        }
        let receiver = state.running().and_then(|running| running.receiver_pid);
        for (pid, fd) in begun {
            let is_receiver = receiver == Some(pid);
            let end = fd.exited().into_actor(self).map(move |end, monitor, ctx| match end {
                Ok(()) => {
                    monitor.walsenders.ended(pid);
                    if is_receiver {
                        ctx.run_later(RECEIVER_PAUSE, |monitor, ctx| monitor.look(ctx));
                    } else {
                        monitor.look(ctx);
                    }
                }
                Err(e) => {
                    log::warn!("cannot watch walsender {pid}: {e}; pgherd notices its end only at the next check")
                }
            });
            self.walsenders.watches(pid, ctx.spawn(end));
        }
        self.observe_again |= look_again;
    }

    /// Finding the end of WAL may take long, so the state is reported without it first.
    fn find_wal_end(&mut self, state: &PostgresState, ctx: &mut Context<Self>) {
        let Some(control) = state
            .control()
            .filter(|_| !self.finding_wal_end && needs_wal_end(&self.server, state))
        else {
            return;
        };
        self.finding_wal_end = true;
        let (server, control) = (self.server.clone(), control.clone());
        let work = tokio::task::spawn_blocking(move || find_wal_end(&server, &control));
        ctx.spawn(work.into_actor(self).map(|_, monitor, ctx| {
            monitor.finding_wal_end = false;
            monitor.look(ctx);
        }));
    }
}

impl Actor for PostgresMonitor {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
        self.look(ctx);
    }
}

impl Handler<ObserveNow> for PostgresMonitor {
    type Result = ();
    fn handle(&mut self, _: ObserveNow, ctx: &mut Self::Context) {
        self.look(ctx);
    }
}

impl Handler<ChangeSchedule> for PostgresMonitor {
    type Result = ();
    fn handle(&mut self, ChangeSchedule { every }: ChangeSchedule, ctx: &mut Self::Context) {
        if std::mem::replace(&mut self.every, every) != every {
            self.look(ctx);
        }
    }
}
