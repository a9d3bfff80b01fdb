//! Manages this node's PgBouncers as the kernel orders: pauses them during a leader change,
//! redirects them to the new leader, and closes their connections to a lost one. Each admin console
//! has its own task and deadlines, so a hung PgBouncer does not block the others.
//!
//! A separate process (`pgherd_pgbouncer::Watcher`) knows the deadline of each pause. Nothing is
//! paused without it.

mod console_task;
mod dead_connections;
mod leader_file;
mod routing;

use crate::mailbox;
use actix::fut::wrap_future;
use actix::prelude::*;
use console_task::{ConsoleTask, State, Update};
use dead_connections::DeadConnections;
use leader_file::LeaderFile;
use pgherd_clock::boottime;
use pgherd_conditions::member_key::PGBOUNCER_FAILING;
use pgherd_messages::coordinator::{PoolerProblemsChanged, PoolersPaused};
use pgherd_messages::pooler_keeper::{FinishPoolers, TendPoolers};
use pgherd_pgbouncer::{PgbouncerOptions, Watcher, content};
use pgherd_process::task;
use pgherd_process::task::spawn_blocking;
use pgherd_state_file::names;
use pgherd_types::{
    Error, Instant, PauseId, PauseReport, PauseResponse, PoolerOrder, PoolerTarget, log_warning,
};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

const LEADER_FILE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How soon a file that an operator or a deployment tool has replaced is noticed.
const LEADER_FILE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The problems are published in the member key, whose size is limited.
const PROBLEMS_MAX: usize = 3;
const PROBLEM_CHARS_MAX: usize = 400;

/// The coordinator's addresses for the progress of a pause and for problems.
type CoordinatorLinks = (Recipient<PoolersPaused>, Recipient<PoolerProblemsChanged>);

/// The desired state for all console tasks.
#[derive(Clone, PartialEq, Debug, Default)]
struct Goal {
    /// The current pause, and its deadline unless extended.
    pause: Option<(PauseId, Instant)>,
    target: Option<PoolerTarget>,
    /// The previous leader, if it may not have closed its connections.
    lost: Option<PoolerTarget>,
    /// Incremented whenever PgBouncer must reopen its server connections.
    change: u64,
}

/// Applies a new PgBouncer configuration.
#[derive(Message, Clone, Debug)]
#[rtype(result = "()")]
pub struct ChangePoolers(pub PgbouncerOptions);

pub struct PoolerKeeper {
    orders: watch::Sender<PoolerOrder>,
    options: watch::Sender<Arc<PgbouncerOptions>>,
    /// True when every pooler has applied the last order and none is paused.
    settled: watch::Sender<bool>,
    work: Option<Work>,
}

pub struct KeeperParts {
    pub options: PgbouncerOptions,
    /// The pgherd binary, for the watcher process.
    pub program: PathBuf,
    pub state_dir: PathBuf,
    /// The coordinator starts after this actor.
    pub coordinator: Arc<OnceLock<CoordinatorLinks>>,
}

impl PoolerKeeper {
    pub fn new(parts: KeeperParts) -> Self {
        let (orders, ordered) = watch::channel(PoolerOrder::default());
        let (options, configured) = watch::channel(Arc::new(parts.options));
        let settled = watch::Sender::new(false);
        let (_, updates) = mpsc::unbounded_channel();
        let in_force = configured.borrow().clone();
        let work = Work {
            orders: ordered,
            in_force,
            options: configured,
            program: parts.program,
            may_be_paused: parts.state_dir.join(names::PAUSED_POOLERS).exists(),
            state_dir: parts.state_dir,
            coordinator: parts.coordinator,
            settled: settled.clone(),
            goal: watch::Sender::new(Goal::default()),
            file: LeaderFile::default(),
            watcher: None,
            consoles: Vec::new(),
            updates,
            ordered: None,
            responded: None,
            problems: Vec::new(),
        };
        Self {
            orders,
            options,
            settled,
            work: Some(work),
        }
    }
}

impl Actor for PoolerKeeper {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
        if let Some(work) = self.work.take() {
            ctx.spawn(wrap_future(work.run()));
        }
    }
}

impl Handler<TendPoolers> for PoolerKeeper {
    type Result = ();
    fn handle(&mut self, TendPoolers(order): TendPoolers, _: &mut Self::Context) {
        self.orders.send_replace(order);
    }
}

impl Handler<ChangePoolers> for PoolerKeeper {
    type Result = ();
    fn handle(&mut self, ChangePoolers(options): ChangePoolers, _: &mut Self::Context) {
        self.options.send_replace(Arc::new(options));
    }
}

impl Handler<FinishPoolers> for PoolerKeeper {
    type Result = ResponseFuture<()>;
    fn handle(
        &mut self,
        FinishPoolers { timeout: allowed }: FinishPoolers,
        _: &mut Self::Context,
    ) -> Self::Result {
        self.settled.send_replace(false);
        self.orders.send_modify(|order| order.pause = None);
        let mut settled = self.settled.subscribe();
        Box::pin(async move {
            let _ = timeout(allowed, settled.wait_for(|settled| *settled)).await;
        })
    }
}

/// One task that follows the orders, and one for each console.
struct Work {
    orders: watch::Receiver<PoolerOrder>,
    options: watch::Receiver<Arc<PgbouncerOptions>>,
    /// The settings that the consoles work with.
    in_force: Arc<PgbouncerOptions>,
    program: PathBuf,
    state_dir: PathBuf,
    coordinator: Arc<OnceLock<CoordinatorLinks>>,
    /// The record exists.
    may_be_paused: bool,
    settled: watch::Sender<bool>,
    goal: watch::Sender<Goal>,
    file: LeaderFile,
    watcher: Option<Watcher>,
    consoles: Vec<ConsoleStatus>,
    updates: mpsc::UnboundedReceiver<(usize, Update)>,
    /// The pause that was ordered last.
    ordered: Option<PauseId>,
    /// The last response to the coordinator.
    responded: Option<PauseResponse>,
    /// The problems that the coordinator knows.
    problems: Vec<Error>,
}

/// What a console task has reported.
#[derive(Clone)]
struct ConsoleStatus {
    state: State,
    /// The last change of the target for which nothing is left to do.
    applied: Option<u64>,
    problem: Option<Error>,
}

impl Work {
    async fn run(mut self) {
        self.open_consoles();
        loop {
            let file_interval = self.file_interval();
            tokio::select! {
                changed = self.orders.changed() => match changed {
                    Ok(()) => self.follow().await,
                    Err(_) => return, // the agent is exiting
                },
                // A pause completes with the configuration it started with.
                Ok(()) = self.options.changed(), if self.ordered.is_none() => {
                    self.open_consoles();
                    self.follow().await;
                }
                () = sleep(file_interval), if self.in_force.databases_file.is_some() => {
                    self.follow().await;
                }
                Some((console, update)) = self.updates.recv() => {
                    if let Some(known) = self.consoles.get_mut(console) {
                        match update {
                            Update::State(state) => known.state = state,
                            Update::Applied(change) => known.applied = Some(change),
                            Update::Problem(problem) => known.problem = problem,
                        }
                    }
                    self.report();
                }
            }
        }
    }

    /// Restarts the console tasks with the current configuration. Anything that a previous agent
    /// may have paused is resumed first. The old tasks lose their goal channel, resume their
    /// PgBouncer and exit.
    fn open_consoles(&mut self) {
        let may_be_paused = self.may_be_paused;
        let options = self.options.borrow_and_update().clone();
        let target = self.goal.borrow().target.clone();
        self.goal = watch::Sender::new(Goal {
            target,
            ..Goal::default()
        });
        self.watcher = None; // it has the old pooler list
        let (sender, updates) = mpsc::unbounded_channel();
        self.updates = updates;
        let state = if may_be_paused {
            State::Resuming
        } else {
            State::Resumed
        };
        let status = ConsoleStatus {
            state,
            applied: None,
            problem: None,
        };
        self.consoles = vec![status; options.poolers.len()];
        for (index, pooler) in options.poolers.iter().enumerate() {
            let task = ConsoleTask::new(
                pooler.clone(),
                &options,
                self.goal.subscribe(),
                (index, sender.clone()),
                DeadConnections::new(pooler, &self.program, &self.state_dir),
                may_be_paused,
                &self.state_dir,
            );
            task::spawn(task.run());
        }
        self.in_force = options;
        self.report();
    }

    fn file_problem(&self) -> Option<&Error> {
        self.in_force
            .databases_file
            .as_ref()
            .and(self.file.problem())
    }

    fn file_interval(&self) -> Duration {
        match self.file_problem() {
            Some(_) => LEADER_FILE_RETRY_INTERVAL,
            None => LEADER_FILE_CHECK_INTERVAL,
        }
    }

    /// Writes the databases file before notifying the poolers that read it.
    async fn follow(&mut self) {
        let order = self.orders.borrow_and_update().clone();
        let options = self.in_force.clone();
        if options.poolers.is_empty() {
            return self.report();
        }
        let before = self.goal.borrow().clone();
        let mut goal = Goal {
            pause: None,
            lost: order.lost,
            ..before.clone()
        };
        if let Some(target) = order.target.or(before.target.clone()) {
            let has_moved = before.target.as_ref().is_some_and(|known| *known != target);
            let is_written = match &options.databases_file {
                Some(path) => {
                    let text = content(&options.databases, &target);
                    self.file.write(path, text).await
                }
                None => false,
            };
            goal.change += u64::from(has_moved || is_written);
            goal.target = Some(target);
        }
        let pause = order.pause.filter(|(_, until)| boottime() < *until);
        self.ordered = pause.as_ref().map(|(pause, _)| pause.clone());
        if let Some((pause, until)) = pause {
            goal.pause = self
                .is_watched(&options, until)
                .await
                .then_some((pause, until));
        }
        let id = |goal: &Goal| goal.pause.as_ref().map(|(pause, _)| pause.clone());
        if goal.pause.is_some() && id(&goal) != id(&before) {
            // From now on each may be paused at any moment.
            for console in &mut self.consoles {
                console.state = State::Resuming;
            }
        }
        self.goal.send_if_modified(|known| {
            let differs = *known != goal;
            *known = goal;
            differs
        });
        self.report();
    }

    /// Ensures that the watcher process will resume the poolers if this agent cannot.
    async fn is_watched(&mut self, options: &PgbouncerOptions, until: Instant) -> bool {
        if let Some(watcher) = &mut self.watcher
            && watcher.prolong(until).is_ok()
        {
            return true;
        }
        self.may_be_paused = true;
        let (program, record) = (
            self.program.clone(),
            self.state_dir.join(names::PAUSED_POOLERS),
        );
        let poolers = options.poolers.clone();
        let databases = options.scopes();
        let start = move || {
            std::fs::write(record, "PgBouncer may be paused by pgherd\n")?;
            Watcher::start(&program, poolers, databases, until)
        };
        let started = spawn_blocking(start).await;
        let started = started.unwrap_or_else(|e| Err(std::io::Error::other(e)));
        match started {
            Ok(watcher) => {
                self.watcher = Some(watcher);
                true
            }
            Err(cause) => {
                log_warning!(
                    "could not start the process that resumes PgBouncer if pgherd crashes: \
                     {cause}; not pausing PgBouncer",
                    hint = "check the process limit"
                );
                false
            }
        }
    }

    /// Stops the watcher once all poolers have resumed, and reports to the coordinator.
    fn report(&mut self) {
        let goal = self.goal.borrow().clone();
        let all_resumed = self.consoles.iter().all(|it| it.state == State::Resumed);
        if goal.pause.is_none() && self.may_be_paused && all_resumed {
            self.watcher = None;
            let _ = std::fs::remove_file(self.state_dir.join(names::PAUSED_POOLERS));
            self.may_be_paused = false;
        }
        let all_applied = self
            .consoles
            .iter()
            .all(|it| it.applied == Some(goal.change));
        let has_new_order = self.orders.has_changed().unwrap_or(false);
        self.settled
            .send_replace(!self.may_be_paused && all_applied && !has_new_order);
        self.report_problems();
        self.report_pause(&goal);
    }

    fn report_problems(&mut self) {
        let of_consoles = self.consoles.iter().filter_map(|it| it.problem.as_ref());
        let all = self.file_problem().into_iter().chain(of_consoles);
        let shortened = |text: &Error| text.truncated(PROBLEM_CHARS_MAX);
        let problems: Vec<Error> = all.take(PROBLEMS_MAX).map(shortened).collect();
        PGBOUNCER_FAILING.set_all(problems.iter().enumerate());
        if problems != self.problems
            && let Some((_, coordinator)) = self.coordinator.get()
        {
            mailbox::send(coordinator, PoolerProblemsChanged(problems.clone()));
            self.problems = problems;
        }
    }

    fn report_pause(&mut self, goal: &Goal) {
        let Some(pause) = self.ordered.clone() else {
            return;
        };
        let names = |wanted: fn(&State) -> bool| {
            let states = self.consoles.iter().zip(&self.in_force.poolers);
            states
                .filter(|(console, _)| wanted(&console.state))
                .map(|(_, pooler)| pooler.to_string())
                .collect::<Vec<_>>()
        };
        let report = if goal.pause.is_some() {
            let is_settled = |state: &State| matches!(state, State::Paused(_) | State::Failed(_));
            PauseReport {
                complete: self
                    .consoles
                    .iter()
                    .all(|it| is_settled(&it.state) && it.state.pause() == Some(&pause)),
                failed: names(|state| matches!(state, State::Failed(_))),
                busy: names(|state| matches!(state, State::Busy(_))),
            }
        } else {
            PauseReport {
                complete: true,
                failed: names(|_| true),
                busy: Vec::new(),
            }
        };
        let response = PauseResponse { pause, report };
        let has_progress = response.report.complete || !response.report.busy.is_empty();
        if has_progress && self.responded.as_ref() != Some(&response) {
            if let Some((coordinator, _)) = self.coordinator.get() {
                mailbox::send(coordinator, PoolersPaused(response.clone()));
            }
            self.responded = Some(response);
        }
    }
}
