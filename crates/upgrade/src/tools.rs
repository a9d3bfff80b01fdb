//! Runs `initdb`, `pg_upgrade` and other binaries, with servers that only pgherd can reach.

use super::places::work_dir;
use super::record::Record;
use super::subscriptions::{ORIGIN_LIMIT, ORIGIN_LIMIT_SINCE};
use pgherd_postgres::config_files::ARCHIVE_LIBRARY_SINCE;
use pgherd_postgres::config_files::format::render;
use pgherd_postgres::config_files::tool_login::ToolLogin;
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::server::Postgres;
use pgherd_postgres::server::control_data::major_version;
use pgherd_postgres::server::files::readable_entries;
use pgherd_postgres::server::programs::ProgramOutput;
use pgherd_postgres::server::session::own_address;
use pgherd_postgres::server::state_dir::{private_temp_dir, write_private};
use pgherd_postgres::server::time_limit::TimeLimit;
use pgherd_postgres::settings::libraries::ALLOWED_PLUGINS;
use pgherd_process::start_ticks;
use pgherd_sql_client::connection::{Address, default_socket_directory};
use pgherd_types::{Error, Upstream, bail, err};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// A client is idle while the server runs its statement, which can take hours for one table.
const STALL_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// By default `pg_ctl`, which `pg_upgrade` runs too, abandons a start or a shutdown after 60 s. It
/// cannot measure their progress.
const PG_CTL_TIMEOUT_S: &str = "3600";
/// The private servers listen only on a socket in a directory of their own.
pub(super) const PORT: &str = "50432";
/// An error quotes at most this many lines of `pg_upgrade`'s reports.
const REPORTED_LINES_MAX: usize = 6;

pub(super) struct Tools<'a> {
    pub server: &'a Postgres,
    pub control: &'a OperationControl,
}

impl Tools<'_> {
    /// Its output is in `<tool>.log` in the work directory.
    pub fn run(
        &self,
        version: u32,
        tool: &str,
        configure: impl FnOnce(&mut Command),
    ) -> Outcome<ProgramOutput> {
        let (options, work) = (
            self.server.current().for_version(version),
            work_dir(self.server),
        );
        let mut command = options.command(tool);
        // These would redirect the connections to the private servers.
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PG"))
        {
            command.env_remove(name);
        }
        command.env("PGCTLTIMEOUT", PG_CTL_TIMEOUT_S);
        configure(command.current_dir(&work));
        let note = |pid| {
            let process = i32::try_from(pid)
                .ok()
                .and_then(|pid| Some((pid, start_ticks(pid)?)));
            Record::update(self.server, |record| record.process = process)
        };
        options.run_within(
            TimeLimit::without_progress(STALL_TIMEOUT),
            tool,
            command,
            &work.join(format!("{tool}.log")),
            self.control,
            note,
        )
    }

    /// Like `run`, but fails if the command does.
    pub fn require(
        &self,
        version: u32,
        tool: &str,
        configure: impl FnOnce(&mut Command),
    ) -> Outcome<ProgramOutput> {
        let output = self.run(version, tool, configure)?;
        match output.success {
            true => Ok(output),
            false => bail!("{tool} of PostgreSQL {version} failed: {}", output.quote()),
        }
    }

    /// Runs a client against this member's server, as the superuser.
    pub fn require_client(
        &self,
        version: u32,
        tool: &str,
        arguments: &[&str],
    ) -> Outcome<ProgramOutput> {
        let (host, port) = match own_address(self.server) {
            Address::Own(host, port, _) | Address::Tcp(host, port) => (host, port),
            Address::Socket(dir, port) => (
                dir.unwrap_or_else(default_socket_directory)
                    .display()
                    .to_string(),
                port,
            ),
        };
        let options = self.server.current();
        let own = Upstream {
            member: options.name.clone(),
            host,
            port,
            has_slot: true,
        };
        let login = ToolLogin::write(self.server, &own, "upgrade", &options.superuser, &[])?;
        let server_version = major_version(&options.data_dir);
        self.require(version, tool, |command| {
            login.configure(command, server_version);
            command
                .arg(format!("--dbname={}", login.connection()))
                .arg("--no-password")
                .args(arguments);
        })
    }

    /// Upgrades `old` to the empty cluster `new`, with hard links and without flushing. Returns the
    /// checks that ended with a warning.
    pub fn pg_upgrade(&self, record: &Record, old: &Path, new: &Path) -> Outcome<Vec<Error>> {
        let (from, to) = (record.summary.from, record.summary.to);
        let sandbox = Sandbox::new(self.server, &record.parameters)?;
        let bin_dir = |version| {
            self.server
                .current()
                .for_version(version)
                .current_bin_dir()
                .unwrap_or_default()
        };
        let options = |version| match record.origin_limit {
            Some(limit) if version >= ORIGIN_LIMIT_SINCE => {
                format!("{} -c {ORIGIN_LIMIT}={limit}", sandbox.options(version))
            }
            _ => sandbox.options(version),
        };
        // The options pass through two shells, so a list of names needs a file.
        let (new_config, mut parameters) =
            (sandbox.path().join("new.conf"), record.parameters.clone());
        if let Some(plugins) = &record.allowed_plugins {
            parameters.insert(ALLOWED_PLUGINS.to_owned(), plugins.clone());
        }
        write_private(
            &new_config,
            &render(&parameters),
            self.server.options.run_as,
        )?;
        let output = self.run(to, "pg_upgrade", |command| {
            command.args([
                "--link",
                "--username",
                &record.install_user,
                "--old-port",
                PORT,
                "--new-port",
                PORT,
            ]);
            command.args((to >= 15).then_some("--no-sync"));
            command
                .arg("--old-datadir")
                .arg(old)
                .arg("--old-bindir")
                .arg(bin_dir(from));
            command
                .arg("--new-datadir")
                .arg(new)
                .arg("--new-bindir")
                .arg(bin_dir(to));
            command.arg("--socketdir").arg(sandbox.path());
            command.args(["--old-options", &options(from)]);
            command.args([
                "--new-options",
                &format!(
                    "{} -c archive_mode=off -c config_file={}",
                    options(to),
                    new_config.display()
                ),
            ]);
        })?;
        if output.success {
            let checks = output
                .stderr
                .lines()
                .filter_map(|it| it.strip_suffix(" warning"));
            return Ok(checks
                .map(|it| {
                    err!(
                        "pg_upgrade reports a warning for \"{}\"",
                        it.trim(),
                        hint = "see the release notes"
                    )
                })
                .collect());
        }
        let mut details = Vec::new();
        collect_reports(&new.join("pg_upgrade_output.d"), &mut details);
        let lines = output.stderr.lines().filter(|line| !line.trim().is_empty());
        let after_last_success = lines.rev().take_while(|line| !line.ends_with(" ok"));
        let mut summary: Vec<_> = after_last_success
            .flat_map(|line| line.split_whitespace().rev())
            .collect();
        summary.reverse();
        details.truncate(REPORTED_LINES_MAX);
        let summary: String = summary.join(" ").chars().take(400).collect();
        bail!("pg_upgrade failed: {}; {summary}", details.join("; "))
    }
}

/// `pg_upgrade` only names the files that contain the cause, and they are removed afterwards.
fn collect_reports(dir: &Path, details: &mut Vec<String>) {
    for path in readable_entries(dir).map(|it| it.path()) {
        let is_report = path.extension().is_some_and(|it| it == "txt");
        if path.is_dir() {
            collect_reports(&path, details);
        } else if is_report || path.extension().is_some_and(|it| it == "log") {
            let text = fs::read(&path).unwrap_or_default();
            let is_relevant = |line: &&str| {
                is_report
                    || ["ERROR:", "FATAL:", "from TOC entry"]
                        .iter()
                        .any(|it| line.contains(it))
            };
            let text = String::from_utf8_lossy(&text);
            let lines = text.lines().filter(is_relevant).take(REPORTED_LINES_MAX);
            details.extend(lines.map(|line| line.trim().chars().take(200).collect()));
        }
    }
}

/// The configuration and the socket of private servers, in a directory that only the owner can
/// enter. The member's own files may be outside the data directory, and would admit clients.
pub(super) struct Sandbox(TempDir);

impl Sandbox {
    pub fn new(server: &Postgres, parameters: &BTreeMap<String, String>) -> Outcome<Self> {
        // The path must be short enough for a socket, and passes through a shell.
        let is_plain = |dir: &PathBuf| {
            let bytes = dir.as_os_str().as_encoded_bytes();
            bytes.len() < 50
                && bytes
                    .iter()
                    .all(|c| c.is_ascii_alphanumeric() || b"/._-".contains(c))
        };
        let parent = Some(std::env::temp_dir())
            .filter(is_plain)
            .unwrap_or_else(|| "/tmp".into());
        let sandbox = Self(private_temp_dir(&parent, "pgherd-", server.options.run_as)?);
        for (name, text) in [
            ("postgresql.conf", render(parameters).as_str()),
            ("hba.conf", "local all all trust\n"),
            ("ident.conf", ""),
        ] {
            write_private(&sandbox.path().join(name), text, server.options.run_as)?;
        }
        Ok(sandbox)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Only the command line takes precedence over `postgresql.auto.conf`. An empty `archive_command`
    /// retains the WAL that has not been archived.
    pub fn options(&self, version: u32) -> String {
        let dir = self.path().display();
        let library = if version >= ARCHIVE_LIBRARY_SINCE {
            " -c archive_library="
        } else {
            ""
        };
        format!(
            "-c config_file={dir}/postgresql.conf -c hba_file={dir}/hba.conf -c ident_file={dir}/ident.conf \
             -c archive_command={library} -c ssl=off -c logging_collector=off -c synchronous_standby_names= \
             -c max_logical_replication_workers=0 -c huge_pages=off -c shared_buffers=128MB"
        )
    }
}
