//! Finds the end of the WAL on disk: the first position after its last complete record, as recovery
//! would find it.
//!
//! `pg_waldump` checks each record, which takes seconds for a few gigabytes. It is therefore
//! started close to the end. PostgreSQL flushes a segment before it writes to the next one, so
//! after a crash only the last segment can be incomplete.

use crate::data_dir::contents::observe_data_directory;
use crate::data_dir::timeline_files;
use crate::data_dir::wal_dump::WalDump;
use crate::data_dir::wal_files::WalFiles;
use crate::data_dir::wal_reader::{WalReader, record_end};
use crate::server::files;
use crate::server::programs::ProgramOutput;
use crate::settings::options::PostgresOptions;
use pgherd_types::{ControlData, DataDirectory, Error, Lsn, Result, Timeline, bail, err};

/// The end of the WAL of a stopped primary, or the reason why it cannot be determined.
pub fn wal_end(options: &PostgresOptions, control: &ControlData) -> Result<Lsn> {
    let timeline = control.wal_timeline();
    if let Some(newest) = timeline_files::newest_real(&options.data_dir)
        && newest > timeline
    {
        bail!("the promotion to timeline {newest} did not complete");
    }
    LastRecords::new(WalDump::new(options, timeline)?, begin(options, control)?)?.end()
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
    let files = WalFiles::of(options)?;
    let (timeline, begin) =
        received_later(options, &files, timeline, replayed)?.unwrap_or((timeline, replayed));
    let has_wal = files
        .last_written(timeline, files.number_at(begin))?
        .is_some();
    if !has_wal {
        return Ok((timeline, begin));
    }
    let dump = WalDump {
        options,
        timeline,
        files,
    };
    match LastRecords::new(dump, begin)?.end() {
        Err(cause) if cause.cause().contains(NO_RECORD_AFTER) => Ok((timeline, begin)),
        end => Ok((timeline, end?)),
    }
}

/// The end of the WAL of a standby whose replayed position is unknown.
pub(crate) fn standby_wal_end_without_position(
    options: &PostgresOptions,
    control: &ControlData,
) -> Result<(Timeline, Lsn)> {
    standby_wal_end(options, control.wal_timeline(), begin(options, control)?)
}

/// The end of the WAL in a data directory whose server is stopped or in crash recovery.
pub fn wal_end_on_disk(options: &PostgresOptions) -> Result<(Timeline, Lsn)> {
    match observe_data_directory(options) {
        DataDirectory::Present(control) => standby_wal_end_without_position(options, &control),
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

/// A part of the message of `pg_waldump` if there is no record after the position at which it
/// begins.
const NO_RECORD_AFTER: &str = "could not find a valid record after";

/// The last records of a timeline.
struct LastRecords<'o> {
    dump: WalDump<'o>,
    from: Lsn,
    to: Lsn,
}

impl<'o> LastRecords<'o> {
    /// `begin` must be the start of a record, or the end of the WAL.
    fn new(dump: WalDump<'o>, begin: Lsn) -> Result<Self> {
        let (files, timeline) = (&dump.files, dump.timeline);
        let first = files.number_at(begin);
        let last = files.last_written(timeline, first)?.unwrap_or(first);
        let from = files
            .begin_of(files.record_begins_before(timeline, last, first))
            .max(begin);
        // The next file has no WAL yet. If the last record ends with its segment, `pg_waldump`
        // reports that record only if it can read the next file.
        let next_exists = files::exists(&files.path(timeline, last + 1))?;
        let to = files.begin_of(if next_exists { last + 2 } else { last + 1 });
        Ok(Self { dump, from, to })
    }

    fn end(&self) -> Result<Lsn> {
        // PostgreSQL 12 does not have `--quiet`. With `--stats` the output is short, too.
        let summary = self.dump.run(self.from, self.to, &["--stats"])?;
        let last = match last_record_before_error(&summary.stderr) {
            Some(lsn) => lsn,
            // If the last record continues in a missing file, `pg_waldump` reports no error. Then
            // all records are listed.
            None if summary.success => listed(&self.dump.run(self.from, self.to, &[])?)?.start,
            None => return Err(unreadable(&summary)),
        };
        let record = listed(&self.dump.run(last, self.to, &["-n", "1"])?)?;
        if record.start != last {
            bail!(
                "pg_waldump returned a record at {} instead of the one at {last}",
                record.start
            );
        }
        Ok(record.end(self.dump.files.segment))
    }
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

fn listed(output: &ProgramOutput) -> Result<Record> {
    last_listed(&output.stdout).ok_or_else(|| unreadable(output))
}

fn unreadable(output: &ProgramOutput) -> Error {
    let message = output.stderr.trim();
    err!(
        "pg_waldump found no record: {}",
        if message.is_empty() {
            "no error message"
        } else {
            message
        }
    )
}

/// The last good record, from an error such as
/// `pg_waldump: error: error in WAL record at 0/15D6F28: invalid record length at …`.
fn last_record_before_error(stderr: &str) -> Option<Lsn> {
    let (_, rest) = stderr.split_once("error in WAL record at ")?;
    rest.split([':', ' ']).next()?.parse().ok()
}

/// A record in the output of `pg_waldump`.
#[derive(Debug, PartialEq, Eq)]
struct Record {
    start: Lsn,
    total_bytes: u64,
    /// It is a segment switch.
    switches: bool,
}

/// The last record in the output.
fn last_listed(stdout: &str) -> Option<Record> {
    let line = stdout.lines().rev().find(|l| l.contains(", lsn: "))?;
    let start = line
        .split_once(", lsn: ")?
        .1
        .split(',')
        .next()?
        .parse()
        .ok()?;
    let lengths = line.split_once("len (rec/tot):")?.1.split(',').next()?;
    let total_bytes = lengths.rsplit('/').next()?.trim().parse().ok()?;
    let switches = line.starts_with("rmgr: XLOG ") && line.contains("desc: SWITCH");
    Some(Record {
        start,
        total_bytes,
        switches,
    })
}

impl Record {
    /// The position after the record. After a segment switch the rest of the segment is unused.
    fn end(&self, segment: u64) -> Lsn {
        let end = record_end(self.start, self.total_bytes, segment);
        if self.switches {
            Lsn(end.0.next_multiple_of(segment))
        } else {
            end
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/01000028, prev 0/00000000, desc: CHECKPOINT_SHUTDOWN";
    const SEGMENT: u64 = 16 << 20;

    #[test]
    fn both_outputs_are_parsed() {
        let stderr = "pg_waldump: error: error in WAL record at 0/1000028: invalid record length at 0/10000A0: wanted 24, got 0\n";
        assert_eq!(last_record_before_error(stderr), Some(Lsn(0x100_0028)));
        assert_eq!(
            last_record_before_error("pg_waldump: error: could not find file"),
            None
        );
        let record = last_listed(LINE).unwrap();
        assert_eq!(
            record,
            Record {
                start: Lsn(0x100_0028),
                total_bytes: 114,
                switches: false
            }
        );
        assert_eq!(record.end(SEGMENT), Lsn(0x100_00A0));
    }

    #[test]
    fn the_record_end_includes_page_headers() {
        let record = |start, total_bytes| Record {
            start: Lsn(start),
            total_bytes,
            switches: false,
        };
        assert_eq!(record(8192 - 24, 24).end(SEGMENT), Lsn(8192));
        assert_eq!(record(8192 - 24, 32).end(SEGMENT), Lsn(8192 + 24 + 8));
        assert_eq!(record(SEGMENT - 8, 16).end(SEGMENT), Lsn(SEGMENT + 40 + 8));
        let switch = Record {
            switches: true,
            ..record(100 * 8, 24)
        };
        assert_eq!(switch.end(SEGMENT), Lsn(SEGMENT));
    }
}
