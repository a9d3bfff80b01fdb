//! Archives the WAL for which no archiver is responsible, in any role and without a running server.
//! A cluster whose disks have filled during an outage of the repository recovers in this way.

use super::in_place::control_data;
use pgherd_postgres::data_dir::removal::remove_entry;
use pgherd_postgres::data_dir::wal_files::{WalFiles, timeline_in};
use pgherd_postgres::data_dir::{operation_marker, rewind_marker, timeline_files};
use pgherd_postgres::operations::unarchived_wal;
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::{OperationError, Outcome};
use pgherd_postgres::repository::Repository;
use pgherd_postgres::repository::resolve::Contents;
use pgherd_postgres::server::control_data::{has_signal_file, is_incomplete};
use pgherd_postgres::server::entries::is_wal;
use pgherd_postgres::server::{Postgres, archive_status, files};
use pgherd_postgres::slots::state_file;
use pgherd_postmaster::find_postmaster;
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
/// access the repository, which may hang.
pub fn protect(server: &Postgres) -> Outcome<()> {
    if owner(server)? == Owner::Primary {
        return enforce_limit(server);
    }
    for name in unarchived_wal::waiting(server) {
        if owner(server)? == Owner::Agent {
            unarchived_wal::save(
                server,
                &server.options.data_dir.join("pg_wal").join(&name),
                &name,
            )?;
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
        remove_entry(&unarchived_wal::dir(server).join(name))?;
        archive_status::mark_done(dir, name)
    })
}

/// Archives the backlog, and then frees a full WAL volume.
pub fn archive(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let saved = files::entries(&unarchived_wal::dir(server))?
        .into_iter()
        .map(|it| it.file_name());
    let mut names: BTreeSet<_> = saved
        .filter(|it| is_wal(it))
        .filter_map(|it| it.into_string().ok())
        .collect();
    if owner(server)? == Owner::Agent {
        names.extend(unarchived_wal::waiting(server));
    }
    for (index, name) in names.iter().enumerate() {
        let context = || {
            format!(
                "{} WAL files from this member's time as the primary are not archived yet",
                names.len() - index
            )
        };
        archive_file(server, name, control).map_err(|e| e.with_context(&context()))?;
    }
    free_volume(server, control)
}

fn archive_file(server: &Postgres, name: &str, control: &OperationControl) -> Outcome<()> {
    let (dir, saved) = (
        &server.options.data_dir,
        unarchived_wal::dir(server).join(name),
    );
    let is_ready = files::exists(&archive_status::path(dir, name, "ready"))?;
    let file = match owner(server)? {
        Owner::Primary if is_ready => return remove_entry(&saved),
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
        match quietly(server, control, |it| it.push(&file)) {
            Err(OperationError::Failed(cause)) if cause.cause().contains(DUPLICATE) => {
                log::warn!("{cause}")
            }
            pushed => pushed?,
        }
    }
    if owner(server)? == Owner::Agent {
        archive_status::mark_done(dir, name)?;
    }
    remove_entry(&saved)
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
