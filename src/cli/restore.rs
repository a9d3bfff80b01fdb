//! `restore`: requests a point-in-time recovery of the cluster, or its end, and shows the progress.

use super::backup::copy;
use super::backup::target::TargetArguments;
use super::cluster_operation::{last, line, request, watch};
use super::console::{Outcome, Stop, Verdict};
use super::session::Session;
use clap::{ArgGroup, Args};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use pgherd_api::requests::{RestoreAction, RestoreRequest};
use pgherd_api_client::printable;
use pgherd_types::{
    Cluster, ClusterOperation, OperationKind, Restore, RestorePhase, RestoreTarget, WallTime, err,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;

#[derive(Args)]
#[command(group = ArgGroup::new("ending").conflicts_with_all(["target", "into", "check", "keep"]))]
pub struct RestoreArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    #[command(flatten)]
    target: TargetArguments,
    /// Show what the restore would discard, without changing anything.
    #[arg(long, requires = "target")]
    check: bool,
    /// The standby that keeps the current data until --finish, or `none` [default: one that may be promoted].
    #[arg(long, value_name = "MEMBER", requires = "target")]
    keep: Option<String>,
    /// Leave the cluster untouched, and start a read-only server in this new directory.
    #[arg(long, value_name = "DIRECTORY", requires = "port", conflicts_with_all = ["check", "keep"])]
    into: Option<PathBuf>,
    /// Port of the server that --into starts.
    #[arg(long, requires = "into", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Give up the previous data, and reinitialize the standby that has kept it.
    #[arg(long, group = "ending")]
    finish: bool,
    /// Return to the data from before the restore. All writes since the restore are lost.
    #[arg(long, group = "ending")]
    revert: bool,
    /// Revert without the kept standby, by recovering the previous data from the repository.
    #[arg(long, requires = "revert", conflicts_with = "finish")]
    from_repository: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

pub async fn restore(session: &Session<'_>, arguments: &RestoreArguments) -> Outcome {
    let scope = session.scope(arguments.cluster.as_ref())?;
    if let Some(time) = arguments.target.time_text() {
        session.console.print(line("target", &time))?;
    }
    if let Some(place) = arguments.into.as_deref().zip(arguments.port) {
        return copy::serve(session, &scope, place, arguments.target.target()).await;
    }
    let mut command = Command {
        session,
        scope: &scope,
        arguments,
        printed: BTreeSet::new(),
    };
    let (action, question) = match (arguments.finish, arguments.revert) {
        (true, _) => (
            RestoreAction::Finish,
            "Finish the restore? It cannot be reverted afterwards.",
        ),
        (_, true) => (
            if arguments.from_repository {
                RestoreAction::RevertFromRepository
            } else {
                RestoreAction::Revert
            },
            "Revert the restore? All writes since the restore will be lost.",
        ),
        _ if arguments.target.is_given() => return command.begin().await,
        _ => return command.show_last().await,
    };
    command.confirm(question).await?;

    command
        .run(json!(RestoreRequest {
            action: Some(action),
            ..RestoreRequest::default()
        }))
        .await
}

struct Command<'a> {
    session: &'a Session<'a>,
    scope: &'a str,
    arguments: &'a RestoreArguments,
    printed: BTreeSet<String>,
}

impl Command<'_> {
    async fn confirm(&self, question: &str) -> Result<(), Stop> {
        match self.arguments.force || self.session.console.confirm(question).await? {
            true => Ok(()),
            false => Err(err!("Aborted restore").into()),
        }
    }

    /// The restore itself repeats the check, because the cluster keeps running during the prompt.
    async fn begin(&mut self) -> Outcome {
        let arguments = self.arguments;
        let body = |is_check| {
            let mut fields = arguments.target.fields();
            if arguments.target.to_latest {
                fields.insert("to_latest".to_owned(), Value::Bool(true));
            }
            fields.insert("check".to_owned(), Value::Bool(is_check));
            fields.extend(
                arguments
                    .keep
                    .clone()
                    .map(|it| ("keep".to_owned(), it.into())),
            );
            Value::Object(fields)
        };
        if arguments.check || !arguments.force {
            let verdict = self.run(body(true)).await?;
            if arguments.check || verdict != Verdict::Done {
                return Ok(verdict);
            }
            self.confirm("Restore the cluster? Writes will be paused.")
                .await?;
        }
        self.run(body(false)).await
    }

    async fn show_last(&mut self) -> Outcome {
        let cluster = self.session.cluster(self.scope).await?;
        let command = "pgherd restore --to-time TIME";
        let id = last(&cluster, OperationKind::Restore, command)?;
        self.follow(id).await
    }

    async fn run(&mut self, body: Value) -> Outcome {
        let cluster = self.session.cluster(self.scope).await?;
        let id = request(self.session, &cluster, OperationKind::Restore, Some(body)).await?;
        self.follow(id).await
    }

    async fn follow(&mut self, id: u64) -> Outcome {
        let (arguments, zone) = (self.arguments, self.arguments.target.time_zone());
        let shows_findings =
            !(arguments.finish || arguments.revert) && (arguments.force || self.printed.len() < 2);
        watch(self.session, self.scope, id, |cluster, operation| {
            let Some(restore) = operation.restore() else {
                return Ok(None);
            };
            let is_own = arguments.target.is_given() || arguments.revert;
            let restore = restore
                .ended_correction
                .as_deref()
                .filter(|_| is_own)
                .unwrap_or(restore);
            let result = result(cluster, operation, restore, arguments.revert);
            let findings = findings(restore, &zone)
                .into_iter()
                .filter(|_| shows_findings);
            let lines = findings
                .chain(progress(cluster, restore))
                .chain(result.iter().map(|(text, _)| text.clone()));
            for line in lines.filter(|line| self.printed.insert(line.clone())) {
                self.session.console.print(line)?;
            }
            Ok(result.map(|(_, verdict)| verdict))
        })
        .await
    }
}

fn findings(restore: &Restore, zone: &TimeZone) -> Vec<String> {
    let Some(found) = &restore.findings else {
        return Vec::new();
    };
    let time = |at: WallTime| {
        let time = Timestamp::from_millisecond(at.0)
            .unwrap_or_default()
            .to_zoned_datetime(zone.clone());
        time.strftime("%Y-%m-%d %H:%M:%S%.3f%:z").to_string()
    };
    let point = &found.point;
    let written = found
        .last_kept_at
        .map(|at| format!(", written at {}", time(at)))
        .unwrap_or_default();
    let is_lossless = restore.target == RestoreTarget::default() && !restore.without_primary;
    let end = match is_lossless {
        true => "the primary's shutdown".to_owned(),
        false => format!("{} on timeline {}{written}", point.lsn, point.timeline),
    };
    let discarded = match (found.first_discarded_at, found.is_count_partial) {
        _ if is_lossless => "no commit".to_owned(),
        (None, false) if restore.without_primary => {
            "no commit that the archive or a running member has".to_owned()
        }
        (Some(at), is_partial) => format!(
            "{}{} commit{} since {}, and all further ones",
            if is_partial { "at least " } else { "" },
            found.discarded,
            if found.discarded == 1 { "" } else { "s" },
            time(at)
        ),
        (None, true) => "every commit after that point".to_owned(),
        (None, false) => "no commit so far, but all further ones".to_owned(),
    };
    let kept = match &restore.kept {
        Some(name) => format!("on {name}, which stays stopped until --finish"),
        None if restore.keeps_all => {
            "on every member; the standbys stay stopped until --finish".to_owned()
        }
        None => "only in the repository".to_owned(),
    };
    let is_correction = restore.abandoned_timeline.is_some() && restore.errors.is_empty();
    let data = if is_correction { "original" } else { "current" };
    let lines = [
        line(
            "recovers",
            format!("the backup {}, up to {end}", point.backup),
        ),
        line("discards", &discarded),
        line("keeps", format!("the {data} data {kept}")),
    ];
    let warnings = found.warnings.iter().map(|it| line("warning", it));
    lines.into_iter().chain(warnings).collect()
}

fn progress(cluster: &Cluster, restore: &Restore) -> Vec<String> {
    let leader = &restore.leader;
    let step = match restore.phase {
        RestorePhase::Stopping | RestorePhase::Keeping => {
            Some(line("stopping", "writes are paused"))
        }
        RestorePhase::Restoring => Some(line(
            "restoring",
            format!("{leader} restores the backup and replays WAL"),
        )),
        RestorePhase::Reverting => Some(line(
            "reverting",
            format!("{leader} returns to the previous data"),
        )),
        _ => None,
    };
    let failures = cluster
        .progress_of(leader)
        .into_iter()
        .flat_map(|it| &it.errors);
    let failures = failures.map(|it| line("warning", format!("{leader}: {it}")));
    let is_away = restore.phase.pauses_writes() && !cluster.members.contains_key(leader);
    let away = is_away.then(|| {
        let option = match restore.phase {
            RestorePhase::Reverting => "--revert --from-repository",
            RestorePhase::Restoring if !restore.is_revertible() => "again",
            _ => "--revert",
        };
        line(
            "warning",
            err!(
                "{leader} is down",
                hint = "start it, or run pgherd restore {option}"
            ),
        )
    });
    let errors = restore.errors.iter().map(|it| line("error", it));
    errors.chain(step).chain(failures).chain(away).collect()
}

/// `None` while the command must keep watching.
fn result(
    cluster: &Cluster,
    operation: &ClusterOperation,
    restore: &Restore,
    wants_revert: bool,
) -> Option<(String, Verdict)> {
    let restored = operation.restored.as_ref().map(|it| it.timeline);
    let primary = cluster
        .running_primary()
        .filter(|it| it.doc.timeline >= restored);
    let otherwise = if restore.is_revertible() {
        "`--revert`"
    } else {
        "restore to another target"
    };
    let undone = if wants_revert {
        Verdict::Done
    } else {
        Verdict::Exit(1)
    };
    let (text, verdict) = match restore.phase {
        RestorePhase::Checked if restore.errors.is_empty() => {
            ("The target can be reached.".to_owned(), Verdict::Done)
        }
        RestorePhase::Checked => (
            "The cluster cannot be restored.".to_owned(),
            Verdict::Exit(1),
        ),
        RestorePhase::Aborted
            if restore.timeline.is_some() && !(restore.without_primary && restore.keeps_all) =>
        {
            (
                format!(
                    "The restore has failed after overwriting the data on {}. Correct the cause, and run it again.",
                    restore.leader
                ),
                Verdict::Exit(1),
            )
        }
        RestorePhase::Aborted => (
            "The restore was aborted, and no data was changed.".to_owned(),
            undone,
        ),
        RestorePhase::Unconfirmed => (
            format!(
                "{} serves the restored data. Check it, and run `pgherd restore --finish` or {otherwise}.",
                primary?.name
            ),
            Verdict::Done,
        ),
        RestorePhase::Done => ("The restore is finished.".to_owned(), Verdict::Done),
        RestorePhase::Reverted => (
            format!(
                "{} serves the data from before the restore, and the other members are being reinitialized.",
                primary?.name
            ),
            undone,
        ),
        _ => return None,
    };
    Some((printable(&text), verdict))
}
