//! Makes agents take turns when they archive the same file, as a former and a new primary may.
//!
//! In a directory, pgBackRest writes a file under a fixed temporary name. Two writers use different
//! salts for the encryption, so a mix of their output is unreadable. Object stores upload atomically.

use super::{PUSH_TIMEOUT, Repository};
use crate::process::error::Outcome;
use crate::server::files;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct PushLock {
    path: PathBuf,
    _file: File,
}

impl PushLock {
    /// The lock never prevents archiving. It is skipped if the file system does not support it, or
    /// if it is held for longer than a push may take.
    pub fn acquire(repository: &Repository<'_>, pushed: &Path) -> Outcome<Option<Self>> {
        let Some((dir, name)) = repository.options.directory().zip(pushed.file_name()) else {
            return Ok(None);
        };
        let stanza = &repository.options.stanza;
        let path = dir.join(format!("archive/.pgherd.{stanza}.{}.lock", name.display()));
        let Ok(file) = File::options().create(true).append(true).open(&path) else {
            return Ok(None);
        };
        let deadline = Instant::now() + PUSH_TIMEOUT;
        while matches!(file.try_lock(), Err(TryLockError::WouldBlock)) && Instant::now() < deadline
        {
            repository.control.check_cancelled()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(Some(Self { path, _file: file }))
    }
}

/// Once the file is archived, later pushes write nothing, and need not share a lock file.
impl Drop for PushLock {
    fn drop(&mut self) {
        let _ = files::remove(&self.path);
    }
}
