//! Prevents any server from starting in the data directory while the leader lock is released.
//!
//! The lock may be released only when no server on this node can accept writes, but an operator or
//! a package script may be starting one at that moment. The agent therefore holds PostgreSQL's own
//! lock file, `postmaster.pid`, for 10 s. It writes a negative PID, as a single-user server does,
//! so that `pg_ctl stop` sends no signal. If the agent dies, PostgreSQL treats the file as stale.
//!
//! A server that is still archiving after its shutdown checkpoint owns that file, and
//! `pg_ctl restart` waits for it without a time limit. In this case the agent creates
//! `standby.signal`, so that the next server starts in recovery. PostgreSQL ignores the file's
//! content. The agent uses it to record that the directory belonged to a primary, which the
//! divergence check needs to know.

use crate::process::error::{Outcome, Tried};
use crate::server::control_data::{HELD_BACK, starts_in_recovery};
use crate::server::file_modes::write_server_file;
use crate::server::{Postgres, files};
use parking_lot::{Mutex, MutexGuard};
use pgherd_postmaster::{Alive, alive, belongs_to, find_postmaster};
use pgherd_types::log_warning;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const TEMPORARY_FILE: &str = "postmaster.pid.pgherd";

/// Orders the requests to take PostgreSQL's lock with the agent's exit. The last decision of an
/// exiting leader makes such a request, which may be executed after the shutdown is complete.
#[derive(Debug, Default)]
pub(crate) struct StartBlock {
    agent_exits: Mutex<bool>,
}

impl StartBlock {
    fn agent_exits(&self) -> MutexGuard<'_, bool> {
        self.agent_exits.lock()
    }
}

fn lock_file(dir: &Path) -> PathBuf {
    dir.join("postmaster.pid")
}

/// The pid in a lock file.
fn pid_in(path: &Path) -> Option<i32> {
    fs::read_to_string(path)
        .ok()?
        .lines()
        .next()?
        .trim()
        .parse()
        .ok()
}

/// pgherd's pid with a minus, as a single-user server writes its own.
fn own_pid() -> i32 {
    i32::try_from(std::process::id()).map_or(0, |pid| -pid)
}

/// Returns whether a server runs here that only archives. In that case `standby.signal` makes the
/// next server start in recovery, even if it is started outside pgherd.
pub fn hold_back_successor(server: &Postgres) -> Outcome<bool> {
    let dir = &server.options.data_dir;
    let only_archives = find_postmaster(dir).is_some_and(|postmaster| {
        let state = server
            .known_control
            .read(&server.options)
            .and_then(|control| control.state());
        state.is_ok_and(|state| server.only_archives(postmaster, state))
    });
    if only_archives && !starts_in_recovery(dir) {
        write_server_file(
            dir,
            &dir.join("standby.signal"),
            HELD_BACK,
            server.options.run_as,
        )?;
    }
    Ok(only_archives)
}

/// Takes PostgreSQL's lock. Returns the pid of a server that already has the lock because it is
/// running or starting.
pub fn close_directory(server: &Postgres) -> Outcome<Option<i32>> {
    let dir = &server.options.data_dir;
    let path = lock_file(dir);
    let agent_exits = server.start_block.agent_exits();
    if *agent_exits {
        return Ok(running_server(dir));
    }
    let is_closed = pid_in(&path) == Some(own_pid());
    if is_closed || !dir.is_dir() {
        return Ok(None);
    }
    if let Some(pid) =
        remove_stale(server, &path).tried(|| format!("remove the stale {}", path.display()))?
    {
        return Ok(if hold_back_successor(server)? {
            None
        } else {
            Some(pid)
        });
    }
    // The file is linked to its place only when it is complete: PostgreSQL reads an empty lock file
    // as that of a starting server. A link cannot cross file systems, and the data directory may be
    // a mount point.
    let ours = dir.join(TEMPORARY_FILE);
    server
        .state
        .write(&ours, &format!("{}\n{}\n", own_pid(), dir.display()))?;
    let linked = fs::hard_link(&ours, &path);
    let _ = files::remove(&ours);
    match linked {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => {
            return Ok(Some(pid_in(&path).unwrap_or_default()));
        }
        other => other.tried(|| format!("write {}", path.display()))?,
    }
    Ok(running_server(dir))
}

fn running_server(dir: &Path) -> Option<i32> {
    match alive(dir) {
        // A server that is starting now will find the lock and exit.
        Alive::Nothing | Alive::JustSpawned(_) => None,
        Alive::Postmaster(postmaster) => Some(postmaster.pid),
        Alive::Orphans(pids) => pids.first().copied(),
    }
}

/// Removes the lock file of a server that died. Returns the pid of a live server that has the lock.
/// A server that is starting may replace the file at any moment, so the file is renamed first and
/// then read again.
fn remove_stale(server: &Postgres, path: &Path) -> io::Result<Option<i32>> {
    let Some(pid) = pid_in(path) else {
        return Ok(None);
    };
    if belongs_to(pid.abs(), &server.options.data_dir) {
        return Ok(Some(pid));
    }
    let renamed = path.with_file_name(TEMPORARY_FILE);
    fs::rename(path, &renamed)?;
    let new_owner = pid_in(&renamed).filter(|pid_now| *pid_now != pid);
    if new_owner.is_some() {
        fs::hard_link(&renamed, path)?;
    }
    files::remove(&renamed).map_err(io::Error::other)?;
    Ok(new_owner)
}

/// Releases PostgreSQL's lock for good. pg_resetwal and restore tools refuse a directory that has a
/// lock file, even a stale one.
pub fn open_directory_at_exit(server: &Postgres) {
    *server.start_block.agent_exits() = true;
    open_directory(server);
}

/// Releases PostgreSQL's lock.
pub fn open_directory(server: &Postgres) {
    let path = lock_file(&server.options.data_dir);
    if pid_in(&path) == Some(own_pid())
        && let Err(e) = files::remove(&path)
    {
        log_warning!(
            "{e}; pgherd created this file to block server starts",
            hint = "check the permissions of the data directory"
        );
    }
}
