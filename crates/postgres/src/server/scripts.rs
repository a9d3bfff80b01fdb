//! Runs the user's scripts, with their output on pgherd's standard error. A script that takes too
//! long, or whose result is not needed any more, is killed together with every process that it has
//! started.

use crate::process::control::OperationControl;
use crate::process::environment::remove_agent_variables;
use crate::process::error::{OperationError, Outcome};
use crate::server::time_limit::TimeLimit;
use crate::settings::options::PostgresOptions;
use pgherd_process::{PidFd, descendants};
use pgherd_types::{Error, err};
use rustix::process::{Pid, Signal, kill_process_group};
use std::collections::BTreeMap;
use std::fmt;
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// How often pgherd checks whether a running script may continue.
const SCRIPT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Descendants are listed until no new ones are found, but at most this often.
const LISTS_MAX: usize = 20;
/// How long `before_stop` may delay a stop.
const BEFORE_STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// How a script terminated.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
pub enum ScriptEnd {
    /// The script exited with this code.
    #[display("exited with exit code {_0}")]
    Exited(i32),
    /// The script was terminated by this signal, which pgherd did not send.
    #[display("was terminated by signal {_0}")]
    Signalled(i32),
    /// The script could not be started or monitored, for this reason.
    #[display("could not be run: {_0}")]
    NotStarted(String),
    /// The script was killed because it exceeded its time limit.
    #[display("{_0} and was killed")]
    TimedOut(Error),
    /// The script was killed because its result was no longer needed.
    #[display("was cancelled and killed")]
    GivenUp,
}

/// Runs a script until it exits, exceeds `limit`, or `check_cancelled` returns false. Blocks the
/// thread.
pub fn run_script(
    options: &PostgresOptions,
    command: &[String],
    configure: impl FnOnce(&mut Command),
    limit: impl Into<TimeLimit<'static>>,
    check_cancelled: impl Fn() -> bool,
) -> ScriptEnd {
    let Some((program, arguments)) = command.split_first() else {
        return ScriptEnd::NotStarted("the command is empty".to_owned());
    };
    let mut script = Command::new(program);
    script
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(log_stream())
        .stderr(log_stream())
        .process_group(0);
    remove_agent_variables(&mut script);
    if let Some((uid, gid)) = options.run_as {
        script.uid(uid).gid(gid);
    }
    configure(&mut script);
    let not_started =
        |what: &str, e: &dyn fmt::Display| ScriptEnd::NotStarted(format!("{what} {program}: {e}"));
    let mut child = match spawn(&mut script, options.set_script_capabilities) {
        Ok(child) => child,
        Err(e) => return not_started("could not start", &e),
    };
    let exit = match PidFd::open(pid_of(&child)) {
        Ok(exit) => exit,
        Err(e) => {
            let _ = child.kill().and_then(|()| child.wait());
            return not_started("could not monitor", &e);
        }
    };
    if let Some(end) = wait(&exit, limit.into(), pid_of(&child), check_cancelled) {
        kill_with_descendants(&child, &exit);
        let _ = child.wait();
        return end;
    }
    match child.wait() {
        Ok(status) => match status.code() {
            Some(code) => ScriptEnd::Exited(code),
            None => ScriptEnd::Signalled(status.signal().unwrap_or(0)),
        },
        Err(e) => not_started("could not wait for", &e),
    }
}

/// Uses a separate thread, because the calling one may start PostgreSQL later.
fn spawn(script: &mut Command, set_capabilities: fn()) -> std::io::Result<Child> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            set_capabilities();
            script.spawn()
        })?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns `None` if the script has exited, or else the reason to kill it.
fn wait(
    exit: &PidFd,
    limit: TimeLimit<'_>,
    pid: i32,
    check_cancelled: impl Fn() -> bool,
) -> Option<ScriptEnd> {
    let mut check_limit = limit.watch(pid);
    while !exit.wait(SCRIPT_POLL_INTERVAL) {
        if !check_cancelled() {
            return Some(ScriptEnd::GivenUp);
        }
        if let Err(exceeded) = check_limit() {
            return Some(ScriptEnd::TimedOut(exceeded));
        }
    }
    None
}

/// pgherd's standard error, where its log goes. A pipe would break for processes of the script that
/// live longer than pgherd.
fn log_stream() -> Stdio {
    std::io::stderr()
        .as_fd()
        .try_clone_to_owned()
        .map_or_else(|_| Stdio::null(), Stdio::from)
}

fn pid_of(child: &Child) -> i32 {
    i32::try_from(child.id()).unwrap_or(-1)
}

/// Suspends all processes before it kills the first one, so that none can start another while the
/// list is read. The pid of a process that dies is not reused while its parent is suspended.
fn kill_with_descendants(child: &Child, exit: &PidFd) {
    let root = pid_of(child);
    let mut found: BTreeMap<i32, PidFd> = BTreeMap::new();
    let _ = exit.signal(Signal::STOP);
    for _ in 0..LISTS_MAX {
        let mut new = Vec::new();
        for pid in descendants(root) {
            if !found.contains_key(&pid)
                && let Ok(process) = PidFd::open(pid)
            {
                new.push((pid, process));
            }
        }
        if new.is_empty() {
            break;
        }
        for (_, process) in &new {
            let _ = process.signal(Signal::STOP);
        }
        found.extend(new);
    }
    for process in found.values().chain([exit]) {
        let _ = process.signal(Signal::KILL);
    }
    // A process whose parent has exited is not in the list, but it may still be in the process
    // group.
    if let Some(group) = Pid::from_raw(root) {
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// Runs the `pre_promote` script. PostgreSQL is promoted only if the script succeeds in time.
pub(crate) fn pre_promote(
    options: &PostgresOptions,
    command: &[String],
    timeout: Duration,
    control: &OperationControl,
) -> Outcome<()> {
    let Some(program) = command.first() else {
        return Ok(());
    };
    log::info!("running the pre_promote script {program}");
    match run_script(
        options,
        command,
        |_| {},
        timeout,
        || control.check_cancelled().is_ok(),
    ) {
        ScriptEnd::Exited(0) => Ok(()),
        ScriptEnd::GivenUp => Err(OperationError::Cancelled),
        end => Err(OperationError::Refused(err!(
            "pre_promote script {program} {end}; this node is not promoted"
        ))),
    }
}

/// Runs the `before_stop` script. PostgreSQL is stopped even if the script fails.
pub(crate) fn before_stop(
    options: &PostgresOptions,
    command: &[String],
    control: &OperationControl,
) {
    let Some(program) = command.first() else {
        return;
    };
    log::info!("running the before_stop script {program}");
    match run_script(
        options,
        command,
        |_| {},
        BEFORE_STOP_TIMEOUT,
        || control.hurries() == 0,
    ) {
        ScriptEnd::Exited(0) => {}
        end => log::warn!("before_stop script {program} {end}; stopping PostgreSQL anyway"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::time::Instant;

    fn options() -> PostgresOptions {
        PostgresOptions::new("a".into(), "s", Path::new("/nowhere"))
    }

    fn run(text: &str, patience_ms: u64, check_cancelled: bool) -> ScriptEnd {
        let command: Vec<String> = ["sh", "-c", text].map(str::to_owned).to_vec();
        run_script(
            &options(),
            &command,
            |_| {},
            Duration::from_millis(patience_ms),
            || check_cancelled,
        )
    }

    #[test]
    fn the_exit_status_is_reported() {
        assert_eq!(run("exit 0", 30_000, true), ScriptEnd::Exited(0));
        assert_eq!(run("exit 3", 30_000, true), ScriptEnd::Exited(3));
        assert_eq!(run("kill -TERM $$", 30_000, true), ScriptEnd::Signalled(15));
        let missing = run_script(
            &options(),
            &["/no/such/script".to_owned()],
            |_| {},
            Duration::from_secs(30),
            || true,
        );
        assert!(
            matches!(&missing, ScriptEnd::NotStarted(cause) if cause.contains("/no/such/script")),
            "{missing}"
        );
        assert!(matches!(
            run_script(&options(), &[], |_| {}, Duration::ZERO, || true),
            ScriptEnd::NotStarted(_)
        ));
    }

    #[test]
    fn a_limit_without_progress_kills_only_a_script_that_stalls() {
        let run = |text: &str| {
            let limit = TimeLimit::without_progress(Duration::from_secs(2));
            let command = ["sh", "-c", text].map(str::to_owned);
            run_script(&options(), &command, |_| {}, limit, || true).to_string()
        };
        let writes = "for i in $(seq 30); do printf '%9000s' x; sleep 0.1; done >/dev/null";
        assert_eq!(run(writes), "exited with exit code 0");
        assert_eq!(run("sleep 600"), "made no progress for 2 s and was killed");
    }

    #[test]
    fn a_hung_or_cancelled_script_is_killed_with_its_descendants() {
        let temporary = tempfile::tempdir().unwrap();
        let file = temporary.path().join("file");
        for (patience_ms, check_cancelled) in [(5_000, true), (60_000, false)] {
            // A child, and a grandchild whose parent has exited.
            let text = format!(
                "(sleep 1000 & echo $! > {0}.new; mv {0}.new {0}) & wait; while :; do sleep 1000; done",
                file.display()
            );
            let command: Vec<String> = ["sh", "-c", &text].map(str::to_owned).to_vec();
            let end = run_script(
                &options(),
                &command,
                |_| {},
                Duration::from_millis(patience_ms),
                || check_cancelled || !file.exists(),
            );
            let expected = if check_cancelled {
                "timed out after 5 s and was killed"
            } else {
                "was cancelled and killed"
            };
            assert_eq!(end.to_string(), expected);
            let grandchild: i32 = std::fs::read_to_string(&file)
                .unwrap()
                .trim()
                .parse()
                .unwrap();
            let gone = Instant::now() + Duration::from_secs(30);
            while pgherd_process::start_ticks(grandchild).is_some() {
                assert!(Instant::now() < gone, "the grandchild is still alive");
                std::thread::yield_now();
            }
            std::fs::remove_file(&file).unwrap();
        }
    }

    #[test]
    fn pre_promote_refuses_with_its_reason_and_before_stop_never_does() {
        let later = pgherd_clock::boottime() + Duration::from_secs(3600);
        let control = || OperationControl::new(Some(later));
        let script = |text: &str| ["sh", "-c", text].map(str::to_owned).to_vec();
        let pre_promote = |text: &str, timeout: Duration, control: &OperationControl| {
            pre_promote(&options(), &script(text), timeout, control)
        };
        let minute = Duration::from_secs(60);
        assert_eq!(
            super::pre_promote(&options(), &[], minute, &control()),
            Ok(())
        );
        assert_eq!(pre_promote("exit 0", minute, &control()), Ok(()));
        let refused = pre_promote("exit 7", minute, &control())
            .unwrap_err()
            .to_string();
        assert_eq!(
            refused,
            "pre_promote script sh exited with exit code 7; this node is not promoted"
        );
        let hung = pre_promote("sleep 1000", Duration::ZERO, &control())
            .unwrap_err()
            .to_string();
        assert!(
            hung.contains("pre_promote") && hung.contains("0 s"),
            "{hung}"
        );
        let cancelled = control();
        cancelled.cancel();
        assert_eq!(
            pre_promote("sleep 1000", minute, &cancelled),
            Err(OperationError::Cancelled)
        );

        before_stop(&options(), &script("exit 7"), &control());
        let hurried = control();
        hurried.hurry();
        before_stop(&options(), &script("sleep 1000"), &hurried);
    }
}
