//! Determines why a standby receives no WAL. Its WAL receiver writes the cause to the server log
//! and exits, and PostgreSQL starts another one a few seconds later. Before that, pgherd recreates
//! the password file if it is missing.

use crate::conditions::FILE_NOT_WRITTEN;
use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::passfile;
use crate::config_files::recovery_section::kept_upstream;
use crate::server::Postgres;
use crate::server::control_data::has_signal_file;
use crate::server::findings::{StreamFailure, StreamFailureState};
use crate::server::server_log::{LogPosition, Message};
use crate::sql::replication;
use pgherd_log_once::LogOnce;
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Error, ResultExt, RunningServer, StartTrouble, are_same_hosts, err};
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_postgres::error::SqlState;

/// A standby does not stream for a moment when its upstream changes or its primary restarts.
/// PostgreSQL connects again after 5 s, so pgherd reports only a longer interruption.
const RECONNECT_GRACE: Duration = Duration::from_secs(6);
/// The longer limit for errors that a planned restart or a switchover of the upstream causes. If
/// the upstream has failed instead, its own member reports that at once.
const RESTART_GRACE: Duration = Duration::from_secs(30);
/// If the log has no known error for this long, pgherd itself tries to connect to the upstream.
const UPSTREAM_PROBE_DELAY: Duration = Duration::from_secs(10);
/// How often pgherd repeats that.
const UPSTREAM_PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// pgherd searches only this much of the end of the log.
const LOG_BYTES: u64 = 64 << 10;

/// Fragments of the messages with which a WAL receiver exits, or with which recovery rejects the
/// upstream's timeline.
const PROBLEMS: [&str; 19] = [
    FORKED,
    "is not a child of database system timeline",
    "invalid connection string syntax",
    "libpqwalreceiver",
    "could not create replication slot",
    "could not write to log segment",
    "could not write to WAL segment",
    "pg_wal/xlogtemp",
    "could not connect to the primary server",
    "could not start WAL streaming",
    "could not receive data from WAL stream",
    "could not send data to WAL stream",
    "could not receive timeline history file",
    "could not receive database system identifier",
    "database system identifier differs between the primary and standby",
    "is behind recovery timeline",
    "invalid response from primary server",
    "terminating walreceiver due to timeout",
    "terminating walreceiver process",
];
/// Fragments of what a WAL receiver logs while the upstream restarts or creates its slots.
const RESTART_MESSAGES: [&str; 7] = [
    "Connection refused",
    "Connection reset",
    "server closed the connection",
    "closed unexpectedly",
    "the database system is",
    TERMINATED,
    "replication slot \"",
];
const FORKED: &str = "forked off current database system timeline";
const TERMINATED: &str = "due to administrator command";
const PASSWORD_HINT: &str =
    "the password of the role must match postgresql.authentication.replication";
const HBA_HINT: &str =
    "pg_hba.conf on the upstream must allow replication connections from this host";
/// The subject of the condition about the password file.
pub(super) const PASSWORD_FILE: &str = "replication password";
/// A part of the message that a WAL receiver logs when it begins to stream.
const STREAMS: &str = "started streaming WAL from primary";

/// Adds the reason why a standby does not stream to its observation. Also writes its password file
/// if that is missing.
pub(crate) async fn explain(
    server: &Arc<Postgres>,
    problem: &LogOnce<Error>,
    running: &mut RunningServer,
) {
    let upstream = if running.in_recovery {
        running.upstream.clone()
    } else {
        None
    };
    let Some((host, port)) = upstream else {
        return server.findings.stream_failure.ended(problem);
    };
    let (reader, is_streaming, upstream_host) = (server.clone(), running.streaming, host.clone());
    let read = spawn_blocking(move || {
        let stored = passfile::for_replication(&reader, &upstream_host, port);
        let result = stored.context("could not store the password for streaming");
        reader
            .conditions
            .record(&FILE_NOT_WRITTEN, PASSWORD_FILE, result);
        if is_streaming {
            reader.findings.stream_failure.reset(&reader);
            return None;
        }
        let since = reader
            .findings
            .stream_failure
            .since(&reader, Some((upstream_host, port)));
        let is_normal = since.elapsed() < RECONNECT_GRACE;
        if is_normal {
            return None;
        }
        Some((since, reader.findings.stream_failure.logged(&reader)))
    });
    let stream_failure = read.await.unwrap_or_default();
    if running.streaming {
        return server.findings.stream_failure.ended(problem);
    }
    let Some((since, logged)) = stream_failure else {
        return;
    };
    // A change of the host list terminates the WAL receiver, and the next one may hang silently.
    let logged = logged.filter(|line| !line.contains(TERMINATED));
    if logged.is_none() && since.elapsed() >= UPSTREAM_PROBE_DELAY {
        try_to_connect(server, host.clone(), port);
    }
    let refused = server.findings.stream_failure.with(|it| it.refused.clone());
    let (cause, is_like_restart) = match (&logged, refused) {
        (Some(line), _) => (
            Error::from(line).with_hints(help(line)),
            may_be_restart(line),
        ),
        (None, Some(error)) => {
            let is_down = error.is_cannot_connect_now()
                || matches!(error, SqlError::Unreachable(ref of_driver) if may_be_restart(&of_driver.cause()));
            let hint = help_for_probe(&error);
            (Error::from(error).with_hints(hint), is_down)
        }
        (None, None) => return,
    };
    if since.elapsed() < RESTART_GRACE && is_like_restart {
        return;
    }
    running.wal_removed = logged.as_deref().is_some_and(is_about_removed_wal);
    if problem.is_new(&cause) {
        log::error!("this standby receives no WAL from {host}:{port}: {cause}");
    }
    running.stream_error = Some(cause);
}

/// The reason why a starting standby does not accept connections yet: it needs more WAL to reach a
/// consistent state.
pub(crate) async fn explain_start(server: &Arc<Postgres>) -> Option<StartTrouble> {
    let server = server.clone();
    let read = spawn_blocking(move || {
        if !has_signal_file(&server.options.data_dir) {
            return None;
        }
        let text = fs::read_to_string(ConfigPaths::of(&server).main()).unwrap_or_default();
        let upstream = kept_upstream(&text)
            .flatten()
            .map(|upstream| (upstream.host, upstream.port));
        if server
            .findings
            .stream_failure
            .since(&server, upstream.clone())
            .elapsed()
            < RECONNECT_GRACE
        {
            return None;
        }
        let logged = server.findings.stream_failure.logged(&server);
        let wal_removed = logged.as_deref().is_some_and(is_about_removed_wal);
        let cause = match (logged, upstream) {
            (Some(cause), _) => Error::from(&cause).with_hints(help(&cause)),
            (None, Some((host, port))) => {
                err!("recovery needs more WAL from {host}:{port} to reach a consistent state")
            }
            (None, None) => err!(
                "recovery needs more WAL to reach a consistent state, but the standby has no \
                 upstream"
            ),
        };
        Some(StartTrouble { cause, wal_removed })
    });
    read.await.unwrap_or_default()
}

/// Tries to connect to the upstream in the background. With a dead upstream this takes long, and a
/// leader race must not wait for it.
fn try_to_connect(server: &Arc<Postgres>, host: String, port: u16) {
    let tried_recently = server.findings.stream_failure.with(|state| {
        state
            .tried_at
            .is_some_and(|at| at.elapsed() < UPSTREAM_PROBE_INTERVAL)
    });
    if tried_recently {
        return;
    }
    server
        .findings
        .stream_failure
        .with(|state| state.tried_at = Some(Instant::now()));
    let server = server.clone();
    tokio::spawn(async move {
        let refused = replication::reach(&server, &host, port).await.err();
        server
            .findings
            .stream_failure
            .with(|state| state.refused = refused);
    });
}

fn may_be_restart(cause: &str) -> bool {
    RESTART_MESSAGES.iter().any(|it| cause.contains(it))
}

fn is_about_removed_wal(cause: &str) -> bool {
    cause.contains("has already been removed")
}

fn help_for_probe(error: &SqlError) -> Option<&'static str> {
    match error {
        _ if error.has_code(&SqlState::INVALID_PASSWORD) => Some(PASSWORD_HINT),
        _ if error.has_code(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION) => Some(HBA_HINT),
        SqlError::Unreachable(of_driver) => help(&of_driver.cause()),
        _ => None,
    }
}

fn help(cause: &str) -> Option<&'static str> {
    let contains_any = |parts: &[&str]| parts.iter().any(|part| cause.contains(part));
    Some(
        if contains_any(&["no password supplied", "password authentication failed"]) {
            PASSWORD_HINT
        } else if contains_any(&["pg_hba.conf"]) {
            HBA_HINT
        } else if contains_any(&[
            "certificate",
            "does not support SSL",
            "does not support TLS",
        ]) {
            "all members need the same postgresql.tls.ca_keys, or a matching sslmode and \
         sslrootcert in postgresql.authentication"
        } else if is_about_removed_wal(cause) {
            "the upstream has removed the required WAL, so run pgherd reinit or provide it \
         through restore_command"
        } else {
            return None;
        },
    )
}

impl StreamFailure {
    /// Called when the standby streams or is started. Errors that are in the log until now do not
    /// explain the next interruption.
    pub(crate) fn reset(&self, server: &Postgres) {
        let log = LogPosition::end(server);
        self.with(|state| {
            *state = StreamFailureState {
                log,
                ..StreamFailureState::default()
            }
        });
    }

    /// Since when the standby has received no WAL from this upstream. Earlier errors about another
    /// upstream are ignored.
    fn since(&self, server: &Postgres, upstream: Option<(String, u16)>) -> Instant {
        let differs = |(hosts, port): &(String, u16)| {
            (upstream.as_ref()).is_none_or(|new| new.1 != *port || !are_same_hosts(&new.0, hosts))
        };
        if self.with(|state| state.upstream.as_ref().is_some_and(differs)) {
            self.reset(server);
        }
        self.with(|state| {
            state.upstream = upstream;
            *state.since.get_or_insert_with(Instant::now)
        })
    }

    /// Called when the standby streams, or when it has no upstream.
    fn ended(&self, problem: &LogOnce<Error>) {
        self.with(|state| state.since = None);
        if problem.resolve() {
            log::info!("the WAL streaming problem is resolved");
        }
    }

    /// The last error of a WAL receiver after the standby stopped streaming.
    fn logged(&self, server: &Postgres) -> Option<String> {
        let (from, upstream) = self.with(|state| (state.log.clone(), state.upstream.clone()));
        let messages = from.messages_until(&LogPosition::end(server), LOG_BYTES);
        last_error(&messages, upstream.as_ref())
    }
}

/// The last error of a WAL receiver in this part of the log, unless it has streamed after that.
/// Errors about another upstream are ignored, because PostgreSQL may still try the former one for a
/// moment after a change.
fn last_error(log: &[Message], upstream: Option<&(String, u16)>) -> Option<String> {
    let mut found: Option<String> = None;
    for message in log {
        let text = &message.text;
        // A standby on an abandoned timeline keeps streaming for a moment, up to the fork.
        if text.contains(STREAMS) {
            found.take_if(|it| !it.contains(FORKED));
        }
        let is_about_another = upstream.is_some_and(|upstream| names_another(text, upstream));
        // A change of `primary_conninfo` terminates the WAL receiver, which explains nothing.
        let is_consequence = found.is_some() && text.contains(TERMINATED);
        if PROBLEMS.iter().any(|it| text.contains(it)) && !is_about_another && !is_consequence {
            found = Some(message.quoted());
        }
    }
    found
}

/// Does a line such as `connection to server at "node1" (10.0.0.1), port 5432 failed` name another
/// server?
fn names_another(line: &str, (hosts, port): &(String, u16)) -> bool {
    let server = line
        .split_once("connection to server at \"")
        .and_then(|(_, rest)| rest.split_once('"'));
    let Some((host, rest)) = server else {
        return false;
    };
    let at = rest
        .split_once("port ")
        .and_then(|(_, rest)| rest.split(' ').next());
    !hosts.split(',').any(|known| known.trim() == host) || at != Some(&port.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::server_log::parse;

    fn last_error(log: &str, upstream: Option<&(String, u16)>) -> Option<String> {
        super::last_error(&parse(log), upstream)
    }

    #[test]
    fn a_fork_is_reported_although_streaming_starts_again() {
        let log = "LOG:  new timeline 2 forked off current database system timeline 1 before current recovery point 0/5\n\
            LOG:  started streaming WAL from primary at 0/0 on timeline 1\n";
        assert!(last_error(log, None).unwrap().starts_with("new timeline 2"));
    }

    #[test]
    fn the_last_error_is_reported_unless_streaming_has_resumed() {
        let refused = "12:00 UTC [7] FATAL:  could not connect to the primary server: fe_sendauth: no password supplied\n";
        let streams =
            "12:01 UTC [8] LOG:  started streaming WAL from primary at 0/3000000 on timeline 1\n";
        let other = "12:02 UTC [9] FATAL:  password authentication failed for user \"app\"\n";
        let cause = last_error(&format!("{streams}{refused}{other}"), None).unwrap();
        assert_eq!(
            cause,
            "could not connect to the primary server: fe_sendauth: no password supplied"
        );
        assert!(help(&cause).unwrap().contains("authentication.replication"));
        assert_eq!(
            last_error(&format!("{refused}{streams}{other}"), None),
            None
        );
    }

    #[test]
    fn a_terminated_wal_receiver_does_not_hide_the_cause() {
        let log = "FATAL:  terminating walreceiver due to timeout\n\
            FATAL:  terminating walreceiver process due to administrator command\n";
        assert!(last_error(log, None).unwrap().ends_with("timeout"));
    }

    #[test]
    fn errors_about_the_previous_upstream_are_ignored() {
        let line = "FATAL:  could not connect to the primary server: connection to server at \"10.0.0.1\", port 5433 failed: \
            fe_sendauth: no password supplied\n";
        let of = |host: &str, port| last_error(line, Some(&(host.to_owned(), port)));
        assert_eq!((of("10.0.0.2", 5433), of("10.0.0.1", 5432)), (None, None));
        assert!(of("10.0.0.2,10.0.0.1", 5433).is_some());
    }
}
