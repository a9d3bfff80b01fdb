//! A model of a PostgreSQL server: data directory, control file, processes, timeline and WAL
//! position. WAL contents are not stored. Timeline IDs are unique, so a position and the timeline
//! history identify the contents of a data directory.

use crate::configuration::USER_SLOT;
use crate::hot_standby::{BlockedReplay, ReplayWait};
use crate::operations::workload::NEW_VERSION;
use crate::slots::Slots;
use crate::sync_rep::SyncRep;
use pgherd_types::postgres::{ControlState, SeenSlot};
use pgherd_types::{
    ControlData, DataDirectory, HistoryRow, Instant, Lsn, PostgresState, RunningServer, Server,
    StandbyNames, SystemId, Timeline, WalPadding, WallTime,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The start of WAL in a new cluster.
pub const FIRST_LSN: u64 = 0x0100_0000;
/// The replay backlog at startup of a standby with delayed replay.
const REPLAY_DELAY_BYTES: u64 = 100_000;
/// Size of a checkpoint record.
pub const CHECKPOINT_BYTES: u64 = 120;

/// A data directory.
#[derive(Clone, Debug)]
pub struct Data {
    pub system: SystemId,
    /// The timeline at the end of WAL.
    pub timeline: Timeline,
    /// Ancestors of that timeline.
    pub history: Arc<Vec<HistoryRow>>,
    pub wal_end: u64,
    /// Recovery is not consistent, and connections are rejected, until WAL reaches this position.
    pub consistent_from: u64,
    pub standby_signal: bool,
    /// The server will start in recovery, but only because the agent prevents a manual start as a
    /// second primary.
    pub held_back: bool,
    /// The timeline on which this standby was a primary, until it gets an upstream.
    pub former_primary_on: Option<Timeline>,
    /// State in the control file.
    pub state: ControlState,
    /// Latest checkpoint.
    pub checkpoint: (Timeline, u64),
    /// Minimum recovery point.
    pub min_recovery: (Timeline, u64),
    /// `primary_conninfo`.
    pub upstream: Option<(String, u16)>,
    /// Physical replication slots.
    pub slots: BTreeSet<String>,
    /// Logical slots, and the catalog rows that are retained or removed.
    pub logical: Slots,
    /// The monitor has searched for the end of WAL since the server stopped.
    pub wal_end_found: bool,
    /// `synchronous_standby_names` as an agent wrote it. `None` stands for the user's value, which
    /// is empty.
    pub names: Option<StandbyNames>,
    /// `primary_conninfo` was not written by an agent, and lacks the member's `application_name`.
    pub has_manual_conninfo: bool,
    /// `primary_slot_name` is empty, even with `use_slots`.
    pub omits_slot: bool,
    /// The padding of the last forced segment switch.
    pub padding: Option<WalPadding>,
    /// After a major upgrade, the data directory from which the tables were linked.
    pub upgraded_from: Option<Arc<Self>>,
}

impl Data {
    /// Makes this a standby, with or without an upstream.
    pub fn signal_standby(&mut self, has_upstream: bool) {
        if !std::mem::replace(&mut self.standby_signal, true) {
            self.former_primary_on = Some(self.timeline);
        }
        self.former_primary_on.take_if(|_| has_upstream);
    }

    /// Creates a new cluster in the shut-down state.
    pub fn initdb(system: SystemId) -> Self {
        Self {
            system,
            timeline: Timeline(1),
            history: Arc::default(),
            wal_end: FIRST_LSN,
            consistent_from: 0,
            standby_signal: false,
            held_back: false,
            former_primary_on: None,
            state: ControlState::ShutDown,
            checkpoint: (Timeline(1), FIRST_LSN),
            min_recovery: (Timeline(0), 0),
            upstream: None,
            slots: BTreeSet::new(),
            logical: Slots::default(),
            wal_end_found: false,
            names: None,
            has_manual_conninfo: false,
            omits_slot: false,
            padding: None,
            upgraded_from: None,
        }
    }
    /// The end of this data directory's WAL on a timeline.
    pub fn end_on(&self, timeline: Timeline) -> u64 {
        if timeline == self.timeline {
            return self.wal_end;
        }
        self.history
            .iter()
            .find(|row| row.timeline == timeline)
            .map_or(0, |row| row.switch_lsn.0)
    }
    /// Is all WAL of this data directory, including what it needs to become consistent, part of the
    /// history of `other`?
    pub fn is_within(&self, other: &Self) -> bool {
        self.system == other.system
            && self.wal_end.max(self.consistent_from) <= other.end_on(self.timeline)
    }
    /// Is this timeline that of `other`, or one of its ancestors?
    pub fn timeline_is_known_to(&self, other: &Self) -> bool {
        other.end_on(self.timeline) > 0
    }
    /// Is this data directory on the history of `other`? On the same timeline, `other` may be
    /// behind.
    pub fn on_history_of(&self, other: &Self) -> bool {
        self.system == other.system && (self.timeline == other.timeline || self.is_within(other))
    }
    fn control(&self, stopped: bool, major_version: u32) -> ControlData {
        let found = stopped && !self.standby_signal && self.wal_end_found;
        ControlData {
            system_id: self.system,
            state: self.state,
            checkpoint_lsn: Lsn(self.checkpoint.1),
            redo_lsn: Lsn(self.checkpoint.1),
            checkpoint_timeline: self.checkpoint.0,
            min_recovery_lsn: Lsn(self.min_recovery.1),
            min_recovery_timeline: self.min_recovery.0,
            standby_signal: self.standby_signal,
            was_primary: !self.standby_signal || self.former_primary_on == Some(self.timeline),
            wal_end: found.then_some(Lsn(self.wal_end)),
            major_version: self
                .upgraded_from
                .as_ref()
                .map_or(major_version, |_| NEW_VERSION),
            rewindable: true,
            rewind_interrupted: false,
            needs_reinitialization: false,
            has_duplicate_timeline: false,
            wal_extent: found.then_some(Lsn(self.wal_end)),
        }
    }
}

/// The state of the server's processes.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum Proc {
    #[default]
    Stopped,
    Starting,
    Running,
    /// Fast shutdown: client sessions are terminated, and the shutdown checkpoint is written.
    Stopping,
    /// After the shutdown checkpoint: the remaining WAL is sent to the standbys and archived.
    Archiving,
    /// An immediate shutdown or a kill is in progress.
    Dying,
    /// Backends without a postmaster.
    Orphaned,
}

/// The connection of a WAL receiver.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Receiver {
    /// The index of the upstream node.
    pub upstream: usize,
    /// The postmaster on the upstream node.
    pub upstream_pid: u64,
    pub connection: u32,
}

/// The parameters that the startup process uses until it reloads the configuration.
#[derive(Clone, Debug)]
pub struct OldSettings {
    /// `primary_conninfo`.
    pub upstream: Option<(String, u16)>,
    /// The simulation time of the reload, which is later if the server is stalled.
    pub until: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Postgres {
    /// The data directory, or `None` if it is empty.
    pub data: Option<Data>,
    pub proc: Proc,
    /// Changes whenever the server starts or exits. Events for earlier values are dropped.
    pub pid: u64,
    pub in_recovery: bool,
    /// The server can acknowledge a commit.
    pub writable: bool,
    /// WAL has been received since the server started.
    pub received: bool,
    /// The monitor has searched for a standby's end of WAL since the start, so the next health
    /// check reports it.
    pub wal_end_found: bool,
    pub receiver: Option<Receiver>,
    /// The startup process has not reloaded yet, and starts WAL receivers with these old
    /// parameters.
    pub unread: Option<OldSettings>,
    /// The WAL receiver's current connection attempt. Events for earlier attempts are dropped.
    pub attempts: u64,
    /// The simulation time of the last status update to the upstream.
    pub replied_at: u64,
    /// Until this simulation time, a link of limited bandwidth is delivering earlier WAL.
    pub link_busy_until: u64,
    /// Synchronous replication, as a primary.
    pub sync: SyncRep,
    /// The last position that each standby has acknowledged, which its slot keeps across restarts.
    pub confirmed: BTreeMap<usize, u64>,
    /// The server hangs until this simulation time.
    pub stalled_until: u64,
    /// Until this simulation time new connections hang, while open sessions commit.
    pub logins_hang_until: u64,
    /// `None` until the first checkpoint since the start, or without [`crate::storage::Storage`].
    pub checkpoint: Option<crate::storage::Checkpoint>,
    /// The agent has suspended the server, which therefore keeps hanging.
    pub is_suspended: bool,
    /// Until this simulation time the server rejects the agent's connections but serves its
    /// clients.
    pub refuses_until: u64,
    /// The standby is consistent, but admits no sessions because its snapshot has overflowed.
    pub is_warm: bool,
    pub blocked_replay: Option<BlockedReplay>,
    /// Every new connection fails with a system error.
    pub is_broken: bool,
    /// The shutdown in progress is a smart shutdown.
    pub awaits_sessions: bool,
    pub startup_hangs_until: u64,
    /// The fast shutdown in progress is part of a shutdown of the machine.
    pub machine_shuts_down: bool,
    /// A SIGKILL has been sent and has not taken effect yet.
    pub kill_queued: bool,
    /// If true, the server models PostgreSQL 17, with slot synchronization and
    /// `synchronized_standby_slots`. Otherwise it models PostgreSQL 15.
    pub native: bool,
    /// `synchronized_standby_slots` in the configuration file.
    pub standby_slots_file: BTreeSet<String>,
    /// `synchronized_standby_slots` as currently in effect.
    pub waited_for: BTreeSet<String>,
    /// The logical consumers are waiting for a standby.
    pub consumers_held: bool,
    /// Injected bug: without a WAL receiver, the monitor takes a standby's timeline from the
    /// control file, which lags behind the WAL until the next restartpoint.
    pub blind_to_wal: bool,
    /// Injected bug: until a standby receives WAL, its replay position is reported as its end of
    /// WAL.
    pub counts_replayed: bool,
    /// Report what cluster operations depend on: the start time, the start of the checkpoint record
    /// instead of its end, and the completion of replay. Other runs omit this, so that their seeds
    /// stay reproducible.
    pub is_detailed: bool,
    /// The postmaster that must be restarted for a new `max_connections`, and that value.
    pub pending_restart: Option<(u64, u32)>,
    /// The postmaster that cannot start a WAL receiver, because a package has replaced the library.
    pub outdated_postmaster: Option<u64>,
}

impl Postgres {
    /// Is any process of the server alive?
    pub fn alive(&self) -> bool {
        self.proc != Proc::Stopped
    }
    /// Does the server accept new connections, including those for replication?
    pub fn admits_sessions(&self) -> bool {
        self.proc == Proc::Running && !self.is_warm && !self.is_broken
    }
    pub fn logins_hang(&self, now: u64) -> bool {
        self.proc == Proc::Running && now < self.logins_hang_until
    }
    pub fn has_recovery_conflict(&self) -> bool {
        self.replay_waits_for(ReplayWait::Conflict)
    }
    fn replay_waits_for(&self, cause: ReplayWait) -> bool {
        self.proc == Proc::Running && self.blocked_replay.is_some_and(|it| it.cause == cause)
    }
    /// The upstream that the startup process currently uses.
    pub fn upstream(&self) -> Option<&(String, u16)> {
        match &self.unread {
            Some(old) => old.upstream.as_ref(),
            None => self.data.as_ref()?.upstream.as_ref(),
        }
    }
    /// Is the server waiting for WAL to reach consistency?
    pub fn needs_wal(&self) -> bool {
        let lacks = |data: &Data| data.wal_end < data.consistent_from;
        self.proc == Proc::Starting && self.in_recovery && self.data.as_ref().is_some_and(lacks)
    }
    /// Could the server be out of recovery, or leave it without a further command?
    pub fn may_be_writable(&self) -> bool {
        self.alive() && self.data.as_ref().is_some_and(|d| !d.standby_signal)
    }
    /// Will the next health check start the search for the end of WAL? This applies to a stopped
    /// former primary.
    pub fn lacks_wal_end(&self) -> bool {
        let lacks = |data: &Data| !data.standby_signal && !data.wal_end_found;
        self.proc == Proc::Stopped && self.data.as_ref().is_some_and(lacks)
    }
    /// Performs a health check.
    pub fn observe(&mut self, at: Instant, wall: WallTime, stalled: bool) -> PostgresState {
        let (stopped, version) = (
            self.proc == Proc::Stopped,
            if self.native { 17 } else { 15 },
        );
        let data = match &mut self.data {
            None => DataDirectory::Empty,
            Some(data) => {
                let mut control = data.control(stopped, version);
                if self.is_detailed {
                    control.checkpoint_lsn.0 -= CHECKPOINT_BYTES;
                }
                // The first health check of a stopped server finds the end of WAL, and the next one
                // reports it.
                data.wal_end_found = stopped;
                DataDirectory::Present(control)
            }
        };
        let server = match self.proc {
            Proc::Stopped => Server::Stopped,
            Proc::Orphaned => Server::Orphaned,
            _ if stalled => Server::Unresponsive("health check timed out".into()),
            Proc::Starting => Server::Starting,
            Proc::Stopping | Proc::Dying => Server::Stopping,
            Proc::Archiving => Server::Archiving,
            Proc::Running => self
                .data
                .as_ref()
                .map_or(Server::Starting, |data| Server::Running(self.running(data))),
        };
        self.wal_end_found |= matches!(server, Server::Running(_));
        let is_primary = |data: &&Data| {
            !data.standby_signal && (self.alive() || data.state == ControlState::ShutDown)
        };
        let primary = self.data.as_ref().filter(is_primary);
        PostgresState {
            observed_at: at,
            wall,
            data,
            server,
            progress: None,
            start_trouble: None,
            responsive_sources: Default::default(),
            crashed_with_local_commits: false,
            wal_padding: primary.and_then(Data::padding_before_current_segment),
            active_at: None,
        }
    }
    /// The result of a health check when the server rejects the agent's connection, so that only
    /// files and processes can be inspected.
    pub fn without_login(running: RunningServer) -> Server {
        let refuses = Some("too many clients".into());
        Server::Refusing(RunningServer {
            refuses,
            slots: Vec::new(),
            ..running
        })
    }
    fn running(&self, data: &Data) -> RunningServer {
        let standby = self.in_recovery;
        let streaming = standby && self.receiver.is_some();
        let known = if standby && !streaming && self.blind_to_wal {
            data.checkpoint.0.max(data.min_recovery.0)
        } else {
            data.timeline
        };
        let end = Lsn(data.wal_end);
        // Every other start of a server has delayed replay.
        let has_replayed = self.received || (self.is_detailed && self.wal_end_found);
        let delay_bytes = if has_replayed || self.pid % 4 == 1 {
            0
        } else {
            REPLAY_DELAY_BYTES
        };
        let replayed = Lsn(data.wal_end.saturating_sub(delay_bytes).max(FIRST_LSN));
        let replayed = self.blocked_replay.map_or(replayed, |it| Lsn(it.replayed));
        let received = match self.received || self.wal_end_found {
            _ if self.counts_replayed && !self.received => replayed,
            true => end,
            false => Lsn(0),
        };
        let pending = self.pending_restart.filter(|(pid, _)| *pid == self.pid);
        let change = |(_, new): (u64, u32)| {
            (
                "max_connections".to_owned(),
                "100".to_owned(),
                new.to_string(),
            )
        };
        RunningServer {
            in_recovery: standby,
            refuses: self
                .is_broken
                .then(|| "could not open shared memory segment".into()),
            refuses_restart: None,
            history: if standby {
                Vec::new()
            } else {
                data.history.to_vec()
            },
            timeline: Some(known),
            flushed: if standby { Lsn(0) } else { end },
            received: if standby { received } else { Lsn(0) },
            replayed: if standby { replayed } else { Lsn(0) },
            replayed_timestamp: None,
            replay_paused: self.replay_waits_for(ReplayWait::Paused),
            replay_held_up: None,
            stuck_write: None,
            streaming,
            receiver_pid: None,
            stream_error: None,
            connections: None,
            standby_clusters: Vec::new(),
            cache_warmth: None,
            wal_removed: false,
            retention: Default::default(),
            latest_end: streaming.then_some(end),
            restore_command: false,
            upstream: data.upstream.clone(),
            forked_at: None,
            used_timeline: None,
            slots: data
                .slots
                .iter()
                .map(|name| seen_slot(name, end))
                .chain(data.logical.seen_logical(self.native, standby))
                .collect(),
            recovery_parameters_outdated: standby && (data.has_manual_conninfo || data.omits_slot),
            slots_gone: BTreeSet::new(),
            walsenders: Vec::new(),
            sync: Default::default(),
            postmaster_start_time: if self.is_detailed {
                self.pid.to_string()
            } else {
                String::new()
            },
            server_version: match data.upgraded_from {
                Some(_) => 180_001,
                None if self.native => 170_005,
                None => 150_018,
            },
            pending_restart: pending.is_some(),
            pending_restart_reason: pending.map(change).into_iter().collect(),
            replay_stall: None,
            is_broken: self.is_broken,
            replication_limits: None,
            delays_replay: false,
        }
    }
}

/// A physical slot. It never lags, because the model does not retain WAL.
fn seen_slot(name: &str, end: Lsn) -> SeenSlot {
    SeenSlot {
        name: name.to_owned(),
        physical: true,
        managed: name != USER_SLOT,
        restart_lsn: Some(end),
        ..SeenSlot::default()
    }
}
