//! Lists the contents of a directory.

use crate::process::error::Outcome;
use crate::server::files;
use std::ffi::OsStr;
use std::fs::{self, DirEntry, FileType};
use std::io;
use std::path::{Path, PathBuf};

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

/// Selects entries of a directory by name.
pub(crate) type Selection<'a> = &'a dyn Fn(&OsStr) -> bool;

pub(crate) fn selected_entries(dir: &Path, wanted: Selection<'_>) -> io::Result<Vec<DirEntry>> {
    let entries: Vec<DirEntry> = fs::read_dir(dir)?.collect::<io::Result<_>>()?;
    Ok(entries
        .into_iter()
        .filter(|entry| wanted(&entry.file_name()))
        .collect())
}
