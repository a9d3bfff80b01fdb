//! The handle of one PostgreSQL server, which all actors share. Also runs PostgreSQL's binaries and
//! opens connections.
//!
//! - What the server must run with: `configuration`, `directives`, `standby_names`,
//!   `archive_suspension`, `config_writers`, `settings_mark`.
//! - State that actors share: `findings`, `data_copy`, `next_start`, `managed_slots`,
//!   `failing_slots`, `reported_consumers`.
//! - Caches: `known_control`, `known_drift`, `known_wal_end`.
//! - Commands: `programs`, `server_binary`, `scripts`, `time_limit`.
//! - Connections: `session`, `session_defaults`, `known_keywords`, `monitoring`, `accept`,
//!   `long_statement`.
//! - Background work: `standby_lag`, `paced_analysis`.
//! - Files: `files`, `file_modes`, `flush`, `state_dir`, `entries`, `control_data`,
//!   `archive_status`, `slot_barrier`, `tree`.
//! - PostgreSQL's log: `server_log`, `log_files`, `redaction`.
//! - Shutdown: `archiving` detects the shutdown checkpoint, and `closed` prevents another start.

pub(crate) mod accept;
pub mod archive_status;
mod archive_suspension;
pub(crate) mod archiving;
pub(crate) mod closed;
pub(crate) mod config_writers;
mod configuration;
pub mod control_data;
pub mod data_copy;
pub(crate) mod directives;
pub mod entries;
pub(crate) mod failing_slots;
pub(crate) mod file_modes;
pub mod files;
pub(crate) mod findings;
pub mod flush;
pub(crate) mod known_control;
pub(crate) mod known_drift;
pub(crate) mod known_keywords;
pub(crate) mod known_wal_end;
pub(crate) mod log_files;
mod long_statement;
pub(crate) mod managed_slots;
pub(crate) mod monitoring;
pub(crate) mod next_start;
pub mod paced_analysis;
pub mod programs;
pub(crate) mod redaction;
pub(crate) mod reported_consumers;
pub mod scripts;
pub(crate) mod server_binary;
pub(crate) mod server_log;
pub mod session;
pub mod session_defaults;
pub(crate) mod settings_mark;
pub mod slot_barrier;
pub(crate) mod standby_lag;
pub(crate) mod standby_names;
pub mod state_dir;
pub mod time_limit;
pub(crate) mod tree;

use crate::process::error::{OperationError, Outcome, Tried};
use crate::server::closed::StartBlock;
use crate::server::config_writers::ConfigWriters;
use crate::server::configuration::Configuration;
use crate::server::data_copy::DataCopy;
use crate::server::directives::Directives;
use crate::server::failing_slots::FailingSlots;
use crate::server::findings::Findings;
use crate::server::known_control::KnownControl;
use crate::server::known_keywords::leave_out_unknown;
use crate::server::managed_slots::ManagedSlots;
use crate::server::monitoring::Monitoring;
use crate::server::next_start::NextStart;
use crate::server::standby_names::StandbyNamesOwner;
use crate::server::state_dir::{StateDir, make_parents};
use crate::settings::options::PostgresOptions;
use pgherd_conditions::FindingSet;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_postmaster::{Alive, Killer, alive, find_postmaster, startup_process};
use pgherd_process::PidFd;
use pgherd_process::task::spawn_blocking;
use pgherd_types::{Timeline, bail, log_error, log_warning};
use rustix::process::Signal;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// Server processes without a postmaster must be killed within this time, or the operation fails.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// The delays before a standby's connection attempts after its upstream has started.
const RECONNECT_DELAYS_MS: [u64; 5] = [0, 200, 400, 800, 1600];

/// The PostgreSQL server of one data directory.
///
/// Only state that crosses actors belongs here. State that only observations use belongs in
/// `Observer`, and an actor keeps its own state itself.
#[derive(Debug)]
pub struct Postgres {
    /// The options that pgherd was started with. Used for values that never change, such as the
    /// data directory.
    pub options: PostgresOptions,
    pub state: StateDir,
    /// Set by all, published by the monitor.
    pub conditions: FindingSet,
    /// Replaced by the operator and the settings owner, read by all.
    configuration: Configuration,
    /// Set by the operator, read by the writers of the configuration files.
    pub(crate) directives: Directives,
    /// Shared by the operator and the sync manager.
    pub(crate) config_writers: ConfigWriters,
    /// Set by the sync manager, read by the writers of the configuration files and by observations.
    pub(crate) standby_names: StandbyNamesOwner,
    /// Changed by the slot manager and the operator, read by observations.
    pub managed_slots: ManagedSlots,
    /// Set by the slot manager, pruned by observations.
    pub(crate) failing_slots: FailingSlots,
    /// Set by the operator, read by observations.
    pub(crate) next_start: NextStart,
    /// Used by the operator, and ended when the agent exits.
    pub(crate) start_block: StartBlock,
    /// Set by operations, read by observations.
    pub(crate) data_copy: DataCopy,
    /// Set by observations, read or invalidated by operations.
    pub(crate) findings: Findings,
    /// Opened by observations, borrowed by all.
    pub(crate) monitoring: Monitoring,
    /// The output of pg_controldata, cached for all as long as the control file is unchanged.
    pub(crate) known_control: KnownControl,
    /// Set by the operator. Observations must not connect to the private server of `pg_upgrade`.
    pub runs_pg_upgrade: AtomicBool,
    /// Set at startup.
    pub bootstrap_check: Option<Box<dyn BootstrapCheck>>,
}

/// A precondition of creating the cluster's first data directory.
pub trait BootstrapCheck: std::fmt::Debug + Send + Sync {
    fn verify(&self) -> pgherd_types::Result<()>;
}

impl Postgres {
    /// Takes the lock of the state directory. Other callers use `open`, which also cleans up after
    /// interrupted operations.
    pub(crate) fn lock(mut options: PostgresOptions) -> Outcome<Self> {
        let absolute = std::path::absolute(&options.data_dir);
        options.data_dir =
            absolute.tried(|| format!("resolve the path {}", options.data_dir.display()))?;
        make_parents(&options.data_dir, options.run_as)?;
        options.state_dir = Some(state_dir::locate(
            &options.data_dir,
            options.state_dir.as_deref(),
        ));
        let state = StateDir::open(&options)?;
        let conditions = FindingSet::default();
        leave_out_unknown(&mut options, &conditions);
        if !options.bootstrap_users.is_empty() {
            log_error!(
                "bootstrap.users is no longer supported",
                hint = "create these roles in a post_bootstrap script: {:?}",
                options.bootstrap_users
            );
        }
        let dynamic = DynamicConfig::first(&options.bootstrap_dcs)
            .map_err(|e| OperationError::failed(e.to_string()))?;
        Ok(Self {
            configuration: Configuration::new(&options, dynamic, &conditions),
            conditions,
            standby_names: StandbyNamesOwner::open(&state)?,
            managed_slots: ManagedSlots::open(&state),
            failing_slots: FailingSlots::default(),
            options,
            state,
            directives: Directives::default(),
            config_writers: ConfigWriters::default(),
            next_start: NextStart::default(),
            start_block: StartBlock::default(),
            data_copy: DataCopy::default(),
            findings: Findings::default(),
            monitoring: Monitoring::default(),
            known_control: KnownControl::default(),
            runs_pg_upgrade: AtomicBool::new(false),
            bootstrap_check: None,
        })
    }

    /// The options that pgherd was started with, for values that never change.
    pub fn options(&self) -> &PostgresOptions {
        &self.options
    }

    /// The state directory, locked by this process.
    pub fn state_dir(&self) -> &StateDir {
        &self.state
    }

    /// Call this after replacing the data directory.
    pub fn forget_wal_end(&self) {
        self.findings.wal_end.forget();
        self.findings.used_timeline.lock().take();
    }

    /// The next promotion skips this ID.
    pub fn note_used_timeline(&self, timeline: Option<Timeline>) {
        let mut used = self.findings.used_timeline.lock();
        *used = timeline.max(*used);
    }

    /// Stops this server by signals.
    pub fn killer(&self) -> Killer {
        Killer::new(&self.options.data_dir)
    }

    /// Makes a running server read its configuration files again.
    pub fn reload(&self) -> bool {
        self.killer().signal_postmaster(Signal::HUP)
    }

    /// Makes a standby connect to an upstream that has just started. One attempt is not enough,
    /// because the upstream may still have to create the replication slot. A standby that already
    /// streams is not affected.
    pub async fn reconnect(self: Arc<Self>) {
        for delay in RECONNECT_DELAYS_MS {
            tokio::time::sleep(Duration::from_millis(delay)).await;
            let server = Arc::clone(&self);
            let _ = spawn_blocking(move || server.wake_startup_process()).await;
        }
    }

    /// Makes the startup process check a recovery conflict again, or connect to its upstream
    /// without waiting for `wal_retrieve_retry_interval` (5 s).
    pub fn wake_startup_process(&self) {
        let startup = || startup_process(&find_postmaster(&self.options.data_dir)?);
        let Some(pid) = startup() else { return };
        let Ok(process) = PidFd::open(pid) else {
            return;
        };
        // The pid may have been reused before the pidfd was opened.
        let is_still_startup_process = startup() == Some(pid);
        if is_still_startup_process {
            let _ = process.signal(Signal::HUP);
        }
    }

    /// Makes sure that no process of PostgreSQL uses the data directory. A running postmaster is an
    /// error. Backends without a postmaster are killed.
    pub fn require_stopped(&self) -> Outcome<()> {
        match alive(&self.options.data_dir) {
            Alive::Nothing => Ok(()),
            Alive::Postmaster(p) => {
                bail!("PostgreSQL is already running (pid {})", p.pid)
            }
            Alive::Orphans(pids) | Alive::JustSpawned(pids) => {
                log_warning!(
                    "killing orphaned server processes whose postmaster has exited: {pids:?}",
                    hint = "check the kernel log for out-of-memory kills"
                );
                self.kill_all()
            }
        }
    }

    /// Kills every PostgreSQL process of the data directory.
    pub fn kill_all(&self) -> Outcome<()> {
        self.killer()
            .kill_all(KILL_TIMEOUT)
            .tried(|| "kill PostgreSQL".to_owned())
    }
}
