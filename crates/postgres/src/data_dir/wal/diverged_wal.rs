//! Saves the diverged WAL segments before pg_rewind removes them, so that an operator can find out
//! which transactions were discarded. Each divergence has a subdirectory of `diverged_wal` in the
//! state directory. Unlike the copy of `saved_wal.rs`, it outlives the rewind.

use crate::data_dir::removal::remove_entry;
use crate::data_dir::wal::commits::has_no_commit;
use crate::data_dir::wal::segment_copies::holds_more_wal;
use crate::data_dir::wal::wal_files::WalFiles;
use crate::data_dir::wal::wal_reader::WalReader;
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome, Tried};
use crate::server::Postgres;
use crate::server::state_dir::set_owner;
use pgherd_disks::free_bytes;
use pgherd_state_file::names;
use pgherd_types::{Lsn, SyncMode, SystemId, Timeline, bail};
use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The limit for the segments of all divergences together.
const LIMIT_BYTES: u64 = 1 << 30;
/// The copy uses at most half of the free disk space beyond this reserve, because pg_rewind may
/// need the same file system.
const RESERVE_BYTES: u64 = 256 << 20;
/// Has the `pg_waldump` commands, because the log may be gone before the segments are.
const COMMANDS_FILE: &str = "pg_waldump.txt";
/// A segment has this name until it is complete and flushed.
const TEMPORARY_FILE: &str = "segment.new";

/// The position at which the local WAL leaves the history of the rewind's source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Divergence {
    /// The last common timeline.
    pub timeline: Timeline,
    pub lsn: Lsn,
}

/// Ordered by position first, so that the segments nearest to the divergence are saved first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    number: u64,
    timeline: Timeline,
}

/// Call this only while the data directory is unchanged by pg_rewind. Fails if the copy is incomplete
/// and the WAL may have acknowledged commits.
pub(crate) fn save(
    server: &Postgres,
    system_id: SystemId,
    divergence: Option<Divergence>,
    control: &OperationControl,
) -> Outcome<()> {
    let saved = divergence
        .ok_or_else(|| OperationError::failed("pg_rewind did not report the divergence point"))
        .and_then(|divergence| save_segments(server, system_id, divergence, control));
    match saved {
        Err(OperationError::Failed(cause)) if is_dispensable(server, divergence, control)? => {
            log::warn!("could not save the diverged WAL: {cause}; the rewind continues");
            Ok(())
        }
        Err(OperationError::Failed(cause)) => bail!(
            "could not save the diverged WAL, which may be the only copy of acknowledged commits: {cause}",
            hint = "if {} lacks disk space, free some; otherwise accept the loss with pgherd reinit, or with pgherd edit-config -s discard_unsaved_wal=true",
            server.state.path().display()
        ),
        other => other,
    }
}

/// In a synchronous mode, the kernel starts no rewind that discards confirmed commits unless an
/// operator has accepted their loss.
fn is_dispensable(
    server: &Postgres,
    divergence: Option<Divergence>,
    control: &OperationControl,
) -> Outcome<bool> {
    let config = server.dynamic();
    if config.discard_unsaved_wal || config.settings.sync_mode() != SyncMode::Off {
        return Ok(true);
    }
    let (Some(divergence), local) = (divergence, WalFiles::of(&server.options)?) else {
        return Ok(false);
    };
    let Some(last) = segments(&local, divergence)?.pop() else {
        return Ok(true);
    };
    let reader = WalReader::on_timeline(&local, &server.options.data_dir, last.timeline);
    has_no_commit(reader, divergence.lsn..local.begin_of(last.number), control)
}

fn save_segments(
    server: &Postgres,
    system_id: SystemId,
    divergence: Divergence,
    control: &OperationControl,
) -> Outcome<()> {
    let local = WalFiles::of(&server.options)?;
    let root = server.state.path().join(names::DIVERGED_WAL_DIR);
    let Divergence { timeline, lsn } = divergence;
    let saved = WalFiles {
        dir: root.join(format!("{}-{:08X}-{:016X}", system_id.0, timeline.0, lsn.0)),
        segment: local.segment,
    };
    let _ = remove_entry(&saved.dir.join(TEMPORARY_FILE));
    let diverged = segments(&local, divergence)?;
    let (existing, missing): (Vec<Segment>, Vec<Segment>) = diverged
        .iter()
        .partition(|segment| segment.path(&saved).exists());
    let fitting = make_space(server, &root, &saved, missing.len())?;
    let require_all = || match missing.len() - fitting {
        0 => Ok(()),
        omitted => bail!(
            "the last {omitted} of {} segments exceed the limit of {} GiB or the free disk space",
            diverged.len(),
            LIMIT_BYTES >> 30
        ),
    };
    if fitting == 0 && !saved.dir.exists() {
        return require_all();
    }
    create_directory(server, &root)?;
    create_directory(server, &saved.dir)?;
    // The server may have run and written more WAL since an earlier attempt.
    let has_grown = |segment: &&Segment| {
        holds_more_wal(&segment.path(&local), &segment.path(&saved)).unwrap_or(false)
    };
    for segment in existing.iter().filter(has_grown).chain(&missing[..fitting]) {
        control.check_cancelled()?;
        copy(server, &segment.path(&local), &segment.path(&saved))?;
    }
    report(server, &saved, divergence)?;
    require_all()
}

impl Segment {
    fn path(&self, files: &WalFiles) -> PathBuf {
        files.path(self.timeline, self.number)
    }
}

/// The segments with WAL from the divergence on, without preallocated and recycled files.
fn segments(files: &WalFiles, divergence: Divergence) -> Outcome<Vec<Segment>> {
    let first = files.number_at(divergence.lsn);
    let mut segments: Vec<_> = files
        .written()?
        .into_iter()
        .map(|(timeline, number)| Segment { number, timeline })
        .filter(|it| it.timeline >= divergence.timeline && it.number >= first)
        .collect();
    segments.sort();
    Ok(segments)
}

/// Removes the oldest other divergences as far as the limit requires. Returns how many of the
/// `wanted` segments fit.
fn make_space(server: &Postgres, root: &Path, saved: &WalFiles, wanted: usize) -> Outcome<usize> {
    let state = server.state.path();
    let free = free_bytes(state).tried(|| format!("read the free space of {}", state.display()))?;
    let own_bytes = segment_bytes_in(&saved.dir);
    let budget =
        (free.saturating_sub(RESERVE_BYTES) / 2).min(LIMIT_BYTES.saturating_sub(own_bytes));
    let fitting = (budget / saved.segment).min(wanted as u64);
    let mut others: Vec<_> = entries(root)
        .filter(|entry| entry.path() != saved.dir && entry.path().is_dir())
        .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path())))
        .collect();
    others.sort();
    let mut total = own_bytes + fitting * saved.segment;
    total += others
        .iter()
        .map(|(_, dir)| segment_bytes_in(dir))
        .sum::<u64>();
    for (_, dir) in others {
        if total <= LIMIT_BYTES {
            break;
        }
        total = total.saturating_sub(segment_bytes_in(&dir));
        remove_entry(&dir)?;
        log::info!(
            "removed the diverged WAL of an earlier rewind in {} to stay within the size limit",
            dir.display()
        );
    }
    Ok(fitting as usize)
}

fn segment_bytes_in(dir: &Path) -> u64 {
    entries(dir)
        .filter(|entry| entry.file_name() != COMMANDS_FILE)
        .filter_map(|entry| Some(entry.metadata().ok()?.len()))
        .sum()
}

fn entries(dir: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

fn create_directory(server: &Postgres, dir: &Path) -> Outcome<()> {
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
    .and_then(|()| flush_parent(dir))
    .tried(|| format!("create {}", dir.display()))?;
    set_owner(dir, server.options.run_as)
}

fn copy(server: &Postgres, from: &Path, to: &Path) -> Outcome<()> {
    let temporary = to.with_file_name(TEMPORARY_FILE);
    let write = || {
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&temporary)?;
        std::io::copy(&mut File::open(from)?, &mut file)?;
        file.sync_all()?;
        fs::rename(&temporary, to)?;
        flush_parent(to)
    };
    write()
        .inspect_err(|_| drop(remove_entry(&temporary)))
        .tried(|| format!("copy {} to {}", from.display(), to.display()))?;
    set_owner(to, server.options.run_as)
}

fn flush_parent(path: &Path) -> std::io::Result<()> {
    path.parent()
        .map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

/// Logs one command for each run of consecutive segments, because `pg_waldump` reads a single
/// timeline and stops at a gap.
fn report(server: &Postgres, saved: &WalFiles, divergence: Divergence) -> Outcome<()> {
    let mut segments = segments(saved, divergence)?;
    let first = saved.number_at(divergence.lsn);
    if segments
        .first()
        .is_none_or(|segment| segment.number > first)
    {
        log::warn!(
            "the saved diverged WAL is incomplete: the segment with the divergence point {} is no longer in pg_wal",
            divergence.lsn
        );
    }
    segments.sort_by_key(|segment| (segment.timeline, segment.number));
    let quoted = |path: &Path| {
        let text = path.display().to_string();
        shlex::try_quote(&text).unwrap_or_default().into_owned()
    };
    let command = |run: &[Segment]| {
        format!(
            "{} --path={} --timeline={} --start={} --end={}",
            quoted(&server.options.program("pg_waldump")),
            quoted(&saved.dir),
            run[0].timeline,
            saved.begin_of(run[0].number).max(divergence.lsn),
            saved.begin_of(run[0].number + run.len() as u64)
        )
    };
    let commands: Vec<String> = segments
        .chunk_by(|a, b| a.timeline == b.timeline && a.number + 1 == b.number)
        .map(command)
        .collect();
    log::info!(
        "saved the WAL that diverged at {} on timeline {} in {}; inspect it with: {}",
        divergence.lsn,
        divergence.timeline,
        saved.dir.display(),
        commands.join("; ")
    );
    let text = commands.join("\n") + "\n";
    server.state.write(&saved.dir.join(COMMANDS_FILE), &text)
}
