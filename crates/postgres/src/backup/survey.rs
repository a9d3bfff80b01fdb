//! Prepares the repository for the primary, and reports what can be recovered from it.

use super::{expire, stanza};
use crate::config_files::restore_command;
use crate::data_dir::timeline_files;
use crate::operations::from_repository::{likely_backup, require_unused_repository};
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::repository::archive::History;
use crate::repository::catalog::Backup;
use crate::repository::resolve::Contents;
use crate::repository::version::require_support;
use crate::repository::{Repository, path_argument};
use crate::server::Postgres;
use crate::server::control_data::major_version;
use crate::settings::backup::BackupSource;
use crate::settings::options::PostgresOptions;
use pgherd_types::{Timeline, WallTime};
use std::path::Path;

/// The repository as one member sees it. A standby only lists the backups.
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
    /// The files with invalid pages, if the latest backup is damaged.
    pub damaged_files: Option<Vec<String>>,
    pub is_full: bool,
    /// Why another cluster seems to use the stanza.
    pub foreign_timeline: Option<String>,
    /// About pgBackRest's version and configuration.
    pub warnings: Vec<String>,
}

/// Writes pgBackRest's configuration, which PostgreSQL needs from its start.
pub fn prepare(server: &Postgres) -> Outcome<()> {
    let repository_control = OperationControl::new(None);
    let repository = Repository::of(server, &repository_control)?;
    for entry in crate::server::files::entries(&repository.work)? {
        if entry
            .file_name()
            .to_string_lossy()
            .starts_with("temporary.")
        {
            let _ = std::fs::remove_file(entry.path());
        }
    }
    Ok(())
}

/// Lets this standby restore WAL from the repository, or ends that.
pub fn request_archive(server: &Postgres, is_wanted: bool) -> Outcome<()> {
    restore_command::request_archive(server, is_wanted)
}

pub fn of_standby(server: &Postgres, control: &OperationControl) -> Outcome<Survey> {
    with_warnings(server, control, list)
}

/// Reports what the primary would, while the cluster has none.
pub fn without_primary(server: &Postgres, control: &OperationControl) -> Outcome<Survey> {
    with_warnings(server, control, |repository| {
        if repository.catalog()?.is_none() {
            return Ok(Survey::default());
        }
        let contents = Contents::read(repository, &server.options.data_dir)?;
        summarize(
            &contents,
            &contents.archive.history(contents.archive.latest_timeline()),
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
        require_support(repository.options, major)
            .err()
            .map(|e| e.to_string()),
    );
    let is_set = |name| repository.options.value("archive-push", name).is_some();
    if ["repo2-path", "repo2-type", "repo2-host"]
        .into_iter()
        .any(is_set)
    {
        warnings.push("pgherd takes and expires backups only in repo1, but WAL is also archived to repo2; hint: schedule its backups yourself".to_owned());
    }
    match surveyed {
        Ok(survey) => Ok(Survey { warnings, ..survey }),
        Err(e) if warnings.is_empty() => Err(e),
        Err(e) => Err(OperationError::failed(format!(
            "{}; {e}",
            warnings.join("; ")
        ))),
    }
}

fn list(repository: &Repository<'_>) -> Outcome<Survey> {
    let catalog = repository.catalog()?;
    Ok(Survey {
        full_backups: catalog.as_ref().map_or(0, |it| it.full_backups().count()),
        backups: catalog.map(|it| it.backups).unwrap_or_default(),
        ..Survey::default()
    })
}

/// Creates the stanza if it is missing, and fills gaps in the archive from `pg_wal`.
pub fn of_primary(
    server: &Postgres,
    timeline: Timeline,
    control: &OperationControl,
) -> Outcome<Survey> {
    with_warnings(server, control, |it| maintain(server, it, timeline))
}

fn maintain(server: &Postgres, repository: &Repository<'_>, timeline: Timeline) -> Outcome<Survey> {
    let dir = &server.options.data_dir;
    if repository.catalog()?.is_none() {
        stanza::create_if_new(server, repository)?;
    }
    stanza::expect(server)?;
    let rows = timeline_files::history(dir, timeline);
    let mut contents = Contents::read(repository, dir)?;
    // The timeline can be older than the stanza, and no recovery can follow it without its history.
    let archived = contents.archive.timelines.get(&timeline);
    if !rows.is_empty() && archived.is_none_or(|it| it.created_at.is_none()) {
        push(
            &contents,
            &dir.join(format!("pg_wal/{:08X}.history", timeline.0)),
        )?;
        contents = Contents::read(repository, dir)?;
    }
    if fill_gaps(&contents, &contents.archive.history_in(dir, timeline))? {
        contents = Contents::read(repository, dir)?;
    }
    let history = contents.archive.history_in(dir, timeline);
    Ok(Survey {
        foreign_timeline: contents.archive.foreign_timeline(timeline),
        ..summarize(&contents, &history)?
    })
}

/// A standby marks all WAL as archived, so its promotion leaves out what the former primary had not
/// archived yet. Returns whether anything was added.
pub(crate) fn fill_gaps(contents: &Contents<'_>, history: &History<'_>) -> Outcome<bool> {
    let files = &contents.archive.files;
    let Some(oldest) = history
        .backups(&contents.catalog)
        .first()
        .map(|it| it.start_lsn)
    else {
        return Ok(false);
    };
    let end = files
        .number_at(history.tip().from)
        .max(history.last_segment().unwrap_or(0));
    let mut has_added = false;
    for number in (files.number_at(oldest)..end).filter(|it| history.file(*it).is_none()) {
        let timeline = history.timeline_of(number);
        if files.is_written(timeline, number) {
            push(contents, &files.path(timeline, number))?;
            log::info!(
                "archived the missing WAL segment {}",
                files.name(timeline, number)
            );
            has_added = true;
        }
    }
    Ok(has_added)
}

fn push(contents: &Contents<'_>, file: &Path) -> Outcome<()> {
    let mut command = contents.repository.command("archive-push");
    command.args([&path_argument(contents.data_dir), "--no-archive-async"]);
    command.arg(file);
    contents
        .repository
        .run(command, "archive a missing WAL file")
        .map(drop)
}

fn summarize(contents: &Contents<'_>, history: &History<'_>) -> Outcome<Survey> {
    let (catalog, repository) = (&contents.catalog, contents.repository);
    let damaged = catalog.backups.last().filter(|it| it.is_damaged);
    let details = damaged
        .map(|it| repository.details(&it.label))
        .transpose()?;
    let mut survey = Survey {
        backups: catalog.backups.clone(),
        usable: history.usable_backup(catalog).cloned(),
        full_backups: catalog.full_backups().count(),
        counted_backups: expire::counted(catalog, history).len(),
        damaged_files: details.map(|it| it.damaged_files),
        is_full: repository.is_full(),
        ..Survey::default()
    };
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
        if let Some(segment) = history.gap(backup.start_lsn) {
            survey.gap = Some((segment, until.unwrap_or(backup.finished_at)));
        }
        covered_until = Some(end);
    }
    Ok(survey)
}

/// Checks a source before a cluster is configured with it. `work` is an empty directory.
pub fn check_source(options: &PostgresOptions, source: &BackupSource, work: &Path) -> Outcome<u32> {
    let control = OperationControl::new(None);
    require_unused_repository(options, work.to_owned(), &control)?;
    let catalog = Repository::open(&source.repository, options, work.to_owned(), &control)?
        .catalog_of(None)?;
    likely_backup(&catalog, &source.target.end).map(|_| catalog.major_version)
}
