//! Results of observations that operations also read or invalidate. State that only observations
//! use belongs in `Observer`.

use crate::server::known_drift::KnownDrift;
use crate::server::known_wal_end::KnownWalEnd;
use crate::server::server_log::LogPosition;
use parking_lot::Mutex;
use pgherd_postmaster::Postmaster;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{CacheWarmth, Lsn, StandbyClusterReport, Timeline};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The end of the WAL of a stopped server. A start or a rewind invalidates it.
    pub wal_end: KnownWalEnd,
    /// Whether the recovery parameters are outdated. `Follow` brings them up to date.
    pub recovery_drift: KnownDrift,
    /// Since when this standby has received no WAL. A start resets it.
    pub stream_failure: StreamFailure,
    /// The highest timeline whose history file was found in `pg_wal` or in an archive.
    pub used_timeline: Mutex<Option<Timeline>>,
    /// A promotion verifies only the WAL after this position.
    pub last_replayed: LastReplayed,
    /// Set while that verification advances, and cleared by the next observation.
    pub has_verified_wal: AtomicBool,
    /// A private server is running, which rejects the monitoring connection on purpose.
    pub is_private: AtomicBool,
    /// Shared by a start and the observations, which must agree that it has completed.
    pub warm_wal_end: WarmWalEnd,
    /// Operations must not wait for a session while this is set.
    pub catalog_lock: CatalogLock,
    /// The pid of the last postmaster that this agent has started.
    pub spawned_pid: Mutex<Option<i32>>,
    /// The titles of the primary's processes when it last rejected the monitoring query.
    pub process_titles: Mutex<BTreeMap<i32, String>>,
    /// The postmaster that is known to have written its shutdown checkpoint. A stop and an
    /// observation must agree on it.
    pub archiving: Mutex<Option<Postmaster>>,
    /// Outdates the last result of `observe/server_check.rs`.
    pub check_requested: Notify,
    /// The last postmaster that this agent started and that a signal terminated: its pid, and the
    /// signal.
    pub fatal_signal: Arc<Mutex<Option<(i32, i32)>>>,
    /// The last result of `observe/standby_clusters.rs`.
    pub standby_clusters: Mutex<Vec<StandbyClusterReport>>,
    /// Set by `prewarm.rs`.
    pub cache_warmth: Mutex<Option<CacheWarmth>>,
    /// Counts the reloads, each of which repeats the check of the host.
    pub reloads: std::sync::atomic::AtomicU64,
}

/// When a standby stopped streaming from its upstream. See `observe/stream_failure.rs`.
#[derive(Debug, Default)]
pub(crate) struct StreamFailure(Mutex<StreamFailureState>);

#[derive(Debug, Default)]
pub(crate) struct StreamFailureState {
    pub since: Option<Instant>,
    pub log: LogPosition,
    /// Host and port from which it should receive WAL.
    pub upstream: Option<(String, u16)>,
    /// When pgherd itself last tried to connect to the upstream, and the error.
    pub tried_at: Option<Instant>,
    pub refused: Option<SqlError>,
}

impl StreamFailure {
    /// Reads or changes the state under its lock.
    pub fn with<T>(&self, change: impl FnOnce(&mut StreamFailureState) -> T) -> T {
        change(&mut self.0.lock())
    }
}

/// The replay position of a standby at the last observation. See `data_dir/wal/promotion_floor.rs`.
#[derive(Debug, Default)]
pub(crate) struct LastReplayed(Mutex<((i32, u64), Lsn)>);

impl LastReplayed {
    pub fn set(&self, postmaster: Postmaster, replayed: Lsn) {
        *self.0.lock() = ((postmaster.pid, postmaster.start_ticks), replayed);
    }

    /// Zero if this postmaster has not been observed.
    pub fn get(&self, postmaster: Postmaster) -> Lsn {
        let (observed, replayed) = *self.0.lock();
        if observed == (postmaster.pid, postmaster.start_ticks) {
            replayed
        } else {
            Lsn(0)
        }
    }
}

/// The last known end of WAL of a warm standby. See `observe/warm_standby.rs`.
#[derive(Debug, Default)]
pub(crate) struct WarmWalEnd(Mutex<Option<(StartupProcess, (Timeline, Lsn))>>);

/// Pid and start time.
type StartupProcess = (i32, u64);

impl WarmWalEnd {
    pub fn set(&self, of: StartupProcess, end: (Timeline, Lsn)) {
        *self.0.lock() = Some((of, end));
    }

    pub fn get(&self, of: StartupProcess) -> Option<(Timeline, Lsn)> {
        let (known, end) = (*self.0.lock())?;
        (known == of).then_some(end)
    }
}

/// When, and at which end of WAL, a replayed lock last blocked the agent's login or query. It
/// survives a restart, as the lock does. See `observe/catalog_lock.rs`.
#[derive(Debug, Default)]
pub(crate) struct CatalogLock(Mutex<Option<(Instant, Lsn)>>);

impl CatalogLock {
    pub fn set(&self, seen: Option<(Instant, Lsn)>) {
        *self.0.lock() = seen;
    }

    pub fn get(&self) -> Option<(Instant, Lsn)> {
        *self.0.lock()
    }
}
