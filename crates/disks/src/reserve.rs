//! A file that reserves disk space, so that a server can be started or promoted on a full volume.
//! It exists only while a volume is low on space, and costs nothing otherwise.

use crate::{free_bytes, place};
use pgherd_types::DiskUse;
use rustix::fs::{FallocateFlags, FsWord, fallocate, fstatfs};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The size, unless that is more than a tenth of the volume.
const BYTES: u64 = 128 << 20;
/// A promotion needs a new WAL segment, and its checkpoint may need another.
const NEEDED_BYTES: u64 = 32 << 20;
/// The file is created while the free space is this multiple of its size. The lower bound keeps a
/// released reserve from being taken back at once.
const CREATED_AT: std::ops::Range<u64> = 3..16;
const REMOVED_AT: u64 = 32;
/// There, `fallocate` reserves nothing, and zeros are compressed.
const ZFS_SUPER_MAGIC: FsWord = 0x2fc1_2fc1;
/// A longer write could be taken for a stall of the disk.
const FILL_STEP_BYTES: u64 = 8 << 20;

/// Creates or removes the file, depending on the free space.
pub(crate) fn maintain(file: &Path, free_bytes: u64, total_bytes: u64) -> io::Result<()> {
    let bytes = BYTES.min(total_bytes / 10).max(1);
    let multiple = free_bytes / bytes;
    match fs::metadata(file) {
        Ok(_) if multiple >= REMOVED_AT => fs::remove_file(file),
        Ok(found) if found.len() >= bytes => Ok(()),
        _ if CREATED_AT.contains(&multiple) => {
            let mut options = OpenOptions::new();
            let mut file = options.append(true).create(true).mode(0o600).open(file)?;
            match fstatfs(&file)?.f_type {
                ZFS_SUPER_MAGIC => fill(&mut file, bytes),
                _ => Ok(fallocate(&file, FallocateFlags::empty(), 0, bytes)?),
            }
        }
        _ => Ok(()),
    }
}

/// Appends random data, up to one step closer to this size.
fn fill(file: &mut File, bytes: u64) -> io::Result<()> {
    let missing = bytes.saturating_sub(file.metadata()?.len());
    let mut random = File::open("/dev/urandom")?.take(missing.min(FILL_STEP_BYTES));
    io::copy(&mut random, file).map(drop)
}

/// Whether the file system of this path is too full for a start or a promotion.
pub fn is_needed(path: &Path) -> bool {
    free_bytes(path).is_ok_and(|free| free < NEEDED_BYTES)
}

/// Removes the files of the volumes that need their space, and returns them.
pub fn release(data_dir: &Path, state_dir: &Path) -> Vec<PathBuf> {
    [DiskUse::Data, DiskUse::Wal]
        .into_iter()
        .filter_map(|holds| Some(place::find(holds, data_dir, state_dir).ok()??.reserve))
        .filter(|file| is_needed(file) && fs::remove_file(file).is_ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_filled_in_steps() {
        let mut file = tempfile::tempfile().unwrap();
        let sizes = [(); 3].map(|()| {
            fill(&mut file, FILL_STEP_BYTES + 5).unwrap();
            file.metadata().unwrap().len() - FILL_STEP_BYTES
        });
        assert_eq!(sizes, [0, 5, 5]);
    }

    #[test]
    fn the_reserve_exists_only_while_space_is_low() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("reserve");
        let size_at = |free_multiple: u64| {
            maintain(&file, free_multiple * 4096, 10 * 4096).unwrap();
            fs::metadata(&file).ok().map(|found| found.len())
        };
        let kept = Some(4096);
        assert_eq!(
            [16, 2, 15, 0, 31, 32].map(size_at),
            [None, None, kept, kept, kept, None]
        );
    }
}
