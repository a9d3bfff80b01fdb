//! Caches the output of `pg_controldata` while the control file is unchanged. PostgreSQL writes
//! that file rarely, mostly at checkpoints, and spawning a process costs more than observing a
//! running server.

use crate::server::control_data::ControlFile;
use crate::settings::options::PostgresOptions;
use parking_lot::Mutex;
use pgherd_types::Result;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// PostgreSQL keeps the control data within one disk sector. The rest of the file is padding.
const CONTROL_DATA_BYTES: u64 = 512;

/// The last output, and the state of the control file from which it was read.
#[derive(Debug, Default)]
pub(crate) struct KnownControl(Mutex<Option<(Stamp, ControlFile)>>);

/// Identifies a version of the control file. It includes the content, because two changes within
/// one clock tick have the same timestamp.
#[derive(PartialEq, Eq, Debug)]
struct Stamp {
    device: u64,
    inode: u64,
    changed: (i64, i64),
    content: Vec<u8>,
}

impl Stamp {
    fn of(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let mut content = Vec::new();
        file.take(CONTROL_DATA_BYTES).read_to_end(&mut content)?;
        Ok(Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
            content,
        })
    }
}

impl KnownControl {
    /// Returns the contents of the control file. Runs `pg_controldata` only if the file has
    /// changed. When a server exits, several callers arrive at once: the first runs the command,
    /// and the others wait for its result.
    pub fn read(&self, options: &PostgresOptions) -> Result<ControlFile> {
        let mut known = self.0.lock();
        let path = options.data_dir.join("global/pg_control");
        let stamp = Stamp::of(&path).ok();
        if let (Some(stamp), Some((known_stamp, file))) = (&stamp, &*known)
            && known_stamp == stamp
        {
            return Ok(file.clone());
        }
        let file = ControlFile::read(options)?;
        let is_unchanged = |stamp: &Stamp| Stamp::of(&path).is_ok_and(|now| now == *stamp);
        *known = stamp
            .filter(is_unchanged)
            .map(|stamp| (stamp, file.clone()));
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn every_change_and_every_other_file_has_a_different_stamp() {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path();
        let (path, other) = (home.join("a"), home.join("b"));
        fs::write(&path, "1").unwrap();
        let first = Stamp::of(&path).unwrap();
        assert_eq!(Stamp::of(&path).unwrap(), first);
        fs::copy(&path, &other).unwrap();
        let file = fs::File::options().write(true).open(&other).unwrap();
        file.set_modified(fs::metadata(&path).unwrap().modified().unwrap())
            .unwrap();
        fs::rename(&other, &path).unwrap();
        assert_ne!(
            Stamp::of(&path).unwrap(),
            first,
            "a different file with the same age and size"
        );
        let before = Stamp::of(&path).unwrap();
        fs::write(&path, "2").unwrap();
        let within_one_tick = Stamp {
            changed: before.changed,
            ..Stamp::of(&path).unwrap()
        };
        assert_ne!(within_one_tick, before);
        assert!(Stamp::of(&other).is_err());
    }
}
