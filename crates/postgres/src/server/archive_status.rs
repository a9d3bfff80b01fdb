//! Reads and changes `pg_wal/archive_status`.

use crate::process::error::Outcome;
use crate::server::files;
use crate::server::files::readable_entries;
use std::fs;
use std::path::{Path, PathBuf};

/// The sorted names of the existing files with the status `.ready`.
pub fn ready(data_dir: &Path) -> Vec<String> {
    let wal = data_dir.join("pg_wal");
    let entries = readable_entries(wal.join("archive_status"));
    let name = |entry: fs::DirEntry| {
        Some(
            entry
                .file_name()
                .to_str()?
                .strip_suffix(".ready")?
                .to_owned(),
        )
    };
    let mut names: Vec<String> = entries
        .filter_map(name)
        .filter(|name| wal.join(name).is_file())
        .collect();
    names.sort();
    names
}

/// Like `ready`, without history, backup and partial files.
pub fn ready_segments(data_dir: &Path) -> Vec<String> {
    ready(data_dir)
        .into_iter()
        .filter(|it| !it.contains('.'))
        .collect()
}

/// `status` is `ready` or `done`.
pub fn path(data_dir: &Path, name: &str, status: &str) -> PathBuf {
    data_dir.join(format!("pg_wal/archive_status/{name}.{status}"))
}

/// Lets PostgreSQL remove a file that is ready. This needs no disk space.
pub fn mark_done(data_dir: &Path, name: &str) -> Outcome<()> {
    let [ready, done] = ["ready", "done"].map(|it| path(data_dir, name, it));
    files::if_present(&ready, fs::rename(&ready, done)).map(drop)
}
