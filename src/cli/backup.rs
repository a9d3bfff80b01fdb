//! `backup`: takes a backup, lists or expires the backups, or verifies the latest one.

pub mod copy;
pub mod target;

use super::console::{Outcome, Stop, Verdict};
use super::progress::Progress;
use super::session::{ClusterArguments, Connection, Session};
use super::table::{Align, Column, Table};
use awc::http::Method;
use clap::{Args, Subcommand};
use pgherd_api::backup::{AttemptState, BackupEntry, BackupStatus};
use pgherd_api::cluster_operation::ClusterOperationAccepted;
use pgherd_api::requests::{BackupRequest, BackupRequestKind};
use pgherd_api_client::{Request, Response, printable};
use pgherd_assessment::size;
use pgherd_clock::boottime;
use pgherd_conditions::member_key::{BACKUP_DAMAGED, REPOSITORY_FAILING};
use pgherd_types::{Cluster, Member, bail, err};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// The longest wait of a member is that for the archiver.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(135);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the command waits for an agent that does not respond.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
const PROGRESS_STEP_PERCENT: u8 = 10;

#[derive(Args)]
pub struct BackupArguments {
    #[command(flatten)]
    connection: Connection,
    /// Copy all files, not only those that have changed since the last backup.
    #[arg(long)]
    full: bool,
    /// Start again with an empty repository, after the backups in it were lost.
    #[arg(long)]
    create_repository: bool,
    /// Take the repository over from the cluster that this one replaces. The retention then expires
    /// that cluster's backups.
    #[arg(long, conflicts_with = "create_repository")]
    take_over: bool,
    #[command(subcommand)]
    command: Option<BackupCommand>,
}

#[derive(Subcommand)]
enum BackupCommand {
    /// Show the backups, and the period that can be restored.
    List(ClusterArguments<ListArguments>),
    /// Restore the latest backup into a scratch directory, replay the archive, and check the result.
    Verify(ClusterArguments<VerifyArguments>),
    /// Remove the backups beyond the retention now, without taking a new one.
    Expire(Connection),
}

#[derive(Args)]
struct ListArguments {
    /// Print the body of `GET /backup`.
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct VerifyArguments {
    /// The scratch directory; it must be empty or absent [default: `verify` in the state directory].
    #[arg(long, value_name = "DIRECTORY")]
    scratch: Option<PathBuf>,
}

impl BackupArguments {
    pub fn connection(&self) -> Connection {
        match &self.command {
            Some(BackupCommand::List(own)) => own.connection.or(&self.connection),
            Some(BackupCommand::Verify(own)) => own.connection.or(&self.connection),
            Some(BackupCommand::Expire(own)) => own.or(&self.connection),
            None => self.connection.clone(),
        }
    }
}

pub async fn backup(session: &Session<'_>, arguments: &BackupArguments) -> Outcome {
    let scope = session.scope(None)?;
    match &arguments.command {
        Some(_) if arguments.full || arguments.create_repository || arguments.take_over => {
            Err(Stop::Usage(err!(
                "--full, --create-repository and --take-over apply only to taking a backup"
            )))
        }
        Some(BackupCommand::Verify(own)) => {
            copy::verify(session, &scope, own.own.scratch.as_deref()).await
        }
        Some(BackupCommand::List(own)) => {
            list(session, &session.cluster(&scope).await?, own.own.json).await
        }
        Some(BackupCommand::Expire(_)) => expire(session, &session.cluster(&scope).await?).await,
        None => {
            let cluster = session.cluster(&scope).await?;
            let create = arguments
                .create_repository
                .then_some(BackupRequestKind::CreateRepository);
            let take_over = arguments.take_over.then_some(BackupRequestKind::TakeOver);
            if let Some(kind) = create.or(take_over) {
                request(session, leader(&cluster)?, kind).await?;
            }
            take(session, leader(&cluster)?, arguments.full).await
        }
    }
}

fn leader(cluster: &Cluster) -> Result<&Member, Stop> {
    let leader = cluster
        .leader_member()
        .ok_or_else(|| err!("the cluster has no leader", hint = "see pgherd explain"))?;
    match leader.doc.backup {
        Some(_) => Ok(leader),
        None => Err(err!(
            "{} has no backup section",
            leader.name,
            hint = "add it to the configuration file of every member, and restart the agents"
        )
        .into()),
    }
}

async fn call(
    session: &Session<'_>,
    member: &Member,
    path: &str,
    body: Option<Value>,
) -> Result<Response, Stop> {
    let method = if body.is_some() {
        Method::POST
    } else {
        Method::GET
    };
    let request = Request {
        method,
        path,
        body,
        timeout: REQUEST_TIMEOUT,
    };
    let failed =
        |cause: &dyn std::fmt::Display| Stop::Error(err!("{}: {}", member.name, printable(cause)));
    let response = session
        .rest
        .call_verified(member, request)
        .await
        .map_err(|e| failed(e.text()))?;
    match response.status {
        200 | 202 => Ok(response),
        _ => Err(failed(&response.body)),
    }
}

async fn request(
    session: &Session<'_>,
    leader: &Member,
    kind: BackupRequestKind,
) -> Result<Response, Stop> {
    call(
        session,
        leader,
        "/backup",
        Some(json!(BackupRequest { kind: Some(kind) })),
    )
    .await
}

async fn status(session: &Session<'_>, member: &Member, path: &str) -> Result<BackupStatus, Stop> {
    let response = call(session, member, path, None).await?;
    serde_json::from_str(&response.body)
        .map_err(|_| Stop::Error(err!("{}: {}", member.name, response.summary())))
}

/// The backup continues if the command exits. The agent ends one that makes no progress.
async fn take(session: &Session<'_>, leader: &Member, is_full: bool) -> Outcome {
    let kind = if is_full {
        BackupRequestKind::Full
    } else {
        BackupRequestKind::Incremental
    };
    let accepted = request(session, leader, kind).await?;
    session.console.set_unfinished(err!(
        "the backup continues on {}",
        leader.name,
        hint = "see pgherd backup list for its result"
    ));
    if !await_backup(session, leader, &accepted).await? {
        session.console.print(format!(
            "The agent of {} was restarted; requesting the backup again.",
            leader.name
        ))?;
        let accepted = patiently(session, async || request(session, leader, kind).await).await?;
        let hint =
            "a backup that the previous agent began may still be running; see pgherd backup list";
        let ended = await_backup(session, leader, &accepted).await;
        if !ended.map_err(|stop| stop.into_error().with_hint(hint))? {
            bail!(
                "the agent of {} was restarted twice during the backup",
                leader.name,
                hint = "see its log, and pgherd backup list"
            );
        }
    }
    session.console.take_unfinished();
    let mut status = status(session, leader, "/backup?look=now").await?;
    if let Some(damage) = status.problems.iter().find(|it| it.id == BACKUP_DAMAGED.id) {
        return Err(Stop::Error(printable(&damage.text).into()));
    }
    let latest = status.backups.pop();
    session.console.print(latest.map_or_else(
        || "The backup is complete.".to_owned(),
        |it| {
            format!(
                "The {} backup {} is complete, and occupies {}.",
                it.kind.as_str(),
                printable(&it.label),
                size(it.stored_bytes)
            )
        },
    ))?;
    Ok(Verdict::Done)
}

/// Repeats a request while the agent is down, or does not manage its primary yet.
async fn patiently<T>(
    session: &Session<'_>,
    request: impl AsyncFn() -> Result<T, Stop>,
) -> Result<T, Stop> {
    let (progress, began_at) = (Progress::<()>::begin(session.console), boottime());
    loop {
        match request().await {
            Err(Stop::Error(cause)) if boottime().since(began_at) < OUTAGE_TIMEOUT => {
                progress.remind(cause);
            }
            Err(Stop::Error(cause)) => bail!(
                "the result of the backup is unknown",
                source = cause,
                hint = "see pgherd backup list"
            ),
            result => return result,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the result of a backup. `false` if a restart of the agent has ended it.
async fn await_backup(
    session: &Session<'_>,
    leader: &Member,
    accepted: &Response,
) -> Result<bool, Stop> {
    let id = serde_json::from_str::<ClusterOperationAccepted>(&accepted.body)
        .unwrap_or_default()
        .id;
    let (mut progress, mut warned) = (Progress::begin(session.console), BTreeSet::new());
    loop {
        let polled = patiently(session, async || status(session, leader, "/backup").await);
        let attempts = polled.await?.attempts;
        let Some(attempt) = attempts.into_iter().find(|it| Some(it.id) == id) else {
            return Ok(false);
        };
        for warning in attempt.warnings.iter().map(printable) {
            if warned.insert(warning.clone()) {
                session.console.warn(warning);
            }
        }
        let line = match (attempt.state, attempt.percent) {
            (AttemptState::Done, _) => return Ok(true),
            (AttemptState::Failed, _) => bail!(
                "the backup has failed: {}",
                printable(attempt.error.unwrap_or_default())
            ),
            (AttemptState::Running, Some(percent @ PROGRESS_STEP_PERCENT..)) => {
                format!("{}% copied", percent - percent % PROGRESS_STEP_PERCENT)
            }
            (AttemptState::Waiting | AttemptState::Running, _) => {
                format!("Taking a backup on {}.", leader.name)
            }
        };
        if progress.enters(line.clone()) {
            session.console.print(line)?;
        }
        let percent = attempt.percent.unwrap_or(0);
        progress.remind(format!("the backup on {}, {percent}% copied", leader.name));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Without a leader, any member can list and expire the backups.
fn responsible(cluster: &Cluster) -> Result<&Member, Stop> {
    leader(cluster).or_else(|e| {
        cluster
            .members
            .values()
            .find(|it| it.doc.backup.is_some())
            .ok_or(e)
    })
}

async fn expire(session: &Session<'_>, cluster: &Cluster) -> Outcome {
    let member = responsible(cluster)?;
    // The member decides from its last reading of the repository.
    status(session, member, "/backup?look=now").await?;
    let response = request(session, member, BackupRequestKind::Expire).await?;
    session.console.print(printable(&response.body))?;
    Ok(Verdict::Done)
}

async fn list(session: &Session<'_>, cluster: &Cluster, is_json: bool) -> Outcome {
    let status = status(session, responsible(cluster)?, "/backup?look=now").await?;
    let is_unreadable = status
        .problems
        .iter()
        .any(|it| it.id == REPOSITORY_FAILING.id);
    session.console.print(if is_json {
        json!(status).to_string()
    } else {
        text(&status)
    })?;
    Ok(if is_unreadable {
        Verdict::Exit(1)
    } else {
        Verdict::Done
    })
}

fn text(status: &BackupStatus) -> String {
    let column = |(header, align)| Column { header, align };
    let columns = [
        ("Backup", Align::Left),
        ("Type", Align::Left),
        ("Finished", Align::Left),
        ("TL", Align::Right),
        ("Size", Align::Right),
        ("Stored", Align::Right),
    ];
    let row = |it: &BackupEntry| {
        let cells = [
            it.label.clone(),
            it.kind.as_str().to_owned() + if it.damaged { ", damaged" } else { "" },
            it.finished_at.clone(),
            it.timeline.to_string(),
            size(it.bytes),
            size(it.stored_bytes),
        ];
        cells.iter().map(printable).collect()
    };
    let table = Table {
        title: format!(" Repository {} ", printable(&status.repository)),
        columns: columns.map(column).into(),
        rows: status.backups.iter().map(row).collect(),
    };
    let periods = status
        .recoverable
        .iter()
        .map(|it| format!("Recoverable: {} to {}", it.from, it.to));
    let next = status.next.iter().map(|it| {
        format!(
            "Next backup: {} at {} (schedule in {})",
            it.kind.as_str(),
            it.at,
            it.time_zone
        )
    });
    let problems = status
        .problems
        .iter()
        .map(|it| format!("Problem:     {}", it.text));
    let lines = periods
        .chain(next)
        .chain(problems)
        .map(|line| printable(&line));
    [table.to_string()]
        .into_iter()
        .chain(lines)
        .collect::<Vec<_>>()
        .join("\n")
}
