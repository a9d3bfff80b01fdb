//! Moves data directories. A mount point cannot be renamed, and neither can a directory whose
//! parent is not writable. pgherd moves their content instead. Staged and replaced versions of such
//! a directory are kept inside it, under hidden names, and are not treated as database files.

use crate::data_dir::removal::remove_entry;
use crate::process::error::{Outcome, Tried};
use crate::server::control_data::is_data;
use crate::server::entries::is_wal;
use crate::server::state_dir::set_owner;
use crate::server::tree::{Selection, selected_entries};
use crate::server::{Postgres, files};
use crate::settings::paths::{INSIDE, WAL_INSIDE};
use pgherd_types::{bail, log_error};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// Moves a directory, or its content, to a path that does not exist. After an interruption it can
/// be called again.
pub(crate) fn move_to_new(from: &Path, to: &Path) -> Outcome<()> {
    if from.starts_with(to) || is_for_wal(from) {
        return move_in(from, to);
    }
    if files::entry_exists(to)? {
        bail!("{} already exists; nothing was moved", to.display());
    }
    if to.starts_with(from) || is_for_wal(to) {
        return move_out(from, to, moves_with(to));
    }
    fs::rename(from, to).tried(|| format!("rename {} to {}", from.display(), to.display()))?;
    flush_parent(to)
}

/// Like `move_to_new`, but the entries that are not selected stay where they are.
pub(crate) fn move_selected(from: &Path, to: &Path, selects: Selection<'_>) -> Outcome<()> {
    if to.starts_with(from) && !is_for_wal(to) {
        return move_out(from, to, selects);
    }
    let moves_all = files::entries(from)?
        .iter()
        .all(|it| selects(&it.file_name()));
    if moves_all || to.starts_with(from) || from.starts_with(to) {
        return move_to_new(from, to);
    }
    move_entries(from, to, selects)
}

/// Moves the selected entries to a new directory. The directory `from` itself stays.
pub(crate) fn move_entries(from: &Path, to: &Path, selects: Selection<'_>) -> Outcome<()> {
    let created = DirBuilder::new().mode(0o700).create(to);
    created
        .and_then(|()| move_data(from, to, selects))
        .tried(|| {
            format!(
                "move the contents of {} to {}",
                from.display(),
                to.display()
            )
        })?;
    flush_parent(to)
}

/// The name of a directory while entries are being moved into it.
pub(crate) fn partial_name(dir: &Path) -> PathBuf {
    let mut name = dir.as_os_str().to_owned();
    name.push(".part");
    name.into()
}

/// Moves the content of a directory into a new directory, which gets its final name when it is
/// complete.
pub(super) fn move_out(dir: &Path, to: &Path, selects: Selection<'_>) -> Outcome<()> {
    let part = partial_name(to);
    let move_all = || {
        match DirBuilder::new().mode(0o700).create(&part) {
            Err(e) if e.kind() != ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
        move_data(dir, &part, selects)?;
        fs::rename(&part, to)
    };
    move_all().tried(|| format!("move the contents of {} to {}", dir.display(), to.display()))?;
    flush_parent(to)
}

/// Moves the content of a directory into another one. If it is a data directory, the other one
/// gets its permissions.
pub(super) fn move_in(from: &Path, dir: &Path) -> Outcome<()> {
    let move_all = || {
        if !is_for_wal(from) {
            fs::set_permissions(dir, fs::metadata(from)?.permissions())?;
        }
        move_data(from, dir, moves_with(from))
    };
    move_all().tried(|| {
        format!(
            "move the contents of {} to {}",
            from.display(),
            dir.display()
        )
    })?;
    // Hidden files may be left in it.
    remove_entry(from)?;
    flush_parent(from)
}

/// Is this a directory for staged or replaced WAL?
pub(crate) fn is_for_wal(inside: &Path) -> bool {
    inside
        .file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(WAL_INSIDE.as_bytes()))
}

/// Selects the files that are moved between this directory and its parent.
fn moves_with(inside: &Path) -> Selection<'static> {
    if is_for_wal(inside) {
        &is_wal
    } else {
        &is_data
    }
}

/// Moves all files or, after an error, none.
fn move_data(from: &Path, to: &Path, moves: Selection<'_>) -> io::Result<()> {
    let mut moved: Vec<(PathBuf, PathBuf)> = Vec::new();
    for entry in selected_entries(from, moves)? {
        let (old, new) = (entry.path(), to.join(entry.file_name()));
        let renamed = match new.symlink_metadata() {
            Ok(_) => Err(io::Error::new(
                ErrorKind::AlreadyExists,
                format!("{} already exists", new.display()),
            )),
            Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
            Err(_) => fs::rename(&old, &new)
                .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", old.display()))),
        };
        if let Err(e) = renamed {
            put_back(&moved);
            return Err(e);
        }
        moved.push((old, new));
    }
    Ok(())
}

fn put_back(moved: &[(PathBuf, PathBuf)]) {
    for (old, new) in moved {
        if let Err(e) = fs::rename(new, old) {
            log_error!(
                "could not move {} back to {}: {e}",
                new.display(),
                old.display(),
                hint = "stop pgherd and move it manually"
            );
        }
    }
}

/// Atomic and durable. A symbolic link is copied as a link. The copy of another user's file is
/// private, because PostgreSQL rejects a key of its own that the group can read.
pub fn copy_file(server: &Postgres, from: &Path, to: &Path) -> Outcome<()> {
    let what = || format!("copy {} to {}", from.display(), to.display());
    let temporary = to.with_file_name(format!("{INSIDE}copy"));
    let _ = files::remove(&temporary);
    if let Ok(target) = fs::read_link(from) {
        symlink(target, &temporary).tried(what)?;
    } else {
        let copied = fs::copy(from, &temporary).and_then(|_| File::open(&temporary)?.sync_all());
        copied
            .inspect_err(|_| _ = files::remove(&temporary))
            .tried(what)?;
        set_owner(&temporary, server.options.run_as)?;
        let (original, copy) = (
            from.metadata().tried(what)?,
            temporary.metadata().tried(what)?,
        );
        if original.uid() != copy.uid() {
            let mode = 0o600 | (original.mode() & 0o100);
            fs::set_permissions(&temporary, Permissions::from_mode(mode)).tried(what)?;
        }
    }
    fs::rename(&temporary, to).tried(what)?;
    flush_parent(to)
}

/// Flushes the directory that contains this path.
pub fn flush_parent(path: &Path) -> Outcome<()> {
    let Some(parent) = path.parent() else {
        return Ok(());
    };
    File::open(parent)
        .and_then(|dir| dir.sync_all())
        .tried(|| format!("flush {}", parent.display()))
}

/// Changes the target of a link atomically.
pub(crate) fn relink(link: &Path, target: &Path) -> Outcome<()> {
    let mut temporary = link.as_os_str().to_owned();
    temporary.push(".new");
    let temporary = PathBuf::from(temporary);
    let _ = files::remove(&temporary);
    let linked = symlink(target, &temporary).and_then(|()| fs::rename(&temporary, link));
    linked.tried(|| format!("point the link {} to {}", link.display(), target.display()))?;
    flush_parent(link)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn contents_move_into_a_subdirectory_and_back_despite_interruptions() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        for interrupted in [false, true] {
            fs::create_dir_all(dir.join("base/1")).unwrap();
            fs::create_dir_all(dir.join("lost+found")).unwrap();
            fs::write(dir.join("PG_VERSION"), "15\n").unwrap();
            fs::write(dir.join(".mine"), "").unwrap();
            let (old, new) = (dir.join(".pgherd.old"), dir.join(".pgherd.clone"));
            if interrupted {
                fs::create_dir(dir.join(".pgherd.old.part")).unwrap();
                fs::rename(dir.join("base"), dir.join(".pgherd.old.part/base")).unwrap();
            }
            move_to_new(dir, &old).unwrap();
            assert_eq!(names(dir), [".mine", ".pgherd.old", "lost+found"]);
            assert_eq!(names(&old), ["PG_VERSION", "base"]);

            fs::create_dir_all(new.join("global")).unwrap();
            fs::write(new.join("PG_VERSION"), "16\n").unwrap();
            fs::write(new.join(".theirs"), "").unwrap();
            fs::set_permissions(&new, fs::Permissions::from_mode(0o750)).unwrap();
            if interrupted {
                fs::rename(new.join("global"), dir.join("global")).unwrap();
            }
            move_to_new(&new, dir).unwrap();
            assert_eq!(
                names(dir),
                [".mine", ".pgherd.old", "PG_VERSION", "global", "lost+found"]
            );
            assert_eq!(
                fs::metadata(dir).unwrap().permissions().mode() & 0o777,
                0o750
            );

            // If one entry cannot be moved, none is.
            let cause = move_to_new(&old, dir).unwrap_err().to_string();
            assert!(
                cause.contains("PG_VERSION") && cause.contains("exists"),
                "{cause}"
            );
            assert_eq!(names(&old), ["PG_VERSION", "base"]);
            fs::remove_dir_all(dir).unwrap();
        }
    }
}
