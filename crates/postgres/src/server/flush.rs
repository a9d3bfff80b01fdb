//! Flushes a data directory to disk. PostgreSQL and its tools flush each file, changed or not, which
//! takes most of their time if there are many files. `syncfs` needs one call for each file system,
//! but also waits for what other processes have written there.
//!
//! This needs Linux 5.8: older kernels do not report write errors (PostgreSQL manual,
//! `recovery_init_sync_method`). Where `syncfs` is not sufficient, each file is flushed.

use crate::process::error::{Outcome, Tried};
use crate::server::tree::Tree;
use crate::settings::paths::mounts_within;
use rustix::fs::{FsWord, statfs, syncfs};
use rustix::system::uname;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// With this option initdb, pg_basebackup and pg_rewind do not flush their files.
pub(crate) const NO_SYNC: &str = "--no-sync";
/// If the user has set one of these options, pgherd leaves flushing to the tool.
const USER_OPTIONS: [&str; 3] = ["no-sync", "nosync", "sync-method"];
/// This parameter decides how a server flushes its data directory before recovery.
pub const INIT_SYNC: &str = "recovery_init_sync_method";
pub(crate) const INIT_SYNC_SINCE: u32 = 14;
/// The kernel does not pass `syncfs` on to the daemon of such a file system.
const FUSE_SUPER_MAGIC: FsWord = 0x6573_5546;
/// `syncfs` can succeed on a suspended pool, without writing anything.
const ZFS_SUPER_MAGIC: FsWord = 0x2fc1_2fc1;

/// Given these options, does pgherd flush the files instead of the tool?
pub(crate) fn is_done_by_pgherd(options: &[(String, Option<String>)]) -> bool {
    let is_set_by_user = options
        .iter()
        .any(|(name, _)| USER_OPTIONS.contains(&name.as_str()));
    !is_set_by_user && kernel_reports_errors()
}

fn kernel_reports_errors() -> bool {
    uname().release().to_str().is_ok_and(reports_errors)
}

/// Does `syncfs` of this kernel release, such as `6.1.0-13-amd64`, report write errors?
fn reports_errors(release: &str) -> bool {
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map(str::parse::<u32>);
    matches!((numbers.next(), numbers.next()), (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= (5, 8))
}

/// Is `syncfs` as durable for this data directory as a flush of each file? PostgreSQL does not call
/// it for a volume that is mounted inside the directory, even on `pg_wal`. This function does not
/// access the tablespaces, because one that hangs must not block a configuration change.
pub(crate) fn is_syncfs_sufficient(directory: &Path) -> bool {
    let Ok(directory) = directory.canonicalize() else {
        return false;
    };
    kernel_reports_errors()
        && statfs(&directory)
            .is_ok_and(|volume| ![FUSE_SUPER_MAGIC, ZFS_SUPER_MAGIC].contains(&volume.f_type))
        && mounts_within(&directory)
            .iter()
            .all(|mount| *mount == directory)
}

/// Flushes the file systems of a data directory, its WAL and its tablespaces.
pub fn data(directory: &Path) -> Outcome<()> {
    FileSystems::of(directory)?.flush()
}

/// The open data directory, WAL directory and tablespaces, by path. `syncfs` reports every
/// write error since the directory was opened, but an earlier one only if no other process has
/// received it. On a shared file system, open them before the files are written.
#[derive(Default)]
pub(crate) struct FileSystems(BTreeMap<PathBuf, File>);

impl FileSystems {
    pub fn of(directory: &Path) -> Outcome<Self> {
        Self::default().with(directory)
    }

    /// Adds the file systems that the data directory has now.
    pub fn with(mut self, directory: &Path) -> Outcome<Self> {
        let places = places(directory)
            .tried(|| format!("list the tablespaces of {}", directory.display()))?;
        for place in places {
            let file = File::open(&place).tried(|| format!("open {}", place.display()))?;
            self.0.entry(place).or_insert(file);
        }
        Ok(self)
    }

    /// A second `syncfs` of the same file system has nothing to write.
    pub fn flush(self) -> Outcome<()> {
        self.0
            .into_iter()
            .try_for_each(|(place, file)| match is_syncfs_sufficient(&place) {
                true => syncfs(file)
                    .map_err(io::Error::from)
                    .tried(|| format!("flush the file system of {}", place.display())),
                false => flush_each_file(&place),
            })
    }
}

fn flush_each_file(directory: &Path) -> Outcome<()> {
    let Tree { directories, files } = Tree::read(directory, |_| true)?;
    let files = files.into_iter().filter(|(_, kind)| kind.is_file());
    let all = files.map(|(path, _)| path).chain(directories);
    all.chain([PathBuf::new()]).try_for_each(|path| {
        let path = directory.join(path);
        let flushed = File::open(&path).and_then(|file| file.sync_all());
        flushed.tried(|| format!("flush {}", path.display()))
    })
}

fn places(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut places = vec![directory.to_owned(), directory.join("pg_wal")];
    for tablespace in fs::read_dir(directory.join("pg_tblspc"))? {
        places.push(tablespace?.path());
    }
    Ok(places)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_that_do_not_report_write_errors_are_not_trusted() {
        for (release, trusted) in [
            ("6.1.0-13-amd64", true),
            ("5.8", true),
            ("5.10.0", true),
            ("5.7.19", false),
            ("4.18.0-553.el8", false),
            ("x", false),
        ] {
            assert_eq!(reports_errors(release), trusted, "{release}");
        }
        assert!(
            !is_done_by_pgherd(&[("sync-method".to_owned(), Some("fsync".to_owned()))]),
            "the user has chosen a sync method"
        );
    }

    #[test]
    fn every_tablespace_is_flushed_and_a_missing_directory_is_an_error() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        fs::create_dir_all(directory.join("pg_wal")).unwrap();
        let cause = data(directory).unwrap_err().to_string();
        assert!(cause.contains("tablespaces"), "{cause}");
        fs::create_dir_all(directory.join("pg_tblspc")).unwrap();
        std::os::unix::fs::symlink("/no/such/tablespace", directory.join("pg_tblspc/1")).unwrap();
        let cause = data(directory).unwrap_err().to_string();
        assert!(cause.contains("pg_tblspc/1"), "{cause}");
        fs::remove_file(directory.join("pg_tblspc/1")).unwrap();
        data(directory).unwrap();
        fs::write(directory.join("pg_wal/segment"), "").unwrap();
        flush_each_file(directory).unwrap();
        // These files cannot be flushed.
        std::os::unix::fs::symlink("/proc/sys/kernel/random", directory.join("pg_tblspc/2"))
            .unwrap();
        assert!(flush_each_file(&directory.join("pg_tblspc/2")).is_err());
    }

    #[test]
    fn syncfs_is_not_sufficient_for_a_directory_that_contains_a_mount() {
        let temporary = tempfile::tempdir().unwrap();
        assert_eq!(
            is_syncfs_sufficient(temporary.path()),
            kernel_reports_errors()
        );
        assert!(!is_syncfs_sufficient(Path::new("/")));
    }
}
