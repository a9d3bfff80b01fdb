//! A PgBouncer on each node, the actor that controls it, and the process that resumes it if the
//! agent fails to.

use crate::rng::Rng;
use crate::scenario::Setup;
use crate::world::{Ev, World};
use pgherd_kernel::Observation;
use pgherd_types::PoolerOrder;
use pgherd_types::{MemberName, PauseId, PauseReport, PauseResponse, PoolerSettings};

/// The duration of `PAUSE` when no transaction is running.
const PAUSE_DURATION_MS: u64 = 20;
/// After this time the actor reports that transactions are still running.
const BUSY_REPORT_DELAY_MS: u64 = 300;
/// The timeout for a response from the admin console.
const CONSOLE_TIMEOUT_MS: u64 = 1000;
/// The documented limit on how long a pause may outlast the request for it.
const PAUSE_OVERRUN_MAX_MS: u64 = 5000;

#[derive(Clone, Debug, Default)]
pub struct Pooler {
    /// The pause that the actor has started.
    pause: Option<PauseId>,
    paused: bool,
    /// When the pause began, in simulation time.
    paused_at: u64,
    /// When the resume process ends the pause, in simulation time.
    watched_until: u64,
    /// Transactions are running until this simulation time.
    pub busy_until: u64,
    /// The pooler hangs until this simulation time.
    pub frozen_until: u64,
    /// The lost leader to which the actor has closed its connections.
    lost: Option<MemberName>,
}

impl Setup {
    pub fn with_poolers(self) -> Self {
        Self {
            poolers: true,
            ..self
        }
    }

    /// Adds poolers to a fifth of the runs, without affecting the other runs.
    pub fn maybe_with_poolers(self) -> Self {
        if Rng::new(self.seed ^ 0x0006_4321).permille(200) {
            self.with_poolers()
        } else {
            self
        }
    }

    pub fn pooler_settings(&self) -> PoolerSettings {
        PoolerSettings {
            count: u32::from(self.poolers),
            ..PoolerSettings::default()
        }
    }
}

impl World {
    /// Passes the coordinator's current order to the pooler actor.
    pub fn update_pooler(&mut self, n: usize, order: PoolerOrder) {
        if !self.setup.poolers {
            return;
        }
        self.close_dead_connections(n, order.lost.map(|target| target.member));
        let Some((pause, until)) = order.pause else {
            let leader = order.target.map(|target| target.member);
            if self.nodes[n].pooler.pause.take().is_some() {
                let suffix =
                    leader.map_or_else(String::new, |leader| format!(", routing to {leader}"));
                self.resume_pooler(n, &suffix);
            }
            return;
        };
        let watched_until = self.nodes[n].clock.when(until);
        if watched_until != self.nodes[n].pooler.watched_until {
            self.nodes[n].pooler.watched_until = watched_until;
            self.push(watched_until, Ev::PoolerWatch { n });
        }
        if self.nodes[n].pooler.pause.as_ref() != Some(&pause) {
            self.begin_pause(n, pause);
        }
    }

    fn close_dead_connections(&mut self, n: usize, lost: Option<MemberName>) {
        let before = std::mem::replace(&mut self.nodes[n].pooler.lost, lost.clone());
        if let Some(lost) = lost.filter(|lost| Some(lost) != before.as_ref()) {
            self.trace.line(self.now, || {
                format!("n{}    pooler closes its connections to {lost}", n + 1)
            });
        }
    }

    fn begin_pause(&mut self, n: usize, pause: PauseId) {
        let now = self.now;
        let pooler = &mut self.nodes[n].pooler;
        pooler.pause = Some(pause.clone());
        let name = || vec![format!("p{}", n + 1)];
        let complete = PauseReport {
            complete: true,
            ..PauseReport::default()
        };
        if pooler.frozen_until > now {
            let failed = name();
            let report = PauseReport { failed, ..complete };
            return self.report_pause(n, now + CONSOLE_TIMEOUT_MS, &pause, report);
        }
        if !pooler.paused {
            (pooler.paused, pooler.paused_at) = (true, now);
        }
        let paused_at = pooler.busy_until.max(now + PAUSE_DURATION_MS);
        self.trace.count("happened:pooler paused");
        self.trace
            .line(now, || format!("n{}    pooler paused", n + 1));
        if paused_at > now + BUSY_REPORT_DELAY_MS {
            let busy = PauseReport {
                busy: name(),
                ..PauseReport::default()
            };
            self.report_pause(n, now + BUSY_REPORT_DELAY_MS, &pause, busy);
        }
        self.report_pause(n, paused_at, &pause, complete);
    }

    fn report_pause(&mut self, n: usize, at: u64, pause: &PauseId, report: PauseReport) {
        let pause = pause.clone();
        let fact = Box::new(Observation::PoolersPaused(PauseResponse { pause, report }));
        let inc = self.nodes[n].inc;
        self.push(at, Ev::Turn { n, inc, fact });
    }

    fn resume_pooler(&mut self, n: usize, suffix: &str) {
        if std::mem::take(&mut self.nodes[n].pooler.paused) {
            self.trace
                .line(self.now, || format!("n{}    pooler resumed{suffix}", n + 1));
        }
    }

    /// Resumes the pooler if no agent has extended the pause.
    pub fn pooler_watch(&mut self, n: usize) {
        if self.now >= self.nodes[n].pooler.watched_until && self.nodes[n].pooler.paused {
            self.trace.count("happened:pooler resumed without an agent");
            self.resume_pooler(n, " because no agent extended the pause");
        }
    }

    /// P1: a pooler does not stay paused for long unless a leader requests the pause.
    pub fn check_poolers(&mut self) {
        if !self.setup.poolers {
            return;
        }
        let now = self.now;
        let is_requested = self.nodes.iter().any(|node| {
            let member = self.etcd.cluster.members.get(&node.me.name);
            let request = member.and_then(|it| it.doc.poolers.as_ref()?.pause);
            request.is_some() && node.agent.is_some() && node.paused_until <= now
        });
        if is_requested {
            self.checks.pause_wanted_at = now;
        }
        let wanted_at = self.checks.pause_wanted_at;
        let is_stuck = |node: &crate::node::Node| {
            let since = node.pooler.paused_at.max(wanted_at);
            node.up && node.pooler.paused && now > since + PAUSE_OVERRUN_MAX_MS
        };
        if let Some(n) = self.nodes.iter().position(is_stuck) {
            self.fail(format!(
                "P1: the pooler of n{} is still paused although no leader requests it",
                n + 1
            ));
        }
    }
}
