//! Clones another member with `pg_basebackup` and reports the progress.

mod compression;
mod timeouts;

use crate::config_files::tool_login::ToolLogin;
use crate::data_dir::operation_marker;
use crate::data_dir::wal::streamed_wal;
use crate::observe::source_watch::unless_source_hangs;
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::server::session_defaults::of_tools;
use crate::server::time_limit::TimeLimit;
use crate::server::{Postgres, flush};
use crate::settings::options::argument;
use pgherd_process::task::spawn_blocking;
use pgherd_state_file::names;
use pgherd_types::{Progress, Upstream, bail, log_warning};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The reason for options about the connection.
const SOURCE: &str = "pgherd selects the source member and connects with the credentials in \
     postgresql.authentication";
/// The reason for options that affect the backup format.
const FORM: &str = "pgherd requires a plain-format backup that includes WAL";
/// Options that are not allowed because they would change the location or format of the backup,
/// each with the reason to log.
const FORBIDDEN: [(&str, &str); 14] = [
    (
        "pgdata",
        "the target directory is determined by postgresql.data_dir",
    ),
    ("target", "the backup would not be sent to this node"),
    (
        "incremental",
        "an incremental backup must be processed by pg_combinebackup, which requires a custom \
         method in create_replica_methods",
    ),
    ("format", FORM),
    ("wal-method", FORM),
    ("xlog-method", FORM),
    ("gzip", FORM),
    ("help", "no backup would be taken"),
    ("version", "no backup would be taken"),
    ("dbname", SOURCE),
    ("host", SOURCE),
    ("port", SOURCE),
    ("username", SOURCE),
    ("password", SOURCE),
];
/// How to get the WAL from a source that has reached a limit: the parameter, whose name appears in
/// every translation of the error, the end of the warning, and the options. Fetching is the last
/// resort, because nothing may retain the WAL until the end of a long clone.
const FALLBACKS: [(&str, &str, &[&str]); 2] = [
    (
        "max_replication_slots",
        "without a temporary slot",
        &["-X", "stream", "--no-slot"],
    ),
    (
        "max_wal_senders",
        "with one connection, which fails if the source removes WAL before the clone is complete",
        &["-X", "fetch"],
    ),
];
/// Applies once the transfer has begun. The checkpoint before it may be spread over hours.
const TRANSFER_LIMIT: TimeLimit<'_> = TimeLimit::without_progress(Duration::from_secs(900));
/// The end of the output is sufficient to read the progress.
const TAIL_BYTES: u64 = 400;

impl Postgres {
    /// The progress of the running base backup, rewind or step of a cluster operation; `None` if
    /// none is running or it reports no progress.
    pub fn progress(&self) -> Option<Progress> {
        if let Some(done_bytes) = *self.data_copy.processed_bytes.lock() {
            return Some(Progress {
                done_bytes,
                total_bytes: None,
                streamed_wal: None,
            });
        }
        let log = self.data_copy.progress_log.lock().clone()?;
        let file = File::open(log).ok()?;
        let from = file.metadata().ok()?.len().saturating_sub(TAIL_BYTES);
        let mut text = vec![0; usize::try_from(TAIL_BYTES).unwrap_or(0)];
        let read = file.read_at(&mut text, from).ok()?;
        progress_in(&String::from_utf8_lossy(&text[..read]))
    }
    /// Like [`Self::progress`], with the WAL that a base backup has received.
    pub(crate) async fn progress_with_wal(&self) -> Option<Progress> {
        let mut progress = self.progress()?;
        let wal_dir = self.data_copy.wal_dir.lock().clone();
        if let Some(dir) = wal_dir {
            let found = spawn_blocking(move || streamed_wal::find(&dir)).await;
            progress.streamed_wal = found.ok().flatten();
        }
        Some(progress)
    }
    /// Sets the log of a running command that reports its progress; `None` once it has exited.
    pub(crate) fn set_copying(&self, log: Option<PathBuf>) {
        *self.data_copy.progress_log.lock() = log;
    }
}

/// Reads the last line such as `  123/456 kB (26%), 0/1 tablespace`, or `  123/456 kB (26%) copied`
/// of pg_rewind.
fn progress_in(text: &str) -> Option<Progress> {
    let amounts = |line: &str| {
        let (done, total) = line.split_once(" kB (")?.0.trim().split_once('/')?;
        let (done, total) = (done.parse::<u64>().ok()?, total.parse::<u64>().ok()?);
        Some(Progress {
            done_bytes: done * 1024,
            total_bytes: Some(total * 1024).filter(|t| *t > 0),
            streamed_wal: None,
        })
    };
    text.lines().rev().find_map(amounts)
}

/// Takes a base backup of the member `from` into an empty directory.
pub(crate) fn copy(
    server: &Postgres,
    from: &Upstream,
    into: &Path,
    options: &[(String, Option<String>)],
    control: &OperationControl,
) -> Outcome<()> {
    let mut compresses = compression::is_default(options, server.current().binary_major_version());
    let mut wal_options: &[&str] = &["-X", "stream"];
    let mut fallbacks = FALLBACKS.into_iter();
    loop {
        let mut arguments = wal_options.to_vec();
        arguments.extend(compresses.then_some(compression::ARGUMENT));
        let result = run(server, from, into, options, &arguments, control);
        let Err(OperationError::Failed(error)) = &result else {
            return result;
        };
        if compresses && compression::is_unavailable(error) {
            log::info!("{error}; trying again without compression");
            compresses = false;
        } else if let Some((limit, consequence, fallback)) =
            fallbacks.find(|(limit, ..)| error.cause().contains(limit))
        {
            log_warning!(
                "{error}; trying again {consequence}",
                hint = "raise {limit}"
            );
            wal_options = fallback;
        } else {
            return result;
        }
    }
}

fn run(
    server: &Postgres,
    from: &Upstream,
    into: &Path,
    options: &[(String, Option<String>)],
    own_arguments: &[&str],
    control: &OperationControl,
) -> Outcome<()> {
    let settings = server.current();
    let source = server.options_for_source();
    let login = ToolLogin::write(
        server,
        from,
        "clone",
        &source.replication,
        &timeouts::OF_CLIENT,
    )?;
    let mut command = settings.command("pg_basebackup");
    command
        .arg("--pgdata")
        .arg(into)
        .args(own_arguments)
        .arg("--progress");
    command.args(["--no-password", "--dbname", &login.connection()]);
    let parameters = server.config().parameters;
    let configured = parameters.get(timeouts::WAL_SENDER_TIMEOUT.0);
    // A base backup runs no transaction and does not idle, so the version is irrelevant.
    let session = of_tools(None).chain(timeouts::of_source(configured.map(String::as_str)));
    login.configure_session(&mut command, session);
    command.args(allowed(options));
    let pgherd_flushes = flush::is_done_by_pgherd(options);
    if pgherd_flushes {
        command.arg(flush::NO_SYNC);
    }
    let log = server.state.path().join(names::BASEBACKUP_LOG);
    server.set_copying(Some(log.clone()));
    *server.data_copy.wal_dir.lock() = Some(into.join("pg_wal"));
    let note = |pid| operation_marker::note(server, "clone", Some(pid));
    let awaits_source = || server.progress().is_none_or(|it| it.done_bytes == 0);
    let limit = TRANSFER_LIMIT.except_while(&awaits_source);
    let output = unless_source_hangs(server, from, control, |control| {
        settings.run_within(limit, "pg_basebackup", command, &log, control, note)
    });
    *server.data_copy.wal_dir.lock() = None;
    server.set_copying(None);
    drop(login);
    let mut output = output?;
    if output.success {
        if pgherd_flushes {
            flush::data(into)?;
        }
        return Ok(());
    }
    let messages: Vec<&str> = output
        .stderr
        .lines()
        .filter(|line| progress_in(line).is_none())
        .collect();
    output.stderr = messages.join("\n");
    let source = format!("{} ({}:{})", from.member, from.host, from.port);
    bail!("pg_basebackup from {source} failed: {}", output.quote())
}

/// The user's options without the forbidden ones. Adds a fast checkpoint unless the user has set
/// another one.
fn allowed(options: &[(String, Option<String>)]) -> Vec<String> {
    let is_allowed = |(name, value): &&(String, Option<String>)| {
        let refused = refusal(name, value.as_deref());
        if let Some(cause) = refused {
            log_warning!(
                "ignoring option {name} of postgresql.basebackup: {cause}",
                hint = "remove it from the configuration"
            );
        }
        refused.is_none()
    };
    // Before version 15, `compress` must be a number.
    let is_needed = |(name, value): &&(String, Option<String>)| {
        name != "compress" || !compression::is_off(value.as_deref())
    };
    let passed = options.iter().filter(is_allowed).filter(is_needed);
    let mut arguments: Vec<String> = passed.map(argument).collect();
    if !options.iter().any(|(name, _)| name == "checkpoint") {
        arguments.push("--checkpoint=fast".to_owned());
    }
    arguments
}

/// The reason why an option cannot be used.
pub fn refusal(name: &str, value: Option<&str>) -> Option<&'static str> {
    if name == "compress" {
        return (!compression::is_supported(value)).then_some(FORM);
    }
    // pg_basebackup accepts an abbreviated option.
    FORBIDDEN
        .iter()
        .find(|(forbidden, _)| forbidden.starts_with(name))
        .map(|(_, cause)| *cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_parsed_from_the_output() {
        let text = "waiting for checkpoint\n    1/23456 kB (0%), 0/1 tablespace\n 2048/23456 kB (8%), 0/1 tablespace\npg_base";
        let progress = Progress {
            done_bytes: 2 << 20,
            total_bytes: Some(23456 * 1024),
            streamed_wal: None,
        };
        assert_eq!(progress_in(text), Some(progress));
        assert_eq!(progress_in("7/0 kB (100%)").unwrap().total_bytes, None);
        assert_eq!(progress_in("no progress"), None);
        let rewind = "pg_rewind: need to copy 22 MB (total source directory size is 40 MB)\n    0/23456 kB (0%) copied\n 2048/23456 kB (8%) copied\n";
        assert_eq!(progress_in(rewind), Some(progress));
    }

    #[test]
    fn options_that_change_the_target_or_format_are_dropped() {
        let option = |name: &str, value: Option<&str>| (name.to_owned(), value.map(str::to_owned));
        let options = [
            option("pgdata", Some("/x")),
            option("target", Some("server:/x")),
            option("incremental", Some("/x/backup_manifest")),
            option("incr", Some("/x/backup_manifest")),
            option("compress", Some("9")),
            option("compress", Some("none")),
            option("max-rate", Some("'100M'")),
            option("verbose", None),
        ];
        assert_eq!(
            allowed(&options),
            ["--max-rate=100M", "--verbose", "--checkpoint=fast"]
        );
        let options = [
            option("checkpoint", Some("spread")),
            option("compress", Some("server-gzip")),
        ];
        assert_eq!(
            allowed(&options),
            ["--checkpoint=spread", "--compress=server-gzip"]
        );
    }
}
