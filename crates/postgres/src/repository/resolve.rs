//! Finds an operator's target in the archive, so that it is known to be reachable before anything
//! is changed.
//!
//! Every target becomes a WAL position. For a time, recovery ends directly after the last commit up
//! to it. PostgreSQL itself would continue up to the next commit, and so replay the removal of files
//! by a `DROP DATABASE`.

use super::archive::local::{LocalFile, Tail};
use super::archive::{Archive, History};
use super::catalog::{Backup, Catalog};
use super::records::{Kind, Record};
use super::skeleton::Skeleton;
use super::{Repository, time_text};
use crate::data_dir::outside::recorded_wal;
use crate::data_dir::removal::remove_entry;
use crate::data_dir::wal::segment_copies::holds_more_wal;
use crate::data_dir::wal::wal_files::WalFiles;
use crate::process::error::{OperationError, Outcome, Tried};
use crate::server::control_data::ControlFile;
use crate::server::files;
use crate::settings::backup::UNARCHIVED;
use pgherd_types::{
    Bound, Error, Lsn, RecoveryEnd, RestorePoint, RestoreTarget, SystemId, Timeline, WallTime, err,
};
use std::cell::OnceCell;
use std::ops::ControlFlow::{Break, Continue};
use std::path::{Path, PathBuf};

/// The search for a time begins with the segments that were archived this long before it. Another
/// clock in the repository only makes it longer.
const CLOCK_ALLOWANCE_MS: i64 = 2000;
/// The search for a restore point proceeds backwards by this many segments.
const NAME_SEARCH_SEGMENTS: u64 = 4;

/// A repository, with its contents at one moment.
pub struct Contents<'a> {
    pub repository: &'a Repository<'a>,
    pub catalog: Catalog,
    pub archive: Archive,
    pub data_dir: &'a Path,
    /// Restored on first use; `None` if `data_dir` has a valid control file.
    skeleton: Option<OnceCell<Skeleton>>,
}

pub struct Resolved {
    pub point: RestorePoint,
    pub backup: Backup,
    /// The first position that is not replayed.
    pub end: Lsn,
    pub last_kept_at: Option<WallTime>,
}

impl Resolved {
    /// The warning about a backup with damaged pages.
    pub fn damage(&self) -> Option<Error> {
        self.backup.is_damaged.then(|| {
            err!(
                "the backup {} has damaged pages, and no clean one reaches the target",
                self.backup.label
            )
        })
    }
}

/// Where the recovery ends.
impl std::fmt::Display for Resolved {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} on timeline {}", self.point.lsn, self.point.timeline)?;
        match self.last_kept_at {
            Some(at) => write!(f, ", written at {}", time_text(at)),
            None => write!(
                f,
                ", written at or after {}",
                time_text(self.backup.finished_at)
            ),
        }
    }
}

impl<'a> Contents<'a> {
    /// Fails unless the stanza belongs to the system in `data_dir`, if that has a valid control file.
    pub fn read(repository: &'a Repository<'a>, data_dir: &'a Path) -> Outcome<Self> {
        let control = ControlFile::read_at(repository.postgres, data_dir).ok();
        let number = |key| control.as_ref()?.text(key).ok()?.parse().ok();
        let catalog = repository.catalog_of(number("Database system identifier").map(SystemId))?;
        let files = WalFiles {
            dir: data_dir.join("pg_wal"),
            segment: number("Bytes per WAL segment").unwrap_or(catalog.segment_bytes),
        };
        let archive = repository.archive(&catalog, files)?;
        Ok(Self {
            repository,
            catalog,
            archive,
            data_dir,
            skeleton: control.is_none().then(OnceCell::new),
        })
    }

    /// The member's own repository, with the WAL that it has not archived yet.
    pub fn with_local_wal(repository: &'a Repository<'a>, tail: Tail) -> Outcome<Self> {
        // The agent removes a saved file after archiving it. If the archive were listed first, such
        // a file could be in neither list, and the WAL would seem to end before it.
        let saved = LocalFile::list(&repository.work.join(UNARCHIVED))?;
        let mut contents = Self::read(repository, &repository.postgres.data_dir)?;
        let wal = &mut contents.archive.files.dir;
        if !wal.exists()
            && let Some(recorded) = recorded_wal(repository.postgres)?
        {
            *wal = recorded;
        }
        if tail == Tail::Partial {
            contents.drop_shorter_copies(|name, to| {
                repository.download(name, to, &contents.system_dir()?)
            })?;
        }
        contents.add_local(saved, tail)?;
        Ok(contents)
    }

    /// A saved partial segment hides the archive's, which another member may have uploaded.
    fn drop_shorter_copies(&self, download: impl Fn(&str, &Path) -> Outcome<()>) -> Outcome<()> {
        for saved in files::entries(&self.repository.work.join(UNARCHIVED))? {
            let name = saved.file_name().to_string_lossy().into_owned();
            if !self.archive.has_partial(&name) {
                continue;
            }
            let dir = self.repository.temporary()?;
            let archived = dir.path().join(&name).with_extension("");
            download(&name, &archived)?;
            if holds_more_wal(&archived, &saved.path())
                .tried(|| format!("compare the copies of {name}"))?
            {
                remove_entry(&saved.path())?;
            }
        }
        Ok(())
    }

    fn add_local(&mut self, saved: Vec<LocalFile>, tail: Tail) -> Outcome<()> {
        let system_id = self.catalog.system_id;
        let rival = self
            .archive
            .add_local((saved, self.data_dir), system_id, tail)?;
        let Some((name, local)) = rival else {
            return Ok(());
        };
        // Either copy can be longer: this member may have lagged, or run since the copy was made.
        let dir = self.repository.temporary()?;
        let known = dir.path().join(&name);
        self.repository.fetch(&name, &known, &self.system_dir()?)?;
        if holds_more_wal(&local, &known).tried(|| format!("compare the copies of {name}"))? {
            self.archive.replace_partial(&name, &local)?;
        }
        Ok(())
    }

    pub fn scan(
        &self,
        history: &History<'_>,
        from: Lsn,
        visit: impl FnMut(Record) -> std::ops::ControlFlow<()>,
    ) -> Outcome<()> {
        self.repository
            .scan(history, &self.system_dir()?, from, visit)
    }

    /// A directory with a control file of the stanza's system.
    pub fn system_dir(&self) -> Outcome<PathBuf> {
        let Some(cell) = &self.skeleton else {
            return Ok(self.data_dir.to_owned());
        };
        if let Some(skeleton) = cell.get() {
            return Ok(skeleton.data_dir());
        }
        let [oldest, latest] = [self.catalog.backups.first(), self.catalog.backups.last()];
        let restore = |backup: Option<&Backup>| {
            Skeleton::restore(
                self.repository,
                &backup.ok_or_else(|| too_early(&[]))?.label,
            )
        };
        let skeleton = restore(latest).or_else(|_| restore(oldest))?;
        Ok(cell.get_or_init(|| skeleton).data_dir())
    }

    /// `complete_until` is a time up to which every commit is known to be archived.
    pub fn resolve(
        &self,
        target: &RestoreTarget,
        complete_until: Option<WallTime>,
    ) -> Outcome<Resolved> {
        if let Some(timeline) = target
            .timeline
            .filter(|it| !self.archive.timelines.contains_key(it))
        {
            return Err(refused(err!("the archive has no timeline {timeline}")));
        }
        let (timeline, time) = match (&target.end, target.timeline) {
            (RecoveryEnd::Time(time), Some(named)) => (named, *time),
            (RecoveryEnd::Time(time), None) => (self.timeline_at(*time)?, *time),
            (_, named) => (named.unwrap_or(self.archive.latest_timeline()), i64::MAX),
        };
        let history = self.archive.recorded_history(timeline);
        let resolved = match &target.end {
            RecoveryEnd::Name(name) => return self.at_name(name, target.timeline),
            RecoveryEnd::Latest => self.at_time(&history, time, Some(WallTime(i64::MAX))),
            RecoveryEnd::Time(_) => self.at_time(&history, time, complete_until),
            RecoveryEnd::Lsn(lsn) => self.at_lsn(&history, *lsn),
        };
        if target.timeline.is_none() {
            let kept_at = resolved.as_ref().ok().and_then(|it| it.last_kept_at);
            self.require_no_rival(timeline, kept_at, time)?;
        }
        resolved
    }

    /// The highest timeline may be a foreign one that is not recorded yet. The cluster has then
    /// continued on an earlier one, which has a commit after both the promotion and `kept_at`. After
    /// a failover or a restore, the abandoned commits precede the new timeline.
    fn require_no_rival(
        &self,
        timeline: Timeline,
        kept_at: Option<WallTime>,
        target: i64,
    ) -> Outcome<()> {
        let found = self.archive.timelines.get(&timeline);
        let Some(created_at) = found.and_then(|it| it.created_at) else {
            return Ok(());
        };
        let since = kept_at.map_or(created_at, |it| it.max(created_at));
        let uploaded_since = WallTime(since.0 - CLOCK_ALLOWANCE_MS);
        for (rival, from) in self.archive.rivals_of(timeline, uploaded_since) {
            let history = self.archive.history(rival);
            let commit = self.first_time(&history, from, |kind| match *kind {
                Kind::Commit(at) if at / 1000 > since.0 => Some(at),
                _ => None,
            })?;
            if let Some(at) = commit.filter(|at| *at <= target) {
                return Err(refused(err!(
                    "the archive has two branches: timeline {timeline} is the later one, but timeline {rival} continued after it, with a commit at {}",
                    time_text(WallTime(at / 1000)),
                    hint = "add --timeline {rival} if the cluster continued there, or else --timeline {timeline}"
                )));
            }
        }
        Ok(())
    }

    /// The first time that `time_of` finds in a record from this position on.
    fn first_time(
        &self,
        history: &History<'_>,
        from: Lsn,
        time_of: impl Fn(&Kind) -> Option<i64>,
    ) -> Outcome<Option<i64>> {
        let mut found = None;
        self.scan(history, from, |record| {
            found = time_of(&record.kind);
            found.map_or(Continue(()), |_| Break(()))
        })?;
        Ok(found)
    }

    /// The timeline that the cluster was writing at this time. A history file may be archived late,
    /// so the first records of a timeline are evidence too.
    fn timeline_at(&self, time: i64) -> Outcome<Timeline> {
        let mut timelines = self.archive.own_timelines().peekable();
        while let Some((timeline, found)) = timelines.next() {
            let has_existed = found
                .created_at
                .is_some_and(|it| it.0 + 1000 <= time / 1000);
            if has_existed || timelines.peek().is_none() {
                return Ok(*timeline);
            }
            let history = self.archive.history(*timeline);
            let began_by = self.first_time(&history, history.tip().from, |kind| match *kind {
                Kind::Commit(at) | Kind::EndOfRecovery(at) => Some(at),
                _ => None,
            })?;
            if began_by.is_some_and(|at| at <= time) {
                return Ok(*timeline);
            }
            let may_have_existed = found
                .created_at
                .is_some_and(|it| it.0 - 1000 <= time / 1000);
            if let Some((previous, _)) = timelines.peek().filter(|_| may_have_existed)
                && !self.archive.continues(*timeline, **previous)
            {
                return Err(refused(err!(
                    "the cluster changed from timeline {previous} to {timeline} at about that time, and they have different data",
                    hint = "choose one with --timeline"
                )));
            }
        }
        Ok(Timeline(1))
    }

    fn at_time(
        &self,
        history: &History<'_>,
        time: i64,
        complete_until: Option<WallTime>,
    ) -> Outcome<Resolved> {
        let (backups, at) = (history.backups(&self.catalog), WallTime(time / 1000));
        let begun = backups.first().filter(|it| it.started_at <= at);
        let backup = backups
            .iter()
            .rfind(|it| it.consistent_at() <= at)
            .or(begun);
        let backup = *backup.ok_or_else(|| too_early(&backups))?;
        let files = &self.archive.files;
        let (first, end) = (
            files.number_at(backup.start_lsn),
            history.first_missing(backup.start_lsn),
        );
        let archived_at = |number| history.file(number).map(|(_, it)| it.archived_at);
        let is_late =
            |number: &u64| archived_at(*number) >= Some(WallTime(at.0 - CLOCK_ALLOWANCE_MS));
        let mut number = (first..end)
            .find(is_late)
            .unwrap_or(end.saturating_sub(1))
            .max(first);
        let mut step = 1;
        let search = loop {
            let search = self.search(
                history,
                files.begin_of(number).max(backup.start_lsn),
                backup,
                time,
            )?;
            if search.kept.is_some() || number == first {
                break search;
            }
            (number, step) = (number.saturating_sub(step).max(first), step * 2);
        };
        match search.later {
            Some(later) if later < backup.stop_lsn => return Err(too_early(&backups)),
            Some(_) => {}
            None => self.require_complete(history, backup, search.end, at, complete_until)?,
        }
        // Prepared transactions may follow the last commit.
        if let Some(last) = search
            .last
            .filter(|it| time == i64::MAX && it.start >= backup.stop_lsn)
        {
            return self.point(history, &last, Bound::After, search.kept.map(|(_, at)| at));
        }
        match (search.kept, search.consistent) {
            (Some((record, at)), _) if record.start >= backup.stop_lsn => {
                self.point(history, &record, Bound::After, Some(at))
            }
            (kept, Some(record)) => {
                self.point(history, &record, Bound::Before, kept.map(|(_, at)| at))
            }
            (_, None) => Err(refused(err!(
                "the WAL of the backup {} is not archived",
                backup.label
            ))),
        }
    }

    fn search(
        &self,
        history: &History<'_>,
        from: Lsn,
        backup: &Backup,
        time: i64,
    ) -> Outcome<Search> {
        let mut search = Search {
            end: from,
            ..Search::default()
        };
        self.scan(history, from, |record| {
            (search.end, search.last) = (record.end, Some(record.clone()));
            if record.start >= backup.stop_lsn && search.consistent.is_none() {
                search.consistent = Some(record.clone());
            }
            match record.kind {
                Kind::Commit(at) if at > time => {
                    search.later = Some(record.start);
                    return Break(());
                }
                Kind::Commit(at) => search.kept = Some((record, at)),
                _ => {}
            }
            Continue(())
        })?;
        Ok(search)
    }

    /// The archive has no commit after the target. That must not be because WAL is missing.
    fn require_complete(
        &self,
        history: &History<'_>,
        backup: &Backup,
        end: Lsn,
        target: WallTime,
        complete_until: Option<WallTime>,
    ) -> Outcome<()> {
        let (files, tip) = (&self.archive.files, history.tip().timeline);
        let last = history.first_missing(backup.start_lsn).saturating_sub(1);
        let archived_at = history
            .file(last)
            .map_or(backup.finished_at, |(_, it)| it.archived_at);
        let others = (self.archive.own_timelines()).flat_map(|(_, it)| &it.ancestors);
        let continued_at = others
            .filter(|(timeline, _)| *timeline == tip)
            .map(|(_, lsn)| history.tip().to.min(*lsn))
            .max();
        let is_cut =
            continued_at > Some(files.begin_of(last + 1)) || files.number_at(end) + 1 < last;
        let missing = history
            .gap(backup.start_lsn)
            .or(is_cut.then(|| files.name(tip, files.number_at(end))));
        if let Some(segment) = missing {
            return Err(refused(err!(
                "the WAL segment {segment} is missing or unreadable, so the archive has a gap after about {}",
                time_text(archived_at),
                hint = "--to-lsn {end} recovers up to the gap; or choose a target after the next backup"
            )));
        }
        let known_until = complete_until.unwrap_or(archived_at).max(archived_at);
        let has_ended = tip < self.archive.latest_timeline() && history.tip().to == Lsn(u64::MAX);
        match has_ended || target <= known_until {
            true => Ok(()),
            false => Err(refused(err!(
                "the archive ends at {}",
                time_text(known_until),
                hint = "choose an earlier target"
            ))),
        }
    }

    fn at_name(&self, name: &str, only: Option<Timeline>) -> Outcome<Resolved> {
        let files = &self.archive.files;
        let is_selected = |it: &&Timeline| match only {
            Some(only) => only == **it,
            None => !self.archive.foreign.contains(it),
        };
        for timeline in self.archive.timelines.keys().rev().filter(is_selected) {
            let history = self.archive.history(*timeline);
            let Some(oldest) = history.backups(&self.catalog).first().map(|it| it.stop_lsn) else {
                continue;
            };
            let begin = if only.is_some() {
                oldest
            } else {
                oldest.max(history.tip().from)
            };
            let mut end = history.last_segment().map_or(0, |last| last + 1);
            while files.begin_of(end) > begin {
                let limit = files.begin_of(end);
                // A missing segment ends a scan, so each one covers archived segments only.
                let batch = (end.saturating_sub(NAME_SEARCH_SEGMENTS)..end).rev();
                end = batch
                    .take_while(|it| history.file(*it).is_some())
                    .last()
                    .unwrap_or(end - 1);
                let mut found = None;
                self.scan(
                    &history,
                    files.begin_of(end).max(begin),
                    |record| match &record.kind {
                        _ if record.start >= limit => Break(()),
                        Kind::RestorePoint(at, own) if own == name => {
                            found = Some((*at, record));
                            Continue(())
                        }
                        _ => Continue(()),
                    },
                )?;
                if let Some((at, record)) = found {
                    return self.point(&history, &record, Bound::After, Some(at));
                }
            }
        }
        Err(refused(err!(
            "the WAL since the oldest backup has no restore point {name:?}"
        )))
    }

    fn at_lsn(&self, history: &History<'_>, lsn: Lsn) -> Outcome<Resolved> {
        let (mut next, mut last) = (None, None);
        let from = self
            .archive
            .files
            .begin_of(self.archive.files.number_at(Lsn(lsn.0.saturating_sub(1))));
        self.scan(history, from, |record| {
            let is_reached = record.start >= lsn;
            *(if is_reached { &mut next } else { &mut last }) = Some(record);
            if is_reached { Break(()) } else { Continue(()) }
        })?;
        match (next, last) {
            (Some(record), _) => self.point(history, &record, Bound::Before, None),
            (None, Some(record)) if record.end >= lsn => {
                self.point(history, &record, Bound::After, None)
            }
            (None, _) => Err(refused(err!(
                "the archive does not have {lsn} in the history of timeline {}",
                history.tip().timeline,
                hint = "for a position that a restore has discarded, add --timeline"
            ))),
        }
    }

    /// Recovery follows the timeline of the record, so that it becomes the parent of the new one.
    fn point(
        &self,
        history: &History<'_>,
        record: &Record,
        bound: Bound,
        at: Option<i64>,
    ) -> Outcome<Resolved> {
        let (files, timeline) = (&self.archive.files, history.span_at(record.start).timeline);
        let end = if bound == Bound::After {
            record.end
        } else {
            record.start
        };
        let backups = history.backups(&self.catalog);
        let last = files.number_at(Lsn(record.end.0 - 1));
        let earlier = || backups.iter().filter(|it| it.stop_lsn <= end);
        let clean =
            earlier().rfind(|it| !it.is_damaged && history.first_missing(it.start_lsn) > last);
        let backup = *clean
            .or(earlier().next_back())
            .ok_or_else(|| too_early(&backups))?;
        let missing = history.first_missing(backup.start_lsn);
        if missing <= last {
            return Err(refused(err!(
                "the WAL segment {} is missing between the backup {} and the target",
                files.name(history.timeline_of(missing), missing),
                backup.label
            )));
        }
        let is_complete = self
            .archive
            .segment(timeline, last)
            .is_some_and(|it| !it.is_partial);
        let substitute = history.file(last).filter(|_| !is_complete);
        Ok(Resolved {
            point: RestorePoint {
                backup: backup.label.clone(),
                timeline,
                lsn: record.start,
                bound,
                substitute: substitute.map(|(name, _)| (name, files.name(timeline, last))),
            },
            backup: backup.clone(),
            end,
            last_kept_at: at.map(|at| WallTime(at / 1000)),
        })
    }
}

/// The result of one pass in the search for a time.
#[derive(Default)]
struct Search {
    /// The last commit up to that time.
    kept: Option<(Record, i64)>,
    /// The first commit after it.
    later: Option<Lsn>,
    /// The first record after the end of the backup.
    consistent: Option<Record>,
    last: Option<Record>,
    end: Lsn,
}

fn refused(cause: Error) -> OperationError {
    OperationError::Failed(err!("the target cannot be reached", source = cause))
}

fn too_early(backups: &[&Backup]) -> OperationError {
    refused(match backups.first() {
        Some(oldest) => err!(
            "the earliest recoverable time is {}",
            time_text(oldest.consistent_at()),
            hint = "see pgherd backup list"
        ),
        None => err!(
            "the repository has no backup from before it",
            hint = "see pgherd backup list"
        ),
    })
}

#[cfg(test)]
mod partial_tests;
