//! Replaces small files atomically: a reader sees the old content or the new content, also after a
//! crash. The content is written to `<name>.new`, which is then renamed.
//!
//! The temporary name is fixed, so crashes leave at most one temporary file for each state file,
//! and the next write removes it. Threads that write the same path therefore take turns. Each file
//! must be written by only one process.

pub mod names;
mod write_lock;

use crate::write_lock::WriteLock;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{ErrorKind, Result, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// The path of a file and the way in which it is written.
#[derive(Clone, Debug)]
pub struct StateFile {
    path: PathBuf,
    is_durable: bool,
    access: Access,
}

#[derive(Clone, Copy, Debug)]
enum Access {
    Umask,
    Exact {
        mode: u32,
        owner: Option<(u32, u32)>,
        group: Option<u32>,
    },
}

impl StateFile {
    /// A file that survives a power failure: a write returns after `fsync` of the file and of its
    /// directory.
    pub fn durable(path: impl Into<PathBuf>) -> Self {
        Self {
            is_durable: true,
            ..Self::unsynced(path)
        }
    }

    /// A file that survives a crash of the process, but not of the operating system. A write does
    /// not call `fsync`.
    pub fn unsynced(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            is_durable: false,
            access: Access::Umask,
        }
    }

    /// Gives the file mode 0600 and this uid and gid. With `None`, the writer is the owner.
    pub fn private(self, owner: Option<(u32, u32)>) -> Self {
        self.with_mode(0o600, owner, None)
    }

    /// Gives the file mode 0644, regardless of the umask.
    pub fn world_readable(self) -> Self {
        self.with_mode(0o644, None, None)
    }

    /// Gives the file this mode, regardless of the umask. `group` overrides the gid of `owner`. If
    /// the writer may not assign that group, the file's group gets no more access than other users.
    pub fn with_mode(self, mode: u32, owner: Option<(u32, u32)>, group: Option<u32>) -> Self {
        Self {
            access: Access::Exact { mode, owner, group },
            ..self
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the content. After an error the file has its old content, unless only the `fsync`
    /// of the directory has failed.
    pub fn write(&self, content: impl AsRef<[u8]>) -> Result<()> {
        let _lock = WriteLock::acquire(&self.path);
        self.stage(content.as_ref())
            .and_then(|()| self.publish())
            .inspect_err(|_| _ = fs::remove_file(self.temporary_path()))
    }

    /// Tests whether the temporary file can be written, without changing the file itself.
    pub fn probe(&self) -> Result<()> {
        let _lock = WriteLock::acquire(&self.path);
        let staged = self.stage(b"\n");
        staged.and(fs::remove_file(self.temporary_path()))
    }

    /// Removes the file if it exists. The removal is not synced, even for a durable file.
    pub fn remove(&self) -> Result<()> {
        match fs::remove_file(&self.path) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn temporary_path(&self) -> PathBuf {
        let mut path = self.path.as_os_str().to_owned();
        path.push(".new");
        path.into()
    }

    /// Writes the temporary file.
    fn stage(&self, content: &[u8]) -> Result<()> {
        let mut file = self.create_temporary()?;
        file.write_all(content)?;
        if let Access::Exact { mode, owner, group } = self.access {
            if let Some((uid, gid)) = owner {
                fchown(&file, Some(uid), Some(gid))?;
            }
            let has_group = group.is_none() || fchown(&file, None, group).is_ok();
            let mode = if has_group {
                mode
            } else {
                mode & (0o707 | (mode & 0o007) << 3)
            };
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        if self.is_durable {
            file.sync_all()?;
        }
        Ok(())
    }

    /// An existing file is never reused, because it may have another mode or be a symbolic link.
    fn create_temporary(&self) -> Result<File> {
        let path = self.temporary_path();
        let mut options = OpenOptions::new();
        options.write(true).create_new(true);
        if let Access::Exact { .. } = self.access {
            options.mode(0o600);
        }
        match options.open(&path) {
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {
                fs::remove_file(&path)?;
                options.open(&path)
            }
            result => result,
        }
    }

    /// Renames the temporary file.
    fn publish(&self) -> Result<()> {
        fs::rename(self.temporary_path(), &self.path)?;
        match self.path.parent() {
            Some(directory) if self.is_durable => File::open(directory)?.sync_all(),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::failing_fsync::with_failing_fsync;
    use pgherd_testkit::postgres::TestDir;
    use std::os::unix::fs::{MetadataExt, symlink};
    use std::sync::Barrier;

    fn content(file: &StateFile) -> String {
        fs::read_to_string(file.path()).unwrap()
    }

    fn file_count(directory: &TestDir) -> usize {
        fs::read_dir(directory.path()).unwrap().count()
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn concurrent_writers_all_succeed_and_publish_complete_content() {
        let directory = TestDir::new();
        let path = directory.path().join("file");
        let versions = ["a", "b", "c", "d"].map(|letter| letter.repeat(100_000));
        let start = Barrier::new(versions.len());
        std::thread::scope(|scope| {
            for version in &versions {
                scope.spawn(|| {
                    let file = StateFile::unsynced(&path);
                    start.wait();
                    for _ in 0..300 {
                        file.write(version.as_str()).unwrap();
                        assert!(versions.contains(&content(&file)), "partial content");
                    }
                });
            }
        });
        assert_eq!(file_count(&directory), 1);
    }

    #[test]
    fn files_that_differ_only_in_their_extension_have_separate_temporary_files() {
        let (a, b) = (
            StateFile::unsynced("webhook.a"),
            StateFile::unsynced("webhook.b"),
        );
        assert_ne!(a.temporary_path(), b.temporary_path());
    }

    #[test]
    fn the_next_write_removes_a_temporary_file_left_by_a_crash() {
        let directory = TestDir::new();
        let file = StateFile::durable(directory.path().join("file"));
        for _ in 0..3 {
            file.stage(b"interrupted").unwrap();
        }
        assert_eq!(file_count(&directory), 1);
        file.write("new").unwrap();
        assert_eq!((content(&file), file_count(&directory)), ("new".into(), 1));
    }

    #[test]
    fn a_symbolic_link_at_the_temporary_path_is_not_followed() {
        let directory = TestDir::new();
        let file = StateFile::unsynced(directory.path().join("file"));
        let other = StateFile::unsynced(directory.path().join("other"));
        other.write("other").unwrap();
        symlink(other.path(), file.temporary_path()).unwrap();
        file.write("new").unwrap();
        assert_eq!([content(&file), content(&other)], ["new", "other"]);
    }

    #[test]
    fn a_durable_file_is_replaced_only_after_fsync() {
        let directory = TestDir::new();
        let file = StateFile::durable(directory.path().join("file"));
        file.write("old").unwrap();
        assert!(with_failing_fsync(|| file.write("new")).is_err());
        assert_eq!((content(&file), file_count(&directory)), ("old".into(), 1));
    }

    #[test]
    fn the_directory_of_a_durable_file_is_synced_after_the_rename() {
        let directory = TestDir::new();
        let file = StateFile::durable(directory.path().join("file"));
        file.stage(b"new").unwrap();
        assert!(with_failing_fsync(|| file.publish()).is_err());
        assert_eq!(content(&file), "new");
    }

    #[test]
    fn an_unsynced_file_is_written_without_fsync() {
        let directory = TestDir::new();
        let file = StateFile::unsynced(directory.path().join("file"));
        with_failing_fsync(|| file.write("new")).unwrap();
        assert_eq!(content(&file), "new");
    }

    #[test]
    fn the_mode_is_set_on_every_write() {
        let directory = TestDir::new();
        let (path, plain) = (
            directory.path().join("file"),
            directory.path().join("plain"),
        );
        fs::write(&plain, "").unwrap();
        let file = StateFile::unsynced(&path);
        for (file, expected) in [
            (file.clone().world_readable(), 0o644),
            (file.clone().private(None), 0o600),
            (file, mode(&plain)),
        ] {
            file.write("").unwrap();
            assert_eq!(mode(&path), expected, "{file:?}");
        }
    }

    #[test]
    fn removing_a_missing_file_succeeds() {
        let directory = TestDir::new();
        let file = StateFile::unsynced(directory.path().join("file"));
        file.write("").unwrap();
        file.remove().unwrap();
        file.remove().unwrap();
        assert_eq!(file_count(&directory), 0);
    }
}
