//! Compares the local WAL with the leader's. It changes only the marker of a duplicate timeline.
//!
//! Servers that were restored to the same target and promoted outside pgherd may have the same
//! timeline ID and identical history files. Only the contents of their WAL distinguish them.

use crate::data_dir::duplicate_marker;
use crate::data_dir::wal::commits::has_no_commit;
use crate::data_dir::wal::timeline_files;
use crate::data_dir::wal::wal_end::{own_timeline_end, standby_wal_end_without_position};
use crate::data_dir::wal::wal_files::WalFiles;
use crate::data_dir::wal::wal_reader::{RECORD_HEADER, WalReader};
use crate::observe::leader_wal::LeaderWal;
use crate::process::control::OperationControl;
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use pgherd_types::{ControlData, HistoryRow, Lsn, Timeline, Upstream, WalComparison, bail};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// This much WAL is compared at each end of a common timeline.
const SAMPLE_BYTES: u64 = 1 << 20;

/// The part of a server's WAL that lies on one timeline.
#[derive(Clone, Copy)]
struct Span {
    timeline: Timeline,
    begin: Lsn,
    end: Lsn,
}

struct Comparison<'a> {
    server: &'a Postgres,
    leader: LeaderWal<'a>,
    control: &'a OperationControl,
    files: WalFiles,
    /// The local timeline.
    timeline: Timeline,
    ours: Vec<Span>,
    theirs: Vec<Span>,
}

/// Blocks the thread. The local server is stopped, or a standby that receives no WAL.
pub async fn compare_wal(
    server: &Postgres,
    from: &Upstream,
    data: &ControlData,
    is_suspect: bool,
    control: &OperationControl,
) -> Outcome<WalComparison> {
    // The local end is read first, so that WAL from the leader cannot exceed the leader's position.
    // A former primary may have restored segments of a later timeline that does not continue its own.
    let (timeline, end) = match data.was_primary {
        true => own_timeline_end(&server.options, data)?,
        false => standby_wal_end_without_position(&server.options, data)?,
    };
    let leader = LeaderWal::query(server, from).await?;
    if leader.end.system_id != data.system_id {
        bail!("{} belongs to a different cluster", from.member);
    }
    let history = timeline_files::history(&server.options.data_dir, timeline);
    let comparison = Comparison {
        server,
        control,
        files: WalFiles::of(&server.options)?,
        timeline,
        ours: spans(&history, timeline, end),
        theirs: spans(&leader.history, leader.end.timeline, leader.end.flushed),
        leader,
    };
    let (ours, theirs) = (&comparison.ours, &comparison.theirs);
    let last = comparison.last_common(is_suspect)?;
    let fork = ours[last].end.min(theirs[last].end);
    let is_reused = |own: &Span| theirs.iter().any(|it| it.timeline == own.timeline);
    let exceeds_leader = last + 1 == theirs.len() && fork < ours[last].end;
    // The data files may have changes up to these positions, so the WAL must reach them.
    let is_complete = end > data.checkpoint_lsn && end >= data.min_recovery_lsn;
    let has_duplicate_id = exceeds_leader || ours[last + 1..].iter().any(is_reused);
    // Any other member may have the right copy of the timeline, and must remain a candidate.
    if is_suspect {
        duplicate_marker::set(&server.options, has_duplicate_id)?;
    }
    Ok(WalComparison {
        has_duplicate_id,
        is_disposable: fork < end
            && is_complete
            && has_no_commit(comparison.reader(), fork..end, control)?,
    })
}

impl Comparison<'_> {
    /// The index of the last timeline that both servers have, in `ours` and in `theirs`. Without WAL
    /// to compare, the history decides, except for the own timeline of a suspect.
    fn last_common(&self, is_suspect: bool) -> Outcome<usize> {
        let pairs = self.ours.iter().zip(&self.theirs);
        let common = pairs.take_while(|(a, b)| (a.timeline, a.begin) == (b.timeline, b.begin));
        let common: Vec<_> = common.collect();
        if common.is_empty() {
            bail!("timeline {} has no history file", self.timeline);
        }
        // The first timeline is that of initdb, which the system identifier makes unique.
        for (index, (ours, theirs)) in common.into_iter().enumerate().skip(1).rev() {
            let is_presumed_equal = !is_suspect || ours.timeline != self.timeline;
            let is_equal = self.is_equal(ours.timeline, ours.begin..ours.end.min(theirs.end))?;
            if is_equal.unwrap_or(is_presumed_equal) {
                return Ok(index);
            }
        }
        Ok(0)
    }

    /// `None` if one of the servers has removed each sample.
    fn is_equal(&self, timeline: Timeline, wal: Range<Lsn>) -> Outcome<Option<bool>> {
        let last = Lsn(wal.end.0.saturating_sub(1));
        let last_segment = self.files.begin_of(self.files.number_at(last));
        let tail = last_segment.max(Lsn(wal.end.0.saturating_sub(SAMPLE_BYTES)));
        let mut results = Vec::new();
        for from in [wal.start, tail.max(wal.start)] {
            if let Some(sample) = self.sample(from..wal.end) {
                results.extend(self.is_sample_equal(timeline, sample)?);
            }
        }
        Ok(results.into_iter().min())
    }

    /// The first valid WAL in this range, within one segment. The padding after a segment switch is
    /// left out, because a standby need not have received it.
    fn sample(&self, wal: Range<Lsn>) -> Option<Range<Lsn>> {
        let segment_end = self.files.begin_of(self.files.number_at(wal.start) + 1);
        let limit = segment_end.min(Lsn(wal.start.0 + SAMPLE_BYTES));
        let limit = limit.min(wal.end);
        let mut reader = self.reader();
        reader.seek_page(wal.start);
        let mut records = reader
            .skip_while(|it| it.start < wal.start)
            .take_while(|it| it.start < limit);
        let first = records.next()?;
        let last = records.last().unwrap_or(first);
        let end = match last.is_switch {
            true => Lsn(last.start.0 + RECORD_HEADER),
            false => last.end,
        };
        Some(first.start..end.min(limit))
    }

    /// `None` if the leader has removed this WAL.
    fn is_sample_equal(&self, timeline: Timeline, sample: Range<Lsn>) -> Outcome<Option<bool>> {
        let number = self.files.number_at(sample.start);
        // The first segment of a timeline begins with a copy of its parent's WAL.
        let mut newest_first = self.ours.iter().rev();
        let span = newest_first.find(|it| self.files.number_at(it.begin) <= number);
        let path = (self.files).path(span.map_or(Timeline(1), |it| it.timeline), number);
        let mut ours = vec![0; (sample.end.0 - sample.start.0) as usize];
        File::open(&path)
            .and_then(|file| file.read_exact_at(&mut ours, sample.start.0 % self.files.segment))
            .tried(|| format!("read {}", path.display()))?;
        let theirs = (self.leader).read(&self.files, timeline, &sample, self.control)?;
        Ok(theirs.map(|it| it == ours))
    }

    fn reader(&self) -> WalReader<'_> {
        WalReader::on_timeline(&self.files, &self.server.options.data_dir, self.timeline)
    }
}

/// The timelines of a server whose WAL ends at `end` on `timeline`, the oldest first.
fn spans(history: &[HistoryRow], timeline: Timeline, end: Lsn) -> Vec<Span> {
    let ancestors = history.iter().map(|row| (row.timeline, row.switch_lsn));
    let mut previous_end = Lsn(0);
    let span = |(timeline, end)| Span {
        timeline,
        begin: std::mem::replace(&mut previous_end, end),
        end,
    };
    ancestors.chain([(timeline, end)]).map(span).collect()
}
