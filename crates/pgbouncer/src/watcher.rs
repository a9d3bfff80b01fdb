//! A small process that runs for the duration of a pause, and resumes the poolers of this node if
//! the agent dies or freezes.
//!
//! The process is the pgherd binary. It knows the admin consoles and one deadline, which the agent
//! extends over a pipe. End of file on the pipe means that the agent has exited. This is not a task
//! for the guard process, which has no async runtime and no network access, and must interoperate
//! with agents of other versions.

use crate::console::{Console, has_ended};
use crate::options::Pooler;
use pgherd_clock::{boottime, left_until};
use pgherd_types::{Instant, Result, ResultExt, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The only argument. The console passwords are sent over the pipe.
const ARGUMENT: &str = "resume-poolers";
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between attempts to reach an unresponsive pooler.
const CONSOLE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A pooler that is still unresponsive this long after the agent died is left to the next agent.
const HUNG_POOLER_TIMEOUT: Duration = Duration::from_secs(120);

/// A message from the agent, encoded as one line of JSON.
#[derive(Serialize, Deserialize)]
enum Line {
    Begin {
        poolers: Vec<Pooler>,
        databases: Vec<String>,
    },
    /// On the boot-time clock, in milliseconds.
    Until(u64),
}

/// The agent's side. It is dropped when the agent has resumed every pooler itself.
pub struct Watcher {
    process: Child,
    lines: ChildStdin,
}

impl Watcher {
    /// Blocks until the process is ready.
    pub fn start(
        program: &Path,
        poolers: Vec<Pooler>,
        databases: Vec<String>,
        until: Instant,
    ) -> io::Result<Self> {
        let mut process = Command::new(program)
            .arg(ARGUMENT)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let lines = process.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut output = process.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut watcher = Self { process, lines };
        watcher.send(&Line::Begin { poolers, databases })?;
        watcher.prolong(until)?;
        let timeout = Timespec::try_from(START_TIMEOUT).map_err(io::Error::other)?;
        let ready = poll(&mut [PollFd::new(&output, PollFlags::IN)], Some(&timeout))?;
        let mut ready_byte = [0];
        if ready == 0 || output.read(&mut ready_byte)? == 0 {
            return Err(io::Error::other("the process did not start in time"));
        }
        Ok(watcher)
    }

    /// Extends the deadline of the pause.
    pub fn prolong(&mut self, until: Instant) -> io::Result<()> {
        self.send(&Line::Until(until.as_millis()))
    }

    fn send(&mut self, line: &Line) -> io::Result<()> {
        let text = serde_json::to_string(line)?;
        self.lines.write_all(format!("{text}\n").as_bytes())
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// True if the command line selects the watcher process.
pub fn is_wanted(mut arguments: impl Iterator<Item = OsString>) -> bool {
    arguments.nth(1).is_some_and(|word| word == ARGUMENT) && arguments.next().is_none()
}

/// The entry point of the watcher process.
pub fn run() -> Result<()> {
    // Start a new session, so that signals to the agent's terminal or process group are not
    // received.
    let _ = rustix::process::setsid();
    let _ = std::fs::write("/proc/self/comm", "pgherd-poolers");
    let input = io::stdin().as_fd().try_clone_to_owned();
    let input = input.context("could not read standard input")?;
    let mut input = BufReader::new(File::from(input)).lines();
    let mut next = move || serde_json::from_str(&input.next()?.ok()?).ok();
    let Some(Line::Begin { poolers, databases }) = next() else {
        bail!("{ARGUMENT} is an internal command and must not be run manually");
    };
    let _ = io::stdout()
        .write_all(b".")
        .and_then(|()| io::stdout().flush());
    let (sender, lines) = unbounded_channel();
    std::thread::spawn(move || while next().is_some_and(|line| sender.send(line).is_ok()) {});
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("could not start the runtime")?;
    runtime.block_on(watch(&poolers, &databases, lines));
    Ok(())
}

async fn watch(poolers: &[Pooler], databases: &[String], mut lines: UnboundedReceiver<Line>) {
    let (mut until, mut agent_alive) = (boottime() + CONSOLE_RETRY_INTERVAL, true);
    let (mut paused, mut died_at) = (poolers.to_vec(), boottime());
    loop {
        let wait = if paused.is_empty() {
            HUNG_POOLER_TIMEOUT
        } else {
            left_until(until)
        };
        tokio::select! {
            biased;
            line = lines.recv(), if agent_alive => match line {
                Some(Line::Until(at)) => {
                    until = Instant::from_millis(at);
                    paused = poolers.to_vec();
                }
                Some(Line::Begin { .. }) => {}
                None => {
                    (agent_alive, died_at) = (false, boottime());
                    paused = poolers.to_vec(); // a frozen agent may have paused them again
                }
            },
            () = tokio::time::sleep(wait) => {
                paused = resume_all(paused, databases, agent_alive).await;
                until = boottime() + CONSOLE_RETRY_INTERVAL;
            }
        }
        let done = paused.is_empty() || boottime() >= died_at + HUNG_POOLER_TIMEOUT;
        if !agent_alive && done {
            return;
        }
    }
}

/// Resumes the poolers, and returns those that could not be resumed.
async fn resume_all(poolers: Vec<Pooler>, databases: &[String], agent_alive: bool) -> Vec<Pooler> {
    let mut left = Vec::new();
    for pooler in poolers {
        match resume(&pooler, databases).await {
            Ok(false) => {}
            Ok(true) => {
                let agent = if agent_alive {
                    "is unresponsive"
                } else {
                    "has died"
                };
                report(&format!("the agent {agent}: resumed PgBouncer {pooler}"));
            }
            Err(_) if has_ended(&pooler).await => {}
            Err(cause) => {
                report(&format!(
                    "could not resume PgBouncer {pooler}: {cause}; retrying"
                ));
                left.push(pooler);
            }
        }
    }
    left
}

/// Returns true if a database was paused.
async fn resume(
    pooler: &Pooler,
    databases: &[String],
) -> Result<bool, pgherd_sql_client::error::SqlError> {
    Console::open(pooler).await?.resume_all(databases).await
}

/// Writes to the agent's standard error, which may be closed.
fn report(text: &str) {
    let _ = writeln!(io::stderr(), "pgherd: {text}");
}
