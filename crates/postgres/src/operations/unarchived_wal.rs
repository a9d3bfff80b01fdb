//! Preserves the WAL that a former primary has not archived, so that it need not wait for the
//! archive. `backup/backlog.rs` archives it later.
//!
//! A standby, a rewind, a clone and a restore all remove that WAL. It is therefore linked into the
//! state directory, or copied if that is on another volume. A link needs no time and no space, but
//! nothing may overwrite the file: the standby recycles no WAL meanwhile (`config_files.rs`).
//!
//! A start does not wait for a copy. It holds the files by links in a subdirectory of `pg_wal`, from
//! which they are copied while the server runs.

use crate::data_dir::free_space::reserve_bytes;
use crate::data_dir::moving::{copy_file, flush_parent};
use crate::data_dir::removal::remove_entry;
use crate::data_dir::wal::segment_copies::holds_more_wal;
use crate::data_dir::wal::wal_files::WalFiles;
use crate::operations::{ready_wal, shell};
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome, Tried};
use crate::repository::path_argument;
use crate::server::entries::HELD_WAL;
use crate::server::state_dir::make_parents;
use crate::server::{Postgres, archive_status, files};
use crate::settings::backup::UNARCHIVED;
use parking_lot::Mutex;
use pgherd_postmaster::title;
use pgherd_process::PidFd;
use pgherd_types::{Lsn, bail, log_warning};
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// An operation and the backup keeper would use the same temporary file.
static SAVING: Mutex<()> = Mutex::new(());
/// Either would take a held file that the other has moved for an archived one, and remove the copy.
static MOVING: Mutex<()> = Mutex::new(());

pub fn dir(server: &Postgres) -> PathBuf {
    server.options.backup_dir().join(UNARCHIVED)
}

fn held_dir(server: &Postgres) -> PathBuf {
    server.options.data_dir.join("pg_wal").join(HELD_WAL)
}

/// Whether the archiving of the section `backup` is in effect.
pub fn is_own_archiving(server: &Postgres) -> bool {
    let has = |name, value: &str| shell::setting(server, name).is_ok_and(|it| it == value);
    let command = server.options.own_archive_command();
    command.is_some_and(|it| has("archive_command", &it) && has("archive_mode", "on"))
}

/// Whether the server archives only as the primary, so that its waiting segments become the agent's
/// responsibility.
fn is_responsible(server: &Postgres) -> bool {
    match server.options.backup {
        Some(_) => is_own_archiving(server),
        None => ready_wal::is_archived_by_primary(server),
    }
}

/// The files in `pg_wal` for which the agent is responsible, the oldest first. With the section `backup`
/// these are only segments.
pub fn waiting(server: &Postgres) -> Vec<String> {
    let ready = match server.options.backup {
        Some(_) => archive_status::ready_segments(&server.options.data_dir),
        None => archive_status::ready(&server.options.data_dir),
    };
    match !ready.is_empty() && is_responsible(server) {
        true => ready,
        false => Vec::new(),
    }
}

/// Preserves a file under the name that it will have in the archive. A partial segment replaces a
/// shorter one.
pub fn save(server: &Postgres, file: &Path, name: &str) -> Outcome<()> {
    let _one_writer = SAVING.lock();
    let (dir, to) = (dir(server), dir(server).join(name));
    make_parents(&to, server.options.run_as)?;
    let has_grown = || holds_more_wal(file, &to).tried(|| format!("compare the copies of {name}"));
    if files::exists(&to)? && !(name.ends_with(".partial") && has_grown()?) {
        return Ok(());
    }
    if fs::hard_link(file, &to).is_ok() {
        return flush_parent(&to);
    }
    match (server.options.free_bytes)(&dir).is_ok_and(|free| free < reserve_bytes(&dir)) {
        true => bail!(
            "could not save the unarchived WAL file {name}: {} has too little free space",
            dir.display()
        ),
        false => copy_file(server, file, &to),
    }
}

/// Preserves a file from `waiting`. The agent may have archived it since it was listed.
pub fn save_ready(server: &Postgres, name: &str) -> Outcome<()> {
    let file = server.options.data_dir.join("pg_wal").join(name);
    save(server, &file, name)?;
    forget_if_archived(server, name)
}

fn forget_if_archived(server: &Postgres, name: &str) -> Outcome<()> {
    let data_dir = &server.options.data_dir;
    match files::exists(&archive_status::path(data_dir, name, "done"))? {
        true => forget(server, name),
        false => Ok(()),
    }
}

/// Removes a preserved file. [`save_held`] relies on the order.
pub fn forget(server: &Postgres, name: &str) -> Outcome<()> {
    remove_entry(&held_dir(server).join(name))?;
    remove_entry(&dir(server).join(name))
}

/// Links the waiting files into a directory on their own volume, if they would have to be copied and
/// would fit. Returns whether it has.
pub fn hold_waiting(server: &Postgres) -> Outcome<bool> {
    let (wal, saved) = (server.options.data_dir.join("pg_wal"), dir(server));
    let (held, mut names) = (held_dir(server), waiting(server));
    names.retain(|name| !saved.join(name).exists());
    let Some(first) = names.first() else {
        return Ok(false);
    };
    make_parents(&saved.join(first), server.options.run_as)?;
    let size = |name: &String| wal.join(name).metadata().map_or(0, |it| it.len());
    let needed = reserve_bytes(&saved) + names.iter().map(size).sum::<u64>();
    let device = |path: &Path| Ok::<_, OperationError>(files::metadata(path)?.map(|it| it.dev()));
    if device(&wal)? == device(&saved)?
        || !(server.options.free_bytes)(&saved).is_ok_and(|free| free >= needed)
    {
        return Ok(false);
    }
    stop_background_archiver(server);
    make_parents(&held.join(first), server.options.run_as)?;
    for name in &names {
        let link = held.join(name);
        if !files::exists(&link)? && fs::hard_link(wal.join(name), &link).is_err() {
            return Ok(false);
        }
        forget_if_archived(server, name)?;
    }
    flush_parent(&held.join(first))?;
    flush_parent(&held).map(|()| true)
}

pub fn has_held(server: &Postgres) -> bool {
    held_dir(server).exists()
}

/// Moves the files of [`hold_waiting`] into the state directory.
pub fn save_held(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    for file in files::entries(&held_dir(server))? {
        control.check_cancelled()?;
        let (path, name) = (file.path(), file.file_name().to_string_lossy().into_owned());
        let _one_mover = MOVING.lock();
        if !files::exists(&path)? {
            continue;
        }
        let saved = save(server, &path, &name);
        match files::exists(&path)? {
            true => saved.and_then(|()| remove_entry(&path))?,
            // The file has been archived meanwhile.
            false => forget(server, &name)?,
        }
    }
    let _ = fs::remove_dir(held_dir(server));
    Ok(())
}

/// Called before the data directory of a stopped server is changed, or started as a standby. Returns
/// whether all waiting segments are preserved. After an error, the next call saves the remaining
/// files, or finds that the agent has archived them.
pub fn save_waiting(server: &Postgres, control: &OperationControl) -> Outcome<bool> {
    stop_background_archiver(server);
    let saved = save_held(server, control).and_then(|()| {
        waiting(server).iter().try_for_each(|name| {
            control.check_cancelled()?;
            save_ready(server, name)
        })
    });
    let Err(cause) = saved else {
        return Ok(is_responsible(server));
    };
    control.check_cancelled()?;
    if !server.dynamic().discard_unsaved_wal {
        bail!(
            "{cause}, so the archive could get a gap",
            hint = "repair the archive, free disk space, or accept the gap with pgherd edit-config -s discard_unsaved_wal=true"
        );
    }
    log::warn!("{cause}");
    Ok(false)
}

/// Like [`save_waiting`], for a step that the cluster needs in order to get a primary. Only a
/// cancellation is an error.
pub fn try_to_save_waiting(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    if let Err(cause) = save_waiting(server, control) {
        control.check_cancelled()?;
        log::warn!("{cause}");
    }
    Ok(())
}

/// Called before a start as the primary or a promotion, after which PostgreSQL archives the waiting
/// files itself.
pub fn return_waiting(server: &Postgres) {
    for name in waiting(server) {
        let _ = forget(server, &name);
    }
}

/// Marks the WAL that a clone or a rewind has copied as archived, because its source archives it. The
/// user's command may refuse a file that it already has, which would block one of the archivers. The
/// data directory is complete by now, so a failure is only logged.
pub fn leave_copied_to_source(server: &Postgres) {
    let _ = remove_entry(&held_dir(server));
    if server.options.backup.is_none()
        && is_responsible(server)
        && let Err(error) = mark_copied(server)
    {
        log_warning!(
            "could not mark the WAL copied from the source as archived, so this member may \
             archive it again: {error}",
            hint = "if archive_command refuses such a file, rename its .ready file in \
                    pg_wal/archive_status to .done"
        );
    }
}

/// Continues after a failure, and returns the first one.
fn mark_copied(server: &Postgres) -> Outcome<()> {
    let wal = WalFiles::of(&server.options)?;
    let segments = wal
        .written()?
        .into_iter()
        .map(|(timeline, number)| wal.name(timeline, number));
    let mut result = Ok(());
    for name in segments.chain(archive_status::ready(&server.options.data_dir)) {
        if !files::exists(&dir(server).join(&name))? {
            result = result.and(ready_wal::note_archived(server, &name));
        }
    }
    result
}

/// pgBackRest's asynchronous processes outlive the server, and could read a half-written segment.
/// Their acknowledgements would also apply to another file of the same name.
pub fn stop_background_archiver(server: &Postgres) {
    if server.options.backup.is_none() {
        return;
    }
    let own = format!("{} ", path_argument(&server.options.data_dir));
    let is_archiver = |it: String| it.contains(&own) && it.contains(" archive-push:");
    let entries = files::entries(Path::new("/proc")).unwrap_or_default();
    for pid in entries
        .iter()
        .filter_map(|it| it.file_name().to_str()?.parse().ok())
    {
        if let Ok(process) = PidFd::open(pid)
            && title(pid).is_some_and(is_archiver)
        {
            let _ = process.signal(Signal::KILL);
        }
    }
    let _ = remove_entry(&server.options.backup_dir().join("spool"));
}

/// `pg_rewind` overwrites files in place. It gets its own copies of the linked segments that it
/// reads, which are those from `checkpoint` on.
pub(crate) fn unlink_for_rewind(server: &Postgres, checkpoint: Option<Lsn>) -> Outcome<()> {
    if files::entries(&dir(server))?.is_empty() {
        return Ok(());
    }
    let wal = WalFiles::of(&server.options)?;
    for (timeline, number) in wal.written()? {
        let file = wal.path(timeline, number);
        if files::metadata(&file)?.is_none_or(|it| it.nlink() == 1) {
            continue;
        }
        match checkpoint.is_some_and(|it| number + 1 < wal.number_at(it)) {
            true => remove_entry(&file)?,
            false => copy_file(server, &file, &file)?,
        }
    }
    Ok(())
}
