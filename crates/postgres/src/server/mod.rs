//! The handle of one PostgreSQL server, with everything that pgherd remembers about it between
//! calls. Also runs PostgreSQL's programs and opens connections.

pub(crate) mod archiving;
pub(crate) mod client;
pub(crate) mod closed;
pub(crate) mod connection;
pub(crate) mod control_data;
pub(crate) mod encryption;
pub(crate) mod known_control;
pub(crate) mod known_keywords;
pub(crate) mod known_wal_end;
pub(crate) mod logged;
pub(crate) mod managed_slots;
pub(crate) mod programs;
pub(crate) mod receiver;
pub(crate) mod remembered;
pub(crate) mod replies;
pub(crate) mod scripts;
pub(crate) mod session;
pub(crate) mod settings_mark;
pub(crate) mod standby_names;
pub(crate) mod startup;
pub(crate) mod state_dir;
pub(crate) mod stuck_writes;

use crate::process::error::{OperationError, Outcome, Tried};
use crate::process::exit_watch::PidFd;
use crate::process::kill::Killer;
use crate::process::{Alive, Postmaster, alive, find_postmaster, startup_process};
use crate::server::control_data::major_version;
use crate::server::known_control::KnownControl;
use crate::server::known_keywords::leave_out_unknown;
use crate::server::known_wal_end::KnownWalEnd;
use crate::server::logged::Logged;
use crate::server::managed_slots::ManagedSlots;
use crate::server::receiver::KnownReceiver;
use crate::server::remembered::{
    BegunCheckpoint, CutOff, NextStart, PartsSaved, SettingsSaved, StandbyWalEnd, StopPrepared,
    WaitedSlots,
};
use crate::server::replies::Replies;
use crate::server::session::Session;
use crate::server::settings_mark::SettingsMark;
use crate::server::standby_names::{PARAMETER, StandbyNamesOwner};
use crate::server::state_dir::{StateDir, make_parents};
use crate::server::stuck_writes::StuckWrites;
use crate::settings::controlled::add_versions_default;
use crate::settings::local_options;
use crate::settings::methods::{self, CloneMethod};
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::ServerConfig;
use arc_swap::ArcSwap;
use pgherd_config::{DynamicConfig, RoleClass, Scripts};
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

/// Server processes without a postmaster must be killed within this time, or the operation fails.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// How often pgherd opens a new monitoring connection, to notice that PostgreSQL refuses its login.
const LOGIN_EVERY: Duration = Duration::from_secs(60);

/// The PostgreSQL server of one data directory.
#[derive(Debug)]
pub struct Postgres {
    /// The options that pgherd was started with. Used for settings that never change, such as the
    /// data directory.
    pub(crate) options: PostgresOptions,
    /// The options of the present configuration file. Used for settings that may change while
    /// pgherd runs.
    local: ArcSwap<PostgresOptions>,
    pub(crate) state: StateDir,
    config: RwLock<InForce>,
    pub(crate) standby_names: StandbyNamesOwner,
    leads_standby_cluster: AtomicBool,
    /// pgherd found this server running and does not manage it yet, so it changes none of its
    /// files.
    left_alone: AtomicBool,
    /// `None` until the coordinator has decided.
    standby_feedback: Mutex<Option<StandbyFeedback>>,
    pub(crate) managed_slots: ManagedSlots,
    pub(crate) waited_slots: WaitedSlots,
    /// The replication slot through which this server streams from other members.
    slot: OnceLock<String>,
    /// Held while configuration files are written, so that two operations never write them at once.
    files: Mutex<()>,
    /// The monitoring connection is kept, because opening one costs more than all its queries.
    monitoring: Mutex<Option<Monitoring>>,
    /// When each standby confirmed WAL for the last time.
    pub(crate) replies: Mutex<Replies>,
    /// Since when processes have waited for their writes.
    pub(crate) stuck_writes: StuckWrites,
    /// The WAL receiver of a standby, as of the last observation.
    pub(crate) receiver: KnownReceiver,
    /// The output of pg_controldata, as long as the control file is unchanged.
    pub(crate) known_control: KnownControl,
    /// Logged problem: replay is paused.
    pub(crate) logged_pause: Logged,
    /// Logged problem: PostgreSQL refuses the login of pgherd.
    pub(crate) logged_refusal: Logged,
    /// Logged problem: `postgresql.pgpass` cannot be used.
    pub(crate) logged_pgpass: Logged,
    pub(crate) logged_shutdown_timeout: Logged,
    /// Logged problem: `data_directory` in the user's file names another directory.
    pub(crate) logged_users_data: Logged,
    /// Logged problem: roles of `postgresql.authentication` are missing.
    pub(crate) logged_roles: Logged,
    /// Since when this standby has received no WAL, and the logged reason.
    pub(crate) cut_off: CutOff,
    pub(crate) logged_cut_off: Logged,
    /// Set while pgherd searches for the end of the WAL of a standby that refuses its login.
    pub(crate) searches_standby_wal_end: AtomicBool,
    pub(crate) logged_wal_end: Logged,
    /// The end of the WAL of a stopped server.
    pub(crate) wal_end: KnownWalEnd,
    /// The end of the WAL of a running standby that has received nothing since its start.
    pub(crate) standby_wal_end: StandbyWalEnd,
    /// The log of the running pg_basebackup or pg_rewind, which shows its progress.
    pub(crate) copying: Mutex<Option<PathBuf>>,
    /// A restored backup is recovering in the data directory. The server that runs there is not
    /// this node's PostgreSQL yet.
    pub(crate) copy_recovers: AtomicBool,
    /// New sessions of the primary that is being started must wait
    /// (`config_files/first_commits.rs`).
    pub(crate) delays_sessions: AtomicBool,
    /// Shows whether the startup process has read the present settings.
    pub(crate) settings_mark: SettingsMark,
    /// The last copy was flushed to disk, and PostgreSQL has not been started on it yet.
    pub(crate) copy_is_flushed: AtomicBool,
    /// The postmaster that is known to have written its shutdown checkpoint.
    archives: Mutex<Option<Postmaster>>,
    /// Parameters that PostgreSQL has checked, and those of them that it accepts. The latest check
    /// is first.
    pub(crate) checked: Mutex<VecDeque<(Parameters, Parameters)>>,
    /// Whether PostgreSQL would start again with its present settings.
    pub(crate) next_start: NextStart,
    /// Whether the checkpoint before the next stop was made.
    pub(crate) stop_prepared: StopPrepared,
    /// The checkpoint that was begun before a restart.
    pub(crate) begun_checkpoint: Mutex<Option<BegunCheckpoint>>,
    /// Whether the settings of the running server were saved for a start that fails with new ones.
    pub(crate) settings_saved: SettingsSaved,
    /// When the paths of its WAL and tablespaces were saved.
    pub(crate) parts_saved: PartsSaved,
}

type Parameters = BTreeMap<String, String>;

/// What the coordinator has decided about logical slots on this node and on standbys that stream
/// from it.
#[derive(Clone, Copy, Debug)]
struct StandbyFeedback {
    /// The upstream must keep rows for them (`hot_standby_feedback`).
    is_needed: bool,
    /// PostgreSQL may copy slots from the primary.
    may_copy_slots: bool,
}

/// The monitoring connection. An outdated one is kept until PostgreSQL accepts a new login.
#[derive(Clone, Debug)]
pub(crate) struct Monitoring {
    /// Pid and start time of the postmaster that it is connected to.
    pub of: (i32, u64),
    pub session: Session,
    made_at: Instant,
    outdated: bool,
}

impl Monitoring {
    /// An open connection works even if PostgreSQL refuses new logins. To notice that, pgherd opens
    /// a new one from time to time.
    pub fn is_to_be_replaced(&self) -> bool {
        self.outdated || self.made_at.elapsed() >= LOGIN_EVERY
    }
}

/// The dynamic configuration, and the result of merging it with the local one.
#[derive(Debug, Default)]
struct InForce {
    dynamic: Arc<DynamicConfig>,
    merged: ServerConfig,
    /// The methods to create a replica, in the order in which pgherd tries them.
    clone_methods: Vec<CloneMethod>,
}

impl InForce {
    fn of(local: &PostgresOptions, dynamic: Arc<DynamicConfig>) -> Self {
        let (merged, clone_methods) = (
            ServerConfig::merge(local, &dynamic),
            methods::clone_methods(local, &dynamic),
        );
        Self {
            dynamic,
            merged,
            clone_methods,
        }
    }
}

impl Postgres {
    /// Takes the lock of the state directory. Other callers use `open`, which also cleans up after
    /// interrupted operations.
    pub(crate) fn lock(mut options: PostgresOptions) -> Outcome<Self> {
        let absolute = std::path::absolute(&options.data_dir);
        options.data_dir =
            absolute.tried(|| format!("find the place of {}", options.data_dir.display()))?;
        make_parents(&options.data_dir, options.run_as)?;
        options.state_dir = Some(state_dir::locate(
            &options.data_dir,
            options.state_dir.as_deref(),
        ));
        let state = StateDir::open(&options)?;
        leave_out_unknown(&mut options);
        if !options.bootstrap_users.is_empty() {
            log::error!(
                "bootstrap.users is not supported any more; create these roles in a post_bootstrap script: {:?}",
                options.bootstrap_users
            );
        }
        let dynamic = DynamicConfig::first(&options.bootstrap_dcs)
            .map_err(|e| OperationError::failed(e.to_string()))?;
        let config = InForce::of(&options, Arc::new(dynamic));
        let standby_names = StandbyNamesOwner::open(&state)?;
        let managed_slots = ManagedSlots::open(&state);
        Ok(Self {
            local: ArcSwap::from_pointee(options.clone()),
            options,
            state,
            config: RwLock::new(config),
            standby_names,
            leads_standby_cluster: AtomicBool::new(false),
            left_alone: AtomicBool::new(false),
            standby_feedback: Mutex::new(None),
            managed_slots,
            waited_slots: WaitedSlots::default(),
            slot: OnceLock::new(),
            files: Mutex::new(()),
            monitoring: Mutex::new(None),
            replies: Mutex::default(),
            stuck_writes: StuckWrites::default(),
            receiver: KnownReceiver::default(),
            known_control: KnownControl::default(),
            logged_pause: Logged::default(),
            logged_refusal: Logged::default(),
            logged_pgpass: Logged::default(),
            logged_shutdown_timeout: Logged::default(),
            logged_users_data: Logged::default(),
            logged_roles: Logged::default(),
            cut_off: CutOff::default(),
            logged_cut_off: Logged::default(),
            searches_standby_wal_end: AtomicBool::new(false),
            logged_wal_end: Logged::default(),
            wal_end: KnownWalEnd::default(),
            standby_wal_end: StandbyWalEnd::default(),
            copying: Mutex::new(None),
            copy_recovers: AtomicBool::new(false),
            delays_sessions: AtomicBool::new(false),
            settings_mark: SettingsMark::default(),
            copy_is_flushed: AtomicBool::new(false),
            archives: Mutex::new(None),
            checked: Mutex::default(),
            next_start: NextStart::default(),
            stop_prepared: StopPrepared::default(),
            begun_checkpoint: Mutex::default(),
            settings_saved: SettingsSaved::default(),
            parts_saved: PartsSaved::default(),
        })
    }

    /// The options that pgherd was started with, for settings that never change.
    pub fn options(&self) -> &PostgresOptions {
        &self.options
    }

    /// The options of the present configuration file.
    pub fn current(&self) -> Arc<PostgresOptions> {
        self.local.load_full()
    }

    /// The state directory.
    pub fn state_dir(&self) -> &StateDir {
        &self.state
    }

    /// Sets the replication slot through which this server streams from other members. Called once,
    /// at the start of pgherd.
    pub fn stream_by(&self, slot: String) {
        let _ = self.slot.set(slot);
    }

    /// The replication slot through which this server streams from other members.
    pub(crate) fn slot_name(&self) -> String {
        self.slot
            .get()
            .cloned()
            .unwrap_or_else(|| self.options.name.slot_name())
    }

    /// Stops this server by signals.
    pub fn killer(&self) -> Killer {
        Killer::new(&self.options.data_dir)
    }

    /// The merged configuration in force.
    pub fn config(&self) -> ServerConfig {
        let mut config = self
            .config
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .merged
            .clone();
        add_versions_default(
            &mut config.controlled,
            major_version(&self.options.data_dir),
        );
        config
    }

    /// The user's scripts.
    pub fn scripts(&self) -> Scripts {
        self.config
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .merged
            .scripts
            .clone()
    }

    /// The dynamic configuration in force.
    pub fn dynamic(&self) -> Arc<DynamicConfig> {
        self.config
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .dynamic
            .clone()
    }

    /// Takes a dynamic configuration without writing a file. The configuration in force arrives
    /// here again at each change of the role. It is not merged again then, because that would
    /// repeat each warning about a parameter.
    pub(crate) fn take_dynamic(&self, dynamic: Arc<DynamicConfig>) {
        if self.dynamic() == dynamic {
            return;
        }
        let new = InForce::of(&self.current(), dynamic);
        *self.config.write().unwrap_or_else(PoisonError::into_inner) = new;
    }

    /// Takes a new local configuration without writing a file. Returns the keys whose change needs
    /// a restart of pgherd; they keep their old values.
    pub fn take_local(&self, new: PostgresOptions) -> Vec<&'static str> {
        let (mut new, waiting_for_restart) = local_options::changeable(&self.options, new);
        leave_out_unknown(&mut new);
        let mut config = self.config.write().unwrap_or_else(PoisonError::into_inner);
        *config = InForce::of(&new, config.dynamic.clone());
        self.local.store(Arc::new(new));
        waiting_for_restart
    }

    /// Sets whether pgherd must leave the running server as it is. Then it neither writes nor
    /// reloads its configuration.
    pub fn leave_alone(&self, leave: bool) {
        self.left_alone.store(leave, Ordering::Relaxed);
    }

    pub(crate) fn is_left_alone(&self) -> bool {
        self.left_alone.load(Ordering::Relaxed)
    }

    /// Sets whether this server, in recovery, leads a standby cluster. The next write of its files
    /// takes that into account.
    pub fn set_leads_standby_cluster(&self, leads: bool) {
        self.leads_standby_cluster.store(leads, Ordering::Relaxed);
    }

    /// Sets whether this standby must send `hot_standby_feedback`. Logical slots on it, or on
    /// standbys that stream from it, may need rows that the upstream would remove otherwise.
    ///
    /// Also sets whether PostgreSQL may copy slots from the primary. If another slot has the same
    /// name, the slot sync worker fails and pauses for 10 s. The next write of the configuration
    /// files applies both.
    pub fn set_standby_feedback(&self, is_needed: bool, may_copy_slots: bool) {
        *self
            .standby_feedback
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(StandbyFeedback {
            is_needed,
            may_copy_slots,
        });
    }

    /// Sets the slots for `synchronized_standby_slots`: consumers of logical slots wait for these
    /// standbys. The next write of the configuration files applies them, if the dynamic
    /// configuration wants that.
    pub fn set_synchronized_standby_slots(&self, slots: BTreeSet<String>) {
        self.waited_slots.set(slots);
    }

    /// Must this standby send `hot_standby_feedback`? The configuration decides until the
    /// coordinator has decided. To switch it off even for a moment would let the upstream remove
    /// rows that a logical slot needs.
    pub(crate) fn needs_standby_feedback(&self, config: &ServerConfig) -> bool {
        let decided = *self
            .standby_feedback
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        match decided {
            Some(feedback) => feedback.is_needed,
            None => config.use_slots && config.logical_slots && config.standby_cluster.is_none(),
        }
    }

    /// May PostgreSQL copy logical slots from the primary? Not before the coordinator has decided.
    pub(crate) fn copies_slots(&self) -> bool {
        self.standby_feedback
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .is_some_and(|feedback| feedback.is_needed && feedback.may_copy_slots)
    }

    pub(crate) fn leads_standby_cluster(&self) -> bool {
        self.leads_standby_cluster.load(Ordering::Relaxed)
    }

    /// The user's value of `synchronous_standby_names` for a primary, or for a server in recovery.
    pub(crate) fn users_standby_names(&self, in_recovery: bool) -> String {
        let role = match (in_recovery, self.leads_standby_cluster()) {
            (false, _) => RoleClass::Primary,
            (true, true) => RoleClass::StandbyLeader,
            (true, false) => RoleClass::Replica,
        };
        let config = self.config.read().unwrap_or_else(PoisonError::into_inner);
        config
            .merged
            .parameter(role, PARAMETER)
            .unwrap_or_default()
            .to_owned()
    }

    pub(crate) fn lock_files(&self) -> MutexGuard<'_, ()> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The methods to create a replica, in the order in which pgherd tries them.
    pub(crate) fn clone_methods(&self) -> Vec<CloneMethod> {
        self.config
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone_methods
            .clone()
    }

    /// Makes a running server read its configuration files again.
    pub fn reload(&self) -> bool {
        self.killer().signal_postmaster(Signal::HUP)
    }

    /// Makes a standby connect to its upstream at once. By itself it waits for
    /// `wal_retrieve_retry_interval` (5 s) after a failure. Its startup process tries at once when
    /// it reloads the configuration.
    pub fn connect_to_upstream(&self) {
        let startup = || startup_process(&find_postmaster(&self.options.data_dir)?);
        let Some(pid) = startup() else { return };
        let Ok(process) = PidFd::open(pid) else {
            return;
        };
        // The pid may have gone to another process before the pidfd was open.
        let is_still_startup_process = startup() == Some(pid);
        if is_still_startup_process {
            let _ = process.signal(Signal::HUP);
        }
    }

    /// The monitoring connection, if it is open and belongs to this postmaster.
    pub(crate) fn monitoring(&self, postmaster: (i32, u64)) -> Option<Monitoring> {
        let kept = self
            .monitoring
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        kept.filter(|kept| kept.of == postmaster && !kept.session.is_closed())
    }

    /// The monitoring connection, for quick statements, and for others while PostgreSQL refuses new logins.
    pub(crate) fn monitoring_session(&self) -> Option<Session> {
        let kept = self
            .monitoring
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        kept.map(|kept| kept.session)
            .filter(|session| !session.is_closed())
    }

    /// Drops a monitoring connection that does not answer.
    pub(crate) fn forget_monitoring(&self) {
        drop(
            self.monitoring
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take(),
        );
    }

    /// Keeps a connection for later observations.
    pub(crate) fn keep_monitoring(&self, of: (i32, u64), session: Session) -> Session {
        let monitoring = Monitoring {
            of,
            session: session.clone(),
            made_at: Instant::now(),
            outdated: false,
        };
        *self
            .monitoring
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(monitoring);
        session
    }

    /// The next observation opens a new connection, if PostgreSQL accepts it.
    pub(crate) fn replace_monitoring(&self) {
        if let Some(kept) = self
            .monitoring
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .as_mut()
        {
            kept.outdated = true;
        }
    }

    /// Makes sure that no process of PostgreSQL uses the data directory. A running postmaster is an
    /// error. Backends without a postmaster are killed.
    pub(crate) fn require_stopped(&self) -> Outcome<()> {
        match alive(&self.options.data_dir) {
            Alive::Nothing => Ok(()),
            Alive::Postmaster(p) => Err(OperationError::failed(format!(
                "PostgreSQL is running already (pid {})",
                p.pid
            ))),
            Alive::Orphans(pids) | Alive::JustSpawned(pids) => {
                log::warn!(
                    "killing server processes that were left without a postmaster: {pids:?}"
                );
                self.kill_all()
            }
        }
    }

    /// Kills every PostgreSQL process of the data directory.
    pub fn kill_all(&self) -> Outcome<()> {
        self.killer()
            .kill_all(KILL_TIMEOUT)
            .tried(|| "end PostgreSQL".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_in_force_is_not_merged_again() {
        let dir = std::env::temp_dir().join(format!("pgherd-in-force-{}", std::process::id()));
        let server =
            Postgres::open(PostgresOptions::new("a".into(), "s", &dir.join("data"))).unwrap();
        let in_force = server.dynamic();
        server.take_dynamic(Arc::new((*in_force).clone()));
        assert!(
            Arc::ptr_eq(&in_force, &server.dynamic()),
            "its warnings were logged again"
        );
        let other = DynamicConfig::first(r#"{"ttl": 40}"#).unwrap();
        server.take_dynamic(Arc::new(other.clone()));
        assert_eq!(*server.dynamic(), other);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
