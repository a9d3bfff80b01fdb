//! Prepares the repository for the primary, and reports what can be recovered from it.

use super::{lineage, owner, stanza};
use pgherd_postgres::config_files::restore_command;
use pgherd_postgres::data_dir::removal::remove_entry;
use pgherd_postgres::data_dir::wal::timeline_files;
use pgherd_postgres::data_dir::wal::wal_files::{WalFiles, number_in};
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::repository::Repository;
use pgherd_postgres::repository::archive::History;
use pgherd_postgres::repository::catalog::{Backup, Catalog, MEMBER};
use pgherd_postgres::repository::resolve::Contents;
use pgherd_postgres::repository::version::require_support;
use pgherd_postgres::server::control_data::major_version;
use pgherd_postgres::server::{Postgres, archive_status};
use pgherd_types::{ClusterId, Error, Timeline, WallTime, err};
use std::collections::BTreeSet;

/// The repository as one member sees it. A standby only lists the backups and the timelines.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The oldest first.
    pub backups: Vec<Backup>,
    /// The latest backup from which the current data can be recovered.
    pub usable: Option<Backup>,
    /// The recoverable periods of the current history, the oldest first.
    pub ranges: Vec<(WallTime, WallTime)>,
    /// The latest missing WAL segment, and about when it was written.
    pub gap: Option<(String, WallTime)>,
    /// Includes those of earlier major versions.
    pub full_backups: usize,
    /// Those that count toward the retention.
    pub counted_backups: usize,
    /// If the latest backup is damaged: the member that took it, and the files with invalid pages.
    pub damage: Option<(Option<String>, Vec<String>)>,
    pub is_full: bool,
    /// Why another cluster seems to use the stanza.
    pub foreign_timeline: Option<Error>,
    /// The timelines above the primary's that are not recorded as foreign yet.
    pub unrecorded: BTreeSet<Timeline>,
    /// About pgBackRest's version and configuration.
    pub warnings: Vec<Error>,
}

/// Writes pgBackRest's configuration, which PostgreSQL needs from its start.
pub fn prepare(server: &Postgres) -> Outcome<()> {
    // A running archiver uses the new file at once.
    if !stanza::is_expected(server)? {
        owner::block(server)?;
    }
    let repository_control = OperationControl::new(None);
    let repository = Repository::of(server, &repository_control)?;
    for entry in pgherd_postgres::server::files::entries(&repository.work)? {
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with("temporary.")
        {
            let _ = remove_entry(&entry.path());
        }
    }
    Ok(())
}

/// Lets this standby restore WAL from the repository, or ends that.
pub fn request_archive(server: &Postgres, is_wanted: bool) -> Outcome<()> {
    restore_command::request_archive(server, is_wanted)
}

/// In all surveys, `id` is the one in the DCS.
pub fn of_standby(
    server: &Postgres,
    id: Option<&ClusterId>,
    control: &OperationControl,
) -> Outcome<Survey> {
    with_warnings(server, control, |it| list(server, it, id))
}

/// Reports what the primary would, while the cluster has none.
pub fn without_primary(
    server: &Postgres,
    id: Option<&ClusterId>,
    control: &OperationControl,
) -> Outcome<Survey> {
    with_warnings(server, control, |repository| {
        if repository.catalog()?.is_none() {
            return stanza::require_new(server, repository).map(|()| Survey::default());
        }
        let contents = Contents::read(repository, &server.options.data_dir)?;
        owner::verify(server, repository, &contents.catalog, id)?;
        summarize(
            &contents,
            &contents.archive.history(contents.archive.latest_timeline()),
            0,
        )
    })
}

/// The warnings precede an error, because they are its likely cause.
fn with_warnings(
    server: &Postgres,
    control: &OperationControl,
    survey: impl FnOnce(&Repository<'_>) -> Outcome<Survey>,
) -> Outcome<Survey> {
    let repository = Repository::of(server, control)?;
    let (surveyed, mut warnings) = (survey(&repository), repository.take_warnings());
    let major = major_version(&server.options.data_dir).unwrap_or(0);
    warnings.extend(
        require_support(&repository.options, major)
            .err()
            .map(|e| e.into()),
    );
    let is_set = |name| repository.options.value("archive-push", name).is_some();
    if ["repo2-path", "repo2-type", "repo2-host"]
        .into_iter()
        .any(is_set)
    {
        warnings.push(err!(
            "pgherd takes and expires backups only in repo1, but WAL is also archived to repo2",
            hint = "schedule its backups yourself"
        ));
    }
    match surveyed {
        Ok(survey) => Ok(Survey { warnings, ..survey }),
        Err(e) if warnings.is_empty() => Err(e),
        Err(e) => Err(Error::join(warnings.iter().chain([&e.into()])).into()),
    }
}

fn list(server: &Postgres, repository: &Repository<'_>, id: Option<&ClusterId>) -> Outcome<Survey> {
    let catalog = repository.catalog()?;
    if let Some(catalog) = &catalog {
        owner::verify(server, repository, catalog, id)?;
        // During a major upgrade, the stanza may describe the other version's timelines.
        if Some(catalog.major_version) == major_version(&server.options.data_dir) {
            server.note_used_timeline(repository.highest_timeline(catalog)?);
        }
    }
    Ok(Survey {
        full_backups: catalog.as_ref().map_or(0, |it| it.full_backups().count()),
        backups: catalog.map(|it| it.backups).unwrap_or_default(),
        ..Survey::default()
    })
}

/// Creates the stanza if it is missing, fills gaps in the archive from `pg_wal`, and records this
/// timeline and the `foreign` ones.
pub fn of_primary(
    server: &Postgres,
    id: Option<&ClusterId>,
    timeline: Timeline,
    foreign: &BTreeSet<Timeline>,
    control: &OperationControl,
) -> Outcome<Survey> {
    with_warnings(server, control, |it| {
        maintain(server, it, id, timeline, foreign)
    })
}

fn maintain(
    server: &Postgres,
    repository: &Repository<'_>,
    id: Option<&ClusterId>,
    timeline: Timeline,
    foreign: &BTreeSet<Timeline>,
) -> Outcome<Survey> {
    let dir = &server.options.data_dir;
    let catalog = match repository.catalog()? {
        Some(catalog) => catalog,
        None => {
            stanza::create_if_new(server, repository)?;
            repository.catalog_of(None)?
        }
    };
    owner::verify(server, repository, &catalog, id)?;
    let rows = timeline_files::history(dir, timeline);
    // Read before the listing, which must then have all earlier segments.
    let next = next_to_archive(server, timeline)?;
    let mut contents = Contents::read(repository, dir)?;
    // Only now is the stanza known to be that of this system.
    owner::claim_if_unowned(repository, &contents.catalog, id);
    // The timeline can be older than the stanza, and no recovery can follow it without its history.
    let archived = contents.archive.timelines.get(&timeline);
    let name = timeline.history_file();
    let lacks_history = !rows.is_empty() && archived.is_none_or(|it| it.created_at.is_none());
    if !repository.is_full() {
        if lacks_history {
            repository.push(&dir.join("pg_wal").join(name))?;
        }
        if fill_gaps(&contents, &contents.archive.history_in(dir, timeline), next)? || lacks_history
        {
            contents = Contents::read(repository, dir)?;
        }
    }
    // The next survey repeats it, and the backups are usable meanwhile.
    if !repository.is_full()
        && let Err(cause) = lineage::record(&mut contents, timeline, foreign)
    {
        log::warn!("{cause}");
    }
    contents.archive.omit_premature(&contents.catalog);
    Ok(Survey {
        unrecorded: lineage::unrecorded(&contents, timeline),
        foreign_timeline: contents.archive.foreign_timeline(timeline),
        ..summarize(&contents, &contents.archive.history_in(dir, timeline), next)?
    })
}

/// The first segment that the primary does not regard as archived.
fn next_to_archive(server: &Postgres, timeline: Timeline) -> Outcome<u64> {
    let (dir, files) = (&server.options.data_dir, WalFiles::of(&server.options)?);
    let mut written = files.written()?.into_iter();
    let current = written.rfind(|it| it.0 == timeline).map_or(0, |it| it.1);
    let ready = archive_status::ready_segments(dir).into_iter();
    Ok(ready
        .filter_map(|it| number_in(&it, files.segment))
        .fold(current, u64::min))
}

/// A standby marks all WAL as archived, so its promotion leaves out what the former primary had not
/// archived yet. Returns whether anything was added.
fn fill_gaps(contents: &Contents<'_>, history: &History<'_>, end: u64) -> Outcome<bool> {
    let files = &contents.archive.files;
    let Some(oldest) = history
        .backups(&contents.catalog)
        .first()
        .map(|it| it.start_lsn)
    else {
        return Ok(false);
    };
    let mut has_added = false;
    // The former primary may be archiving the same segments in ascending order.
    for number in (files.number_at(oldest)..end)
        .rev()
        .filter(|it| history.file(*it).is_none())
    {
        let timeline = history.timeline_of(number);
        if files.is_written(timeline, number) {
            contents.repository.push(&files.path(timeline, number))?;
            log::info!(
                "archived the missing WAL segment {}",
                files.name(timeline, number)
            );
            has_added = true;
        }
    }
    Ok(has_added)
}

/// The segments before `next` should be archived.
fn summarize(contents: &Contents<'_>, history: &History<'_>, next: u64) -> Outcome<Survey> {
    let (catalog, repository) = (&contents.catalog, contents.repository);
    let damaged = catalog.backups.last().filter(|it| it.is_damaged);
    let details = damaged
        .map(|it| repository.details(&it.label))
        .transpose()?;
    let mut survey = Survey {
        backups: catalog.backups.clone(),
        usable: history
            .usable_backup(catalog)
            .filter(|it| history.first_missing(it.start_lsn) >= next)
            .cloned(),
        full_backups: catalog.full_backups().count(),
        counted_backups: counted(catalog, history).len(),
        damage: details.map(|mut it| (it.annotation.remove(MEMBER), it.damaged_files)),
        is_full: repository.is_full(),
        ..Survey::default()
    };
    let wal_retention = repository
        .options
        .value("expire", "repo1-retention-archive")
        .and_then(|it| it.parse::<usize>().ok());
    let mut covered_until = None;
    for backup in history.backups(catalog) {
        if Some(history.archive.files.number_at(backup.start_lsn)) < covered_until {
            continue;
        }
        let end = history.first_missing(backup.start_lsn);
        let last = (end > history.archive.files.number_at(backup.start_lsn))
            .then(|| history.file(end - 1));
        let until = last
            .flatten()
            .map(|(_, it)| it.archived_at.max(backup.consistent_at()));
        survey
            .ranges
            .extend(until.map(|until| (backup.consistent_at(), until)));
        // pgBackRest keeps only the WAL that makes an older backup consistent.
        let later = catalog
            .backups
            .iter()
            .filter(|it| it.start_lsn > backup.start_lsn)
            .count();
        let is_expired = wal_retention.is_some_and(|it| later >= it)
            && end == history.archive.files.number_at(backup.stop_lsn) + 1;
        if !is_expired && (end < next || history.gap(backup.start_lsn).is_some()) {
            let segment = history.archive.files.name(history.timeline_of(end), end);
            survey.gap = Some((segment, until.unwrap_or(backup.finished_at)));
        }
        covered_until = Some(end);
    }
    Ok(survey)
}

/// The full backups that count toward the retention, the oldest first.
pub(super) fn counted<'c>(catalog: &'c Catalog, history: &History<'_>) -> Vec<&'c Backup> {
    let current = history.backups(catalog);
    let is_abandoned = |it: &Backup| catalog.backups.contains(it) && !current.contains(&it);
    catalog
        .full_backups()
        .filter(|it| !it.is_damaged && !is_abandoned(it))
        .collect()
}
