//! Quotes the error with which PostgreSQL has exited during its startup.

use crate::server::Postgres;
use crate::server::programs::tail;
use crate::server::server_log::{self, Message};
use pgherd_postmaster::server_processes;
use std::path::Path;
use std::time::{Duration, Instant};

/// How much of the end of each log is searched.
const LOG_BYTES: u64 = 256 << 10;
/// The logging collector exits after the postmaster, when it has written the last message.
const COLLECTOR_TIMEOUT: Duration = Duration::from_secs(1);
const COLLECTOR_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The last message in `postgres.log` of a server with a logging collector.
const REDIRECTED: &str = "redirecting log output to logging collector process";
/// The first message of a server in the collector's file, which earlier servers may have used.
const STARTING: &str = "starting PostgreSQL ";
/// The cause of an error is often in the messages directly before it.
const PRECEDING_MAX: usize = 3;
/// Clients that connect too early and a WAL receiver fail without ending the startup.
const UNRELATED: [&str; 9] = [
    "the database system is ",
    "Consistent recovery state has not been yet reached",
    "could not connect to the primary server",
    "could not start WAL streaming",
    "could not receive data from WAL stream",
    "due to administrator command",
    "connection received: ",
    "listening on ",
    REDIRECTED,
];

/// `log_from` is the length of `postgres.log` before the server of `dir` was started.
pub(super) fn quote(server: &Postgres, dir: &Path, log_from: u64) -> String {
    let mut log = server_log::read(&server.state.log_path(), log_from, LOG_BYTES);
    if log.contains(REDIRECTED) {
        log += &collected(dir);
    }
    error_in(&log).unwrap_or_else(|| {
        let lines = log.lines().filter(|line| !is_unrelated(line));
        tail(&Vec::from_iter(lines).join("\n"))
    })
}

fn collected(dir: &Path) -> String {
    let deadline = Instant::now() + COLLECTOR_TIMEOUT;
    while !server_processes(dir).is_empty() && Instant::now() < deadline {
        std::thread::sleep(COLLECTOR_POLL_INTERVAL);
    }
    let log = server_log::collected_log(dir).map(|path| server_log::read(&path, 0, LOG_BYTES));
    let mut log = log.unwrap_or_default();
    log.split_off(log.rfind(STARTING).unwrap_or(0))
}

fn is_unrelated(text: &str) -> bool {
    UNRELATED.iter().any(|it| text.contains(it))
}

/// The error comes first, because conditions and member keys truncate long texts.
fn error_in(log: &str) -> Option<String> {
    let mut messages = server_log::parse(log);
    messages.retain(|it| !is_unrelated(&it.text) && !it.text.starts_with(STARTING));
    let is_fatal = |it: &Message| matches!(it.severity, "FATAL" | "PANIC");
    let (before, rest) = messages.split_at(messages.iter().rposition(is_fatal)?);
    let error = rest.first()?;
    let mut quote = format!("{}: {}", error.severity, error.quoted());
    // The detail of a rejected value can repeat the value.
    if let Some(detail) = error
        .detail
        .as_ref()
        .filter(|_| error.quoted() == error.text)
    {
        quote += &format!(" ({})", detail.trim_end_matches('.'));
    }
    let preceding = before[before.len().saturating_sub(PRECEDING_MAX)..].iter();
    let preceding: Vec<_> = preceding.map(Message::quoted).collect();
    if !preceding.is_empty() {
        quote += &format!(", after: {}", preceding.join("; "));
    }
    Some(quote)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_connection_attempts_do_not_hide_the_startup_error() {
        let early = "FATAL:  the database system is not yet accepting connections\n\
                     DETAIL:  Consistent recovery state has not been yet reached.\n";
        let log = format!(
            "LOG:  redo starts at 0/28\n{early}FATAL:  could not write to file\nDETAIL:  Too large.\n\
             {early}LOG:  database system is shut down\n"
        );
        assert_eq!(
            error_in(&log).unwrap(),
            "FATAL: could not write to file (Too large), after: redo starts at 0/28"
        );
    }

    #[test]
    fn a_rejected_value_is_not_quoted() {
        let log = "FATAL:  invalid value for parameter \"DateStyle\": \"s3cret\"\n\
                   DETAIL:  Unrecognized key word: \"s3cret\".\n";
        assert!(!error_in(log).unwrap().contains("s3cret"));
    }
}
