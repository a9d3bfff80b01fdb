//! Releases background workers that delay a fast shutdown because they wait for a standby.
//!
//! A worker with its own signal handlers, such as pg_cron's launcher, keeps waiting after SIGTERM
//! and SIGINT, and no standby can connect during a shutdown. Only the checkpointer can end the wait.
//! The commit then succeeds, so no process may remain that could report it to a client. After the
//! next start it is visible, like the commit of a terminated session.

use crate::config_files::commit_release;
use crate::server::Postgres;
use pgherd_log_once::LogOnce;
use pgherd_postmaster::{Postmaster, fast_shutdown, is_process, title};
use pgherd_process::{PidFd, Stat, may_have_peer};
use rustix::process::Signal;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A worker that could not be released in so many checks needs an immediate shutdown.
const BLOCKED_CHECKS_MAX: u32 = 5;
/// The processes that outlive the workers, and run no transactions.
const AUXILIARY: [&str; 4] = ["archiver", "io worker", "logger", "stats collector"];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Checkpointer,
    /// Includes a replication connection that is not streaming, because it can run SQL.
    Session,
    WalSender,
    Worker,
    Other,
}

struct Child {
    pid: i32,
    kind: Kind,
    title: String,
}

pub(super) struct WaitingWorkers<'a> {
    server: &'a Postgres,
    postmaster: &'a Postmaster,
    checked_at: Instant,
    blocked_checks: u32,
    is_released: bool,
    failure: LogOnce,
}

impl<'a> WaitingWorkers<'a> {
    /// The postmaster must have begun its shutdown, so that no new session can start.
    pub fn new(server: &'a Postgres, postmaster: &'a Postmaster) -> Self {
        Self {
            server,
            postmaster,
            checked_at: Instant::now(),
            blocked_checks: 0,
            is_released: false,
            failure: LogOnce::default(),
        }
    }

    /// Call this repeatedly during the shutdown.
    pub fn release_if_safe(&mut self) {
        if self.checked_at.elapsed() < CHECK_INTERVAL {
            return;
        }
        let children = children(self.postmaster);
        let all = |kind| children.iter().filter(move |it| it.kind == kind);
        let has_session = all(Kind::Session).next().is_some();
        let is_blocked = !has_session
            && all(Kind::WalSender).next().is_none()
            && all(Kind::Worker).any(|it| it.title.contains(" waiting for "));
        self.blocked_checks = if is_blocked {
            self.blocked_checks + 1
        } else {
            0
        };
        // With `update_process_title = off`, the title does not show the wait.
        let sleeps = |it: &&Child| Stat::read(it.pid).is_some_and(|stat| stat.sleeps);
        if let Some(worker) = all(Kind::Worker).find(sleeps)
            && let Some(checkpointer) = all(Kind::Checkpointer).next()
            && !has_session
            && !all(Kind::Worker).any(|it| may_have_peer(it.pid))
        {
            self.release(worker, checkpointer.pid);
        }
        self.checked_at = Instant::now();
    }

    /// Whether the fast shutdown can never complete.
    pub fn are_stuck(&self) -> bool {
        self.blocked_checks >= BLOCKED_CHECKS_MAX
    }

    fn release(&mut self, worker: &Child, checkpointer: i32) {
        let Ok(process) = PidFd::open(checkpointer) else {
            return;
        };
        if !std::mem::replace(&mut self.is_released, true) {
            log::info!(
                "a background worker ({}) is delaying the shutdown of PostgreSQL; all sessions \
                 have exited, so its commits no longer wait for a standby",
                worker.title.trim_end()
            );
        }
        match commit_release::write(self.server, checkpointer) {
            // The postmaster ignores SIGHUP during a fast shutdown.
            Ok(()) => _ = process.signal(Signal::HUP),
            Err(cause) if self.failure.is_first() => {
                log::warn!("could not release the background worker: {cause}; retrying");
            }
            Err(_) => {}
        }
    }
}

impl Drop for WaitingWorkers<'_> {
    fn drop(&mut self) {
        if self.is_released
            && let Err(cause) = commit_release::remove(self.server)
        {
            log::warn!("{cause}; the file is rewritten before the next start");
        }
    }
}

fn children(postmaster: &Postmaster) -> Vec<Child> {
    let child = |pid| {
        let title = title(pid)?;
        let kind = kind(&title);
        Some(Child { pid, kind, title })
    };
    let pids = fast_shutdown::children(postmaster);
    pids.into_iter().filter_map(child).collect()
}

fn kind(title: &str) -> Kind {
    let is_client_address = |word: &str| {
        let port = word.strip_suffix(')').and_then(|it| it.rsplit_once('('));
        word == "[local]" || port.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    let mut client = title.split(' ').skip_while(|it| !is_client_address(it));
    match (client.next(), client.next()) {
        (_, Some("streaming" | "START_REPLICATION")) => Kind::WalSender,
        (Some(_), _) => Kind::Session,
        _ if is_process(title, "checkpointer") => Kind::Checkpointer,
        _ if AUXILIARY.iter().any(|name| is_process(title, name)) => Kind::Other,
        _ if title.starts_with("postgres: ") => Kind::Worker,
        // A child that only rejects a connection keeps the postmaster's title.
        _ => Kind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_process_that_can_run_sql_for_a_client_is_a_session() {
        for (title, expected) in [
            ("pg_cron launcher  waiting for 0/A2", Kind::Worker),
            ("checkpointer ", Kind::Checkpointer),
            ("archiver last was 000000010000000000000001", Kind::Other),
            ("archiver streaming [local] idle", Kind::Session),
            ("app shop ::1(4711) COMMIT waiting for 0/A2", Kind::Session),
            ("walsender app shop ::1(4711) INSERT", Kind::Session),
            ("walsender rep ::1(4711) streaming 0/A2", Kind::WalSender),
        ] {
            assert_eq!(kind(&format!("postgres: demo: {title}")), expected);
        }
    }
}
