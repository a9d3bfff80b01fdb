//! Takes over what is in the old data directory but does not belong to PostgreSQL's data:
//! configuration files, certificates, logs and the files of extensions. Each member keeps its own.

use super::places::{Places, create_dir};
use pgherd_postgres::data_dir::moving;
use pgherd_postgres::data_dir::own_files::is_signal;
use pgherd_postgres::process::error::{Outcome, Tried};
use pgherd_postgres::server::control_data::is_data;
use pgherd_postgres::server::entries::Entry;
use pgherd_postgres::server::{Postgres, files};
use std::fs::{self, DirEntry};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

/// The entries of a data directory that are neither data nor runtime files.
pub(super) fn entries(dir: &Path) -> Outcome<Vec<DirEntry>> {
    let mut entries = files::entries(dir)?;
    entries.retain(|it| Entry::of(&it.file_name()) == Entry::Other && !is_signal(&it.path()));
    Ok(entries)
}

/// Replaces the files that `initdb` or an extension wrote in the new directory.
pub(super) fn take_over(server: &Postgres, places: &Places) -> Outcome<()> {
    for path in entries(&places.new)?.iter().map(DirEntry::path) {
        if path.extension().is_some_and(|it| it == "conf") {
            files::remove(&path)?;
        }
    }
    // Hidden files stay where they are in a directory that cannot be renamed.
    let is_in_place = places.new.starts_with(&places.old);
    for entry in entries(&places.old)? {
        if !is_in_place || is_data(&entry.file_name()) {
            duplicate(server, &entry.path(), &places.new.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Files are linked, because logs can be large. PostgreSQL and pgherd replace a configuration file
/// instead of changing it.
fn duplicate(server: &Postgres, from: &Path, to: &Path) -> Outcome<()> {
    let what = || format!("take over {} into the new data directory", from.display());
    let metadata = from.symlink_metadata().tried(what)?;
    if !metadata.is_dir() {
        files::remove(to)?;
    }
    if metadata.is_symlink() {
        fs::read_link(from)
            .and_then(|target| symlink(target, to))
            .tried(what)
    } else if metadata.is_dir() {
        create_dir(server, to, metadata.permissions().mode())?;
        files::entries(from)?
            .iter()
            .try_for_each(|it| duplicate(server, &it.path(), &to.join(it.file_name())))
    } else if !metadata.is_file() {
        Ok(())
    } else {
        // Linux refuses a link to a file of another user, such as a key that belongs to root.
        match fs::hard_link(from, to) {
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                moving::copy_file(server, from, to)
            }
            linked => linked.tried(what),
        }
    }
}
