//! State of a server that the later folders keep between two calls.

use crate::process::{Postmaster, startup_process};
use crate::server::logged::Logged;
use crate::server::session::SqlError;
use pgherd_types::{Lsn, Timeline};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::mpsc::SyncSender;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Since when a standby does not stream from its upstream. See `observe/cut_off.rs`.
#[derive(Debug, Default)]
pub(crate) struct CutOff(Mutex<CutOffState>);

#[derive(Debug, Default)]
pub(crate) struct CutOffState {
    pub since: Option<Instant>,
    pub log: Option<(PathBuf, u64)>,
    /// Host and port from which it should receive WAL.
    pub upstream: Option<(String, u16)>,
    /// When pgherd itself last tried to connect to the upstream, and the error.
    pub tried_at: Option<Instant>,
    pub refused: Option<String>,
}

impl CutOff {
    /// Reads or changes the state under its lock.
    pub fn with<T>(&self, change: impl FnOnce(&mut CutOffState) -> T) -> T {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The postmaster whose settings were saved. See `config_files/settings_that_worked.rs`.
#[derive(Debug, Default)]
pub(crate) struct SettingsSaved(pub Mutex<Option<(i32, u64)>>);

/// When PostgreSQL last made a checkpoint for a stop that was still to come. See
/// `operations/stop.rs`.
#[derive(Debug, Default)]
pub(crate) struct StopPrepared(Mutex<Option<Instant>>);

impl StopPrepared {
    /// It was made, or tried, at this moment.
    pub fn note(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Returns true once for each such checkpoint, if it is younger than this.
    pub fn take(&self, younger_than: Duration) -> bool {
        let made_at = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        made_at.is_some_and(|made_at| made_at.elapsed() < younger_than)
    }
}

/// Whether PostgreSQL would start again with its present settings. See
/// `config_files/settings_trial.rs`.
#[derive(Debug, Default)]
pub(crate) struct NextStart {
    pub refused: watch::Sender<Option<(String, Instant)>>,
    pub logged: Logged,
    /// Held during a trial, because trials share a directory.
    pub trying: Mutex<()>,
}

/// A checkpoint that runs, or has just ended, and what came of it.
#[derive(Debug)]
pub(crate) struct BegunCheckpoint {
    pub at: Instant,
    pub end: JoinHandle<Result<(), SqlError>>,
}

/// When the paths of WAL and tablespaces were saved. See `data_dir/outside.rs`.
#[derive(Debug, Default)]
pub(crate) struct PartsSaved {
    pub at: Mutex<Option<Instant>>,
    /// Wakes the thread that saves them, once that is started.
    pub saver: Mutex<Option<SyncSender<()>>>,
}

/// The slots for `synchronized_standby_slots` by the last decision of the coordinator. See
/// `config_files/waited_slots.rs`.
#[derive(Debug, Default)]
pub(crate) struct WaitedSlots(Mutex<Option<BTreeSet<String>>>);

impl WaitedSlots {
    /// Takes new slots without writing a file.
    pub fn set(&self, slots: BTreeSet<String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(slots);
    }

    /// `None` before the coordinator has decided.
    pub fn get(&self) -> Option<BTreeSet<String>> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// The end of the WAL of a standby that has received nothing since its start. See
/// `observe/standby_wal_end.rs`.
#[derive(Default, Debug)]
pub(crate) struct StandbyWalEnd(Mutex<Option<(Recovery, Search)>>);

/// Identifies one recovery by the server and its startup process. After the crash of a backend
/// PostgreSQL replays WAL with a new startup process, which does not know how much WAL was received
/// before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Recovery {
    postmaster: (i32, u64),
    startup: Option<i32>,
}

impl Recovery {
    pub fn of(postmaster: Postmaster) -> Self {
        Self {
            postmaster: (postmaster.pid, postmaster.start_ticks),
            startup: startup_process(&postmaster),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Search {
    UnderWay,
    Found(Timeline, Lsn),
    Failed(pgherd_types::Instant),
}

impl StandbyWalEnd {
    /// The search for the WAL end of this recovery, if there was one.
    pub fn of(&self, recovery: Recovery) -> Option<Search> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known
            .filter(|(of, _)| *of == recovery)
            .map(|(_, search)| search)
    }

    /// Takes the state of the search.
    pub fn set(&self, of: Recovery, search: Search) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((of, search));
    }
}
