//! Runs pgBackRest for one repository, and interprets its contents.
//!
//! - `catalog` is the list of backups, and `archive` the index of the archived WAL.
//! - `claim` names the cluster that owns the stanza, and `lineage` its timelines.
//! - `output` parses the messages of a command, and `version` checks the installed binary.
//! - `records` reads commits from the archive, and `skeleton` the control file from a backup.
//! - `resolve` turns an operator's target into a backup, a timeline and a WAL position.
//! - `copy_plan` does so for a copy.
//! - `results` keeps the failures that a member has found.

pub mod archive;
pub mod catalog;
pub mod claim;
pub mod copy_plan;
pub mod lineage;
pub(crate) mod output;
mod push_lock;
pub mod records;
pub mod resolve;
pub mod results;
pub(crate) mod skeleton;
pub mod version;

use crate::config_files::passfile;
use crate::process::control::OperationControl;
use crate::process::environment::prefer_password_file;
use crate::process::error::{Outcome, Tried};
use crate::server::control_data::major_version;
use crate::server::session::own_address;
use crate::server::state_dir::{make_parents, private_temp_dir, set_owner, write_private};
use crate::server::time_limit::TimeLimit;
use crate::server::{Postgres, files, session_defaults};
use crate::settings::backup::{PROGRAM, RepositoryOptions, UNARCHIVED};
use crate::settings::options::PostgresOptions;
use output::Output;
use parking_lot::Mutex;
use pgherd_sql_client::connection::Address;
use pgherd_types::{Error, bail, err};
use push_lock::PushLock;
use rustix::fs::{MemfdFlags, memfd_create};
use std::collections::BTreeSet;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

const PUSH_LIMIT: TimeLimit<'_> = TimeLimit::for_wal_segment(Duration::from_secs(120));
/// For a command that fetches one file, or lists the repository.
const SHORT_LIMIT: TimeLimit<'_> = TimeLimit::without_progress(Duration::from_secs(120));

pub fn repository_full() -> Error {
    err!(
        "the backup repository has no free space",
        hint = "enlarge it, or lower backup.retention with pgherd edit-config and run pgherd backup expire"
    )
}

/// Less may not suffice for one WAL segment.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// The libpq keywords of the superuser that pgBackRest gets as environment variables.
const KEYWORDS: [&str; 4] = ["sslmode", "sslcert", "sslkey", "sslrootcert"];

/// Fails if pgBackRest is not installed.
pub fn require_pgbackrest() -> Outcome<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    match std::env::split_paths(&path).any(|dir| dir.join(PROGRAM).is_file()) {
        true => Ok(()),
        false => bail!(
            "{PROGRAM} was not found in PATH",
            hint = "install the package pgbackrest, version 2.41 or later"
        ),
    }
}

pub struct Repository<'a> {
    pub options: RepositoryOptions,
    pub postgres: &'a PostgresOptions,
    /// Holds the generated configuration, logs and temporary files.
    pub work: PathBuf,
    pub control: &'a OperationControl,
    is_background: bool,
    /// The warnings of all commands. Those that the caller does not take are logged.
    warnings: Mutex<BTreeSet<Error>>,
}

impl Drop for Repository<'_> {
    fn drop(&mut self) {
        for warning in self.take_warnings() {
            log::warn!("{warning}");
        }
    }
}

impl<'a> Repository<'a> {
    /// Writes pgBackRest's configuration if it has changed.
    pub fn open(
        options: &RepositoryOptions,
        postgres: &'a PostgresOptions,
        work: PathBuf,
        control: &'a OperationControl,
    ) -> Outcome<Self> {
        require_pgbackrest()?;
        make_parents(&work.join("pgbackrest.conf"), postgres.run_as)?;
        let file = options.config_file(&work);
        if let Some(text) = options.config_text(&work)
            && files::read(&file)?.as_deref() != Some(text.as_bytes())
        {
            write_private(&file, &text, postgres.run_as)?;
        }
        Ok(Self {
            options: options.clone(),
            postgres,
            work,
            control,
            is_background: false,
            warnings: Mutex::default(),
        })
    }

    /// The repository of the section `backup`.
    pub fn of(server: &'a Postgres, control: &'a OperationControl) -> Outcome<Self> {
        let current = server.current();
        let options = current.backup.as_ref().ok_or_else(|| {
            err!(
                "this member has no backup section",
                hint = "add it, and restart the agent"
            )
        })?;
        Self::open(
            options,
            &server.options,
            server.options.backup_dir(),
            control,
        )
    }

    /// Runs all commands at a low priority.
    pub fn in_background(mut self) -> Self {
        self.is_background = true;
        self
    }

    /// Must precede every write into an existing stanza.
    pub fn require_ownership(&self) -> Outcome<()> {
        match files::exists(&self.postgres.repository_block_file())? {
            true => bail!(
                "the repository {} is not known to belong to this cluster",
                self.options.location,
                hint = "see pgherd backup list"
            ),
            false => Ok(()),
        }
    }

    /// Known only for a directory.
    pub fn is_full(&self) -> bool {
        let free = self
            .options
            .directory()
            .and_then(|it| (self.postgres.free_bytes)(&it).ok());
        free.is_some_and(|it| it < FREE_BYTES_MIN)
    }

    pub fn take_warnings(&self) -> Vec<Error> {
        let mut warnings = self.warnings.lock();
        std::mem::take(&mut *warnings).into_iter().collect()
    }

    /// Collects the warnings in the output of a command.
    pub fn parse(&self, text: &str) -> Output {
        let output = Output::parse(text);
        let mut warnings = self.warnings.lock();
        warnings.extend(output.warnings.iter().cloned());
        output
    }

    pub fn command(&self, name: &str) -> Command {
        self.verbose_command(name, "warn")
    }

    pub fn verbose_command(&self, name: &str, log_level: &str) -> Command {
        let mut command = self.postgres.in_clean_environment(Command::new(PROGRAM));
        command
            .args(self.options.arguments(&self.work))
            .arg(format!("--log-level-console={log_level}"))
            .args(["--log-level-stderr=off", "--no-log-timestamp", name])
            .process_group(0);
        command
    }

    /// Lets a command connect to the server as the agent does.
    pub fn connect(&self, command: &mut Command, server: &Postgres) -> Outcome<()> {
        let options = server.current();
        let (superuser, port) = (&options.superuser, options.listen_port);
        let user = options.user_of(superuser);
        command.args([
            path_argument(&options.data_dir),
            format!("--pg1-port={port}"),
            format!("--pg1-user={user}"),
            format!("--pg1-database={}", options.database),
        ]);
        match own_address(server) {
            Address::Own(host, ..) | Address::Tcp(host, _) => command.env("PGHOST", host),
            Address::Socket(Some(directory), _) => command.env("PGHOST", directory),
            Address::Socket(None, _) => command.env_remove("PGHOST"),
        };
        for keyword in KEYWORDS {
            command.envs(
                superuser
                    .extra
                    .get(keyword)
                    .map(|it| (format!("PG{}", keyword.to_uppercase()), it)),
            );
        }
        let file = self.work.join("pgpass");
        if passfile::write(&file, "*", port, &user, superuser, options.run_as)? {
            command.env("PGPASSFILE", file);
        }
        let defaults = session_defaults::of_tools(major_version(&options.data_dir));
        command.env("PGOPTIONS", session_defaults::as_options(defaults));
        prefer_password_file(command);
        Ok(())
    }

    /// The next agent removes a directory that a crash has left.
    pub fn temporary(&self) -> Outcome<TempDir> {
        private_temp_dir(&self.work, "temporary.", self.postgres.run_as)
    }

    /// Runs a short command, and returns its output. `what` completes "could not …".
    pub fn run(&self, command: Command, what: &str) -> Outcome<String> {
        self.run_within(SHORT_LIMIT, command, what)
    }

    /// The output is kept in memory, because the disk may be full.
    pub fn run_within(
        &self,
        limit: TimeLimit<'_>,
        command: Command,
        what: &str,
    ) -> Outcome<String> {
        let memory = memfd_create(PROGRAM, MemfdFlags::CLOEXEC)
            .map_err(Error::new)
            .tried(|| what.to_owned())?;
        let log = format!("/proc/self/fd/{}", memory.as_raw_fd());
        self.run_logged(command, what, log.as_ref(), limit)
    }

    pub fn run_logged(
        &self,
        command: Command,
        what: &str,
        log: &Path,
        limit: TimeLimit<'_>,
    ) -> Outcome<String> {
        let context = format!("could not {what} (repository {})", self.options.location);
        let started = |pid| {
            if self.is_background {
                pgherd_process::lower_group_priority(pid);
            }
            Ok(())
        };
        let ran = (self.postgres).run_within(limit, PROGRAM, command, log, self.control, started);
        let ended = ran.map_err(|e| e.with_context(&context))?;
        let output = self.parse(&ended.stderr);
        match ended.success {
            true => Ok(output.result),
            false => bail!("{context}", source = &output.error()),
        }
    }

    pub fn run_json<T: serde::de::DeserializeOwned>(
        &self,
        mut command: Command,
        what: &str,
    ) -> Outcome<T> {
        command.args(["--repo=1", "--output=json"]);
        // pgBackRest quotes an encrypted file without escaping its control characters.
        let text = self.run(command, what)?.replace(char::is_control, "");
        serde_json::from_str(&text).tried(|| format!("{what} with this version of pgBackRest"))
    }

    /// Archives a file. This needs no data directory, and the limit of the queue does not drop it.
    pub fn push(&self, file: &Path) -> Outcome<()> {
        self.require_ownership()?;
        let _lock = PushLock::acquire(self, file)?;
        let mut command = self.command("archive-push");
        command
            .args([
                "--no-archive-async",
                "--reset-archive-push-queue-max",
                "--reset-pg1-path",
            ])
            .arg(file);
        self.run_within(PUSH_LIMIT, command, &format!("archive {}", file.display()))
            .map(drop)
    }

    /// Copies a saved or an archived file. pgBackRest selects the archive by the control file in
    /// `data_dir`.
    pub fn fetch(&self, name: &str, to: &Path, data_dir: &Path) -> Outcome<()> {
        if std::fs::copy(self.work.join(UNARCHIVED).join(name), to).is_ok() {
            return set_owner(to, self.postgres.run_as);
        }
        self.download(name, to, data_dir)
    }

    /// Like `fetch`, but ignores the files that this member has saved.
    fn download(&self, name: &str, to: &Path, data_dir: &Path) -> Outcome<()> {
        let mut command = self.command("archive-get");
        command
            .args([&path_argument(data_dir), "--no-archive-async", name])
            .arg(to);
        self.run(command, &format!("read {name} from the archive"))
            .map(drop)
    }

    /// The arguments that restore a backup without any recovery settings. They neutralize the
    /// options of a user's file that would lead to other directories. A backup with damaged pages is
    /// selected only as the last resort, so they must not fail its restore.
    pub fn restore_arguments(
        &self,
        label: &str,
        data_dir: &Path,
        tablespaces: &[(u32, PathBuf)],
    ) -> Outcome<Vec<String>> {
        let own = [format!("--set={label}"), path_argument(data_dir)];
        let fixed = [
            "--repo=1",
            "--type=none",
            "--no-link-all",
            "--reset-link-map",
            "--reset-recovery-option",
            "--reset-db-include",
            "--reset-db-exclude",
            "--reset-archive-mode",
        ];
        let mapping =
            |(oid, path): &(u32, PathBuf)| format!("--tablespace-map={oid}={}", path.display());
        let reset = tablespaces.is_empty().then_some("--reset-tablespace-map");
        let damage = version::rejects_damaged_pages()?.then_some("--no-checksum-page-error");
        let fixed = fixed.into_iter().chain(reset).chain(damage);
        let arguments = own.into_iter().chain(fixed.map(str::to_owned));
        Ok(arguments.chain(tablespaces.iter().map(mapping)).collect())
    }
}

pub(crate) fn path_argument(data_dir: &Path) -> String {
    format!("--pg1-path={}", data_dir.display())
}

/// A time in messages.
pub fn time_text(at: pgherd_types::WallTime) -> String {
    let time = jiff::Timestamp::from_millisecond(at.0).unwrap_or_default();
    time.strftime("%Y-%m-%d %H:%M:%S+00").to_string()
}

#[cfg(test)]
mod tests;
