//! Flushes a new data directory to disk. initdb and pg_basebackup flush each file, which takes most
//! of their time if there are many small files. pgherd calls `syncfs` once for each file system, as
//! `--sync-method=syncfs` of PostgreSQL 17 does.
//!
//! This needs Linux 5.8: older kernels do not report write errors (PostgreSQL manual,
//! `recovery_init_sync_method`).

use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use rustix::fs::{fstat, syncfs};
use rustix::system::uname;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

/// With this option initdb and pg_basebackup do not flush their files.
pub(crate) const NO_SYNC: &str = "--no-sync";
/// If the user has set one of these options, pgherd leaves flushing to initdb or pg_basebackup.
const USER_OPTIONS: [&str; 3] = ["no-sync", "nosync", "sync-method"];

/// Given these options, does pgherd flush the files instead of the tool?
pub(crate) fn is_done_by_pgherd(options: &[(String, Option<String>)]) -> bool {
    let is_set_by_user = options
        .iter()
        .any(|(name, _)| USER_OPTIONS.contains(&name.as_str()));
    !is_set_by_user && uname().release().to_str().is_ok_and(reports_errors)
}

/// Does `syncfs` of this kernel release, such as `6.1.0-13-amd64`, report write errors?
fn reports_errors(release: &str) -> bool {
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map(str::parse::<u32>);
    matches!((numbers.next(), numbers.next()), (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= (5, 8))
}

/// This parameter decides how a server flushes its data before recovery.
const INIT_SYNC: &str = "recovery_init_sync_method";
const INIT_SYNC_SINCE: u32 = 14;

/// Flushes a base backup, so that its first start does not have to flush each file.
pub(crate) fn copy(server: &Postgres, directory: &Path) -> Outcome<()> {
    data(directory)?;
    server.data_copy.is_flushed.store(true, Ordering::Relaxed);
    Ok(())
}

/// The options for the first start on a flushed base backup. PostgreSQL treats a base backup like a
/// crashed cluster and flushes all files first, which is fast with `syncfs`. Returns nothing for
/// later starts, or if the user has set the parameter.
pub(crate) fn first_start(
    server: &Postgres,
    major_version: Option<u32>,
) -> &'static [(&'static str, &'static str)] {
    let is_flushed = server.data_copy.is_flushed.swap(false, Ordering::Relaxed);
    let is_supported = major_version.is_some_and(|version| version >= INIT_SYNC_SINCE);
    let is_set_by_user = server.config().parameters.contains_key(INIT_SYNC);
    if is_flushed && is_supported && !is_set_by_user {
        &[(INIT_SYNC, "syncfs")]
    } else {
        &[]
    }
}

/// Flushes the file systems of a data directory, its WAL and its tablespaces.
pub fn data(directory: &Path) -> Outcome<()> {
    let mut flushed = BTreeSet::new();
    let places =
        places(directory).tried(|| format!("list the tablespaces of {}", directory.display()))?;
    for place in places {
        flush(&place, &mut flushed)
            .tried(|| format!("flush the file system of {}", place.display()))?;
    }
    Ok(())
}

fn places(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut places = vec![directory.to_owned(), directory.join("pg_wal")];
    for tablespace in fs::read_dir(directory.join("pg_tblspc"))? {
        places.push(tablespace?.path());
    }
    Ok(places)
}

fn flush(place: &Path, flushed: &mut BTreeSet<u64>) -> io::Result<()> {
    let place = File::open(place)?;
    if flushed.insert(fstat(&place)?.st_dev) {
        syncfs(&place)?;
    }
    Ok(())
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
    fn every_file_system_is_flushed_once_and_a_missing_directory_is_an_error() {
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
        std::os::unix::fs::symlink("/proc", directory.join("pg_tblspc/2")).unwrap();
        data(directory).unwrap();
        let mut flushed = BTreeSet::new();
        for place in places(directory).unwrap() {
            flush(&place, &mut flushed).unwrap();
        }
        assert_eq!(flushed.len(), 2, "the tablespace is on another file system");
    }
}
