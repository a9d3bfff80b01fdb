//! Reads and writes the snapshots of logical decoding in `pg_logical/snapshots`. They are identical
//! on a primary and its standbys.

use super::slot_files;
use crate::process::error::Outcome;
use crate::server::Postgres;
use crate::server::files::readable_entries;
use crate::sql::slot_queries::DIRECTORY;
use pgherd_types::Lsn;

/// A snapshot from the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// The name of the file.
    pub file: String,
    pub content: Vec<u8>,
}

impl Snapshot {
    /// `None` if this is not the name of a snapshot's file.
    pub fn new(file: &str, content: Vec<u8>) -> Option<Self> {
        position(file).map(|_| Self {
            file: file.to_owned(),
            content,
        })
    }
}

/// Is there a snapshot between these positions?
pub(crate) fn is_saved(server: &Postgres, from: Lsn, to: Lsn) -> bool {
    let files = readable_entries(server.options.data_dir.join(DIRECTORY));
    let mut positions = files.filter_map(|file| position(file.file_name().to_str()?));
    positions.any(|position| from <= position && position <= to)
}

/// Saves a snapshot on this node. PostgreSQL may be running, because it reads the file only when
/// decoding begins.
pub(crate) fn save(server: &Postgres, snapshot: &Snapshot) -> Outcome<()> {
    let path = server.options.data_dir.join(DIRECTORY).join(&snapshot.file);
    if path.exists() {
        Ok(())
    } else {
        slot_files::write_file(server, &path, &snapshot.content)
    }
}

/// The WAL position of a snapshot, from the name of its file such as `0-3000028.snap`.
fn position(file: &str) -> Option<Lsn> {
    file.strip_suffix(".snap")?.replace('-', "/").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_named_after_its_position() {
        assert_eq!(position("2-30000F8.snap"), Some(Lsn(0x2_0300_00F8)));
        for other in [
            "2-30000F8.snap.77.tmp",
            "x.snap",
            "../2-3.snap",
            "2-30000F8",
        ] {
            assert_eq!(position(other), None, "{other}");
        }
    }
}
