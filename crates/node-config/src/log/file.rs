//! The location and rotation of the log file.

use rustix::fs::{Access, access};
use std::path::PathBuf;

/// Patroni's file name, which log processing tools expect.
pub const NAME: &str = "patroni.log";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileOptions {
    pub directory: PathBuf,
    /// The file size that triggers rotation. 0 disables rotation.
    pub bytes: u64,
    /// The number of rotated files to keep.
    pub kept: usize,
    /// The permissions of new files. With `None`, the process's umask applies.
    pub mode: Option<u32>,
}

impl FileOptions {
    /// Returns an error message if the file exists but is not writable.
    pub fn unwritable_reason(&self) -> Option<String> {
        let path = self.directory.join(NAME);
        if !path.exists() {
            return None;
        }
        let error = access(&path, Access::WRITE_OK).err()?;
        Some(format!("{} is not writable: {error}", path.display()))
    }
}
