//! The only module that deletes database files: data directories, WAL, tablespaces, replication
//! slots, and copies of them. The callers decide what is dispensable. No function follows a symbolic
//! link inside a directory, or empties a volume that is mounted there.
//!
//! Markers, logs, links and configuration files are removed with `files::remove`. `tests/tidy.rs`
//! checks that other modules do not call the standard library instead.

use crate::process::error::{Outcome, Tried};
use crate::server::control_data::is_data;
use crate::server::entries::is_server_file;
use crate::server::files;
use crate::server::tree::{Selection, Tree, selected_entries};
use crate::settings::paths::{is_fixed, mounts_within};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Removes a file, or a directory with all its contents. The path may be missing.
pub fn remove_entry(path: &Path) -> Outcome<()> {
    match files::if_present(path, path.symlink_metadata())? {
        Some(found) if found.is_dir() => require_no_mounts(path)
            .and_then(|()| fs::remove_dir_all(path))
            .tried(|| format!("remove {}", path.display())),
        _ => files::remove(path),
    }
}

/// Removes a directory without following its links. The links of a replaced data directory point to
/// the files of its replacement.
pub fn remove_plainly(dir: &Path) -> Outcome<()> {
    remove(dir).tried(|| format!("remove {}", dir.display()))
}

/// Removes a directory, or its content if it cannot be removed itself. Does not follow links.
fn remove(dir: &Path) -> io::Result<()> {
    require_no_mounts(dir)?;
    let removed = if is_fixed(dir) {
        remove_selected(dir, &is_data)
    } else {
        fs::remove_dir_all(dir)
    };
    match removed {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Removes the selected entries of a directory. Does not follow links.
pub(crate) fn remove_selected(dir: &Path, selects: Selection<'_>) -> io::Result<()> {
    require_no_mounts(dir)?;
    let entries = match selected_entries(dir, selects) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    for entry in entries {
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Removes the selected files, and all directories that are empty then. Returns the other files and
/// the mount points.
pub(crate) fn remove_if(
    dir: &Path,
    is_selected: impl Fn(&Path) -> Outcome<bool>,
) -> Outcome<Vec<PathBuf>> {
    let mut kept = mounts_within(dir);
    if !kept.is_empty() {
        return Ok(kept);
    }
    let tree = Tree::read(dir, |_| true)?;
    for (path, kind) in tree.files {
        let file = dir.join(&path);
        let is_special = !(kind.is_file() || kind.is_symlink() || kind.is_dir());
        let is_removed = (is_special || is_selected(&path)?)
            && files::if_present(&file, fs::remove_file(&file)).is_ok();
        if !is_removed {
            kept.push(path);
        }
    }
    for path in tree.directories.iter().rev() {
        let _ = fs::remove_dir(dir.join(path));
    }
    let _ = fs::remove_dir(dir);
    Ok(kept)
}

/// Removes PostgreSQL's files from a directory that corresponds to `part` of a data directory, such
/// as `pg_wal`. Returns the other files.
pub(crate) fn remove_server_files(dir: &Path, part: &Path) -> Outcome<Vec<PathBuf>> {
    remove_if(dir, |path| Ok(is_server_file(&part.join(path))))
}

/// A volume that is mounted inside a directory is never emptied.
fn require_no_mounts(dir: &Path) -> io::Result<()> {
    match mounts_within(dir).iter().find(|mount| *mount != dir) {
        Some(mount) => Err(io::Error::other(format!(
            "{} is a mount point",
            mount.display()
        ))),
        None => Ok(()),
    }
}
