//! A model of one PostgreSQL server: data directory, control file, process, timeline and WAL position. WAL is not kept:
//! timeline numbers are unique, so a position on a timeline, with the history of switches, says what a directory holds.

use crate::slots::Slots;
use crate::sync_rep::SyncRep;
use pgherd_types::postgres::{ControlState, SeenSlot};
use pgherd_types::{
    ControlData, DataDirectory, HistoryRow, Instant, Lsn, PostgresState, RunningServer, Server,
    StandbyNames, SystemId, Timeline, WallTime,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Where a new cluster's WAL begins.
pub const FIRST_LSN: u64 = 0x0100_0000;
/// So much a standby that replays with a delay has not replayed yet when it starts.
const REPLAY_DELAY_BYTES: u64 = 100_000;
/// Size of a checkpoint record.
pub const CHECKPOINT_BYTES: u64 = 120;

/// What is on disk.
#[derive(Clone, Debug)]
pub struct Data {
    /// The cluster.
    pub system: SystemId,
    /// The timeline of its end.
    pub timeline: Timeline,
    /// Ancestors of that timeline.
    pub history: Arc<Vec<HistoryRow>>,
    pub wal_end: u64,
    /// Before it has WAL up to here it is not consistent and serves nobody.
    pub consistent_from: u64,
    /// It will start in recovery.
    pub standby_signal: bool,
    /// The same, but only because the agent keeps others from starting a second primary.
    pub held_back: bool,
    /// State in the control file.
    pub state: ControlState,
    /// Latest checkpoint.
    pub checkpoint: (Timeline, u64),
    /// Minimum recovery point.
    pub min_recovery: (Timeline, u64),
    /// `primary_conninfo`.
    pub upstream: Option<(String, u16)>,
    /// Replication slots.
    pub slots: BTreeSet<String>,
    /// The logical slot, and what else is kept and removed of the catalog.
    pub logical: Slots,
    /// The end of the WAL was looked for since the server stopped.
    pub wal_end_found: bool,
    /// `synchronous_standby_names` as an agent wrote it; `None`: the user's, who waits for nobody.
    pub names: Option<StandbyNames>,
}

impl Data {
    /// A new cluster, shut down.
    pub fn initdb(system: SystemId) -> Self {
        Self {
            system,
            timeline: Timeline(1),
            history: Arc::default(),
            wal_end: FIRST_LSN,
            consistent_from: 0,
            standby_signal: false,
            held_back: false,
            state: ControlState::ShutDown,
            checkpoint: (Timeline(1), FIRST_LSN),
            min_recovery: (Timeline(0), 0),
            upstream: None,
            slots: BTreeSet::new(),
            logical: Slots::default(),
            wal_end_found: false,
            names: None,
        }
    }
    /// Up to where this directory holds a timeline's WAL.
    pub fn end_on(&self, timeline: Timeline) -> u64 {
        if timeline == self.timeline {
            return self.wal_end;
        }
        self.history
            .iter()
            .find(|row| row.timeline == timeline)
            .map_or(0, |row| row.switch_lsn.0)
    }
    /// Is everything in here, and what it still needs, also on the history of the other?
    pub fn is_within(&self, other: &Self) -> bool {
        self.system == other.system
            && self.wal_end.max(self.consistent_from) <= other.end_on(self.timeline)
    }
    /// Could the other, once it goes on, hold everything that is in here? (It may be behind on the very same timeline.)
    pub fn on_history_of(&self, other: &Self) -> bool {
        self.system == other.system && (self.timeline == other.timeline || self.is_within(other))
    }
    fn control(&self, stopped: bool, major_version: u32) -> ControlData {
        let found = stopped && !self.standby_signal && self.wal_end_found;
        ControlData {
            system_id: self.system,
            state: self.state,
            checkpoint_lsn: Lsn(self.checkpoint.1),
            checkpoint_timeline: self.checkpoint.0,
            min_recovery_lsn: Lsn(self.min_recovery.1),
            min_recovery_timeline: self.min_recovery.0,
            standby_signal: self.standby_signal,
            wal_end: found.then_some(Lsn(self.wal_end)),
            major_version,
            rewindable: true,
            rewind_interrupted: false,
            needs_new_copy: false,
        }
    }
}

/// The process.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum Proc {
    /// None.
    #[default]
    Stopped,
    /// On its way up.
    Starting,
    /// Serves.
    Running,
    /// A fast stop: clients are ended, the shutdown checkpoint is written.
    Stopping,
    /// After that: standbys get it, and WAL is archived.
    Archiving,
    /// An immediate stop or a kill is on its way.
    Dying,
    /// Backends without a postmaster.
    Orphaned,
}

/// A walreceiver's connection.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Receiver {
    /// The node it streams from.
    pub upstream: usize,
    /// The process there.
    pub upstream_pid: u64,
    pub connection: u32,
}

/// What the startup process goes by until it reads its settings again.
#[derive(Clone, Debug)]
pub struct OldSettings {
    /// `primary_conninfo`.
    pub upstream: Option<(String, u16)>,
    /// When it reads the new ones (true time), or later if the server is stalled.
    pub until: u64,
}

/// One server.
#[derive(Clone, Debug, Default)]
pub struct Postgres {
    /// The directory; `None`: empty.
    pub data: Option<Data>,
    /// The process.
    pub proc: Proc,
    /// Counts processes; events of earlier ones are void.
    pub pid: u64,
    pub in_recovery: bool,
    /// A commit of a client can be acknowledged.
    pub writable: bool,
    /// Something was received since the start.
    pub received: bool,
    /// The end of a standby's WAL was looked for since the start: the next look tells it.
    pub wal_end_found: bool,
    /// The walreceiver's connection.
    pub receiver: Option<Receiver>,
    /// The startup process has not read its new settings yet, and starts walreceivers by these old ones.
    pub unread: Option<OldSettings>,
    /// Counts attempts of the walreceiver; events of earlier ones are void.
    pub attempts: u64,
    /// When it last answered its upstream (true time).
    pub replied_at: u64,
    /// Synchronous replication, as a primary.
    pub sync: SyncRep,
    /// Nothing moves before this (true time).
    pub stalled_until: u64,
    /// It serves its clients and refuses the agent's logins before this (true time).
    pub refuses_until: u64,
    /// A kill of this process is on its way.
    pub kill_queued: bool,
    /// Like version 17: it keeps copies of slots by itself, and consumers wait for standbys. Else like version 15.
    pub native: bool,
    /// For the standbys of these slots, by its configuration file.
    pub waited_file: BTreeSet<String>,
    /// The same as it is in force.
    pub waited_for: BTreeSet<String>,
    /// Its consumers wait.
    pub consumers_held: bool,
    /// A planted bug of the monitor: without a receiver it takes a standby's timeline from the control file, which lags
    /// behind the WAL until the next restartpoint.
    pub blind_to_wal: bool,
    /// Another one: what a standby has replayed counts as all that it has, until it receives.
    pub counts_replayed: bool,
}

impl Postgres {
    /// Is any process of it alive?
    pub fn alive(&self) -> bool {
        self.proc != Proc::Stopped
    }
    /// From where the startup process wants WAL.
    pub fn upstream(&self) -> Option<&(String, u16)> {
        match &self.unread {
            Some(old) => old.upstream.as_ref(),
            None => self.data.as_ref()?.upstream.as_ref(),
        }
    }
    /// Does it wait for WAL before it can serve?
    pub fn needs_wal(&self) -> bool {
        let lacks = |data: &Data| data.wal_end < data.consistent_from;
        self.proc == Proc::Starting && self.in_recovery && self.data.as_ref().is_some_and(lacks)
    }
    /// May it be out of recovery, or get there without further orders?
    pub fn may_be_writable(&self) -> bool {
        self.alive() && self.data.as_ref().is_some_and(|d| !d.standby_signal)
    }
    /// Does the next look begin the search for the end of WAL? It is made on a former primary.
    pub fn lacks_wal_end(&self) -> bool {
        let lacks = |data: &Data| !data.standby_signal && !data.wal_end_found;
        self.proc == Proc::Stopped && self.data.as_ref().is_some_and(lacks)
    }
    /// One look.
    pub fn observe(&mut self, at: Instant, wall: WallTime, stalled: bool) -> PostgresState {
        let (stopped, version) = (
            self.proc == Proc::Stopped,
            if self.native { 17 } else { 15 },
        );
        let data = match &mut self.data {
            None => DataDirectory::Empty,
            Some(data) => {
                let seen = DataDirectory::Present(data.control(stopped, version));
                data.wal_end_found = stopped; // found out by the first look at a stopped server, told by the next
                seen
            }
        };
        let server = match self.proc {
            Proc::Stopped => Server::Stopped,
            Proc::Orphaned => Server::Orphaned,
            _ if stalled => Server::Unresponsive("no answer in time".to_owned()),
            Proc::Starting => Server::Starting,
            Proc::Stopping | Proc::Dying => Server::Stopping,
            Proc::Archiving => Server::Archiving,
            Proc::Running => self
                .data
                .as_ref()
                .map_or(Server::Starting, |data| Server::Running(self.running(data))),
        };
        self.wal_end_found |= matches!(server, Server::Running(_));
        PostgresState {
            observed_at: at,
            wall,
            data,
            server,
            progress: None,
            start_trouble: None,
        }
    }
    /// The same look at a server that lets the agent ask nothing: only files and processes tell.
    pub fn without_login(running: RunningServer) -> Server {
        let refuses = Some("too many clients".to_owned());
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
        // every other run of a server replays with a delay
        let delay_bytes = if self.received || self.pid % 4 == 1 {
            0
        } else {
            REPLAY_DELAY_BYTES
        };
        let replayed = Lsn(data.wal_end.saturating_sub(delay_bytes).max(FIRST_LSN));
        let received = match self.received || self.wal_end_found {
            _ if self.counts_replayed && !self.received => replayed,
            true => end,
            false => Lsn(0),
        };
        RunningServer {
            in_recovery: standby,
            refuses: None,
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
            replay_paused: false,
            replay_held_up: None,
            stuck_write: None,
            streaming,
            receiver_pid: None,
            stream_error: None,
            wal_removed: false,
            latest_end: streaming.then_some(end),
            restore_command: false,
            upstream: data.upstream.clone(),
            forked_at: None,
            slots: data
                .slots
                .iter()
                .map(|name| seen_slot(name, end))
                .chain(data.logical.seen_logical(self.native, standby))
                .collect(),
            slots_gone: BTreeSet::new(),
            walsenders: Vec::new(),
            sync: Default::default(),
            postmaster_start_time: String::new(),
            server_version: if self.native { 170_005 } else { 150_018 },
            pending_restart: false,
            pending_restart_reason: Vec::new(),
        }
    }
}

/// Whose owner is never behind: the model keeps no WAL.
fn seen_slot(name: &str, end: Lsn) -> SeenSlot {
    SeenSlot {
        name: name.to_owned(),
        physical: true,
        managed: true,
        restart_lsn: Some(end),
        ..SeenSlot::default()
    }
}
