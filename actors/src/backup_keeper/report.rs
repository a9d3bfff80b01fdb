//! What the keeper publishes: its report in the member key, and the body of `GET /backup`.

use super::{BackupKeeper, Duty, latest_starts};
use pgherd_api::backup::{BackupEntry, BackupStatus, NextBackup, RecoverablePeriod};
use pgherd_api::summary::Problem;
use pgherd_assessment::operation_progress::timestamp;
use pgherd_backup::{ArchiverTrouble, Expiry, Survey};
use pgherd_clock::{boottime, wall};
use pgherd_conditions::member_key::{
    ARCHIVE_FAILING, ARCHIVE_GAP, BACKUP_DAMAGED, BACKUP_FAILED, BACKUP_KINDS, BACKUP_OVERDUE,
    BACKUP_VERIFY_FAILED, BACKUP_VERIFY_SKIPPED, BACKUP_WARNING, REPOSITORY_DIFFERS,
    REPOSITORY_FAILING, REPOSITORY_FULL, RETENTION_UNSET,
};
use pgherd_conditions::{Finding, Kind, TEXT_CHARS_MAX};
use pgherd_messages::coordinator::BackupReported;
use pgherd_messages::events::EventInput;
use pgherd_postgres::{Backup, repository_full, time_text};
use pgherd_types::{BackupReport, Error, LatestBackup, err};
use serde_json::json;
use std::time::Duration;

/// A command of a survey that makes no progress is killed sooner, unless it is blocked in the kernel.
const SURVEY_DURATION_MAX: Duration = Duration::from_secs(150);
/// A backup is normally begun within seconds.
const OVERDUE_AFTER_MS: i64 = 600_000;
/// A gap that a later backup has bridged, or the loss of all backups, is reported for this long.
const GAP_REPORT_MS: i64 = 86_400_000;
pub(super) fn retention_unset() -> Error {
    err!(
        "no backup is expired, because the repository has more full backups than the default retains",
        hint = "run pgherd edit-config -s backup.retention=NUMBER"
    )
}

fn damage(survey: &Survey) -> Option<Error> {
    let ((member, files), label) = (survey.damage.as_ref()?, &survey.backups.last()?.label);
    let member = member.as_deref().unwrap_or("its source");
    let more = match files.len() {
        0 | 1 => String::new(),
        count => format!(" and {} more", count - 1),
    };
    let (kept, repair) = match survey.usable.as_ref().filter(|it| !it.is_damaged) {
        Some(clean) => (
            format!("the clean backup {} is retained", clean.label),
            "; if no member is intact, run pgherd restore --to-latest",
        ),
        None => ("no clean backup reaches the current data".to_owned(), ""),
    };
    Some(err!(
        "the backup {label} has found damaged pages on {member}, in the file {}{more}; {kept}",
        files.first().map_or("?", String::as_str),
        hint = "reinitialize {member}, after a switchover if it is the primary{repair}; then run pgherd backup --full"
    ))
}

impl BackupKeeper {
    pub(super) fn survey(&self) -> Option<&Survey> {
        self.survey.as_ref()?.result.as_ref().ok()
    }

    pub(super) fn publish(&mut self) {
        let survey = self
            .survey()
            .filter(|_| matches!(self.duty, Duty::Primary(..)));
        let latest = |it: &Backup| LatestBackup {
            label: it.label.clone(),
            kind: it.kind,
            finished_at: it.finished_at,
        };
        let report = BackupReport {
            latest: survey.and_then(|it| it.backups.last()).map(latest),
            recoverable_from: survey
                .and_then(|it| Some(it.usable.as_ref().and(it.ranges.last())?.0)),
            running: self.attempts.running(),
            is_surveyed: survey.is_some(),
            verification: Some(self.verifier.report()),
            ..BackupReport::default()
        };
        self.publish_findings();
        if report != self.published {
            self.published = report.clone();
            self.reported.do_send(BackupReported(report));
        }
    }

    fn publish_findings(&mut self) {
        let found = self.findings();
        for kind in BACKUP_KINDS {
            let [old, new] = [&self.published_findings, &found]
                .map(|all| all.iter().find(|it| it.kind == kind).map(|it| &it.error));
            if old.is_some() != new.is_some() {
                new.inspect(|error| log::warn!("{error}"));
                let data = json!({"id": kind.id, "text": new});
                self.events
                    .send(EventInput::Happened("backup.problem", data));
            }
            if old != new {
                kind.set(new);
            }
        }
        self.published_findings = found;
    }

    fn findings(&self) -> Vec<Finding> {
        let is_hung = self
            .surveying_since
            .is_some_and(|at| boottime() >= at + SURVEY_DURATION_MAX);
        let hung = is_hung.then(|| {
            err!(
                "the backup repository does not respond",
                hint = "check its storage"
            )
        });
        let failing = self.survey.as_ref().and_then(|it| it.result.clone().err());
        let full = self
            .survey()
            .filter(|it| it.is_full)
            .map(|_| repository_full());
        let archiver = self
            .archiver
            .clone()
            .map(|(ArchiverTrouble::NotConfigured(text) | ArchiverTrouble::Failing(text))| text);
        let mut found = vec![
            (&REPOSITORY_FAILING, hung.or(failing)),
            (
                &BACKUP_DAMAGED,
                self.survey().and_then(damage).or(self.own_damage.clone()),
            ),
            (
                &BACKUP_VERIFY_FAILED,
                self.verification_failure
                    .as_ref()
                    .map(|it| err!("pgherd backup verify has failed", source = it)),
            ),
            (&BACKUP_VERIFY_SKIPPED, self.skipped_verification()),
            (&REPOSITORY_FULL, full),
            (&ARCHIVE_FAILING, archiver.or(self.backlog_failure.clone())),
        ];
        match self.duty {
            Duty::None => {}
            Duty::Standby => {
                let differs = self
                    .survey
                    .as_ref()
                    .is_some_and(|it| it.lacks_leaders_backup());
                let text = err!(
                    "the backup repository lacks the primary's latest backup, so it is not the same one, and a failover would split the backups",
                    hint = "check backup.repository, and that it is mounted"
                );
                found.push((&REPOSITORY_DIFFERS, differs.then(|| text.to_owned())));
            }
            Duty::Primary(..) => found.extend(self.problems_of_primary()),
        }
        let warnings = self.survey().map(|it| &it.warnings);
        found.push((
            &BACKUP_WARNING,
            warnings.filter(|it| !it.is_empty()).map(Error::join),
        ));
        found
            .into_iter()
            .filter_map(|(kind, error)| {
                Some(Finding::new(kind, "", error?.truncated(TEXT_CHARS_MAX)))
            })
            .collect()
    }

    fn problems_of_primary(&self) -> [(&'static Kind, Option<Error>); 5] {
        let (now, survey) = (wall(), self.survey());
        let gap = survey.and_then(|survey| {
            let (segment, at) = survey.gap.as_ref()?;
            let consequence = match survey.usable {
                Some(_) if now.0 > at.0 + GAP_REPORT_MS => return None,
                Some(_) => "the time until the next backup cannot be restored",
                None => "nothing later can be restored until the next backup",
            };
            Some(err!(
                "the archive lacks the WAL segment {segment}, written after {}; {consequence}",
                time_text(*at),
                hint = "see pgherd backup list"
            ))
        });
        let emptied = self.emptied_at.filter(|at| now.0 <= at.0 + GAP_REPORT_MS);
        let emptied = emptied.map(|at| {
            err!(
                "all backups had disappeared from the repository by {}, so nothing earlier can be restored",
                time_text(at),
                hint = "if that is unexpected, check that it is mounted; this warning ends after a day"
            )
        });
        let overdue = self.due(now).and_then(|(_, since)| since);
        let overdue =
            overdue.filter(|at| now.0 > at.0 + OVERDUE_AFTER_MS && self.attempts.is_idle());
        let expires_nothing = self.attempts.is_idle()
            && survey.is_some_and(|it| Expiry::of(&self.server, it) == Expiry::None);
        [
            (
                &REPOSITORY_DIFFERS,
                emptied.or_else(|| survey?.foreign_timeline.clone()),
            ),
            (&ARCHIVE_GAP, gap),
            (
                &BACKUP_FAILED,
                self.attempts
                    .failure()
                    .map(|it| err!("the last backup has failed", source = it)),
            ),
            (
                &BACKUP_OVERDUE,
                overdue.map(|at| {
                    err!(
                        "the backup that was due at {} is overdue",
                        time_text(at),
                        hint = "run pgherd backup"
                    )
                }),
            ),
            (&RETENTION_UNSET, expires_nothing.then(retention_unset)),
        ]
    }

    pub(super) fn document(&self) -> BackupStatus {
        let (survey, schedule) = (self.survey(), &self.server.dynamic().backup);
        let entry = |it: &Backup| BackupEntry {
            label: it.label.clone(),
            kind: it.kind,
            started_at: timestamp(it.started_at),
            finished_at: timestamp(it.finished_at),
            timeline: it.timeline.0,
            bytes: it.bytes,
            stored_bytes: it.stored_bytes,
            damaged: it.is_damaged,
        };
        let period = |(from, to): &_| RecoverablePeriod {
            from: timestamp(*from),
            to: timestamp(*to),
        };
        let starts = survey
            .filter(|_| matches!(self.duty, Duty::Primary(..)))
            .and_then(latest_starts);
        let next = starts.and_then(|(full_at, any_at)| schedule.next(full_at, any_at));
        let problem = |it: Finding| Problem::new(it.kind.id, it.kind.severity.into(), it.error);
        BackupStatus {
            repository: self
                .server
                .options()
                .backup
                .iter()
                .map(|it| it.location.to_string())
                .collect(),
            backups: survey
                .iter()
                .flat_map(|it| &it.backups)
                .map(entry)
                .collect(),
            recoverable: survey
                .iter()
                .flat_map(|it| &it.ranges)
                .map(period)
                .collect(),
            next: next.map(|(kind, at)| NextBackup {
                kind,
                at: timestamp(at),
                time_zone: schedule.time_zone.clone(),
            }),
            attempts: self.attempts.recent().to_vec(),
            problems: self.findings().into_iter().map(problem).collect(),
        }
    }
}
