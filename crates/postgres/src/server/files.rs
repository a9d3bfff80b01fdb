//! File system calls that distinguish a missing file from an error.
//!
//! `Path::exists` and `Path::is_dir` return false on any error, including `EIO` and `ESTALE`. Use
//! these functions wherever a missing file permits pgherd to create, replace, remove or start
//! something.

use crate::process::error::{Outcome, Tried};
use std::fs::{self, DirEntry, Metadata};
use std::io::{self, ErrorKind};
use std::path::Path;

/// The result of reading `path`, or `None` if the path does not exist.
pub fn if_present<T>(path: &Path, result: io::Result<T>) -> Outcome<Option<T>> {
    match result {
        Err(e) if is_missing(&e) => Ok(None),
        other => other.map(Some).tried(|| format!("read {}", path.display())),
    }
}

/// Follows symbolic links.
pub fn metadata(path: &Path) -> Outcome<Option<Metadata>> {
    if_present(path, fs::metadata(path))
}

/// False for a dangling symbolic link.
pub fn exists(path: &Path) -> Outcome<bool> {
    Ok(metadata(path)?.is_some())
}

/// True even for a dangling symbolic link.
pub fn entry_exists(path: &Path) -> Outcome<bool> {
    Ok(if_present(path, path.symlink_metadata())?.is_some())
}

pub fn read(path: &Path) -> Outcome<Option<Vec<u8>>> {
    if_present(path, fs::read(path))
}

/// A missing directory has no entries.
pub fn entries(dir: &Path) -> Outcome<Vec<DirEntry>> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect);
    Ok(if_present(dir, entries)?.unwrap_or_default())
}

/// Removes a file or a link if it exists. For database files, use `data_dir/removal.rs`.
pub fn remove(path: &Path) -> Outcome<()> {
    match fs::remove_file(path) {
        Err(e) if is_missing(&e) => Ok(()),
        other => other.tried(|| format!("remove {}", path.display())),
    }
}

pub(crate) fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Replaces a file with a link to itself, so that reading it fails, even for root.
#[cfg(test)]
pub(crate) fn make_unreadable(path: &Path) {
    let _ = fs::remove_file(path);
    std::os::unix::fs::symlink(path, path).unwrap();
}

/// Yields nothing for a directory that is missing or unreadable.
pub fn readable_entries(dir: impl AsRef<Path>) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    #[test]
    fn only_two_errors_mean_that_a_file_is_missing() {
        for errno in (1..=133).map(Errno::from_raw_os_error) {
            let result = if_present::<()>(Path::new("/data"), Err(errno.into()));
            let is_missing = errno == Errno::NOENT || errno == Errno::NOTDIR;
            assert_eq!(result.is_ok(), is_missing, "{errno}");
        }
    }
}
