//! Spawns `postgres` in its own session, so that it keeps running when pgherd exits, and waits until
//! it is ready.

use crate::config_files::config_paths::ConfigPaths;
use crate::config_files::users_data;
use crate::operations::{origins, start_failure};
use crate::process::error::{Outcome, Tried};
use crate::process::orphan;
use crate::server::control_data;
use crate::server::state_dir::set_owner;
use crate::server::{Postgres, files};
use crate::slots;
use pgherd_postmaster::{PidFileStatus, Postmaster, belongs_to, find_postmaster};
use pgherd_process::PidFd;
use pgherd_sql_client::connection::default_socket_directory;
use pgherd_types::{Error, bail};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// How often pgherd checks whether PostgreSQL is ready.
pub const READY_POLL_INTERVAL: Duration = Duration::from_millis(15);

/// A server process, and the length of `postgres.log` before it wrote there.
pub(crate) struct Spawned {
    pub pid: i32,
    exit: PidFd,
    log_from: u64,
}

impl Spawned {
    /// A server that was started outside pgherd; `None` if it has exited.
    pub fn started_externally(server: &Postgres, postmaster: Postmaster) -> Option<Self> {
        let exit = PidFd::of(postmaster.pid, postmaster.start_ticks)?;
        server.findings.wal_end.forget();
        // All processes of a new server have read the current files.
        server.standby_names.settled();
        let log_from = fs::metadata(server.state.log_path())
            .map(|m| m.len())
            .unwrap_or(0);
        Some(Self {
            pid: postmaster.pid,
            exit,
            log_from,
        })
    }
    pub fn pid(&self) -> i32 {
        self.pid
    }
    pub fn has_exited(&self) -> bool {
        self.exit.ended()
    }
}

/// Spawns `postgres` in its own session, without a pipe to pgherd. Its working directory is the
/// data directory from the start, so pgherd recognises it at once.
pub(crate) fn spawn(
    server: &Postgres,
    dir: &Path,
    parameters: &BTreeMap<String, String>,
    overrides: &[(&str, &str)],
) -> Outcome<Spawned> {
    users_data::report(server, dir);
    server.findings.wal_end.forget();
    // All processes of a new server will have read the current files.
    server.standby_names.settled();
    server
        .standby_names
        .flag_proven(server.standby_names.moment());
    server.findings.stream_failure.reset(server);
    prepare_socket_directories(server, dir)?;
    let log = server.state.open_log()?;
    let log_from = log.metadata().map(|m| m.len()).unwrap_or(0);
    let copy = log
        .try_clone()
        .tried(|| "duplicate the log file".to_owned())?;
    let mut command = server.options.in_clean_environment(Command::new("setsid"));
    command
        .arg(server.options.program("postgres"))
        .arg("-D")
        .arg(dir);
    let paths = ConfigPaths::within(server, dir);
    command
        .arg(paths.main_argument())
        .arg(paths.data_argument());
    let mut all = parameters.clone();
    for (name, value) in overrides {
        all.insert((*name).to_owned(), (*value).to_owned());
    }
    for warning in slots::demand::raise(dir, &mut all) {
        log::warn!("{warning}");
    }
    if let Some(warning) = origins::raise(server, dir, &mut all) {
        log::warn!("{warning}");
    }
    let lacks_wal_keep_size = control_data::major_version(dir).is_some_and(|version| version < 13);
    for (name, value) in &all {
        let is_unknown = lacks_wal_keep_size && name == "wal_keep_size";
        if !is_unknown {
            command.arg(format!("--{name}={value}"));
        }
    }
    ignore_stale_lock_file(&mut command, dir);
    command.stdout(log).stderr(copy).current_dir(dir);
    let (pid, exit) = match orphan::is_needed() {
        true => orphan::spawn(command, dir)?,
        false => spawn_child(server, command)?,
    };
    *server.findings.spawned_pid.lock() = Some(pid);
    Ok(Spawned {
        pid,
        exit,
        log_from,
    })
}

fn spawn_child(server: &Postgres, mut command: Command) -> Outcome<(i32, PidFd)> {
    let mut child = command
        .spawn()
        .tried(|| "spawn postgres through setsid (util-linux)".to_owned())?;
    let pid = i32::try_from(child.id()).unwrap_or(-1);
    let exit = PidFd::open(pid)
        .map_err(Error::new)
        .tried(|| "watch postgres".to_owned());
    // A thread reaps the process, so that it does not remain a zombie while pgherd runs.
    let reaper = std::thread::Builder::new()
        .name("reaper".to_owned())
        .stack_size(256 << 10);
    let last_signal = server.findings.fatal_signal.clone();
    let reap = move || {
        if let Some(signal) = child.wait().ok().and_then(|status| status.signal()) {
            *last_signal.lock() = Some((pid, signal));
        }
    };
    reaper.spawn(reap).tried(|| "start a thread".to_owned())?;
    Ok((pid, exit?))
}

/// Creates the socket directories, because PostgreSQL does not. Also removes the socket locks of a
/// dead server. If another process has the pid of that server, PostgreSQL would refuse to start.
fn prepare_socket_directories(server: &Postgres, dir: &Path) -> Outcome<()> {
    let (config, port) = (server.config(), server.options.listen_port);
    for path in config.socket_directories(dir) {
        if !path.exists() {
            fs::create_dir_all(&path)
                .tried(|| format!("create the socket directory {}", path.display()))?;
            set_owner(&path, server.options.run_as)?;
        }
        remove_stale_socket_locks(&path, dir, port);
    }
    if config.socket_directories(dir).next().is_none() {
        remove_stale_socket_locks(&default_socket_directory(), dir, port);
    }
    Ok(())
}

/// Removes the socket locks of a dead server. A lock (`.s.PGSQL.5432.lock`) names a process and its
/// data directory. If it names this data directory, but the process does not belong to it, the
/// server has died. A power failure can also leave an empty lock for this server's port.
fn remove_stale_socket_locks(sockets: &Path, dir: &Path, port: u16) {
    let is_lock = |name: &str| name.starts_with(".s.PGSQL.") && name.ends_with(".lock");
    let entries = fs::read_dir(sockets).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_str().is_some_and(is_lock)) {
        let text = fs::read_to_string(entry.path()).unwrap_or_default();
        let mut lines = text.lines();
        let pid = lines
            .next()
            .and_then(|line| line.trim().parse::<i32>().ok());
        let is_ours = lines.next().is_some_and(|data| Path::new(data) == dir);
        let is_truncated = entry.file_name() == format!(".s.PGSQL.{port}.lock").as_str()
            && entry.metadata().is_ok_and(|found| found.len() == 0);
        if is_truncated || (is_ours && pid.is_some_and(|pid| !belongs_to(pid, dir))) {
            // If the lock cannot be removed, PostgreSQL reports it.
            let _ = files::remove(&entry.path());
        }
    }
}

/// The pid in the `postmaster.pid` of a dead server may now belong to another process, or to a
/// zombie. PostgreSQL then refuses to start, unless `PG_GRANDPARENT_PID` names that process. The
/// lock file of a running server stays effective.
pub(crate) fn ignore_stale_lock_file(command: &mut Command, dir: &Path) {
    let text = fs::read_to_string(dir.join("postmaster.pid")).unwrap_or_default();
    let pid = text
        .lines()
        .next()
        .and_then(|line| line.trim().parse::<i32>().ok());
    // A single-user server writes its pid with a minus.
    if let Some(pid) = pid.map(i32::saturating_abs)
        && !belongs_to(pid, dir)
    {
        command.env("PG_GRANDPARENT_PID", pid.to_string());
    }
}

/// Waits until the server accepts connections, according to the status in `postmaster.pid`. Fails
/// if the server exits or if `check_cancelled` fails. A server that still runs after `timeout` is
/// treated as started.
pub(crate) fn wait_until_ready(
    server: &Postgres,
    dir: &Path,
    spawned: &Spawned,
    timeout: Option<Duration>,
    check_cancelled: impl Fn() -> Outcome<()>,
) -> Outcome<()> {
    wait_for(
        server,
        dir,
        spawned,
        &[PidFileStatus::Ready, PidFileStatus::Standby],
        timeout,
        check_cancelled,
    )
}

/// Does the same as `wait_until_ready`, but waits for one of the `wanted` states.
pub(crate) fn wait_for(
    server: &Postgres,
    dir: &Path,
    spawned: &Spawned,
    wanted: &[PidFileStatus],
    timeout: Option<Duration>,
    mut check_cancelled: impl FnMut() -> Outcome<()>,
) -> Outcome<()> {
    let started_at = Instant::now();
    loop {
        let is_ready = find_postmaster(dir).is_some_and(|postmaster| {
            postmaster.pid == spawned.pid && wanted.contains(&postmaster.status)
        });
        if is_ready {
            return Ok(());
        }
        check_cancelled()?;
        if spawned.exit.wait(READY_POLL_INTERVAL) {
            bail!(
                "PostgreSQL exited during startup: {}",
                start_failure::quote(server, dir, spawned.log_from)
            );
        }
        if timeout.is_some_and(|timeout| started_at.elapsed() >= timeout) {
            return Ok(());
        }
    }
}
