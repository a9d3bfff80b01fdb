//! The guard's socket and lock file in the agent's state directory. The socket is addressed through
//! an open directory descriptor, because socket paths are limited to 107 bytes and data directory
//! paths are often longer.

use crate::message::{Request, VERSION, request};
use pgherd_process::PidFd;
use pgherd_state_file::names;
use pgherd_types::{Result, bail, err};
use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, SendFlags, SocketAddrUnix, SocketFlags, SocketType, bind, connect, listen, send,
    socket_with,
};
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long to wait for an exiting guard to release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(5);
const BACKLOG: i32 = 16;
const END_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn lock_path(state_dir: &Path) -> PathBuf {
    state_dir.join(names::GUARD_LOCK.with(VERSION))
}

pub(crate) fn socket_path(state_dir: &Path) -> PathBuf {
    state_dir.join(socket_name(VERSION))
}

pub(crate) fn log_path(state_dir: &Path) -> PathBuf {
    state_dir.join(names::GUARD_LOG)
}

fn socket_name(version: u8) -> String {
    names::GUARD_SOCKET.with(version)
}

/// Takes the lock that ensures one guard per data directory, and writes the PID to the lock file.
pub(crate) fn lock(state_dir: &Path) -> Result<File> {
    let path = lock_path(state_dir);
    let failed = |e: std::io::Error| format!("could not lock {}: {e}", path.display());
    let open = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path);
    let mut file = open.map_err(failed)?;
    let deadline = pgherd_clock::boottime() + LOCK_TIMEOUT;
    while let Err(e) = flock(&file, FlockOperation::NonBlockingLockExclusive) {
        if pgherd_clock::boottime() >= deadline {
            bail!(
                "could not lock {}: {e}; another guard process is running",
                path.display()
            );
        }
        std::thread::sleep(LOCK_POLL_INTERVAL);
    }
    file.set_len(0)
        .and_then(|()| write!(file, "{}", std::process::id()))
        .map_err(failed)?;
    Ok(file)
}

/// Creates the listening socket, and replaces an old one. Only the holder of the lock may do this.
pub(crate) fn listening(state_dir: &Path) -> Result<OwnedFd> {
    let path = socket_path(state_dir);
    let failed = |e: std::io::Error| err!("could not listen on {}", path.display(), source = e);
    match std::fs::remove_file(&path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(failed(e)),
        _ => {}
    }
    let bound = at(state_dir, VERSION, |socket, address| {
        bind(socket, address).and_then(|()| listen(socket, BACKLOG))
    });
    bound.map_err(|e| failed(e.into()))
}

/// Opens a non-blocking connection to the guard.
pub(crate) fn connected(state_dir: &Path) -> Result<OwnedFd, Errno> {
    at(state_dir, VERSION, |socket, address| {
        connect(socket, address)
    })
}

/// Terminates guards of other versions. Must be called after the guard of this version is armed.
pub(crate) fn replace_others(state_dir: &Path) {
    let there =
        |version: &u8| *version != VERSION && state_dir.join(socket_name(*version)).exists();
    for version in (0..=u8::MAX).filter(there) {
        if let Ok(other) = at(state_dir, version, |socket, address| {
            connect(socket, address)
        }) {
            let _ = send(&other, &request(0, Request::Replaced), SendFlags::NOSIGNAL);
        }
    }
}

fn at(
    state_dir: &Path,
    version: u8,
    act: impl FnOnce(&OwnedFd, &SocketAddrUnix) -> Result<(), Errno>,
) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = rustix::fs::open(state_dir, flags, Mode::empty())?;
    let path = format!(
        "/proc/self/fd/{}/{}",
        directory.as_raw_fd(),
        socket_name(version)
    );
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    act(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket)
}

/// The PID of the guard that holds the lock in this state directory.
pub fn holder(state_dir: &Path) -> Option<i32> {
    let mut file = File::open(lock_path(state_dir)).ok()?;
    if flock(&file, FlockOperation::NonBlockingLockShared).is_ok() {
        return None; // the lock is not held
    }
    let mut text = String::new();
    file.read_to_string(&mut text).ok()?;
    text.parse().ok()
}

/// Kills the guard of this state directory, for tests and demos that terminate a whole node. A
/// running agent would start a new guard.
pub fn end(state_dir: &Path) {
    let deadline = pgherd_clock::boottime() + END_TIMEOUT;
    while let Some(guard) = holder(state_dir).and_then(|pid| PidFd::open(pid).ok()) {
        let _ = guard.signal(rustix::process::Signal::KILL);
        guard.wait(pgherd_clock::left_until(deadline));
        if pgherd_clock::boottime() >= deadline {
            return;
        }
    }
}
