//! Reports that the postmaster has exited without a shutdown, or has restarted its processes after
//! one of them crashed. Both are over within seconds, so the report lasts for a fixed time.
//!
//! A crash restart replaces the checkpointer, which nothing else does. The log adds the cause.

use crate::conditions::CRASHED;
use crate::server::Postgres;
use crate::server::server_log::{LogPosition, Message};
use parking_lot::Mutex;
use pgherd_postmaster::{Postmaster, checkpointer, was_stopped_here};
use pgherd_process::task::spawn_blocking;
use pgherd_process::{OomCounter, PidFd};
use pgherd_types::{Error, err};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const REPORT_DURATION: Duration = Duration::from_secs(15 * 60);
/// A crash is noticed some time after its cause, so the evidence is compared with a sample that is
/// at least this old.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// A log on slow storage must not delay a failover.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// Clients that reconnect during crash recovery fill the log.
const LOG_BYTES: u64 = 4 << 20;
/// The postmaster logs this after the exit of the process that has crashed.
const CRASH_HANDLING: &str = "terminating any other active server processes";
const SIGKILL: &str = "signal 9";

#[derive(Clone, Debug, Default)]
pub(crate) struct Crashes(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    watched: Option<Watched>,
    reported_at: Option<Instant>,
}

/// A server that has accepted connections.
#[derive(Debug)]
struct Watched {
    postmaster: Postmaster,
    checkpointer: Option<PidFd>,
    oom_counter: OomCounter,
    /// The older one first.
    samples: [Sample; 2],
}

#[derive(Clone, Debug)]
struct Sample {
    at: Instant,
    log: LogPosition,
    oom_kills: Option<u64>,
}

impl Sample {
    fn take(server: &Postgres, oom_counter: &OomCounter) -> Self {
        Self {
            at: Instant::now(),
            log: LogPosition::end(server),
            oom_kills: oom_counter.kills(),
        }
    }
}

impl Crashes {
    /// Call this with the result of each observation. The evidence is read before the agent can
    /// restart the server, unless that takes long.
    pub async fn observed(&self, server: &Arc<Postgres>, postmaster: Option<Postmaster>) {
        let (state, server) = (self.0.clone(), server.clone());
        let update = spawn_blocking(move || {
            if let Some(mut state) = state.try_lock() {
                state.update(&server, postmaster);
            }
        });
        let _ = tokio::time::timeout(WAIT_MAX, update).await;
    }
}

impl State {
    fn update(&mut self, server: &Postgres, postmaster: Option<Postmaster>) {
        let crash = match self.watched.take_if(|it| it.has_exited()) {
            Some(exited) => exited.unexpected_exit(server),
            None => self.watched.as_mut().and_then(|it| it.restart(server)),
        };
        if let Some(crash) = crash {
            server.conditions.set(&CRASHED, "", Some(crash));
            self.reported_at = Some(Instant::now());
        }
        let is_over = |at: &mut Instant| at.elapsed() >= REPORT_DURATION;
        if self.reported_at.take_if(is_over).is_some() {
            server.conditions.clear(&CRASHED, "");
        }
        if self.watched.is_none() && !server.findings.is_private.load(Ordering::Relaxed) {
            let running = postmaster.filter(Postmaster::accepts_clients);
            self.watched = running.map(|it| Watched::new(server, it));
        }
    }
}

impl Watched {
    fn new(server: &Postgres, postmaster: Postmaster) -> Self {
        let oom_counter = OomCounter::of(postmaster.pid);
        let sample = Sample::take(server, &oom_counter);
        Self {
            postmaster,
            checkpointer: checkpointer(&postmaster).and_then(|pid| PidFd::open(pid).ok()),
            oom_counter,
            samples: [sample.clone(), sample],
        }
    }

    /// Observations overlap, so their result may be outdated.
    fn has_exited(&self) -> bool {
        let Postmaster {
            pid, start_ticks, ..
        } = self.postmaster;
        PidFd::of(pid, start_ticks).is_none_or(|it| it.ended())
    }

    /// Reports a crash restart once.
    fn restart(&mut self, server: &Postgres) -> Option<Error> {
        if self.checkpointer.as_ref().is_some_and(|it| !it.ended()) {
            if self.samples[1].at.elapsed() >= SAMPLE_INTERVAL {
                self.samples.swap(0, 1);
                self.samples[1] = Sample::take(server, &self.oom_counter);
            }
            return None;
        }
        let successor = Self::new(server, self.postmaster);
        successor.checkpointer.as_ref().filter(|it| !it.ended())?;
        let crashed = std::mem::replace(self, successor);
        crashed.checkpointer.as_ref()?;
        let cause = crashed.crashed_process(server);
        let effect = "PostgreSQL closed all connections and ran crash recovery";
        Some(describe(effect, cause, crashed.had_oom_kill()))
    }

    /// Every kind of shutdown removes `postmaster.pid`. Without `restart_after_crash`, and after a
    /// failure of recovery, the postmaster shuts down because of a crash.
    fn unexpected_exit(&self, server: &Postgres) -> Option<Error> {
        if was_stopped_here(&self.postmaster) {
            return None;
        }
        let pid = self.postmaster.pid;
        let pid_file = fs::read_to_string(server.options.data_dir.join("postmaster.pid"));
        let is_left = pid_file.is_ok_and(|it| it.lines().next() == Some(&pid.to_string()));
        let signal = server.findings.fatal_signal.lock().filter(|it| it.0 == pid);
        let cause = match signal {
            Some((_, signal)) => Some(format!(
                "the postmaster (PID {pid}) was terminated by signal {signal}"
            )),
            None if is_left => None,
            None => Some(self.crashed_process(server)?),
        };
        let effect = "PostgreSQL exited unexpectedly";
        Some(describe(effect, cause, self.had_oom_kill()))
    }

    fn crashed_process(&self, server: &Postgres) -> Option<String> {
        let end = LogPosition::end(server);
        crashed_process(&self.samples[0].log.messages_until(&end, LOG_BYTES))
    }

    fn had_oom_kill(&self) -> bool {
        let counts = self.samples[0].oom_kills.zip(self.oom_counter.kills());
        counts.is_some_and(|(before, now)| now > before)
    }
}

/// The postmaster's message about the process, and the `PANIC` that made it exit. Its detail has
/// the statement, which may contain secrets.
fn crashed_process(log: &[Message]) -> Option<String> {
    let before = &log[..log.iter().position(|it| it.text == CRASH_HANDLING)?];
    let is_exit = |it: &&Message| it.severity == "LOG" && it.text.contains(" (PID ");
    let exit = before.iter().rfind(is_exit)?.quoted();
    Some(match before.iter().rfind(|it| it.severity == "PANIC") {
        Some(panic) => format!("{exit}, after PANIC: {}", panic.quoted()),
        None => exit,
    })
}

fn describe(effect: &str, cause: Option<String>, had_oom_kill: bool) -> Error {
    let at = jiff::Timestamp::now().strftime("%Y-%m-%d %H:%M:%S UTC");
    let may_be_killed = cause.as_ref().is_none_or(|it| it.contains(SIGKILL));
    let cause = cause.map(|it| format!(": {it}")).unwrap_or_default();
    match had_oom_kill && may_be_killed {
        true => err!(
            "{effect} at {at}, after a kill by the OOM killer{cause}",
            hint = "lower work_mem, max_connections or shared_buffers, or add memory"
        ),
        false => err!("{effect} at {at}{cause}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::server_log::parse;

    #[test]
    fn the_cause_has_the_signal_and_the_panic_but_not_the_statement() {
        let log = "PANIC:  could not fsync\n\
            LOG:  server process (PID 7) was terminated by signal 6: Aborted\n\
            DETAIL:  Failed process was running: SELECT 's3cret'\n";
        assert_eq!(crashed_process(&parse(log)), None);
        assert_eq!(
            crashed_process(&parse(&format!("{log}LOG:  {CRASH_HANDLING}"))).unwrap(),
            "server process (PID 7) was terminated by signal 6: Aborted, after PANIC: could not fsync"
        );
    }

    #[test]
    fn the_oom_killer_is_named_only_if_its_counter_and_the_signal_agree() {
        for (cause, had_oom_kill, expected) in [
            (Some("terminated by signal 9: Killed"), true, true),
            (Some("terminated by signal 9: Killed"), false, false),
            (Some("terminated by signal 11"), true, false),
            (None, true, true),
        ] {
            let text = describe("exited", cause.map(str::to_owned), had_oom_kill).cause();
            assert_eq!(text.contains("OOM killer"), expected, "{text}");
        }
    }
}
