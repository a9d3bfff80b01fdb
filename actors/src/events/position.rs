//! Stores the last event delivered to a webhook in a file next to the events. If the file is lost,
//! events are sent twice or skipped. That is acceptable, so it is not fsynced.

use pgherd_log_once::LogOnce;
use pgherd_process::task::spawn_blocking;
use pgherd_state_file::{StateFile, names};
use pgherd_types::log_warning;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};

pub struct Position {
    path: PathBuf,
    known: Option<u64>,
    write_failure: LogOnce,
}

impl Position {
    /// The file's name is a hash of the URL, because the URL may contain a secret.
    pub async fn read(directory: &Path, url: &str) -> Self {
        let hash: String = Sha256::digest(url)
            .iter()
            .take(8)
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let path = directory.join(names::WEBHOOK_POSITION.with(hash));
        let file = path.clone();
        let read = move || std::fs::read_to_string(file).ok()?.trim().parse().ok();
        let known = spawn_blocking(read).await.ok().flatten();
        Self {
            path,
            known,
            write_failure: LogOnce::default(),
        }
    }

    /// The event after which to continue. If the stored position is beyond the newest event, the
    /// record of events was lost and has started again, so all events are new.
    pub fn begin_after(&self, newest: u64) -> u64 {
        match self.known {
            None => newest,
            Some(known) if known > newest => 0,
            Some(known) => known,
        }
    }

    /// Stores the position. The old file stays until the new one is complete.
    pub async fn write(&mut self, seen: u64) {
        if self.known == Some(seen) {
            return;
        }
        self.known = Some(seen);
        let file = StateFile::unsynced(&self.path);
        let write = move || file.write(format!("{seen}\n"));
        let written = spawn_blocking(write).await;
        if let Ok(Err(e)) = written
            && self.write_failure.is_first()
        {
            log_warning!(
                "could not write {}: {e}; after a restart, pgherd may deliver events to the \
                 webhook twice",
                self.path.display(),
                hint = "check disk space and permissions"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn delivery_resumes_at_the_stored_position() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        let mut position = Position::read(directory, "http://a/").await;
        assert_eq!(
            position.begin_after(7),
            7,
            "a new webhook starts with the next event"
        );
        position.write(9).await;
        let again = Position::read(directory, "http://a/").await;
        assert_eq!(
            (
                again.begin_after(12),
                again.begin_after(9),
                again.begin_after(3)
            ),
            (9, 9, 0)
        );
        assert_eq!(
            Position::read(directory, "http://b/").await.begin_after(3),
            3
        );
    }
}
