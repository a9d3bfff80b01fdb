//! Finds, reads and parses PostgreSQL's log in the formats `stderr`, `csvlog` and `jsonlog`.
//! pgherd cannot read a log that goes to syslog, and recognizes only English severities.

use crate::server::Postgres;
use crate::server::redaction::without_values;
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Names the files of the logging collector.
const CURRENT_LOGFILES: &str = "current_logfiles";
/// Longer messages are truncated.
const MESSAGE_CHARS_MAX: usize = 400;
const SEVERITIES: [&str; 5] = ["LOG", "WARNING", "ERROR", "FATAL", "PANIC"];
/// The other lines of a message. They can contain statements and data.
const SUPPLEMENTS: [&str; 5] = ["DETAIL", "HINT", "CONTEXT", "STATEMENT", "QUERY"];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Message {
    /// `log_line_prefix`, or the fields that identify the process.
    prefix: String,
    pub severity: &'static str,
    /// The first line of the primary message.
    pub text: String,
    /// The `DETAIL` line of a message in the format `stderr`.
    pub detail: Option<String>,
}

impl Message {
    /// False also if `log_line_prefix` lacks `%p`.
    pub fn is_from(&self, pid: i32) -> bool {
        let pid = pid.to_string();
        let is_delimiter = |c: char| !c.is_alphanumeric() && !".:-/".contains(c);
        self.prefix.split(is_delimiter).any(|it| it == pid)
    }

    /// The text in a form that may be served without authentication.
    pub fn quoted(&self) -> String {
        let text = without_values(self.text.trim_end());
        text.chars().take(MESSAGE_CHARS_MAX).collect()
    }
}

/// A place in the log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LogPosition {
    path: PathBuf,
    offset: u64,
}

impl LogPosition {
    /// The end of the file to which PostgreSQL logs: that of the logging collector, or else
    /// `postgres.log` in the state directory.
    pub fn end(server: &Postgres) -> Self {
        let path = collected_log(&server.options.data_dir);
        let path = path.unwrap_or_else(|| server.state.log_path());
        let offset = fs::metadata(&path).map_or(0, |it| it.len());
        Self { path, offset }
    }

    /// The messages from here to `end`, within the last `bytes_max` of each file. After a rotation,
    /// the new file is read from its start.
    pub fn messages_until(&self, end: &Self, bytes_max: u64) -> Vec<Message> {
        let mut text = read(&self.path, self.offset, bytes_max);
        if end.path != self.path {
            text += &read(&end.path, 0, bytes_max);
        }
        parse(&text)
    }
}

pub(crate) fn collected_log(data_dir: &Path) -> Option<PathBuf> {
    let files = fs::read_to_string(data_dir.join(CURRENT_LOGFILES)).ok()?;
    let (_format, path) = files.lines().next()?.split_once(' ')?;
    Some(data_dir.join(path))
}

/// At most the last `bytes_max` after `offset`. A file that was truncated is read from its start.
pub(crate) fn read(path: &Path, offset: u64, bytes_max: u64) -> String {
    let read = || {
        let file = File::open(path).ok()?;
        let end = file.metadata().ok()?.len();
        let from = if offset <= end { offset } else { 0 };
        let from = from.max(end.saturating_sub(bytes_max));
        let mut text = vec![0; usize::try_from(end - from).ok()?];
        file.read_exact_at(&mut text, from).ok()?;
        Some(String::from_utf8_lossy(&text).into_owned())
    };
    read().unwrap_or_default()
}

pub(crate) fn parse(log: &str) -> Vec<Message> {
    let mut messages: Vec<Message> = Vec::new();
    for line in log.lines().filter(|line| !line.starts_with('\t')) {
        let parsed = match line.starts_with("{\"timestamp\"") {
            true => parse_json(line),
            false => parse_text(line),
        };
        match (parsed, messages.last_mut()) {
            (Some(line), _) if SEVERITIES.contains(&line.severity) => messages.push(line),
            (Some(line), Some(last)) if line.severity == "DETAIL" => last.detail = Some(line.text),
            _ => {}
        }
    }
    messages
}

fn parse_json(line: &str) -> Option<Message> {
    let entry: Value = serde_json::from_str(line).ok()?;
    let severity = entry["error_severity"].as_str()?;
    Some(Message {
        prefix: entry["pid"].to_string(),
        severity: SEVERITIES.into_iter().find(|it| *it == severity)?,
        text: entry["message"].as_str()?.lines().next()?.to_owned(),
        detail: None,
    })
}

/// The first label in a line applies, because a message can quote another one.
fn parse_text(line: &str) -> Option<Message> {
    let labels = SEVERITIES.into_iter().chain(SUPPLEMENTS);
    let found = labels.flat_map(|label| line.match_indices(label).map(move |(at, _)| (at, label)));
    let messages = found.filter_map(|(at, severity)| {
        let (prefix, rest) = (&line[..at], &line[at + severity.len()..]);
        let text = match rest.strip_prefix(":  ") {
            Some(text) => without_sqlstate(text).to_owned(),
            None if prefix.ends_with(',') => csv_message(rest)?,
            None => return None,
        };
        Some(Message {
            prefix: prefix.to_owned(),
            severity,
            text,
            detail: None,
        })
    });
    messages.min_by_key(|it| it.prefix.len())
}

/// `log_error_verbosity = verbose` puts the code before the text.
fn without_sqlstate(text: &str) -> &str {
    let is_code = |it: &str| it.len() == 5 && it.bytes().any(|byte| byte.is_ascii_digit());
    let split = text.split_once(": ").filter(|(code, _)| is_code(code));
    split.map_or(text, |(_, rest)| rest)
}

/// `fields` is what follows the severity: `,SQLSTATE,"message",...`.
fn csv_message(fields: &str) -> Option<String> {
    let quoted = fields.strip_prefix(',')?.get(5..)?.strip_prefix(",\"")?;
    let mut text = Vec::new();
    for part in quoted.split("\"\"") {
        let end = part.find('"');
        text.push(&part[..end.unwrap_or(part.len())]);
        if end.is_some() {
            break;
        }
    }
    Some(text.join("\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_yields_the_message_without_the_statement() {
        for line in [
            "2026-01-31 12:00:31.007 UTC [42] ERROR:  no file \"a\", sorry\n\
             2026-01-31 12:00:31.007 UTC [42] STATEMENT:  SELECT 'FATAL:  s3cret'\n\tLOG:  s3cret",
            "12:00:31 pid=42,user=LOG ERROR:  58P01: no file \"a\", sorry",
            r#"2026-01-31 12:00:31.007 UTC,,,42,,6a.2a,1,,,,0,ERROR,58P01,"no file ""a"", sorry",,"LOG:  s3cret""#,
            r#"{"timestamp":"12:00:31","pid":42,"error_severity":"ERROR","message":"no file \"a\", sorry"}"#,
        ] {
            let messages = parse(line);
            let [message] = messages.as_slice() else {
                panic!("{messages:?}");
            };
            assert_eq!(message.severity, "ERROR");
            assert_eq!(message.quoted(), "no file \"a\", sorry");
            assert!(message.is_from(42) && !message.is_from(31), "{line}");
        }
    }
}
