//! Servers that are alive but do not serve, and the activity that distinguishes a slow server from
//! a hung one.

use crate::postgres::Proc;
use crate::world::{Ev, World};
use pgherd_types::{Instant, Operation};

/// Far more than the default of `maximum_lag_on_failover`.
const UNSENT_BYTES: u64 = 50 << 20;

impl World {
    /// Postpones the completion of a start or a promotion. The server does no work meanwhile.
    pub fn hang_startup_process(&mut self, n: usize, until: u64, ev: Ev) {
        self.nodes[n].pg.startup_hangs_until = until;
        self.trace.count(match ev {
            Ev::PgPromoted { .. } => "happened:promotion hung",
            _ => "happened:start hung",
        });
        self.push(until, ev);
    }

    pub fn start_is_delayed(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        node.start_hangs_until.max(node.recovery_lasts_until) > self.now
    }

    /// SIGTERM, while a session stays open until `until`. Existing sessions continue to commit.
    pub fn pg_stop_smart(&mut self, n: usize, until: u64) -> bool {
        let pg = &mut self.nodes[n].pg;
        if !pg.admits_sessions() {
            return false;
        }
        (pg.proc, pg.awaits_sessions) = (Proc::Stopping, true);
        let pid = pg.pid;
        self.push(until, Ev::PgShutdownCheckpoint { n, pid });
        true
    }

    pub fn stall_during_load(&mut self, n: usize, until: u64) -> bool {
        let has_written = self.write_unsent_wal(n, UNSENT_BYTES);
        if has_written {
            self.nodes[n].pg.stalled_until = until;
        }
        has_written
    }

    pub fn crash_backend_during_commit(&mut self, n: usize) -> bool {
        let has_written = self.write_unsent_wal(n, self.setup.write_bytes);
        if has_written {
            self.pg_crash_backend(n);
        }
        has_written
    }

    /// The primary commits, and a health check completes before any standby has received the WAL.
    fn write_unsent_wal(&mut self, n: usize, bytes: u64) -> bool {
        let node = &mut self.nodes[n];
        let is_frozen = node.pg.stalled_until.max(node.paused_until) > self.now;
        let serves = node.pg.writable && node.pg.admits_sessions() && !is_frozen;
        let Some(data) = node.pg.data.as_mut().filter(|_| serves) else {
            return false;
        };
        data.wal_end += bytes;
        let end = data.wal_end;
        self.commit(n, end);
        self.observe(n);
        true
    }

    /// When a health check last found the server working on its start, promotion or shutdown, or
    /// for its sessions while it was unresponsive.
    pub fn observe_activity(&mut self, n: usize, now: Instant) -> Option<Instant> {
        let node = &mut self.nodes[n];
        let (pg, agent) = (&node.pg, node.agent.as_mut()?);
        let op = agent.op.as_ref().filter(|it| it.begun);
        let promotes = op.is_some_and(|it| matches!(it.operation, Operation::Promote { .. }));
        let works = match pg.proc {
            _ if pg.stalled_until.max(pg.startup_hangs_until) > self.now => false,
            _ if pg.logins_hang(self.now) => true,
            Proc::Starting => !pg.needs_wal(),
            Proc::Stopping => !pg.awaits_sessions,
            Proc::Running if promotes => !pg.has_recovery_conflict(),
            Proc::Archiving | Proc::Dying => false,
            Proc::Running | Proc::Stopped | Proc::Orphaned => {
                agent.server_active_at = None;
                false
            }
        };
        if works {
            agent.server_active_at = Some(now);
        }
        agent.server_active_at
    }
}
