//! Archives the WAL for which no archiver is responsible, in any role and without a running server.
//! A cluster whose disks have filled during an outage of the archive recovers in this way.
//!
//! Without the section `backup`, the user's `archive_command` is run. Such a command may refuse a
//! file that it already has, so a segment is left to PostgreSQL whenever that can still archive it.

use super::in_place::control_data;
use pgherd_postgres::data_dir::removal::remove_entry;
use pgherd_postgres::data_dir::wal::timeline_files;
use pgherd_postgres::data_dir::wal::wal_files::{WalFiles, timeline_in};
use pgherd_postgres::data_dir::{operation_marker, rewind_marker};
use pgherd_postgres::operations::{ready_wal, unarchived_wal};
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::{OperationError, Outcome};
use pgherd_postgres::repository::Repository;
use pgherd_postgres::repository::resolve::Contents;
use pgherd_postgres::server::control_data::{has_signal_file, is_incomplete};
use pgherd_postgres::server::entries::is_wal;
use pgherd_postgres::server::{Postgres, archive_status, files};
use pgherd_postgres::slots::state_file;
use pgherd_postmaster::find_postmaster;
use pgherd_types::Timeline;
use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::path::Path;

/// With less free space, in segments, a server may be unable to start or to be promoted.
const FREE_SEGMENTS_MIN: u64 = 4;
/// This much space is then freed, which lasts until a checkpoint has removed the rest.
const FREED_SEGMENTS: usize = 64;
/// pgBackRest's error if the archive has a different file of that name.
const DUPLICATE: &str = "[045]";

/// Which process may change `pg_wal`.
#[derive(PartialEq, Eq)]
enum Owner {
    Operation,
    Primary,
    Agent,
}

fn owner(server: &Postgres) -> Outcome<Owner> {
    let (options, dir) = (&server.options, &server.options.data_dir);
    let is_changing = rewind_marker::exists(options)?
        || is_incomplete(options)?
        || files::exists(&operation_marker::marker(server))?;
    Ok(match find_postmaster(dir) {
        _ if is_changing => Owner::Operation,
        Some(_) if !has_signal_file(dir) => Owner::Primary,
        _ => Owner::Agent,
    })
}

/// Preserves the waiting segments of a former primary, or limits those of a primary. This does not
/// access the repository, which may hang. Without `includes_waiting`, only the files that a start has
/// held are saved.
pub fn protect(
    server: &Postgres,
    includes_waiting: bool,
    control: &OperationControl,
) -> Outcome<()> {
    if unarchived_wal::has_held(server) && owner(server)? != Owner::Operation {
        unarchived_wal::save_held(server, control)?;
    }
    if !includes_waiting || archive_status::ready(&server.options.data_dir).is_empty() {
        return Ok(());
    }
    if owner(server)? == Owner::Primary {
        return enforce_limit(server);
    }
    for name in unarchived_wal::waiting(server) {
        if owner(server)? == Owner::Agent {
            unarchived_wal::save_ready(server, &name)?;
        }
    }
    Ok(())
}

/// pgBackRest applies `archive-push-queue-max` only while it does not hang.
fn enforce_limit(server: &Postgres) -> Outcome<()> {
    let Some(limit) = server
        .options
        .backup
        .as_ref()
        .and_then(|it| it.queue_limit())
    else {
        return Ok(());
    };
    let dir = &server.options.data_dir;
    let names = archive_status::ready_segments(dir);
    let size = |name| {
        dir.join("pg_wal")
            .join(name)
            .metadata()
            .map_or(0, |it| it.len())
    };
    if names.iter().map(size).sum::<u64>() <= limit || !unarchived_wal::is_own_archiving(server) {
        return Ok(());
    }
    log::warn!(
        "dropping {} unarchived WAL segments, which exceed archive-push-queue-max; the archive will have a gap, and a backup follows once the repository works",
        names.len()
    );
    unarchived_wal::stop_background_archiver(server);
    names.iter().try_for_each(|name| {
        unarchived_wal::forget(server, name)?;
        archive_status::mark_done(dir, name)
    })
}

/// Archives the backlog in the repository, and then frees a full WAL volume.
pub fn archive(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let push = |file: &Path, _: &str| match quietly(server, control, |it| it.push(file)) {
        Err(OperationError::Failed(cause)) if cause.cause().contains(DUPLICATE) => {
            log::warn!("{cause}");
            Ok(())
        }
        pushed => pushed,
    };
    archive_all(server, &names(server, true)?, &push)?;
    free_volume(server, control)
}

/// Archives the backlog with the user's command. Files that wait in `pg_wal` are included only if
/// another member is the leader, or if the volume is too full for a start. `history` has the
/// timelines that the cluster has continued; the history file of any other would mislead a recovery.
pub fn archive_with_command(
    server: &Postgres,
    follows_leader: bool,
    history: &[Timeline],
) -> Outcome<()> {
    let dir = &server.options.data_dir;
    let includes_waiting = follows_leader || pgherd_disks::reserve::is_needed(&dir.join("pg_wal"));
    let mut names = names(server, includes_waiting)?;
    names.retain(|name| {
        (includes_waiting || !archive_status::path(dir, name, "ready").exists())
            && ready_wal::history_timeline(name).is_none_or(|timeline| history.contains(&timeline))
    });
    if names.is_empty() || owner(server)? == Owner::Operation {
        return Ok(());
    }
    // Read at most once for each attempt, and only if a file needs it.
    let command = LazyCell::new(|| ready_wal::PrimaryCommand::of(server));
    let push = |file: &Path, name: &str| match &*command {
        Ok(command) => command.archive(server, file, name),
        Err(error) => Err(error.clone()),
    };
    archive_all(server, &names, &push).inspect_err(|_| {
        // After a power loss, the oldest segments may have been archived without being marked.
        names.reverse();
        let _ = archive_all(server, &names, &push);
    })
}

type Push<'a> = &'a dyn Fn(&Path, &str) -> Outcome<()>;

/// The files of the backlog, the oldest first.
fn names(server: &Postgres, includes_waiting: bool) -> Outcome<Vec<String>> {
    let saved = files::entries(&unarchived_wal::dir(server))?
        .into_iter()
        .map(|it| it.file_name());
    let mut names: BTreeSet<_> = saved
        .filter(|it| is_wal(it))
        .filter_map(|it| it.into_string().ok())
        .collect();
    if includes_waiting && matches!(owner(server), Ok(Owner::Agent)) {
        names.extend(unarchived_wal::waiting(server));
    }
    Ok(Vec::from_iter(names))
}

fn archive_all(server: &Postgres, names: &[String], push: Push<'_>) -> Outcome<()> {
    for (index, name) in names.iter().enumerate() {
        let context = || {
            format!(
                "{} WAL files from this member's time as the primary are not archived yet",
                names.len() - index
            )
        };
        archive_file(server, name, push).map_err(|e| e.with_context(&context()))?;
    }
    Ok(())
}

fn archive_file(server: &Postgres, name: &str, push: Push<'_>) -> Outcome<()> {
    let (dir, saved) = (
        &server.options.data_dir,
        unarchived_wal::dir(server).join(name),
    );
    let is_ready = files::exists(&archive_status::path(dir, name, "ready"))?;
    let file = match owner(server)? {
        Owner::Primary if is_ready => return unarchived_wal::forget(server, name),
        // Until a restore has ended that timeline, a promotion may archive a file of this name.
        _ if name.ends_with(".partial")
            && timeline_files::newest_real(dir) <= timeline_in(name) =>
        {
            return Ok(());
        }
        _ if files::exists(&saved)? => saved.clone(),
        Owner::Agent if is_ready => dir.join("pg_wal").join(name),
        _ => return Ok(()),
    };
    if !is_recycled(&file, name)? {
        push(&file, name)?;
    }
    archive_status::mark_done(dir, name)?;
    unarchived_wal::forget(server, name)
}

/// A server that has become the primary again reuses a linked segment after archiving it.
fn is_recycled(file: &Path, name: &str) -> Outcome<bool> {
    let segment = files::metadata(file)?.map_or(0, |it| it.len());
    let wal = WalFiles {
        dir: file.with_file_name(""),
        segment,
    };
    Ok(!name.contains('.') && (segment == 0 || wal.written_as(name).is_none()))
}

/// PostgreSQL removes archived WAL only at a checkpoint, which itself needs space. Standbys and
/// `pg_rewind` can read the removed segments from the archive, but logical slots cannot.
fn free_volume(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let dir = &server.options.data_dir;
    let is_idle = || {
        Ok::<_, OperationError>(
            owner(server)? == Owner::Agent && !files::exists(&dir.join("backup_label"))?,
        )
    };
    if !is_idle()? || !is_full(server)? {
        return Ok(());
    }
    let mut needed = control_data(server)?.redo_lsn;
    for slot in files::entries(&dir.join("pg_replslot"))? {
        let state =
            files::read(&slot.path().join("state"))?.filter(|it| state_file::is_logical(it));
        let retained =
            state.and_then(|it| state_file::restart_lsn(&it, slot.file_name().to_str()?).ok());
        needed = needed.min(retained.unwrap_or(needed));
    }
    let archive = quietly(server, control, |it| Ok(Contents::read(it, dir)?.archive))?;
    let wal = &archive.files;
    let mut removable = wal.written()?;
    removable.retain(|(timeline, number)| {
        *number < wal.number_at(needed)
            && archive
                .segment(*timeline, *number)
                .is_some_and(|it| !it.is_partial)
    });
    if removable.is_empty() || !is_idle()? {
        return Ok(());
    }
    log::info!("removing archived WAL segments from the full WAL volume");
    removable
        .into_iter()
        .take(FREED_SEGMENTS)
        .try_for_each(|(timeline, number)| {
            remove_entry(&wal.path(timeline, number))?;
            remove_entry(&archive_status::path(
                dir,
                &wal.name(timeline, number),
                "done",
            ))
        })
}

fn is_full(server: &Postgres) -> Outcome<bool> {
    let wal = server.options.data_dir.join("pg_wal");
    let segment = files::entries(&wal)?
        .into_iter()
        .find(|it| it.file_name().len() == 24);
    let bytes = segment
        .and_then(|it| it.metadata().ok())
        .map_or(0, |it| it.len());
    Ok((server.options.free_bytes)(&wal).is_ok_and(|free| free < FREE_SEGMENTS_MIN * bytes))
}

/// The survey reports the warnings about the configuration, which every command repeats.
fn quietly<T>(
    server: &Postgres,
    control: &OperationControl,
    work: impl FnOnce(&Repository<'_>) -> Outcome<T>,
) -> Outcome<T> {
    let repository = Repository::of(server, control)?;
    let result = work(&repository);
    repository.take_warnings();
    result
}
