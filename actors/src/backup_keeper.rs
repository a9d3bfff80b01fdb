//! Takes the scheduled backups on the primary, watches the repository, and reports its problems.
//!
//! The repository is the only record of past backups. A backup is due if it has none since the last
//! scheduled time, so one that was missed or interrupted is repeated by whichever member is the
//! primary. Every access to the repository has its own thread, and no other actor waits for it.

mod attempts;
mod backlog;
mod report;
mod requests;
mod verification;

use crate::mailbox;
use actix::prelude::*;
use arc_swap::ArcSwap;
use attempts::Attempts;
use pgherd_assessment::operation_progress::active_restore;
use pgherd_backup::{
    ArchiverTrouble, Expiry, Survey, archiver_trouble, expect_repository, request_archive,
    survey_as_primary, survey_as_standby, survey_without_primary, take_backup,
};
use pgherd_clock::{boottime, wall};
use pgherd_conditions::member_key::BACKUP_VERIFY_FAILED;
use pgherd_messages::coordinator::BackupReported;
use pgherd_messages::events::{EventInput, EventSink};
use pgherd_postgres::repository::results::{RecordedFailure, last_passed, record_passed};
use pgherd_postgres::{OperationControl, Outcome, Postgres, RepositoryOptions};
use pgherd_process::task::spawn_blocking;
use pgherd_types::{
    BackupKind, BackupReport, ClusterId, Error, Instant, MemberName, NodeStatus, Result, ResultExt,
    Role, Server, SystemId, Timeline, WallTime, bail, err,
};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use verification::Verifier;

const TICK: Duration = Duration::from_secs(1);
const SURVEY_INTERVAL: Duration = Duration::from_secs(300);
const SURVEY_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const RECORDED_RESULT_INTERVAL: Duration = Duration::from_secs(5);
const ARCHIVER_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A standby that has not streamed for this long reads the archive. No failover takes as long once
/// the cluster has a leader again.
const ARCHIVE_REQUEST_DELAY: Duration = Duration::from_secs(10);
/// A member that was promoted outside pgherd has archived its history file by then.
const STRAY_SURVEY_DELAY: Duration = Duration::from_secs(5);

fn not_primary() -> Error {
    err!(
        "only a running primary takes backups",
        hint = "see pgherd list"
    )
}

pub struct BackupKeeper {
    server: Arc<Postgres>,
    status: Arc<ArcSwap<NodeStatus>>,
    reported: Recipient<BackupReported>,
    events: EventSink,
    /// The section `backup` at the last tick. A survey writes pgBackRest's configuration.
    repository: Option<RepositoryOptions>,
    /// The ID in the DCS at the last tick.
    cluster_id: Option<ClusterId>,
    /// The timeline of a member that was promoted outside pgherd, and when it was first seen.
    stray: Option<(Timeline, Instant)>,
    duty: Duty,
    /// The last survey in this duty.
    survey: Option<Surveyed>,
    surveying_since: Option<Instant>,
    /// Another survey is needed, because of something that has happened since the last one began.
    is_outdated: bool,
    /// When the last completed survey began.
    surveyed: watch::Sender<Instant>,
    /// Whether the last successful survey, in any duty, found a backup.
    had_backups: bool,
    /// When a survey last found that they were all gone.
    emptied_at: Option<WallTime>,
    archiver: Option<ArchiverTrouble>,
    archiver_checked_at: Instant,
    /// Why the WAL of this former primary is not archived.
    backlog_failure: Option<Error>,
    verification_failure: Option<Error>,
    verifier: Verifier,
    own_damage: Option<Error>,
    attempts: Attempts,
    /// Since when this standby has not been streaming from a leader, until it may read the archive.
    stream: Stream,
    leader: Option<MemberName>,
    published: BackupReport,
    published_findings: Vec<pgherd_conditions::Finding>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Duty {
    /// The data directory is being replaced, or this is a standby cluster.
    None,
    Standby,
    Primary(SystemId, Timeline),
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Stream {
    Unknown,
    NeedsNoArchive,
    LostAt(Instant),
    ReadsArchive,
}

struct Surveyed {
    began_at: Instant,
    ended_at: Instant,
    /// The latest backup that the leader had published before.
    leaders_label: Option<String>,
    /// No primary was running, so this member has reported in its place.
    is_substitute: bool,
    /// It was to record foreign timelines.
    was_recording: bool,
    result: Result<Survey>,
}

impl Duty {
    fn of(status: &NodeStatus) -> Self {
        let restore = status.cluster().and_then(|it| it.restore());
        if status.settings.standby_cluster.is_some()
            || restore.is_some_and(|it| it.phase.pauses_writes())
        {
            return Self::None;
        }
        match (
            status.role,
            status.leader_until,
            status.system_id.zip(status.timeline),
        ) {
            (Role::Primary, Some(_), Some((system_id, timeline))) => {
                Self::Primary(system_id, timeline)
            }
            _ => Self::Standby,
        }
    }
}

fn is_running(status: &NodeStatus) -> bool {
    status.running().is_some()
}

fn has_primary(status: &NodeStatus) -> bool {
    status
        .cluster()
        .is_some_and(|it| it.running_primary().is_some())
}

fn leaders_label(status: &NodeStatus) -> Option<String> {
    let leader = status.cluster.as_ref()?.0.leader_member()?;
    Some(leader.doc.backup.as_ref()?.latest.as_ref()?.label.clone())
}

impl BackupKeeper {
    pub fn new(
        server: Arc<Postgres>,
        status: Arc<ArcSwap<NodeStatus>>,
        reported: Recipient<BackupReported>,
        events: EventSink,
    ) -> Self {
        Self {
            repository: server.current().backup.clone(),
            server,
            status,
            reported,
            events,
            cluster_id: None,
            stray: None,
            duty: Duty::None,
            survey: None,
            surveying_since: None,
            is_outdated: false,
            surveyed: watch::Sender::default(),
            had_backups: false,
            emptied_at: None,
            archiver: None,
            archiver_checked_at: Instant::default(),
            backlog_failure: None,
            verification_failure: None,
            verifier: Verifier::default(),
            own_damage: None,
            attempts: Attempts::default(),
            stream: Stream::Unknown,
            leader: None,
            published: BackupReport::default(),
            published_findings: Vec::new(),
        }
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let (status, now) = (self.status.load_full(), boottime());
        let duty = Duty::of(&status);
        if duty != self.duty {
            (self.duty, self.survey, self.archiver) = (duty, None, None);
            self.attempts.abandon();
        }
        let repository = self.server.current().backup.clone();
        self.is_outdated |= std::mem::replace(&mut self.repository, repository) != self.repository;
        if let Some(cluster) = status.cluster().filter(|it| it.id != self.cluster_id) {
            (self.cluster_id, self.is_outdated) = (cluster.id.clone(), true);
        }
        if status.stray_timeline != self.stray.map(|(timeline, _)| timeline) {
            self.stray = status.stray_timeline.map(|timeline| (timeline, now));
        }
        let is_running = is_running(&status);
        let is_primary = matches!(duty, Duty::Primary(..));
        self.watch_stream(&status, now);
        if is_primary && is_running && now >= self.archiver_checked_at + ARCHIVER_CHECK_INTERVAL {
            self.check_archiver(ctx);
        }
        let can_survey = duty == Duty::Standby || (is_primary && (is_running || self.is_outdated));
        if can_survey && self.surveying_since.is_none() && self.is_survey_due(&status, now) {
            self.begin_survey(&status, ctx);
        }
        self.watch_attempt(ctx);
        self.watch_verification(&status, ctx);
        self.publish();
    }

    fn is_survey_due(&self, status: &NodeStatus, now: Instant) -> bool {
        let Some(last) = self.survey.as_ref().filter(|_| !self.is_outdated) else {
            return true;
        };
        let wants_archive =
            matches!(self.stream, Stream::LostAt(at) if now >= at + ARCHIVE_REQUEST_DELAY);
        match &last.result {
            Err(_) => now >= last.ended_at + SURVEY_RETRY_INTERVAL,
            Ok(_) if now >= last.ended_at + SURVEY_INTERVAL || wants_archive => true,
            Ok(_) if last.is_substitute => has_primary(status),
            Ok(_) if self.duty == Duty::Standby => {
                let may_be_repaired =
                    last.lacks_leaders_backup() && now >= last.ended_at + SURVEY_RETRY_INTERVAL;
                may_be_repaired
                    || leaders_label(status).is_some_and(|it| last.leaders_label != Some(it))
            }
            Ok(_) => {
                let stray_archived_at = self.stray.map(|(_, at)| at + STRAY_SURVEY_DELAY);
                let must_record = stray_archived_at
                    .is_some_and(|at| last.began_at < at && at <= now)
                    || !(last.was_recording || self.foreign_timelines(status).is_empty());
                self.attempts.is_idle()
                    && (must_record || self.attempts.has_request() || self.scheduled(now).is_some())
            }
        }
    }

    /// The unrecorded timelines of the last survey, if the leader lock has been renewed since. No
    /// successor can then have archived them. A running backup prevents the record.
    fn foreign_timelines(&self, status: &NodeStatus) -> BTreeSet<Timeline> {
        let is_confirmed =
            |it: &&Surveyed| status.leader_until > Some(it.ended_at + status.settings.ttl);
        let confirmed = self.survey.as_ref().filter(is_confirmed);
        let survey = confirmed.and_then(|it| it.result.as_ref().ok());
        let found = survey.filter(|_| self.attempts.running().is_none());
        found.map(|it| it.unrecorded.clone()).unwrap_or_default()
    }

    fn begin_survey(&mut self, status: &NodeStatus, ctx: &mut Context<Self>) {
        let (server, duty, began_at) = (self.server.clone(), self.duty, boottime());
        (self.surveying_since, self.is_outdated) = (Some(began_at), false);
        let leaders_label = leaders_label(status);
        let (timeline, leader_has_backup) = (self.timeline(), leaders_label.is_some());
        let is_substitute = timeline.is_none() && (duty != Duty::Standby || !has_primary(status));
        let (id, foreign) = (self.cluster_id.clone(), self.foreign_timelines(status));
        let was_recording = !foreign.is_empty();
        let work = async move {
            let Some(timeline) = timeline else {
                let survey = on_thread(move |control| {
                    if leader_has_backup {
                        expect_repository(&server)?;
                    }
                    match is_substitute {
                        true => survey_without_primary(&server, id.as_ref(), control),
                        false => survey_as_standby(&server, id.as_ref(), control),
                    }
                });
                return (None, survey.await);
            };
            let archiver = archiver_trouble(&server).await.ok();
            (
                archiver,
                on_thread(move |control| {
                    survey_as_primary(&server, id.as_ref(), timeline, &foreign, control)
                })
                .await,
            )
        };
        mailbox::after(ctx, work, move |(archiver, result), keeper, ctx| {
            keeper.surveying_since = None;
            // Only the primary has made sure that the stanza exists.
            if let Ok(survey) = &result
                && (timeline.is_some() || survey.full_backups > 0)
            {
                let has_backups = survey.full_backups > 0;
                if std::mem::replace(&mut keeper.had_backups, has_backups) && !has_backups {
                    keeper.emptied_at = Some(pgherd_clock::wall());
                }
            }
            if keeper.duty == duty {
                keeper.archiver = archiver.unwrap_or(keeper.archiver.take());
                let ended_at = boottime();
                keeper.survey = Some(Surveyed {
                    began_at,
                    ended_at,
                    leaders_label,
                    is_substitute,
                    was_recording,
                    result,
                });
                keeper.after_survey(ctx);
            }
            keeper.publish();
            keeper.surveyed.send_replace(began_at);
        });
    }

    /// Only a repository that has just responded is used.
    fn after_survey(&mut self, ctx: &mut Context<Self>) {
        let (Some(surveyed), now) = (&self.survey, boottime()) else {
            return;
        };
        let survey = match (&surveyed.result, &self.archiver) {
            // The cause may have been removed since this survey began. Another one follows.
            (Err(_), _) if self.is_outdated => return,
            (Err(cause), _) | (_, Some(ArchiverTrouble::NotConfigured(cause))) => {
                return self.attempts.refuse_request(cause);
            }
            (Ok(survey), _) => survey,
        };
        if matches!(self.stream, Stream::LostAt(at) if surveyed.began_at >= at + ARCHIVE_REQUEST_DELAY)
        {
            return self.set_stream(Stream::ReadsArchive);
        }
        self.attempts
            .backup_found(survey.backups.last().map(|it| it.finished_at));
        if surveyed.is_substitute {
            return self.attempts.refuse_request(&not_primary());
        }
        let expiry = self.expiry().unwrap_or(Expiry::None);
        let scheduled = self.scheduled(now).filter(|_| !self.is_outdated);
        if let Some((kind, control)) = self.attempts.begin(scheduled) {
            self.take(kind, expiry, control, ctx);
        }
    }

    /// The timeline of this member, if it is the running primary.
    fn timeline(&self) -> Option<Timeline> {
        match self.duty {
            Duty::Primary(_, timeline) if is_running(&self.status.load()) => Some(timeline),
            _ => None,
        }
    }

    /// The retention that applies, or why nothing may be expired.
    fn expiry(&self) -> Result<Expiry> {
        let status = self.status.load();
        let cluster = status.cluster().ok_or("the DCS has not been read yet")?;
        if active_restore(cluster).is_some() {
            bail!(
                "a restore is in progress, and may need the oldest backup",
                hint = "run pgherd restore --finish first"
            );
        }
        if self.timeline().is_none() && !self.survey.as_ref().is_some_and(|it| it.is_substitute) {
            bail!("while a primary is running, only it expires backups");
        }
        let survey = self.survey().ok_or(err!(
            "the repository cannot be read",
            hint = "see pgherd backup list"
        ))?;
        Some(Expiry::of(&self.server, survey))
            .filter(|it| *it != Expiry::None)
            .ok_or(report::retention_unset())
    }

    /// The backup that the repository lacks, and since when. Without a usable one, any is due at once.
    fn due(&self, now: WallTime) -> Option<(BackupKind, Option<WallTime>)> {
        let survey = self.survey.as_ref()?.result.as_ref().ok()?;
        let schedule = &self.server.dynamic().backup;
        if !matches!(self.duty, Duty::Primary(..)) || schedule.is_off() {
            return None;
        }
        let Some((full_at, any_at)) = latest_starts(survey) else {
            return Some((BackupKind::Full, None));
        };
        let due = schedule.due(full_at, any_at, now).map(|(kind, at)| {
            match self.has_failed_verification(full_at) {
                true => (BackupKind::Full, Some(at)),
                false => (kind, Some(at)),
            }
        });
        due.or(survey
            .usable
            .is_none()
            .then_some((BackupKind::Incremental, None)))
    }

    /// Like `due`, but only if an attempt can be made now.
    fn scheduled(&self, now: Instant) -> Option<BackupKind> {
        let is_possible = !matches!(self.archiver, Some(ArchiverTrouble::NotConfigured(_)));
        let (kind, _) = self
            .due(wall())
            .filter(|_| is_possible && self.attempts.may_begin(now))?;
        Some(kind)
    }

    fn take(
        &mut self,
        kind: BackupKind,
        expiry: Expiry,
        control: Arc<OperationControl>,
        ctx: &mut Context<Self>,
    ) {
        log::info!("taking a backup of type {}", kind.as_str());
        self.events.send(EventInput::Happened(
            "backup.started",
            json!({"kind": kind}),
        ));
        let (server, began_at) = (self.server.clone(), boottime());
        let retention = (expiry, self.timeline());
        let work = on_thread(move |_| take_backup(&server, kind, retention, &control));
        mailbox::after(ctx, work, move |result, keeper, ctx| {
            let took = boottime().since(began_at);
            for warning in result.iter().flatten() {
                log::warn!("{warning}");
            }
            let error = keeper.attempts.end(result, boottime());
            match &error {
                None => log::info!("the backup has completed in {} s", took.as_secs()),
                Some(cause) => log::error!("the backup has failed: {cause}"),
            }
            let data = json!({"kind": kind, "took_ms": pgherd_types::millis(took), "error": error});
            keeper
                .events
                .send(EventInput::Happened("backup.ended", data));
            keeper.is_outdated = true;
            keeper.tick(ctx);
        });
    }

    fn watch_attempt(&self, ctx: &mut Context<Self>) {
        if self.attempts.is_idle() {
            return;
        }
        let server = self.server.clone();
        let read = spawn_blocking(move || pgherd_backup::backup_progress(&server));
        mailbox::after(ctx, read, |progress, keeper, _| {
            keeper.attempts.progress(progress.unwrap_or_default());
        });
    }

    /// Other processes and threads change these files.
    fn read_recorded_results(&mut self, ctx: &mut Context<Self>) {
        let (server, kinds) = (
            self.server.clone(),
            [RecordedFailure::Verification, RecordedFailure::Checksums],
        );
        let passed = self.verifier.passed;
        let read = spawn_blocking(move || {
            let options = server.options();
            if let Some(passed) = passed.filter(|it| Some(*it) > last_passed(options)) {
                // After a failure, the next round tries again.
                let _ = record_passed(options, passed);
            }
            (kinds.map(|it| it.get(options)), last_passed(options))
        });
        mailbox::after(ctx, read, |results, keeper, ctx| {
            let (failures, passed) = results.unwrap_or_default();
            [keeper.verification_failure, keeper.own_damage] = failures;
            keeper.verifier.passed = keeper.verifier.passed.max(passed);
            ctx.run_later(RECORDED_RESULT_INTERVAL, Self::read_recorded_results);
        });
    }

    /// Whether a verification on any member has failed since this time.
    fn has_failed_verification(&self, since: WallTime) -> bool {
        let status = self.status.load();
        let members = status
            .cluster()
            .into_iter()
            .flat_map(|it| it.members.values());
        members
            .flat_map(|it| &it.doc.conditions)
            .any(|it| it.id == BACKUP_VERIFY_FAILED.id && it.since > Some(since))
    }

    fn check_archiver(&mut self, ctx: &mut Context<Self>) {
        let (server, duty) = (self.server.clone(), self.duty);
        self.archiver_checked_at = boottime();
        let check = async move { archiver_trouble(&server).await };
        mailbox::after(ctx, check, move |result, keeper, _| {
            if let (Ok(trouble), true) = (result, keeper.duty == duty) {
                let kind = |it: &Option<ArchiverTrouble>| it.as_ref().map(std::mem::discriminant);
                keeper.is_outdated |= kind(&trouble) != kind(&keeper.archiver);
                keeper.archiver = trouble;
            }
        });
    }

    /// A server that is stopped may have been restored from a backup, and then needs the archive.
    fn watch_stream(&mut self, status: &NodeStatus, now: Instant) {
        let server = status.postgres.as_ref().map(|it| &it.server);
        let cluster = status.cluster.as_ref();
        let leader = cluster.and_then(|(it, _)| Some(it.leader.as_ref()?.name.clone()));
        let has_leader = leader.is_some();
        // A hung repository must not keep this standby from following a new leader.
        if std::mem::replace(&mut self.leader, leader) != self.leader
            && matches!(self.stream, Stream::ReadsArchive | Stream::LostAt(_))
        {
            self.set_stream(Stream::Unknown);
        }
        match server {
            Some(Server::Running(it) | Server::Refusing(it) | Server::WarmStandby(it))
                if it.streaming || !it.in_recovery =>
            {
                self.set_stream(Stream::NeedsNoArchive);
            }
            None | Some(Server::Stopped) => self.stream = Stream::Unknown,
            _ if self.stream == Stream::ReadsArchive => {}
            _ if !has_leader || status.leader_until.is_some() => self.stream = Stream::Unknown,
            _ if !matches!(self.stream, Stream::LostAt(_)) => self.stream = Stream::LostAt(now),
            _ => {}
        }
    }

    fn set_stream(&mut self, stream: Stream) {
        if std::mem::replace(&mut self.stream, stream) == stream {
            return;
        }
        let server = self.server.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(e) = request_archive(&server, stream == Stream::ReadsArchive) {
                log::warn!("could not change the use of the WAL archive: {e}");
            }
        });
    }
}

impl Surveyed {
    fn lacks_leaders_backup(&self) -> bool {
        let both = self.result.as_ref().ok().zip(self.leaders_label.as_ref());
        both.is_some_and(|(survey, label)| survey.backups.iter().all(|it| it.label != *label))
    }
}

/// When the latest full backup began, and the latest one of any kind.
fn latest_starts(survey: &Survey) -> Option<(WallTime, WallTime)> {
    let full = survey
        .backups
        .iter()
        .rfind(|it| it.kind == BackupKind::Full)?;
    Some((full.started_at, survey.backups.last()?.started_at))
}

/// The runtime's pool is not used, because the agent's exit would wait for a hung repository.
pub(crate) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce(&OperationControl) -> Outcome<T> + Send + 'static,
) -> Result<T> {
    let (done, result) = tokio::sync::oneshot::channel();
    let work = move || drop(done.send(work(&OperationControl::new(None))));
    let spawned = std::thread::Builder::new()
        .name("backup".to_owned())
        .spawn(work);
    spawned.context("could not start a thread")?;
    let result = result
        .await
        .map_err(|_| err!("the work has terminated unexpectedly", hint = "see the log"))?;
    result.map_err(Error::from)
}

impl Actor for BackupKeeper {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
        ctx.run_interval(TICK, Self::tick);
        self.read_recorded_results(ctx);
        self.remove_abandoned_verification(ctx);
        self.protect_backlog(ctx);
        self.archive_backlog(ctx);
    }
}
