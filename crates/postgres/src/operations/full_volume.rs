//! Frees disk space for a start, a promotion or a standby on a full volume. PostgreSQL removes
//! obsolete WAL only after a checkpoint, which itself needs space, so a full server would otherwise
//! stay full after a slot has been dropped.

use crate::data_dir::removal::remove_entry;
use crate::data_dir::wal_files::WalFiles;
use crate::operations::{ready_wal, shell, unarchived_wal};
use crate::process::control::OperationControl;
use crate::process::error::Outcome;
use crate::server::control_data::{ControlFile, major_version};
use crate::server::{Postgres, archive_status, files};
use crate::slots::state_file;
use pgherd_types::{Lsn, log_warning};

/// Enough to reach the next checkpoint, which removes the rest, and too few to delay a promotion.
const FREED_SEGMENTS: usize = 64;
/// Fewer, because each takes a run of `archive_command`.
const ARCHIVED_SEGMENTS: usize = 16;

/// Removes obsolete WAL, and releases the reserve if that was not enough. Does nothing unless a
/// volume is full. A failure is only logged, because the server may work regardless.
pub fn free_space(server: &Postgres) {
    let dir = &server.options.data_dir;
    if pgherd_disks::reserve::is_needed(&dir.join("pg_wal"))
        && let Err(e) = remove_obsolete_wal(server)
    {
        log::warn!("could not remove obsolete WAL from the full volume: {e}");
    }
    for file in pgherd_disks::reserve::release(dir, server.state.path()) {
        log::warn!(
            "the volume is full; removed the reserve file {}",
            file.display()
        );
    }
}

/// Like `free_space`, before a start or a promotion. As a last resort, this archives WAL with the
/// user's `archive_command`, which PostgreSQL would run only after that start or promotion.
pub fn free_space_to_start(server: &Postgres, control: &OperationControl) {
    free_space(server);
    let wal_dir = server.options.data_dir.join("pg_wal");
    if pgherd_disks::reserve::is_needed(&wal_dir) && !unarchived_wal::is_own_archiving(server) {
        if let Err(e) = ready_wal::archive_oldest(server, ARCHIVED_SEGMENTS, control) {
            log_warning!(
                "could not archive WAL from the full volume: {e}",
                hint = "repair the archive, or enlarge the volume"
            );
        }
        free_space(server);
    }
}

/// Removes only segments that PostgreSQL's next checkpoint would remove too.
fn remove_obsolete_wal(server: &Postgres) -> Outcome<()> {
    let dir = &server.options.data_dir;
    let Some(version) = major_version(dir) else {
        return Ok(());
    };
    // The control file of a base backup does not show where its recovery begins.
    if files::exists(&dir.join("backup_label"))? {
        return Ok(());
    }
    let control = ControlFile::read(&server.options)?;
    let wal = WalFiles::by(&server.options, &control)?;
    let redo = control.control_data(dir, version)?.redo_lsn;
    let keep_mb = shell::setting(server, "wal_keep_size")?.parse::<u64>();
    let kept_from = redo
        .0
        .saturating_sub(keep_mb.map_or(u64::MAX, |mb| mb << 20));
    let mut needed = Lsn(kept_from);
    for slot in files::entries(&dir.join("pg_replslot"))? {
        if let Some(state) = files::read(&slot.path().join("state"))? {
            let retained = state_file::retained_from(&state, &slot.file_name().to_string_lossy())?;
            needed = needed.min(retained.unwrap_or(needed));
        }
    }
    // The WAL summarizer has its own position.
    if !files::entries(&dir.join("pg_wal/summaries"))?.is_empty() {
        return Ok(());
    }
    let archives = shell::setting(server, "archive_mode")? != "off";
    let mut removed = 0;
    for (timeline, number) in wal.written()? {
        let done = archive_status::path(dir, &wal.name(timeline, number), "done");
        let is_obsolete = number < wal.number_at(needed) && (!archives || files::exists(&done)?);
        if is_obsolete && removed < FREED_SEGMENTS {
            remove_entry(&wal.path(timeline, number))?;
            remove_entry(&done)?;
            removed += 1;
        }
    }
    if removed > 0 {
        log::info!("removed {removed} obsolete WAL segments from the full volume");
    }
    Ok(())
}
