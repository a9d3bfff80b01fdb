//! What successive observations of PostgreSQL show and a single one does not: crashes, and how long
//! a condition has lasted.

use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    FailureSeries, Instant, Lsn, PostgresState, ProgressTimer, RunningServer, Server, Timeline,
    WalPadding,
};

/// The number of crash times retained.
const CRASHES_KEPT: usize = 8;
/// A standby crash after a longer interval than this is the first of a new series.
const CRASH_SERIES_GAP: Duration = Duration::from_secs(60);

/// A state of PostgreSQL whose duration matters. At most one applies at a time.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum TimedState {
    Stopped,
    /// Starting, although no operation is running.
    Starting,
    /// Only archiving, after the shutdown checkpoint.
    Archiving,
    /// A standby has paused replay because of a parameter.
    ReplayBlocked,
    /// A standby is consistent, but accepts no sessions.
    WarmStandby,
}

impl TimedState {
    fn of(server: &Server, operation_runs: bool) -> Option<Self> {
        match server {
            Server::Stopped => Some(Self::Stopped),
            Server::Starting => (!operation_runs).then_some(Self::Starting),
            Server::Archiving => Some(Self::Archiving),
            Server::Running(running) | Server::Refusing(running) => {
                running.replay_held_up.as_ref().map(|_| Self::ReplayBlocked)
            }
            Server::WarmStandby(_) => Some(Self::WarmStandby),
            Server::Stopping | Server::Orphaned | Server::Unresponsive(_) => None,
        }
    }
}

/// The role in which the server last responded.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum ServedAs {
    Primary,
    Standby,
}

#[derive(Clone, Debug, Default)]
pub struct ServerHistory {
    condition: Option<(TimedState, Instant)>,
    /// When the archiving began that preceded the server's exit.
    archived_since: Option<Instant>,
    /// `None` once the server is seen to have exited.
    served_as: Option<ServedAs>,
    has_crashed: bool,
    crashes: Vec<Instant>,
    standby_crashes: FailureSeries,
    copy_began: Option<(Instant, u64)>,
    moved_at: Option<Instant>,
    /// The minimum recovery point is the only position that a starting standby shows.
    recovery_point: Option<ProgressTimer<Lsn>>,
    /// The position after which the upstream has no WAL, and when the archive is given up too.
    wal_gap: Option<(Option<Timeline>, Lsn, Instant)>,
    wal_padding: Option<WalPadding>,
    commits_wait: bool,
    is_suspended: bool,
    resumed_at: Option<Instant>,
    /// When the last observation arrived. Its `observed_at` is when it began.
    pub observation_ended_at: Option<Instant>,
}

impl ServerHistory {
    /// Since when the condition has held without interruption, if it holds.
    pub fn since(&self, condition: TimedState) -> Option<Instant> {
        let (current, since) = self.condition?;
        (current == condition).then_some(since)
    }

    /// Since when a starting standby has not been seen to replay WAL.
    pub fn start_stalled_since(&self) -> Option<Instant> {
        let advanced_at = self.recovery_point.map(|timer| timer.advanced_at());
        Some(
            self.since(TimedState::Starting)?
                .max(advanced_at.unwrap_or_default()),
        )
    }

    /// When a server that is archiving, or has exited since, was first seen archiving.
    pub fn shutdown_checkpoint_at(&self) -> Option<Instant> {
        self.since(TimedState::Archiving).or(self.archived_since)
    }

    /// PostgreSQL exited unexpectedly and has not served since.
    pub fn has_crashed(&self) -> bool {
        self.has_crashed
    }

    /// The times of the last few crashes of the primary, oldest first. They are counted within a
    /// sliding window, which a [`FailureSeries`] cannot do.
    pub fn crashes(&self) -> &[Instant] {
        &self.crashes
    }

    /// While a crashed standby is down: the length of the series of crashes, and the time of the
    /// last one.
    pub fn standby_crashes(&self) -> Option<(u32, Instant)> {
        let last_at = self
            .standby_crashes
            .last_at()
            .filter(|_| self.has_crashed)?;
        Some((self.standby_crashes.count(), last_at))
    }

    /// The last observation before the running clone or rewind advanced, and its byte count.
    pub fn copy_began(&self) -> Option<(Instant, u64)> {
        self.copy_began
    }

    /// Whether no source has the WAL that this standby needs. That stays true without an upstream.
    pub fn lacks_wal(&self, now: Instant) -> bool {
        self.wal_gap.is_some_and(|(.., from)| now >= from)
    }

    pub fn wal_source_observed(&mut self, server: &RunningServer, at: Instant) {
        const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);
        let Some(end) = server.position().filter(|_| server.timeline.is_some()) else {
            return;
        };
        self.wal_gap
            .take_if(|(timeline, gap, _)| *timeline != server.timeline || end > *gap);
        if server.wal_removed {
            let from = if server.restore_command {
                at + ARCHIVE_TIMEOUT
            } else {
                at
            };
            self.wal_gap.get_or_insert((server.timeline, end, from));
        }
    }

    /// When the server's WAL position last changed.
    pub fn moved_at(&self) -> Option<Instant> {
        self.moved_at
    }

    /// The last padding in this primary's WAL. An observation after a crash does not report it.
    pub fn wal_padding(&self) -> Option<WalPadding> {
        self.wal_padding
    }

    /// Whether every setting of `synchronous_commit` waited for standbys when the server last ran.
    /// False if that is unknown, as when the agent has started after a crash.
    pub fn commits_wait(&self) -> bool {
        self.commits_wait
    }

    /// The agent has suspended the processes of an isolated primary.
    pub fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    pub fn suspend(&mut self) {
        self.is_suspended = true;
    }

    pub fn resume(&mut self, now: Instant) {
        if core::mem::take(&mut self.is_suspended) {
            self.resumed_at = Some(now);
        }
    }

    /// An observation of a suspended server can show nothing but its exit.
    pub fn is_masked_by_suspension(&self, state: &PostgresState) -> bool {
        let has_exited = matches!(state.server, Server::Stopped | Server::Orphaned);
        !has_exited && (self.is_suspended || Some(state.observed_at) < self.resumed_at)
    }

    pub fn observed(&mut self, state: &PostgresState, operation_runs: bool) {
        self.is_suspended &= state.server != Server::Stopped;
        self.commits_wait = match state.serving().filter(|_| !state.is_warm_standby()) {
            Some(it) => it.sync.waits_for_standbys() && it.sync.local_commits.is_empty(),
            None => self.commits_wait && !state.crashed_with_local_commits,
        };
        let is_down = matches!(state.server, Server::Stopping | Server::Stopped);
        self.archived_since = self.shutdown_checkpoint_at().filter(|_| is_down);
        match TimedState::of(&state.server, operation_runs) {
            Some(condition) if self.since(condition).is_some() => {}
            Some(condition) => self.entered(condition, state.observed_at),
            None => self.condition = None,
        }
        self.copy_began = state.progress.map(|progress| {
            let began = self
                .copy_began
                .filter(|(_, bytes)| *bytes < progress.done_bytes);
            began.unwrap_or((state.observed_at, progress.done_bytes))
        });
        if let Some(point) = state.control().map(|control| control.min_recovery_lsn) {
            let first = ProgressTimer::start(point, Instant::default());
            self.recovery_point
                .get_or_insert(first)
                .observe(point, state.observed_at);
        }
        let is_standby = state.control().is_none_or(|control| control.standby_signal);
        self.wal_padding = state
            .wal_padding
            .or(self.wal_padding)
            .filter(|_| !is_standby);
    }

    /// The condition counts as having begun at this time.
    pub fn entered(&mut self, condition: TimedState, at: Instant) {
        self.condition = Some((condition, at));
    }

    pub fn serves(&mut self, running: &RunningServer) {
        self.has_crashed = false;
        self.served_as = Some(match running.in_recovery {
            true => ServedAs::Standby,
            false => ServedAs::Primary,
        });
    }

    pub fn moved(&mut self, at: Instant) {
        self.moved_at = Some(at);
    }

    pub fn forget_movement(&mut self) {
        self.moved_at = None;
    }

    /// Returns the role in which the server ran, unless its exit was already known.
    pub fn exited(&mut self) -> Option<ServedAs> {
        self.served_as.take()
    }

    pub fn crashed(&mut self, role: ServedAs, at: Instant) {
        self.has_crashed = true;
        match role {
            ServedAs::Standby => self.standby_crashes.record_within(CRASH_SERIES_GAP, at),
            ServedAs::Primary => {
                self.standby_crashes.clear();
                self.crashes.push(at);
                let surplus = self.crashes.len().saturating_sub(CRASHES_KEPT);
                self.crashes.drain(..surplus);
            }
        }
    }
}
