//! Makes agents take turns when they archive the same file, as a former and a new primary may.
//!
//! In a directory, pgBackRest writes a file under a fixed temporary name. Two writers use different
//! salts for the encryption, so a mix of their output is unreadable. Object stores upload atomically.
//!
//! A push over a slow link takes long. Its agent therefore extends the lock file every second, and
//! other agents wait as long as that file grows.

use super::Repository;
use crate::process::control::OperationControl;
use crate::process::error::Outcome;
use crate::server::files;
use crate::server::time_limit::WAL_SEGMENT_TIMEOUT;
use pgherd_clock::boottime;
use pgherd_types::ProgressTimer;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than the minute for which an NFS client caches the size of a file.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct PushLock {
    path: PathBuf,
    /// Dropping it ends the thread that holds the lock.
    _held: Sender<()>,
}

impl PushLock {
    /// The lock never prevents archiving. It is skipped if the file system does not support it, or
    /// if its holder is frozen or unreachable.
    pub fn acquire(repository: &Repository<'_>, pushed: &Path) -> Outcome<Option<Self>> {
        let Some((dir, name)) = repository.options.directory().zip(pushed.file_name()) else {
            return Ok(None);
        };
        let stanza = &repository.options.stanza;
        let path = dir.join(format!("archive/.pgherd.{stanza}.{}.lock", name.display()));
        let Ok(file) = File::options().create(true).append(true).open(&path) else {
            return Ok(None);
        };
        await_turn(&file, HOLDER_TIMEOUT, repository.control)?;
        let _held = hold(file);
        Ok(Some(Self { path, _held }))
    }
}

fn size(file: &File) -> u64 {
    file.metadata().map_or(0, |it| it.len())
}

fn await_turn(file: &File, limit: Duration, control: &OperationControl) -> Outcome<()> {
    let mut holder = ProgressTimer::start(size(file), boottime());
    while matches!(file.try_lock(), Err(TryLockError::WouldBlock))
        && !holder.is_stalled(limit, boottime())
    {
        control.check_cancelled()?;
        std::thread::sleep(POLL_INTERVAL);
        holder.observe(size(file), boottime());
    }
    Ok(())
}

/// Unlike a write, a change of the size reaches an NFS server at once, and needs no disk space.
fn hold(file: File) -> Sender<()> {
    let (held, released) = channel();
    std::thread::spawn(move || {
        // A push that is blocked on a hung disk cannot be killed.
        let deadline = boottime() + WAL_SEGMENT_TIMEOUT;
        while released.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout)
            && boottime() < deadline
        {
            let _ = file.set_len(size(&file) + 1);
        }
    });
    held
}

/// Once the file is archived, later pushes write nothing, and need not share a lock file.
impl Drop for PushLock {
    fn drop(&mut self) {
        let _ = files::remove(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::eventually::{PATIENCE, eventually_blocking};
    use tempfile::NamedTempFile;

    const LIMIT: Duration = Duration::from_secs(3);

    /// The file of the holder, which is locked, and that of another agent.
    fn contended() -> (File, File) {
        let file = NamedTempFile::new().unwrap();
        let holder = file.reopen().unwrap();
        holder.lock().unwrap();
        (holder, file.into_file())
    }

    #[test]
    fn a_slow_holder_is_awaited() {
        let (holder, other) = contended();
        let held = hold(holder);
        std::thread::scope(|threads| {
            let waiting = threads.spawn(|| await_turn(&other, LIMIT, &OperationControl::new(None)));
            eventually_blocking(PATIENCE, "the holder outlasts the limit", || {
                (size(&other) > LIMIT.as_secs()).then_some(())
            });
            let has_given_up = waiting.is_finished();
            drop(held);
            assert!(!has_given_up);
        });
    }

    #[test]
    fn a_frozen_holder_is_skipped() {
        let (_holder, other) = contended();
        await_turn(&other, POLL_INTERVAL, &OperationControl::new(None)).unwrap();
        assert!(other.try_lock().is_err());
    }
}
