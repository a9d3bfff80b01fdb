//! Reads `pg_wal/archive_status`.

use std::fs;
use std::path::Path;

/// The sorted names of the existing files with the status `.ready`.
pub(crate) fn ready(data_dir: &Path) -> Vec<String> {
    let wal = data_dir.join("pg_wal");
    let entries = fs::read_dir(wal.join("archive_status"))
        .into_iter()
        .flatten()
        .flatten();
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
