//! The paths of pgherd's own directories. They are next to the data directory, or inside it if it
//! cannot be renamed.

use pgherd_types::{Error, err};
use rustix::fs::{Access, access};
use std::fs;
use std::path::{Path, PathBuf};

/// The name of the state directory is that of the data directory with this suffix.
const SUFFIX: &str = ".pgherd";

/// The default path of the state directory: the path of the data directory with the suffix
/// `.pgherd`.
pub fn state_dir(data_dir: &Path) -> PathBuf {
    // `components` removes a slash at the end, which would put the state directory inside.
    let mut path = data_dir.components().as_path().as_os_str().to_owned();
    path.push(SUFFIX);
    PathBuf::from(path)
}

/// The directory in which pgherd stages a base backup or a new cluster before it replaces the data
/// directory.
pub fn staging_dir(data_dir: &Path) -> PathBuf {
    name_for_copy(data_dir, "clone")
}

/// Name prefix of staged and replaced directories inside the data directory.
pub(crate) const INSIDE: &str = ".pgherd.";
/// Name prefix of staged and replaced directories inside a WAL directory. Only WAL is moved into
/// and out of them, because the directory may contain other files.
pub(crate) const WAL_INSIDE: &str = ".pgherd.wal.";

/// Is it impossible to rename this directory? It may be a mount point, or its parent may not be
/// writable.
pub fn is_fixed(dir: &Path) -> bool {
    dir.is_dir() && (is_mount_point(dir) || !dir.parent().is_some_and(is_writable))
}

/// May this process create and remove entries in the directory?
pub fn is_writable(dir: &Path) -> bool {
    access(dir, Access::WRITE_OK | Access::EXEC_OK).is_ok()
}

/// Why this process cannot create the directory, or cannot write in an existing one.
pub fn uncreatable_reason(dir: &Path) -> Option<Error> {
    let existing = dir
        .ancestors()
        .find(|ancestor| ancestor.exists() && !ancestor.as_os_str().is_empty())?;
    if is_writable(existing) {
        return None;
    }
    let hint = "the user that runs pgherd needs write permission there";
    Some(if existing == dir {
        err!("{} is not writable; {hint}", dir.display())
    } else {
        err!(
            "{} does not exist and cannot be created in {}; {hint}",
            dir.display(),
            existing.display()
        )
    })
}

pub fn is_mount_point(path: &Path) -> bool {
    mounts_within(path).iter().any(|mount| mount == path)
}

/// The mount points at and below a canonical path.
pub fn mounts_within(path: &Path) -> Vec<PathBuf> {
    let mut mounts = mount_points(&fs::read("/proc/self/mountinfo").unwrap_or_default());
    mounts.retain(|mount| mount.starts_with(path));
    mounts
}

/// Whether a process has `dir` on a read-only mount. Unlike `/proc/PID/root`, its mount table is
/// readable even if the process has capabilities.
pub(crate) fn is_read_only_for(pid: u32, dir: &Path) -> Option<bool> {
    let dir = dir.canonicalize().ok()?;
    let mountinfo = fs::read(format!("/proc/{pid}/mountinfo")).ok()?;
    let text = String::from_utf8_lossy(&mountinfo);
    // Of several mounts on one path, the last is visible.
    let (line, _) = text
        .lines()
        .zip(mount_points(&mountinfo))
        .filter(|(_, mount)| dir.starts_with(mount))
        .max_by_key(|(_, mount)| mount.components().count())?;
    // The options of the mount, and those of its file system.
    let options = [line.split(' ').nth(5)?, line.rsplit(' ').next()?];
    Some(options.iter().any(|it| it.split(',').next() == Some("ro")))
}

fn mount_points(mountinfo: &[u8]) -> Vec<PathBuf> {
    let text = String::from_utf8_lossy(mountinfo);
    let unescaped = |field: &str| {
        [
            ("\\040", " "),
            ("\\011", "\t"),
            ("\\012", "\n"),
            ("\\134", "\\"),
        ]
        .iter()
        .fold(field.to_owned(), |path, (code, text)| {
            path.replace(code, text)
        })
    };
    text.lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(|field| unescaped(field).into())
        .collect()
}

/// `<dir>.<word>`, or `<dir>/.pgherd.<word>` if the directory cannot be renamed.
pub fn name_for_copy(dir: &Path, word: &str) -> PathBuf {
    if is_fixed(dir) {
        return dir.join(format!("{INSIDE}{word}"));
    }
    // `components` removes a slash at the end, which would put the copy inside.
    let mut name = dir.components().as_path().as_os_str().to_owned();
    name.push(".");
    name.push(word);
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_mount_points_are_decoded() {
        let text =
            b"36 35 98:0 / /data/my\\040db/pg_wal rw - ext4 /dev/sdb rw\n37 35 0:1 / /a\\134b rw";
        assert_eq!(
            mount_points(text),
            ["/data/my db/pg_wal", "/a\\b"].map(PathBuf::from)
        );
    }

    #[test]
    fn the_directories_are_next_to_the_data_directory() {
        for data_dir in ["/data/pg", "/data/pg/", "/data//pg/."] {
            assert_eq!(state_dir(Path::new(data_dir)), Path::new("/data/pg.pgherd"));
            assert_eq!(
                staging_dir(Path::new(data_dir)),
                Path::new("/data/pg.clone")
            );
        }
    }
}
