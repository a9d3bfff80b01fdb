//! Creates a new data directory next to the current one and then renames it, so that the data
//! directory is complete at every moment. If the data directory cannot be renamed, because it is a
//! mount point for example, the new one is created inside it (`moving.rs`).

use crate::data_dir::copy_layout::CopyLayout;
use crate::data_dir::replaced_data::remove_stray_files;
use crate::data_dir::{in_place, outside, swap};
use crate::process::error::{Outcome, Tried};
use crate::server::control_data::{is_empty, is_incomplete};
use crate::server::{Postgres, files};
use crate::settings::paths::{is_fixed, mounts_within, staging_dir};
use pgherd_types::{bail, log_warning};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

impl Postgres {
    /// The real path of the data directory, which may be a link.
    pub fn real_data_dir(&self) -> PathBuf {
        let dir = &self.options.data_dir;
        if let Ok(real) = fs::canonicalize(dir) {
            return real;
        }
        // The link may lead to a directory that does not exist yet.
        match (fs::read_link(dir), dir.parent()) {
            (Ok(target), Some(parent)) => parent.join(target),
            (Ok(target), None) => target,
            (Err(_), _) => dir.clone(),
        }
    }
    /// The directory in which the next data directory is created.
    pub(crate) fn staging(&self) -> PathBuf {
        staging_dir(&self.real_data_dir())
    }
}

/// Is the data directory empty, or does it contain only the files of an incomplete attempt?
pub(crate) fn is_vacant(server: &Postgres) -> Outcome<bool> {
    let dir = &server.options.data_dir;
    Ok(is_incomplete(&server.options)?
        || is_empty(dir).tried(|| format!("read {}", dir.display()))?)
}

/// Fails early, before a long base backup, if a new data directory could not replace the current
/// one. A non-empty directory is an error unless it is to be replaced.
pub fn require_replaceable(server: &Postgres, replace: bool) -> Outcome<()> {
    server.require_stopped()?;
    in_place::require_own_contents(server)?;
    let (dir, place) = (&server.options.data_dir, server.real_data_dir());
    if !replace && !is_vacant(server)? {
        bail!(
            "{} is not empty; existing data is never overwritten",
            dir.display()
        );
    }
    if is_fixed(&place) || !mounts_within(&place).is_empty() {
        return require_owner(server, &place);
    }
    let has_entries = fs::read_dir(&place).is_ok_and(|mut entries| entries.next().is_some());
    let has_only_hidden_files = has_entries && is_empty(dir).unwrap_or(false);
    if has_only_hidden_files {
        bail!(
            "could not replace the empty directory {}: it contains hidden files",
            place.display(),
            hint = "remove them, or use a subdirectory as data_dir"
        );
    }
    Ok(())
}

/// PostgreSQL does not start in a directory of another user.
fn require_owner(server: &Postgres, place: &Path) -> Outcome<()> {
    let uid = server
        .options
        .run_as
        .map_or_else(|| rustix::process::geteuid().as_raw(), |(uid, _)| uid);
    let owner = fs::metadata(place)
        .tried(|| format!("read {}", place.display()))?
        .uid();
    if owner == uid {
        return Ok(());
    }
    bail!(
        "{} is owned by user {owner}, but PostgreSQL runs as user {uid} and must own its data \
         directory",
        place.display(),
        hint = "change the owner (chown), or use a subdirectory as data_dir"
    )
}

/// Replaces the data directory with the complete staging directory and removes the previous
/// contents. A cluster may have been moved or mounted there since the operation began.
pub(crate) fn install(server: &Postgres, layout: &CopyLayout, replace: bool) -> Outcome<()> {
    server.require_stopped()?;
    in_place::require_own_contents(server)?;
    if !replace && files::exists(&server.options.data_dir.join("PG_VERSION"))? {
        require_replaceable(server, false)?;
    }
    let place = server.real_data_dir();
    match fs::remove_dir(&place) {
        Err(e)
            if !is_fixed(&place)
                && !matches!(e.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) =>
        {
            return Err(e).tried(|| format!("replace the empty directory {}", place.display()));
        }
        _ => {}
    }
    swap::execute(server, &layout.swap(&place, &server.staging())?)?;
    if let Err(e) = layout.clear() {
        log_warning!(
            "could not remove an empty directory: {e}",
            hint = "remove it manually"
        );
    }
    remove_stray_files(server);
    in_place::forget(server)?;
    outside::save(&server.options, &server.conditions);
    Ok(())
}
