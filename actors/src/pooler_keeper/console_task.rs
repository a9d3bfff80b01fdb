//! Manages one PgBouncer: pauses it, resumes it, redirects it to a new leader, and reports its
//! problems.

use super::Goal;
use super::dead_connections::DeadConnections;
use super::routing::{Routing, TARGET_TIMEOUT};
use futures_util::future::{join_all, try_join_all};
use pgherd_clock::{Stopwatch, boottime, left_until};
use pgherd_pgbouncer::{Console, Database, PgbouncerOptions, Pooler, has_ended};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Error, Instant, PauseId, PoolerTarget, Result, err, log_warning};
use std::path::Path;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

/// A PgBouncer that has not responded by then is considered hung and is not paused.
const STATE_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// A pause that takes longer than this is waiting for transactions, and is reported.
const SLOW_PAUSE_THRESHOLD: Duration = Duration::from_millis(300);
const CONSOLE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long to keep trying to resume a hung PgBouncer that is no longer configured. Its clients
/// have disconnected by then.
const HUNG_POOLER_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between checks of a healthy PgBouncer, which logs each console connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between checks of a PgBouncer that is stopped or has a problem.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum State {
    Resumed,
    /// Possibly paused, and must be resumed.
    Resuming,
    Paused(PauseId),
    /// New transactions are waiting while others are still running.
    Busy(PauseId),
    /// The pause failed.
    Failed(PauseId),
}

impl State {
    pub fn pause(&self) -> Option<&PauseId> {
        match self {
            Self::Resumed | Self::Resuming => None,
            Self::Paused(pause) | Self::Busy(pause) | Self::Failed(pause) => Some(pause),
        }
    }
}

/// A report to the pooler keeper.
pub(super) enum Update {
    State(State),
    /// Nothing is left to do for this change of the target.
    Applied(u64),
    Problem(Option<Error>),
}

pub(super) struct ConsoleTask {
    pooler: Pooler,
    /// The arguments of `PAUSE`, `RECONNECT` and `RESUME`.
    databases: Vec<String>,
    routing: Routing,
    dead_connections: DeadConnections,
    goals: watch::Receiver<Goal>,
    updates: (usize, mpsc::UnboundedSender<(usize, Update)>),
    may_be_paused: bool,
    /// The pause that this task has begun.
    begun: Option<PauseId>,
    /// The last target change applied to this PgBouncer.
    change: Option<u64>,
    /// The last target change after which the connections to a lost leader were closed.
    cleaned: Option<u64>,
    /// Every `PAUSE` has completed, so no server connection remains.
    pause_completed: bool,
    /// Kept open during the pause, so that clients do not wait for a new console connection.
    console: Option<Console>,
    /// An unanswered `PAUSE` may still be in flight on a closed connection, so PgBouncer is resumed
    /// twice.
    may_pause_late: bool,
    /// Before the pause, PgBouncer pointed directly at the leader's address.
    points_at_leader: bool,
    check_at: Instant,
    /// At the last check, PgBouncer did not point at the leader.
    was_misrouted: bool,
    problem: Option<Error>,
}

impl ConsoleTask {
    pub fn new(
        pooler: Pooler,
        options: &PgbouncerOptions,
        goals: watch::Receiver<Goal>,
        updates: (usize, mpsc::UnboundedSender<(usize, Update)>),
        dead_connections: DeadConnections,
        may_be_paused: bool,
        state_dir: &Path,
    ) -> Self {
        Self {
            routing: Routing::new(pooler.clone(), options, state_dir),
            pooler,
            databases: options.scopes(),
            dead_connections,
            goals,
            updates,
            may_be_paused,
            begun: None,
            change: None,
            cleaned: None,
            pause_completed: false,
            console: None,
            may_pause_late: false,
            points_at_leader: false,
            check_at: boottime(),
            was_misrouted: false,
            problem: None,
        }
    }

    pub async fn run(mut self) {
        loop {
            let goal = self.goals.borrow_and_update().clone();
            let pause = goal.pause.clone().filter(|(_, until)| boottime() < *until);
            let again_in = match pause {
                Some((pause, _)) if self.begun.as_ref() != Some(&pause) => {
                    self.pause(pause, &goal).await;
                    continue;
                }
                Some((_, until)) => left_until(until),
                None if self.should_resume() => self.try_resume(&goal).await,
                None if goal.target.is_some() && self.change != Some(goal.change) => {
                    let done = self.reconnect(&goal).await;
                    self.retry_delay(done, "could not be redirected to the leader")
                        .await
                }
                None if goal.lost.is_some() && self.cleaned != Some(goal.change) => {
                    let done = self.close_dead_connections(&goal).await;
                    self.retry_delay(done, "could not close its connections to the lost leader")
                        .await
                }
                None => {
                    self.report_state(State::Resumed);
                    self.report(Update::Applied(goal.change));
                    self.check_if_due(&goal).await
                }
            };
            // The pause ends at its deadline, regardless of the coordinator.
            if let Ok(Err(_)) = timeout(again_in, self.goals.changed()).await {
                return self.leave(goal).await;
            }
        }
    }

    /// Called when this PgBouncer is no longer configured or the agent is exiting.
    async fn leave(mut self, goal: Goal) {
        let goal = Goal {
            pause: None,
            ..goal
        };
        let watch = Stopwatch::start();
        while self.should_resume() && watch.elapsed() < HUNG_POOLER_TIMEOUT {
            let again_in = self.try_resume(&goal).await;
            sleep(again_in).await;
        }
    }

    fn should_resume(&self) -> bool {
        self.may_be_paused || self.begun.is_some() || self.dead_connections.must_resume()
    }

    /// Returns the delay until the next check.
    async fn try_resume(&mut self, goal: &Goal) -> Duration {
        let done = self.resume(goal).await;
        self.retry_delay(done, "could not be resumed").await
    }

    fn report_state(&self, state: State) {
        self.report(Update::State(state));
    }

    fn report(&self, update: Update) {
        let (index, updates) = &self.updates;
        let _ = updates.send((*index, update));
    }

    fn report_problem(&mut self, problem: Option<Error>) {
        if problem == self.problem {
            return;
        }
        match &problem {
            Some(problem) => log::warn!("{problem}"),
            None => log::info!("PgBouncer {} no longer has a problem", self.pooler),
        }
        self.problem.clone_from(&problem);
        self.report(Update::Problem(problem));
    }

    async fn pause(&mut self, pause: PauseId, goal: &Goal) {
        self.begun = Some(pause.clone());
        let consoles = match with_timeout(self.prepare_pause(goal.target.as_ref())).await {
            Ok(Ok(consoles)) => consoles,
            Ok(Err(problem)) => {
                self.report_problem(Some(problem));
                return self.report_state(State::Failed(pause));
            }
            Err(cause) => return self.pause_failed(pause, &cause),
        };
        let watch = Stopwatch::start();
        (self.may_be_paused, self.pause_completed) = (true, false);
        let pauses = self.databases.iter().zip(consoles);
        let pauses = pauses.map(|(database, console)| async move {
            console.pause(database).await.map(|()| console)
        });
        let all = join_all(pauses);
        tokio::pin!(all);
        let mut goals = self.goals.clone();
        let mut busy_reported = false;
        let paused: Result<Vec<Console>, SqlError> = loop {
            let until = match &goals.borrow_and_update().pause {
                Some((wanted, until)) if *wanted == pause => *until,
                _ => return,
            };
            tokio::select! {
                biased;
                ends = &mut all => break ends.into_iter().collect(),
                () = sleep(SLOW_PAUSE_THRESHOLD), if !busy_reported => {
                    busy_reported = true;
                    if let Err(cause) = self.query_databases().await {
                        return self.pause_failed(pause, &cause); // hung, not busy
                    }
                    log::info!("PgBouncer {} still has running transactions", self.pooler);
                    self.report_state(State::Busy(pause.clone()));
                }
                changed = goals.changed() => if changed.is_err() {
                    return;
                },
                () = sleep(left_until(until)) => return,
            }
        };
        match paused {
            Err(cause) => self.pause_failed(pause, &cause),
            Ok(mut consoles) => {
                let took_ms = watch.elapsed().as_millis();
                log::info!("PgBouncer {} is paused after {took_ms} ms", self.pooler);
                self.pause_completed = true;
                self.console = consoles.pop();
                self.report_state(State::Paused(pause));
            }
        }
    }

    fn pause_failed(&self, pause: PauseId, cause: &SqlError) {
        log_warning!(
            "could not pause PgBouncer {}: {cause}; its clients may see errors",
            self.pooler,
            hint = "check its address, the password and admin_users"
        );
        self.report_state(State::Failed(pause));
    }

    /// Opens one console connection per database, so that long transactions in one database do not
    /// delay pausing another. All are open before the first client waits. The inner error is the
    /// reason why this PgBouncer must not be paused.
    async fn prepare_pause(
        &mut self,
        target: Option<&PoolerTarget>,
    ) -> Result<Result<Vec<Console>>, SqlError> {
        let opened = self.databases.iter().map(|_| Console::open(&self.pooler));
        let consoles = try_join_all(opened).await?;
        self.points_at_leader = false;
        if let Some(console) = consoles.first() {
            if let Some(problem) = console.why_ambiguous(&self.pooler).await? {
                return Ok(Err(problem));
            }
            if let Some(target) = target {
                self.points_at_leader = self.routing.points_at(console, target).await?;
            }
        }
        Ok(Ok(consoles))
    }

    async fn query_databases(&self) -> Result<Vec<Database>, SqlError> {
        with_timeout(async { Console::open(&self.pooler).await?.databases().await }).await
    }

    async fn resume(&mut self, goal: &Goal) -> Result<Duration, SqlError> {
        if self.may_be_paused {
            let is_resumed = match self.console.take() {
                Some(console) => self.resume_by(&console, goal).await.is_ok(),
                None => false,
            };
            if !is_resumed {
                let console = Console::open(&self.pooler).await?;
                self.resume_by(&console, goal).await?;
            }
            if !std::mem::take(&mut self.may_pause_late) {
                log::info!("PgBouncer {} resumed", self.pooler);
            }
            if !std::mem::replace(&mut self.pause_completed, true) {
                self.may_pause_late = true;
                return Ok(CONSOLE_RETRY_INTERVAL);
            }
        }
        if self.dead_connections.must_resume() {
            self.dead_connections.resume().await?;
        }
        self.mark_resumed();
        Ok(Duration::ZERO)
    }

    /// Sends `RESUME` even if the redirection fails. The redirection is then retried separately.
    async fn resume_by(&mut self, console: &Console, goal: &Goal) -> Result<(), SqlError> {
        let redirected = self.redirect_paused(console, goal).await;
        console.resume_all(&self.databases).await?;
        if redirected.is_ok() {
            self.mark_redirected(goal);
        }
        Ok(())
    }

    /// Does not wait for a PgBouncer that points at a load balancer instead of a member.
    async fn redirect_paused(&self, console: &Console, goal: &Goal) -> Result<(), SqlError> {
        if self.change != Some(goal.change) {
            self.routing.reload(console).await?;
            if let Some(target) = goal.target.as_ref().filter(|_| self.points_at_leader) {
                self.routing.await_target(console, target).await?;
            }
        }
        if !self.pause_completed {
            self.reconnect_databases(console).await?;
        }
        Ok(())
    }

    fn mark_resumed(&mut self) {
        (self.may_be_paused, self.begun) = (false, None);
        self.dead_connections.mark_resumed();
        self.report_state(State::Resumed);
    }

    fn mark_redirected(&mut self, goal: &Goal) {
        (self.change, self.check_at) = (Some(goal.change), boottime());
    }

    async fn reconnect(&mut self, goal: &Goal) -> Result<Duration, SqlError> {
        let console = Console::open(&self.pooler).await?;
        self.routing.reload(&console).await?;
        // At startup no change is known, but a previous agent may have crashed before making
        // PgBouncer reload the file.
        if self.change.is_some() {
            self.reconnect_databases(&console).await?;
            log::info!("PgBouncer {} now points at the new leader", self.pooler);
        }
        self.mark_redirected(goal);
        Ok(Duration::ZERO)
    }

    async fn reconnect_databases(&self, console: &Console) -> Result<(), SqlError> {
        for database in &self.databases {
            console.reconnect(database).await?;
        }
        Ok(())
    }

    async fn close_dead_connections(&mut self, goal: &Goal) -> Result<Duration, SqlError> {
        if let (Some(target), Some(lost)) = (&goal.target, &goal.lost) {
            let console = Console::open(&self.pooler).await?;
            if console.why_ambiguous(&self.pooler).await?.is_none() {
                let redirected = self.routing.databases_at(&console, target).await?;
                self.dead_connections
                    .close(&console, &redirected, lost)
                    .await?;
            }
        }
        self.cleaned = Some(goal.change);
        Ok(Duration::ZERO)
    }

    /// Returns the delay until the next check. A new goal interrupts the check, so that a hung
    /// PgBouncer does not delay the report on a pause.
    async fn check_if_due(&mut self, goal: &Goal) -> Duration {
        let mut goals = self.goals.clone();
        if boottime() < self.check_at {
            // The next check reports a PgBouncer that does not respond.
            return tokio::select! {
                _ = self.routing.reload_certificates() => left_until(self.check_at).min(RECHECK_INTERVAL),
                _ = goals.changed() => Duration::ZERO,
            };
        }
        let checked = tokio::select! {
            checked = self.check(goal) => checked,
            _ = goals.changed() => return Duration::ZERO,
        };
        match checked {
            Ok(again_in) => self.check_at = boottime() + again_in,
            Err(cause) => {
                self.retry_delay(Err(cause), "could not be checked").await;
                self.check_at = boottime() + RECHECK_INTERVAL;
            }
        }
        Duration::ZERO
    }

    /// Finds what would break the next leader change, or has broken the last one.
    async fn check(&mut self, goal: &Goal) -> Result<Duration, SqlError> {
        let console = Console::open(&self.pooler).await?;
        let mut problem = console.why_ambiguous(&self.pooler).await?;
        if let Some(target) = goal.target.as_ref().filter(|_| self.routing.reads_file) {
            let mut is_routed = self.routing.points_at(&console, target).await?;
            if !is_routed {
                self.routing.reload(&console).await?;
                is_routed = self.routing.points_at(&console, target).await?;
                if is_routed {
                    self.cleaned = None;
                }
            }
            let was_misrouted = std::mem::replace(&mut self.was_misrouted, !is_routed);
            if !is_routed && problem.is_none() {
                if !was_misrouted {
                    return Ok(TARGET_TIMEOUT);
                }
                problem = Some(self.routing.misrouted(target));
            }
        }
        let again_in = if problem.is_some() {
            RECHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        };
        self.report_problem(problem);
        Ok(again_in)
    }

    /// Returns the retry delay. A stopped PgBouncer needs no retry, because it reads its files at
    /// startup.
    async fn retry_delay(&mut self, done: Result<Duration, SqlError>, what: &str) -> Duration {
        let cause = match done {
            Ok(again_in) => return again_in,
            Err(cause) => cause,
        };
        self.check_at = boottime();
        if has_ended(&self.pooler).await {
            let change = Some(self.goals.borrow().change);
            (self.change, self.cleaned) = (change, change);
            self.mark_resumed();
            self.report_problem(None);
            return Duration::ZERO;
        }
        self.report_problem(Some(err!(
            "PgBouncer {} {what}",
            self.pooler,
            source = cause,
            hint = "check its log, the password and admin_users"
        )));
        CONSOLE_RETRY_INTERVAL
    }
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, SqlError>>) -> Result<T, SqlError> {
    let hangs = |_| Err(SqlError::Timeout("no response".to_owned()));
    timeout(STATE_QUERY_TIMEOUT, work)
        .await
        .unwrap_or_else(hangs)
}
