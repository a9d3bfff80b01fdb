//! How a workload affects standbys: an overflowed snapshot keeps a standby from admitting sessions,
//! and a recovery conflict blocks its startup process.

use crate::mutants::InjectedBug;
use crate::postgres::{Data, Proc};
use crate::server::ExitKind;
use crate::world::{Ev, World};
use pgherd_types::{Lsn, RunningServer, SystemId, Timeline};
use std::ops::Range;

/// The time that the agent needs to find and terminate the sessions that block replay.
const TERMINATION_MS: u64 = 100;
/// How often an event that waits for the startup process is retried.
pub const REPLAY_POLL_MS: u64 = 50;
/// The size of the WAL record that lists the running transactions.
const RUNNING_TRANSACTIONS_BYTES: u64 = 56;

/// A transaction with more subtransactions than a snapshot can list. A standby that starts with its
/// end of WAL in this range admits no sessions.
#[derive(Clone, Debug)]
pub struct BatchJob {
    system: SystemId,
    timeline: Timeline,
    wal: Range<u64>,
}

impl BatchJob {
    fn is_open_in(&self, data: &Data) -> bool {
        (self.system, self.timeline) == (data.system, data.timeline)
            && self.wal.contains(&data.wal_end)
    }
}

/// A running WAL receiver continues in both cases, but no new one is started.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum ReplayWait {
    /// The startup process waits for a query, and handles neither a reload nor a promotion.
    Conflict,
    /// `pg_wal_replay_pause()`. Reloads and promotions work.
    Paused,
}

#[derive(Copy, Clone, Debug)]
pub struct BlockedReplay {
    pub cause: ReplayWait,
    pub replayed: u64,
}

impl World {
    pub fn begin_batch_job(&mut self, n: usize) -> bool {
        let pg = &self.nodes[n].pg;
        let serves = pg.writable && pg.admits_sessions();
        let Some(data) = pg.data.as_ref().filter(|_| serves) else {
            return false;
        };
        self.batch_jobs.push(BatchJob {
            system: data.system,
            timeline: data.timeline,
            wal: data.wal_end..u64::MAX,
        });
        true
    }

    /// The next WAL record of primary `n` shows that its batch jobs have ended.
    pub fn end_batch_jobs(&mut self, n: usize) {
        let pg = &self.nodes[n].pg;
        if let Some(data) = pg.data.as_ref().filter(|_| pg.alive() && !pg.in_recovery) {
            for job in self.batch_jobs.iter_mut().filter(|it| it.is_open_in(data)) {
                job.wal.end = data.wal_end + 1;
            }
        }
    }

    /// PostgreSQL logs its running transactions periodically, also while all commits wait. Without
    /// that record, a standby would never learn that the batch jobs of primary `n` have ended.
    pub fn log_running_transactions(&mut self, n: usize) {
        let is_awaited = self.nodes.iter().any(|node| node.pg.is_warm);
        let pg = &mut self.nodes[n].pg;
        let logs = is_awaited && pg.writable && pg.proc == Proc::Running;
        let has_just_ended = |data: &&mut Data| {
            let mut jobs = self.batch_jobs.iter();
            jobs.any(|it| it.is_open_in(data) && it.wal.end != u64::MAX)
        };
        if logs && let Some(data) = pg.data.as_mut().filter(has_just_ended) {
            data.wal_end += RUNNING_TRANSACTIONS_BYTES;
            self.ship(n);
        }
    }

    pub fn has_overflowed_snapshot(&self, n: usize) -> bool {
        let data = self.nodes[n].pg.data.as_ref();
        data.is_some_and(|data| self.batch_jobs.iter().any(|it| it.is_open_in(data)))
    }

    /// Called when standby `n` has received WAL.
    pub fn try_enabling_hot_standby(&mut self, n: usize) {
        if self.nodes[n].pg.is_warm && !self.has_overflowed_snapshot(n) {
            self.nodes[n].pg.is_warm = false;
            self.trace.count("happened:warm standby admitted sessions");
            self.retry_health_check(n);
        }
    }

    /// Without SQL, only a restart proves that no WAL receiver can start with the old parameters.
    pub fn restart_warm_standby(&mut self, n: usize) {
        self.trace
            .count("happened:warm standby restarted to detach");
        self.pg_exit(n, ExitKind::Clean);
        self.pg_start(n, false);
    }

    pub fn block_replay(&mut self, n: usize, cause: ReplayWait) -> bool {
        let pg = &mut self.nodes[n].pg;
        let replays = pg.admits_sessions() && pg.receiver.is_some() && pg.blocked_replay.is_none();
        let Some(data) = pg.data.as_ref().filter(|_| replays) else {
            return false;
        };
        // The last record has been received, but not replayed.
        let replayed = data.wal_end - 1;
        pg.blocked_replay = Some(BlockedReplay { cause, replayed });
        self.schedule_termination(n);
        true
    }

    pub fn schedule_termination(&mut self, n: usize) {
        let (node, at) = (&mut self.nodes[n], self.now + TERMINATION_MS);
        if let Some(agent) = node.agent.as_mut()
            && agent.replay_has_priority
            && agent.termination_at <= self.now
            && node.pg.has_recovery_conflict()
            && self.setup.injected != Some(InjectedBug::QueriesOutrankReplay)
        {
            agent.termination_at = at;
            let inc = node.inc;
            self.push(at, Ev::TerminateSessions { n, inc });
        }
    }

    pub fn terminate_blocking_sessions(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        let has_priority = node.agent.as_ref().is_some_and(|it| it.replay_has_priority);
        let responds = node.pg.stalled_until.max(node.pg.refuses_until) <= self.now;
        if has_priority && responds && node.pg.has_recovery_conflict() {
            node.pg.blocked_replay = None;
            self.trace.count("happened:blocking sessions terminated");
            self.trace.line(self.now, || {
                format!("n{}    terminates the sessions that block replay", n + 1)
            });
        }
        self.schedule_termination(n);
    }

    /// Corrects `pg_stat_replication.replay_lsn` for the standbys whose replay is blocked.
    pub fn report_blocked_standbys(&self, primary: &mut RunningServer) {
        for pg in self.nodes.iter().map(|node| &node.pg) {
            if let (Proc::Running, Some(blocked), Some(receiver)) =
                (pg.proc, pg.blocked_replay, pg.receiver)
            {
                let senders = primary.walsenders.iter_mut();
                for sender in senders.filter(|it| it.pid == receiver.connection) {
                    sender.replayed = sender.replayed.min(Some(Lsn(blocked.replayed)));
                }
            }
        }
    }
}
