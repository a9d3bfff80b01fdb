//! Connects to the source of a rewind and checks its state immediately beforehand.
//!
//! pgherd queries the source with `psql` and the same connection parameters that pg_rewind gets. A
//! response proves that the source accepts pg_rewind too, including TLS options, certificates and
//! multiple hosts.

use crate::config_files::tool_login::ToolLogin;
use crate::data_dir::wal::timeline_files;
use crate::observe::source_watch::unless_source_hangs;
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::server::Postgres;
use crate::server::control_data::major_version;
use crate::server::time_limit::TimeLimit;
use pgherd_state_file::names;
use pgherd_types::{HistoryRow, SystemId, Timeline, Upstream, bail, err};
use std::process::Command;
use std::time::{Duration, Instant};

const SOURCE_QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// A new leader runs a checkpoint itself. pgherd waits this long for a small one.
const OWN_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);
const SOURCE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// `read-write` selects the primary among several hosts. The other options close a connection to a
/// dead host.
const CONNECTION: [(&str, &str); 6] = [
    ("target_session_attrs", "read-write"),
    ("connect_timeout", "5"),
    ("keepalives_idle", "20"),
    ("keepalives_interval", "10"),
    ("keepalives_count", "3"),
    ("tcp_user_timeout", "60000"),
];

/// The result begins with a word that nothing else in the output has. The history file is last,
/// because it has several lines.
const QUERY: &str = "SELECT 'source', pg_is_in_recovery(), s.system_identifier, c.timeline_id,
  CASE WHEN pg_is_in_recovery() THEN 0 ELSE ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int END,
  EXISTS (SELECT FROM pg_roles WHERE rolname = current_user AND rolsuper)
    OR EXISTS (SELECT FROM pg_roles WHERE rolname = 'pg_checkpoint' AND pg_has_role(oid, 'USAGE')),
  CASE WHEN pg_is_in_recovery() THEN '' ELSE encode(COALESCE(pg_read_binary_file(
    'pg_wal/' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8) || '.history', 0, 1000000, true), ''), 'escape') END
FROM pg_control_system() s, pg_control_checkpoint() c";

/// The state of the source.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SourceState {
    in_recovery: bool,
    system_id: u64,
    control_timeline: u32,
    writing_timeline: u32,
    may_checkpoint: bool,
    history: Vec<HistoryRow>,
}

impl SourceState {
    fn parse(output: &str) -> Option<Self> {
        let begin = output.find("source|")?;
        let mut parts = output[begin..].splitn(7, '|').skip(1);
        Some(Self {
            in_recovery: parts.next()? == "t",
            system_id: parts.next()?.parse().ok()?,
            control_timeline: parts.next()?.parse().ok()?,
            writing_timeline: parts.next()?.parse().ok()?,
            may_checkpoint: parts.next()? == "t",
            history: timeline_files::parse(parts.next()?),
        })
    }
    /// The timeline on which it writes WAL.
    pub fn timeline(&self) -> u32 {
        self.writing_timeline
    }
    /// Is this the timeline of the source, or one of its ancestors?
    pub fn has_timeline(&self, timeline: Timeline) -> bool {
        timeline.0 == self.writing_timeline
            || self.history.iter().any(|row| row.timeline == timeline)
    }
    /// pg_rewind compares the control files. After a promotion that of the source is out of date
    /// until its next checkpoint.
    fn awaits_checkpoint(&self) -> bool {
        self.control_timeline != self.writing_timeline
    }
}

/// The source, and the files with its connection parameters. The files are removed when this value
/// is dropped.
pub(crate) struct Source<'a> {
    server: &'a Postgres,
    purpose: &'static str,
    from: Upstream,
    /// Member, host and port for messages.
    pub name: String,
    user: String,
    login: ToolLogin,
}

impl<'a> Source<'a> {
    /// Writes the files for a rewind.
    pub fn new(server: &'a Postgres, from: &Upstream) -> Outcome<Self> {
        Self::for_purpose(server, from, "rewind")
    }

    /// Writes the files for another purpose. They have other names, because a rewind may run at the
    /// same time.
    pub fn for_purpose(
        server: &'a Postgres,
        from: &Upstream,
        purpose: &'static str,
    ) -> Outcome<Self> {
        let options = server.options_for_source();
        let credentials = options.rewind.as_ref().unwrap_or(&options.superuser);
        Ok(Self {
            server,
            purpose,
            from: from.clone(),
            name: format!("{} ({}:{})", from.member, from.host, from.port),
            user: options.user_of(credentials),
            login: ToolLogin::write(server, from, purpose, credentials, &CONNECTION)?,
        })
    }

    /// The value of `--source-server` and `--dbname`.
    pub fn connection(&self) -> String {
        self.login.connection()
    }

    /// Sets the environment of a libpq client, so that it uses the files.
    pub fn configure(&self, command: &mut Command) {
        // All members of a cluster have the same major version.
        self.login
            .configure(command, major_version(&self.server.options.data_dir));
    }

    /// Makes sure that the source is the primary of this cluster, and that its control file is up
    /// to date.
    pub fn prepare(&self, own: SystemId, control: &OperationControl) -> Outcome<SourceState> {
        let started_at = Instant::now();
        let mut has_run_checkpoint = false;
        loop {
            let state = self.checked_state(own, control)?;
            if !state.awaits_checkpoint() {
                return Ok(state);
            }
            if state.may_checkpoint && !has_run_checkpoint {
                log::info!("requesting a checkpoint on {} before the rewind", self.name);
                // Its progress is not visible from here, so it may run as long as the source responds.
                self.watched(control, |control| {
                    self.psql("CHECKPOINT", TimeLimit::default(), control)
                })?;
                has_run_checkpoint = true;
            } else if started_at.elapsed() >= OWN_CHECKPOINT_TIMEOUT {
                return Err(self.no_checkpoint_yet(&state));
            } else {
                std::thread::sleep(SOURCE_POLL_INTERVAL);
            }
        }
    }

    /// Runs a step that may take long, and aborts it if the source hangs.
    pub fn watched<T>(
        &self,
        control: &OperationControl,
        step: impl FnOnce(&OperationControl) -> Outcome<T>,
    ) -> Outcome<T> {
        unless_source_hangs(self.server, &self.from, control, step)
    }

    /// Runs a transaction on the source, so that it writes WAL. pg_rewind sets the position at
    /// which the rewound server is consistent. That position may be after the last record, or after
    /// the flushed WAL. On an idle source the server would wait up to 15 s for the next record.
    pub fn write_wal(&self, control: &OperationControl) {
        if let Err(e) = self.psql("SELECT txid_current()", SOURCE_QUERY_TIMEOUT, control) {
            log::warn!(
                "could not write WAL on {}, so this standby may have to wait for its next record: {e}",
                self.name
            );
        }
    }

    /// Fails unless the source is the primary of this cluster.
    fn checked_state(&self, own: SystemId, control: &OperationControl) -> Outcome<SourceState> {
        let state = self.state(control)?;
        if state.system_id != own.0 {
            bail!(
                "could not rewind: {} belongs to a different cluster (system identifier {}, \
                 expected {own})",
                self.name,
                state.system_id
            );
        }
        if state.in_recovery {
            bail!("could not rewind: {} is not a primary", self.name);
        }
        Ok(state)
    }

    fn no_checkpoint_yet(&self, state: &SourceState) -> OperationError {
        OperationError::Failed(err!(
            "waiting for checkpoint on {} before rewind: it is on timeline {}, but its control \
             file still shows timeline {}, so pg_rewind would do nothing; role {} is not allowed \
             to run CHECKPOINT",
            self.name,
            state.writing_timeline,
            state.control_timeline,
            self.user,
            hint = "run CHECKPOINT there as a superuser, or grant pg_checkpoint (PostgreSQL 15 or \
                    later)"
        ))
    }

    fn state(&self, control: &OperationControl) -> Outcome<SourceState> {
        let output = self.psql(QUERY, SOURCE_QUERY_TIMEOUT, control)?;
        SourceState::parse(&output).ok_or_else(|| {
            OperationError::Failed(err!(
                "could not parse the response of {}: {output}",
                self.name
            ))
        })
    }

    /// Runs a query and returns its output, with fields separated by `|`.
    pub fn psql(
        &self,
        text: &str,
        limit: impl Into<TimeLimit<'static>>,
        control: &OperationControl,
    ) -> Outcome<String> {
        let options = &self.server.options;
        let mut command = options.command("psql");
        command.args([
            "--no-psqlrc",
            "--no-password",
            "--quiet",
            "--tuples-only",
            "--no-align",
        ]);
        command.args([
            "--set",
            "ON_ERROR_STOP=1",
            "--dbname",
            &self.connection(),
            "--command",
            text,
        ]);
        self.configure(&mut command);
        let log = self
            .server
            .state
            .path()
            .join(names::SOURCE_LOG.with(self.purpose));
        let output = options.run_within(limit.into(), "psql", command, &log, control, |_| Ok(()));
        let output = match output {
            Err(OperationError::Failed(cause)) => {
                Err(err!("could not query {}", self.name, source = cause).into())
            }
            other => other,
        }?;
        if output.success {
            return Ok(output.stderr);
        }
        bail!(
            "could not query {} as role {} ({}): {}",
            self.name,
            self.user,
            self.purpose,
            output.quote()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_is_read_with_its_history() {
        let output = "WARNING:  x\nsource|f|7300000000000000001|2|5|t|1\t0/3000148\tno recovery\\011target\n2\t0/5000000\tx\n\n";
        let response = SourceState::parse(output).unwrap();
        assert_eq!(
            (
                response.control_timeline,
                response.writing_timeline,
                response.may_checkpoint
            ),
            (2, 5, true)
        );
        assert!(response.awaits_checkpoint());
        assert_eq!(
            [1, 2, 3, 4, 5, 6].map(|n| response.has_timeline(Timeline(n))),
            [true, true, false, false, true, false]
        );
        let first = SourceState::parse("source|f|7|1|1|f|\n").unwrap();
        assert!(
            !first.awaits_checkpoint()
                && first.has_timeline(Timeline(1))
                && !first.has_timeline(Timeline(2))
        );
        assert_eq!(SourceState::parse("source|f|x|1|1|f|\n"), None);
        assert_eq!(SourceState::parse(""), None);
    }
}
