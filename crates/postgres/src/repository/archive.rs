//! An index of the archived WAL: the timelines, their history and their segments.

pub mod local;

use super::Repository;
use super::catalog::{Backup, Catalog};
use crate::data_dir::wal::timeline_files;
use crate::data_dir::wal::wal_files::{WalFiles, number_in, timeline_in};
use crate::process::error::Outcome;
use crate::server::files;
use crate::server::state_dir::write_private;
use pgherd_types::{Error, Lsn, Timeline, WallTime, err};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A working archiver uploads a segment sooner than this.
const UPLOAD_MS_MAX: i64 = 60_000;

#[derive(Debug)]
pub struct Archive {
    /// Provides the names and the size of segments.
    pub files: WalFiles,
    /// Without the placeholders of skipped IDs.
    pub timelines: BTreeMap<Timeline, ArchivedTimeline>,
    /// Including them.
    pub highest_timeline: Timeline,
    /// Those that are recorded as not the cluster's own. A restore follows one only on request.
    pub foreign: BTreeSet<Timeline>,
    /// The files that only this member has, by their names in the archive.
    pub local: BTreeMap<String, PathBuf>,
}

#[derive(Default, Debug)]
pub struct ArchivedTimeline {
    /// Each ancestor and where it was left, the oldest first.
    pub ancestors: Vec<(Timeline, Lsn)>,
    /// When the history file was archived.
    pub created_at: Option<WallTime>,
    pub segments: BTreeMap<u64, Segment>,
}

#[derive(Copy, Clone, Debug)]
pub struct Segment {
    /// By the repository's clock, rounded down to a second.
    pub archived_at: WallTime,
    pub is_partial: bool,
}

/// The part of a history that was written on one timeline.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Span {
    pub timeline: Timeline,
    pub from: Lsn,
    pub to: Lsn,
}

/// The WAL that leads to one timeline.
pub struct History<'a> {
    pub archive: &'a Archive,
    /// The oldest first; never empty.
    pub spans: Vec<Span>,
}

#[derive(Deserialize)]
struct Entry {
    /// Absent for a directory.
    time: Option<i64>,
}

impl Repository<'_> {
    fn archive_dir(&self, catalog: &Catalog) -> String {
        format!("archive/{}/{}", self.options.stanza, catalog.archive_id)
    }

    /// The highest timeline that has a history file. This does not list the segments.
    pub fn highest_timeline(&self, catalog: &Catalog) -> Outcome<Option<Timeline>> {
        let mut command = self.command("repo-ls");
        command.arg(self.archive_dir(catalog));
        let entries: BTreeMap<String, Entry> = self.run_json(command, "list the timelines")?;
        let histories = entries.keys().filter(|it| it.ends_with(".history"));
        Ok(histories.filter_map(|it| timeline_in(it)).max())
    }

    pub fn archive(&self, catalog: &Catalog, files: WalFiles) -> Outcome<Archive> {
        let dir = self.archive_dir(catalog);
        let mut command = self.command("repo-ls");
        command.args(["--recurse", &dir]);
        let entries: BTreeMap<String, Entry> = self.run_json(command, "list the archived WAL")?;
        let mut archive = Archive::new(files);
        archive.foreign.clone_from(&catalog.lineage.foreign);
        let mut expired: BTreeSet<_> = files::readable_entries(&self.work)
            .map(|it| it.path())
            .filter(|it| it.extension().is_some_and(|it| it == "history"))
            .collect();
        for (path, entry) in &entries {
            let Some(time) = entry.time else { continue };
            let (name, at) = (
                path.rsplit('/').next().unwrap_or(path),
                WallTime(time * 1000),
            );
            if name.len() == 16 && name.ends_with(".history") {
                let cached = self
                    .work
                    .join(format!("{}.{time}.{name}", catalog.system_id));
                expired.remove(&cached);
                archive.add_history(
                    name,
                    &self.history_text(&format!("{dir}/{name}"), &cached)?,
                    at,
                );
            } else {
                archive.add_segment(name, at);
            }
        }
        for cached in expired {
            let _ = files::remove(&cached);
        }
        Ok(archive)
    }

    /// Each file is downloaded once, and cached until it has expired from the repository.
    fn history_text(&self, path: &str, cached: &Path) -> Outcome<String> {
        if let Some(text) = files::read(cached)? {
            return Ok(String::from_utf8_lossy(&text).into_owned());
        }
        let mut command = self.command("repo-get");
        command.args(["--repo=1", path]);
        let text = self.run(command, "read a timeline history file")?;
        // The disk may be full.
        let _ = write_private(cached, &text, self.postgres.run_as);
        Ok(text)
    }
}

impl Archive {
    pub(super) fn new(files: WalFiles) -> Self {
        Self {
            files,
            timelines: BTreeMap::new(),
            highest_timeline: Timeline(1),
            foreign: BTreeSet::new(),
            local: BTreeMap::new(),
        }
    }

    fn add_history(&mut self, name: &str, text: &str, at: WallTime) {
        let Some(timeline) = timeline_in(name) else {
            return;
        };
        self.highest_timeline = self.highest_timeline.max(timeline);
        let rows = timeline_files::parse(text);
        if !rows.is_empty() {
            let entry = self.timelines.entry(timeline).or_default();
            entry.ancestors = rows.iter().map(|it| (it.timeline, it.switch_lsn)).collect();
            entry.created_at = Some(at);
        }
    }

    /// pgBackRest appends a hyphen and a checksum to the name.
    fn add_segment(&mut self, name: &str, archived_at: WallTime) {
        if let Some((name, _)) = name.split_once('-').filter(|_| !name.ends_with(".tmp")) {
            self.insert_segment(name, archived_at);
        }
    }

    /// Returns whether the segment is new, or replaces a partial one.
    fn insert_segment(&mut self, name: &str, archived_at: WallTime) -> bool {
        let complete = name.strip_suffix(".partial").unwrap_or(name);
        let Some((timeline, number)) =
            timeline_in(name).zip(number_in(complete, self.files.segment))
        else {
            return false;
        };
        self.highest_timeline = self.highest_timeline.max(timeline);
        let is_partial = complete != name;
        let segments = &mut self.timelines.entry(timeline).or_default().segments;
        let is_new = segments
            .get(&number)
            .is_none_or(|it| it.is_partial && !is_partial);
        if is_new {
            segments.insert(
                number,
                Segment {
                    archived_at,
                    is_partial,
                },
            );
        }
        is_new
    }

    /// A parallel archiver completes segments out of order, and may be interrupted. If only its last
    /// uploads follow a missing segment, they are omitted, and the result describes that.
    pub fn omit_premature(&mut self, catalog: &Catalog) -> Option<Error> {
        let timeline = self.latest_timeline();
        let history = self.history(timeline);
        let missing = history.first_missing(history.backups(catalog).pop()?.stop_lsn);
        let name = self.files.name(history.timeline_of(missing), missing);
        let segments = &mut self.timelines.get_mut(&timeline)?.segments;
        let times = segments.range(missing..).map(|(_, it)| it.archived_at.0);
        (times.clone().max()? - times.min()? <= UPLOAD_MS_MAX).then(|| {
            let count = segments.split_off(&missing).len();
            err!(
                "the WAL segment {name} is not archived, so the {count} after it cannot be replayed"
            )
        })
    }

    /// The timelines that are not recorded as foreign, the newest first.
    pub fn own_timelines(&self) -> impl Iterator<Item = (&Timeline, &ArchivedTimeline)> {
        let all = self.timelines.iter().rev();
        all.filter(|(timeline, _)| !self.foreign.contains(timeline))
    }

    /// The timeline on which the cluster has continued.
    pub fn latest_timeline(&self) -> Timeline {
        self.own_timelines().next().map_or(Timeline(1), |it| *it.0)
    }

    /// What `recovery_target_timeline = latest` selects.
    pub fn latest_of_all(&self) -> Timeline {
        self.timelines
            .keys()
            .next_back()
            .map_or(Timeline(1), |it| *it)
    }

    /// Whether `timeline` begins where `previous` ends, as after a failover, but not after a restore.
    pub fn continues(&self, timeline: Timeline, previous: Timeline) -> bool {
        let parent = self
            .timelines
            .get(&timeline)
            .and_then(|it| it.ancestors.last());
        let last = self
            .timelines
            .get(&previous)
            .and_then(|it| it.segments.keys().next_back());
        parent.is_some_and(|(parent, at)| {
            *parent == previous && last <= Some(&self.files.number_at(*at))
        })
    }

    /// Describes a timeline above that of the primary. Only another server can have archived it.
    pub fn foreign_timeline(&self, own: Timeline) -> Option<Error> {
        let latest = Some(self.latest_of_all()).filter(|it| *it > own)?;
        let consequence = match self.latest_timeline() > own {
            true => "restore only with --timeline for now",
            false => "pgherd restore ignores that timeline, but other tools follow it",
        };
        Some(err!(
            "the archive has timeline {latest}, but the primary is on timeline {own}, so a copy of this cluster, or a member that was promoted outside pgherd, has written into the repository",
            hint = "{consequence}; give a copy its own repository, and run a switchover"
        ))
    }

    /// The earlier timelines that have WAL outside the history of `timeline`, if that was archived at
    /// or after `since`. Each comes with the first such position. An ancestor is among them if its
    /// primary kept running.
    pub fn rivals_of(&self, timeline: Timeline, since: WallTime) -> Vec<(Timeline, Lsn)> {
        let own = self.history(timeline);
        let rival = |(other, found): (&Timeline, &ArchivedTimeline)| {
            let fork = self.history(*other).shared_with(&own);
            let mut segments = found.segments.range(self.files.number_at(fork)..);
            let (number, _) = segments.find(|(_, it)| it.archived_at >= since)?;
            Some((*other, fork.max(self.files.begin_of(*number))))
        };
        let earlier = self.timelines.range(..timeline);
        let candidates = earlier.filter(|(other, _)| !self.foreign.contains(other));
        candidates.filter_map(rival).collect()
    }

    pub fn history(&self, timeline: Timeline) -> History<'_> {
        let ancestors = self
            .timelines
            .get(&timeline)
            .map(|it| it.ancestors.as_slice());
        self.history_with(timeline, ancestors.unwrap_or_default())
    }

    /// Like `history`, but it ends at the promotion if that primary has archived no segment. Its
    /// parent's last file then has the last commits.
    pub fn recorded_history(&self, timeline: Timeline) -> History<'_> {
        let mut history = self.history(timeline);
        let has_wal = |span: &Span| {
            self.timelines
                .get(&span.timeline)
                .is_some_and(|it| !it.segments.is_empty())
        };
        let last = history.spans.iter().rposition(has_wal);
        history.spans.truncate(last.unwrap_or(0) + 1);
        history
    }

    /// The history of a timeline in this data directory, whose file may not be archived yet.
    pub fn history_in(&self, data_dir: &Path, timeline: Timeline) -> History<'_> {
        let rows = timeline_files::history(data_dir, timeline);
        let ancestors: Vec<_> = rows.iter().map(|it| (it.timeline, it.switch_lsn)).collect();
        self.history_with(timeline, &ancestors)
    }

    /// A recovery may record an ancestor that it has not reached, so the positions can decrease.
    fn history_with(&self, timeline: Timeline, ancestors: &[(Timeline, Lsn)]) -> History<'_> {
        let mut spans = vec![Span {
            timeline,
            from: Lsn(0),
            to: Lsn(u64::MAX),
        }];
        for (ancestor, left_at) in ancestors.iter().rev() {
            let mut to = *left_at;
            if let Some(next) = spans.last_mut() {
                to = to.min(next.to);
                next.from = to;
            }
            spans.push(Span {
                timeline: *ancestor,
                from: Lsn(0),
                to,
            });
        }
        spans.retain(|it| it.from < it.to);
        spans.reverse();
        History {
            archive: self,
            spans,
        }
    }

    pub fn segment(&self, timeline: Timeline, number: u64) -> Option<Segment> {
        self.timelines
            .get(&timeline)?
            .segments
            .get(&number)
            .copied()
    }
}

impl History<'_> {
    pub fn span_at(&self, lsn: Lsn) -> Span {
        let span = self.spans.iter().rfind(|it| it.from <= lsn);
        *span.unwrap_or(&self.spans[0])
    }

    /// The last timeline.
    pub fn tip(&self) -> Span {
        self.span_at(Lsn(u64::MAX))
    }

    /// The timeline whose file holds this segment. A timeline's first file begins with its parent's WAL.
    pub fn timeline_of(&self, number: u64) -> Timeline {
        self.span_at(Lsn(self.archive.files.begin_of(number + 1).0 - 1))
            .timeline
    }

    /// The name of the archived file. A partial one is usable only at the end of the history.
    pub fn file(&self, number: u64) -> Option<(String, Segment)> {
        let timeline = self.timeline_of(number);
        let (name, segment) = (
            self.archive.files.name(timeline, number),
            self.archive.segment(timeline, number)?,
        );
        match segment.is_partial {
            _ if self.archive.files.begin_of(number) >= self.tip().to => None,
            false => Some((name, segment)),
            true => (timeline == self.tip().timeline).then(|| (format!("{name}.partial"), segment)),
        }
    }

    pub fn last_segment(&self) -> Option<u64> {
        self.spans.iter().rev().find_map(|span| {
            let numbers = self.archive.timelines.get(&span.timeline)?.segments.keys();
            numbers
                .rev()
                .copied()
                .find(|it| self.timeline_of(*it) == span.timeline && self.file(*it).is_some())
        })
    }

    /// The first segment from this position on that is not archived.
    pub fn first_missing(&self, from: Lsn) -> u64 {
        let mut number = self.archive.files.number_at(from);
        while self.file(number).is_some() {
            number += 1;
        }
        number
    }

    /// The name of a missing segment from this position on, if a later one is archived.
    pub fn gap(&self, from: Lsn) -> Option<String> {
        let missing = self.first_missing(from);
        (self.last_segment() > Some(missing))
            .then(|| self.archive.files.name(self.timeline_of(missing), missing))
    }

    /// The backups of this history, the oldest first.
    pub fn backups<'c>(&self, catalog: &'c Catalog) -> Vec<&'c Backup> {
        let contains = |backup: &&Backup| {
            let mut spans = self.spans.iter();
            spans.any(|it| it.timeline == backup.timeline && backup.stop_lsn <= it.to)
        };
        catalog.backups.iter().filter(contains).collect()
    }

    /// The latest backup since which all WAL is archived. A damaged one is the last resort.
    pub fn usable_backup<'c>(&self, catalog: &'c Catalog) -> Option<&'c Backup> {
        let has_wal = |it: &&Backup| {
            self.file(self.archive.files.number_at(it.start_lsn))
                .is_some()
                && self.gap(it.start_lsn).is_none()
        };
        let usable = || self.backups(catalog).into_iter().filter(has_wal);
        usable()
            .rfind(|it| !it.is_damaged)
            .or_else(|| usable().next_back())
    }

    /// Up to where both histories have the same WAL.
    pub fn shared_with(&self, other: &Self) -> Lsn {
        let shared = self.spans.iter().filter_map(|ours| {
            let theirs = other.spans.iter().find(|it| it.timeline == ours.timeline)?;
            Some(ours.to.min(theirs.to))
        });
        shared.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: u64 = 16 << 20;

    /// Timeline 2 follows a failover in segment 5. Timeline 4 is a restore into segment 3.
    fn archive() -> Archive {
        let mut archive = Archive::new(WalFiles {
            dir: "".into(),
            segment: SEGMENT,
        });
        archive.add_history("00000002.history", "1\t0/5000100\tfailover\n", WallTime(0));
        archive.add_history("00000003.history", timeline_files::UNUSED, WallTime(0));
        archive.add_history(
            "00000004.history",
            "1\t0/5000100\ta\n2\t0/3000100\tb\n",
            WallTime(0),
        );
        let segments = [
            (1, "02"),
            (1, "03"),
            (1, "04"),
            (1, "05.partial"),
            (2, "05"),
            (2, "07"),
            (4, "03"),
        ];
        for (timeline, end) in segments {
            archive.add_segment(
                &format!("{timeline:08X}00000000000000{end}-c0ffee.zst"),
                WallTime(0),
            );
        }
        archive.add_segment(
            "000000020000000000000006-c0ffee.zst.pgbackrest.tmp",
            WallTime(0),
        );
        archive
    }

    #[test]
    fn a_sibling_or_an_ancestor_with_later_uploads_is_a_rival() {
        let mut archive = archive();
        archive.add_history(
            "00000005.history",
            "1\t0/5000100\tpromotion\n",
            WallTime(10),
        );
        assert_eq!(archive.rivals_of(Timeline(5), WallTime(10)), []);
        archive.add_segment("000000010000000000000006-c0ffee.zst", WallTime(20));
        archive.add_segment("000000020000000000000008-c0ffee.zst", WallTime(20));
        assert_eq!(
            archive.rivals_of(Timeline(5), WallTime(10)),
            [(1, 6), (2, 8)].map(|(id, number)| (Timeline(id), Lsn(number * SEGMENT)))
        );
        assert_eq!(archive.rivals_of(Timeline(1), WallTime(10)), []);
    }

    #[test]
    fn each_history_reads_its_own_files() {
        let archive = archive();
        let file = |timeline, number| {
            archive
                .history(Timeline(timeline))
                .file(number)
                .map(|it| it.0)
        };
        assert_eq!(file(1, 5).unwrap(), "000000010000000000000005.partial");
        assert_eq!(file(2, 5).unwrap(), "000000020000000000000005");
        assert_eq!(file(4, 3).unwrap(), "000000040000000000000003");
        assert_eq!(file(4, 4), None);
        assert!(!archive.timelines.contains_key(&Timeline(3)));
    }

    #[test]
    fn only_a_missing_segment_before_an_archived_one_is_a_gap() {
        let archive = archive();
        let gap = |timeline| archive.history(Timeline(timeline)).gap(Lsn(2 * SEGMENT));
        assert_eq!(gap(2).as_deref(), Some("000000020000000000000006"));
        assert_eq!((gap(1), gap(4)), (None, None));
    }

    #[test]
    fn histories_share_the_wal_before_their_fork() {
        let archive = archive();
        let shared = archive
            .history(Timeline(2))
            .shared_with(&archive.history(Timeline(4)));
        assert_eq!(shared, Lsn(0x300_0100));
    }
}
