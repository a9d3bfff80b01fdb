//! Compares the crash recovery of the primary with a failover. If neither loses a commit
//! ([`super::commit_safety`]), the faster one is preferred, unless `primary_start_timeout` is set.

use core::time::Duration;
use pgherd_types::{ControlData, Instant, Lsn, PostgresState, RunningServer, Server};

/// PostgreSQL replays about this much WAL in the second that a failover takes.
pub const REPLAY_BYTES_MAX: u64 = 100 << 20;
/// A recovery that lasts this long is slow regardless of the amount of WAL, for example because of
/// random reads or the initial fsync of the data directory.
pub const RECOVERY_TIME_MAX: Duration = Duration::from_secs(5);
/// Failures of the primary within this time probably have the same cause.
pub const CRASH_WINDOW: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, Default)]
pub struct CrashRecoveryMemory {
    /// The highest replay position of a synchronous standby while this server was a primary.
    standby_replayed: Option<Lsn>,
    /// When the primary was first seen to need crash recovery.
    since: Option<Instant>,
    /// The same for the preceding crash.
    previous: Option<Instant>,
    /// The recovery would run on a disk that could not complete a fast shutdown.
    follows_killed_shutdown: bool,
}

impl CrashRecoveryMemory {
    /// Since when the primary has needed crash recovery, if it does.
    pub fn since(&self) -> Option<Instant> {
        self.since
    }

    /// Whether the primary has crashed, and a synchronous standby would accept writes sooner. WAL
    /// that the standby has not replayed yet delays its promotion, too.
    pub fn is_slow(&self, control: &ControlData, now: Instant) -> bool {
        let (Some(since), Some(replayed)) = (self.since, self.standby_replayed) else {
            return false;
        };
        self.follows_killed_shutdown
            || replayed.ahead_of(control.redo_lsn) > REPLAY_BYTES_MAX
            || now >= since + RECOVERY_TIME_MAX
    }

    /// A fast shutdown has ended, and the stopped server has been observed.
    pub fn fast_shutdown_ended(&mut self) {
        self.follows_killed_shutdown = self.since.is_some();
    }

    /// Whether this crash closely follows another one, or the failure of the previous leader.
    pub fn is_repeated(&self, failover_at: Option<Instant>) -> bool {
        let failures = self.previous.max(failover_at).zip(self.since);
        failures.is_some_and(|(previous, since)| since < previous + CRASH_WINDOW)
    }

    fn ended(&mut self) {
        self.previous = self.since.take().or(self.previous);
        self.follows_killed_shutdown = false;
    }

    pub fn observed(&mut self, state: &PostgresState) {
        let needs_recovery = state
            .control()
            .is_some_and(|control| !control.standby_signal && !control.state.is_shut_down());
        match &state.server {
            Server::Running(primary) if !primary.in_recovery => {
                // The walsenders may be the first processes to notice a crash.
                self.standby_replayed = standby_replayed(primary).or(self.standby_replayed);
                self.ended();
            }
            Server::Refusing(primary) if !primary.in_recovery => self.ended(),
            Server::Stopped | Server::Orphaned | Server::Starting if needs_recovery => {
                self.since.get_or_insert(state.observed_at);
            }
            Server::Stopping | Server::Archiving | Server::Unresponsive(_) => {}
            Server::Stopped
            | Server::Orphaned
            | Server::Starting
            | Server::Running(_)
            | Server::Refusing(_)
            | Server::WarmStandby(_) => {
                self.standby_replayed = None;
                self.ended();
            }
        }
    }
}

fn standby_replayed(primary: &RunningServer) -> Option<Lsn> {
    let walsenders = primary.walsenders.iter();
    walsenders
        .filter(|sender| ["sync", "quorum"].contains(&sender.sync_state.as_str()))
        .filter_map(|sender| sender.replayed)
        .max()
}
