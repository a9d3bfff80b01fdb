//! An observation of the local PostgreSQL server.

pub use crate::slot::SeenSlot;
use crate::{
    Error, HistoryRow, Instant, LocalCommits, Lsn, Now, Progress, Timeline, WalPadding, WallTime,
};
use derive_more::Display;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// PostgreSQL's database system identifier.
#[derive(
    Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, Display,
)]
#[serde(transparent)]
pub struct SystemId(pub u64);

/// `Database cluster state` of pg_control.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum ControlState {
    /// `starting up`.
    StartingUp,
    /// `shut down`: a primary after a clean shutdown.
    ShutDown,
    /// `shut down in recovery`: a standby after a clean shutdown.
    ShutDownInRecovery,
    /// `shutting down`.
    ShuttingDown,
    /// `in crash recovery`.
    InCrashRecovery,
    /// `in archive recovery`.
    InArchiveRecovery,
    /// `in production`.
    InProduction,
}

impl ControlState {
    /// Whether the server was shut down cleanly, as a primary or as a standby.
    pub fn is_shut_down(self) -> bool {
        matches!(self, Self::ShutDown | Self::ShutDownInRecovery)
    }
}

/// Information from the control file and the data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControlData {
    pub system_id: SystemId,
    pub state: ControlState,
    /// `Latest checkpoint location`.
    pub checkpoint_lsn: Lsn,
    /// `Latest checkpoint's REDO location`, where crash recovery begins.
    pub redo_lsn: Lsn,
    /// `Latest checkpoint's TimeLineID`.
    pub checkpoint_timeline: Timeline,
    /// `Minimum recovery ending location`; zero when none.
    pub min_recovery_lsn: Lsn,
    /// `Min recovery ending loc's timeline`; zero when none.
    pub min_recovery_timeline: Timeline,
    /// `standby.signal` or `recovery.signal` exists: the server will start in recovery.
    pub standby_signal: bool,
    /// The data directory was a primary on `wal_timeline()`, and has had no upstream since. False for
    /// a base backup, although it has the control file of a primary.
    pub was_primary: bool,
    /// The end of the WAL on `wal_timeline()`: the first position without a valid record. Set only
    /// for a stopped server without a standby signal file, once it has been determined.
    pub wal_end: Option<Lsn>,
    /// The highest position that this server can have flushed or sent; known whenever `wal_end` is.
    /// It exceeds `wal_end` if a crash left the last record incomplete.
    pub wal_extent: Option<Lsn>,
    /// PostgreSQL's major version, `15`.
    pub major_version: u32,
    /// Data checksums or `wal_log_hints` are enabled, as pg_rewind requires.
    pub rewindable: bool,
    /// pg_rewind was interrupted after it had begun to modify files. PostgreSQL must not be started
    /// until a rewind has succeeded or the data directory has been reinitialized.
    pub rewind_interrupted: bool,
    /// An interrupted rewind cannot be repeated, because the leader is on another timeline or the
    /// machine went down. Only reinitialization makes the data directory usable again.
    pub needs_reinitialization: bool,
    /// A comparison has found that the timeline has the ID of another one. PostgreSQL must not be
    /// started until a later comparison refutes that, or the data directory is replaced.
    pub has_duplicate_timeline: bool,
}

impl ControlData {
    /// The timeline on which a primary's WAL ends. The control file records a promotion
    /// immediately, but a checkpoint on the new timeline only later.
    pub fn wal_timeline(&self) -> Timeline {
        self.checkpoint_timeline.max(self.min_recovery_timeline)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DataDirectory {
    /// The directory is missing or contains no PostgreSQL files, so it may be initialized.
    Empty,
    /// The directory cannot be read or used. Holds the cause and a hint.
    Unusable(Error),
    /// A PostgreSQL data directory.
    Present(ControlData),
}

/// A replication connection, as in `pg_stat_replication`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct WalSender {
    pub usename: String,
    /// The standby's name.
    pub application_name: String,
    pub client_addr: Option<String>,
    /// `streaming`, `catchup`, …
    pub state: String,
    /// `async`, `sync`, `quorum`, `potential`.
    pub sync_state: String,
    pub sync_priority: i32,
    /// The process ID of the WAL sender.
    #[serde(skip)]
    pub pid: u32,
    /// The position up to which WAL has been sent. It may still be in a socket buffer.
    #[serde(skip)]
    pub sent: Option<Lsn>,
    /// The positions that the standby has written, flushed and replayed.
    #[serde(skip)]
    pub written: Option<Lsn>,
    /// See `written`.
    #[serde(skip)]
    pub flushed: Option<Lsn>,
    /// See `written`.
    #[serde(skip)]
    pub replayed: Option<Lsn>,
    /// Milliseconds since a new reply from the standby was last observed; `None` if it has never
    /// replied, or before PostgreSQL 12.
    #[serde(skip)]
    pub replied_ms_ago: Option<u64>,
    /// How long the standby took to confirm the flush of new WAL, in milliseconds; `None` while
    /// there is no new WAL.
    #[serde(skip)]
    pub flush_lag_ms: Option<u64>,
    /// The same for the replay of new WAL.
    #[serde(skip)]
    pub replay_lag_ms: Option<u64>,
}

/// What is known about the flag in shared memory that makes commits wait. Only the checkpointer
/// sets the flag, when it reads a non-empty `synchronous_standby_names`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum SyncFlag {
    /// The flag matched the parameter before the observation began.
    #[default]
    Proven,
    /// The parameter is not empty, but the checkpointer may not have read it.
    Unproven,
    /// The parameter is not empty, but the agent's configuration file does not set it, so a reload
    /// may clear the flag.
    Unconfigured,
}

/// The synchronous replication state of a server.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SyncReport {
    /// The value of `synchronous_standby_names` in effect in every server process. While the agent
    /// is changing it, this is the previous value.
    pub names: String,
    pub flag: SyncFlag,
    /// The checkpointer is working without pauses, so it would not change the flag now. False once
    /// it has stopped making progress.
    pub checkpointer_is_busy: bool,
    /// A client waits until WAL has been written to the local disk.
    pub awaits_disk: bool,
    /// The value was set by the agent ([`crate::SyncApply::Names`]) rather than by the user.
    pub managed: bool,
    /// The value in the user's configuration.
    pub user_names: String,
    /// `synchronous_commit` in the agent's session.
    pub commit: String,
    /// The settings with which commits do not wait for standbys, up to a limit.
    pub local_commits: Vec<LocalCommits>,
    /// A sample of the backends whose commit is waiting for standbys: process ID and statement
    /// start time.
    pub waiting: Vec<(u32, String)>,
}

impl SyncReport {
    /// Whether `synchronous_commit` makes commits wait until a standby has replayed them.
    pub fn waits_for_replay(&self) -> bool {
        self.commit == "remote_apply"
    }

    /// Whether `synchronous_commit` makes commits wait for the synchronous standbys.
    pub fn waits_for_standbys(&self) -> bool {
        ["on", "remote_write", "remote_apply"].contains(&self.commit.as_str())
    }
}

/// A server that is serving clients.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RunningServer {
    /// `pg_is_in_recovery()`.
    pub in_recovery: bool,
    /// Why the server rejects new connections from the agent, with a hint: too many clients, a
    /// changed password or a missing `pg_hba.conf` entry, for example.
    pub refuses: Option<Error>,
    /// The cause in `refuses` is a system error, such as lost shared memory.
    pub is_broken: bool,
    /// Why the server would fail to restart with its current configuration, if it would.
    pub refuses_restart: Option<Error>,
    /// Primary: the rows of its timeline's history file (ancestors, oldest first; `at` and
    /// `new_leader` unset); empty on timeline 1 and on a standby.
    pub history: Vec<HistoryRow>,
    /// On a primary, the current WAL timeline. On a standby, that of the newest WAL that replay can
    /// reach.
    pub timeline: Option<Timeline>,
    /// Primary: flushed WAL position; zero if it rejects all of the agent's connections. Standby:
    /// zero.
    pub flushed: Lsn,
    /// Standby: the end of the WAL on disk, whether replayed or not. Zero while unknown, as
    /// immediately after a start.
    pub received: Lsn,
    /// Standby: the end of the replayed WAL.
    pub replayed: Lsn,
    /// Commit time of the last replayed transaction, in PostgreSQL's text form.
    pub replayed_timestamp: Option<String>,
    pub replay_paused: bool,
    /// `recovery_min_apply_delay` is set.
    pub delays_replay: bool,
    /// PostgreSQL has paused replay because a parameter is lower here than on the primary. Names
    /// the parameter and the required value. Replay resumes only after a restart.
    pub replay_held_up: Option<Error>,
    /// Why replay has not advanced since an earlier observation, although there is WAL to replay.
    pub replay_stall: Option<Error>,
    /// Describes a process that has been blocked in one write for a long time, and its wait event.
    pub stuck_write: Option<Error>,
    /// The WAL receiver is streaming.
    pub streaming: bool,
    pub receiver_pid: Option<u32>,
    /// Why this standby has not been streaming for several seconds, with a hint.
    pub stream_error: Option<Error>,
    /// Streaming fails because the upstream has removed WAL that this standby still needs.
    pub wal_removed: bool,
    /// The last position that the sender reported to the WAL receiver.
    pub latest_end: Option<Lsn>,
    /// A restore command is set.
    pub restore_command: bool,
    /// `host` and `port` of `primary_conninfo`; `None` when it names no host.
    pub upstream: Option<(String, u16)>,
    /// Of a standby with an upstream: a recovery parameter that pgherd manages differs from the
    /// value that [`crate::Operation::Follow`] would set for this upstream.
    pub recovery_parameters_outdated: bool,
    /// A newer timeline, and the position at which it forks from the standby's timeline according to
    /// a local history file. Set if replay has passed that position, and in a standby cluster while
    /// the standby is not streaming.
    pub forked_at: Option<(Timeline, Lsn)>,
    /// Of a standby: a timeline that its promotion must exceed, because `pg_wal` or the archive has
    /// the history file. The cluster need not know this timeline.
    pub used_timeline: Option<Timeline>,
    /// Replication slots (not temporary ones).
    pub slots: Vec<SeenSlot>,
    pub retention: crate::WalRetention,
    /// Slots that the agent recorded as managed ([`SeenSlot::managed`]) and that no longer exist.
    pub slots_gone: BTreeSet<String>,
    pub replication_limits: Option<ReplicationLimits>,
    pub connections: Option<Connections>,
    /// Primary: the standby clusters in `remote_site`, as last probed.
    pub standby_clusters: Vec<crate::StandbyClusterReport>,
    /// Standby: the result of `prewarm_standbys`, if there is a current one.
    pub cache_warmth: Option<CacheWarmth>,
    /// Standby connections.
    pub walsenders: Vec<WalSender>,
    /// The standbys that commits wait for.
    pub sync: SyncReport,
    /// In PostgreSQL's text form.
    pub postmaster_start_time: String,
    /// e.g. `150018`.
    pub server_version: u32,
    /// A parameter change is pending a restart.
    pub pending_restart: bool,
    /// The parameters that require the restart: name, current value, new value.
    pub pending_restart_reason: Vec<(String, String, String)>,
}

/// How much of the primary's working set is in a standby's page cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CacheWarmth {
    pub warm_bytes: u64,
    pub working_set_bytes: u64,
}

/// The client connections of a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Connections {
    pub used: u64,
    /// `max_connections`.
    pub max: u64,
    /// How many of those are reserved for superusers and privileged roles.
    pub reserved: u64,
}

impl Connections {
    /// An ordinary role is rejected while this many connections are in use.
    pub fn unreserved(&self) -> u64 {
        self.max.saturating_sub(self.reserved)
    }
}

impl RunningServer {
    /// Whether the standby is configured to stream from this server.
    pub fn follows(&self, upstream: &crate::Upstream) -> bool {
        self.upstream == Some((upstream.host.clone(), upstream.port))
    }

    /// The end of the WAL. Elections compare this position because a standby may have acknowledged
    /// commits that it has not replayed. `None` while unknown; it may be far beyond the replay
    /// position or the last checkpoint.
    pub fn position(&self) -> Option<Lsn> {
        match self.in_recovery {
            false => Some(self.flushed).filter(|flushed| !flushed.is_zero()),
            true => (!self.received.is_zero()).then(|| self.received.max(self.replayed)),
        }
    }
    /// `streaming`, `in archive recovery` or nothing.
    pub fn replication_state(&self) -> Option<&'static str> {
        match (self.in_recovery, self.streaming, self.restore_command) {
            (true, true, _) => Some("streaming"),
            (true, false, true) => Some("in archive recovery"),
            _ => None,
        }
    }
}

/// The server process.
#[derive(Clone, PartialEq, Eq, Debug)]
// There is only one instance, and it is nearly always the large variant.
#[allow(clippy::large_enum_variant)]
pub enum Server {
    /// No postmaster and no backend of this data directory is alive.
    Stopped,
    /// The postmaster is gone but backends of this data directory are alive: they may still
    /// acknowledge commits.
    Orphaned,
    /// A postmaster is alive but does not accept connections yet.
    Starting,
    /// A postmaster is alive and rejects connections because it is shutting down.
    Stopping,
    /// The server is shutting down, and the control file shows its shutdown checkpoint. All clients
    /// were disconnected before that checkpoint and no new ones are accepted, so nothing can be
    /// committed. The server only archives WAL and sends it to standbys.
    Archiving,
    /// A postmaster is alive but did not respond in time. Holds a description of the failed check.
    Unresponsive(Error),
    /// The server rejects the agent's connections or queries ([`RunningServer::refuses`]), but may
    /// still be serving clients. Role, timeline and position are derived from its files and
    /// processes. The fields about slots, standbys and synchronous replication are empty.
    Refusing(RunningServer),
    /// A consistent standby that accepts no sessions, because a transaction with many
    /// subtransactions is open at the end of its WAL. Only a primary can end that state. The standby
    /// receives and acknowledges WAL, and can be promoted. Its slots are unknown.
    WarmStandby(RunningServer),
    /// The server responds to the agent's queries.
    Running(RunningServer),
}

/// One observation of PostgreSQL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PostgresState {
    /// Read before the observation began, so the data is at least this recent.
    pub observed_at: Instant,
    /// `observed_at` on the wall clock.
    pub wall: WallTime,
    pub data: DataDirectory,
    pub server: Server,
    /// The progress of a running clone, rewind or step of a cluster operation.
    pub progress: Option<Progress>,
    /// What a standby is waiting for, if it has been starting for several seconds.
    pub start_trouble: Option<StartTrouble>,
    /// In a standby cluster that receives no WAL: the hosts of its source that have responded to a
    /// probe. Empty if that is unknown.
    pub responsive_sources: BTreeSet<String>,
    /// Of a running or cleanly stopped primary: the padding directly before its current WAL
    /// segment.
    pub wal_padding: Option<WalPadding>,
    /// Of a primary that needs crash recovery: its configuration files set a `synchronous_commit`
    /// level that does not wait for standbys, or could not be read.
    pub crashed_with_local_commits: bool,
    /// When the server was last seen working on a start, a promotion or a shutdown, or while it was
    /// unresponsive.
    pub active_at: Option<Instant>,
}

/// PostgreSQL's files show that it has left recovery and accepts writes. This is reported
/// separately because clients are waiting and a full observation takes longer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Promotion {
    /// Read after the end of recovery and before the files were read.
    pub at: Now,
    pub control: ControlData,
    /// The rows of the new timeline's history file.
    pub history: Vec<HistoryRow>,
}

impl Promotion {
    pub fn timeline(&self) -> Timeline {
        self.control.wal_timeline()
    }

    /// Where the new timeline begins; zero if its history file is unreadable.
    pub fn switch_point(&self) -> Lsn {
        self.history
            .last()
            .map_or(Lsn(0), |parent| parent.switch_lsn)
    }
}

/// Why a standby has not reached a consistent state and so accepts no connections.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartTrouble {
    pub cause: Error,
    /// The upstream has removed WAL that the standby still needs.
    pub wal_removed: bool,
}

impl PostgresState {
    /// The server, if it responds to the agent's queries.
    pub fn running(&self) -> Option<&RunningServer> {
        match &self.server {
            Server::Running(r) => Some(r),
            _ => None,
        }
    }
    /// The server, if its startup is complete, so that role, timeline and position are known. It
    /// may reject the agent's connections or, as a warm standby, all connections.
    pub fn serving(&self) -> Option<&RunningServer> {
        match &self.server {
            Server::Running(r) | Server::Refusing(r) | Server::WarmStandby(r) => Some(r),
            _ => None,
        }
    }
    /// The server, if the agent can control its replication.
    pub fn controllable(&self) -> Option<&RunningServer> {
        match &self.server {
            Server::Running(r) | Server::WarmStandby(r) => Some(r),
            _ => None,
        }
    }
    pub fn is_warm_standby(&self) -> bool {
        matches!(self.server, Server::WarmStandby(_))
    }
    /// Why the server rejects the agent's connections, with a hint.
    pub fn refusal(&self) -> Option<&Error> {
        self.serving()?.refuses.as_ref()
    }
    /// The state after the promotion. Parameters, slots and connections are carried over from this
    /// observation. `None` if this observation does not show a running standby.
    pub fn promoted(&self, promotion: Promotion) -> Option<Self> {
        let timeline = promotion.timeline();
        let Promotion {
            at,
            control,
            history,
        } = promotion;
        let standby = self.serving().filter(|running| running.in_recovery)?;
        let begins_at = history.last().map(|row| row.switch_lsn);
        let primary = RunningServer {
            in_recovery: false,
            timeline: Some(timeline),
            flushed: begins_at.unwrap_or(standby.replayed),
            history,
            received: Lsn(0),
            replayed: Lsn(0),
            replay_paused: false,
            replay_held_up: None,
            replay_stall: None,
            stuck_write: None,
            streaming: false,
            receiver_pid: None,
            stream_error: None,
            wal_removed: false,
            retention: Default::default(),
            latest_end: None,
            forked_at: None,
            used_timeline: None,
            ..standby.clone()
        };
        let server = match &self.server {
            Server::Running(_) => Server::Running(primary),
            _ => Server::Refusing(primary),
        };
        Some(Self {
            observed_at: at.mono,
            wall: at.wall,
            data: DataDirectory::Present(control),
            server,
            progress: None,
            start_trouble: None,
            responsive_sources: Default::default(),
            wal_padding: None,
            crashed_with_local_commits: false,
            active_at: None,
        })
    }
    pub fn control(&self) -> Option<&ControlData> {
        match &self.data {
            DataDirectory::Present(c) => Some(c),
            _ => None,
        }
    }
    /// Whether a commit could succeed here, now or shortly. An unresponsive server may be a
    /// primary.
    pub fn may_be_writable(&self) -> bool {
        match &self.server {
            Server::Stopped | Server::WarmStandby(_) => false,
            Server::Archiving => self
                .control()
                .is_none_or(|c| c.state != ControlState::ShutDown),
            Server::Running(r) | Server::Refusing(r) => !r.in_recovery,
            Server::Orphaned | Server::Starting | Server::Stopping | Server::Unresponsive(_) => {
                !self.control().is_some_and(|c| c.standby_signal)
            }
        }
    }
}

/// The state shown to users. Its index in the metrics must not change.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum ServerPhase {
    /// initdb is running.
    InitializingNewCluster,
    InitdbFailed,
    /// A clone is in progress.
    CreatingReplica,
    /// Accepts connections.
    Running,
    Starting,
    /// The server exited before it accepted connections.
    StartFailed,
    Stopping,
    Restarting,
    RestartFailed,
    RunningCustomBootstrap,
    CustomBootstrapFailed,
    #[default]
    Stopped,
    StopFailed,
    /// The server exited unexpectedly.
    Crashed,
}

impl ServerPhase {
    /// The text on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::InitializingNewCluster => "initializing new cluster",
            Self::InitdbFailed => "initdb failed",
            Self::CreatingReplica => "creating replica",
            Self::Running => "running",
            Self::Starting => "starting",
            Self::StartFailed => "start failed",
            Self::Stopping => "stopping",
            Self::Restarting => "restarting",
            Self::RestartFailed => "restart failed",
            Self::RunningCustomBootstrap => "running custom bootstrap script",
            Self::CustomBootstrapFailed => "custom bootstrap failed",
            Self::Stopped => "stopped",
            Self::StopFailed => "stop failed",
            Self::Crashed => "crashed",
        }
    }
}

/// The values of `max_wal_senders` and `max_replication_slots`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicationLimits {
    pub senders: usize,
    pub slots: usize,
}
