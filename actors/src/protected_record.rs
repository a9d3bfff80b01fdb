//! Records how far synchronous standbys have confirmed this primary's WAL, so that it refuses a
//! rewind below that position even after a power loss.

use crate::background_record::BackgroundRecord;
use pgherd_kernel::Protected;
use pgherd_state_file::{StateFile, names};
use pgherd_types::{Lsn, SystemId, Timeline};
use std::fs;
use std::path::Path;
use std::time::Duration;

/// One line with the system identifier, the timeline and the position. It may end with
/// `unreplicated`.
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
            is_unreplicated: words.next() == Some("unreplicated"),
        })
    }
}

impl BackgroundRecord for ProtectedRecord {
    type Value = Protected;
    const SUBJECT: &'static str = "protected WAL";
    const UNNOTICED: &'static str = "that a rewind would discard acknowledged commits";
    /// The position changes with every observation under load, and each write flushes the disk.
    const WRITE_INTERVAL_MIN: Duration = Duration::from_millis(500);

    fn file(&self) -> &StateFile {
        &self.file
    }

    fn encode(it: &Protected) -> String {
        let kind = if it.is_unreplicated {
            " unreplicated"
        } else {
            ""
        };
        format!("{} {} {}{kind}\n", it.system.0, it.timeline.0, it.lsn.0)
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
            is_unreplicated: true,
        };
        for written in [Some(protected), None] {
            record.write(written.as_ref()).unwrap();
            assert_eq!(record.read(), written);
        }
        fs::write(dir.path().join(names::PROTECTED_WAL), "7 2 10").unwrap();
        assert_eq!(record.read(), None, "a truncated line");
    }
}
