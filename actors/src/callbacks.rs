//! Runs the user's scripts (`postgresql.callbacks`) with `<action> <role> <scope>`. `transitions`
//! derives the due callbacks from the published status. Decisions never wait for a script, and
//! failures are only reported.
//!
//! One script runs at a time, except that `on_reload` has its own queue (`lane`). A script that
//! exceeds `callback_timeout` is killed together with its child processes.

mod announce;
mod lane;
mod record;
mod transitions;

pub use announce::Announce;
pub use transitions::{Event, Seen, transitions};

use crate::conditions::host::CALLBACK_FAILED;
use actix::prelude::*;
use lane::Lane;
use pgherd_messages::callbacks::{FinishCallbacks, Reloaded, StatusPublished};
use pgherd_postgres::{Postgres, ScriptEnd, run_script};
use pgherd_types::{CallbackAction, Role, log_error};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

/// Time allowed for a killed script and its children to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Callbacks {
    server: Arc<Postgres>,
    seen: Seen,
    /// The role in the last status, for `on_reload`.
    role: Role,
    lanes: [ScriptLane; 2],
    /// Notified when no script is running or queued.
    awaiting_end: Vec<oneshot::Sender<()>>,
}

/// A lane, and the flag that cancels its running script.
#[derive(Default)]
struct ScriptLane {
    lane: Lane,
    cancelled: Arc<AtomicBool>,
}

const fn lane_of(action: CallbackAction) -> usize {
    match action {
        CallbackAction::OnReload => 1,
        CallbackAction::OnStart
        | CallbackAction::OnStop
        | CallbackAction::OnRestart
        | CallbackAction::OnRoleChange => 0,
    }
}

/// The script in this lane has exited.
#[derive(Message)]
#[rtype(result = "()")]
struct ScriptEnded {
    lane: usize,
}

impl Callbacks {
    pub fn new(server: Arc<Postgres>) -> Self {
        let seen = if record::exists(&server) {
            Seen::after_primary()
        } else {
            Seen::default()
        };
        let role = Role::default();
        Self {
            server,
            seen,
            role,
            lanes: Default::default(),
            awaiting_end: Vec::new(),
        }
    }

    fn call(&mut self, event: Event, ctx: &mut Context<Self>) {
        if event.action == CallbackAction::OnRoleChange {
            CALLBACK_FAILED.clear();
        }
        if !self.server.scripts().callbacks.contains_key(&event.action) {
            return;
        }
        let number = lane_of(event.action);
        let lane = &mut self.lanes[number];
        if lane.lane.add(event) {
            lane.cancelled.store(true, Ordering::SeqCst);
        }
        self.start_next(number, ctx);
    }

    fn start_next(&mut self, number: usize, ctx: &mut Context<Self>) {
        let lane = &mut self.lanes[number];
        let Some(event) = lane.lane.start_next() else {
            return;
        };
        lane.cancelled = Arc::default();
        let (server, cancelled, ended) =
            (self.server.clone(), lane.cancelled.clone(), ctx.address());
        let work = move || {
            run(&server, &event, &cancelled);
            // Must not be lost. There is only one such message for each script, so the mailbox
            // cannot overflow.
            ended.do_send(ScriptEnded { lane: number });
        };
        let thread = std::thread::Builder::new()
            .name("callback".to_owned())
            .stack_size(256 << 10);
        if let Err(e) = thread.spawn(work) {
            log_error!(
                "could not start a thread for a callback script: {e}; skipping the callback",
                hint = "check the process limit"
            );
            ctx.notify(ScriptEnded { lane: number });
        }
    }

    /// Waits until no script is running or queued. Returns false on timeout.
    fn idle(&mut self, timeout: Duration) -> impl Future<Output = bool> + use<> {
        let (idle, notified) = oneshot::channel();
        self.awaiting_end.push(idle);
        self.notify_if_idle();
        async move { tokio::time::timeout(timeout, notified).await.is_ok() }
    }

    fn cancel_all(&mut self) {
        for lane in &mut self.lanes {
            lane.lane.forget_waiting();
            lane.cancelled.store(true, Ordering::SeqCst);
        }
    }

    fn notify_if_idle(&mut self) {
        if self.lanes.iter().all(|lane| lane.lane.is_idle()) {
            for waiting in self.awaiting_end.drain(..) {
                let _ = waiting.send(());
            }
        }
    }
}

/// Blocks until the script exits, so it needs a dedicated thread.
fn run(server: &Postgres, event: &Event, cancelled: &AtomicBool) {
    let (options, scripts) = (server.current(), server.scripts());
    let Some(command) = scripts.callbacks.get(&event.action) else {
        return;
    };
    let (action, role) = (event.action.as_str(), event.role.as_str());
    let add_arguments = |script: &mut std::process::Command| {
        script.args([action, role, &options.scope]);
        if let Some(previous) = event.previous {
            script.env("PGHERD_PREVIOUS_ROLE", previous.as_str());
        }
        if let Some(timeline) = event.timeline {
            script.env("PGHERD_TIMELINE", timeline.to_string());
        }
    };
    log::info!("callback {action} {role}: calling {}", command[0]);
    record::before(server, event);
    let should_continue = || !cancelled.load(Ordering::SeqCst);
    match run_script(
        &options,
        command,
        add_arguments,
        scripts.callback_timeout,
        should_continue,
    ) {
        ScriptEnd::Exited(0) => {
            log::info!("callback {action} {role} finished");
            CALLBACK_FAILED.clear_for(action);
        }
        ScriptEnd::GivenUp => {
            log::info!(
                "callback {action} {role}: killed the script because a newer callback is due or \
                 pgherd is shutting down"
            )
        }
        end => {
            log::warn!("callback {action} {role}: the script {end}");
            let end = match end {
                // The cause quotes the command, which may begin with `PASSWORD=...`.
                ScriptEnd::NotStarted(_) => "could not be run".to_owned(),
                end => end.to_string(),
            };
            CALLBACK_FAILED.set_for(action, Some(format!("the callback {action} {role} {end}")));
        }
    }
    record::after(server, event);
}

impl Actor for Callbacks {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
    }
}

impl Handler<StatusPublished> for Callbacks {
    type Result = ();
    fn handle(&mut self, StatusPublished(report): StatusPublished, ctx: &mut Self::Context) {
        let next = self.seen.then(&report);
        let events = transitions(&self.seen, &next);
        (self.seen, self.role) = (next, report.role);
        events.into_iter().for_each(|event| self.call(event, ctx));
    }
}

impl Handler<Reloaded> for Callbacks {
    type Result = ();
    fn handle(&mut self, _: Reloaded, ctx: &mut Self::Context) {
        let role = if self.role == Role::Promoted {
            Role::Primary
        } else {
            self.role
        };
        self.call(
            Event {
                action: CallbackAction::OnReload,
                role,
                previous: None,
                timeline: None,
            },
            ctx,
        );
    }
}

impl Handler<ScriptEnded> for Callbacks {
    type Result = ();
    fn handle(&mut self, ScriptEnded { lane }: ScriptEnded, ctx: &mut Self::Context) {
        self.lanes[lane].lane.ended();
        self.start_next(lane, ctx);
        self.notify_if_idle();
    }
}

impl Handler<FinishCallbacks> for Callbacks {
    type Result = ResponseActFuture<Self, ()>;
    fn handle(
        &mut self,
        FinishCallbacks { timeout }: FinishCallbacks,
        _: &mut Self::Context,
    ) -> Self::Result {
        let first = self.idle(timeout).into_actor(self);
        Box::pin(first.then(|in_time, callbacks, _| {
            if !in_time {
                log::warn!("shutting down: killing the callback scripts that are still running");
                callbacks.cancel_all();
            }
            callbacks
                .idle(KILL_TIMEOUT)
                .into_actor(callbacks)
                .map(|_, _, _| ())
        }))
    }
}
