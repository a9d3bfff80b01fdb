//! Records how far synchronous standbys have confirmed this primary's WAL, so that it refuses a
//! rewind below that position even after a power loss.

use crate::conditions::host::STATE_FILE_UNWRITABLE;
use pgherd_kernel::Protected;
use pgherd_process::task::{self, spawn_blocking};
use pgherd_state_file::{StateFile, names};
use pgherd_types::{Lsn, SystemId, Timeline};
use std::fs;
use std::io::Result;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

/// The position changes with every observation under load, and each write flushes the disk.
const WRITE_INTERVAL_MIN: Duration = Duration::from_millis(500);
const SUBJECT: &str = "protected WAL";

/// One line with the system identifier, the timeline and the position.
#[derive(Clone, Debug)]
pub struct ProtectedRecord {
    file: StateFile,
}

impl ProtectedRecord {
    pub fn new(state_dir: &Path) -> Self {
        Self {
            file: StateFile::durable(state_dir.join(names::PROTECTED_WAL)),
        }
    }

    pub fn read(&self) -> Option<Protected> {
        let text = fs::read_to_string(self.file.path()).ok()?;
        let mut words = text.strip_suffix('\n')?.split(' ');
        Some(Protected {
            system: SystemId(words.next()?.parse().ok()?),
            timeline: Timeline(words.next()?.parse().ok()?),
            lsn: Lsn(words.next()?.parse().ok()?),
        })
    }

    fn write(&self, protected: Option<Protected>) -> Result<()> {
        match protected {
            Some(it) => {
                let (system, timeline, lsn) = (it.system.0, it.timeline.0, it.lsn.0);
                self.file.write(format!("{system} {timeline} {lsn}\n"))
            }
            None => self.file.remove(),
        }
    }

    /// Writes the latest value of the returned channel in the background. No commit and no decision
    /// waits for the disk. Needs a running actix system.
    pub fn keep(self, found: Option<Protected>) -> watch::Sender<Option<Protected>> {
        let (sender, mut changes) = watch::channel(found);
        task::spawn(async move {
            while changes.changed().await.is_ok() {
                let (record, protected) = (self.clone(), *changes.borrow_and_update());
                if let Ok(Err(cause)) = spawn_blocking(move || record.write(protected)).await {
                    let text = format!(
                        "could not write {}: {cause}; after a restart, this agent may allow a \
                         rewind that discards acknowledged commits",
                        self.file.path().display()
                    );
                    STATE_FILE_UNWRITABLE.set_for(SUBJECT, Some(text));
                    changes.mark_changed();
                } else {
                    STATE_FILE_UNWRITABLE.clear_for(SUBJECT);
                }
                tokio::time::sleep(WRITE_INTERVAL_MIN).await;
            }
        });
        sender
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_agent_reads_what_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let record = ProtectedRecord::new(dir.path());
        let protected = Protected {
            system: SystemId(7),
            timeline: Timeline(2),
            lsn: Lsn(1 << 40),
        };
        for written in [Some(protected), None] {
            record.write(written).unwrap();
            assert_eq!(record.read(), written);
        }
        fs::write(dir.path().join(names::PROTECTED_WAL), "7 2 10").unwrap();
        assert_eq!(record.read(), None, "a truncated line");
    }
}
