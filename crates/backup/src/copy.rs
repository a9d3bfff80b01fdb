//! Recovers a backup in a directory of its own, beside a running member.
//!
//! The copy gets a minimal configuration instead of the restored one. It archives nothing, and runs
//! no subscription or background worker that could act on behalf of the cluster.

use super::check::require_space;
use pgherd_dynamic_config::Parameters;
use pgherd_postgres::config_files::format::render;
use pgherd_postgres::data_dir::free_space::reserve_bytes;
use pgherd_postgres::data_dir::outside::links;
use pgherd_postgres::data_dir::removal::remove_entry;
use pgherd_postgres::operations::from_repository::recovery_parameters;
use pgherd_postgres::operations::spawn::READY_POLL_INTERVAL;
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::{OperationError, Outcome, Tried};
use pgherd_postgres::repository::Repository;
use pgherd_postgres::repository::copy_plan::CopyPlan;
use pgherd_postgres::server::control_data::{ControlFile, major_version};
use pgherd_postgres::server::programs::{ProgramOutput, tail};
use pgherd_postgres::server::state_dir::{set_owner, write_private};
use pgherd_postgres::server::time_limit::LONG_LIMIT;
use pgherd_postgres::server::{KILL_TIMEOUT, files};
use pgherd_postgres::settings::options::PostgresOptions;
use pgherd_postmaster::{Killer, PidFileStatus, find_postmaster};
use pgherd_types::{Error, RestoreTarget, WallTime, bail, err};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The longest path of a Unix socket's directory.
const SOCKET_DIRECTORY_MAX: usize = 86;
/// Three years. `pg_ctl` cannot measure the server's progress, and its timeout cannot be disabled.
const PG_CTL_TIMEOUT_S: &str = "100000000";
/// The parameters that the recovered data depends on, and their names in `pg_controldata`.
const LIMITS: [(&str, &str); 2] = [
    ("max_prepared_transactions", "max_prepared_xacts setting"),
    ("max_locks_per_transaction", "max_locks_per_xact setting"),
];
/// They may have been higher at some time between the backup and now.
const LIMIT_MIN: u32 = 200;
/// How much replayed WAL a copy retains.
const WAL_SEGMENTS: u64 = 16;
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const AMCHECK_SINCE: u32 = 14;
/// The directory may be the root of a volume.
const LOST_AND_FOUND: &str = "lost+found";
/// Marks a temporary copy, and is locked while that is in use.
const LOCK_FILE: &str = "temporary.lock";

pub struct CopyRequest<'a> {
    /// The member's own options. Its data directory is only read.
    pub options: &'a PostgresOptions,
    /// An absolute path that does not exist, or an empty directory.
    pub dir: &'a Path,
    pub port: u16,
    pub target: &'a RestoreTarget,
    /// A time up to which every commit is known to be archived.
    pub complete_until: Option<WallTime>,
    /// The next such request removes the copy if this process is killed.
    pub is_temporary: bool,
}

/// A recovered copy. Unless it is kept, it is stopped and removed when this value is dropped.
pub struct RecoveredCopy<'a> {
    options: PostgresOptions,
    dir: &'a Path,
    port: u16,
    control: &'a OperationControl,
    has_created_dir: bool,
    is_kept: bool,
    lock: Option<fs::File>,
    /// The latest backup, if it is damaged.
    damaged_backup: Option<String>,
}

impl<'a> RecoveredCopy<'a> {
    /// `report` gets a line for each step.
    pub fn create(
        request: &CopyRequest<'a>,
        control: &'a OperationControl,
        report: &dyn Fn(String),
    ) -> Outcome<Self> {
        let (options, dir) = (request.options, request.dir);
        let source = options.backup.as_ref().ok_or_else(|| {
            err!(
                "the configuration has no backup section",
                hint = "run the command on a member"
            )
        })?;
        if request.is_temporary {
            remove_abandoned(dir)?;
        }
        let mut copy = Self {
            has_created_dir: claim(options, dir)?,
            options: options.for_directory(&options.data_dir),
            dir,
            port: request.port,
            control,
            is_kept: false,
            lock: None,
            damaged_backup: None,
        };
        if request.is_temporary {
            let locked = fs::File::create_new(dir.join(LOCK_FILE))
                .and_then(|it| it.try_lock().map(|()| it).map_err(Into::into));
            copy.lock = Some(locked.tried(|| format!("lock {}", dir.display()))?);
        }
        let repository = Repository::open(source, options, dir.join("pgbackrest"), control)?;
        let plan = CopyPlan::find(
            &repository,
            &options.data_dir,
            request.target,
            request.complete_until,
        )?;
        let (contents, resolved) = (&plan.contents, &plan.resolved);
        require_space(options, dir, resolved.backup.bytes)?;
        if !plan.replayed_tablespaces()?.is_empty() {
            bail!(
                "a tablespace was created after the backup, and its replay could overwrite this member's files",
                hint = "choose a target after the next backup, or use pgherd init --from-backup on another machine"
            );
        }
        copy.options = options.for_version(contents.catalog.major_version);
        let latest = contents.catalog.backups.last();
        copy.damaged_backup = latest.filter(|it| it.is_damaged).map(|it| it.label.clone());
        let point = &resolved.point;
        report(format!(
            "restoring the backup {} ({} MB)",
            point.backup,
            resolved.backup.bytes >> 20
        ));
        let mut command = repository.command("restore");
        command
            .args(repository.restore_arguments(&point.backup, &copy.data_dir(), &[])?)
            .arg("--no-delta");
        command.arg(format!(
            "--tablespace-map-all={}",
            dir.join("tablespaces").display()
        ));
        copy.within_space(|| {
            let restored = repository.run_within(LONG_LIMIT, command, "restore the backup");
            restored.map_err(|e| {
                OperationError::Failed(
                    Error::from(e).with_hint("if its files are damaged, run pgherd backup --full"),
                )
            })
        })?;
        for warning in BTreeSet::from_iter(plan.warnings.iter().chain(&repository.take_warnings()))
        {
            report(format!("warning: {warning}"));
        }
        report(format!("replaying WAL up to {resolved}"));
        let mut parameters = recovery_parameters(&repository, point, &copy.data_dir())?;
        let wal_size = format!(
            "{}MB",
            (contents.archive.files.segment >> 20) * WAL_SEGMENTS
        );
        parameters
            .extend(["min_wal_size", "max_wal_size"].map(|it| (it.to_owned(), wal_size.clone())));
        copy.within_space(|| copy.recover(parameters))?;
        // The generated configuration has the credentials of the repository.
        remove_entry(&repository.work)?;
        Ok(copy)
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Cancels the work before it fills the volume, which the member's own server may be using.
    fn within_space<T>(&self, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        let (reserve, (running, ended)) = (reserve_bytes(self.dir), mpsc::channel::<()>());
        let watch = move || {
            while ended.recv_timeout(SPACE_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if (self.options.free_bytes)(self.dir).is_ok_and(|free| free < reserve) {
                    self.control.cancel();
                    return true;
                }
            }
            false
        };
        std::thread::scope(|scope| {
            let (watcher, result) = (scope.spawn(watch), work());
            drop(running);
            match watcher.join().unwrap_or_default() {
                true => Err(err!(
                    "the copy was abandoned, because less than {} MB were left in {}",
                    reserve >> 20,
                    self.dir.display(),
                    hint = "free disk space, or use a directory on another volume"
                )
                .into()),
                false => result,
            }
        })
    }

    fn recover(&self, mut parameters: Parameters) -> Outcome<()> {
        let fixed = [
            ("hot_standby", "off"),
            ("recovery_target_action", "promote"),
        ];
        parameters.extend(fixed.map(|(name, value)| (name.to_owned(), value.to_owned())));
        self.configure(parameters, "recovery.signal")?;
        self.pg_ctl("start")?;
        let postmaster = find_postmaster(&self.data_dir()).ok_or_else(|| self.server_failure())?;
        let mut check_progress = LONG_LIMIT.watch(postmaster.pid);
        loop {
            self.control.check_cancelled()?;
            check_progress().map_err(|stall| err!("the recovery of the backup {stall}"))?;
            match find_postmaster(&self.data_dir()) {
                Some(it) if it.status == PidFileStatus::Ready => return Ok(()),
                Some(_) => std::thread::sleep(READY_POLL_INTERVAL),
                None => return Err(self.server_failure()),
            }
        }
    }

    /// The directory is private, so its socket needs no password.
    fn configure(&self, own: Parameters, signal: &str) -> Outcome<()> {
        let data_dir = self.data_dir();
        let sockets = format!(
            "\"{}\"",
            self.dir.display().to_string().replace('"', "\"\"")
        );
        let port = self.port.to_string();
        let fixed = [
            ("archive_mode", "off"),
            ("autovacuum", "off"),
            ("listen_addresses", ""),
            ("max_logical_replication_workers", "0"),
            ("port", &port),
            ("unix_socket_directories", &sockets),
        ];
        let mut all: Parameters = fixed
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let controls =
            [&self.options.data_dir, &data_dir].map(|it| ControlFile::read_at(&self.options, it));
        for (name, key) in LIMITS {
            let values = controls
                .iter()
                .flatten()
                .filter_map(|it| it.text(key).ok()?.parse().ok());
            all.insert(
                name.to_owned(),
                values.fold(LIMIT_MIN, u32::max).to_string(),
            );
        }
        all.extend(own);
        let texts = [
            ("postgresql.conf", render(&all)),
            ("postgresql.auto.conf", String::new()),
            (
                "pg_hba.conf",
                "local all all trust\nhost all all 127.0.0.1/32 md5\n".to_owned(),
            ),
            ("pg_ident.conf", String::new()),
            (signal, String::new()),
        ];
        let standby = data_dir.join("standby.signal");
        files::remove(&standby)?;
        texts.iter().try_for_each(|(name, text)| {
            write_private(&data_dir.join(name), text, self.options.run_as)
        })
    }

    fn pg_ctl(&self, action: &str) -> Outcome<()> {
        let mut command = self.options.command("pg_ctl");
        command
            .args([
                action,
                "--silent",
                "--timeout",
                PG_CTL_TIMEOUT_S,
                "--pgdata",
            ])
            .arg(self.data_dir());
        command.arg("--log").arg(self.dir.join("postgres.log"));
        let output = self.run_client("pg_ctl", command)?;
        let _ = files::remove(&self.dir.join("pg_ctl.log"));
        output
            .success
            .then_some(())
            .ok_or_else(|| self.server_failure())
    }

    /// Runs a command that is idle while the copy's server works. Its output is in `<tool>.log`.
    fn run_client(&self, tool: &str, command: Command) -> Outcome<ProgramOutput> {
        let (data_dir, log) = (self.data_dir(), self.dir.join(format!("{tool}.log")));
        let limit = LONG_LIMIT.including_server(&data_dir);
        (self.options).run_within(limit, tool, command, &log, self.control, |_| Ok(()))
    }

    fn server_failure(&self) -> OperationError {
        let log = fs::read(self.dir.join("postgres.log")).unwrap_or_default();
        OperationError::Failed(err!(
            "the restored server has failed; its log: {}",
            tail(&String::from_utf8_lossy(&log))
        ))
    }

    /// Checks all tables and B-tree indexes. Returns false if this version has no `pg_amcheck`.
    pub fn check(&self) -> Outcome<bool> {
        let was_checked = self.within_space(|| self.run_amcheck())?;
        match &self.damaged_backup {
            Some(label) => bail!(
                "the recovery has succeeded, but the latest backup {label} has damaged pages",
                hint = "see pgherd backup list"
            ),
            None => Ok(was_checked),
        }
    }

    fn run_amcheck(&self) -> Outcome<bool> {
        if major_version(&self.data_dir()) < Some(AMCHECK_SINCE) {
            return Ok(false);
        }
        let mut command = self.options.command("pg_amcheck");
        command
            .args(["--all", "--install-missing", "--jobs=2", "--host"])
            .arg(self.dir);
        command.arg(format!("--port={}", self.port));
        command.arg(format!(
            "--username={}",
            self.options.user_of(&self.options.superuser)
        ));
        // An event trigger could reject the installation of the extension.
        command
            .env(
                "PGOPTIONS",
                "-c default_transaction_read_only=off -c statement_timeout=0 -c session_replication_role=replica",
            )
            .env_remove("PGHOSTADDR");
        let output = self.run_client("pg_amcheck", command)?;
        match output.success {
            true => Ok(true),
            false => bail!(
                "pg_amcheck has failed on the restored data: {}",
                output.quote()
            ),
        }
    }

    /// Restarts the server as a standby without a source, which makes it read-only, and leaves it
    /// running. A recovery that is merely paused would keep the locks of open transactions.
    pub fn serve(mut self) -> Outcome<()> {
        self.pg_ctl("stop")?;
        let mut own = Parameters::from([("listen_addresses".to_owned(), "127.0.0.1".to_owned())]);
        let name = "shared_preload_libraries";
        let cached = pgherd_postgres::config_files::cache_file::cached_config(&self.options);
        own.extend(
            cached
                .parameters
                .get(name)
                .map(|it| (name.to_owned(), it.clone())),
        );
        self.configure(own, "standby.signal")?;
        self.pg_ctl("start")?;
        self.is_kept = true;
        Ok(())
    }
}

impl Drop for RecoveredCopy<'_> {
    fn drop(&mut self) {
        if self.is_kept
            || Killer::new(&self.data_dir())
                .kill_all(KILL_TIMEOUT)
                .is_err()
        {
            return;
        }
        for entry in files::entries(self.dir).unwrap_or_default() {
            if entry.file_name() != LOST_AND_FOUND {
                let _ = remove_entry(&entry.path());
            }
        }
        if self.has_created_dir {
            let _ = fs::remove_dir(self.dir);
        }
    }
}

/// Stops and removes a temporary copy whose command was killed. Other files stay.
pub fn remove_abandoned(dir: &Path) -> Outcome<()> {
    const ENTRIES: [&str; 6] = [
        "data",
        "tablespaces",
        "pgbackrest",
        "postgres.log",
        "pg_ctl.log",
        "pg_amcheck.log",
    ];
    let Some(_lock) = fs::File::open(dir.join(LOCK_FILE))
        .ok()
        .filter(|it| it.try_lock().is_ok())
    else {
        return Ok(());
    };
    if Killer::new(&dir.join("data"))
        .kill_all(KILL_TIMEOUT)
        .is_err()
    {
        bail!(
            "could not stop the server of an earlier run in {}",
            dir.display(),
            hint = "stop it, and retry"
        );
    }
    for entry in files::entries(dir)? {
        let name = entry.file_name().to_string_lossy().into_owned();
        if ENTRIES.contains(&name.as_str()) || name.starts_with(".s.PGSQL.") {
            remove_entry(&entry.path())?;
        }
    }
    files::remove(&dir.join(LOCK_FILE))
}

/// Makes `dir` an empty, private directory. Returns whether it had to be created.
fn claim(options: &PostgresOptions, dir: &Path) -> Outcome<bool> {
    let refuse =
        |cause: &Error| Err(err!("cannot restore into {}", dir.display(), source = cause).into());
    // Once the missing directories exist, the path would lead to one that was not examined.
    if dir.ancestors().any(|it| it.ends_with("..") && !it.exists()) {
        return refuse(&err!(
            "a directory before `..` does not exist",
            hint = "correct the path"
        ));
    }
    let existing = dir
        .ancestors()
        .find_map(|it| it.canonicalize().ok())
        .unwrap_or_default();
    let own = links(&options.data_dir)?
        .into_iter()
        .map(|(_, target)| target);
    if own
        .chain([options.data_dir.clone()])
        .any(|it| it.canonicalize().is_ok_and(|it| existing.starts_with(it)))
    {
        return refuse(&err!(
            "it is inside the data directory or a tablespace",
            hint = "choose another directory"
        ));
    }
    if dir.as_os_str().len() > SOCKET_DIRECTORY_MAX {
        return refuse(&err!(
            "the path is too long for a Unix socket",
            hint = "choose a shorter one"
        ));
    }
    if (files::entries(dir)?.iter()).any(|it| it.file_name() != LOST_AND_FOUND) {
        return refuse(&err!(
            "it is not empty",
            hint = "choose another directory, or stop any server in it and remove it"
        ));
    }
    let is_new = !files::exists(dir)?;
    let created = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir);
    let private =
        created.and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(0o700)));
    private.tried(|| format!("create {}", dir.display()))?;
    set_owner(dir, options.run_as).map(|()| is_new)
}
