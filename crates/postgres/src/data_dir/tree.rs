//! Lists a directory recursively, and removes selected files from it.

use crate::process::error::Outcome;
use crate::server::entries::is_server_file;
use crate::server::files;
use crate::settings::paths::mounts_within;
use std::fs::{self, FileType};
use std::path::{Path, PathBuf};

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

/// The contents of a directory, with relative paths. Links are not followed.
#[derive(Default)]
pub(crate) struct Tree {
    /// Each directory precedes its subdirectories.
    pub directories: Vec<PathBuf>,
    /// Includes the directories that cannot be read.
    pub files: Vec<(PathBuf, FileType)>,
}

impl Tree {
    /// `includes` selects top-level entries. Entries may disappear while a server is running.
    pub fn read(dir: &Path, includes: impl Fn(&Path) -> bool) -> Outcome<Self> {
        let (mut tree, mut pending) = (Self::default(), vec![PathBuf::new()]);
        while let Some(parent) = pending.pop() {
            for entry in files::entries(&dir.join(&parent))? {
                let path = parent.join(entry.file_name());
                let is_included = !parent.as_os_str().is_empty() || includes(&path);
                match files::if_present(&entry.path(), entry.file_type())? {
                    Some(kind)
                        if is_included && kind.is_dir() && fs::read_dir(entry.path()).is_ok() =>
                    {
                        tree.directories.push(path.clone());
                        pending.push(path);
                    }
                    Some(kind) if is_included => tree.files.push((path, kind)),
                    Some(_) | None => {}
                }
            }
        }
        Ok(tree)
    }
}
