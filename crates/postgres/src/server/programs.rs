//! Runs PostgreSQL's binaries as the server's user, with a time limit.

use crate::process::control::OperationControl;
use crate::process::environment;
use crate::process::error::{OperationError, Outcome, Tried};
use crate::server::redaction::without_values;
use crate::server::time_limit::{LONG_LIMIT, TimeLimit};
use crate::settings::options::PostgresOptions;
use pgherd_process::{PidFd, descendants};
use pgherd_types::{Error, bail};
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// An error quotes at most this much of a command's output.
const QUOTED_BYTES: usize = 1000;
/// How often a waiting operation checks whether it was cancelled or has exceeded its limit.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of a command that has exited.
pub struct ProgramOutput {
    /// The exit code was 0.
    pub success: bool,
    pub stdout: String,
    pub stderr: String,
}

impl ProgramOutput {
    /// The end of its messages, for an error text.
    pub fn quote(&self) -> String {
        tail(if self.stderr.trim().is_empty() {
            &self.stdout
        } else {
            &self.stderr
        })
    }
}

/// The last part of a text. If the text is truncated, the part begins with a whole line where
/// possible.
pub fn tail(text: &str) -> String {
    let text = without_values(text.trim());
    let mut from = text.len().saturating_sub(QUOTED_BYTES);
    while !text.is_char_boundary(from) {
        from += 1;
    }
    let part = &text[from..];
    let is_cut = from > 0;
    match part.split_once('\n') {
        Some((_, whole_lines)) if is_cut => whole_lines.to_owned(),
        _ => part.to_owned(),
    }
}

impl PostgresOptions {
    /// The path of a PostgreSQL binary.
    pub fn program(&self, tool: &str) -> PathBuf {
        let name = self.bin_name.get(tool).map_or(tool, String::as_str);
        self.current_bin_dir()
            .map_or_else(|| PathBuf::from(name), |dir| dir.join(name))
    }

    /// A command for a PostgreSQL binary. Its messages are in English and without color, because
    /// pgherd parses them.
    pub fn command(&self, tool: &str) -> Command {
        let mut command = self.in_clean_environment(Command::new(self.program(tool)));
        command.env_remove("PG_COLOR");
        set_english_messages(&mut command, std::env::var_os("LC_ALL"));
        command
    }

    /// The command will run as the server's user, without standard input, and without pgherd's own
    /// variables in the environment. The locale stays that of pgherd.
    pub(crate) fn in_clean_environment(&self, mut command: Command) -> Command {
        environment::remove_agent_variables(&mut command);
        if let Some(service) = &self.krbsrvname {
            command.env("PGKRBSRVNAME", service);
        }
        command.stdin(Stdio::null()).current_dir("/");
        if let Some((uid, gid)) = self.run_as {
            command.uid(uid).gid(gid);
        }
        command
    }

    /// The major version of the installed binaries; `None` if `postgres` cannot be run.
    pub fn binary_major_version(&self) -> Option<u32> {
        const VERSION_QUERY_TIMEOUT: Duration = Duration::from_secs(10);
        let output = self.run_short(
            "postgres",
            |command| _ = command.arg("--version"),
            VERSION_QUERY_TIMEOUT,
        );
        parse_major_version(&output.ok()?.stdout)
    }

    /// Runs a command that cannot be cancelled, and returns its output.
    pub fn run_short(
        &self,
        tool: &str,
        configure: impl FnOnce(&mut Command),
        limit: impl Into<TimeLimit<'static>>,
    ) -> Outcome<ProgramOutput> {
        let mut command = self.command(tool);
        command.env("LANG", "C").env("LC_ALL", "C");
        configure(&mut command);
        run_piped(tool, &mut command, limit.into())
    }

    /// Runs a long command until it exits, stalls, or the operation is cancelled. Its messages go
    /// to the file `log`. `started` receives its pid; if `started` fails, the command is killed.
    pub fn run_long(
        &self,
        tool: &str,
        command: Command,
        log: &Path,
        control: &OperationControl,
        started: impl FnOnce(u32) -> Outcome<()>,
    ) -> Outcome<ProgramOutput> {
        self.run_within(LONG_LIMIT, tool, command, log, control, started)
    }

    /// Like `run_long`, with another limit.
    pub fn run_within(
        &self,
        limit: TimeLimit<'_>,
        tool: &str,
        mut command: Command,
        log: &Path,
        control: &OperationControl,
        started: impl FnOnce(u32) -> Outcome<()>,
    ) -> Outcome<ProgramOutput> {
        let file = File::create(log).tried(|| format!("create {}", log.display()))?;
        let copy = file
            .try_clone()
            .tried(|| "duplicate a file descriptor".to_owned())?;
        command.stdout(file).stderr(copy);
        let mut child = command
            .spawn()
            .tried(|| format!("run {tool} (check postgresql.bin_dir)"))?;
        let recorded = started(child.id());
        if recorded.is_err() {
            control.cancel();
        }
        let limit = limit.with_stall_timeout(self.stall_timeout);
        let ended = wait_or_kill(tool, &mut child, limit, Some(control));
        recorded?;
        let stderr = fs::read(log)
            .map(|b| String::from_utf8_lossy(&b).into_owned())
            .unwrap_or_default();
        Ok(ProgramOutput {
            success: ended?.success(),
            stdout: String::new(),
            stderr,
        })
    }
}

/// Runs a short command, and collects both of its outputs.
pub(crate) fn run_piped(
    tool: &str,
    command: &mut Command,
    limit: TimeLimit<'_>,
) -> Outcome<ProgramOutput> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command
        .spawn()
        .tried(|| format!("run {tool} (check postgresql.bin_dir)"))?;
    let stdout = read_in_background(child.stdout.take());
    let stderr = read_in_background(child.stderr.take());
    let ended = wait_or_kill(tool, &mut child, limit, None);
    let stdout = stdout.join().unwrap_or_default();
    let stderr = stderr.join().unwrap_or_default();
    Ok(ProgramOutput {
        success: ended?.success(),
        stdout,
        stderr,
    })
}

/// Sets English messages. Times, numbers and the encoding keep the locale of pgherd's environment.
/// `LC_ALL` would override `LC_MESSAGES`, so its value goes to the other categories.
fn set_english_messages(command: &mut Command, lc_all: Option<OsString>) {
    if let Some(locale) = lc_all
        && !locale.is_empty()
    {
        command.env_remove("LC_ALL");
        for category in [
            "LC_CTYPE",
            "LC_COLLATE",
            "LC_MONETARY",
            "LC_NUMERIC",
            "LC_TIME",
        ] {
            command.env(category, &locale);
        }
    }
    command.env("LC_MESSAGES", "C");
}

/// Reads the whole output of a command in a thread and keeps the end of it.
fn read_in_background(
    pipe: Option<impl std::io::Read + Send + 'static>,
) -> std::thread::JoinHandle<String> {
    const KEPT_BYTES: usize = 1 << 20;
    std::thread::spawn(move || {
        let (mut kept, mut chunk) = (Vec::new(), vec![0; 1 << 16]);
        let Some(mut pipe) = pipe else {
            return String::new();
        };
        while let Ok(n @ 1..) = pipe.read(&mut chunk) {
            kept.extend_from_slice(&chunk[..n]);
            if kept.len() > 2 * KEPT_BYTES {
                kept.drain(..kept.len() - KEPT_BYTES);
            }
        }
        String::from_utf8_lossy(&kept).into_owned()
    })
}

fn wait_or_kill(
    tool: &str,
    child: &mut Child,
    limit: TimeLimit<'_>,
    control: Option<&OperationControl>,
) -> Outcome<std::process::ExitStatus> {
    let pid = i32::try_from(child.id()).unwrap_or(-1);
    let process = PidFd::open(pid)
        .map_err(Error::new)
        .tried(|| "monitor a child process".to_owned())?;
    let mut check_limit = limit.watch(pid);
    loop {
        if process.wait(CANCEL_POLL_INTERVAL) {
            let status = child
                .wait()
                .tried(|| "wait for a child process".to_owned())?;
            // The workers of a failed restore would write into the next data directory.
            if !status.success() {
                let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
            }
            return Ok(status);
        }
        let is_cancelled = control.is_some_and(|control| control.check_cancelled().is_err());
        if is_cancelled {
            kill_with_children(child, &process);
            return Err(OperationError::Cancelled);
        }
        if let Err(exceeded) = check_limit() {
            kill_with_children(child, &process);
            bail!("the command {tool} {exceeded} and was killed");
        }
    }
}

/// Commands such as pg_basebackup start helper processes, which would otherwise outlive them.
fn kill_with_children(child: &mut Child, process: &PidFd) {
    let helpers: Vec<PidFd> = descendants(i32::try_from(child.id()).unwrap_or(-1))
        .into_iter()
        .filter_map(|pid| PidFd::open(pid).ok())
        .collect();
    let _ = process.signal(Signal::KILL);
    // A helper whose parent has exited is no longer a descendant. It is still in the process group,
    // if the command has its own.
    if let Some(group) = Pid::from_raw(i32::try_from(child.id()).unwrap_or(0)) {
        let _ = kill_process_group(group, Signal::KILL);
    }
    for helper in &helpers {
        let _ = helper.signal(Signal::KILL);
    }
    let _ = child.wait();
}

/// Reads a line such as `postgres (PostgreSQL) 15.12 (Debian 15.12-0+deb12u2)` or `postgres
/// (PostgreSQL) 19beta1`.
pub fn parse_major_version(output: &str) -> Option<u32> {
    let (_, number) = output.split_once(") ")?;
    number
        .split(|c: char| !c.is_ascii_digit())
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;

    const LIMIT: Duration = Duration::from_secs(2);
    /// A child of the shell writes for twice the limit.
    const WRITES_SLOWLY: &str = "(for i in $(seq 40); do printf '%9000s' x; sleep 0.1; done); true";

    fn run(script: &str, limit: TimeLimit<'_>) -> Result<bool, String> {
        let output = run_piped("sh", Command::new("sh").args(["-c", script]), limit);
        output.map(|it| it.success).map_err(|it| it.to_string())
    }

    #[test]
    fn a_command_that_advances_outlasts_its_limit() {
        assert_eq!(
            run(WRITES_SLOWLY, TimeLimit::without_progress(LIMIT)),
            Ok(true)
        );
    }

    #[test]
    fn a_command_that_stalls_is_killed() {
        assert_eq!(
            run("sleep 600; true", TimeLimit::without_progress(LIMIT)).unwrap_err(),
            "the command sh made no progress for 2 s and was killed"
        );
    }

    #[test]
    fn a_command_that_waits_for_another_host_is_not_stalled() {
        let limit = TimeLimit::without_progress(LIMIT).except_while(&|| true);
        assert_eq!(run("sleep 3", limit), Ok(true));
    }

    #[test]
    fn a_fixed_limit_ignores_progress() {
        assert_eq!(
            run(WRITES_SLOWLY, LIMIT.into()).unwrap_err(),
            "the command sh timed out after 2 s and was killed"
        );
    }

    #[test]
    fn only_messages_are_in_english() {
        let given = |all: Option<&str>, name: &str| {
            let mut command = Command::new("x");
            set_english_messages(&mut command, all.map(OsString::from));
            let mut found = command
                .get_envs()
                .filter(|(key, _)| *key == name)
                .map(|(_, value)| value.map(OsStr::to_owned));
            found.next().map(|value| {
                value
                    .and_then(|value| value.into_string().ok())
                    .unwrap_or_else(|| "removed".to_owned())
            })
        };
        let wanted = [
            ("LC_MESSAGES", "C"),
            ("LC_ALL", "removed"),
            ("LC_CTYPE", "de_DE.UTF-8"),
            ("LC_COLLATE", "de_DE.UTF-8"),
        ];
        for (name, value) in wanted {
            assert_eq!(
                given(Some("de_DE.UTF-8"), name).as_deref(),
                Some(value),
                "{name}"
            );
        }
        for all in [None, Some("")] {
            assert_eq!(
                (given(all, "LC_MESSAGES").as_deref(), given(all, "LC_CTYPE")),
                (Some("C"), None)
            );
        }
    }

    #[test]
    fn the_version_is_read() {
        assert_eq!(
            parse_major_version("postgres (PostgreSQL) 15.12 (Debian 15.12-0+deb12u2)\n"),
            Some(15)
        );
        assert_eq!(
            parse_major_version("postgres (PostgreSQL) 19beta1\n"),
            Some(19)
        );
        assert_eq!(parse_major_version("postgres"), None);
    }
}
