//! Finds the end of the WAL on disk: the first position after its last complete record, as recovery
//! would find it.
//!
//! Checking each record takes seconds for a few gigabytes, so the search begins close to the
//! end. PostgreSQL flushes a segment before it writes to the next one, so
//! after a crash only the last segment can be incomplete.

use crate::data_dir::contents::observe_data_directory;
use crate::data_dir::wal::timeline_files;
use crate::data_dir::wal::wal_files::WalFiles;
use crate::data_dir::wal::wal_reader::{Record, WalReader};
use crate::settings::options::PostgresOptions;
use pgherd_types::{ControlData, DataDirectory, Lsn, Result, ResultExt, Timeline, bail, err};
use std::path::PathBuf;
use std::time::Duration;

/// After this time a second search may begin, in case the first one is blocked on a disk. The first
/// one is not abandoned: its thread stores the result whenever it finishes.
pub const WAL_SEARCH_TIMEOUT: Duration = Duration::from_secs(600);

struct Tail {
    end: (Timeline, Lsn),
    /// `None` if no record follows the start of the search.
    last: Option<Record>,
}

/// The end of the WAL of a stopped primary, or the reason why it cannot be determined.
pub fn wal_end(options: &PostgresOptions, control: &ControlData) -> Result<Lsn> {
    let timeline = control.wal_timeline();
    if let Some(newest) = timeline_files::newest_real(&options.data_dir)
        && newest > timeline
    {
        bail!("the promotion to timeline {newest} did not complete");
    }
    let begin = begin(options, control)?;
    last_record_end(&WalFiles::of(options)?, timeline, begin)?
        .ok_or_else(|| err!("pg_wal has no valid record at {begin} on timeline {timeline}"))
}

/// The highest position that a stopped primary whose WAL ends at `end` can have flushed. PostgreSQL
/// flushes up to the end of a record or of a page, so only the pages of an incomplete record add to
/// `end`.
pub(crate) fn wal_extent(
    options: &PostgresOptions,
    control: &ControlData,
    end: Lsn,
) -> Result<Lsn> {
    let files = WalFiles::of(options)?;
    let timeline = control.wal_timeline();
    let mut reader = WalReader::new(files.segment, |number| files.path(timeline, number));
    reader.seek_record(end);
    reader.by_ref().for_each(drop);
    Ok(reader.extent())
}

/// The end of the WAL of a standby that receives nothing, and its timeline. The standby has
/// replayed up to `replayed`.
pub(crate) fn standby_wal_end(
    options: &PostgresOptions,
    timeline: Timeline,
    replayed: Lsn,
) -> Result<(Timeline, Lsn)> {
    Ok(tail_after(options, timeline, replayed, replayed)?.end)
}

/// Searches from `begin`, and ignores the timelines that fork off before `replayed`.
fn tail_after(
    options: &PostgresOptions,
    timeline: Timeline,
    begin: Lsn,
    replayed: Lsn,
) -> Result<Tail> {
    let files = WalFiles::of(options)?;
    let (timeline, begin) =
        received_later(options, &files, timeline, replayed)?.unwrap_or((timeline, begin));
    let last = last_record(&files, timeline, begin)?;
    let end = (timeline, last.map_or(begin, |it| it.end));
    Ok(Tail { end, last })
}

/// The end of the WAL of a standby whose replayed position is unknown.
pub(crate) fn standby_wal_end_without_position(
    options: &PostgresOptions,
    control: &ControlData,
) -> Result<(Timeline, Lsn)> {
    Ok(standby_tail(options, control)?.end)
}

fn standby_tail(options: &PostgresOptions, control: &ControlData) -> Result<Tail> {
    let begin = begin(options, control)?;
    let replayed = begin.max(control.min_recovery_lsn);
    tail_after(options, control.wal_timeline(), begin, replayed)
}

/// The end of the WAL on the timeline of the control file, regardless of later ones.
pub(crate) fn own_timeline_end(
    options: &PostgresOptions,
    control: &ControlData,
) -> Result<(Timeline, Lsn)> {
    let (timeline, begin) = (control.wal_timeline(), begin(options, control)?);
    let end = last_record_end(&WalFiles::of(options)?, timeline, begin)?;
    Ok((timeline, end.unwrap_or(begin)))
}

/// The end of the WAL in a data directory whose server is stopped or in crash recovery.
pub fn wal_end_on_disk(options: &PostgresOptions) -> Result<(Timeline, Lsn)> {
    standby_wal_end_without_position(options, &control_data(options)?)
}

/// Whether the last record that a standby has received is a shutdown checkpoint. Unlike the control
/// file, this depends neither on replay nor on a restartpoint.
pub(crate) fn ends_with_shutdown(options: &PostgresOptions) -> Result<bool> {
    let last = standby_tail(options, &control_data(options)?)?.last;
    Ok(last.is_some_and(|it| it.is_shutdown_checkpoint))
}

fn control_data(options: &PostgresOptions) -> Result<ControlData> {
    match observe_data_directory(options) {
        DataDirectory::Present(control) => Ok(control),
        DataDirectory::Empty => bail!("the data directory is empty"),
        DataDirectory::Unusable(cause) => Err(cause),
    }
}

/// The newest timeline to which replay will continue, and the position at which its WAL begins.
fn received_later(
    options: &PostgresOptions,
    files: &WalFiles,
    replays: Timeline,
    replayed: Lsn,
) -> Result<Option<(Timeline, Lsn)>> {
    for (newer, history) in timeline_files::newer(&options.data_dir, replays) {
        let is_descendant = history
            .iter()
            .any(|row| row.timeline == replays && row.switch_lsn >= replayed);
        if is_descendant
            && let Some(begin) = history.last().map(|row| row.switch_lsn)
            && files.last_written(newer, files.number_at(begin))?.is_some()
        {
            return Ok(Some((newer, begin)));
        }
    }
    Ok(None)
}

fn last_record_end(files: &WalFiles, timeline: Timeline, begin: Lsn) -> Result<Option<Lsn>> {
    Ok(last_record(files, timeline, begin)?.map(|it| it.end))
}

/// The last complete record of a timeline; `None` if none starts at `begin` or later.
fn last_record(files: &WalFiles, timeline: Timeline, begin: Lsn) -> Result<Option<Record>> {
    let first = files.number_at(begin);
    let Some(last) = files.last_written(timeline, first)? else {
        return Ok(None);
    };
    let from = begin.max(files.begin_of(files.record_begins_before(timeline, last, first)));
    // A later file may have valid pages of an abandoned timeline.
    let mut reader = WalReader::new(files.segment, |number| match number <= last {
        true => files.path(timeline, number),
        false => PathBuf::new(),
    });
    reader.seek_page(from);
    let record = reader.by_ref().last().filter(|it| it.start >= from);
    reader.finish().context("could not read pg_wal")?;
    Ok(record)
}

/// The position at which reading begins: the last checkpoint, or the start of a newer timeline
/// after a promotion.
fn begin(options: &PostgresOptions, control: &ControlData) -> Result<Lsn> {
    let timeline = control.wal_timeline();
    if timeline == control.checkpoint_timeline {
        return Ok(control.checkpoint_lsn);
    }
    let history = timeline_files::history(&options.data_dir, timeline);
    history
        .last()
        .map(|parent| parent.switch_lsn)
        .ok_or_else(|| err!("timeline {timeline} has no history file"))
}
